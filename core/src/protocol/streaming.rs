//! The start and the end of a response that streams messages.

use std::time::Duration;

use ::http::StatusCode;
use bytes::{Bytes, BytesMut};

use super::io::Io;
use super::request::HttpRequest;
use crate::api::problem::Problem;
use crate::api::{self, GivenPosition, StreamTiming, WARNING_HEADER};
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::{ClientId, ConnId};
use crate::broker::bus::interface::Admitted;
use crate::broker::bus::interface::Key;
use crate::codec::encoding::{Encoding, EventFormat};
use crate::codec::events::{Note, NoteFields};
use crate::codec::frame::CloseCode;
use crate::codec::grpc::{ACCEPT_ENCODING, Status, Variant};
use crate::codec::http::{Dated, LAST_CHUNK, RequestHead, ResponseHead};
use crate::transport::http1::StreamId;

/// The range of the reconnection delay of an event stream, in milliseconds. Each client gets its own, so that those of a node that
/// has stopped do not all reconnect at once.
const RETRY_MILLIS: (u64, u64) = (2_000, 10_000);

/// Reads `heartbeat` and `retry`, which apply once the response starts.
pub(super) fn read_timing(io: &mut Io, request: &HttpRequest) -> Result<(), Problem> {
    io.transport.response_options().set_timing(request.conn(), StreamTiming::read(request.query())?);
    Ok(())
}

/// The delay that the client has chosen, or else a random one.
pub(super) fn retry_millis(io: &mut Io, conn: ConnId) -> u64 {
    let chosen = io.transport.response_options().timing(conn).retry_millis;
    chosen.unwrap_or_else(|| RETRY_MILLIS.0 + io.cx.env.random.bits() % (RETRY_MILLIS.1 - RETRY_MILLIS.0 + 1))
}

/// The interval between the heartbeats of a streaming response.
pub(super) fn heartbeat_interval(io: &mut Io, conn: ConnId) -> Duration {
    let chosen = io.transport.response_options().timing(conn).heartbeat_seconds;
    chosen.map_or(io.cx.config.beat_interval, |seconds| Duration::from_secs(seconds.get().into()))
}

/// Sends a control message, if the encoding has them.
fn send_note(io: &mut Io, conn: ConnId, encoding: Encoding, note: Note) {
    if let Some(bytes) = encoding.note(note, Some(retry_millis(io, conn))) {
        io.conns().send(conn, bytes);
    }
}

/// Tells a subscriber where its messages start. One that the broker has not `admitted` gets only new ones.
/// `fields` has what the transport adds.
pub(super) fn send_open(
    io: &mut Io,
    conn: ConnId,
    encoding: Encoding,
    admitted: Option<&Admitted>,
    fields: NoteFields,
) {
    let (cursor, resume) = admitted.and_then(Admitted::start).unzip();
    let evicted = admitted.zip(cursor).map_or(0, |(admitted, cursor)| admitted.request().since.evicted_before(cursor));
    let fields = NoteFields { evicted, translated: admitted.and_then(Admitted::translated), ..fields };
    let note = Note::Open(cursor, resume.unwrap_or(Resume::New));
    if let Some(bytes) = encoding.note_with(note, Some(retry_millis(io, conn)), fields) {
        io.conns().send(conn, bytes);
    }
}

/// Sends the head of a response whose body ends with the connection.
pub(super) fn send_head(
    io: &mut Io,
    stream: StreamId,
    encoding: Encoding,
    client: ClientId,
    start: Option<(Cursor, Resume)>,
) {
    let content_type = match encoding {
        Encoding::Grpc { variant, .. } => variant.content_type(),
        Encoding::Lines { .. } => "application/x-ndjson; charset=utf-8",
        Encoding::Quoted { .. } => "application/javascript; charset=utf-8",
        _ => "text/event-stream; charset=utf-8",
    };
    let (mut bytes, date) = (BytesMut::new(), io.transport.date());
    let mut head = ResponseHead::begin(&mut bytes, Dated { terms: stream.framing(), date: &date }, StatusCode::OK)
        .header("Content-Type", content_type)
        .header("Cache-Control", "no-store, no-transform")
        // Turns off nginx's buffering.
        .header("X-Accel-Buffering", "no")
        .header("WRS-Client-Id", &client.to_string())
        .header("WRS-Resume", start.map_or(Resume::New, |(_, resume)| resume).as_str());
    if encoding.grpc_variant().is_some() {
        head = head.header(ACCEPT_ENCODING.0, ACCEPT_ENCODING.1);
    }
    if let Some((cursor, _)) = start {
        head = head.header("WRS-Cursor", &cursor.to_string());
    }
    for warning in io.transport.response_options().take_warnings(stream.conn()).headers() {
        head = head.header(WARNING_HEADER, &warning);
    }
    io.transport.cors(stream.conn()).put(head).endless(encoding.is_in_chunks());
    io.conns().send_part(stream.conn(), bytes.freeze());
}

