//! A shard's pending requests to the leader of the *partition*, the Raft group that stores durable channels. They are repeated whenever the
//! leader changes. A *write* changes stored data, and a *query* is any other request.
//!
//! A write gets its number when it is first sent, and is then kept until its result arrives. One that was never sent can still
//! be refused, with the guarantee that nothing was written.
//!
//! While earlier writes have no result, an append is numbered at once but leaves at the end of the iteration, in one message with
//! those of all other channels. Any other request first flushes the waiting appends, so the leader gets all requests in order.

use std::time::Duration;

use wrs_storage::protocol::{ChannelKey, Input, Leadership, LeaseKey, Operation, Request, Response, ShardAddr, Write};

use super::messages;
use super::turns::FairQueue;
use super::window::{Window, WriteSize};
use crate::base::boxed_map::{Boxable, BoxedMap};
use crate::base::id::NodeSession;
use crate::base::serial_map::SerialMap;
use crate::base::time::Time;
use crate::base::versions::FORMAT_9_SINCE;
use crate::broker::bus::{Bus, StoreTimer, Timer};

/// How long a request waits for a leader. An election takes less.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// A leader that takes this long to respond gets no new writes, and a read gives up.
const RESPONSE_WAIT: Duration = Duration::from_secs(10);
/// A client's write is refused while this many are pending. The same limit applies to queries.
const PENDING_MAX: usize = 1 << 16;
/// The most writes, counted from the oldest without a result, that the leader is sent.
const WINDOW_WRITES: u64 = 8_192;
/// The most writes in one message to the leader.
const BATCH_WRITES_MAX: usize = 128;
/// The most bytes in the messages of those writes, unless there is only one.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// How often shard 0, and any shard that uses queues, tells the leader the time of day.
const CLOCK_REPORT_INTERVAL_MS: u64 = 1_000;
/// The storage format that every shard asks for.
const OLDEST_FORMAT: u32 = 6;

#[derive(Debug)]
struct PendingWrite<W> {
    channel: ChannelKey,
    operation: Operation,
    /// When it was made, or sent to the current leader.
    since: Time,
    /// The size of its messages, or of its result.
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
pub(super) struct Session<W, Q: Boxable> {
    leader: Option<Leadership>,
    /// A write is boxed, because moving it from queue to queue costs more than the allocation.
    unsent: FairQueue<Box<PendingWrite<W>>>,
    writes: SerialMap<u64, Box<PendingWrite<W>>>,
    last_write: u64,
    /// The writes after this number wait for the end of the iteration.
    last_flushed: u64,
    flush_timer: Option<Time>,
    window: Window,
    queries: BoxedMap<u64, PendingQuery<Q>>,
    /// Flow control: the bytes of received responses that this shard has not yet acknowledged to the leader.
    uncredited: u64,
    /// The last time that was reported to the current leader, in milliseconds since 1970, or 0.
    reported_clock: u64,
    /// The newest storage format that this shard has asked for, apart from format 9.
    format: u32,
    /// Whether a write has depended on storage format 9, and whether the current leader has been asked for it.
    needs_format_9: bool,
    has_asked_for_format_9: bool,
}

impl<W, Q: Boxable> Default for Session<W, Q> {
    fn default() -> Self {
        Session {
            leader: None,
            unsent: FairQueue::default(),
            writes: SerialMap::default(),
            last_write: 0,
            last_flushed: 0,
            flush_timer: None,
            window: Window::default(),
            queries: BoxedMap::new(),
            uncredited: 0,
            reported_clock: 0,
            format: OLDEST_FORMAT,
            needs_format_9: false,
            has_asked_for_format_9: false,
        }
    }
}

fn own_address(bus: &Bus) -> ShardAddr {
    ShardAddr { session: bus.node_session().0, shard: bus.shard().0 }
}

/// Call [`Session::flush`] first, unless the request may overtake appends.
fn send(bus: &mut Bus, leader: Option<Leadership>, request: Request) {
    if let Some(leadership) = leader {
        let input = Input::Request { from: own_address(bus), leadership, request };
        messages::send_input(bus, NodeSession(leadership.session), input);
    }
}

/// How many of the first writes with these sizes fit into one message.
fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let fitting = sizes.take_while(|bytes| {
        total += bytes;
        total <= BATCH_BYTES_MAX
    });
    fitting.count()
}

impl<W, Q: Boxable> Session<W, Q> {
    pub(super) fn leader(&self) -> Option<Leadership> {
        self.leader
    }

