//! Makes room for new connections when the node is out of file descriptors, as nginx does with its reusable connections.
//!
//! A refused overflow connection makes every shard close its share of a batch, so that its retry gets in. A shard chooses connections that have
//! been idle for a second, and then waiting polls of a history, each oldest first.
//!
//! An evicted poll returns. If its refusal evicted other polls, pollers above the limit would displace each other forever. A refused
//! poll therefore evicts only the polls of another address that holds most of them. Nor may the returning polls take the room that was
//! made for another request, so new connections cannot wait in a poll for a short time.
//!
//! No list of candidates is kept, because every request would pay for it. A shard finds them in a stepwise pass over its connections.

use std::collections::{BTreeMap, BinaryHeap};
use std::net::IpAddr;
use std::time::Duration;

use super::io::{Io, Timer};
use super::request::out_of_files;
use crate::auth::admission::address_key;
use crate::base::allowance::next_iteration;
use crate::base::id::ConnId;
use crate::base::throttle::Unlogged;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::Key;
use crate::peer_message::{NodeCommand, RoomFor};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::transport::http1::StreamId;
use crate::transport::overload::Activity;

/// The connections that a node closes at once. Each shard closes its share.
const BATCH: usize = 32;
/// The least time between two batches. The refusals in between share the next one.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// A connection that has been idle for less time is probably about to send its next request.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// How long the room of evicted polls is kept from new ones. The refused request is retried after one second.
const RESERVATION: Duration = Duration::from_secs(2);
/// How many candidates a pass keeps. They are more than a batch, so that they show whether one address holds most polls.
const CANDIDATES_MAX: usize = 8 * BATCH;
/// How many slots of the table of connections one step of a pass visits.
const SLOTS_PER_STEP: usize = 1_024;

/// The order in which connections are chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rank {
    IdleSince(Time),
    /// Keys ascend with time.
    Poll(Key),
}

/// Returns the key of a connection's request if that is a waiting poll of a history.
pub(super) type FindPoll<'a> = &'a dyn Fn(&Io, ConnId) -> Option<Key>;

/// Returns `None` for a connection that must stay open.
fn rank(io: &Io, conn: ConnId, find_poll: FindPoll) -> Option<Rank> {
    match io.transport.evictable(conn)? {
        Activity::IdleSince(since) => (io.cx.now.since(since) >= IDLE_MIN).then_some(Rank::IdleSince(since)),
        Activity::AwaitsResponse => find_poll(io, conn).map(Rank::Poll),
    }
}

/// The address of a pending request, as per-address limits count it.
fn address_of(io: &Io, conn: ConnId) -> Option<IpAddr> {
    io.services.requests.caller(conn)?.from.or_else(|| io.transport.peer_address(conn)).map(address_key)
}

/// The address that has more than a batch of the polls among `candidates`, and at least three quarters of them.
fn dominant_address(io: &Io, candidates: &[(Rank, ConnId)]) -> Option<IpAddr> {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for address in candidates.iter().filter_map(|(_, conn)| address_of(io, *conn)) {
        *counts.entry(address).or_default() += 1;
    }
    let total: usize = counts.values().sum();
    counts.into_iter().find(|(_, count)| *count > BATCH && 4 * count >= 3 * total).map(|(address, _)| address)
}

/// A search for the next batch.
#[derive(Debug)]
struct Pass {
    room_for: RoomFor,
    next_slot: usize,
    /// The last choice is on top.
    candidates: BinaryHeap<(Rank, ConnId)>,
}

impl Pass {
    /// Returns whether the pass is complete.
    fn step(&mut self, io: &Io, find_poll: FindPoll) -> bool {
        for _ in 0..SLOTS_PER_STEP {
            let Some((slot, conn)) = io.transport.connection_at(self.next_slot) else { return true };
            self.next_slot = slot + 1;
            self.candidates.extend(conn.and_then(|conn| Some((rank(io, conn, find_poll)?, conn))));
            if self.candidates.len() > CANDIDATES_MAX {
                self.candidates.pop();
            }
        }
        false
    }

    fn into_batch(self, io: &Io, find_poll: FindPoll) -> Vec<(Rank, ConnId)> {
        let mut batch = self.candidates.into_sorted_vec();
        // A connection may have been used since its step.
        batch.retain(|(found, conn)| rank(io, *conn, find_poll) == Some(*found));
        let dominant = match self.room_for {
            RoomFor::Poll(refused) => dominant_address(io, &batch).filter(|address| Some(*address) != refused),
            RoomFor::Unknown | RoomFor::Other => None,
        };
        let may_evict_poll =
            |conn| self.room_for == RoomFor::Other || dominant.is_some() && address_of(io, conn) == dominant;
        batch.retain(|(rank, conn)| matches!(rank, Rank::IdleSince(_)) || may_evict_poll(*conn));
        batch.truncate(BATCH.div_ceil(io.cx.config.shards.max(1).into()));
        batch
    }
}

