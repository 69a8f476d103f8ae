//! Makes the leases of a work queue unguessable. A worker must present its lease's *serial* to acknowledge the task.
//!
//! A task's leases are numbered from 1. While the partition has no [`LeaseKey`], the serial is that number.
//! Afterwards it is a keyed hash of the task and the number, which every replica computes alike.

use ring::hmac;

use crate::protocol::{ChannelKey, Cursor, LeaseKey};

/// How many of a task's newest leases with a secret serial are recognized. Each costs a hash when a serial is wrong.
pub(super) const LEASES_RECOGNIZED: usize = 256;

pub(super) struct Serials {
    key: LeaseKey,
    hmac: hmac::Key,
}

impl Serials {
    pub(super) fn new(key: LeaseKey) -> Self {
        Serials { key, hmac: hmac::Key::new(hmac::HMAC_SHA256, &key.0) }
    }

    pub(super) fn key(&self) -> LeaseKey {
        self.key
    }

    /// Returns the serial of a task's lease with this number. It is part of the storage format, because workers keep their leases.
    pub(super) fn serial(&self, channel: ChannelKey, task: Cursor, number: u64) -> u64 {
        let input = [channel.0, task.log, task.offset, number].map(u64::to_be_bytes);
        let tag = hmac::sign(&self.hmac, input.as_flattened());
        tag.as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}
