//! The transport layer: connections, framing, deadlines, unsent bytes and pauses. It never calls the broker.
//!
//! Adapters act on a connection by its id, through [`Connections`]. A call about a connection that has closed does nothing. What
//! the transport needs from the layers above comes back as a [`TransportEvent`].
//!
//! A *session* is the state of one connection or HTTP/2 stream. It becomes a *client* when its request is accepted as a WebSocket, a
//! streaming response or a raw byte stream. An *adapter* implements one client protocol.

mod acknowledgements;
mod deadlines;
pub(crate) mod emulated;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod input;
mod intake;
mod outflow;
pub(crate) mod overload;
pub(crate) mod raw;
mod response_options;
pub(crate) mod session;
mod table;
pub(crate) mod websocket;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::api::Cors;
use crate::api::problem::Problem;
use crate::auth::tokens::Only;
use crate::base::id::ConnId;
use crate::base::timers::Timers;
use crate::broker::bus::interface::AdapterId;
use crate::broker::router::Sender;
use crate::client_memory::{ClientMemory, Trust};
use crate::codec::deflate::Inflate;
use crate::codec::frame::CloseCode;
use crate::codec::http;
use crate::codec::http::Date;
use crate::context::Cx;
use crate::effect::Effect;
use crate::model::channel::SEND_BUFFER_MIN;
use crate::peer_message::RoomFor;
use crate::settings::Config;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Gauge, Metrics};
use emulated::Emulated;
use http2::Http2;
use intake::Intake;
pub(crate) use intake::SMALL_MESSAGE;
use overload::Overload;
use response_options::ResponseOptions;
pub(crate) use response_options::Translation;
use session::{Client, Framing, InputState, Phase, Role, Session};
use table::Sessions;

/// A client on a WebSocket or a streaming response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientInfo {
    pub(crate) adapter: AdapterId,
    pub(crate) sender: Sender,
    /// The IP address under which the client is counted for limits.
    pub(crate) from: IpAddr,
}

#[derive(Debug)]
pub(crate) enum TransportEvent {
    /// A response is complete, and pipelined input may be parsed.
    Readable(ConnId),
    /// A client's pause for its message rate has ended.
    RateAllows(ConnId),
    /// The transport no longer needs the connection to be paused.
    Resumable(ConnId),
    /// A write was tried for a client that is catching up, or that may have too much unsent.
    ClientFlushed { sender: Sender, unsent: usize },
    /// A streamed list has room for its next chunk.
    ListWritable(ConnId),
    /// The client's adapter must close it.
    Close(ConnId, CloseCode, &'static str),
    /// The client reads too slowly, so its adapter must close it.
    TooSlow(ConnId),
    /// The transport has responded to an incomplete request with this error.
    Refused(ConnId, Box<Problem>),
    /// The transport has closed a connection from this address without a response: the reason, and a description.
    Dropped(IpAddr, &'static str, Cow<'static, str>),
    /// A connection was refused because file descriptors are running out.
    OutOfFiles(RoomFor),
    /// The connection is gone, with its client if that was not closed before.
    Closed(ConnId, Option<ClientInfo>),
}

/// What an operator sees of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionState {
    pub(crate) is_stream: bool,
    /// In seconds since 1970.
    pub(crate) connected: u32,
    pub(crate) unsent: usize,
}

/// The connections of one shard.
pub(crate) struct Transport {
    sessions: Sessions,
    deadlines: Timers<ConnId>,
    intake: Intake,
    overload: Overload,
    http2: Http2,
    emulated: Emulated,
    response_options: ResponseOptions,
    inflate: Inflate,
    http_limits: http::Limits,
    /// A client with at most this many unsent bytes is within the send buffer of every channel.
    steady_unsent_max: usize,
    /// The `Date` of responses.
    date: Date,
    /// The time of `date`, in seconds since 1970.
    seconds: u32,
    /// The connection whose input is being handled. Its deadline is armed when that ends.
    reading: Option<ConnId>,
    events: VecDeque<TransportEvent>,
}

