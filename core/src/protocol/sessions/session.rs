//! A SockJS or pusher-js session over HTTP: it rate-limits its client's messages, and buffers its output until a request receives it.
//!
//! Requests on any shard reach the session through its *inbox*, an internal channel: `SessionInput` carries a client's message, `PollAttached` attaches a
//! request as the reader, and `PollDetached` detaches it. The *owner* is the protocol adapter that the session belongs to.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::inbound::InboundQueue;
use super::outbound::{OutboundQueue, STREAM_CHARS};
use super::{Dialect, Owner, close_line};
use crate::base::allowance::is_overdue;
use crate::base::id::{ChannelId, ClientId, NodeSession};
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{Key, Sink, Tag};
use crate::broker::ephemeral::SubscribeEphemeral;
use crate::client_memory::Exhausted;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::sockjs::burst_bytes_max;
use crate::peer_message::ephemeral::{EphemeralBroadcast, EphemeralUnicast};
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::tasks::Task;
use crate::telemetry::metrics::Counter;
use crate::transport::ClientInfo;

/// How long a session waits for the next request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A client sends its next request only after it has read the response, which the session cannot observe. The session therefore allows for
/// reading at this speed, up to `WRS_KEEPALIVE_TIMEOUT`.
const READ_CHARS_PER_SECOND: usize = 2 << 10;
/// How long a session waits after pusher-js has aborted a request. No further one is expected, unless it has been overtaken.
const ABORTED_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time in which a request receives nothing.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(25);
pub(super) const HEARTBEAT: Bytes = Bytes::from_static(b"h\n");
/// How long a session waits before it checks again whether the flow control window towards other shards has room.
const WINDOW_RETRY: Duration = Duration::from_millis(5);
/// A streaming response of SockJS ends after this many bytes, so that the browser frees them.
const RESPONSE_BYTES_MAX: usize = 128 << 10;
/// Bytes of a response that are prepared per unit of work.
const BYTES_PER_WORK: usize = 512;
const SECOND_RECEIVER: CloseCode = CloseCode(2010);

/// The request that receives the session's messages, which may be on another node.
#[derive(Debug)]
struct Reader {
    request: ClientId,
    is_stream: bool,
    /// How much it has been sent: in UTF-16 code units for pusher-js, and otherwise in bytes.
    sent: usize,
}

#[derive(Debug)]
pub(in crate::protocol) struct Session {
    inbox: ChannelId,
    client: ClientInfo,
    /// When it started, in seconds since 1970.
    connected: u64,
    inbound: InboundQueue,
    /// When the next inbound message is processed.
    resume: Option<Time>,
    outbound: OutboundQueue,
    /// Whether a delivery is scheduled.
    is_delivering: bool,
    reader: Option<Reader>,
    /// When it ends if no request comes.
    expires: Option<Time>,
    /// Whether `expires` was postponed because the node itself was not running in time.
    is_extended: bool,
    heartbeat: Option<Time>,
    /// The earliest of `resume`, `expires` and `heartbeat`.
    timer: Option<Time>,
    /// The close code and the last line, until a request has received that.
    closed: Option<(CloseCode, Bytes)>,
}

impl Session {
    pub(in crate::protocol) fn client(&self) -> ClientInfo {
        self.client
    }

    pub(in crate::protocol) fn connected(&self) -> u64 {
        self.connected
    }

    pub(in crate::protocol) fn is_open(&self) -> bool {
        self.closed.is_none()
    }

    pub(in crate::protocol) fn unsent(&self) -> usize {
        self.outbound.bytes()
    }

    fn can_send(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.sent <= STREAM_CHARS)
    }

    /// Returns whether to schedule a delivery, and notes that one is pending.
    fn starts_delivering(&mut self) -> bool {
        let starts = !self.is_delivering && self.can_send() && (self.outbound.bytes() > 0 || self.closed.is_some());
        self.is_delivering |= starts;
        starts
    }

    fn arm_timer(&mut self, io: &mut Io) {
        let (timer, at) =
            (AdapterTimer::Client(Key::of(self.client.sender.client)), earlier(self.resume, self.expires));
        io.set_timer(&mut self.timer, self.client.adapter, timer, earlier(at, self.heartbeat));
    }

    /// A request has ended, and the session ends too unless another comes within `timeout`. Does nothing if one has come already.
    fn detach(&mut self, io: &mut Io, request: ClientId, timeout: Duration) {
        if self.reader.take_if(|reader| reader.request == request).is_some() {
            self.expires = Some(io.cx.now + timeout);
            self.heartbeat = None;
            self.arm_timer(io);
        }
    }
}

