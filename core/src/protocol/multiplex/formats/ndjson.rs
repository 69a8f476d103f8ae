//! `GET /stream`: one JSON object per line of the response.

use bytes::BytesMut;

use crate::codec::encoding::Encoding;
use crate::codec::frame::CloseCode;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::{Event, put_parts};
use crate::protocol::multiplex::session::{Behavior, Client, Format, TransportKind};
use crate::protocol::streaming;

pub(super) static FORMAT: Format = Format::new(TransportKind::Response, &Ndjson);

#[derive(Debug)]
struct Ndjson;

impl Behavior for Ndjson {
    fn encoding(&self, in_chunks: bool) -> Encoding {
        Encoding::Lines { in_chunks }
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        put_parts(out, &event.to_json().object(b"\n"));
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, _: &str) {
        streaming::end(io, client.conn(), client.info.sender.encoding, code);
    }
}