    /// Whether anything can time out.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unsent.is_empty() || !self.queries.is_empty()
    }

    pub(super) fn set_leader(&mut self, bus: &mut Bus, leader: Option<Leadership>) {
        self.leader = leader;
        self.uncredited = 0;
        if leader.is_some() {
            // A new or old store lacks these, and every other request relies on them. The partition keeps the first key that it is offered.
            let mut key = LeaseKey([0; 32]);
            bus.env.random.fill(&mut key.0);
            send(bus, leader, Request::OfferLeaseKey(key));
            // The switch to format 7 waits for the nodes' clocks, so the oldest format is requested too.
            send(bus, leader, Request::UseFormat(OLDEST_FORMAT));
            if self.format > OLDEST_FORMAT {
                send(bus, leader, Request::UseFormat(self.format));
            }
            self.has_asked_for_format_9 = false;
            self.ask_for_format_9(bus);
        }
        self.reported_clock = 0;
        self.report_clock(bus);

        // The new leader gets all pending writes again. They keep their numbers, so that none is applied twice.
        for (_, write) in self.writes.iter_mut() {
            write.since = bus.now;
        }
        self.last_flushed = 0;
        self.send_unsent(bus);
        self.flush(bus);

        // The previous leader may never respond to the pending queries.
        for query in self.queries.values_mut() {
            query.since = bus.now;
            send(bus, leader, query.request.clone());
        }
    }

    /// Asks for a storage format before all later requests. Only a request whose result depends on the format asks for it.
    pub(super) fn use_format(&mut self, bus: &mut Bus, format: u32) {
        if self.format < format {
            self.format = format;
            send(bus, self.leader, Request::UseFormat(format));
        }
    }

    /// Asks for storage format 9 before all later writes, once every node supports it. That ends the chance of a rollback to 0.12, so it
    /// also waits for a write that depends on it.
    fn ask_for_format_9(&mut self, bus: &mut Bus) {
        if self.needs_format_9 && !self.has_asked_for_format_9 && bus.all_support(FORMAT_9_SINCE) {
            self.has_asked_for_format_9 = true;
            send(bus, self.leader, Request::UseFormat(9));
        }
    }

    /// The partition has no clock of its own. It derives one from these reports.
    pub(super) fn report_clock(&mut self, bus: &mut Bus) {
        let millis = bus.millis();
        if millis.abs_diff(self.reported_clock) >= CLOCK_REPORT_INTERVAL_MS {
            self.reported_clock = millis;
            send(bus, self.leader, Request::ReportClock(millis));
        }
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

    #[inline]
    pub(super) fn write(&mut self, bus: &mut Bus, channel: ChannelKey, operation: Operation, purpose: W) {
        self.needs_format_9 |= operation.depends_on_format_9();
        self.ask_for_format_9(bus);
        let bytes = operation.append().map_or_else(
            || operation.result_bytes(),
            |append| append.messages.iter().map(|message| message.frame.0.len()).sum(),
        );
        let write = Box::new(PendingWrite { channel, operation, since: bus.now, bytes, purpose });
        let size = WriteSize::of(bytes);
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
            // Alternate which size goes first, so that neither starves when the window has room for only one write.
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

    fn send_write(&mut self, bus: &mut Bus, mut write: Box<PendingWrite<W>>) {
        // With no other write pending there is nothing to batch with, so this one is sent without a timer.
        let may_wait = self.writes.len() > 0 && write.operation.append().is_some();
        self.window.on_sent(write.bytes);
        write.since = bus.now;
        self.last_write += 1;
        self.writes.insert(self.last_write, write);
        if !may_wait {
            self.flush(bus);
        } else if self.flush_timer.is_none() {
            bus.set_timer(&mut self.flush_timer, Timer::Store(StoreTimer::Writes), Some(bus.now));
        }
    }

    pub(super) fn on_iteration_end(&mut self, bus: &mut Bus) {
        self.flush_timer = None;
        self.flush(bus);
    }

    /// Sends the numbered writes that the current leader does not have yet.
    fn flush(&mut self, bus: &mut Bus) {
        let Some(leadership) = self.leader.filter(|_| self.last_flushed < self.last_write) else { return };
        let flushed = std::mem::replace(&mut self.last_flushed, self.last_write);
        let confirmed = self.confirmed();
        let count_max = bus.scaled(BATCH_WRITES_MAX);
        let mut waiting = self.writes.iter_after(flushed).map(|(number, write)| (number, &**write));
        let copy = |(number, write): (u64, &PendingWrite<W>)| Write {
            number,
            confirmed,
            channel: write.channel,
            operation: write.operation.clone(),
        };
        loop {
            let count = count_fitting(waiting.clone().take(count_max).map(|(_, write)| write.bytes));
            if count > 1 {
                let mut writes = Vec::with_capacity(count);
                writes.extend(waiting.by_ref().take(count).map(copy));
                let input = Input::Writes { from: own_address(bus), leadership, writes };
                messages::send_input(bus, NodeSession(leadership.session), input);
            } else if let Some(write) = waiting.next() {
                send(bus, self.leader, Request::Write(copy(write)));
            } else {
                return;
            }
        }
    }

    /// A write that was sent and has no result yet.
    pub(super) fn operation(&self, number: u64) -> Option<&Operation> {
        self.writes.get(&number).map(|write| &write.operation)
    }

    pub(super) fn query(&mut self, bus: &mut Bus, ticket: u64, request: Request, purpose: Q) {
        self.notify(bus, request.clone());
        self.queries.insert(ticket, PendingQuery { request, since: bus.now, purpose });
    }

    /// Sends a request once. It is not repeated for the next leader.
    pub(super) fn notify(&mut self, bus: &mut Bus, request: Request) {
        self.flush(bus);
        send(bus, self.leader, request);
    }

    /// Makes a worker's request for tasks (a *take*) stop waiting for them. Without a leader, it stays pending like any other query.
    pub(super) fn cancel_take(&mut self, bus: &mut Bus, ticket: u64) {
        self.flush(bus);
        let Some(query) = self.queries.get_mut(&ticket) else { return };
        if let Request::Take { channel, waits: waits @ true, limit, .. } = &mut query.request {
            // A later leader only confirms the cancellation.
            *waits = false;
            *limit = 0;
            send(bus, self.leader, Request::CancelTake { ticket, channel: *channel });
        }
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

    /// Removes the other requests that have waited too long, unless `persists` returns true for them.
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
        *self = Session { last_write: self.last_write, flush_timer: self.flush_timer, ..Session::default() };
    }
}
