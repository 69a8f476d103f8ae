//! Whom a client counts as for the limits per user.

use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::Arc;

use super::admission::{TokenHash, address_key};
use super::identity::Identity;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Account {
    User(Arc<str>),
    /// The clients without a user at one address.
    Address(IpAddr),
}

impl Account {
    pub(crate) fn new(identity: Option<&Arc<Identity>>, from: IpAddr) -> Self {
        identity.map_or_else(|| Account::Address(address_key(from)), |identity| Account::User(identity.user().clone()))
    }

    /// What the catalogue records of it.
    pub(crate) fn digest(&self) -> NonZeroU64 {
        match self {
            Account::User(user) => digest(&format!("user {user}")),
            Account::Address(address) => digest(&format!("address {address}")),
        }
    }
}

/// Which default quotas bind a publisher.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Standing<'a> {
    /// None: it has the API token or a token of the channel, or the operator has configured it.
    Trusted,
    /// Only the size, because a proxy can make all anonymous clients one address.
    Anonymous,
    /// The size and the rate.
    User(&'a Arc<str>),
}

impl<'a> Standing<'a> {
    /// For a client whose right comes from its JWT, a rule or the backend.
    pub(crate) fn by_rights(identity: Option<&'a Arc<Identity>>) -> Self {
        identity.map_or(Standing::Anonymous, |identity| Standing::User(identity.user()))
    }
}

/// A number that stands for a text in stored data, so it must never change.
pub(crate) fn digest(text: &str) -> NonZeroU64 {
    let bytes = TokenHash::of(text).as_bytes().first_chunk().copied().unwrap_or_default();
    NonZeroU64::new(u64::from_le_bytes(bytes)).unwrap_or(NonZeroU64::MIN)
}
