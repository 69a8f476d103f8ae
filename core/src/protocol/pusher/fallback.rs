//! The HTTP fallback of pusher-js, which uses the framing of SockJS.
//!
//! A *session* lives on the shard that received its first request. Later requests may reach any node. They find the session through
//! an internal channel, its *inbox*, and it responds to their shard directly, so a load balancer need not be sticky. The session is
//! the client: it is admitted, counted and rate-limited like a WebSocket. Its requests are not counted.
//!
//! A browser drops a stream that has grown to 256 KiB and opens another. What was sent in between would be lost, so a session stops
//! exactly there and continues with the next request.

use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::clients::PusherClient;
use super::codec::{Told, socket_id};
use super::inbound::InboundQueue;
use super::outbound::{OutboundQueue, SHARED_BYTES_MIN, STREAM_CHARS};
use super::{Closure, Connect, ID, Job, Pusher, send_word};
use crate::base::allowance::is_overdue;
use crate::base::id::{ChannelId, ClientId, ConnId, Life};
use crate::base::time::{Time, earlier};
use crate::broker::interface::{Admitted, Key, Sink, Tag};
use crate::broker::named::SubscribeNamed;
use crate::client_memory::Exhausted;
use crate::peer::note::{Whisper, Word};
use crate::protocol::adapter::Adapter;
use crate::protocol::clients::ClientDetails;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, SHUTTING_DOWN, message_too_large};
use crate::protocol::streaming;
use crate::protocol::tasks::Task;
use crate::rest::{Answer, Problem};
use crate::telemetry::metrics::{Counter, Limit};
use crate::transport::http1::StreamId;
use crate::transport::{ClientInfo, ClientOptions};
use crate::wire::encoding::Form;
use crate::wire::frame::{CloseCode, Fault};

/// How long a session waits for the next request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after the client has aborted a request. No further one is expected, unless it has been overtaken.
const ABORTED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a polling request waits for messages.
const POLL_WAIT: Duration = Duration::from_secs(25);
/// How long a session waits before it checks again whether a full peer window has room.
const WINDOW_RETRY: Duration = Duration::from_millis(5);
/// pusher-js reconnects one second after these.
const SENDING_TOO_FAST: Closure = Closure { code: CloseCode(4100), reason: "client is sending too fast" };
const OUT_OF_MEMORY: Closure = Closure { code: CloseCode(4100), reason: Exhausted::REASON };
/// Bytes of a response that are prepared per unit of work.
const BYTES_PER_WORK: usize = 512;
const CONTENT_TYPE: &str = "application/javascript; charset=UTF-8";

/// A request to `…/xhr` or `…/xhr_streaming`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FallbackRequest {
    pub(super) app: usize,
    pub(super) inbox: ChannelId,
    pub(super) is_stream: bool,
}

/// At the session: the request that receives its messages, which may be on another node.
#[derive(Debug)]
struct Reader {
    request: ClientId,
    is_stream: bool,
    /// How much it has been sent, in UTF-16 code units.
    chars: usize,
}

/// At the request's shard: the same request.
#[derive(Debug)]
pub(super) struct Attached {
    inbox: ChannelId,
    conn: ConnId,
    /// The encoding, if the response is a stream.
    stream: Option<Form>,
}

#[derive(Debug)]
pub(super) struct FallbackSession {
    inbox: ChannelId,
    client: ClientInfo,
    /// When it started, in seconds since 1970.
    connected: u64,
    inbound: InboundQueue,
    /// When the next inbound message is processed.
    resume: Option<Time>,
    outbound: OutboundQueue,
    /// Whether a [`Job::Deliver`] is pending.
    is_delivering: bool,
    reader: Option<Reader>,
    /// When it ends if no request comes.
    expires: Option<Time>,
    /// Whether `expires` was postponed because the node itself had stalled.
    is_extended: bool,
    /// The earlier of `resume` and `expires`.
    timer: Option<Time>,
    /// Why it was closed, until a request has received that.
    closed: Option<Closure>,
}

impl FallbackSession {
    pub(super) fn client(&self) -> ClientInfo {
        self.client
    }

    /// Its state, without its user.
    pub(super) fn details(&self) -> ClientDetails {
        let (address, connected, unsent) = (self.client.from, self.connected, self.outbound.bytes());
        ClientDetails { transport: "pusher-http", address, user: None, connected, expires: None, unsent, skipped: 0 }
    }