impl Transport {
    pub(crate) fn new(config: &Config, memory: &ClientMemory) -> Self {
        Transport {
            sessions: Sessions::default(),
            deadlines: Timers::new(),
            intake: Intake::new(memory.clone(), config.message_bytes_max),
            overload: Overload::default(),
            http2: Http2::default(),
            emulated: Emulated::default(),
            response_options: ResponseOptions::default(),
            inflate: Inflate::new(),
            http_limits: http::Limits {
                header_bytes_max: config.header_bytes_max,
                body_bytes_max: config.body_bytes_max,
            },
            steady_unsent_max: config.send_buffer_bytes_max.min(SEND_BUFFER_MIN),
            date: Date::UNKNOWN,
            seconds: 0,
            reading: None,
            events: VecDeque::new(),
        }
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.events.is_empty()
    }

    pub(crate) fn next_event(&mut self) -> Option<TransportEvent> {
        self.events.pop_front()
    }

    pub(crate) fn set_clock(&mut self, since_epoch: Duration) {
        self.date = Date::at(since_epoch);
        self.seconds = u32::try_from(since_epoch.as_secs()).unwrap_or(u32::MAX);
    }

    pub(crate) fn date(&self) -> Date {
        self.date
    }

    pub(crate) fn response_options(&mut self) -> &mut ResponseOptions {
        &mut self.response_options
    }

    pub(crate) fn http_limits(&self) -> &http::Limits {
        &self.http_limits
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub(crate) fn contains(&self, conn: ConnId) -> bool {
        self.sessions.get(conn).is_some()
    }

    pub(crate) fn all(&self) -> Vec<ConnId> {
        self.first(usize::MAX)
    }

    /// Returns up to `limit` connections.
    pub(crate) fn first(&self, limit: usize) -> Vec<ConnId> {
        self.sessions.iter().map(|session| session.conn).take(limit).collect()
    }

    pub(crate) fn client(&self, conn: ConnId) -> Option<ClientInfo> {
        client_of(self.sessions.get(conn)?)
    }

    /// Whether a connection is open, and the transport has no reason to pause it.
    pub(crate) fn is_ready_for_input(&self, conn: ConnId) -> bool {
        self.sessions.get(conn).is_some_and(|session| !session.has_pause_cause())
    }

    /// Counts the clients, by visiting every connection.
    pub(crate) fn client_count(&self) -> usize {
        self.sessions.iter().filter(|session| session.client().is_some()).count()
    }

    /// The first slot of the table of connections from `index` on: its index and its client. Returns `None` after the last.
    pub(crate) fn client_at(&self, index: usize) -> Option<(usize, Option<ClientInfo>)> {
        self.sessions.at(index).map(|(index, session)| (index, session.and_then(client_of)))
    }

    /// Like [`Transport::client_at`], for any connection.
    pub(crate) fn connection_at(&self, index: usize) -> Option<(usize, Option<ConnId>)> {
        self.sessions.at(index).map(|(index, session)| (index, session.map(|session| session.conn)))
    }

    pub(crate) fn connection_state(&self, conn: ConnId) -> Option<ConnectionState> {
        let Session { ref phase, connected, unsent, .. } = *self.sessions.get(conn)?;
        Some(ConnectionState { is_stream: matches!(phase, Phase::Stream(_)), connected, unsent })
    }

    /// The client's restriction, such as receive-only, if it lacks full access to its channel.
    pub(crate) fn restriction(&self, conn: ConnId) -> Option<Only> {
        self.sessions.get(conn)?.client()?.only
    }

    pub(crate) fn restrict(&mut self, conn: ConnId, only: Option<Only>) {
        if let Some(Phase::Client(client)) = self.sessions.get_mut(conn).map(|session| &mut session.phase) {
            client.only = only;
        }
    }

    /// The address of the other end.
    pub(crate) fn peer_address(&self, conn: ConnId) -> Option<IpAddr> {
        self.sessions.get(conn).map(|session| session.from)
    }

    /// Whether the other end has closed its sending side.
    pub(crate) fn has_ended(&self, conn: ConnId) -> bool {
        self.sessions.get(conn).is_some_and(|session| session.ended)
    }

    /// Sets whether a client's writes need no attention while it stays within its send buffer.
    pub(crate) fn set_steady(&mut self, conn: ConnId, is_steady: bool) {
        if let Some(session) = self.sessions.get_mut(conn).filter(|session| session.client().is_some()) {
            session.is_steady = is_steady;
        }
    }

    /// Sets whether a connection has verified credentials, which gives its next messages priority when memory is short.
    pub(crate) fn set_trust(&mut self, conn: ConnId, trust: Trust) {
        if let Some(session) = self.sessions.get_mut(conn) {
            session.framing.set_trust(trust);
        }
    }

    /// The shortcut for `Input::Flushed`, which follows every delivery. Returns false if the general path must handle it.
    #[inline(always)]
    pub(crate) fn flushed_steadily(&mut self, conn: ConnId, unsent: usize) -> bool {
        let session =
            self.sessions.get_hosted(conn).filter(|session| session.is_steady && unsent <= self.steady_unsent_max);
        session.map(|session| session.unsent = unsent).is_some()
    }
}

/// Whether a drain can close a connection without losing output. For HTTP/2, see [`Connections::drain_http2`].
fn may_close_at_once(session: &Session) -> bool {
    session.is_idle() && session.role != Role::Http2Connection
}

fn client_of(session: &Session) -> Option<ClientInfo> {
    session.client().map(|client| ClientInfo { adapter: session.adapter, sender: client.sender, from: session.from })
}

/// The transport with the context of one input.
pub(crate) struct Connections<'a> {
    state: &'a mut Transport,
    cx: Cx<'a>,
    metrics: &'a mut Metrics,
}