fn send_lines(io: &mut Io, request: ClientId, is_last: bool, lines: Bytes) {
    io.broker.unicast(
        &mut io.cx,
        None,
        (request.session, request.shard),
        EphemeralUnicast::SessionOutput(request.serial, is_last, lines),
    );
}

fn unclosed(owner: &mut impl Owner, key: Key) -> Option<&mut Session> {
    owner.sessions().get_mut(key).filter(|session| session.closed.is_none())
}

/// The code after which the client's library or its application reconnects.
fn retry_code<O: Owner>() -> CloseCode {
    if O::DIALECT == Dialect::Pusher { CloseCode(4100) } else { CloseCode::TOO_SLOW }
}

/// How much input may wait. sockjs-client sends a burst in one request, and the next one as soon as that has its response.
fn burst_max<O: Owner>(io: &Io) -> usize {
    if O::DIALECT == Dialect::SockJs { burst_bytes_max(io.cx.config.message_bytes_max).saturating_mul(2) } else { 0 }
}

/// Adds a session. [`Notification::Subscribed`](crate::broker::bus::interface::Notification::Subscribed) follows once requests on any
/// shard can find it.
pub(in crate::protocol) fn open<O: Owner>(
    owner: &mut O,
    io: &mut Io,
    inbox: ChannelId,
    namespace: &Arc<str>,
    client: ClientInfo,
) {
    let subscription = SubscribeEphemeral::internal(client.sender.client, O::ID, Sink::Adapter(None), inbox, namespace);
    let result = io.broker.subscribe_ephemeral(&mut io.cx, subscription);
    debug_assert!(result.is_ok(), "internal channels are not limited");
    let (memory, key) = (&io.cx.env.memory, Key::of(client.sender.client));
    let session = Session {
        inbox,
        client,
        connected: io.broker.millis() / 1_000,
        inbound: InboundQueue::new(memory),
        resume: None,
        outbound: OutboundQueue::new(memory),
        is_delivering: false,
        reader: None,
        expires: None,
        is_extended: false,
        heartbeat: None,
        timer: None,
        closed: None,
    };
    owner.sessions().sessions.insert(key, session);
    owner.sessions().inboxes.insert(inbox, key);
}

/// Handles what a request's shard has sent to an inbox.
pub(in crate::protocol) fn on_inbox<O: Owner>(
    owner: &mut O,
    io: &mut Io,
    inbox: ChannelId,
    message: EphemeralBroadcast,
) {
    let Some(key) = owner.sessions().with_inbox(inbox) else { return };
    let Some(session) = owner.sessions().get_mut(key) else { return };
    match message {
        EphemeralBroadcast::SessionInput(_) if session.closed.is_some() => {}
        EphemeralBroadcast::SessionInput(text) => {
            match session.inbound.push(&text, burst_max::<O>(io), &io.cx.env.memory) {
                Ok(true) if session.resume.is_none() => process_inbound(owner, io, key),
                Ok(true) => {}
                Ok(false) => close(owner, io, key, retry_code::<O>(), "client is sending too fast"),
                Err(Exhausted) => close_for_memory(owner, io, key),
            }
        }
        EphemeralBroadcast::PollAttached(request, _) if O::DIALECT == Dialect::SockJs && session.reader.is_some() => {
            send_lines(io, request, true, close_line(SECOND_RECEIVER, "Another connection still open"));
        }
        EphemeralBroadcast::PollAttached(request, is_stream) => {
            let previous = session.reader.replace(Reader { request, is_stream, sent: 0 });
            session.expires = None;
            session.is_extended = false;
            session.heartbeat = (O::DIALECT == Dialect::SockJs).then(|| io.cx.now + HEARTBEAT_INTERVAL);
            session.arm_timer(io);
            if let Some(previous) = previous.filter(|previous| previous.request != request) {
                // The browser has abandoned the previous request, or is about to.
                send_lines(io, previous.request, true, Bytes::new());
            }
            start_delivering(owner, io, key);
        }
        EphemeralBroadcast::PollDetached(request, is_aborted) => {
            let Some(reader) = session.reader.as_ref().filter(|reader| reader.request == request) else { return };
            let is_interrupted = is_aborted && !(reader.is_stream && reader.sent > STREAM_CHARS);
            let is_expected = !is_interrupted || O::DIALECT == Dialect::SockJs;
            session.detach(io, request, if is_expected { REQUEST_TIMEOUT } else { ABORTED_TIMEOUT });
            if is_interrupted && O::DIALECT == Dialect::SockJs {
                // Messages may have been lost with the response.
                session.outbound.clear();
                close_unrecorded(owner, io, key, CloseCode::PROTOCOL, "Connection interrupted");
            }
        }
        EphemeralBroadcast::Joined(_) | EphemeralBroadcast::Left | EphemeralBroadcast::Event(..) => {
            debug_assert!(false, "{message:?} is not for a session")
        }
    }
}

