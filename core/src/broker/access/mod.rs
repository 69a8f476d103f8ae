//! What a connected client may do, and for how long: tokens, rights from the backend, and quotas.

pub(super) mod key_waiters;
pub(crate) mod quotas;
pub(super) mod recheck;
pub(super) mod revocation;
pub(crate) mod rights;
pub(super) mod users;
