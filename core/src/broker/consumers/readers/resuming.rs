//! Repeats the queries of history readers after the live nodes have changed (a new *epoch*), because the channels' primaries no longer know
//! the readers. A *live group* is a channel's up-to-date readers on this shard, which share one query.
//!
//! All these requests pass through shard 0, where they would delay every message. So a live group that is up to date, and whose
//! store can wake it, is *deferred*: it asks when its channel has a message, or else in a *paced* queue that limits the queries in flight.
//! New subscribers of such a channel are paced too, ahead of those groups. All other readers ask at once.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::{Query, Reader, Readers, reading};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::broker::history::page_size::PageSize;
use crate::broker::router::table::SlotIndex;
use crate::broker::store;
use crate::peer_message::Ticket;

#[derive(Debug, Default)]
pub(super) struct Resuming {
    /// Queries up to this one were made before the epoch opened.
    last_old: Ticket,
    /// Those up to this one have been repeated, or are in `first_pages`.
    last_visited: Ticket,
    /// The old queries of pending subscriptions that wait in the paced queue.
    first_pages: BTreeSet<Ticket>,
    /// The next slot of the subscription table, until the old queries are repeated and all slots are visited.
    slot: Option<SlotIndex>,
    deferred: BTreeSet<ChannelId>,
    /// The paced queries that are in flight.
    turns: BTreeSet<Ticket>,
    /// The groups that were woken while no epoch was open.
    woken: BTreeSet<ChannelId>,
}

impl Resuming {
    #[inline]
    pub(super) fn end_query(&mut self, ticket: Ticket) {
        if !self.turns.is_empty() {
            self.turns.remove(&ticket);
        }
    }
}

