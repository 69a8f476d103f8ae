//! The protocol adapters.

pub(crate) mod pusher;
