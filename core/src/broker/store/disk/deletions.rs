//! Removes the state and the on-disk data of deleted durable channels. A *tombstone* is the storage key of such a channel. It stays in the
//! catalogue until the data is gone, which may have to wait until feeds have copied the last messages.

use wrs_storage::protocol::{ChannelKey, Operation};

use super::tombstones::Step;
use super::{Disk, Query, Write};
use crate::broker::bus::Bus;
use crate::model::catalogue::Removal;

impl Disk {
    /// The channel with this storage key has left the catalogue. If a client has deleted it, its messages no longer wait for feeds.
    pub(in crate::broker::store) fn on_channel_removed(&mut self, bus: &mut Bus, key: u64, why: Removal) {
        if why == Removal::Deleted && bus.is_first_shard() {
            self.coordinator.tombstones().discard(bus.catalogue, key);
        }
        self.stop_following(bus, ChannelKey(key), u64::MAX);
        self.on_control_change(bus);
    }

    pub(super) fn purge(&mut self, bus: &mut Bus, step: Step) {
        match step {
            Step::Delete(key) => self.write(bus, ChannelKey(key), Operation::Delete, Write::Delete(key)),
            Step::Check(key) => {
                let feeds = bus.catalogue.feeds().all().iter().map(|(_, feed)| feed.key);
                self.query_feeds(bus, ChannelKey(key), feeds, Query::Tombstone(key));
            }
        }
    }

    pub(super) fn on_tombstone_checked(&mut self, bus: &mut Bus, key: u64, is_awaited: bool) {
        if self.coordinator.tombstones().on_checked(bus.now, key, is_awaited) {
            self.purge(bus, Step::Delete(key));
        }
    }
}