    fn can_send(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.chars <= STREAM_CHARS)
    }

    /// Returns whether to schedule a [`Job::Deliver`], and notes that one is pending.
    fn starts_delivering(&mut self) -> bool {
        let starts = !self.is_delivering && self.can_send() && (self.outbound.bytes() > 0 || self.closed.is_some());
        self.is_delivering |= starts;
        starts
    }

    fn arm_timer(&mut self, io: &mut Io) {
        io.set_timer(
            &mut self.timer,
            ID,
            AdapterTimer::Client(Key::of(self.client.sender.client)),
            earlier(self.resume, self.expires),
        );
    }

    /// A request has ended, and the session ends too unless another comes within `timeout`. Does nothing if one has come already.
    fn detach(&mut self, io: &mut Io, request: ClientId, timeout: Duration) {
        if self.reader.take_if(|reader| reader.request == request).is_some() {
            self.expires = Some(io.cx.now + timeout);
            self.arm_timer(io);
        }
    }
}

fn send_lines(io: &mut Io, request: ClientId, is_last: bool, lines: Bytes) {
    send_word(io, (request.life, request.shard), &Word::Give(request.serial, is_last, lines));
}

/// The last line of a session.
fn close_line(closure: Closure) -> Bytes {
    Bytes::from(format!("c[{},\"{}\"]\n", closure.code.0, closure.reason))
}

impl Pusher {
    fn session(&mut self, key: Key) -> Option<&mut FallbackSession> {
        self.sessions.get_mut(&key).map(|session| &mut **session)
    }

    fn unclosed_session(&mut self, key: Key) -> Option<&mut FallbackSession> {
        self.session(key).filter(|session| session.closed.is_none())
    }

    /// Whether the session exists on this shard or another, if this shard knows.
    fn has_session(&self, io: &mut Io, inbox: ChannelId) -> Option<bool> {
        if self.inboxes.contains_key(&inbox) { Some(true) } else { io.broker.has_other_subscribers(&mut io.cx, inbox) }
    }

    // At the shard of a request.

    /// Returns whether the session exists, or `None` if the request is parked until the inbox's directory has said so.
    fn find_session(
        &self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        inbox: ChannelId,
    ) -> Result<Option<bool>, Problem> {
        let exists = self.has_session(io, inbox).or(parked.located(request.conn()));
        if exists.is_none() {
            let tag = parked.park(io, request.stream, request.head, request.body)?;
            io.broker.locate(&mut io.cx, tag, inbox);
        }
        Ok(exists)
    }

    /// `POST …/xhr_streaming` and `…/xhr`: starts a session, or asks for its next messages.
    pub(super) fn receive(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        fallback: FallbackRequest,
    ) -> Result<(), Problem> {
        let Some(exists) = self.find_session(io, parked, request, fallback.inbox)? else { return Ok(()) };
        if !exists {
            return self.connect(io, request, fallback.app, Connect::Fallback(fallback));
        }
        request.check_new_client(&io.cx)?;
        self.attach(io, request.stream, fallback);
        Ok(())
    }

    /// `POST …/xhr_send`: the client's messages, as a list of strings.
    pub(super) fn send_to_session(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        inbox: ChannelId,
    ) -> Result<Option<Answer>, Problem> {
        request.check_origin(io.cx.config)?;
        let messages: Vec<String> = serde_json::from_slice(request.body)
            .map_err(|error| Problem::bad_request(format!("The body must be a JSON array of strings: {error}.")))?;
        let Some(exists) = self.find_session(io, parked, request, inbox)? else { return Ok(None) };
        if !exists {
            return Err(Problem::not_found("Session not found. It may have expired."));
        }
        if messages.iter().any(|text| text.len() > io.cx.config.message_bytes_max) {
            io.limit_reached(Limit::MessageSize);
            return Err(message_too_large(io.cx.config));
        }
        for text in messages {
            // Even on the session's own shard, so that it cannot overtake the previous request's messages.
            let message = Whisper::Said(Bytes::from(text));
            if io.broker.broadcast(&mut io.cx, Some(request.conn()), inbox, &message) {
                self.on_session_message(io, inbox, message);
            }
        }
        Ok(Some(Answer { status: StatusCode::NO_CONTENT, content_type: None, fields: Vec::new(), body: Bytes::new() }))
    }

    fn forward_to_session(&mut self, io: &mut Io, inbox: ChannelId, message: Whisper) {
        match self.inboxes.contains_key(&inbox) {
            true => self.on_session_message(io, inbox, message),
            false => _ = io.broker.broadcast(&mut io.cx, None, inbox, &message),
        }
    }

