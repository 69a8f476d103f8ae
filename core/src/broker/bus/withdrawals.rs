//! Paces the reports of ended subscriptions (*withdrawals*), so that a mass disconnect does not fill the inbox of shard 0.
//!
//! While a shard's [window](super::pacing) for departures is full, a subscription still ends at once and receives nothing more, but the
//! other shards and nodes learn of that later. Until then, a placeholder subscription keeps the shard registered for the channel.
//!
//! A *release* is a command that stops counting a departed client towards a limit. Releases must not be delayed for long, so they wait
//! only for the next acknowledgement, and are sent as one message. Shard 0 applies a limited number per iteration of its event loop,
//! and more if it would otherwise refuse a client.

use std::collections::VecDeque;

use super::pacing::DEPARTURES;
use super::{Bus, Timer};
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, FIRST_SHARD, ShardId};
use crate::base::time::Time;
use crate::peer_message::NodeCommand;

/// The batches of releases that shard 0 applies in one iteration.
pub(in crate::broker) const RELEASE_BATCHES_PER_ITERATION: usize = 32;

#[derive(Debug, Default)]
pub(in crate::broker) struct Withdrawals {
    /// The commands that release clients from the node's limits, fewer than a batch.
    releases: Vec<NodeCommand>,
    /// The channels whose subscribers have left, each with those subscribers that were presence members. There is at most one item for each
    /// ended subscription, and it takes less memory than the subscription did.
    waiting: BoxedMap<ChannelId, Vec<ClientId>>,
}

/// On shard 0: the batches of releases that wait for their turn. They have at most two commands for each departed client.
#[derive(Debug, Default)]
pub(in crate::broker) struct ReceivedReleases {
    batches: VecDeque<(ShardId, Vec<NodeCommand>)>,
    /// The batches that were applied in `iteration`.
    applied: usize,
    iteration: Time,
    timer: Option<Time>,
}

impl ReceivedReleases {
    pub(in crate::broker) fn push(&mut self, from: ShardId, commands: Vec<NodeCommand>) {
        self.batches.push_back((from, commands));
    }

    #[inline]
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(in crate::broker) fn pop(&mut self) -> Option<(ShardId, Vec<NodeCommand>)> {
        self.batches.pop_front()
    }

    pub(in crate::broker) fn on_timer(&mut self) {
        self.timer = None;
    }

    /// Takes the next batch, unless it must wait for the next iteration.
    pub(in crate::broker) fn next_in_step(&mut self, bus: &mut Bus) -> Option<(ShardId, Vec<NodeCommand>)> {
        if std::mem::replace(&mut self.iteration, bus.now) != bus.now {
            self.applied = 0;
        }
        if self.is_empty() {
            self.batches = VecDeque::new();
        } else if self.applied < bus.scaled(RELEASE_BATCHES_PER_ITERATION) {
            self.applied += 1;
            return self.pop();
        } else if self.timer.is_none() {
            bus.set_timer(&mut self.timer, Timer::Releases, Some(next_iteration(bus.now)));
        }
        None
    }
}

/// Something that the other shards have yet to learn.
pub(in crate::broker) enum Withdrawal {
    Member(ChannelId, ClientId),
    /// The placeholder for a channel's departed subscribers. It is withdrawn after all their `Member` items.
    Subscribers(ChannelId),
}

impl Withdrawals {
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.releases.is_empty()
    }
}

impl Bus<'_> {
    /// Takes the next withdrawal, unless the window for departures is full.
    pub(in crate::broker) fn next_withdrawal(&mut self) -> Option<Withdrawal> {
        let waiting = &mut self.common.withdrawals.waiting;
        let channel = *waiting.keys().next().filter(|_| !self.common.departure_window.is_full())?;
        if let Some(member) = waiting.get_mut(&channel).and_then(Vec::pop) {
            return Some(Withdrawal::Member(channel, member));
        }
        waiting.remove(&channel);
        Some(Withdrawal::Subscribers(channel))
    }

    /// Returns true if the other shards must learn later that a subscriber leaves. `member` is its id in the channel's presence.
    /// Call this while it is still subscribed.
    #[inline]
    pub(in crate::broker) fn postpone_withdrawal(&mut self, channel: ChannelId, member: Option<ClientId>) -> bool {
        self.common.departure_window.is_full() && self.queue_withdrawal(channel, member)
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
        if !self.common.departure_window.is_full() {
            self.send_to_shard(FIRST_SHARD, command);
            return self.count_departure();
        }
        self.common.withdrawals.releases.push(command);
        if self.common.withdrawals.releases.len() >= self.scaled(DEPARTURES) {
            self.send_releases();
        }
    }

    /// Sends shard 0 a command that counts a client towards a limit. It must not overtake the release of an earlier one.
    pub(in crate::broker) fn count_towards_limit(&mut self, command: NodeCommand) {
        self.send_releases();
        self.send_to_shard(FIRST_SHARD, command);
    }

    #[inline]
    pub(in crate::broker) fn send_releases(&mut self) {
        if !self.common.withdrawals.releases.is_empty() {
            let releases = std::mem::take(&mut self.common.withdrawals.releases);
            self.send_to_shard(FIRST_SHARD, NodeCommand::Releases(releases));
        }
    }
}
