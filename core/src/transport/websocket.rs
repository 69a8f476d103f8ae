//! Reads WebSocket messages within the size and rate limits, and performs the closing handshake.

use bytes::BytesMut;

use super::session::{Client, Closing, InputState, Phase, Session};
use super::{Connections, Transport};
use crate::auth::tokens::Only;
use crate::base::allowance::next_iteration;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::router::Sender;
use crate::codec::deflate::Inflate;
use crate::codec::frame::{CloseCode, Fault, OpCode};
use crate::codec::message::{Found, Kind};
use crate::codec::payload::Payload;
use crate::codec::{frame, message, sockjs};
use crate::effect::Effect;
use crate::settings::Config;
use crate::telemetry::metrics::{Counter, Limit};

/// Bytes that one read may decompress to. The rest of the read waits for the next iteration.
const INFLATED_PER_READ: usize = 256 << 10;
/// The code that stands for a close frame without one (RFC 6455 section 7.1.5). It is never sent.
const NO_STATUS: CloseCode = CloseCode(1005);

/// The bytes of one read.
pub(crate) struct Incoming<'b> {
    input: message::Input<'b>,
    length: usize,
    inflated: usize,
}

impl<'b> Incoming<'b> {
    #[inline]
    pub(crate) fn new(bytes: &'b mut [u8]) -> Self {
        Incoming { length: bytes.len(), input: message::Input::new(bytes), inflated: 0 }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    #[inline]
    pub(crate) fn length(&self) -> usize {
        self.length
    }

    /// The number of bytes that have been consumed.
    #[inline]
    pub(crate) fn used(&self) -> usize {
        self.length - self.input.len()
    }
}

/// Why a [`MessageReader`] has no message.
pub(crate) enum Interrupt {
    /// The input is used up, or the client has to wait.
    End,
    /// A control frame, which `Connections::send_pong` handles. Reading continues afterwards.
    Ping(Vec<u8>),
    Close(Option<CloseCode>),
    Fault(Fault),
}

/// A message and its publisher.
pub(crate) struct Message<'m> {
    pub(crate) sender: &'m Sender,
    pub(crate) only: Option<Only>,
    pub(crate) kind: Kind,
    pub(crate) payload: Payload<'m>,
}

/// Reads the messages of one client.
pub(crate) struct MessageReader<'t> {
    client: &'t mut Client,
    charge: &'t mut InputState,
    inflate: &'t mut Inflate,
    limits: message::Limits,
    rate: u64,
}

fn limits(config: &Config) -> message::Limits {
    message::Limits { message_bytes_max: config.message_bytes_max as u64 }
}

impl MessageReader<'_> {
    /// Raises the size limit to that of a JSON document with a message in it.
    pub(crate) fn for_documents(mut self) -> Self {
        let limit = usize::try_from(self.limits.message_bytes_max).unwrap_or(usize::MAX);
        self.limits.message_bytes_max = message::document_bytes_max(limit) as u64;
        self
    }

    /// Raises the size limit to that of a SockJS frame.
    pub(crate) fn for_sockjs(mut self) -> Self {
        let limit = usize::try_from(self.limits.message_bytes_max).unwrap_or(usize::MAX);
        self.limits.message_bytes_max = sockjs::frame_bytes_max(limit) as u64;
        self
    }

    /// Passes the next message to `handle`.
    #[inline(always)]
    pub(crate) fn next<T>(
        &mut self,
        now: Time,
        incoming: &mut Incoming,
        handle: impl FnOnce(Message) -> T,
    ) -> Result<T, Interrupt> {
        let client = &mut *self.client;
        loop {
            client.hear(now);
            let is_inflated = incoming.inflated >= INFLATED_PER_READ && !incoming.is_empty();
            if let Some(resume) = client.rate.wait(now, self.rate).or_else(|| is_inflated.then(|| next_iteration(now)))
            {
                client.resume = Some(resume);
                return Err(Interrupt::End);
            }
            match client.reader.read(&mut incoming.input, &self.limits, client.inflates.then_some(&mut *self.inflate)) {
                Ok(None) => return Err(Interrupt::End),
                Ok(Some(Found::Message(kind, payload))) => {
                    client.rate.count(now, self.rate);
                    self.charge.complete();
                    incoming.inflated += if client.inflates { payload.len() } else { 0 };
                    return Ok(handle(Message { sender: &client.sender, only: client.only, kind, payload }));
                }
                Ok(Some(Found::Ping(payload))) => return Err(Interrupt::Ping(payload.to_vec())),
                Ok(Some(Found::Pong(_))) => {}
                Ok(Some(Found::Close(code, _))) => return Err(Interrupt::Close(code)),
                Err(fault) => return Err(Interrupt::Fault(fault)),
            }
        }
    }

    /// Whether there is no message rate limit, so that [`MessageReader::next_plain`] may be used.
    #[inline]
    pub(crate) fn is_unlimited(&self) -> bool {
        self.rate == 0
    }

    /// The shortcut for bursts: the next message if it is one uncompressed frame of at most `bytes_max`.
    #[inline(always)]
    pub(crate) fn next_plain<'b>(&self, incoming: &mut Incoming<'b>, bytes_max: usize) -> Option<(Kind, &'b [u8])> {
        let limits = message::Limits { message_bytes_max: self.limits.message_bytes_max.min(bytes_max as u64) };
        self.client.reader.next_plain(&mut incoming.input, &limits)
    }

    /// Delays the rest of the input.
    pub(crate) fn wait_until(&mut self, resume: Time) {
        self.client.resume = Some(resume);
    }
}

