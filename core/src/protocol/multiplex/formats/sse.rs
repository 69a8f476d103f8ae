//! `GET /events`: Server-Sent Events. Messages are unnamed events, and all other events are named `wrs.…`.

use bytes::{BufMut, BytesMut};

use crate::codec::encoding::{Encoding, EventFormat};
use crate::codec::frame::CloseCode;
use crate::codec::object::{Label, Message};
use crate::model::name::ChannelName;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::{ChannelResult, Event, Failure, put_parts};
use crate::protocol::multiplex::opening::Opening;
use crate::protocol::multiplex::session::{Behavior, Client, Format, Session, TransportKind};
use crate::protocol::streaming;

pub(super) static FORMAT: Format = Format {
    resource: "/events",
    head_content_type: "text/event-stream",
    has_event_ids: true,
    ..Format::new(TransportKind::Response, &Sse)
};

#[derive(Debug)]
struct Sse;

impl Behavior for Sse {
    fn encoding(&self, in_chunks: bool) -> Encoding {
        Encoding::Events { format: EventFormat::Plain, in_chunks }
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        let json = event.to_json();
        put_parts(out, &[b"event: wrs.", event.name().as_bytes(), b"\ndata: {", json.fields(), b"\n\n"]);
    }

    fn put_message(&self, out: &mut BytesMut, channel: &Label, message: &Message) {
        out.put_slice(b"data: ");
        message.put_line(out, Some(channel));
        out.put_u8(b'\n');
    }

    fn put_matched(&self, out: &mut BytesMut, name: &ChannelName, pattern: &ChannelName, message: &Message) {
        out.put_slice(b"data: ");
        message.put_matched_line(out, name.as_str(), pattern.as_str());
        out.put_u8(b'\n');
    }

    /// One event covers all channels.
    fn put_opening(&self, out: &mut BytesMut, session: &mut Session, opening: &Opening) {
        out.put_slice(format!("retry: {}\n", streaming::retry_millis(session.io, session.client.conn())).as_bytes());
        if let Some(positions) = &session.client.positions {
            positions.put_id(out);
        }
        let channels = opening.outcomes().map(|(channel, outcome)| ChannelResult {
            channel,
            start: outcome.as_ref().ok().cloned(),
            failure: outcome.as_ref().err().map(Failure::new),
        });
        let heartbeat = opening
            .request()
            .heartbeat_events
            .then(|| streaming::heartbeat_interval(session.io, session.client.conn()));
        self.put_event(out, &Event::OpenAll { hello: session.client.hello(heartbeat), channels: channels.collect() });
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, _: &str) {
        streaming::end(io, client.conn(), client.info.sender.encoding, code);
    }
}
