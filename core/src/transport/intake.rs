//! Admission control for input that a connection has not finished sending: request heads and bodies, WebSocket messages, and
//! pipelined bytes.
//!
//! While the node has plenty of [`ClientMemory`], a connection is charged for what it has sent so far. Under pressure a large
//! message continues only with a reservation for its full size. Without one, its connection is paused and waits in a queue. Every
//! reserved message can be completed, so partial uploads cannot deadlock. Small messages never wait.
//!
//! Senders are admitted in the order of their arrival. Those without verified credentials are passed over while their share of the
//! memory is used up.
//!
//! A slow sender loses the unused part of its reservation when others wait, and continues without one while there is room. Once the
//! memory is nearly full, it has a deadline to finish.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::client_memory::{Charge, ClientMemory, Level, Trust};
use crate::transport::session::{Buffered, InputState, Session};

/// A connection may buffer this many bytes without a reservation.
const SMALL_BUFFER: usize = 16 << 10;
/// A message that needs at most this many bytes is completed without a reservation.
pub(crate) const SMALL_MESSAGE: usize = 128 << 10;
/// How long a connection may wait for a reservation before it is refused.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How often waiting connections check for memory that other shards have released.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// How often senders are checked for progress.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// Bytes that a sender must deliver per `REVIEW_INTERVAL` to keep its reservation while others wait.
const PROGRESS_MIN: usize = 64 << 10;
/// Messages in transit are charged in multiples of this many bytes, so that small ones do not touch the shared counter.
const TRANSIT_UNIT: usize = 64 << 10;

/// What happens to a connection after a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// Keep reading.
    Continue,
    /// Pause until [`Intake::next_admitted`] returns the connection.
    Wait,
    /// There is no room for its input.
    Refuse,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The connection is charged for what it has buffered.
    Unreserved,
    /// The connection has been in the queue since this time.
    Waiting(Time),
    /// The connection is charged for its whole message. The value is the number of bytes that had arrived at the last review, if there was one.
    Reserved(Option<usize>),
}

#[derive(Debug)]
struct Entry {
    stage: Stage,
    /// Whether the sender has verified credentials. It changes only while the entry is unreserved.
    trust: Trust,
    buffered: Buffered,
    /// When the message began, moved forward by the time for which the node did not read it.
    started: Time,
    /// Whether the message has lost a reservation. Waiting then no longer extends its deadline, because it holds memory meanwhile.
    is_slow: bool,
    charge: Charge,
    /// Input that the host holds for the connection.
    host: Charge,
}

impl Entry {
    fn full_size(&self) -> usize {
        self.buffered.needed.unwrap_or(0).max(self.buffered.held)
    }
}

/// The number of entries with a reservation.
#[derive(Debug, Default)]
struct Reservations {
    verified: usize,
    unverified: usize,
}

impl Reservations {
    fn of(&mut self, trust: Trust) -> &mut usize {
        match trust {
            Trust::Verified => &mut self.verified,
            Trust::Unverified => &mut self.unverified,
        }
    }
}

/// The unfinished input of one shard's connections.
#[derive(Debug)]
pub(super) struct Intake {
    memory: ClientMemory,
    message_bytes_max: usize,
    entries: BTreeMap<ConnId, Entry>,
    /// The waiting connections of each trust level, oldest first.
    queue: BTreeSet<(Trust, Time, ConnId)>,
    reservations: Reservations,
    /// Complete messages that are on their way to another shard or node.
    transit: Charge,
    next_review: Time,
}

impl Intake {
    pub(super) fn new(memory: ClientMemory, message_bytes_max: usize) -> Self {
        let transit = memory.empty_reservation();
        let (entries, queue, reservations) = Default::default();
        Intake { memory, message_bytes_max, entries, queue, reservations, transit, next_review: Time::ZERO }
    }

    fn entry(&mut self, now: Time, conn: ConnId) -> &mut Entry {
        self.entries.entry(conn).or_insert_with(|| Entry {
            stage: Stage::Unreserved,
            trust: Trust::Unverified,
            buffered: Buffered::default(),
            started: now,
            is_slow: false,
            charge: self.memory.empty_partial(),
            host: self.memory.empty_partial(),
        })
    }

    /// Charges a connection for what it has buffered.
    #[inline(never)]
    pub(super) fn update(&mut self, now: Time, session: &mut Session) {
        session.input = self.charge(now, session.conn, session.input, session.buffered(self.message_bytes_max));
        if let Some(entry) = self.entries.get_mut(&session.conn).filter(|entry| entry.stage == Stage::Unreserved) {
            entry.trust = session.framing.trust();
        }
    }

