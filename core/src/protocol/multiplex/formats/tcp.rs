//! A port with `json://`: one JSON object per line, in both directions.

use std::time::Duration;

use bytes::BytesMut;

use crate::base::id::ConnId;
use crate::codec::encoding::Encoding;
use crate::codec::frame::{CloseCode, Fault};
use crate::codec::http::ResponseFraming;
use crate::codec::lines::{Splitter, Violation};
use crate::codec::message::document_bytes_max;
use crate::protocol::admission::Handshake;
use crate::protocol::io::Io;
use crate::protocol::multiplex::Multiplex;
use crate::protocol::multiplex::event::{Event, put_parts};
use crate::protocol::multiplex::handshake::Requested;
use crate::protocol::multiplex::operation::{self, Parsed};
use crate::protocol::multiplex::query::Listed;
use crate::protocol::multiplex::raw_input::{Framing, RawInput};
use crate::protocol::multiplex::session::{Behavior, Client, Format, TransportKind};
use crate::protocol::request::not_serving;
use crate::settings::Config;
use crate::transport::Translation;
use crate::transport::http1::StreamId;

pub(super) static FORMAT: Format = Format {
    listed_as: Some("json"),
    // The client has no URL or header for it.
    accepts_api_token: true,
    ..Format::new(TransportKind::Socket, &Tcp)
};

impl Multiplex {
    /// Asks for the admission of a connection on a port with `json://`. It starts without credentials.
    pub(in crate::protocol) fn connect_tcp(&mut self, io: &mut Io, conn: ConnId) {
        let Some(from) = io.transport.peer_address(conn) else { return };
        let stream = StreamId::new(conn, ResponseFraming::UNREADABLE);
        io.transport.response_options().set_translation(conn, Translation::JsonLines);
        if !io.broker.is_serving(io.cx.now) {
            return io.respond(stream, Err(not_serving(io.broker)));
        }
        let options = Requested { heartbeat_events: true, ..Requested::new(&FORMAT) };
        self.admit(io, from, Handshake { stream, event_source: None, options });
    }
}

#[derive(Debug)]
struct Tcp;

impl Behavior for Tcp {
    fn encoding(&self, _: bool) -> Encoding {
        Encoding::Lines { in_chunks: false }
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        put_parts(out, &event.to_json().object(b"\n"));
    }

    fn raw_input(&self, _: &[Listed]) -> Option<Box<RawInput>> {
        Some(RawInput::new(Splitter::default()))
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str) {
        if code == CloseCode::TOO_SLOW && io.conns().has_backlog(client.conn()) {
            return io.conns().abort_stream(client.conn());
        }
        io.conns().send(client.conn(), FORMAT.encode_event(&Event::Close { code: code.0, reason }));
        io.conns().finish_raw(client.conn(), code);
    }
}

impl Framing for Splitter {
    fn next_operation(&mut self, input: &mut &[u8], config: &Config, now: Duration) -> Result<Option<Parsed>, Fault> {
        match self.next(input, document_bytes_max(config.message_bytes_max)) {
            Ok(line) => Ok(line.map(|line| operation::parse(line, config, now))),
            Err(Violation::TooLong) => Err(Fault::TOO_BIG),
            Err(Violation::WrongProtocol) => Err(Fault::protocol("this port does not speak HTTP or TLS")),
        }
    }
}
