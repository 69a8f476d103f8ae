//! Serves reads of an in-memory history at its primary shard, with flow control. A *page* is the response to one read. A *hop* is the local
//! shard or the node through which it reaches the reader, and each hop has a flow control *window*.
//!
//! A page is copied out of the log only when the window to the reader's shard has room, and within the iteration's
//! [`Allowance`]. Other requests wait here, at most one for each reader. Next hops are served round-robin, and so are the channels
//! of each, so many readers of one channel do not delay those of another.
//! The requests of one shard for one channel keep their order, which
//! `LinkMessage::Unfollow` relies on.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Memory;
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::stream_end::wanted_when_closed;
use crate::peer_message::{LinkMessage, PageRequest, PeerId, Ticket};

/// How often blocked requests are checked when no credit arrives. The lease may be back, or their reader's node may have left.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(100);

/// A channel and the shard that reads it.
type Lane = (ChannelId, ShardAddr);

/// The queue of requests for pages.
#[derive(Debug, Default)]
pub(super) struct PageRequests {
    allowance: Allowance,
    /// Each request with the epoch in which it was made.
    waiting: BTreeMap<(Lane, Ticket), (u64, Box<PageRequest>)>,
    /// The lanes with requests, by their next hop, in round-robin order. A hop whose window is full is skipped.
    turns: VecDeque<(Option<PeerId>, VecDeque<Lane>)>,
    timer: Option<Time>,
}

impl PageRequests {
    fn oldest(&self, lane: Lane) -> Option<(Lane, Ticket)> {
        self.waiting.range((lane, Ticket(0))..=(lane, Ticket(u64::MAX))).next().map(|(key, _)| *key)
    }

    fn has(&self, lane: Lane) -> bool {
        self.oldest(lane).is_some()
    }

    /// `hop` is `None` if the reader's node has left.
    fn push(&mut self, hop: Option<PeerId>, channel: ChannelId, epoch: u64, request: Box<PageRequest>) {
        let lane = (channel, request.from);
        if !self.has(lane) {
            match self.turns.iter_mut().find(|(of, _)| *of == hop) {
                Some((_, lanes)) => lanes.push_back(lane),
                None => self.turns.push_back((hop, [lane].into())),
            }
        }
        self.waiting.insert((lane, request.ticket), (epoch, request));
    }

    /// Removes the oldest request of the next lane whose hop is not full.
    fn pop(&mut self, is_full: impl Fn(PeerId) -> bool) -> Option<(ChannelId, u64, Box<PageRequest>)> {
        let turn = self.turns.iter().position(|(hop, _)| !hop.is_some_and(&is_full))?;
        let (hop, mut lanes) = self.turns.remove(turn)?;
        debug_assert!(!lanes.is_empty(), "a hop has a turn without a lane");
        let lane = lanes.pop_front()?;
        let oldest = self.oldest(lane).and_then(|key| self.waiting.remove(&key));
        debug_assert!(oldest.is_some(), "a lane has a turn without a request");
        lanes.extend(self.has(lane).then_some(lane));
        if !lanes.is_empty() {
            self.turns.push_back((hop, lanes));
        }
        oldest.map(|(epoch, request)| (lane.0, epoch, request))
    }

    /// Makes the next iteration look at the queue, if it is not empty.
    pub(super) fn schedule(&mut self, bus: &mut Bus) {
        if !self.waiting.is_empty() {
            let at = earlier(self.timer, Some(next_iteration(bus.now)));
            bus.set_timer(&mut self.timer, Timer::Store(StoreTimer::Pages), at);
        }
    }
}

impl Memory {
    /// Handles `LinkMessage::Read`.
    pub(in crate::broker::store) fn request_page(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        epoch: u64,
        request: Box<PageRequest>,
    ) {
        let lane = (channel, request.from);
        if self.pages.allowance.is_left(bus.now) && !self.pages.has(lane) && bus.router.has_room_toward(request.from) {
            let bytes = self.serve_page(bus, channel, epoch, request);
            return self.pages.allowance.spend(bus.now, bytes);
        }
        self.pages.push(bus.membership().toward(request.from.0, request.from.1), channel, epoch, request);
        self.pages.schedule(bus);
    }

