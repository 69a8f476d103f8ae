//! What happens to connections when the node runs out of memory or file descriptors.
//!
//! - **Input** (`WRS_CLIENT_MEMORY`): [`Intake`] decides which connections are paused, resumed and refused.
//! - **Unsent output** (`WRS_MAX_UNSENT`): with a large backlog, less output is prepared for each connection. At the limit, the shard
//!   with the most closes the connections with the largest backlog. Shared bytes are freed only with their last connection, so each
//!   iteration that still finds too much closes twice as much.
//! - **File descriptors**: connections that take one of the last are *overflow connections*. They get one response, so that health
//!   checks still work. The oldest is closed when too many are open. A refusal makes room for the retry (`protocol/eviction`).

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use super::session::{InputState, Phase, Role, Session};
use super::{Connections, Transport, TransportEvent, intake};
use crate::base::id::ConnId;
use crate::base::time::{Time, earlier};
use crate::client_memory::Exhausted;
use crate::codec::frame::CloseCode;
use crate::context::Cx;
use crate::effect::Effect;
use crate::peer_message::RoomFor;
use crate::settings::OPEN_FILES_FOR_OVERFLOW;
use crate::telemetry::event::{Event, LIMIT_SILENCE};
use crate::telemetry::metrics::{Counter, Gauge, Limit};

/// A read or a request body of at most this many bytes is accepted even while the shard is *congested*, that is, while messages in
/// transit to other shards or nodes use up the client memory.
const ALWAYS_ACCEPTED: usize = 1 << 10;
/// How often the amount of unsent output to drop is doubled at most.
const DOUBLINGS_MAX: u32 = 30;
/// Unsent output counts as a large backlog from this fraction of `WRS_MAX_UNSENT`.
const LARGE_BACKLOG_SHARE: usize = 8;
/// The most overflow connections. The other reserved files are for those that arrive meanwhile.
const OVERFLOW_MAX: usize = OPEN_FILES_FOR_OVERFLOW as usize / 2;
/// How many overflow connections with the API token are spared from closing. The rest of the limit stays available for health checks.
const OPERATORS_MAX: usize = OVERFLOW_MAX / 2;
/// How long an evicted connection has to write its last bytes. Its descriptor must be free before a retry after one second.
const EVICTION_LINGER: Duration = Duration::from_millis(100);

/// What a connection that may be evicted is doing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    IdleSince(Time),
    /// The connection waits for a response. It may be evicted only if its request allows that.
    AwaitsResponse,
}

#[derive(Debug, Default)]
pub(super) struct Overload {
    /// When [`Intake`] must be checked.
    intake_timer: Option<Time>,
    /// For how many iterations in a row the unsent output has exceeded its limit.
    excess_iterations: u32,
    /// The overflow connections, oldest first. Some may have closed.
    overflow: VecDeque<ConnId>,
    /// When the shortage of files counts as ended.
    recovery_timer: Option<Time>,
}

impl Overload {
    pub(super) fn deadline(&self) -> Option<Time> {
        earlier(self.intake_timer, self.recovery_timer)
    }
}

/// Whether a read of `bytes` is parsed while messages in transit have used the budget up. HTTP publishers get a 503 later.
pub(super) fn is_accepted_when_congested(session: &Session, bytes: usize) -> bool {
    let Phase::Client(client) = &session.phase else { return true };
    // An incomplete message is charged already.
    client.reader.is_within() || session.has_partial_raw_message() || bytes <= ALWAYS_ACCEPTED && !client.inflates
}

impl Transport {
    /// Whether messages in transit leave room for a request body of this size.
    pub(crate) fn accepts_body(&self, bytes: usize) -> bool {
        bytes <= ALWAYS_ACCEPTED || !self.intake.is_congested()
    }

    /// The same for what a body becomes, if its parts are repeated. The size is only computed while memory is short.
    #[inline]
    pub(crate) fn accepts_copies(&self, bytes: impl FnOnce() -> usize) -> bool {
        !self.intake.is_congested() || bytes() <= ALWAYS_ACCEPTED
    }

    pub(crate) fn is_overflow(&self, conn: ConnId) -> bool {
        self.sessions.get(conn).is_some_and(|session| session.is_overflow)
    }

    /// Whether a connection, or the one that carries a stream, has had a request with the API token.
    #[inline]
    pub(crate) fn has_shown_api_token(&self, conn: ConnId) -> bool {
        self.sessions.get(self.socket_of(conn)).is_some_and(|session| session.framing.has_shown_api_token())
    }

    pub(crate) fn record_api_token(&mut self, conn: ConnId) {
        if let Some(session) = self.sessions.get_mut(self.socket_of(conn)) {
            session.framing.record_api_token();
        }
    }

