//! The idle timeout of channels. Each channel's *owner*, one shard in the cluster, has its timer. When that fires, an *expiry* starts:
//! the owner checks the last use with the other shards, and has the channel deleted if it is still unused. A channel that is
//! [kept](usage::is_kept) only leaves the quota of its creator then.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::lookup_map::LookupMap;
use crate::base::time::{Time, earlier};
use crate::base::versions::LEAVING_QUOTA_SINCE;
use crate::broker::bus::{Bus, Timer};
use crate::broker::directory::usage;
use crate::model::catalogue::Command;
use crate::model::channel::Channel;

/// If the cluster has failed to delete an idle channel, it is checked again after this pause.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The most expiries that a node has in progress. It limits the work of one iteration, in which every shard of the cluster applies
/// all deletions that were committed together.
pub(in crate::broker) const IN_PROGRESS_MAX: usize = 512;
/// An expiry that takes longer, for example because a node does not respond, no longer holds up others.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The channels whose timer has fired. A limited number at a time is checked with the other shards and then deleted.
#[derive(Debug, Default)]
pub(in crate::broker) struct Expiries {
    /// Channels that this shard owns or has owned.
    waiting: VecDeque<ChannelId>,
    /// When each one was started.
    in_progress: LookupMap<ChannelId, Time>,
    timer: Option<Time>,
}

impl Expiries {
    fn has_room(&self, bus: &Bus) -> bool {
        self.in_progress.len() < IN_PROGRESS_MAX.div_ceil(usize::from(bus.shards()))
    }

    /// Handles the timer of a channel. The channels whose timers are due together are checked together, in this iteration if there is room.
    pub(in crate::broker) fn on_channel_timer(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(owner) = bus.router.owners.get_mut(&channel) {
            owner.timer = None;
        }
        self.schedule(bus, if self.waiting.is_empty() { bus.now } else { next_iteration(bus.now) });
        self.waiting.push_back(channel);
    }

    /// Returns the waiting channels whose expiry starts now. [`Expiries::finish`] must follow for each.
    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) -> Vec<ChannelId> {
        self.timer = None;
        self.in_progress.remove_if(|started| *started + PROGRESS_TIMEOUT <= bus.now);
        let mut started = Vec::new();
        for _ in 0..IN_PROGRESS_MAX {
            let has_room = self.has_room(bus);
            let Some(channel) = self.waiting.pop_front_if(|_| has_room) else { break };
            // The timer of a channel that has moved stays until the shard has visited it in the new epoch.
            if bus.membership().is_owner(channel) && has_timed_out(bus, channel) {
                self.in_progress.entry(channel).insert_entry(bus.now);
                started.push(channel);
            }
        }
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        self.continue_waiting(bus);
        started
    }

    /// A channel has turned out to be in use.
    pub(in crate::broker) fn finish(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.in_progress.remove(&channel);
        self.continue_waiting(bus);
    }

    /// Handles `NodeCommand::ExpiriesEnded`.
    pub(in crate::broker) fn on_ended(&mut self, bus: &mut Bus, channels: Vec<(ChannelId, Option<Time>)>) {
        for (channel, next_check) in channels {
            self.in_progress.remove(&channel);
            if let Some(at) = next_check {
                check_by(bus, channel, at);
            }
        }
        self.continue_waiting(bus);
    }

    fn continue_waiting(&mut self, bus: &mut Bus) {
        if !self.waiting.is_empty() {
            self.schedule(bus, next_iteration(bus.now));
        }
    }

    /// Makes sure that the waiting channels are checked at `at` if there is room.
    fn schedule(&mut self, bus: &mut Bus, at: Time) {
        let at = earlier(self.timer, Some(if self.has_room(bus) { at } else { bus.now + PROGRESS_TIMEOUT }));
        bus.set_timer(&mut self.timer, Timer::Expiries, at);
    }
}

pub(in crate::broker) fn set_timer(bus: &mut Bus, channel: ChannelId, at: Option<Time>) {
    if let Some(owner) = bus.router.owners.get_mut(&channel) {
        bus.common.set_timer(&mut owner.timer, Timer::Channel(channel), at);
    }
}

/// Starts watching a channel that this shard now owns.
pub(in crate::broker) fn start(bus: &mut Bus, channel: ChannelId) {
    if has_timed_out(bus, channel) {
        set_timer(bus, channel, Some(bus.now));
    }
}

/// When a channel times out. `active` is its last use on other shards.
pub(in crate::broker) fn deadline(bus: &Bus, channel: ChannelId, active: Time) -> Option<Time> {
    let timeout = bus.catalogue.channel(channel).and_then(usage::timeout)?;
    let active = match usage::is_kept(bus, channel) && counted(bus, channel).is_none() {
        true => bus.now,
        false => active.max(usage::local_activity(bus, channel).active),
    };
    Some(active + timeout).filter(|deadline| *deadline < Time::MAX)
}

/// The channel, if it is in the quota of a user and can leave that.
fn counted<'b>(bus: &'b Bus, channel: ChannelId) -> Option<&'b Channel> {
    let is_counted = |channel: &&Channel| channel.is_created_on_use() && channel.counted_creator().is_some();
    bus.catalogue.channel(channel).filter(is_counted).filter(|_| bus.all_support(LEAVING_QUOTA_SINCE))
}

/// The change that takes the place of the deletion if a channel that has timed out is kept.
pub(in crate::broker) fn quota_release(bus: &Bus, id: ChannelId) -> Option<Command> {
    let old = counted(bus, id).filter(|_| usage::is_kept(bus, id))?;
    let mut new = old.clone();
    new.has_left_quota = true;
    Some(Command::update(id, old, new))
}

/// Returns whether the channel's [`deadline`] had passed at `at`. Otherwise its timer is armed again.
pub(in crate::broker) fn check(bus: &mut Bus, channel: ChannelId, at: Time, active: Time) -> bool {
    let Some(deadline) = deadline(bus, channel, active) else { return false };
    if deadline > at {
        set_timer(bus, channel, Some(deadline));
    }
    deadline <= at
}

/// Returns whether the channel has timed out as far as this shard knows. Otherwise its timer is armed again.
fn has_timed_out(bus: &mut Bus, channel: ChannelId) -> bool {
    check(bus, channel, bus.now, Time::ZERO)
}

/// When a channel is checked again whose expiry has failed.
pub(in crate::broker) fn retry_time(now: Time) -> Time {
    now + RETRY_AFTER
}

/// Makes sure that a channel is checked by this time.
fn check_by(bus: &mut Bus, channel: ChannelId, at: Time) {
    let armed = bus.router.owners.get(&channel).and_then(|owner| owner.timer);
    set_timer(bus, channel, earlier(armed, Some(at)));
}

/// Drops the owner's state of a channel, if this shard has it.
pub(in crate::broker) fn disown(bus: &mut Bus, channel: ChannelId) {
    if let Some(mut owner) = bus.router.owners.remove(&channel) {
        bus.set_timer(&mut owner.timer, Timer::Channel(channel), None);
    }
}
