//! Occupancy events of ephemeral channels (Pusher's channels): a channel gets its first subscriber or loses its last, or a user joins or
//! leaves. Each event is emitted once in the cluster.
//!
//! One shard, the channel's *owner*, derives the events from the reports of all shards with subscribers. If the owner dies, the shard with
//! the oldest member tells the next owner which users were lost with it. What only the dead node knew is never reported.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::addressing;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::broker::bus::interface::{BrokerEvent, EphemeralEvent, OccupancyChange, ShardAddr};
use crate::broker::bus::{Bus, Timer};
use crate::client_memory::Charge;
use crate::model::presence::{Member, PresenceSet};
use crate::peer_message::ephemeral::EphemeralUnicast;

/// How long shards may take to start reporting to a channel's new owner.
const MOVED_TIMEOUT: Duration = Duration::from_secs(10);
/// Approximate memory of an occupied channel, apart from its name and its members.
const OCCUPIED_BYTES: usize = 512;

/// The membership changes that a sweep is applying.
#[derive(Clone, Copy)]
pub(super) struct MembershipChanges<'a> {
    pub(super) generation: u32,
    pub(super) ended: &'a [NodeSession],
}

#[derive(Debug)]
struct Occupied {
    namespace: Arc<str>,
    name: String,
    /// The shards with subscribers.
    shards: BTreeSet<ShardAddr>,
    members: PresenceSet,
    /// The channel has another owner now, but shards that do not know yet may still report here.
    has_moved: bool,
    /// The last change of the cluster's membership that was applied to it.
    generation: u32,
    charge: Charge,
}

impl Occupied {
    /// Charges the current members. They belong to existing subscriptions, so they cannot be refused.
    fn update_charge(&mut self) {
        self.charge.resize(OCCUPIED_BYTES + self.name.len() + self.members.memory());
    }

    fn report(&self, bus: &mut Bus, change: OccupancyChange) {
        let (namespace, name) = (Arc::clone(&self.namespace), self.name.clone());
        bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::Occupancy { namespace, name, change }));
    }
}

/// The occupied channels that this shard owns.
#[derive(Debug, Default)]
pub(super) struct Occupancy {
    channels: BoxedMap<ChannelId, Occupied>,
    /// When channels that have moved are dropped.
    timer: Option<Time>,
}

impl Occupancy {
    pub(super) fn clear(&mut self) {
        self.channels.clear();
    }

    pub(super) fn range(&self, after: Bound<ChannelId>) -> impl Iterator<Item = ChannelId> {
        self.channels.range((after, Bound::Unbounded)).map(|(channel, _)| *channel)
    }

    /// Whether a channel that this shard owns has subscribers on the given node.
    pub(super) fn has_subscribers_on(&self, node: NodeSession) -> bool {
        let mut owned = self.channels.values().filter(|occupied| !occupied.has_moved);
        owned.any(|occupied| occupied.shards.iter().any(|(of, _)| *of == node))
    }

    pub(super) fn cancel_moved_timer(&mut self, bus: &mut Bus) {
        bus.set_timer(&mut self.timer, Timer::Occupancy, None);
    }

    pub(super) fn start_moved_timer(&mut self, bus: &mut Bus) {
        bus.set_timer(&mut self.timer, Timer::Occupancy, Some(bus.now + MOVED_TIMEOUT));
    }

    pub(super) fn drop_moved(&mut self) {
        self.timer = None;
        self.channels.retain(|_, occupied| !occupied.has_moved);
    }