    fn charge(&mut self, now: Time, conn: ConnId, state: InputState, buffered: Buffered) -> InputState {
        let is_same_message = state != InputState::Completed && buffered.needed.is_some();
        let entry = self.entry(now, conn);
        entry.buffered = buffered;
        if !is_same_message {
            entry.started = now;
            entry.is_slow = false;
        }
        match entry.stage {
            Stage::Reserved(_) if is_same_message => entry.charge.resize(entry.full_size()),
            Stage::Waiting(_) if is_same_message && state == InputState::Waiting => {
                entry.charge.resize(buffered.held);
                return InputState::Waiting;
            }
            _ if buffered.held == 0 && entry.host.bytes() == 0 => {
                self.remove(conn);
                return InputState::Untracked;
            }
            Stage::Unreserved => entry.charge.resize(buffered.held),
            Stage::Reserved(_) | Stage::Waiting(_) => self.reset(conn),
        }
        InputState::Tracked
    }

    /// Charges input that the host holds for a connection. Call [`Intake::update`] afterwards.
    pub(super) fn update_host(&mut self, now: Time, conn: ConnId, bytes: usize) -> Verdict {
        let host = &mut self.entry(now, conn).host;
        let has_grown = bytes > host.bytes();
        host.resize(bytes);
        if has_grown && !self.memory.has_room(Level::Small) { Verdict::Refuse } else { Verdict::Continue }
    }

    /// Decides whether a connection that was just read and updated may be read again.
    pub(super) fn admit(&mut self, conn: ConnId) -> Verdict {
        let Some(&Entry { stage, trust, buffered, is_slow, .. }) = self.entries.get(&conn) else {
            return Verdict::Continue;
        };
        let Buffered { held, needed, .. } = buffered;
        let is_small = held <= SMALL_BUFFER || needed.is_some_and(|needed| needed <= SMALL_MESSAGE);
        match (stage, needed) {
            (Stage::Reserved(_), _) => Verdict::Continue,
            (Stage::Waiting(_), _) => Verdict::Wait,
            _ if held == 0 || is_small && self.memory.has_room(Level::Small) => Verdict::Continue,
            (_, None) if self.memory.has_room(Level::Waiting) => Verdict::Continue,
            (_, None) => Verdict::Refuse,
            _ if self.memory.is_relaxed() => Verdict::Continue,
            // A slow sender that got another reservation would only delay the queue again.
            _ if is_slow && self.memory.has_room(Level::Slow) => Verdict::Continue,
            _ if (is_small || self.is_first(trust)) && self.is_within_share(conn) && self.reserve(conn) => {
                Verdict::Continue
            }
            _ => Verdict::Wait,
        }
    }

    /// Puts a connection in the queue, unless there is no room for what it has buffered.
    pub(super) fn enqueue(&mut self, now: Time, conn: ConnId) -> Verdict {
        let trust = self.entry(now, conn).trust;
        // Unverified senders leave room for others to wait.
        if !self.memory.has_room(if trust == Trust::Verified { Level::Waiting } else { Level::Slow }) {
            return Verdict::Refuse;
        }
        let entry = self.entry(now, conn);
        if entry.stage == Stage::Unreserved {
            entry.stage = Stage::Waiting(now);
            if self.queue.is_empty() {
                self.memory.add_waiting_shard();
            }
            self.queue.insert((trust, now, conn));
        }
        Verdict::Wait
    }

    /// The connection of each trust level that has waited longest.
    fn oldest(&self) -> [Option<(Time, ConnId)>; 2] {
        [Trust::Verified, Trust::Unverified].map(|trust| {
            let first = self.queue.range((trust, Time::ZERO, ConnId { index: 0, generation: 0 })..).next();
            first.filter(|(found, ..)| *found == trust).map(|(_, since, conn)| (*since, *conn))
        })
    }

    /// Whether a new sender need not queue behind others.
    fn is_first(&self, trust: Trust) -> bool {
        self.queue.first().is_none_or(|(waiting, ..)| *waiting > trust)
    }

    fn is_within_share(&mut self, conn: ConnId) -> bool {
        let Some(entry) = self.entries.get(&conn) else { return false };
        let own = *self.reservations.of(entry.trust);
        self.memory.is_within_share(entry.trust, entry.full_size(), own, !self.queue.is_empty())
    }

