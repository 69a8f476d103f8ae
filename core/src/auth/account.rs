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

/// A number that stands for a text in stored data, so it must never change.
pub(crate) fn digest(text: &str) -> NonZeroU64 {
    let bytes = TokenHash::of(text).as_bytes().first_chunk().copied().unwrap_or_default();
    NonZeroU64::new(u64::from_le_bytes(bytes)).unwrap_or(NonZeroU64::MIN)
}
