//! Connection timeouts, WebSocket pings, and heartbeats on streaming responses.
//!
//! A timer that fires very late means that the node has *stalled*: its process was paused or overloaded, and may not have read the
//! client's input. The connection then gets more time instead of being closed.

use ::http::StatusCode;
use bytes::BytesMut;

use super::session::{Phase, Session};
use super::{Connections, Transport, TransportEvent};
use crate::api::problem::Problem;
use crate::base::allowance::is_overdue;
use crate::base::id::ConnId;
use crate::base::time::{Time, earlier};
use crate::codec::encoding::Encoding;
use crate::codec::events::{Note, TAGGED_BEAT};
use crate::codec::frame;
use crate::codec::frame::{CloseCode, OpCode};
use crate::context::Cx;
use crate::settings::Config;
use crate::telemetry::metrics::Limit;

/// A heartbeat that an SSE client does not report: a comment. No empty line follows, because some libraries take that for an event.
const SILENT_HEARTBEAT: &[u8] = b":\n";

impl Transport {
    pub(crate) fn deadline(&self) -> Option<Time> {
        earlier(self.deadlines.first(), self.overload.deadline())
    }

    /// Adds up to `limit` connections whose deadline has passed.
    pub(crate) fn due(&self, now: Time, config: &Config, limit: usize, conns: &mut Vec<ConnId>) {
        let is_due = |conn: &ConnId| {
            self.sessions.get(*conn).and_then(|session| session.next_deadline(config)).is_some_and(|at| at <= now)
        };
        conns.extend(self.deadlines.due(now).take(limit).filter(is_due));
    }

    /// Extends a connection's deadline once, because the node has stalled. Returns false if it was already extended.
    pub(crate) fn extend_after_stall(&mut self, cx: &Cx, conn: ConnId) -> bool {
        self.sessions.get_mut(conn).is_some_and(|session| session.postpone(cx.now, cx.config))
    }
}