    /// Returns `None` if a connection must not be evicted, or if closing it would free no regular descriptor.
    pub(crate) fn evictable(&self, conn: ConnId) -> Option<Activity> {
        let session = self.sessions.get(conn)?;
        match (session.role, &session.phase) {
            _ if session.is_overflow || session.framing.has_shown_api_token() => None,
            (Role::Socket, Phase::Asked) => Some(Activity::AwaitsResponse),
            // An HTTP/2 connection is not idle while it has streams.
            (Role::Socket | Role::Http2Connection, _) => session.idle_since().map(Activity::IdleSince),
            (Role::Http2Stream { .. } | Role::Emulated, _) => None,
        }
    }

    /// Whether a socket was opened within about this time, and a poll on it could be evicted.
    pub(crate) fn is_new_and_evictable(&self, conn: ConnId, time: Duration) -> bool {
        self.sessions.get(conn).is_some_and(|session| {
            let age = self.seconds.saturating_sub(session.connected);
            matches!(session.role, Role::Socket)
                && !session.framing.has_shown_api_token()
                && u64::from(age) <= time.as_secs()
        })
    }

    /// Charges the messages that other shards or nodes have not accepted yet. Returns whether connections wait for memory.
    #[inline]
    pub(crate) fn set_bytes_in_transit(&mut self, bytes: usize) -> bool {
        self.intake.set_transit(bytes);
        self.intake.has_waiting()
    }

    /// The shard has stopped.
    pub(crate) fn stop(&mut self) {
        self.overload.intake_timer = None;
    }

    /// If the review of buffered input is due at `at`, returns the connections that have held too much memory for too long. Pass
    /// them to [`Connections::refuse_overdue`]. `is_throttled` says whether the broker has paused a connection.
    pub(crate) fn review_input(
        &mut self,
        cx: &Cx,
        at: Time,
        is_throttled: impl Fn(ConnId) -> bool,
    ) -> Option<Vec<ConnId>> {
        self.overload.intake_timer.take_if(|due| *due <= at)?;
        Some(self.intake.review(cx.now, cx.config.handshake_timeout, is_throttled))
    }
}

