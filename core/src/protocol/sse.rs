//! `GET /channels/{id}/events` and `…/stream`: messages as Server-Sent Events or as NDJSON.

use bytes::Bytes;

use super::adapter::{Adapter, NodeEvent, STREAM_CLOSED};
use super::admission::{Handshake, Handshakes};
use super::io::{AdapterTimer, Io};
use super::request::{HttpRequest, SHUTTING_DOWN};
use super::streaming::{self, EventSource};
use crate::api::problem::Problem;
use crate::api::{Response, StreamOptions};
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Admitted, Key, Notification, Sink};
use crate::codec::encoding::Encoding;
use crate::codec::events::NoteFields;
use crate::codec::frame::CloseCode;
use crate::transport::{ClientInfo, ClientOptions};

pub(super) const ID: AdapterId = AdapterId(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Events,
    Ndjson,
}

#[derive(Debug)]
struct Options {
    encoding: Encoding,
    heartbeat_events: bool,
}

#[derive(Debug)]
pub(super) struct Streams {
    handshakes: Handshakes<Options>,
}

impl Streams {
    pub(super) fn new() -> Self {
        Streams { handshakes: Handshakes::new(ID) }
    }

    pub(super) fn subscribe(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        grant: Grant,
        format: Format,
    ) -> Result<Option<Response>, Problem> {
        let (StreamOptions { format: events, beats }, in_chunks) =
            (StreamOptions::parse(request.query())?, request.allows_chunks());
        let (encoding, content_type) = match format {
            Format::Events => (Encoding::Events { format: events, in_chunks }, "text/event-stream"),
            Format::Ndjson => (Encoding::Lines { in_chunks }, "application/x-ndjson"),
        };
        streaming::read_timing(io, request)?;
        if request.is_head() {
            return Ok(Some(Response::body(content_type, Bytes::new())));
        }
        request.check_new_client(&io.cx)?;
        let subscription = request.subscription(io, grant, true)?;
        let subscribing = io.broker.subscribe(&mut io.cx, ID, subscription).ok_or_else(Problem::no_channel)?;
        let options = Options { encoding, heartbeat_events: beats };
        let event_source = (format == Format::Events).then(|| EventSource::of(request.head));
        let handshake = Handshake { stream: request.stream, event_source, options };
        if let Some((handshake, admitted)) = self.handshakes.begin(io, subscribing, handshake) {
            self.accept(io, handshake, admitted);
        }
        Ok(None)
    }

    fn accept(&mut self, io: &mut Io, handshake: Handshake<Options>, admitted: Admitted) {
        if handshake.event_source.is_some() && admitted.resumes_at_end() {
            io.broker.abandon(&mut io.cx, admitted);
            return io.respond(handshake.stream, Ok(Response::end_already_read()));
        }
        let (conn, from, Options { encoding, heartbeat_events }) =
            (handshake.stream.conn(), admitted.request().from, handshake.options);
        streaming::send_head(io, handshake.stream, encoding, admitted.client(), admitted.start());
        let heartbeat = heartbeat_events.then(|| streaming::heartbeat_interval(io, conn));
        streaming::send_open(io, conn, encoding, Some(&admitted), NoteFields { heartbeat, ..NoteFields::default() });
        let (sender, replay) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Direct { conn, encoding });
        let client = ClientInfo { adapter: ID, sender, from };
        io.conns().start_client(
            conn,
            client,
            ClientOptions { is_stream: true, heartbeat_events, ..Default::default() },
        );
        if let Some(replay) = replay {
            io.replay(&replay);
        }
        if io.is_too_late(conn) {
            self.close(io, client, io.drain_close_code(), SHUTTING_DOWN);
        }
    }
}

impl Adapter for Streams {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, notification) {
            self.accept(io, handshake, admitted);
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        if let AdapterTimer::Handshake(key) = timer {
            self.handshakes.on_timer(io, key);
        }
    }

    fn on_stream_end(&mut self, io: &mut Io, conn: ConnId, _subscriber: Key, end: Cursor) {
        let Some(client) = io.transport.client(conn) else { return };
        if matches!(client.sender.encoding, Encoding::Events { .. }) {
            streaming::send_id(io, conn, client.sender.encoding, end);
        }
        self.close(io, client, CloseCode::STREAM_CLOSED, STREAM_CLOSED);
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, _reason: &str) {
        io.release_client(client, Some(code));
        streaming::end(io, client.sender.conn, client.sender.encoding, code);
    }
}