    /// Makes a request the one that receives the messages of its session.
    fn attach(&mut self, io: &mut Io, stream: StreamId, request: FallbackRequest) {
        let (FallbackRequest { inbox, is_stream, .. }, conn, key) =
            (request, stream.conn(), io.broker.next_key(&mut io.cx));
        let (id, form) = (io.broker.client(key), Form::Quoted { in_chunks: !stream.terms().http_1_0 });
        let from = io.transport.peer_address(conn).filter(|_| is_stream);
        let client =
            from.map(|from| ClientInfo { adapter: ID, sender: Sink::Direct { conn, form }.detached(id, inbox), from });
        if let Some(client) = client {
            streaming::send_head(io, stream, form, id, None);
            io.conns().start_client(conn, client, ClientOptions { is_stream, ..Default::default() });
        } else {
            io.defer(stream, Tag { adapter: ID, key }, inbox, io.cx.now + POLL_WAIT);
        }
        self.attached.insert(key, Attached { inbox, conn, stream: is_stream.then_some(form) });
        self.forward_to_session(io, inbox, Whisper::Takes(id, is_stream));
        if let Some(client) = client.filter(|_| io.transport.has_ended(conn)) {
            self.close(io, client, CloseCode::GOING_AWAY, "");
        }
    }

    /// Tells the session that a request has ended. `is_aborted`: the client has ended it.
    pub(super) fn detach(&mut self, io: &mut Io, key: Key, is_aborted: bool) {
        if let Some(attached) = self.attached.remove(&key) {
            self.forward_to_session(io, attached.inbox, Whisper::TakesNoMore(io.broker.client(key), is_aborted));
        }
    }

    /// A polling request has waited long enough. The client sends another.
    pub(super) fn end_poll(&mut self, io: &mut Io, key: Key) {
        if let Some(conn) = self.attached.get(&key).map(|attached| attached.conn) {
            self.detach(io, key, false);
            io.complete(conn, Ok(Answer::body(CONTENT_TYPE, Bytes::from_static(b"h\n"))));
        }
    }

    /// A session has sent lines to a request of this shard.
    pub(super) fn on_lines(&mut self, io: &mut Io, key: Key, is_last: bool, lines: Bytes) {
        let Some(&Attached { conn, stream, .. }) = self.attached.get(&key) else { return };
        let lines = self.bodies.share(lines);
        if is_last || stream.is_none() {
            self.attached.remove(&key);
        }
        let Some(form) = stream else { return io.complete(conn, Ok(Answer::body(CONTENT_TYPE, lines))) };
        if lines.len() >= SHARED_BYTES_MIN && form.is_in_chunks() {
            // The chunk's framing is sent separately, so that the lines are not copied.
            for part in [Bytes::from(format!("{:x}\r\n", lines.len())), lines, Bytes::from_static(b"\r\n")] {
                io.conns().send(conn, part);
            }
        } else if !lines.is_empty() {
            let bytes =
                if form.is_in_chunks() { form.piece(lines.len(), |out| out.extend_from_slice(&lines)) } else { lines };
            io.conns().send(conn, bytes);
        }
        if is_last {
            streaming::end(io, conn, form, CloseCode::NORMAL);
        }
    }

    /// The node is shutting down: its sessions and its polling requests end like its WebSockets.
    pub(super) fn drain_fallback(&mut self, io: &mut Io) {
        let closure = Closure { code: CloseCode::GOING_AWAY, reason: SHUTTING_DOWN };
        self.end_all_sessions(io, closure);
        let polls = self.attached.iter().filter(|(_, attached)| attached.stream.is_none());
        for (key, conn) in polls.map(|(key, attached)| (*key, attached.conn)).collect::<Vec<_>>() {
            self.detach(io, key, true);
            io.complete(conn, Ok(Answer::body(CONTENT_TYPE, close_line(closure))));
        }
    }

    // At the shard of a session.

    /// The first request of a session has been admitted.
    pub(super) fn open_session(&mut self, io: &mut Io, stream: StreamId, request: FallbackRequest, admitted: Admitted) {
        let FallbackRequest { app, inbox, .. } = request;
        match self.namespaces.get(app).filter(|_| self.has_session(io, inbox) != Some(true)) {
            // Another request has opened the session in the meantime.
            None => io.broker.abandon(&mut io.cx, admitted),
            Some(namespace) => {
                let (id, from, sink) = (admitted.client(), admitted.request().from, Sink::Adapter(None));
                let (sender, _) = io.broker.activate(&mut io.cx, ID, admitted, sink);
                let subscription = SubscribeNamed {
                    client: id,
                    adapter: ID,
                    sink,
                    channel: inbox,
                    namespace,
                    name: "",
                    member: None,
                    encoding: None,
                    bytes: 0,
                };
                let result = io.broker.subscribe_named(&mut io.cx, subscription);
                debug_assert!(result.is_ok(), "internal channels are not limited");
                let memory = &io.cx.env.memory;
                let session = Box::new(FallbackSession {
                    inbox,
                    client: ClientInfo { adapter: ID, sender, from },
                    connected: io.broker.millis() / 1_000,
                    inbound: InboundQueue::new(memory),
                    resume: None,
                    outbound: OutboundQueue::new(memory),
                    is_delivering: false,
                    reader: None,
                    expires: None,
                    is_extended: false,
                    timer: None,
                    closed: None,
                });
                self.clients.insert(Key::of(id), PusherClient::new(id, app, None, memory));
                self.sessions.insert(Key::of(id), session);
                self.inboxes.insert(inbox, Key::of(id));
            }
        }
        self.attach(io, stream, request);
    }