impl Connections<'_> {
    /// The deadline for a client that is closed now to read its queued output. After `STREAM_CLOSED` that can be a whole page of history.
    pub(super) fn close_deadline(&self, code: CloseCode) -> Time {
        let config = self.cx.config;
        match code {
            CloseCode::STREAM_CLOSED => self.cx.now + config.close_timeout.max(config.keepalive_timeout),
            _ => self.cx.now + config.close_timeout,
        }
    }

    /// Runs the earliest timer if it is due at `at`.
    pub(crate) fn run_timer(&mut self, at: Time) {
        let Some(conn) = self.state.deadlines.pop_due(at) else { return self.run_overload_timer(at) };
        let Some(mut session) = self.state.sessions.take(conn) else { return };
        session.timer = None;
        if !self.check_deadline(&mut session) {
            self.remove(&mut session, true);
        } else if session.client().is_some() && !self.state.is_idle() {
            // Handling the client's event sets its next deadline.
            self.state.sessions.put(session);
        } else {
            self.put_back(session);
        }
    }

    /// Returns whether the connection stays open.
    fn check_deadline(&mut self, session: &mut Session) -> bool {
        let (now, config) = (self.cx.now, self.cx.config);
        let Some(at) = session.next_deadline(config).filter(|at| *at <= now) else { return true };
        let has_stalled = is_overdue(now, at);
        if has_stalled && session.client().is_none() && session.postpone(now, config) {
            return true;
        }
        if session.reads_too_slowly(now, config) {
            self.cx.limit_reached(self.metrics, Limit::KeepaliveTimeout);
            let detail = "a response was read too slowly (WRS_KEEPALIVE_TIMEOUT)";
            self.emit(TransportEvent::Dropped(session.from, "slow-reader", detail.into()));
            return false;
        }
        match &mut session.phase {
            Phase::Head { idle: false, .. } | Phase::Body(_) => {
                self.cx.limit_reached(self.metrics, Limit::HandshakeTimeout);
                let detail = "The request was not received in time (WRS_HANDSHAKE_TIMEOUT).";
                self.interrupt(session, Problem::new(StatusCode::REQUEST_TIMEOUT, detail));
                // The response is never written if the TLS handshake is incomplete.
                if let Phase::Discarding(until) = &mut session.phase {
                    *until = Some(now + config.discard_timeout);
                }
            }
            // A ping that is due too waits until the delayed input, which may contain a pong, has been read.
            Phase::Client(client) if client.resume.is_some_and(|at| at <= now) => {
                client.resume = None;
                self.emit(TransportEvent::RatePauseEnded(session.conn));
            }
            Phase::Client(_) if !session.framing.is_raw() => self.ping(session, has_stalled),
            Phase::Client(_) | Phase::Stream(_) => self.heartbeat(session, has_stalled),
            Phase::Asked => {}
            Phase::Listing(..) => {
                let detail = "the next part of a list or backup was not ready in time";
                self.emit(TransportEvent::Dropped(session.from, "no-response", detail.into()));
                return false;
            }
            Phase::Head { idle: true, .. } | Phase::Discarding(_) | Phase::Closing(_) => return false,
        }
        true
    }

    /// Pings a client, or gives up on it if it has been silent since its last ping was written. After a stall of the node it gets
    /// one more ping.
    fn ping(&mut self, session: &mut Session, has_stalled: bool) {
        let now = self.cx.now;
        let interval = self.cx.config.ping_interval;
        let is_waiting = session.is_waiting() || session.pauses.request && session.unsent == 0;
        let Phase::Client(client) = &mut session.phase else { return };
        if is_waiting {
            // Its pongs are not read while it is paused.
            client.hear(now);
        }
        let silence = now.since(client.active_at);
        // Behind a proxy, a client has two intervals for its pong. Silence is checked once per interval, and a pong arrives just after
        // a check, so a limit of three whole intervals would keep a vanished client for four.
        let has_more_time = session.read_rate.outflow.is_proxied() && silence < interval.unwrap_or_default() * 5 / 2;
        let is_silent = client.lost(interval).is_some() && !has_more_time;
        let encoding = client.sender.encoding;
        let has_tagged_beats = client.beats && encoding == Encoding::Tagged;
        client.pinged = now;
        client.silent = true;
        if !is_silent {
            session.is_deadline_extended = false;
        } else if !has_stalled || std::mem::replace(&mut session.is_deadline_extended, true) {
            // If the ping waits behind unsent data, the client is slow. It gets `WRS_KEEPALIVE_TIMEOUT`, like the reader of a response.
            if session.unsent == 0 {
                self.emit(TransportEvent::Close(session.conn, CloseCode::POLICY, "ping timeout"));
            } else if silence >= self.cx.config.keepalive_timeout {
                self.emit(TransportEvent::TooSlow(session.conn));
            }
            return;
        }
        let mut bytes = BytesMut::new();
        frame::encode(&mut bytes, OpCode::Ping, &[]);
        // Scripts do not see pings, so an encoding that has control messages gets a heartbeat too.
        bytes.extend_from_slice(&encoding.note(Note::Beat, None).unwrap_or_default());
        if has_tagged_beats {
            frame::encode(&mut bytes, OpCode::Text, TAGGED_BEAT);
        }
        self.send_on(session, bytes.freeze());
    }

    /// Sends a heartbeat on a streaming response or a raw connection, or gives up on it if the client has acknowledged nothing for too long.
    fn heartbeat(&mut self, session: &mut Session, has_stalled: bool) {
        let (Phase::Stream(client) | Phase::Client(client)) = &mut session.phase else { return };
        // `taken` stays 0 if the system does not report acknowledgements.
        let is_lost = client.silent
            && client.taken > 0
            && self.cx.now.since(client.active_at) >= self.cx.config.keepalive_timeout;
        client.pinged = self.cx.now;
        client.silent = true;
        if is_lost && !has_stalled {
            return self.emit(TransportEvent::Close(session.conn, CloseCode::TOO_SLOW, ""));
        }
        let encoding = client.sender.encoding;
        let is_visible = client.beats
            || matches!(encoding, Encoding::Grpc { .. } | Encoding::Lines { .. } | Encoding::Quoted { .. });
        let silent = || encoding.piece(SILENT_HEARTBEAT.len(), |out| out.extend_from_slice(SILENT_HEARTBEAT));
        self.send_on(session, is_visible.then(|| encoding.note(Note::Beat, None)).flatten().unwrap_or_else(silent));
    }
}
