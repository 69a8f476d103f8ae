//! The id of a task group in the keys of rows.

use serde::{Deserialize, Serialize};

use super::keys::{self, Key};

/// The first 128 bits of the SHA-256 digest of a group's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct GroupId([u64; 2]);

impl GroupId {
    /// In an unordered queue, the tasks without a group take their turns as this one.
    pub(super) const NONE: GroupId = GroupId([0; 2]);

    pub(super) fn of(name: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let [high, low, _, _] = keys::suffix(digest.as_ref());
        GroupId([high, low])
    }

    /// Returns the last 32 bits.
    pub(super) fn short(self) -> u32 {
        let GroupId([_, low]) = self;
        low as u32
    }

    pub(super) fn at_end_of(key: &[u8]) -> Self {
        GroupId(keys::suffix(key))
    }

    pub(super) fn key_in(self, table: Key) -> Key {
        let GroupId([high, low]) = self;
        table.with(high).with(low)
    }
}
