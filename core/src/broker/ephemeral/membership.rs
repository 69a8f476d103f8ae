//! Updates a shard's ephemeral channels (Pusher's channels) when nodes join or leave: removes the presence members of nodes that have left,
//! and reports the subscribers to each channel's new *owner*, the shard that tracks its occupancy.
//!
//! A *sweep* visits every channel, in bounded tasks. A channel that is used before the sweep reaches it is brought up to date first, and
//! its *generation* (the last membership change applied to it) shows whether that is necessary.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::occupancy::MembershipChanges;
use super::{EphemeralChannels, Task, addressing};
use crate::base::id::{ChannelId, NodeSession};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{BrokerEvent, EphemeralEvent};
use crate::peer_message::ephemeral::EphemeralUnicast;

/// Channels that one task visits.
const CHANNELS_PER_TASK: usize = 64;
/// The scheduler's work units for one channel, apart from its members.
const CHANNEL_WORK: usize = 8;

/// The last channel that the sweep has visited.
#[derive(Clone, Copy, Debug)]
enum Progress {
    /// Among the channels with subscribers on this shard.
    Subscribed(Bound<ChannelId>),
    /// Among the channels whose occupancy this shard tracks.
    Owned(Bound<ChannelId>),
}

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The number of membership changes.
    generation: u32,
    /// Nodes that have left since the last complete sweep.
    ended: Vec<NodeSession>,
    progress: Option<Progress>,
}

impl Sweep {
    pub(super) fn generation(&self) -> u32 {
        self.generation
    }

    pub(super) fn changes(&self) -> MembershipChanges<'_> {
        MembershipChanges { generation: self.generation, ended: &self.ended }
    }
}

impl EphemeralChannels {
    /// The set of live nodes has changed: the members on `ended` nodes are gone, and channels may have other owners.
    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        self.sweep.ended.extend(ended);
        if self.occupancy.is_none() && self.sweep.ended.is_empty() {
            return;
        }
        self.sweep.generation = self.sweep.generation.wrapping_add(1);
        if let Some(occupancy) = &mut self.occupancy {
            occupancy.cancel_moved_timer(bus);
            bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::OwnersChanged));
        }
        if self.sweep.progress.replace(Progress::Subscribed(Bound::Unbounded)).is_none() {
            self.schedule(bus, Task::Sweep);
        }
    }

    /// Whether this shard has yet to send or to receive a report that subscribers on its own `node` have left.
    pub(crate) fn has_pending_departures(&self, node: NodeSession) -> bool {
        self.occupancy.as_ref().is_some_and(|occupancy| self.scheduler.len() > 0 || occupancy.has_subscribers_on(node))
    }

    pub(in crate::broker) fn on_occupancy_timer(&mut self) {
        if let Some(occupancy) = &mut self.occupancy {
            occupancy.drop_moved();
        }
    }

    /// Runs [`Task::Sweep`]. Returns the work done.
    pub(super) fn sweep_channels(&mut self, bus: &mut Bus) -> Option<usize> {
        let after = |channels: &[ChannelId]| channels.last().map(|last| Bound::Excluded(*last));
        let (work, next) = match (self.sweep.progress?, &mut self.occupancy) {
            (Progress::Subscribed(last), _) => {
                let channels: Vec<_> = self.range(last).take(CHANNELS_PER_TASK).map(|(channel, _)| channel).collect();
                let work = channels.iter().map(|channel| CHANNEL_WORK + self.apply_membership(bus, *channel)).sum();
                (work, Some(after(&channels).map_or(Progress::Owned(Bound::Unbounded), Progress::Subscribed)))
            }
            (Progress::Owned(last), Some(occupancy)) => {
                let channels: Vec<_> = occupancy.range(last).take(CHANNELS_PER_TASK).collect();
                let work = channels
                    .iter()
                    .map(|channel| CHANNEL_WORK + occupancy.apply_membership(bus, self.sweep.changes(), *channel));
                (work.sum(), after(&channels).map(Progress::Owned))
            }
            (Progress::Owned(_), None) => (0, None),
        };
        self.sweep.progress = next;
        if next.is_some() {
            self.defer(bus, Task::Sweep);
        } else {
            self.sweep.ended.clear();
            if let Some(occupancy) = &mut self.occupancy {
                occupancy.start_moved_timer(bus);
            }
        }
        Some(work)
    }

    /// Applies the membership changes that a channel has not seen yet. It runs no task. Returns the work done.
    pub(super) fn apply_membership(&mut self, bus: &mut Bus, channel: ChannelId) -> usize {
        let Sweep { generation, ended, .. } = &self.sweep;
        let Some(ephemeral) = self.channels.get_mut(&channel).filter(|ephemeral| ephemeral.generation != *generation)
        else {
            return 0;
        };
        ephemeral.generation = *generation;
        let dead = ephemeral.list.on_nodes_ended(|node| ended.contains(&node));
        let alive: Vec<_> = ephemeral.list.present().filter(|(client, _)| !ended.contains(&client.session)).collect();
        let work = dead.len() + alive.len();
        // If the owner has died too, its successor never knew the users who were lost. One shard tells it.
        let is_oldest = alive.first().is_some_and(|(client, _)| (client.session, client.shard) == bus.addr());
        let mut lost = BTreeSet::new();
        if is_oldest && ephemeral.owner.is_some_and(|(node, _)| ended.contains(&node)) {
            lost.extend(dead.iter().map(|(_, member)| member.user.clone()));
            for (_, member) in &alive {
                lost.remove(&member.user);
            }
        }
        let starts_departing = ephemeral.list.departure_count() == 0 && !dead.is_empty();
        for (client, _) in dead {
            ephemeral.list.depart(client);
        }
        let starts_admitting = ephemeral.complete_sync();
        let is_reported = ephemeral.owner.is_some();
        if starts_departing {
            self.defer(bus, Task::Depart(channel));
        }
        if starts_admitting {
            self.defer(bus, Task::Admit(channel));
        }
        if is_reported || bus.subscriber_count(channel) > 0 {
            self.report_to_owner(bus, channel);
        }
        for user in lost {
            self.send_to_owner(bus, channel, || EphemeralUnicast::LostWithOwner(channel, user));
        }
        work
    }

    /// Reports this shard's subscribers to the channel's owner, unless that owner already knows them.
    pub(super) fn report_to_owner(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(ephemeral) =
            self.channels.get_mut(&channel).filter(|ephemeral| self.occupancy.is_some() && !ephemeral.is_internal())
        else {
            return;
        };
        let previous = std::mem::replace(&mut ephemeral.owner, addressing::owner_of(bus.members(), channel));
        if ephemeral.owner == previous {
            return;
        }
        let Some(owner) = ephemeral.owner else { return };
        let is_known = previous.is_some();
        bus.unicast(
            None,
            owner,
            EphemeralUnicast::Occupies(channel, is_known, ephemeral.namespace.to_string(), ephemeral.name.clone()),
        );
        for (client, member) in ephemeral.members_on(bus.addr()) {
            bus.unicast(None, owner, EphemeralUnicast::Came(channel, is_known, client, member.user.clone()));
        }
    }

    pub(super) fn send_to_owner(&self, bus: &mut Bus, channel: ChannelId, message: impl FnOnce() -> EphemeralUnicast) {
        if let Some(owner) = self.get(channel).and_then(|ephemeral| ephemeral.owner) {
            bus.unicast(None, owner, message());
        }
    }
}