    /// Serves one iteration's worth of queued requests.
    pub(in crate::broker::store) fn serve_queued_pages(&mut self, bus: &mut Bus) {
        self.pages.timer = None;
        let (now, mut allowance) = (bus.now, Allowance::default());
        while allowance.is_left(now) {
            let next = bus.router.may_decide(now).then(|| self.pages.pop(|hop| bus.router.windows.is_full(hop)));
            let Some((channel, epoch, request)) = next.flatten() else {
                let at = (!self.pages.waiting.is_empty()).then(|| now + BLOCKED_INTERVAL);
                return bus.set_timer(&mut self.pages.timer, Timer::Store(StoreTimer::Pages), at);
            };
            // After a membership change the reader asks again, unless its node has left.
            let is_current = epoch == bus.epoch() && bus.membership().toward(request.from.0, request.from.1).is_some();
            allowance.spend(now, if is_current { self.serve_page(bus, channel, epoch, request) } else { 0 });
        }
        self.pages.schedule(bus);
    }

    /// Returns the size of the page.
    fn serve_page(&mut self, bus: &mut Bus, channel: ChannelId, epoch: u64, request: Box<PageRequest>) -> usize {
        if let Some(queue) = self.request_queue(bus, channel) {
            queue.push(LinkMessage::Read { channel, epoch, request });
            return 0;
        }
        let PageRequest { from, ticket, wanted } = *request;
        self.trim(bus, channel);
        let (Some(primary), Some(log)) =
            (self.histories.primaries.get_mut(&channel), self.histories.logs.get(&channel))
        else {
            return 0;
        };
        let wanted = match log.closed_at().filter(|_| primary.committed == log.last) {
            Some(closed) => wanted_when_closed(wanted, log.end(), bus.now.since(closed)),
            None => wanted,
        };
        let page = Box::new(log.capped_page(ticket, &wanted, primary.committed, bus.now));
        if page.follows {
            let newest = primary.followers.entry(from).or_insert(ticket);
            *newest = ticket.max(*newest);
        }
        let bytes = page.frames.len();
        bus.send(LinkMessage::Page { to: from, channel, epoch, page });
        self.free_if_idle(bus, channel);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::cursor::Since;
    use crate::base::id::{NodeSession, ShardId};
    use crate::broker::history::request::position_of;

    fn push(requests: &mut PageRequests, shard: u16, channel: u128, ticket: u64) {
        let from = (NodeSession(1), ShardId(shard));
        let request = Box::new(PageRequest { from, ticket: Ticket(ticket), wanted: position_of(Since::All) });
        requests.push(Some(PeerId::Shard(from.1)), ChannelId::from_bits(channel, 4), 1, request);
    }

    #[test]
    fn a_full_window_is_checked_once_per_page_however_many_channels_wait_for_it() {
        let mut requests = PageRequests::default();
        for channel in 0..1_000 {
            push(&mut requests, 1, channel, 1);
        }
        for ticket in 0..10 {
            push(&mut requests, 2, 7, ticket);
        }
        let checks = Cell::new(0);
        let is_full = |hop| {
            checks.set(checks.get() + 1);
            hop == PeerId::Shard(ShardId(1))
        };
        assert_eq!(std::iter::from_fn(|| requests.pop(is_full)).count(), 10);
        assert_eq!(checks.get(), 2 * 10 + 1);
        assert_eq!(std::iter::from_fn(|| requests.pop(|_| false)).count(), 1_000);
    }

    #[test]
    fn hops_and_their_channels_take_turns_and_a_lane_keeps_its_order() {
        let mut requests = PageRequests::default();
        for (shard, channel, ticket) in [(1, 5, 1), (1, 5, 2), (1, 5, 3), (1, 4, 4), (2, 5, 5), (2, 5, 6)] {
            push(&mut requests, shard, channel, ticket);
        }
        let tickets = std::iter::from_fn(|| requests.pop(|_| false)).map(|(_, _, request)| request.ticket.0);
        assert_eq!(tickets.collect::<Vec<_>>(), [1, 5, 4, 6, 2, 3]);
        assert!(requests.turns.is_empty() && requests.waiting.is_empty());
    }
}