/// Sends the id of the event that [`end`] sends next.
pub(super) fn send_id(io: &mut Io, conn: ConnId, encoding: Encoding, id: impl std::fmt::Display) {
    let id = format!("id: {id}\n");
    io.conns().send(conn, encoding.piece(id.len(), |out| out.extend_from_slice(id.as_bytes())));
}

/// Sends the close code and ends the response.
pub(super) fn end(io: &mut Io, conn: ConnId, encoding: Encoding, code: CloseCode) {
    if code == CloseCode::TOO_SLOW {
        // The code would come after everything that the client does not read.
        return io.conns().abort_stream(conn);
    }
    send_note(io, conn, encoding, Note::Close(code.0));
    end_body(io, conn, encoding);
}

/// Like [`end`], for a gRPC call, which ends with its status.
pub(super) fn end_call(io: &mut Io, conn: ConnId, encoding: Encoding, code: CloseCode, reason: &str) {
    let status = Status::of_close(code, reason);
    match encoding.grpc_variant() {
        _ if code == CloseCode::TOO_SLOW && io.conns().has_backlog(conn) => return io.conns().abort_stream(conn),
        Some(Variant::Native) | None => io.cx.out.set_trailers(conn, status.trailers()),
        Some(variant) => io.conns().send(conn, encoding.piece(0, |out| variant.put_trailers(out, &status))),
    }
    end_body(io, conn, encoding);
}

pub(super) fn end_body(io: &mut Io, conn: ConnId, encoding: Encoding) {
    if encoding.is_in_chunks() {
        io.conns().send(conn, Bytes::from_static(LAST_CHUNK));
    }
    io.conns().finish(conn);
}

/// A client of Server-Sent Events that has not been admitted yet.
#[derive(Clone, Debug)]
pub(super) struct EventSource {
    /// The cursors from which it resumes, as its last event's `id`.
    id: Option<Box<str>>,
}

impl EventSource {
    pub(super) fn of(head: &RequestHead) -> Self {
        match api::since_at(head.target.query(), &head.headers, Duration::ZERO) {
            Ok(Some(Since::Cursor(cursor))) => EventSource { id: Some(cursor.to_string().into()) },
            _ => EventSource { id: cursor_list(head) },
        }
    }
}

/// The position of a stream of many channels, if it consists of cursors only.
fn cursor_list(head: &RequestHead) -> Option<Box<str>> {
    let list = GivenPosition::of(head.target.query(), &head.headers)?;
    let cursor = |text: &str| {
        if text.is_empty() { Some(String::new()) } else { Cursor::parse(text).map(|cursor| cursor.to_string()) }
    };
    let cursors = list.text().split(',').map(cursor).collect::<Option<Vec<_>>>()?;
    (cursors.len() > 1).then(|| cursors.join(",").into())
}

/// Makes an `EventSource` reconnect later. After any status but 200 it would give up for good.
pub(super) fn retry_later(io: &mut Io, stream: StreamId, client: EventSource) {
    let encoding = Encoding::Events { format: EventFormat::Plain, in_chunks: !stream.framing().http_1_0 };
    io.broker.metrics_mut().count_response(200);
    send_head(io, stream, encoding, io.broker.client(Key(0)), None);
    // Some libraries resume from the id of the last event, even if it is empty.
    if let Some(id) = client.id {
        send_id(io, stream.conn(), encoding, id);
    }
    end(io, stream.conn(), encoding, CloseCode::GOING_AWAY);
}
