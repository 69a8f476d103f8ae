//! The HTTP requests of a SockJS or pusher-js session, on the shard that has received them. They do not count as clients of the node.
//!
//! The session may be on another shard or node, and is reached through its *inbox*, an internal channel. A request is *attached* while it
//! receives the session's messages, as a long poll or a stream.

use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::outbound::SHARED_BYTES_MIN;
use super::session::{self, HEARTBEAT, HEARTBEAT_INTERVAL};
use super::{Dialect, Owner, close_line};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Sink, Tag};
use crate::codec::encoding::Encoding;
use crate::codec::frame::CloseCode;
use crate::codec::sockjs::Receiver;
use crate::peer_message::ephemeral::EphemeralBroadcast;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::parked::ParkedRequests;
use crate::protocol::request::{HttpRequest, SHUTTING_DOWN, message_too_large};
use crate::protocol::streaming;
use crate::telemetry::metrics::Limit;
use crate::transport::http1::StreamId;
use crate::transport::{ClientInfo, ClientOptions};

/// A request of SockJS ends if its session has not even sent a heartbeat for this long, because then the session is gone.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_secs(10));

/// A request that receives the messages of a session.
#[derive(Debug)]
pub(super) struct Attached {
    inbox: ChannelId,
    conn: ConnId,
    receiver: Receiver,
    /// The encoding, if the response is a stream.
    stream: Option<Encoding>,
    /// For a stream: when `SILENCE_MAX` has passed.
    timer: Option<Time>,
}

/// Some browsers cache the responses to POSTs.
fn no_store() -> Vec<(&'static str, std::borrow::Cow<'static, str>)> {
    vec![("Cache-Control", "no-store".into())]
}

fn poll_response(receiver: &Receiver, lines: Bytes) -> Response {
    let response = Response::body("application/javascript; charset=UTF-8", receiver.encode(lines));
    if matches!(receiver, Receiver::Jsonp(_)) {
        response.as_script()
    } else {
        Response { fields: no_store(), ..response }
    }
}

/// Returns whether the session exists, or `None` if the request is parked until the broker has located the inbox.
pub(in crate::protocol) fn find_session(
    owner: &mut impl Owner,
    io: &mut Io,
    parked: &mut ParkedRequests,
    request: &HttpRequest,
    inbox: ChannelId,
) -> Result<Option<bool>, Problem> {
    let exists = owner.sessions().exists(io, inbox).or(parked.located(request.conn()));
    if exists.is_none() {
        let tag = parked.park(io, request.stream, request.head, request.body)?;
        io.broker.locate(&mut io.cx, tag, inbox);
    }
    Ok(exists)
}

/// The messages of one request.
pub(in crate::protocol) struct Sent {
    pub(in crate::protocol) inbox: ChannelId,
    pub(in crate::protocol) messages: Vec<String>,
    /// The limit for each.
    pub(in crate::protocol) bytes_max: usize,
}

/// Passes a client's messages to its session. Returns `None` if the request is parked.
pub(in crate::protocol) fn send(
    owner: &mut impl Owner,
    io: &mut Io,
    parked: &mut ParkedRequests,
    request: &HttpRequest,
    Sent { inbox, messages, bytes_max }: Sent,
) -> Result<Option<Response>, Problem> {
    let Some(exists) = find_session(owner, io, parked, request, inbox)? else { return Ok(None) };
    if !exists {
        return Err(Problem::not_found("Session not found. It may have expired."));
    }
    if messages.iter().any(|text| text.len() > bytes_max) {
        io.limit_reached(Limit::MessageSize);
        return Err(message_too_large(io.cx.config));
    }
    for text in messages {
        // Broadcast even on the session's own shard, so that this message cannot overtake those of the previous request.
        let message = EphemeralBroadcast::Said(Bytes::from(text));
        if io.broker.broadcast(&mut io.cx, Some(request.conn()), inbox, &message) {
            session::on_inbox(owner, io, inbox, message);
        }
    }
    Ok(Some(Response { status: StatusCode::NO_CONTENT, content_type: None, fields: no_store(), body: Bytes::new() }))
}

fn notify_session(owner: &mut impl Owner, io: &mut Io, inbox: ChannelId, message: EphemeralBroadcast) {
    match owner.sessions().with_inbox(inbox) {
        Some(_) => session::on_inbox(owner, io, inbox, message),
        None => _ = io.broker.broadcast(&mut io.cx, None, inbox, &message),
    }
}