/// Processes the queued messages of a session as far as its rate limit and the peer windows allow.
fn process_inbound<O: Owner>(owner: &mut O, io: &mut Io, key: Key) {
    let (now, rate) = (io.cx.now, io.cx.config.message_rate_max);
    // A burst must wait here, where it is charged, and not in a paused emulated connection.
    let mut busy = if O::DIALECT == Dialect::SockJs { owner.session_busy_until(io, key) } else { None };
    while let Some(session) = unclosed(owner, key).filter(|session| !session.inbound.is_empty()) {
        let limited = session.inbound.delayed_until(now, rate);
        if let Some(resume) = limited.or(io.broker.is_throttled(None).then(|| now + WINDOW_RETRY)).or(busy) {
            session.resume = Some(resume);
            io.broker.metrics_mut().increase(Counter::RateLimited, u64::from(limited.is_some()));
            return session.arm_timer(io);
        }
        let Some(text) = session.inbound.pop(now, rate) else { return };
        match owner.on_session_message(io, key, &text) {
            Ok(()) => busy = owner.session_busy_until(io, key),
            Err(Fault { code, reason }) => close(owner, io, key, code, reason),
        }
    }
}

/// A session has expired, needs a heartbeat, or may process its next inbound message.
pub(in crate::protocol) fn on_timer(owner: &mut impl Owner, io: &mut Io, key: Key) {
    let (Some(session), now) = (owner.sessions().get_mut(key), io.cx.now) else { return };
    session.timer = None;
    session.resume = None;
    if !session.is_extended && session.expires.is_some_and(|at| is_overdue(now, at)) {
        // The node itself has stalled, so the client's next request may be waiting to be read.
        session.expires = Some(now + REQUEST_TIMEOUT);
        session.is_extended = true;
    }
    if session.expires.is_some_and(|at| at <= now) {
        session.closed = Some((CloseCode::GOING_AWAY, Bytes::new()));
        return end(owner, io, key);
    }
    let needs_heartbeat = session.heartbeat.is_some_and(|at| at <= now);
    if needs_heartbeat {
        session.heartbeat = Some(now + HEARTBEAT_INTERVAL);
    }
    session.arm_timer(io);
    if needs_heartbeat {
        queue(owner, io, key, Ok(HEARTBEAT));
    }
    process_inbound(owner, io, key);
}

/// Queues encoded lines, or closes the session if the node has no memory for them. The owner limits [`Session::unsent`].
pub(in crate::protocol) fn queue(owner: &mut impl Owner, io: &mut Io, key: Key, lines: Result<Bytes, Exhausted>) {
    let Some(session) = unclosed(owner, key) else { return };
    match lines.and_then(|lines| session.outbound.push(lines)) {
        Ok(()) => start_delivering(owner, io, key),
        Err(Exhausted) => close_for_memory(owner, io, key),
    }
}

/// Drops the lines that wait for a client that reads too slowly.
pub(in crate::protocol) fn truncate(owner: &mut impl Owner, key: Key) {
    if let Some(session) = owner.sessions().get_mut(key) {
        session.outbound.clear();
    }
}

fn start_delivering(owner: &mut impl Owner, io: &mut Io, key: Key) {
    if owner.sessions().get_mut(key).is_some_and(Session::starts_delivering) {
        owner.schedule_delivery(io, key, false);
    }
}