impl<'a> Connections<'a> {
    #[inline]
    pub(crate) fn new(state: &'a mut Transport, cx: Cx<'a>, metrics: &'a mut Metrics) -> Self {
        Connections { state, cx, metrics }
    }

    fn emit(&mut self, event: TransportEvent) {
        self.state.events.push_back(event);
    }

    /// Changes a session, and updates its deadline and its memory charge.
    fn with<T>(&mut self, conn: ConnId, change: impl FnOnce(&mut Self, &mut Session) -> T) -> Option<T> {
        let mut session = self.state.sessions.take(conn)?;
        let result = change(self, &mut session);
        self.put_back(session);
        Some(result)
    }

    fn put_back(&mut self, mut session: Box<Session>) {
        if self.state.reading != Some(session.conn) {
            if session.input != InputState::Untracked {
                self.state.intake.update(self.cx.now, &mut session);
            }
            arm(&mut self.state.deadlines, &mut session, self.cx.config);
        }
        self.state.sessions.put(session);
    }

    pub(crate) fn opened(&mut self, conn: ConnId, from: IpAddr) {
        self.metrics.increase(Counter::ConnectionsAccepted, 1);
        if self.cx.is_draining() {
            self.emit(TransportEvent::Dropped(from, "shutting-down", "the node is shutting down".into()));
            return self.cx.out.emit(Effect::Close { conn });
        }
        let mut session = Box::new(Session::new(self.cx.now, conn, from));
        session.connected = self.state.seconds;
        self.put_back(session);
        self.count_sockets();
    }

    fn count_sockets(&mut self) {
        let sockets =
            self.state.sessions.len().saturating_sub(self.state.http2.stream_count() + self.state.emulated.len());
        self.metrics.set_gauge(Gauge::Connections, sockets as u64);
    }

    /// Handles `Input::Flushed`. Like `ended`, `closed` and `broken`, returns false if the transport does not own the connection.
    pub(crate) fn flushed(&mut self, conn: ConnId, unsent: usize) -> bool {
        let Some(mut session) = self.state.sessions.take(conn) else { return false };
        if session.role == Role::Http2Connection {
            // The host has queued these bytes itself.
            session.start_read_timer(self.cx.now);
        }
        session.on_flushed(self.cx.now, unsent, self.cx.config);
        // Its last response may have been in progress when the drain began.
        if session.is_over() || self.cx.is_draining() && may_close_at_once(&session) {
            self.remove(&mut session, true);
            return true;
        }
        match &mut session.phase {
            Phase::Client(client) | Phase::Stream(client) => {
                self.emit(TransportEvent::ClientFlushed { sender: client.sender, unsent })
            }
            Phase::Listing(..) => self.emit(TransportEvent::ListWritable(conn)),
            Phase::Head { .. } | Phase::Body(_) if session.pauses.request && unsent == 0 => {
                self.emit(TransportEvent::Readable(conn))
            }
            // The host tries a write after each input, so this client is still reading. `WRS_DRAIN_TIMEOUT` limits the wait.
            Phase::Discarding(Some(until)) if session.role == Role::Http2Connection && self.cx.is_draining() => {
                *until = self.cx.now + self.cx.config.discard_timeout
            }
            Phase::Discarding(until) if unsent == 0 => {
                _ = until.get_or_insert(self.cx.now + self.cx.config.discard_timeout)
            }
            _ => {}
        }
        self.put_back(session);
        true
    }

