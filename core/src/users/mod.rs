//! Users and their rights on named channels: JWTs, key sets and namespaces.
//!
//! A host calls [`prepare`] before it creates its shards. To support SIGHUP and a URL in `WRS_JWT_KEYS`, it also passes each
//! [`Reload`] to them.

mod audience;
pub(crate) mod authenticator;
pub(crate) mod authorization;
mod authorizer;
pub(crate) mod backend;
mod claim_names;
mod claims;
mod crypto;
pub(crate) mod digest;
#[cfg(test)]
mod fixtures;
mod json;
mod key_cache;
mod key_set;
pub(crate) mod namespaces;
mod payload;
mod principal;
mod public_key;
mod reload;
pub(crate) mod rights_cache;
mod rules;
pub(crate) mod scan;
pub(crate) mod schedules;
mod secret;
mod sign;
mod startup;
mod summary;
mod token_cache;
mod verifier;
mod warnings;

pub(crate) use authorization::Access;
pub(crate) use authorizer::Authorizer;
pub use backend::AUTHORIZE_BYTES_MAX;
pub use key_cache::{KEY_RELOAD_INTERVAL, KEY_REQUEST_INTERVAL};
pub use key_set::KEY_SET_BYTES_MAX;
pub use namespaces::NAMESPACES_BYTES_MAX;
pub(crate) use principal::Principal;
pub(crate) use public_key::SIGNATURE_COST;
pub use reload::Reload;
pub(crate) use rules::{NOTHING, union};
pub(crate) use sign::sign;
pub(crate) use startup::prepare;
pub(crate) use summary::NamespaceSummary;
pub(crate) use warnings::file_warnings;
