//! Splits a connection's input into HTTP requests and WebSocket data. Bytes that cannot be handled yet, such as a pipelined request,
//! are *held*: they stay in the connection's buffer until a later read.
//!
//! A read starts with one of the `begin_` methods, continues with [`Transport::parse`] or a `MessageReader`, and ends with
//! [`Connections::end_read`].

use std::time::Duration;

use super::session::{Phase, Session, Step};
use super::{Connections, Transport, TransportEvent, arm, overload, websocket};
use crate::base::id::ConnId;
use crate::broker::bus::interface::AdapterId;
use crate::client_memory::Trust;
use crate::codec::http::RequestHead;
use crate::context::Cx;
use crate::effect::Effect;
use crate::telemetry::metrics::Counter;

/// What has triggered a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Bytes have arrived. The connection may have been waiting for memory.
    Received {
        was_waiting: bool,
    },
    /// A response is complete. The connection may have been paused for it.
    Responded {
        was_paused: bool,
    },
    /// A pause for the message rate limit has ended.
    RateAllows,
}

/// Which bytes the caller must handle in a read that has just begun.
pub(crate) enum Begin {
    /// Handle the new bytes where they are.
    Direct(Cause),
    /// Handle this buffer, which has the held bytes followed by the new ones.
    Held(Cause, Vec<u8>),
    /// There is nothing to handle.
    Done,
    /// The connection is not a client's.
    Unknown,
}

/// What the next bytes of a connection are.
pub(crate) enum Parsed {
    /// Data for this adapter's client.
    Data(AdapterId),
    /// This many bytes were used, and may have completed a request.
    Http(usize, Step<RequestHead>),
    /// This many bytes were used, and the read ends.
    End(usize),
}

impl Transport {
    /// How long the body of a connection's current request took to arrive, in whole seconds.
    pub(crate) fn upload_seconds(&self, conn: ConnId) -> u16 {
        self.sessions.get(conn).map_or(0, Session::upload_seconds)
    }

    /// Classifies or parses the next bytes. `body_max` returns a request's body size limit, and whether its sender is authenticated.
    #[inline]
    pub(crate) fn parse(
        &mut self,
        cx: &mut Cx,
        conn: ConnId,
        bytes: &mut [u8],
        body_max: impl FnOnce(&RequestHead) -> (usize, Trust),
    ) -> Parsed {
        let Some(session) = self.sessions.get_mut(conn) else { return Parsed::End(bytes.len()) };
        match session.phase {
            Phase::Client(_) => Parsed::Data(session.adapter),
            Phase::Discarding(_) | Phase::Stream(_) => Parsed::End(bytes.len()),
            Phase::Closing(_) => {
                websocket::read_closing(session, &mut self.inflate, cx.config, bytes);
                Parsed::End(bytes.len())
            }
            Phase::Head { .. } | Phase::Body(_) if session.unsent <= cx.config.send_buffer_bytes_max => {
                let rate = session.upload_rate().map(|rate| {
                    rate.count(cx.now, bytes.len());
                    *rate
                });
                let mut trust = session.framing.trust();
                let (used, step) = session.read_request(cx.now, bytes, &self.http_limits, |head| {
                    let (limit, head_trust) = body_max(head);
                    trust = head_trust;
                    limit
                });
                session.framing.set_trust(trust);
                if let Some(rate) = rate {
                    self.excuse_later_uploads(cx.now, conn, rate, used);
                }
                Parsed::Http(used, step)
            }
            // The next request waits for the current response, or until the client has read earlier ones.
            Phase::Head { .. } | Phase::Body(_) | Phase::Asked | Phase::Listing(..) => {
                if !session.pauses.any() {
                    cx.out.emit(Effect::Pause { conn });
                }
                session.pauses.request = true;
                Parsed::End(0)
            }
        }
    }
}