    /// Requests on any shard can find the session, so the client may begin.
    pub(super) fn greet_session(&mut self, io: &mut Io, key: Key) {
        self.queue_lines(io, key, Ok(Bytes::from_static(b"o\n")));
        self.send(io, key, Told::Established(&socket_id(io.broker.client(key))));
    }

    pub(super) fn on_session_message(&mut self, io: &mut Io, inbox: ChannelId, message: Whisper) {
        let Some(key) = self.inboxes.get(&inbox).copied() else { return };
        let Some(session) = self.session(key) else { return };
        match message {
            Whisper::Said(_) if session.closed.is_some() => {}
            Whisper::Said(text) => match session.inbound.push(&text) {
                Ok(true) if session.resume.is_none() => self.process_inbound(io, key),
                Ok(true) => {}
                Ok(false) => self.close_session(io, key, SENDING_TOO_FAST),
                Err(Exhausted) => self.close_for_memory(io, key),
            },
            Whisper::Takes(request, is_stream) => {
                let previous = session.reader.replace(Reader { request, is_stream, chars: 0 });
                (session.expires, session.is_extended) = (None, false);
                session.arm_timer(io);
                if let Some(previous) = previous.filter(|previous| previous.request != request) {
                    // The browser has given it up, or is about to.
                    send_lines(io, previous.request, true, Bytes::new());
                }
                self.start_delivering(io, key);
            }
            Whisper::TakesNoMore(request, is_aborted) => {
                let is_full =
                    session.reader.as_ref().is_some_and(|reader| reader.is_stream && reader.chars > STREAM_CHARS);
                session.detach(io, request, if is_aborted && !is_full { ABORTED_TIMEOUT } else { REQUEST_TIMEOUT });
            }
            Whisper::Joined(_) | Whisper::Left | Whisper::Event(..) | Whisper::Terminate => {
                debug_assert!(false, "{message:?} is not for a session")
            }
        }
    }

    /// Processes the queued messages of a session as far as its rate limit and the peer windows allow.
    fn process_inbound(&mut self, io: &mut Io, key: Key) {
        let (now, rate, mut busy) = (io.cx.now, io.cx.config.message_rate_max, None);
        while let Some(session) = self.unclosed_session(key).filter(|session| !session.inbound.is_empty()) {
            let limited = session.inbound.delayed_until(now, rate);
            if let Some(resume) = limited.or(io.broker.is_throttled(None).then(|| now + WINDOW_RETRY)).or(busy) {
                session.resume = Some(resume);
                io.broker.metrics_mut().add(Counter::RateLimited, u64::from(limited.is_some()));
                return session.arm_timer(io);
            }
            let Some(text) = session.inbound.pop(now, rate) else { return };
            match self.on_message(io, key, &text) {
                Ok(()) => busy = self.busy_until(io),
                Err(Fault { code, reason }) => self.close_session(io, key, Closure { code, reason }),
            }
        }
    }

    /// A session has expired, or may process its next inbound message.
    pub(super) fn on_session_timer(&mut self, io: &mut Io, key: Key) {
        let Some(session) = self.session(key) else { return };
        (session.timer, session.resume) = (None, None);
        if !session.is_extended && session.expires.is_some_and(|at| is_overdue(io.cx.now, at)) {
            // The node itself has stalled, so the client's next request may be waiting to be read.
            (session.expires, session.is_extended) = (Some(io.cx.now + REQUEST_TIMEOUT), true);
        }
        if session.expires.is_some_and(|at| at <= io.cx.now) {
            session.closed = Some(Closure { code: CloseCode::GOING_AWAY, reason: "session expired" });
            return self.end_session(io, key);
        }
        session.arm_timer(io);
        self.process_inbound(io, key);
    }