    fn reserve(&mut self, conn: ConnId) -> bool {
        let Some((trust, bytes)) = self.entries.get(&conn).map(|entry| (entry.trust, entry.full_size())) else {
            return false;
        };
        let Ok(reservation) = self.memory.try_reserve(trust, bytes) else { return false };
        self.reset(conn);
        if let Some(entry) = self.entries.get_mut(&conn) {
            entry.stage = Stage::Reserved(None);
            entry.charge = reservation;
            *self.reservations.of(trust) += 1;
        }
        true
    }

    /// Takes a connection out of the queue, or ends its reservation.
    fn reset(&mut self, conn: ConnId) {
        let Some(entry) = self.entries.get_mut(&conn) else { return };
        match std::mem::replace(&mut entry.stage, Stage::Unreserved) {
            Stage::Unreserved => {}
            Stage::Waiting(since) => {
                self.queue.remove(&(entry.trust, since, conn));
                if self.queue.is_empty() {
                    self.memory.remove_waiting_shard();
                }
            }
            Stage::Reserved(_) => {
                entry.charge = self.memory.empty_partial();
                *self.reservations.of(entry.trust) -= 1;
            }
        }
        entry.charge.resize(entry.buffered.held);
    }

    /// Releases everything that a connection is charged for.
    pub(super) fn remove(&mut self, conn: ConnId) {
        self.reset(conn);
        self.entries.remove(&conn);
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Reserves memory for the connection that has waited longest. Returns it, and how long it has waited.
    pub(super) fn next_admitted(&mut self, now: Time) -> Option<(ConnId, Duration)> {
        let (since, conn) =
            self.oldest().into_iter().flatten().filter(|(_, conn)| self.is_within_share(*conn)).min()?;
        let waited = now.since(since);
        if !self.reserve(conn) {
            return None;
        }
        let entry = self.entries.get_mut(&conn)?;
        if !entry.is_slow {
            entry.started = entry.started + waited;
        }
        Some((conn, waited))
    }

    /// Takes a connection out of the queue if it has waited for `WAIT_MAX`.
    pub(super) fn next_expired(&mut self, now: Time) -> Option<ConnId> {
        let (_, conn) = self.oldest().into_iter().flatten().find(|(since, _)| now.since(*since) >= WAIT_MAX)?;
        self.reset(conn);
        Some(conn)
    }

    /// Checks the progress of all senders, at most once per `REVIEW_INTERVAL`. Returns those that must be disconnected: the
    /// memory is nearly full, and they have been sending one message for longer than `timeout`.
    ///
    /// `is_paused` says whether the node has stopped reading a connection for another reason.
    pub(super) fn review(&mut self, now: Time, timeout: Duration, is_paused: impl Fn(ConnId) -> bool) -> Vec<ConnId> {
        if now < self.next_review {
            return Vec::new();
        }
        self.next_review = now + REVIEW_INTERVAL;
        let (mut slow, mut overdue) = (Vec::new(), Vec::new());
        let is_nearly_full = !self.memory.has_room(Level::Slow);
        for (conn, entry) in &mut self.entries {
            let arrived = entry.buffered.arrived;
            match &mut entry.stage {
                Stage::Waiting(_) if !entry.is_slow => continue,
                Stage::Reserved(before) => {
                    if before.replace(arrived).is_some_and(|before| arrived < before + PROGRESS_MIN) {
                        slow.push(*conn);
                    }
                }
                Stage::Unreserved | Stage::Waiting(_) => {}
            }
            if is_nearly_full && entry.buffered.needed.is_some() && now.since(entry.started) >= timeout {
                if is_paused(*conn) { entry.started = now } else { overdue.push(*conn) }
            }
        }
        for conn in slow {
            if self.memory.has_waiting_shards() && self.memory.has_room(Level::Slow) {
                self.reset(conn);
                self.entry(now, conn).is_slow = true;
            }
        }
        overdue
    }

    /// When the shard must call [`Intake::review`] and look at the queue again.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let interval = if self.has_waiting() { RETRY_INTERVAL } else { REVIEW_INTERVAL };
        (!self.entries.is_empty()).then(|| now + interval)
    }

    /// Charges the bytes of complete messages that other shards or nodes have not accepted yet.
    #[inline]
    pub(super) fn set_transit(&mut self, bytes: usize) {
        let bytes = bytes / TRANSIT_UNIT * TRANSIT_UNIT;
        if bytes != self.transit.bytes() {
            self.transit.resize(bytes);
        }
    }

    /// Whether messages in transit have used the budget up, so that this shard must not accept more.
    #[inline]
    pub(super) fn is_congested(&self) -> bool {
        self.transit.bytes() > 0 && self.memory.used() >= self.memory.limit()
    }
}