impl Connections<'_> {
    #[inline]
    pub(crate) fn begin_read(&mut self, conn: ConnId, bytes: &[u8]) -> Begin {
        let Some(session) = self.state.sessions.get_mut(conn) else { return Begin::Unknown };
        self.metrics.increase(Counter::BytesIn, bytes.len() as u64);
        if self.state.intake.is_congested() && !overload::is_accepted_when_congested(session, bytes.len()) {
            self.refuse_input(conn);
            return Begin::Done;
        }
        self.state.reading = Some(conn);
        let cause = Cause::Received { was_waiting: session.is_waiting() };
        if session.held.is_empty() {
            return Begin::Direct(cause);
        }
        session.held.extend_from_slice(bytes);
        Begin::Held(cause, take_held(session))
    }

    /// Starts the read for [`TransportEvent::Readable`].
    pub(crate) fn begin_pipelined(&mut self, conn: ConnId) -> Option<(Cause, Vec<u8>)> {
        let session = self.state.sessions.get_mut(conn)?;
        self.state.reading = Some(conn);
        Some((Cause::Responded { was_paused: std::mem::take(&mut session.pauses.request) }, take_held(session)))
    }

    /// Starts the read for [`TransportEvent::RateAllows`]. `is_throttled`: the broker has paused the connection.
    pub(crate) fn begin_delayed(&mut self, conn: ConnId, is_throttled: bool) -> Option<(Cause, Vec<u8>)> {
        let held = self.with(conn, |this, session| {
            if let Phase::Client(client) = &mut session.phase {
                // Held input may decompress to a thousand times its size, so it stays held while the broker throttles the client.
                let is_blocked = client.inflates && this.cx.config.message_rate_max == 0 && is_throttled;
                client.resume = is_blocked.then(|| this.cx.now + BLOCKED_INTERVAL);
                if is_blocked {
                    return None;
                }
            }
            session.pauses.rate = false;
            this.state.reading = Some(conn);
            Some(take_held(session))
        });
        Some((Cause::RateAllows, held??))
    }

    /// Holds the bytes of a [`Begin::Direct`] that were not used.
    #[cold]
    pub(crate) fn hold(&mut self, conn: ConnId, rest: &[u8]) {
        if let Some(session) = self.state.sessions.get_mut(conn) {
            session.held.extend_from_slice(rest);
        }
    }

    /// Holds the bytes after `used` again, in the same memory.
    pub(crate) fn hold_again(&mut self, conn: ConnId, mut held: Vec<u8>, used: usize) {
        if let Some(session) = self.state.sessions.get_mut(conn).filter(|_| used < held.len()) {
            held.drain(..used);
            session.held = held;
        }
    }

    #[inline(always)]
    pub(crate) fn end_read(&mut self, conn: ConnId, cause: Cause) {
        self.state.reading = None;
        let Some(session) = self.state.sessions.get_mut(conn) else { return };
        match cause {
            Cause::Received { .. } if !session.has_input() => arm(&mut self.state.deadlines, session, self.cx.config),
            Cause::Received { was_waiting } => self.admit_input(conn, was_waiting),
            Cause::Responded { .. } | Cause::RateAllows => self.end_deferred_read(conn, cause),
        }
    }

    fn end_deferred_read(&mut self, conn: ConnId, cause: Cause) {
        self.with(conn, |this, session| {
            if cause != (Cause::Responded { was_paused: false }) {
                this.emit(TransportEvent::Resumable(conn));
            }
            if session.ended && matches!(session.phase, Phase::Head { .. } | Phase::Body(_)) {
                this.finish_session(session);
            }
            this.report_end_of_file(session);
        });
    }
}

/// How often a client with held, compressed input is checked for whether the broker still throttles it.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(2);

/// Takes a session's held input, unless it is paused.
fn take_held(session: &mut Session) -> Vec<u8> {
    if session.pauses.any() { Vec::new() } else { std::mem::take(&mut session.held) }
}