/// Sends queued lines to the session's request. Returns the work done.
pub(in crate::protocol) fn deliver<O: Owner>(owner: &mut O, io: &mut Io, key: Key) -> Option<usize> {
    let session = owner.sessions().get_mut(key)?;
    session.is_delivering = false;
    let reader = session.reader.as_mut().filter(|reader| reader.sent <= STREAM_CHARS)?;
    let request = reader.request;
    // While the peer's window is full, the lines wait in the queue, where they are shared and limited.
    let has_room = io.broker.has_room_toward((request.session, request.shard));
    let lines = match O::DIALECT {
        _ if !has_room => Bytes::new(),
        Dialect::Pusher => session.outbound.take(&mut reader.sent),
        Dialect::SockJs => session.outbound.take_frame(&mut reader.sent),
    };
    let is_last = !reader.is_stream || O::DIALECT == Dialect::SockJs && reader.sent >= RESPONSE_BYTES_MAX;
    let reading = Duration::from_secs((reader.sent / READ_CHARS_PER_SECOND) as u64).min(io.cx.config.keepalive_timeout);
    let work = lines.len() / BYTES_PER_WORK;
    if !lines.is_empty() {
        send_lines(io, request, is_last, lines);
        if is_last {
            session.detach(io, request, REQUEST_TIMEOUT + reading);
        }
    }
    if session.closed.is_some() && session.outbound.bytes() == 0 && session.can_send() {
        end(owner, io, key);
    } else if session.starts_delivering() {
        owner.schedule_delivery(io, key, !has_room || O::DIALECT == Dialect::Pusher);
    }
    Some(work)
}

/// A node has left, and its requests with it.
pub(in crate::protocol) fn forget_requests_on<O: Owner>(owner: &mut O, io: &mut Io, node: NodeSession) {
    let lost = |session: &Session| {
        Some((session.inbox, session.reader.as_ref()?.request)).filter(|(_, request)| request.session == node)
    };
    for (inbox, request) in owner.sessions().sessions.values().filter_map(lost).collect::<Vec<_>>() {
        on_inbox(owner, io, inbox, EphemeralBroadcast::PollDetached(request, O::DIALECT == Dialect::SockJs));
    }
}

fn close_for_memory<O: Owner>(owner: &mut O, io: &mut Io, key: Key) {
    io.memory_exhausted();
    truncate(owner, key);
    close(owner, io, key, retry_code::<O>(), Exhausted::REASON);
}

/// Closes a session. It ends once a request has received the reason or none has come. A client between two requests would otherwise
/// take the end for a lost connection and reconnect, although the code may forbid that.
pub(in crate::protocol) fn close(owner: &mut impl Owner, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
    if unclosed(owner, key).is_some() {
        owner.record_session_close(io, key, code, reason);
    }
    close_unrecorded(owner, io, key, code, reason);
}

pub(in crate::protocol) fn close_unrecorded(
    owner: &mut impl Owner,
    io: &mut Io,
    key: Key,
    code: CloseCode,
    reason: &str,
) {
    let Some(session) = unclosed(owner, key) else { return };
    session.closed = Some((code, close_line(code, reason)));
    session.inbound.clear();
    owner.on_session_closed(io, key);
    start_delivering(owner, io, key);
}

/// Closes all sessions without waiting for requests. The owner gets a task for each, and must then call [`end`].
pub(in crate::protocol) fn close_all<O: Owner>(owner: &mut O, io: &mut Io, code: CloseCode, reason: &str) {
    let line = close_line(code, reason);
    for key in owner.sessions().sessions.keys().copied().collect::<Vec<_>>() {
        if unclosed(owner, key).is_some() {
            owner.record_session_close(io, key, code, reason);
        }
        if let Some(session) = owner.sessions().get_mut(key) {
            session.closed = Some((code, line.clone()));
        }
        io.spawn(Task::Adapter(Tag { adapter: O::ID, key }));
    }
}

/// Ends a session that is closed, and sends the reason to its request if it has one.
pub(in crate::protocol) fn end(owner: &mut impl Owner, io: &mut Io, key: Key) {
    let Some(mut session) = owner.sessions().sessions.remove(&key) else { return };
    let Some((code, line)) = session.closed.take() else { return debug_assert!(false, "{key:?} is not closed") };
    session.resume = None;
    session.expires = None;
    session.heartbeat = None;
    session.arm_timer(io);
    if let Some(reader) = session.reader.take() {
        send_lines(io, reader.request, true, line);
    }
    io.broker.unsubscribe_ephemeral(&mut io.cx, session.client.sender.client, session.inbox);
    owner.sessions().inboxes.remove(&session.inbox);
    owner.on_session_ended(io, session.client, code);
}