    /// Handles `Input::Ended`. `is_polling`: its request waits for messages, which would be lost if the client is gone.
    pub(crate) fn ended(&mut self, conn: ConnId, is_polling: bool) -> bool {
        let Some(mut session) = self.state.sessions.take(conn) else { return false };
        session.ended = true;
        let stays = match session.phase {
            _ if session.role == Role::Http2Connection => false,
            Phase::Asked => !is_polling,
            Phase::Listing(..) => true,
            Phase::Client(_) if session.framing.is_raw() => {
                self.report_end_of_file(&session);
                true
            }
            Phase::Head { .. } | Phase::Body(_) if session.unsent > 0 => {
                self.finish_session(&mut session);
                true
            }
            // The last response, or the close frame, is still unsent.
            Phase::Discarding(_) | Phase::Closing(_) => session.unsent > 0,
            Phase::Head { .. } | Phase::Body(_) | Phase::Client(_) | Phase::Stream(_) => false,
        };
        if stays {
            self.put_back(session)
        } else {
            self.remove(&mut session, true)
        }
        true
    }

    pub(crate) fn closed(&mut self, conn: ConnId) -> bool {
        self.state.sessions.take(conn).map(|mut session| self.remove(&mut session, false)).is_some()
    }

    pub(crate) fn broken(&mut self, conn: ConnId, why: &str) -> bool {
        if let Some(from) = self.state.peer_address(conn) {
            self.metrics.increase(Counter::TlsFaults, 1);
            self.cx.report(Event::TlsFault { from, why: why.to_owned() });
            self.emit(TransportEvent::Dropped(from, "tls-error", why.to_owned().into()));
        }
        self.closed(conn)
    }

    /// Closes a connection at once and drops what is unsent.
    pub(crate) fn abort(&mut self, conn: ConnId) {
        if let Some(mut session) = self.state.sessions.take(conn) {
            self.remove(&mut session, true);
        }
    }

    /// Like [`Connections::abort`], and reports why.
    fn drop_connection(&mut self, conn: ConnId, reason: &'static str, detail: &'static str) {
        if let Some(from) = self.state.peer_address(conn) {
            self.emit(TransportEvent::Dropped(from, reason, detail.into()));
        }
        self.abort(conn);
    }

    /// Closes an HTTP/1.1 connection that is between two requests. Returns whether it was.
    pub(crate) fn close_if_idle(&mut self, conn: ConnId) -> bool {
        self.state.sessions.get(conn).is_some_and(may_close_at_once).then(|| self.abort(conn)).is_some()
    }

    /// Forgets a session that was taken from the table. `close`: its socket is still open.
    fn remove(&mut self, session: &mut Session, close: bool) {
        let conn = session.conn;
        if session.input != InputState::Untracked {
            self.state.intake.remove(conn);
        }
        self.state.deadlines.set(&mut session.timer, conn, None);
        self.state.response_options.remove(conn);
        self.emit(TransportEvent::Closed(conn, client_of(session)));
        if close {
            self.cx.out.emit(Effect::Close { conn });
        }
        match session.role {
            Role::Socket => {}
            Role::Emulated => self.state.emulated.release(conn),
            Role::Http2Connection | Role::Http2Stream { .. } => self.forget_http2(session, !close),
        }
        self.count_sockets();
    }

    pub(crate) fn send(&mut self, conn: ConnId, bytes: Bytes) {
        if let Some(session) = self.state.sessions.get_mut(conn) {
            session.unsent += bytes.len();
            self.metrics.increase(Counter::BytesOut, bytes.len() as u64);
            self.cx.out.emit(Effect::Send { conn, bytes });
        }
    }

