//! A shard's requests to the partition's leader, which are repeated whenever the leader changes.
//!
//! A write gets its number when it is first sent, and is then kept until its result arrives. One that was never sent can still
//! be refused, with the guarantee that nothing was written.

use std::collections::BTreeMap;
use std::time::Duration;

use wrs_storage::protocol::{ChannelKey, Input, Leadership, Operation, Request, Response, ShardAddr, Write};

use super::lease_key::KeyOffers;
use super::messages;
use super::turns::Turns;
use super::window::{Window, WriteSize};
use crate::base::id::NodeSession;
use crate::base::serial_map::SerialMap;
use crate::base::time::Time;
use crate::broker::bus::Bus;

/// How long a request waits for a leader. An election takes less.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// A leader that takes this long to respond gets no new writes, and a read gives up.
const RESPONSE_WAIT: Duration = Duration::from_secs(10);
/// The most writes that may wait when a client makes another. The same limit applies to other requests.
const PENDING_MAX: usize = 1 << 16;
/// The most writes, counted from the oldest without a result, that the leader is sent.
const WINDOW_WRITES: u64 = 8_192;

#[derive(Debug)]
struct PendingWrite<W> {
    channel: ChannelKey,
    operation: Operation,
    /// When it was made, or sent to the current leader.
    since: Time,
    /// The size of its messages.
    bytes: usize,
    purpose: W,
}

#[derive(Debug)]
struct PendingQuery<Q> {
    request: Request,
    /// When it was made, or when the leader last changed.
    since: Time,
    purpose: Q,
}

/// `W` and `Q` say what a write and another request are for.
#[derive(Debug)]
pub(super) struct Session<W, Q> {
    leader: Option<Leadership>,
    unsent: Turns<PendingWrite<W>>,
    writes: SerialMap<u64, PendingWrite<W>>,
    last_write: u64,
    window: Window,
    queries: BTreeMap<u64, PendingQuery<Q>>,
    /// The cost of the responses for which the leader has no credit yet.
    uncredited: u64,
    key_offers: KeyOffers,
}

impl<W, Q> Default for Session<W, Q> {
    fn default() -> Self {
        let (unsent, writes, window, queries, key_offers) = Default::default();
        Session { leader: None, unsent, writes, last_write: 0, window, queries, uncredited: 0, key_offers }
    }
}

fn send(bus: &mut Bus, leader: Option<Leadership>, request: Request) {
    if let Some(leadership) = leader {
        let from = ShardAddr { session: bus.life().0, shard: bus.shard().0 };
        messages::send_input(bus, NodeSession(leadership.session), Input::Request { from, leadership, request });
    }
}

impl<W, Q> Session<W, Q> {
    pub(super) fn leader(&self) -> Option<Leadership> {
        self.leader
    }

