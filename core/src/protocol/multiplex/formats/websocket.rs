//! `GET /connect`: one JSON object per WebSocket text frame.

use bytes::BytesMut;

use crate::codec::encoding::Form;
use crate::codec::frame::{self, CloseCode, OpCode};
use crate::codec::object::Message;
use crate::model::name::ChannelName;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::{Event, put_parts};
use crate::protocol::multiplex::session::{Behavior, Client, Format, TransportKind};

/// The usual size of a message object without its data.
const OBJECT_BYTES: usize = 192;

pub(super) static FORMAT: Format = Format { is_direct: true, ..Format::new(TransportKind::WebSocket, &WebSocket) };

#[derive(Debug)]
struct WebSocket;

impl Behavior for WebSocket {
    fn form(&self, _: bool) -> Form {
        Form::TAGGED
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        let json = event.to_json();
        let parts = json.object(b"");
        let length = parts.iter().map(|part| part.len()).sum();
        out.reserve(frame::HEADER_BYTES_MAX + length);
        frame::encode_header(out, OpCode::Text, false, length);
        put_parts(out, &parts);
    }

    fn put_matched(&self, out: &mut BytesMut, name: &ChannelName, pattern: &ChannelName, message: &Message) {
        let mut json = BytesMut::with_capacity(OBJECT_BYTES + message.body.payload.len());
        message.put_matched(&mut json, name.as_str(), pattern.as_str());
        out.reserve(frame::HEADER_BYTES_MAX + json.len());
        frame::encode(out, OpCode::Text, &json);
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str) {
        io.conns().close_websocket(client.conn(), code, reason, false);
    }
}