fn evict(io: &mut Io, rank: Rank, conn: ConnId) {
    io.count(if matches!(rank, Rank::Poll(_)) { Counter::PollsEvicted } else { Counter::IdleEvicted });
    match io.remove_request(conn) {
        Some(stream) => turn_away(io, stream),
        None => io.conns().evict(conn),
    }
}

/// Ends a poll and frees its descriptor. It gets an error, because its client would repeat it at once after an empty page.
pub(super) fn turn_away(io: &mut Io, stream: StreamId) {
    io.respond(StreamId::new(stream.conn(), stream.framing().closing()), Err(out_of_files()));
    io.conns().evict(stream.conn());
}

/// A shard's part in making room.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    /// The refusals on this shard that wait for `next_batch`.
    wanted: Option<RoomFor>,
    next_batch: Option<Time>,
    pass: Option<Pass>,
    /// The earliest start of the next pass. Every shard can ask for one, so `next_batch` alone does not limit them.
    next_pass: Time,
    reserved_until: Time,
    unlogged: Unlogged<()>,
    timer: Option<Time>,
}

impl Evictions {
    /// This shard has refused an overflow connection.
    pub(super) fn on_refused(&mut self, io: &mut Io, room_for: RoomFor) {
        self.wanted = Some(self.wanted.map_or(room_for, |wanted| wanted.and(room_for)));
        self.request_batch(io);
        self.schedule(io);
    }

    fn request_batch(&mut self, io: &mut Io) {
        if let Some(room_for) = self.wanted.take_if(|_| self.next_batch.is_none_or(|at| at <= io.cx.now)) {
            self.next_batch = Some(io.cx.now + BATCH_INTERVAL);
            io.broker.send_command_to_all(&mut io.cx, || NodeCommand::MakeRoom(room_for));
        }
    }

    /// Handles `NodeCommand::MakeRoom`. A pass that has already started serves it too.
    pub(super) fn start_pass(&mut self, io: &mut Io, room_for: RoomFor) {
        let pass = self.pass.get_or_insert_with(|| Pass { room_for, next_slot: 0, candidates: BinaryHeap::new() });
        pass.room_for = pass.room_for.and(room_for);
        self.schedule(io);
    }

    /// Whether a poll on this connection would take the room that was made for another request.
    #[inline]
    pub(super) fn is_reserved_against(&self, io: &Io, conn: ConnId) -> bool {
        io.cx.now < self.reserved_until && io.transport.is_new_and_evictable(conn, RESERVATION)
    }

    /// Does what is due. Returns the keys of the polls that have ended, whose adapter must drop them.
    pub(super) fn on_timer(&mut self, io: &mut Io, find_poll: FindPoll) -> Vec<Key> {
        self.timer = None;
        self.request_batch(io);
        let mut batch = Vec::new();
        if let Some(pass) = self.pass.take_if(|pass| self.next_pass <= io.cx.now && pass.step(io, find_poll)) {
            let is_for_other = pass.room_for == RoomFor::Other;
            batch = pass.into_batch(io, find_poll);
            self.next_pass = io.cx.now + BATCH_INTERVAL;
            if is_for_other && batch.iter().any(|(rank, _)| matches!(rank, Rank::Poll(_))) {
                self.reserved_until = io.cx.now + RESERVATION;
            }
        }
        for (rank, conn) in &batch {
            evict(io, *rank, *conn);
            self.unlogged.add((), 1);
        }
        if let Some(((), connections)) = self.unlogged.take_due(io.cx.now) {
            io.cx.report(Event::ConnectionsEvicted { connections });
        }
        self.schedule(io);
        batch.into_iter().filter_map(|(rank, _)| if let Rank::Poll(key) = rank { Some(key) } else { None }).collect()
    }

    fn schedule(&mut self, io: &mut Io) {
        let step = self.pass.as_ref().map(|_| next_iteration(io.cx.now).max(self.next_pass));
        let due = earlier(earlier(step, self.wanted.and(self.next_batch)), self.unlogged.deadline());
        // A timer that is due must not move, or a refusal in every iteration would keep it from firing.
        let at = earlier(self.timer, due);
        io.services.timers.set(&mut self.timer, Timer::Evictions, at);
    }
}
