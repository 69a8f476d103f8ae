//! Reports one shard's subscribers of a feed's sources to the collectors that watch it.
//!
//! A subscription holds one row: that of its user if the feed shows it, and otherwise that of its source. It keeps the row for
//! [`LINGER`] after it has ended. A collector first gets all rows, and then the current state of each row that changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::rows::Rows;
use super::{CHANGE_BYTES, LINGER, REPEAT, pending_bytes_max};
use crate::auth::identity::Identity;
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
use crate::peer_message::feeds::{FeedMessage, Report, Watch};

/// Stands for this shard in its own rows, whose node session may change.
const HERE: ShardAddr = (NodeSession(0), ShardId(0));
/// However little memory there is, this many changes may wait.
const CHANGES_MIN: usize = 65_536;
/// With the small lists of the simulators, the changes for this many reports may wait.
const REPORTS_MIN: usize = 8;

#[derive(Debug)]
struct Watcher {
    addr: ShardAddr,
    watch: Watch,
    /// The last row of the initial list that it has.
    listed: Option<Row>,
    is_complete: bool,
    is_settled: bool,
}

#[derive(Debug)]
pub(super) struct Reporter {
    feed: Arc<Feed>,
    rows: Rows,
    subscribers: BTreeMap<Key, Row>,
    /// Ended subscriptions, in the order of the times at which they give up their rows.
    lingering: VecDeque<(Time, Row, Key)>,
    /// The rows whose state the feed's primary does not have.
    changed: BTreeSet<Row>,
    /// The primary and the standby of the current epoch.
    watchers: Vec<Watcher>,
    /// The next slot of the pass that finds the subscribers from before the feed's creation.
    scan: Option<SlotIndex>,
}

fn row_of(source: &ChannelName, attendee: Option<&Attendee>) -> (Row, Occupant) {
    let Some(Attendee { member, issued }) = attendee else { return (Row::of_source(source), Occupant::default()) };
    let occupant = Occupant { issued: *issued, info: member.info.as_deref().map(Arc::from) };
    (Row { source: source.clone(), user: Some(member.user.as_str().into()) }, occupant)
}

impl Reporter {
    pub(super) fn new(bus: &Bus, feed: &Arc<Feed>) -> Self {
        let (subscribers, lingering, changed, watchers) = Default::default();
        let rows = Rows::new(bus.env.memory.empty_charge());
        Reporter { feed: Arc::clone(feed), rows, subscribers, lingering, changed, watchers, scan: Some(0) }
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        self.rows.retire(retired);
        retired.add(self.subscribers);
    }

    /// The epoch has ended. Changes wait for the primary of the next one.
    pub(super) fn suspend(&mut self) {
        self.watchers.clear();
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
        let until = if mutant!(VacatesAtOnce) { now } else { now + LINGER };
        self.lingering.push_back((until, self.subscribers.remove(&key)?, key));
        Some(until)
    }

    pub(super) fn on_watch(&mut self, bus: &Bus, addr: ShardAddr, watch: Watch) {
        if watch.epoch == bus.epoch() && !self.watchers.iter().any(|it| (it.addr, it.watch) == (addr, watch)) {
            self.watchers.retain(|watcher| watcher.addr != addr);
            self.watchers.push(Watcher { addr, watch, listed: None, is_complete: false, is_settled: false });
        }
    }

    /// The feed's primary, once it collects in this epoch.
    pub(super) fn primary(&self) -> Option<ShardAddr> {
        self.watchers.iter().find(|watcher| watcher.watch.is_primary).map(|watcher| watcher.addr)
    }

    /// `is_settled`: the feed has stored all changes that this shard has written. Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, presence: &Presence, is_settled: bool) -> Option<Time> {
        self.expire(bus);
        if let Some(mut next) = self.scan {
            let slots = bus.next_slots(&mut next);
            self.scan = Some(next).filter(|next| *next < bus.router.table.slot_count());
            let channels = slots.filter_map(|slot| bus.router.table.in_slot(slot));
            channels.for_each(|local| self.add_existing(bus, presence, local.id));
        }
        self.limit_changes(bus);
        let report = match self.scan {
            Some(_) => Some(bus.now),
            None if self.watchers.iter().all(|watcher| bus.router.has_room_toward(watcher.addr)) => {
                (0..bus.step_size().div_ceil(bus.list_max())).all(|_| self.report(bus, is_settled)).then_some(bus.now)
            }
            None => Some(bus.now + REPEAT / 10),
        };
        earlier(report, self.lingering.front().map(|(until, ..)| *until))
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

    /// Adds a channel's subscribers if it is a source. The feed's first `resync` stands for them.
    fn add_existing(&mut self, bus: &Bus, presence: &Presence, channel: ChannelId) {
        let Some((source, _)) = bus.catalogue.feeds_of(channel).find(|(_, feed)| feed.key == self.feed.key) else {
            return;
        };
        let receivers = bus.router.table.get(channel).into_iter().flat_map(|local| local.receivers.iter());
        for key in receivers.map(|(serial, _)| Key(*serial)).filter(|key| !bus.client(*key).is_once()) {
            let (row, occupant) =
                row_of(source, presence.own_member(channel, key).filter(|_| self.feed.events.presence));
            if !self.subscribers.contains_key(&key) {
                self.rows.insert(&row, (HERE, key.0), occupant);
                self.subscribers.insert(key, row);
            }
        }
    }

    /// Drops the changes if there are too many. The watchers then start a new round.
    fn limit_changes(&mut self, bus: &mut Bus) {
        let count_max = pending_bytes_max(bus) / 2 / usize::from(bus.shards()) / CHANGE_BYTES;
        if self.changed.len() > REPORTS_MIN * bus.scaled(count_max.max(CHANGES_MIN) / REPORTS_MIN) {
            self.changed.clear();
            for Watcher { addr, watch, .. } in self.watchers.extract_if(.., |_| !mutant!(HidesOverflow)) {
                bus.unicast(None, addr, FeedMessage::Overflow(self.feed.key, watch.round));
            }
        }
    }

    /// Sends each watcher at most one report. Returns whether more are due.
    fn report(&mut self, bus: &mut Bus, is_settled: bool) -> bool {
        // The first report of a change must reach the shard that writes its record.
        if self.primary().is_none() {
            return false;
        }
        let size = bus.list_max();
        let changes = std::iter::from_fn(|| self.changed.pop_first()).take(size);
        let changed: Vec<_> =
            changes.map(|row| (self.rows.get(&row).cloned(), row)).map(|(state, row)| (row, state)).collect();
        for watcher in &mut self.watchers {
            let (mut listed, was) = (Vec::new(), (watcher.is_complete, watcher.is_settled));
            while !watcher.is_complete && self.changed.is_empty() && listed.len() < size {
                let row = self.rows.next(watcher.listed.as_ref());
                listed.extend(row.and_then(|row| Some((row.clone(), self.rows.get(row)?.clone()))));
                (watcher.listed, watcher.is_complete) = (row.cloned(), row.is_none());
            }
            watcher.is_settled |= watcher.is_complete && is_settled;
            let Watcher { addr, watch: Watch { round, .. }, is_complete, is_settled, .. } = *watcher;
            if !changed.is_empty() || !listed.is_empty() || was != (is_complete, is_settled) {
                let report = Report { round, changed: changed.clone(), listed, is_complete, is_settled };
                bus.unicast(None, addr, FeedMessage::Report(self.feed.key, Box::new(report)));
            }
        }
        !self.changed.is_empty() || self.watchers.iter().any(|watcher| !watcher.is_complete)
    }
}
