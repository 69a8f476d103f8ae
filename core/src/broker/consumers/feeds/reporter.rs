//! Tracks this shard's subscribers for a feed's occupancy and presence records, and reports them to the feed's [`Aggregator`].
//!
//! A *source* is a channel that the feed follows. A *row* is an occupied source, or one user in it.
//!
//! A subscription holds one row: its user's row if the feed shows users, and otherwise its source's row. It keeps the row for
//! [`LINGER`] after it has ended.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::LINGER;
use super::aggregator::{Aggregator, LocalRows};
use super::rows::Rows;
use crate::auth::identity::Identity;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::base::time::{Time, earlier};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::bus::retired::Retired;
use crate::broker::presence::{Presence, attendee};
use crate::broker::router::table::SlotIndex;
use crate::model::feed::Feed;
use crate::model::occupancy::{Occupant, Row};
use crate::model::presence::Attendee;

/// Stands for this shard in its own rows, whose node session may change.
const HERE: ShardAddr = (NodeSession(0), ShardId(0));

#[derive(Debug)]
pub(super) struct Reporter {
    feed: Arc<Feed>,
    rows: Rows,
    subscribers: BoxedMap<Key, Row>,
    /// Ended subscriptions, in the order of the times at which they give up their rows.
    lingering: VecDeque<(Time, Row, Key)>,
    /// The rows whose state the aggregator does not have.
    changed: BTreeSet<Row>,
    aggregator: Aggregator,
    /// The next slot of the pass that finds the subscribers from before the feed's creation.
    scan: Option<SlotIndex>,
}

fn row_of(source: &ChannelName, attendee: Option<&Attendee>) -> (Row, Occupant) {
    let Some(Attendee { member, issued }) = attendee else { return (Row::of_source(source), Occupant::default()) };
    let occupant = Occupant { issued: *issued, info: member.info.as_deref().map(Arc::from) };
    (Row { source: source.clone(), user: Some(member.user.as_str().into()) }, occupant)
}

impl Reporter {
    pub(super) fn new(bus: &Bus, id: ChannelId, feed: &Arc<Feed>) -> Self {
        let (subscribers, lingering, changed) = Default::default();
        let aggregator = Aggregator::new(bus, id, feed.key);
        let rows = Rows::new(bus.env.memory.empty_charge());
        Reporter { feed: Arc::clone(feed), rows, subscribers, lingering, changed, aggregator, scan: Some(0) }
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        self.rows.retire(retired);
        retired.add(self.subscribers);
    }

    pub(super) fn aggregator(&self) -> &Aggregator {
        &self.aggregator
    }

    pub(super) fn aggregator_mut(&mut self) -> &mut Aggregator {
        &mut self.aggregator
    }

    /// Adds a subscription, or replaces its user's data.
    pub(super) fn add(&mut self, bus: &Bus, key: Key, source: &ChannelName, identity: Option<&Identity>) {
        let (row, occupant) = row_of(source, identity.map(attendee).as_ref());
        self.rows.insert(&row, (HERE, key.0), occupant);
        if let Some(old) = self.subscribers.insert(key, row.clone()).filter(|old| *old != row) {
            self.lingering.push_back((bus.now + LINGER, old, key));
        }
        self.changed.insert(row);
    }

    /// Returns when the subscription gives up its row, if it has one.
    pub(super) fn remove(&mut self, now: Time, key: Key) -> Option<Time> {
        let until = now + LINGER;
        self.lingering.push_back((until, self.subscribers.remove(&key)?, key));
        Some(until)
    }

    /// `is_settled`: the feed has stored all changes that this shard has written. Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, presence: &Presence, is_settled: bool) -> Option<Time> {
        self.expire(bus);
        if let Some(mut next) = self.scan {
            let slots = bus.next_slots(&mut next);
            self.scan = Some(next).filter(|next| *next < bus.router.table.slot_count());
            let channels = slots.filter_map(|slot| bus.router.table.in_slot(slot));
            for entry in channels {
                self.add_existing(bus, presence, entry.id);
            }
        }
        let local =
            LocalRows { rows: &self.rows, changed: &mut self.changed, is_scanned: self.scan.is_none(), is_settled };
        let next_step = self.aggregator.send_reports(bus, local);
        earlier(next_step, self.lingering.front().map(|(until, ..)| *until))
    }

    fn expire(&mut self, bus: &Bus) {
        for _ in 0..bus.step_size() {
            let Some((_, row, key)) = self.lingering.pop_front_if(|(until, ..)| *until <= bus.now) else { break };
            if self.subscribers.get(&key) != Some(&row) {
                self.rows.remove(&row, (HERE, key.0));
                self.changed.insert(row);
            }
        }
        if self.lingering.is_empty() {
            self.lingering = VecDeque::new();
        }
    }

    /// Adds a channel's subscribers if it is a source. With collectors, the feed's first `resync` stands for them.
    fn add_existing(&mut self, bus: &Bus, presence: &Presence, channel: ChannelId) {
        let Some((source, _)) = bus.catalogue.feeds_of(channel).find(|(_, feed)| feed.key == self.feed.key) else {
            return;
        };
        let receivers = bus.router.table.get(channel).into_iter().flat_map(|entry| entry.receivers.iter());
        for key in receivers.map(|(serial, _)| Key(*serial)).filter(|key| !bus.client(*key).is_once()) {
            let member = if self.feed.events.presence { presence.own_member(channel, key) } else { None };
            let (row, occupant) = row_of(source, member);
            if !self.subscribers.contains_key(&key) {
                self.rows.insert(&row, (HERE, key.0), occupant);
                if !self.aggregator.has_collectors() {
                    self.changed.insert(row.clone());
                }
                self.subscribers.insert(key, row);
            }
        }
    }
}