impl Connections<'_> {
    /// Charges a connection for the input that it has buffered after a read.
    #[inline(never)]
    pub(super) fn admit_input(&mut self, conn: ConnId, was_waiting: bool) {
        let (now, intake) = (self.cx.now, &mut self.state.intake);
        let Some(session) = self.state.sessions.get_mut(conn) else { return };
        intake.update(now, session);
        let mut verdict = intake.admit(conn);
        if verdict == intake::Verdict::Wait {
            session.shrink_buffers();
            intake.update(now, session);
            verdict = intake.enqueue(now, conn);
        }
        match verdict {
            intake::Verdict::Refuse => return self.refuse_input(conn),
            intake::Verdict::Wait => {
                session.input = InputState::Waiting;
                if !was_waiting {
                    self.metrics.increase(Counter::ClientMemoryWaits, 1);
                    self.cx.out.emit(Effect::Pause { conn });
                }
            }
            intake::Verdict::Continue if was_waiting => self.emit(TransportEvent::Resumable(conn)),
            intake::Verdict::Continue => {}
        }
        self.schedule_review();
        self.with(conn, |_, _| ());
    }

    /// See [`Machine::buffered`](crate::host::Machine::buffered).
    pub(crate) fn host_buffered(&mut self, conn: ConnId, bytes: usize) {
        let verdict = self.with(conn, |this, session| {
            let verdict = this.state.intake.update_host(this.cx.now, conn, bytes);
            this.state.intake.update(this.cx.now, session);
            verdict
        });
        if verdict == Some(intake::Verdict::Refuse) {
            self.refuse_input(conn);
        }
    }

    /// Ends a connection whose input does not fit: with 503, with close code 1013, or silently if another response is due.
    #[cold]
    pub(super) fn refuse_input(&mut self, conn: ConnId) {
        let Some(mut session) = self.state.sessions.take(conn) else { return };
        self.cx.limit_reached(self.metrics, Limit::ClientMemory);
        session.held = Vec::new();
        match session.phase {
            Phase::Head { .. } | Phase::Body(_) if session.role != Role::Http2Connection => {
                self.interrupt(&mut session, Exhausted.into())
            }
            Phase::Client(_) => self.emit(TransportEvent::Close(conn, CloseCode::TOO_SLOW, Exhausted::REASON)),
            // Their input is discarded as soon as the host delivers it.
            Phase::Closing(_) | Phase::Discarding(_) if session.unsent > 0 => {}
            _ => {
                self.emit(TransportEvent::Dropped(session.from, "memory-limit", Exhausted::REASON.into()));
                return self.remove(&mut session, true);
            }
        }
        self.put_back(session);
    }

    /// Resumes waiting connections for which there is memory now.
    pub(crate) fn resume_admitted(&mut self) {
        while let Some((conn, waited)) = self.state.intake.next_admitted(self.cx.now) {
            self.with(conn, |_, session| session.stop_waiting(waited));
            self.emit(TransportEvent::Resumable(conn));
        }
    }

    /// Refuses these connections, and those that have waited too long for memory.
    pub(crate) fn refuse_overdue(&mut self, overdue: Vec<ConnId>) {
        self.resume_admitted();
        let expired: Vec<ConnId> = std::iter::from_fn(|| self.state.intake.next_expired(self.cx.now)).collect();
        for conn in overdue.into_iter().chain(expired) {
            self.refuse_input(conn);
        }
        self.schedule_review();
    }

    fn schedule_review(&mut self) {
        let timer = &mut self.state.overload.intake_timer;
        *timer = earlier(*timer, self.state.intake.deadline(self.cx.now));
    }

    pub(super) fn run_overload_timer(&mut self, at: Time) {
        if self.state.overload.recovery_timer.take_if(|due| *due <= at).is_some() {
            self.cx.report(Event::AcceptResumed);
        }
    }

    /// Handles `Input::Backlog`. `holds_most_unsent`: no other shard holds more unsent output than this one.
    pub(crate) fn backlog(&mut self, shard_bytes: usize, node_bytes: usize, holds_most_unsent: bool) {
        self.metrics.set_gauge(Gauge::Unsent, shard_bytes as u64);
        // A shard without unsent output is not notified when the node's backlog shrinks.
        self.cx.env.has_large_backlog =
            shard_bytes > 0 && node_bytes > self.cx.config.unsent_bytes_max / LARGE_BACKLOG_SHARE;
        let (excess, iterations) =
            (node_bytes.saturating_sub(self.cx.config.unsent_bytes_max), &mut self.state.overload.excess_iterations);
        if excess == 0 || !holds_most_unsent {
            *iterations = 0;
            return;
        }
        let mut wanted = excess.saturating_mul(1 << (*iterations).min(DOUBLINGS_MAX));
        *iterations += 1;
        let mut backlogs: Vec<_> = self
            .state
            .sessions
            .iter()
            .filter(|session| session.unsent > 0)
            .map(|session| (session.unsent, session.conn))
            .collect();
        backlogs.sort_unstable();
        while wanted > 0
            && let Some((bytes, conn)) = backlogs.pop()
        {
            wanted = wanted.saturating_sub(bytes);
            self.cx.limit_reached(self.metrics, Limit::Unsent);
            if self.state.client(conn).is_some() {
                self.emit(TransportEvent::TooSlow(conn))
            } else {
                self.drop_connection(conn, "slow-reader", "too many unsent bytes (WRS_MAX_UNSENT)")
            }
        }
    }

    /// Handles `Input::OpenedLast`.
    pub(crate) fn opened_overflow(&mut self, conn: ConnId, from: IpAddr) {
        self.opened(conn, from);
        let Transport { sessions, overload, .. } = &mut *self.state;
        let Some(session) = sessions.get_mut(conn) else { return };
        session.is_overflow = true;
        overload.overflow.retain(|conn| sessions.get(*conn).is_some());
        overload.overflow.push_back(conn);
        if overload.overflow.len() <= OVERFLOW_MAX {
            return;
        }
        // Spare operators' connections: a ban that they request takes up to a second, in which a flood opens many more connections.
        let is_operator = |conn: &ConnId| sessions.get(*conn).is_some_and(|other| other.framing.has_shown_api_token());
        let operators = overload.overflow.iter().take_while(|conn| is_operator(conn)).count();
        let position = if operators > OPERATORS_MAX { 0 } else { operators };
        let Some(oldest) = overload.overflow.remove(position).and_then(|conn| sessions.get(conn)) else { return };
        let conn = oldest.conn;
        if !matches!(oldest.phase, Phase::Head { .. } | Phase::Body(_)) {
            return self.abort(conn);
        }
        self.count_file_shortage(RoomFor::Unknown);
        self.drop_connection(conn, "open-file-limit", "too many open files (ulimit -n)");
    }

    /// A connection was turned away for lack of files.
    pub(crate) fn count_file_shortage(&mut self, room_for: RoomFor) {
        self.cx.limit_reached(self.metrics, Limit::OpenFiles);
        self.accept_resumed();
        self.emit(TransportEvent::OutOfFiles(room_for));
    }

    /// Frees the descriptor of a connection that is idle or has just got its last response, without waiting for its client.
    pub(crate) fn evict(&mut self, conn: ConnId) {
        if self.close_if_idle(conn) {
            return;
        }
        self.drain_http2(conn);
        self.with(conn, |this, session| session.phase = Phase::Discarding(Some(this.cx.now + EVICTION_LINGER)));
    }

    pub(crate) fn accept_paused(&mut self, why: String) {
        self.state.overload.recovery_timer = None;
        self.cx.limit_reached_as(self.metrics, Limit::OpenFiles, Event::AcceptPaused { why });
    }

    /// File descriptors may be available again. The recovery is logged if no shortage follows within `LIMIT_SILENCE`.
    pub(crate) fn accept_resumed(&mut self) {
        self.state.overload.recovery_timer = Some(self.cx.now + LIMIT_SILENCE);
    }
}