    /// Whether anything can time out.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unsent.is_empty() || !self.queries.is_empty()
    }

    pub(super) fn set_leader(&mut self, bus: &mut Bus, leader: Option<Leadership>) {
        (self.leader, self.uncredited) = (leader, 0);
        if mutant!(RenumbersRepeatedWrites) {
            let first = self.confirmed() + 1;
            for number in first..=self.last_write {
                if let Some(write) = self.writes.remove(&number) {
                    self.last_write += 1;
                    self.writes.insert(self.last_write, write);
                }
            }
        }
        let confirmed = self.confirmed();
        for (number, write) in self.writes.iter_mut().filter(|_| !mutant!(SkipsRepeatingWrites)) {
            write.since = bus.now;
            let operation = write.operation.clone();
            send(bus, leader, Request::Write(Write { number, confirmed, channel: write.channel, operation }));
        }
        self.send_unsent(bus);
        self.key_offers.on_new_leader();
        let needs_key = self
            .writes
            .iter()
            .map(|(_, write)| write)
            .chain(self.unsent.iter())
            .any(|write| write.operation.needs_lease_key());
        if needs_key || self.queries.values().any(|query| matches!(query.request, Request::Take { .. })) {
            self.offer_lease_key(bus);
        }
        for query in self.queries.values_mut().filter(|_| !mutant!(SkipsRepeatingQueries)) {
            query.since = bus.now;
            send(bus, leader, query.request.clone());
        }
    }

    pub(super) fn offer_lease_key(&mut self, bus: &mut Bus) {
        if let Some(offer) = self.leader.and_then(|_| self.key_offers.next(bus)) {
            send(bus, self.leader, offer);
        }
    }

    pub(super) fn key_offers(&mut self) -> &mut KeyOffers {
        &mut self.key_offers
    }

    fn confirmed(&self) -> u64 {
        self.writes.first().map_or(self.last_write, |(first, _)| first - 1)
    }

    pub(super) fn has_room_for_write(&self) -> bool {
        self.unsent.len() + self.writes.len() < PENDING_MAX
    }

    pub(super) fn has_room_for_query(&self) -> bool {
        self.queries.len() < PENDING_MAX
    }

    pub(super) fn write(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: W) {
        let bytes =
            operation.append().map_or(0, |append| append.messages.iter().map(|message| message.frame.0.len()).sum());
        let (write, size) = (PendingWrite { channel, operation, since: bus.now, bytes, purpose }, WriteSize::of(bytes));
        if self.unsent.is_empty() && self.may_send(bus.now, size) {
            return self.send_write(bus, write);
        }
        self.unsent.push(channel, size, write);
        self.send_unsent(bus);
    }

    fn may_send(&mut self, now: Time, size: WriteSize) -> bool {
        let is_stalled = self.writes.first().is_some_and(|(_, oldest)| now.since(oldest.since) >= RESPONSE_WAIT);
        self.leader.is_some()
            && !is_stalled
            && self.last_write - self.confirmed() < WINDOW_WRITES
            && self.window.has_room(now, size)
    }

    fn send_unsent(&mut self, bus: &mut Bus) {
        let mut waiting = 0;
        while self.unsent.len() != waiting {
            waiting = self.unsent.len();
            // Each size can get the last free number.
            let sizes = if self.last_write.is_multiple_of(2) {
                [WriteSize::Small, WriteSize::Large]
            } else {
                [WriteSize::Large, WriteSize::Small]
            };
            for size in sizes {
                if let Some(write) = self.may_send(bus.now, size).then(|| self.unsent.pop(size)).flatten() {
                    self.send_write(bus, write);
                }
            }
        }
    }

    #[inline]
    fn send_write(&mut self, bus: &mut Bus, mut write: PendingWrite<W>) {
        let (number, confirmed, operation) = (self.last_write + 1, self.confirmed(), write.operation.clone());
        send(bus, self.leader, Request::Write(Write { number, confirmed, channel: write.channel, operation }));
        self.window.on_sent(write.bytes);
        write.since = bus.now;
        self.writes.insert(number, write);
        self.last_write = number;
    }

    /// A write that was sent and has no result yet.
    pub(super) fn operation(&self, number: u64) -> Option<&Operation> {
        self.writes.get(&number).map(|write| &write.operation)
    }

    pub(super) fn query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: Q) {
        send(bus, self.leader, request.clone());
        self.queries.insert(ticket, PendingQuery { request, since: bus.now, purpose });
    }

    /// Sends a request that has no response, and that the next leader does not need.
    pub(super) fn notify(&self, bus: &mut Bus, request: Request) {
        send(bus, self.leader, request);
    }

    /// Makes a take stop waiting. Returns its purpose if there is no leader to respond.
    pub(super) fn cancel_take(&mut self, bus: &mut Bus, ticket: u64) -> Option<Q> {
        if self.leader.is_none() {
            return self.finish_query(ticket);
        }
        let query = self.queries.get_mut(&ticket)?;
        if let Request::Take { channel, waits: waits @ true, limit, .. } = &mut query.request {
            // A later leader only confirms the cancellation.
            (*waits, *limit, query.since) = (false, 0, bus.now);
            send(bus, self.leader, Request::CancelTake { ticket, channel: *channel });
        }
        None
    }

    pub(super) fn finish_write(&mut self, bus: &mut Bus, number: u64) -> Option<W> {
        let write = self.writes.remove(&number)?;
        self.window.on_confirmed(bus.now, write.bytes);
        self.send_unsent(bus);
        Some(write.purpose)
    }

    pub(super) fn finish_query(&mut self, ticket: u64) -> Option<Q> {
        self.queries.remove(&ticket).map(|query| query.purpose)
    }

    pub(super) fn give_credit(&mut self, bus: &mut Bus, response: &Response) {
        self.uncredited += response.cost();
        if self.uncredited >= Response::CREDIT_STEP {
            send(bus, self.leader, Request::Credit { bytes: std::mem::take(&mut self.uncredited) });
        }
    }

    /// Removes the writes that have waited too long to be sent.
    pub(super) fn expire_writes(&mut self, now: Time) -> Vec<W> {
        let expired = self.unsent.take_while(|write| now.since(write.since) >= LEADER_WAIT);
        expired.into_iter().map(|write| write.purpose).collect()
    }

    /// Removes the other requests that have waited too long, apart from those that `persists`.
    pub(super) fn expire_queries(&mut self, now: Time, persists: impl Fn(u64, &Q) -> bool) -> Vec<(u64, Q)> {
        let leader = self.leader;
        let is_expired = |ticket: &u64, query: &mut PendingQuery<Q>| {
            let limit = match (leader, &query.request) {
                (None, _) => LEADER_WAIT,
                // Its response may have tasks, which would stay leased.
                (Some(_), Request::Take { .. }) => return false,
                (Some(_), _) => RESPONSE_WAIT,
            };
            now.since(query.since) >= limit && !persists(*ticket, &query.purpose)
        };
        self.queries.extract_if(.., is_expired).map(|(ticket, query)| (ticket, query.purpose)).collect()
    }

    /// The node session has ended, and so have all clients. Write numbers continue.
    pub(super) fn reset(&mut self) {
        *self = Session { last_write: self.last_write, ..Session::default() };
    }
}