impl Readers {
    /// Repeats all queries. `is_granted` says whether a pending subscription still waits for its page. Otherwise that subscription asks the
    /// new owner for admission first.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus, is_granted: impl Fn(Key) -> bool) {
        self.resuming.last_old = bus.last_ticket();
        self.resuming.last_visited = Ticket(0);
        self.resuming.first_pages.clear();
        self.resuming.slot = Some(0);
        self.resuming.turns.clear();
        self.continue_resuming(bus, is_granted);
    }

    /// Whether [`Readers::continue_resuming`] has something to do. That can change whenever a query ends.
    #[inline]
    pub(in crate::broker) fn can_resume(&self, bus: &Bus) -> bool {
        let Resuming { slot, first_pages, deferred, turns, .. } = &self.resuming;
        let is_waiting = !first_pages.is_empty() || !deferred.is_empty();
        (slot.is_some() || is_waiting && turns.len() < bus.handover_window()) && bus.is_epoch_open()
    }

    /// Runs one step of [`Readers::resume`]. A group that has not asked again yet accepts only the messages right after its cursor.
    pub(in crate::broker) fn continue_resuming(&mut self, bus: &mut Bus, is_granted: impl Fn(Key) -> bool) {
        if !self.can_resume(bus) {
            return;
        }
        if let Some(mut slot) = self.resuming.slot {
            self.repeat_queries(bus, &is_granted);
            for _ in 0..bus.step_size() {
                let Some(channel) = self.resuming.woken.pop_first() else { break };
                self.resume_group(bus, channel);
            }
            for slot in bus.next_slots(&mut slot) {
                self.resume_or_defer(bus, slot);
            }
            let is_done = slot >= bus.router.table.slot_count()
                && self.resuming.woken.is_empty()
                && self.next_old_query().is_none();
            self.resuming.slot = (!is_done).then_some(slot);
        }
        for _ in self.resuming.turns.len()..bus.handover_window() {
            let ticket = if let Some(old) = self.resuming.first_pages.pop_first() {
                self.repeat_query(bus, old, &is_granted)
            } else if let Some(channel) = self.resuming.deferred.pop_first() {
                self.resume_group(bus, channel)
            } else {
                break;
            };
            self.resuming.turns.extend(ticket);
        }
    }

    /// Repeats the queries about one channel, whose history has moved to another store. `is_granted` is as for [`Readers::resume`].
    pub(in crate::broker) fn repeat_for(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        is_granted: impl Fn(Key) -> bool,
    ) {
        // Otherwise all queries are repeated when the epoch opens.
        if !bus.is_epoch_open() {
            return;
        }
        let old = self.queries.iter().filter(|(_, query)| query.channel == channel).map(|(ticket, _)| *ticket);
        for ticket in Vec::from_iter(old) {
            self.resuming.end_query(ticket);
            self.repeat_query(bus, ticket, &is_granted);
        }
        let Some((reading, _)) = reading(bus, channel) else { return };
        (reading.followed, reading.asked) = (Ticket(0), None);
        if self.resume_group(bus, channel).is_none() {
            self.unpark(bus, channel);
        }
    }

    /// A channel's history has a new batch, which its primary may not send to this shard.
    pub(in crate::broker) fn wake_group(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(slot) = bus.router.table.find(channel) else { return };
        if !bus.is_epoch_open() {
            self.resuming.woken.insert(channel);
        } else if self.resuming.slot.is_some_and(|next| next <= slot) || self.resuming.deferred.contains(&channel) {
            self.resume_group(bus, channel);
        }
    }

    /// A reader has a page. A deferred live group must catch up now, because the reader can join it only at the same cursor.
    #[inline]
    pub(super) fn resume_if_deferred(&mut self, bus: &mut Bus, channel: ChannelId) {
        if !self.resuming.deferred.is_empty() && self.resuming.deferred.contains(&channel) && bus.is_epoch_open() {
            self.resume_group(bus, channel);
        }
    }

    fn next_old_query(&self) -> Option<(Ticket, &Query)> {
        let Resuming { last_visited, last_old, .. } = self.resuming;
        let next = self.queries.range((Bound::Excluded(last_visited), Bound::Unbounded)).next();
        next.map(|(ticket, query)| (*ticket, query)).filter(|(ticket, _)| *ticket <= last_old)
    }

    fn repeat_queries(&mut self, bus: &mut Bus, is_granted: &impl Fn(Key) -> bool) {
        for _ in 0..bus.step_size() {
            let Some((ticket, query)) = self.next_old_query() else { break };
            let is_paced = matches!(query.reader, Reader::Pending(_))
                && bus.router.table.get(query.channel).is_some_and(|entry| store::wakes_readers(bus, entry));
            self.resuming.last_visited = ticket;
            if is_paced {
                self.resuming.first_pages.insert(ticket);
            } else {
                self.repeat_query(bus, ticket, is_granted);
            }
        }
    }

    /// Returns the new query, if the old one is still needed.
    fn repeat_query(&mut self, bus: &mut Bus, old: Ticket, is_granted: &impl Fn(Key) -> bool) -> Option<Ticket> {
        let Query { account, channel, reader, wanted, .. } = self.queries.remove(&old)?;
        let repeats = match reader {
            Reader::Group => false,
            Reader::Pending(key) => is_granted(key),
            Reader::Subscriber(_) | Reader::Read(_) | Reader::Statistics(_) => true,
        };
        repeats.then(|| self.query_for(bus, account, channel, reader, wanted))
    }

    fn resume_or_defer(&mut self, bus: &mut Bus, slot: SlotIndex) {
        let Some(entry) = bus.router.table.in_slot(slot) else { return };
        let (channel, Some(reading)) = (entry.id, entry.reading.as_deref()) else { return };
        if reading.asked.is_some_and(|ticket| ticket > self.resuming.last_old) {
            return;
        }
        // A wake-up goes only to shards with subscribers, so it can miss a shard with long polls.
        let is_up_to_date = reading.follows && reading.members(entry.receivers.len()) > 0 && reading.polls.is_empty();
        if is_up_to_date && store::wakes_readers(bus, entry) {
            self.resuming.deferred.insert(channel);
        } else if reading.at.is_some() || reading.follows || reading.followed != Ticket(0) {
            self.resume_group(bus, channel);
        }
    }

    /// Returns the group's query, unless the group is empty.
    fn resume_group(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<Ticket> {
        self.resuming.deferred.remove(&channel);
        let (reading, subscribers) = reading(bus, channel)?;
        reading.follows = false;
        // After a newer query the current primary sends live messages, and must be notified when to stop.
        if reading.followed <= self.resuming.last_old {
            reading.followed = Ticket(0);
        }
        if reading.is_idle(subscribers) {
            reading.at = None;
        }
        let at = reading.at?;
        Some(self.query_for_group(bus, channel, at, PageSize::default()))
    }
}
