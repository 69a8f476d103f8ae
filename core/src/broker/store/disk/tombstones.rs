//! Decides when the on-disk data of a deleted or expired durable channel is removed. Until then, its storage key stays in the catalogue as
//! a *tombstone*. This runs on shard 0 of the node that leads the *partition*, the Raft group that stores the data.
//!
//! A channel can expire before a feed has copied all its messages, because those delay the expiry only for a limited time. Its data
//! therefore stays until the feeds have copied it. The partition is asked about that once every node has applied the removal, because no
//! publisher gets a receipt after that. Only a channel that a client has deleted is purged at once.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::model::catalogue::Catalogue;
use crate::model::feed::EXPIRY_DELAY_MAX;

/// The most channels whose data is being deleted at once.
const BATCH_MAX: usize = 1_024;
/// The pause before the partition is asked again about messages that wait.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// A request to the partition about the data with a storage key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Call [`Tombstones::on_checked`] with the result.
    Check(u64),
    /// Call [`Tombstones::on_deleted`] with the result.
    Delete(u64),
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    since: Time,
    next_check: Time,
}

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// The keys that are being processed.
    batch: BTreeSet<u64>,
    /// The keys of `batch` that are checked once the change with the number `expiry` is confirmed.
    unchecked: Vec<u64>,
    expiry: u64,
    /// The keys whose data is gone, until that is proposed to the control plane.
    purged: Vec<u64>,
    /// The keys of channels that a client has deleted. A restart forgets this set, and these keys then wait for feeds too.
    discarded: BTreeSet<u64>,
    awaited: BoxedMap<u64, Awaited>,
}

pub(super) fn has_message_feeds(catalogue: &Catalogue) -> bool {
    catalogue.feeds().all().iter().any(|(_, feed)| feed.events.message)
}

impl Tombstones {
    /// A client has deleted a channel, so its waiting messages are not copied.
    pub(super) fn discard(&mut self, catalogue: &Catalogue, key: u64) {
        if has_message_feeds(catalogue) {
            self.discarded.insert(key);
        }
    }

    /// Returns the next requests. `may_start`: this node leads the partition, and the catalogue has the result of the last batch.
    pub(super) fn step(&mut self, bus: &Bus, may_start: bool) -> Vec<Step> {
        let now = bus.now;
        let catalogue = bus.catalogue;
        let all = &catalogue.storage().tombstones;
        let mut steps = Vec::new();
        if self.discarded.len() > all.len() || self.awaited.len() > all.len() {
            self.discarded.retain(|key| all.contains(key));
            self.awaited.retain(|key, _| all.contains(key));
        }

        if may_start && self.batch.is_empty() && self.purged.is_empty() {
            let is_due = |key: &u64| self.awaited.get(key).is_none_or(|awaited| awaited.next_check <= now);
            self.batch = all.iter().copied().filter(is_due).take(bus.scaled(BATCH_MAX)).collect();
            self.expiry = catalogue.last_expiry();
            for key in &self.batch {
                if has_message_feeds(catalogue) && !self.discarded.contains(key) {
                    self.unchecked.push(*key);
                } else {
                    steps.push(Step::Delete(*key));
                }
            }
        }

        if catalogue.is_change_confirmed(self.expiry) {
            steps.extend(self.unchecked.drain(..).map(Step::Check));
        }
        steps
    }

    /// Returns whether the data is to be deleted now. `is_awaited` is also true if the partition is unavailable.
    pub(super) fn on_checked(&mut self, now: Time, key: u64, is_awaited: bool) -> bool {
        let since = self.awaited.remove(&key).map_or(now, |awaited| awaited.since);
        let stays = is_awaited && now.since(since) < EXPIRY_DELAY_MAX;
        if stays {
            self.awaited.insert(key, Awaited { since, next_check: now + RECHECK_AFTER });
            self.batch.remove(&key);
        }
        !stays
    }

    /// A deletion that has failed is repeated, because its tombstone stays.
    pub(super) fn on_deleted(&mut self, key: u64, has_succeeded: bool) {
        if self.batch.remove(&key) && has_succeeded {
            self.purged.push(key);
        }
    }

    /// The keys whose data is gone, once their batch is complete.
    pub(super) fn take_purged(&mut self) -> Option<Vec<u64>> {
        (self.batch.is_empty() && !self.purged.is_empty()).then(|| std::mem::take(&mut self.purged))
    }

    /// The node session has ended, and its pending requests have no result.
    pub(super) fn reset(&mut self) {
        self.batch.clear();
        self.unchecked.clear();
    }
}
