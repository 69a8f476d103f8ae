//! HTTP/2 connections and their streams. The host does the framing. Each stream has its own `Session`, the state that the transport
//! keeps per connection, and serves one request.
//!
//! The connection has a session too. It is idle while it has no streams, so keep-alive treats it like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::http::request::Parts;

use super::session::{Phase, Role, Session, Step, UploadRate};
use super::{Connections, Translation, Transport};
use crate::auth::admission::MessageRate;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::client_memory::{Charge, Exhausted, Trust};
use crate::codec::http::{self, HttpFault, RequestHead};
use crate::effect::Effect;
use crate::settings::Config;
use crate::telemetry::metrics::Limit;

/// What a stream is charged until it has its response or becomes a client. No file descriptor limits the number of streams.
const STREAM_BYTES: usize = 2 << 10;
/// How many requests per second a connection may cancel. Each one has caused work, and frees a stream for the next.
const CANCELLATIONS_PER_SECOND_MAX: u64 = 1_000;
/// An upload that takes less time than this has not held up the other streams of its connection.
const QUICK_UPLOAD: Duration = Duration::from_millis(100);
/// How much of its body a stream may hold while it waits for earlier uploads without any progress. It is the first window.
const QUEUED_BYTES_MAX: usize = 64 << 10;

/// The limits that a host must announce and enforce on an HTTP/2 connection.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Http2Limits {
    /// The most concurrent streams.
    pub streams: u32,
    /// The receive window of each stream in bytes. A host may use other windows, if a connection never holds more input than this
    /// many bytes for each of `streams`, and paused streams cannot block the others.
    pub stream_window: u32,
    /// The largest header list in bytes, as HTTP/2 counts them.
    pub header_list: u32,
}

impl Http2Limits {
    pub(crate) fn of(config: &Config) -> Self {
        // The shard enforces the exact limit, and explains it in the response.
        let header_list = u32::try_from(2 * config.header_bytes_max).unwrap_or(u32::MAX);
        Http2Limits { streams: 128, stream_window: 64 << 10, header_list }
    }
}

/// What a host reports with [`Machine::http2`](crate::host::Machine::http2).
#[derive(Debug)]
#[non_exhaustive]
pub enum Http2Event<'a> {
    /// A connection has sent the HTTP/2 preface as its first bytes. None of its bytes may be passed to the shard.
    ///
    /// [`Effect::Finish`] now asks for a graceful shutdown. When the connection ends, the shard closes its streams.
    Connected {
        /// The socket.
        conn: ConnId,
    },
    /// The client has opened a stream, which all inputs and actions now treat as a socket.
    ///
    /// `Received` and `Send` carry the bodies, `Ended` and `Finish` are END_STREAM, `Close` resets the stream, and `Pause` withholds
    /// window updates. Report `Closed` after a reset, and once the response is complete. The response starts with its head in the
    /// syntax of HTTP/1.1, which is never split over two `Send`s. Its body is never chunked.
    Stream {
        /// The socket.
        conn: ConnId,
        /// An id that no socket or other stream has.
        stream: ConnId,
        /// The request.
        head: &'a Parts,
        /// Whether the stream is still open after the head.
        has_body: bool,
    },
    /// The host has rejected a connection's frames and is closing it. This is only logged.
    Violation {
        /// The socket.
        conn: ConnId,
        /// What was wrong.
        why: String,
    },
}

#[derive(Debug)]
struct Connection {
    streams: BTreeSet<ConnId>,
    cancellations: MessageRate,
    /// The bytes that the client had acknowledged when the connection was last found idle.
    acknowledged: u64,
}

#[derive(Debug)]
struct Stream {
    connection: ConnId,
    charge: Charge,
}

#[derive(Debug, Default)]
pub(super) struct Http2 {
    connections: BoxedMap<ConnId, Connection>,
    streams: BTreeMap<ConnId, Stream>,
}

impl Http2 {
    pub(super) fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// Returns how many bytes a connection's client has acknowledged since the last call.
    pub(super) fn record_acknowledged(&mut self, conn: ConnId, bytes: u64) -> u64 {
        let Some(connection) = self.connections.get_mut(&conn) else { return 0 };
        bytes.saturating_sub(std::mem::replace(&mut connection.acknowledged, bytes))
    }

    /// Releases the memory charge of a stream that has become a client, because the limits on clients apply to it from now on.
    pub(super) fn release_charge(&mut self, stream: ConnId) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.charge.resize(0);
        }
    }
}

impl Transport {
    /// The connection that carries a stream, or else `conn` itself.
    #[inline]
    pub(crate) fn socket_of(&self, conn: ConnId) -> ConnId {
        self.http2.streams.get(&conn).map_or(conn, |stream| stream.connection)
    }

    pub(crate) fn is_http2_stream(&self, conn: ConnId) -> bool {
        self.http2.streams.contains_key(&conn)
    }

    /// A client may open many streams and send their bodies one after another, so the progress of an upload also counts for the
    /// later ones on its connection. It does not count for earlier ones, or a busy connection could keep a stalled stream forever.
    /// Streams that hold more than `QUEUED_BYTES_MAX` share the new `bytes`, so they need the same total rate as on separate connections.
    pub(super) fn excuse_later_uploads(&mut self, now: Time, stream: ConnId, rate: UploadRate, bytes: usize) {
        if now.since(rate.started) < QUICK_UPLOAD {
            return;
        }
        let Some(connection) = self.http2.connections.get(&self.socket_of(stream)) else { return };
        let others = || connection.streams.iter().copied().filter(|other| *other != stream);
        let is_large = |session: &Session| session.uploaded_bytes() > QUEUED_BYTES_MAX;
        let large = others().filter_map(|other| self.sessions.get(other)).filter(|other| is_large(other)).count();
        for other in others() {
            let Some(other) = self.sessions.get_mut(other) else { continue };
            let is_large = is_large(other);
            match other.upload_rate().filter(|other| other.started >= rate.started) {
                Some(other) if is_large => other.count(now, bytes / large.max(1)),
                Some(other) => other.kept_until = other.kept_until.max(rate.kept_until),
                None => {}
            }
        }
    }
}

