//! Paces what a shard tells others about ended subscriptions, so that a mass departure does not fill the inbox of shard 0.
//!
//! Every withdrawal of an interest goes to shard 0, and so does every message for another node. A shard asks it for an acknowledgement
//! after each batch of departures. While two batches are unacknowledged, the shard is *ahead*. A subscription then still ends at once and
//! receives nothing more, but the other shards and nodes learn of that later. Its channel keeps a pending subscription in its place.
//!
//! The limits on clients must not count a departed one for long, so those commands wait only for the next acknowledgement, and are
//! sent as one message.

use super::Bus;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, FIRST_SHARD};
use crate::peer_message::NodeCommand;

/// The departures that one acknowledgement covers.
pub(in crate::broker) const BATCH: usize = 128;
/// With a second batch, a shard need not wait for the acknowledgement of the first.
const BATCHES_MAX: usize = 2;

#[derive(Debug, Default)]
pub(in crate::broker) struct Withdrawals {
    /// The departures in the current batch.
    count: usize,
    /// The batches that shard 0 has not acknowledged.
    batches: usize,
    /// The commands that release clients from the node's limits, fewer than a batch.
    releases: Vec<NodeCommand>,
    /// The channels whose subscribers have left, and those of them that were members of its presence. There is at most one item
    /// for each ended subscription, and it is smaller than that was.
    waiting: BoxedMap<ChannelId, Vec<ClientId>>,
}

/// Something that the other shards have yet to learn.
pub(in crate::broker) enum Withdrawal {
    Member(ChannelId, ClientId),
    /// The pending subscription that has stood in for a channel's departed subscribers. It follows their memberships.
    Subscribers(ChannelId),
}

impl Withdrawals {
    #[inline]
    pub(in crate::broker) fn is_ahead(&self) -> bool {
        self.batches >= BATCHES_MAX
    }

    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.releases.is_empty()
    }

    /// Takes the next withdrawal, unless the shard is ahead.
    pub(in crate::broker) fn next(&mut self) -> Option<Withdrawal> {
        let channel = *self.waiting.keys().next().filter(|_| !self.is_ahead())?;
        if let Some(member) = self.waiting.get_mut(&channel).and_then(Vec::pop) {
            return Some(Withdrawal::Member(channel, member));
        }
        self.waiting.remove(&channel);
        Some(Withdrawal::Subscribers(channel))
    }
}

impl Bus<'_> {
    /// Records that other shards have been told of a departure.
    #[inline]
    pub(in crate::broker) fn count_departure(&mut self) {
        if !self.is_first_shard() {
            self.common.withdrawals.count += 1;
            if self.common.withdrawals.count >= self.scaled(BATCH) {
                self.common.withdrawals.count = 0;
                self.common.withdrawals.batches += 1;
                self.send_to_shard(FIRST_SHARD, NodeCommand::DeparturesSent);
            }
        }
    }

    /// Returns true if the other shards must learn later that a subscriber leaves. `member` is its id in the channel's presence.
    /// Call this while it is still subscribed.
    #[inline]
    pub(in crate::broker) fn postpone_withdrawal(&mut self, channel: ChannelId, member: Option<ClientId>) -> bool {
        self.common.withdrawals.is_ahead() && self.queue_withdrawal(channel, member)
    }

    #[cold]
    fn queue_withdrawal(&mut self, channel: ChannelId, member: Option<ClientId>) -> bool {
        let is_held = self.entry(channel).is_some_and(|entry| entry.hold_interest());
        if is_held {
            self.common.withdrawals.waiting.entry(channel).or_default().extend(member);
        }
        is_held
    }

    /// Sends shard 0 a command that releases a client from a limit.
    pub(in crate::broker) fn release_from_limit(&mut self, command: NodeCommand) {
        if !self.common.withdrawals.is_ahead() {
            self.send_to_shard(FIRST_SHARD, command);
            return self.count_departure();
        }
        self.common.withdrawals.releases.push(command);
        if self.common.withdrawals.releases.len() >= self.scaled(BATCH) {
            self.send_releases();
        }
    }

    /// Sends shard 0 a command that counts a client towards a limit. It must not overtake the release of an earlier one.
    pub(in crate::broker) fn count_towards_limit(&mut self, command: NodeCommand) {
        self.send_releases();
        self.send_to_shard(FIRST_SHARD, command);
    }

    #[inline]
    fn send_releases(&mut self) {
        if !self.common.withdrawals.releases.is_empty() {
            let releases = std::mem::take(&mut self.common.withdrawals.releases);
            self.send_to_shard(FIRST_SHARD, NodeCommand::Releases(releases));
        }
    }

    /// Shard 0 has handled a batch.
    pub(in crate::broker) fn on_departures_handled(&mut self) {
        self.common.withdrawals.batches = self.common.withdrawals.batches.saturating_sub(1);
        self.send_releases();
    }
}