    /// Handles a shard's report. What a previous owner already knew is recorded without an event.
    pub(super) fn on_report(
        &mut self,
        bus: &mut Bus,
        changes: MembershipChanges,
        from: ShardAddr,
        report: EphemeralUnicast,
    ) {
        let (EphemeralUnicast::Occupies(channel, ..)
        | EphemeralUnicast::Vacates(channel)
        | EphemeralUnicast::Came(channel, ..)
        | EphemeralUnicast::Went(channel, _)
        | EphemeralUnicast::LostWithOwner(channel, _)) = report
        else {
            return debug_assert!(false, "{report:?} is not about occupancy");
        };
        self.apply_membership(bus, changes, channel);
        if let EphemeralUnicast::Occupies(_, is_known, namespace, name) = report {
            if is_known && self.channels.get(&channel).is_some_and(|occupied| occupied.has_moved) {
                // It has moved back, and its state here is outdated.
                self.channels.remove(&channel);
            }
            let occupied = self.channels.entry(channel).or_insert_with(|| Occupied {
                namespace: namespace.into(),
                name,
                shards: BTreeSet::new(),
                members: PresenceSet::default(),
                has_moved: false,
                generation: changes.generation,
                charge: bus.env.memory.empty_charge(),
            });
            occupied.update_charge();
            if occupied.shards.is_empty() && !is_known {
                occupied.report(bus, OccupancyChange::Occupied);
            }
            occupied.shards.insert(from);
            return;
        }
        let Some(occupied) = self.channels.get_mut(&channel) else { return };
        let change = match report {
            EphemeralUnicast::Came(_, is_known, client, user) => {
                let added = occupied.members.enter(client, Arc::new(Member { user, info: None }));
                added.filter(|_| !is_known).map(|member| OccupancyChange::UserAdded(member.user.clone()))
            }
            EphemeralUnicast::Went(_, client) => {
                occupied.members.leave(client).map(|member| OccupancyChange::UserRemoved(member.user.clone()))
            }
            EphemeralUnicast::LostWithOwner(_, user) => {
                (!occupied.members.has(&user)).then_some(OccupancyChange::UserRemoved(user))
            }
            _ => return self.remove_shards(bus, channel, |shard| shard == from),
        };
        occupied.update_charge();
        if let Some(change) = change {
            occupied.report(bus, change);
        }
    }

    fn remove_shards(&mut self, bus: &mut Bus, channel: ChannelId, is_gone: impl Fn(ShardAddr) -> bool) {
        let Some(occupied) = self.channels.get_mut(&channel) else { return };
        occupied.shards.retain(|shard| !is_gone(*shard));
        if occupied.shards.is_empty() {
            occupied.report(bus, OccupancyChange::Vacated);
            self.channels.remove(&channel);
        }
    }

    /// Applies the membership changes that a channel has not seen yet. Returns the work done.
    pub(super) fn apply_membership(&mut self, bus: &mut Bus, changes: MembershipChanges, channel: ChannelId) -> usize {
        let Some(occupied) =
            self.channels.get_mut(&channel).filter(|occupied| occupied.generation != changes.generation)
        else {
            return 0;
        };
        if std::mem::replace(&mut occupied.has_moved, addressing::owner_of(bus.members(), channel) != Some(bus.addr()))
        {
            self.channels.remove(&channel);
            return 0;
        }
        occupied.generation = changes.generation;
        let work = occupied.members.client_count();
        for node in changes.ended {
            for member in occupied.members.forget(*node) {
                occupied.report(bus, OccupancyChange::UserRemoved(member.user.clone()));
            }
        }
        occupied.update_charge();
        self.remove_shards(bus, channel, |(node, _)| changes.ended.contains(&node));
        work
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{ClientId, ShardId};
    use crate::broker::tests::Rig;

    #[test]
    fn a_channel_that_moves_back_does_not_keep_its_earlier_members() {
        let mut occupancy = Occupancy::default();
        let channel = ChannelId::named([1; 12]);
        let changes = MembershipChanges { generation: 0, ended: &[] };
        Rig::new(1).call(|broker, cx| {
            let bus = &mut broker.shared.bus(cx);
            for (node_session, user, is_known) in [(NodeSession(1), "anna", false), (NodeSession(2), "ben", true)] {
                let from = (node_session, ShardId(0));
                let client = ClientId { session: node_session, shard: ShardId(0), serial: 1 };
                for occupied in occupancy.channels.values_mut() {
                    occupied.has_moved = true;
                }
                occupancy.on_report(
                    bus,
                    changes,
                    from,
                    EphemeralUnicast::Occupies(channel, is_known, "3".into(), "presence-a".into()),
                );
                occupancy.on_report(bus, changes, from, EphemeralUnicast::Came(channel, is_known, client, user.into()));
            }
        });
        occupancy.drop_moved();
        let occupied = &occupancy.channels[&channel];
        assert_eq!(occupied.shards, BTreeSet::from([(NodeSession(2), ShardId(0))]));
        assert_eq!(occupied.members.users().map(|member| &*member.user).collect::<Vec<_>>(), ["ben"]);
    }
}