impl Transport {
    /// Returns `None` unless the connection is an open WebSocket.
    #[inline]
    pub(crate) fn reader(&mut self, config: &Config, conn: ConnId) -> Option<MessageReader<'_>> {
        let Session { phase: Phase::Client(client), input, .. } = self.sessions.get_mut(conn)? else { return None };
        Some(MessageReader {
            client,
            charge: input,
            inflate: &mut self.inflate,
            limits: limits(config),
            rate: config.message_rate_max,
        })
    }

    /// See [`Machine::missing`](crate::host::Machine::missing).
    pub(crate) fn missing(&self, config: &Config, conn: ConnId) -> usize {
        let client = self.sessions.get(conn).and_then(Session::client);
        client.map_or(0, |client| client.reader.missing_beyond(config.read_buffer_bytes))
    }
}

impl Connections<'_> {
    pub(crate) fn send_pong(&mut self, conn: ConnId, payload: &[u8]) {
        let mut bytes = BytesMut::new();
        frame::encode(&mut bytes, OpCode::Pong, payload);
        self.send(conn, bytes.freeze());
    }

    /// Pauses a client whose read has left input unused, until [`TransportEvent::RateAllows`].
    pub(crate) fn pause_for_rate(&mut self, conn: ConnId, incoming: &Incoming) {
        let Some(session) = self.state.sessions.get_mut(conn) else { return };
        let is_limited = self.cx.config.message_rate_max > 0 && incoming.inflated < INFLATED_PER_READ;
        self.metrics.increase(Counter::RateLimited, u64::from(is_limited));
        if !session.pauses.any() {
            self.cx.out.emit(Effect::Pause { conn });
        }
        session.pauses.rate = true;
    }

    /// Returns the code and the reason with which an interrupted client must be closed, if it must.
    pub(crate) fn close_cause(&mut self, interrupt: &Interrupt) -> Option<(CloseCode, &'static str)> {
        match interrupt {
            Interrupt::End | Interrupt::Ping(_) => None,
            // The same code goes back (RFC 6455 section 5.5.1).
            Interrupt::Close(code) => Some((code.unwrap_or(NO_STATUS), "")),
            Interrupt::Fault(fault) => {
                if fault.code == CloseCode::TOO_BIG {
                    self.cx.limit_reached(self.metrics, Limit::MessageSize);
                }
                Some((fault.code, fault.reason))
            }
        }
    }

    /// Drops what is queued for a WebSocket after the frame that is being written.
    pub(crate) fn truncate(&mut self, conn: ConnId) {
        if self
            .state
            .sessions
            .get(conn)
            .is_some_and(|session| matches!(session.phase, Phase::Client(_)) && !session.framing.is_raw())
        {
            self.cx.out.emit(Effect::Truncate { conn });
        }
    }

    /// Sends a close frame and waits for the client's close frame. With `is_reply`, that frame has already arrived.
    pub(crate) fn close_websocket(&mut self, conn: ConnId, code: CloseCode, reason: &str, is_reply: bool) {
        self.with(conn, |this, session| {
            let Phase::Client(client) = &mut session.phase else { return };
            let reader = std::mem::replace(&mut client.reader, message::Reader::new());
            let inflates = client.inflates;
            let until = this.close_deadline(code);
            session.phase = Phase::Closing(Box::new(Closing { until, reader, inflates, has_peer_closed: is_reply }));
            let mut bytes = BytesMut::new();
            match code {
                NO_STATUS => frame::encode(&mut bytes, OpCode::Close, &[]),
                _ => frame::encode_close(&mut bytes, code, reason),
            }
            this.send_on(session, bytes.freeze());
            let mut held = std::mem::take(&mut session.held);
            read_closing(session, &mut this.state.inflate, this.cx.config, &mut held);
            session.pauses = Default::default();
            session.is_steady = false;
            session.input.complete();
            this.cx.out.emit(Effect::Resume { conn });
            this.cx.out.emit(Effect::Finish { conn });
        });
    }
}

/// Discards what a client still sends, and looks for its close frame.
pub(super) fn read_closing(session: &mut Session, inflate: &mut Inflate, config: &Config, bytes: &mut [u8]) {
    let Phase::Closing(closing) = &mut session.phase else { return };
    let mut input = message::Input::new(bytes);
    loop {
        match closing.reader.read(&mut input, &limits(config), closing.inflates.then_some(&mut *inflate)) {
            Ok(Some(Found::Close(..))) => closing.has_peer_closed = true,
            Ok(Some(Found::Message(..) | Found::Ping(_) | Found::Pong(_))) => {}
            // After a fault the frame boundaries are unknown, so only the end of the connection is awaited.
            Ok(None) | Err(_) => return closing.reader.discard_payload(),
        }
    }
}