    /// Queues encoded lines for a session, or closes it if there is no room for them.
    pub(super) fn queue_lines(&mut self, io: &mut Io, key: Key, lines: Result<Bytes, Exhausted>) {
        let Some(session) = self.unclosed_session(key) else { return };
        if lines.and_then(|lines| session.outbound.push(lines)).is_err() {
            return self.close_for_memory(io, key);
        }
        if session.outbound.bytes() > io.cx.config.send_buffer_bytes_max {
            session.outbound.clear();
            io.count(Counter::SlowClients);
            return self.close_session(io, key, Closure { code: CloseCode::TOO_SLOW, reason: "reading too slowly" });
        }
        self.start_delivering(io, key);
    }

    fn start_delivering(&mut self, io: &mut Io, key: Key) {
        if self.session(key).is_some_and(FallbackSession::starts_delivering) {
            self.schedule(io, Job::Deliver(key));
        }
    }

    /// Runs [`Job::Deliver`]. Returns the work done.
    pub(super) fn deliver_lines(&mut self, io: &mut Io, key: Key) -> Option<usize> {
        let session = self.session(key)?;
        session.is_delivering = false;
        let reader = session.reader.as_mut().filter(|reader| reader.chars <= STREAM_CHARS)?;
        let (request, is_stream) = (reader.request, reader.is_stream);
        // While the peer's window is full, the lines wait in the queue, where they are shared and limited.
        let has_room = io.broker.has_room_toward((request.life, request.shard));
        let lines = if has_room { session.outbound.take(&mut reader.chars) } else { Bytes::new() };
        let work = lines.len() / BYTES_PER_WORK;
        if !lines.is_empty() {
            send_lines(io, request, !is_stream, lines);
            if !is_stream {
                session.detach(io, request, REQUEST_TIMEOUT);
            }
        }
        if session.closed.is_some() && session.outbound.bytes() == 0 && session.can_send() {
            self.end_session(io, key);
        } else if session.starts_delivering() {
            self.defer(io, Job::Deliver(key));
        }
        Some(work)
    }

    /// A node has left, and its requests with it.
    pub(super) fn forget_requests_on(&mut self, io: &mut Io, node: Life) {
        for session in self.sessions.values_mut() {
            if let Some(request) =
                session.reader.as_ref().map(|reader| reader.request).filter(|request| request.life == node)
            {
                session.detach(io, request, REQUEST_TIMEOUT);
            }
        }
    }

    fn close_for_memory(&mut self, io: &mut Io, key: Key) {
        io.memory_exhausted();
        self.session(key).into_iter().for_each(|session| session.outbound.clear());
        self.close_session(io, key, OUT_OF_MEMORY);
    }

    /// Closes a session. It leaves its channels now, and ends once a request has received the reason or none has come. A client
    /// between two requests would otherwise take the end for a lost connection and reconnect, although the code may forbid that.
    pub(super) fn close_session(&mut self, io: &mut Io, key: Key, closure: Closure) {
        if self.unclosed_session(key).is_some() {
            self.record_closure(io, key, closure);
        }
        self.close_unrecorded(io, key, closure);
    }

    pub(super) fn close_unrecorded(&mut self, io: &mut Io, key: Key, closure: Closure) {
        let Some(session) = self.unclosed_session(key) else { return };
        session.closed = Some(closure);
        session.inbound.clear();
        self.unsubscribe_all(io, key);
        self.start_delivering(io, key);
    }

    /// Ends all sessions in bounded steps, without waiting for requests.
    pub(super) fn end_all_sessions(&mut self, io: &mut Io, closure: Closure) {
        for (&key, _) in self.sessions.iter().filter(|(_, session)| session.closed.is_none()) {
            self.record_closure(io, key, closure);
        }
        for (&key, session) in &mut self.sessions {
            session.closed = Some(closure);
            io.spawn(Task::Adapter(Tag { adapter: ID, key }));
        }
    }

    /// Ends a session that is closed, and sends the reason to its request if it has one.
    pub(super) fn end_session(&mut self, io: &mut Io, key: Key) {
        let Some(session) = self.session(key) else { return };
        let Some(closure) = session.closed else { return debug_assert!(false, "{key:?} is not closed") };
        (session.resume, session.expires) = (None, None);
        session.arm_timer(io);
        if let Some(reader) = session.reader.take() {
            send_lines(io, reader.request, true, close_line(closure));
        }
        let (inbox, client) = (session.inbox, session.client);
        io.broker.unsubscribe_named(&mut io.cx, client.sender.client, inbox);
        self.inboxes.remove(&inbox);
        self.sessions.remove(&key);
        self.release(io, client, Some(closure.code));
    }
}