impl Connections<'_> {
    pub(crate) fn start_http2(&mut self, conn: ConnId) {
        self.with(conn, |this, session| {
            // The handshake may have timed out already.
            if !matches!(session.phase, Phase::Head { .. }) {
                return;
            }
            session.role = Role::Http2Connection;
            session.on_response(this.cx.now);
            let connection =
                Connection { streams: BTreeSet::new(), cancellations: MessageRate::new(), acknowledged: 0 };
            this.state.http2.connections.insert(conn, connection);
        });
    }

    /// Adds a stream, and returns its head unless it has been refused. Call [`Connections::begin_stream_request`] next.
    pub(crate) fn open_stream(
        &mut self,
        conn: ConnId,
        stream: ConnId,
        head: &Parts,
        has_body: bool,
        translation: Option<Translation>,
    ) -> Option<Result<RequestHead, HttpFault>> {
        let Transport { sessions, http2, seconds, .. } = &mut *self.state;
        let (Some(parent), Some(connection)) = (sessions.get_mut(conn), http2.connections.get_mut(&conn)) else {
            self.cx.out.emit(Effect::Close { conn: stream });
            return None;
        };
        parent.phase = Phase::Asked;
        if parent.is_overflow {
            self.cx.out.emit(Effect::Finish { conn });
        }
        let mut session = Box::new(Session::new(self.cx.now, stream, parent.from));
        session.phase = Phase::Asked;
        session.role = Role::Http2Stream { is_request_complete: !has_body };
        session.is_overflow = parent.is_overflow;
        session.connected = *seconds;
        let mut charge = self.cx.env.memory.empty_charge();
        let is_charged = charge.try_grow(STREAM_BYTES).is_ok();
        connection.streams.insert(stream);
        http2.streams.insert(stream, Stream { connection: conn, charge });
        if let Some(translation) = translation {
            self.state.response_options.set_translation(stream, translation);
        }
        if !is_charged {
            self.cx.limit_reached(self.metrics, Limit::ClientMemory);
            self.interrupt(&mut session, Exhausted.into());
        }
        self.put_back(session);
        is_charged.then(|| http::http2::read_head(head, has_body, &self.state.http_limits))
    }

    pub(crate) fn begin_stream_request(
        &mut self,
        stream: ConnId,
        head: RequestHead,
        (body_max, trust): (usize, Trust),
    ) -> Step<RequestHead> {
        self.state.set_trust(stream, trust);
        let step = self
            .with(stream, |this, session| session.on_stream_head(this.cx.now, head, &this.state.http_limits, body_max));
        step.unwrap_or(Step::More)
    }

    /// The client has ended its side of a stream. That completes a request body, and does not mean that the client is gone.
    pub(crate) fn end_stream_request(&mut self, stream: ConnId) -> Step<RequestHead> {
        let step = self.with(stream, |this, session| {
            session.role = Role::Http2Stream { is_request_complete: true };
            this.report_end_of_file(session);
            session.end_body()
        });
        step.unwrap_or(Step::More)
    }

    /// Tells the client of an HTTP/2 connection to open no further streams.
    pub(crate) fn drain_http2(&mut self, conn: ConnId) {
        match self.state.http2.connections.get(&conn) {
            // The client may still be reading a response, and acknowledges its frames. On a closed socket that would cause a reset,
            // which drops the rest of the response.
            Some(connection) if connection.streams.is_empty() => self.finish(conn),
            Some(_) => self.cx.out.emit(Effect::Finish { conn }),
            None => {}
        }
    }

    /// If `conn` is an HTTP/2 stream, makes its client use a new connection for further requests.
    pub(crate) fn refuse_streams_beside(&mut self, conn: ConnId) {
        if let Some(stream) = self.state.http2.streams.get(&conn) {
            self.drain_http2(stream.connection);
        }
    }

    /// The session of a connection or a stream has been removed. `is_by_client`: the shard did not close it.
    #[cold]
    pub(super) fn forget_http2(&mut self, session: &Session, is_by_client: bool) {
        let http2 = &mut self.state.http2;
        if let Some(connection) = http2.connections.remove(&session.conn) {
            for stream in connection.streams {
                self.abort(stream);
            }
            return;
        }
        let Some(Stream { connection: conn, .. }) = http2.streams.remove(&session.conn) else { return };
        let Some(connection) = http2.connections.get_mut(&conn) else { return };
        connection.streams.remove(&session.conn);
        let now = self.cx.now;
        if is_by_client && !matches!(session.phase, Phase::Discarding(_)) {
            if connection.cancellations.wait(now, CANCELLATIONS_PER_SECOND_MAX).is_some() {
                return self.drop_connection(conn, "rate-limit", "too many HTTP/2 streams were reset");
            }
            connection.cancellations.count(now, CANCELLATIONS_PER_SECOND_MAX);
        }
        if connection.streams.is_empty() {
            self.with(conn, |_, parent| {
                parent.start_read_timer(now);
                parent.on_response(now);
            });
            if self.cx.is_draining() {
                self.drain_http2(conn);
            }
        }
    }
}