    fn send_on(&mut self, session: &mut Session, bytes: Bytes) {
        session.unsent += bytes.len();
        self.metrics.increase(Counter::BytesOut, bytes.len() as u64);
        self.cx.out.emit(Effect::Send { conn: session.conn, bytes });
    }

    /// Ends the sending side after what is queued. Further input is discarded for a while, so that the last response arrives.
    pub(crate) fn finish(&mut self, conn: ConnId) {
        self.with(conn, Self::finish_session);
    }

    fn finish_session(&mut self, session: &mut Session) {
        self.cx.out.emit(Effect::Finish { conn: session.conn });
        // A subscriber's read rate was not measured, so the time for its last bytes starts now.
        if session.client().is_some() {
            session.read_rate.restart(self.cx.now);
        }
        session.phase = Phase::Discarding((session.unsent == 0).then(|| self.cx.now + self.cx.config.discard_timeout));
        session.held = Vec::new();
        session.is_steady = false;
        let was_paused = session.is_waiting() | std::mem::take(&mut session.pauses).any();
        session.input.complete();
        if was_paused {
            self.emit(TransportEvent::Resumable(session.conn));
        }
    }

    /// Reads a connection again, unless the transport has a reason not to. The caller has checked that the broker has none.
    pub(crate) fn resume(&mut self, conn: ConnId) {
        if self.state.sessions.get(conn).is_some_and(|session| !session.has_pause_cause()) {
            self.cx.out.emit(Effect::Resume { conn });
        }
    }

    /// Turns a connection whose request has been accepted into a WebSocket or a streaming response.
    pub(crate) fn start_client(&mut self, conn: ConnId, info: ClientInfo, options: ClientOptions) {
        self.with(conn, |this, session| {
            let mut client = Box::new(Client::new(this.cx.now, info.sender, options.inflates));
            client.only = options.only;
            client.beats = options.heartbeat_events;
            session.adapter = info.adapter;
            session.from = info.from;
            session.is_steady = true;
            session.framing =
                if options.sends_sockjs { Framing::SOCKJS } else { Framing::new(false, options.sends_documents) };
            session.framing.set_trust(Trust::of(!options.is_anonymous && options.only != Some(Only::Receives)));
            if options.is_stream {
                this.state.http2.release_charge(conn);
                session.heartbeat_seconds = this.state.response_options.timing(conn).heartbeat_seconds;
            }
            this.metrics.count_response(if options.is_stream { 200 } else { 101 });
            session.phase = if options.is_stream { Phase::Stream(client) } else { Phase::Client(client) };
            session.cors = Cors::Silent;
            session.connected = this.state.seconds;
            this.continue_input(session);
        });
    }

    /// Schedules the input that has waited for the response to the current request.
    fn continue_input(&mut self, session: &Session) {
        if self.state.reading != Some(session.conn)
            && (!session.held.is_empty() || session.pauses.request || session.is_at_end_of_file())
        {
            self.emit(TransportEvent::Readable(session.conn));
        }
    }
}

/// How a client's connection behaves.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ClientOptions {
    /// Whether it is a streaming response, whose input is discarded.
    pub(crate) is_stream: bool,
    /// Whether its messages may be compressed.
    pub(crate) inflates: bool,
    /// Whether it reads its input with [`MessageReader::for_documents`](websocket::MessageReader::for_documents).
    pub(crate) sends_documents: bool,
    /// Whether it reads its input with [`MessageReader::for_sockjs`](websocket::MessageReader::for_sockjs).
    pub(crate) sends_sockjs: bool,
    /// Whether scripts can see its heartbeats: an event stream has events instead of comments, and a tagged WebSocket a message.
    pub(crate) heartbeat_events: bool,
    pub(crate) only: Option<Only>,
    /// Whether it has presented no credentials so far. See [`Transport::set_trust`].
    pub(crate) is_anonymous: bool,
}

/// Sets a session's timer if its deadline is now earlier. A later deadline is noticed when the old timer fires, so frequent activity
/// moves no timer.
#[inline(always)]
fn arm(deadlines: &mut Timers<ConnId>, session: &mut Session, config: &Config) {
    if let Some(at) = session.next_deadline(config)
        && session.timer.is_none_or(|armed| at < armed)
    {
        deadlines.set(&mut session.timer, session.conn, Some(at));
    }
}