/// Makes a request the one that receives the messages of its session.
pub(in crate::protocol) fn attach<O: Owner>(
    owner: &mut O,
    io: &mut Io,
    stream: StreamId,
    inbox: ChannelId,
    receiver: Receiver,
) {
    let (conn, key, in_chunks) = (stream.conn(), io.broker.next_key(&mut io.cx), !stream.framing().http_1_0);
    let (id, encoding) = (io.broker.client(key), receiver.encoding(in_chunks));
    let client = encoding.zip(io.transport.peer_address(conn)).map(|(encoding, from)| ClientInfo {
        adapter: O::ID,
        sender: Sink::Direct { conn, encoding }.detached(id, inbox),
        from,
    });
    let wait = if O::DIALECT == Dialect::SockJs { SILENCE_MAX } else { HEARTBEAT_INTERVAL };
    let mut attached = Attached { inbox, conn, receiver, stream: encoding, timer: None };
    if let Some(client) = client {
        streaming::send_head(io, stream, client.sender.encoding, id, None);
        io.conns().start_client(conn, client, ClientOptions { is_stream: true, ..Default::default() });
        if O::DIALECT == Dialect::SockJs {
            send_part(io, conn, client.sender.encoding, attached.receiver.prelude());
            io.set_timer(&mut attached.timer, O::ID, AdapterTimer::Client(key), Some(io.cx.now + wait));
        }
    } else {
        io.defer(stream, Tag { adapter: O::ID, key }, inbox, io.cx.now + wait);
    }
    owner.sessions().attached.insert(key, attached);
    notify_session(owner, io, inbox, EphemeralBroadcast::Takes(id, encoding.is_some()));
    if client.is_some() && io.transport.has_ended(conn) {
        close_stream(owner, io, key, io.drain_close_code(), SHUTTING_DOWN);
    }
}

fn remove<O: Owner>(owner: &mut O, io: &mut Io, key: Key) -> Option<Attached> {
    let mut attached = owner.sessions().attached.remove(&key)?;
    io.set_timer(&mut attached.timer, O::ID, AdapterTimer::Client(key), None);
    Some(attached)
}

fn take(owner: &mut impl Owner, io: &mut Io, key: Key, is_aborted: bool) -> Option<Attached> {
    let attached = remove(owner, io, key)?;
    notify_session(owner, io, attached.inbox, EphemeralBroadcast::TakesNoMore(io.broker.client(key), is_aborted));
    Some(attached)
}

/// Tells the session that the client has ended a request.
pub(in crate::protocol) fn on_aborted(owner: &mut impl Owner, io: &mut Io, key: Key) {
    take(owner, io, key, true);
}

/// A request has waited long enough. The client sends another.
pub(in crate::protocol) fn time_out(owner: &mut impl Owner, io: &mut Io, key: Key) {
    match take(owner, io, key, false) {
        Some(Attached { conn, stream: Some(encoding), .. }) => streaming::end_body(io, conn, encoding),
        Some(Attached { conn, receiver, .. }) => io.complete(conn, Ok(poll_response(&receiver, HEARTBEAT))),
        None => {}
    }
}

/// Ends a streaming response for a reason of this node.
pub(in crate::protocol) fn close_stream(owner: &mut impl Owner, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
    let Some(Attached { conn, receiver, stream: Some(encoding), .. }) = take(owner, io, key, true) else { return };
    if code == CloseCode::TOO_SLOW {
        if let Some(client) = io.transport.client(conn) {
            io.record_close(client, code, reason);
        }
        return io.conns().abort_stream(conn);
    }
    send_part(io, conn, encoding, receiver.encode(close_line(code, "")));
    streaming::end_body(io, conn, encoding);
}

fn send_part(io: &mut Io, conn: ConnId, encoding: Encoding, bytes: Bytes) {
    if bytes.len() >= SHARED_BYTES_MIN && encoding.is_in_chunks() {
        // The chunk's framing is sent separately, so that the bytes are not copied.
        for part in [Bytes::from(format!("{:x}\r\n", bytes.len())), bytes, Bytes::from_static(b"\r\n")] {
            io.conns().send(conn, part);
        }
    } else if !bytes.is_empty() {
        let bytes = if encoding.is_in_chunks() {
            encoding.piece(bytes.len(), |out| out.extend_from_slice(&bytes))
        } else {
            bytes
        };
        io.conns().send(conn, bytes);
    }
}

/// A session has sent lines to a request of this shard.
pub(in crate::protocol) fn on_lines<O: Owner>(owner: &mut O, io: &mut Io, key: Key, is_last: bool, lines: Bytes) {
    let sessions = owner.sessions();
    let Some(Attached { conn, receiver, stream, timer, .. }) = sessions.attached.get_mut(&key) else { return };
    let (conn, Some(encoding)) = (*conn, *stream) else {
        let (conn, mut response) = (*conn, poll_response(receiver, lines));
        response.body = sessions.bodies.share(response.body);
        remove(owner, io, key);
        return io.complete(conn, Ok(response));
    };
    send_part(io, conn, encoding, sessions.bodies.share(receiver.encode(lines)));
    if is_last {
        remove(owner, io, key);
        streaming::end_body(io, conn, encoding);
    } else if timer.is_some() {
        io.set_timer(timer, O::ID, AdapterTimer::Client(key), Some(io.cx.now + SILENCE_MAX));
    }
}

/// The node is shutting down, so its polling requests end like its WebSockets.
pub(in crate::protocol) fn drain(owner: &mut impl Owner, io: &mut Io) {
    let polls = owner.sessions().attached.iter().filter(|(_, attached)| attached.stream.is_none());
    for key in polls.map(|(key, _)| *key).collect::<Vec<_>>() {
        if let Some(Attached { conn, receiver, .. }) = take(owner, io, key, true) {
            let line = close_line(io.drain_close_code(), SHUTTING_DOWN);
            io.complete(conn, Ok(poll_response(&receiver, line)));
        }
    }
}
