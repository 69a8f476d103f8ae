//! Applies a change of the cluster's membership to all Pusher channels of a shard, in bounded steps.
//!
//! A sweep visits every channel. A channel that is used before the sweep reaches it is brought up to date first, so its
//! generation tells whether it still has to be.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::Shard;
use super::rooms::Roll;
use super::scheduler::Task;
use crate::action::Actions;
use crate::base::id::{ChannelId, ClientId, Life};
use crate::base::time::Time;

/// Channels that one task visits.
const CHANNELS_PER_TASK: usize = 64;
/// The work for one channel, apart from its members.
const CHANNEL_WORK: usize = 8;

/// The last channel that the sweep has visited.
#[derive(Clone, Copy, Debug)]
enum Cursor {
    /// Among the channels with subscribers on this shard.
    Subscribed(Bound<ChannelId>),
    /// Among the channels whose webhook events this shard reports.
    Reported(Bound<ChannelId>),
}

/// The progress of the sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The number of membership changes.
    generation: u32,
    /// Nodes that have left since the last complete sweep.
    ended: Vec<Life>,
    cursor: Option<Cursor>,
}

impl Sweep {
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    pub(super) fn ended(&self) -> &[Life] {
        &self.ended
    }

    pub(super) fn node_left(&mut self, life: Life) {
        self.ended.push(life);
    }
}

/// The channels that one task visits.
pub(super) fn next_channels<V>(channels: &BTreeMap<ChannelId, V>, after: Bound<ChannelId>) -> Vec<ChannelId> {
    channels.range((after, Bound::Unbounded)).take(CHANNELS_PER_TASK).map(|(channel, _)| *channel).collect()
}

impl Shard {
    /// The set of live nodes has changed: members of ended nodes are gone, and channels may have other owners.
    pub(in super::super) fn turn_to_homes(&mut self, _now: Time, out: &mut Actions) {
        let sweep = &mut self.pusher.sweep;
        if self.config.pusher_hook.is_none() && sweep.ended.is_empty() {
            return;
        }
        sweep.generation = sweep.generation.wrapping_add(1);
        let is_running = sweep.cursor.replace(Cursor::Subscribed(Bound::Unbounded)).is_some();
        self.expire_moved_channels(None);
        if !is_running {
            self.schedule(Task::Sweep, out);
        }
    }

    /// Runs [`Task::Sweep`]. Returns the work done.
    pub(super) fn sweep_channels(&mut self, now: Time, out: &mut Actions) -> Option<usize> {
        let after = |channels: &[ChannelId]| channels.last().map(|last| Bound::Excluded(*last));
        let (work, next): (usize, _) = match self.pusher.sweep.cursor? {
            Cursor::Subscribed(last) => {
                let channels = next_channels(&self.pusher.rooms, last);
                let work = channels.iter().map(|channel| CHANNEL_WORK + self.sync_room(*channel, out)).sum();
                (work, Some(after(&channels).map_or(Cursor::Reported(Bound::Unbounded), Cursor::Subscribed)))
            }
            Cursor::Reported(last) => {
                let channels = self.pusher.reports.next_channels(last);
                let work = channels.iter().map(|channel| CHANNEL_WORK + self.sync_occupied(*channel, out)).sum();
                (work, after(&channels).map(Cursor::Reported))
            }
        };
        self.pusher.sweep.cursor = next;
        if next.is_some() {
            self.defer(Task::Sweep);
        } else {
            self.pusher.sweep.ended.clear();
            self.expire_moved_channels(Some(now));
        }
        Some(work)
    }

    /// Applies the membership changes that a subscribed channel has not seen yet. It runs no task. Returns the work done.
    pub(super) fn sync_room(&mut self, channel: ChannelId, out: &mut Actions) -> usize {
        let Sweep { generation, ended, .. } = &self.pusher.sweep;
        let Some(room) = self.pusher.rooms.get_mut(&channel).filter(|room| room.generation != *generation) else {
            return 0;
        };
        room.generation = *generation;
        if let Roll::Asked(left) = &mut room.roll {
            left.retain(|(life, _)| !ended.contains(life));
        }
        let is_dead = |client: &ClientId| ended.contains(&client.life) && !mutant!(RemembersTheDead);
        let (dead, alive): (Vec<_>, Vec<_>) = room.members().partition(|(client, _)| is_dead(client));
        let work = dead.len() + alive.len();
        // If the owner has died too, its successor never knew the users who were lost. One shard tells it.
        let is_oldest =
            alive.first().is_some_and(|(client, _)| (client.life, client.shard) == (self.router.life, self.here));
        let mut lost = BTreeSet::new();
        if is_oldest && room.home.is_some_and(|(life, _)| ended.contains(&life)) {
            lost.extend(dead.iter().map(|(_, member)| member.user.clone()));
            alive.iter().for_each(|(_, member)| _ = lost.remove(&member.user));
        }
        let dead: Vec<ClientId> = dead.into_iter().map(|(client, _)| client).collect();
        let starts_departing = room.departures.is_empty() && !dead.is_empty();
        room.departures.extend(dead);
        let (starts_admitting, is_occupied) = (room.complete_roll(), room.home.is_some());
        if starts_departing {
            self.defer(Task::Depart(channel));
        }
        if starts_admitting {
            self.defer(Task::Admit(channel));
        }
        if is_occupied || self.router.roster.get(channel).is_some_and(|local| !local.receivers.is_empty()) {
            self.turn_to_home(channel, out);
        }
        self.say_who_went_with_home(channel, lost, out);
        work
    }
}
