//! `GET /connect`: one JSON object per WebSocket text frame.

use bytes::{BufMut, BytesMut};

use crate::base::cursor::Cursor;
use crate::codec::encoding::Encoding;
use crate::codec::events::{cursor_len, put_cursor};
use crate::codec::frame::{self, CloseCode, OpCode};
use crate::codec::http::{decimal_len, put_decimal};
use crate::codec::object::Message;
use crate::model::name::ChannelName;
use crate::protocol::io::Io;
use crate::protocol::multiplex::event::{Event, put_parts};
use crate::protocol::multiplex::session::{Behavior, Client, Format, TransportKind};

pub(super) static FORMAT: Format = Format { is_direct: true, ..Format::new(TransportKind::WebSocket, &WebSocket) };

#[derive(Debug)]
struct WebSocket;

/// Appends the frame of an [`Event::Receipt`] that confirms no option of a task. `id` is JSON.
fn put_receipt(out: &mut BytesMut, id: &str, cursor: Option<Cursor>, clients: u64, size_max: Option<u64>) {
    const ID: &[u8] = br#"{"event":"ok","id":"#;
    const CURSOR: &[u8] = br#","cursor":"#;
    const CLIENTS: &[u8] = br#","clients":"#;
    const SIZE_MAX: &[u8] = br#","maxSize":"#;
    let length = ID.len() + id.len() + CURSOR.len() + cursor_len(cursor) + CLIENTS.len() + decimal_len(clients) + 1;
    let length = length + size_max.map_or(0, |size| SIZE_MAX.len() + decimal_len(size));
    // A buffer without spare capacity becomes `Bytes` without another allocation.
    out.reserve(frame::encoded_len(length));
    frame::encode_header(out, OpCode::Text, false, length);
    out.extend_from_slice(ID);
    out.extend_from_slice(id.as_bytes());
    out.extend_from_slice(CURSOR);
    put_cursor(out, cursor);
    out.extend_from_slice(CLIENTS);
    put_decimal(out, clients);
    if let Some(size) = size_max {
        out.extend_from_slice(SIZE_MAX);
        put_decimal(out, size);
    }
    out.put_u8(b'}');
}

impl Behavior for WebSocket {
    fn encoding(&self, _: bool) -> Encoding {
        Encoding::Tagged
    }

    fn put_event(&self, out: &mut BytesMut, event: &Event) {
        // Every publish gets one, and a general encoding needs a second buffer.
        if let Event::Receipt { id, cursor, clients, task: None, size_max } = *event
            && id.get().is_ascii()
        {
            return put_receipt(out, id.get(), cursor, clients, size_max);
        }
        let json = event.to_json();
        let parts = json.object(b"");
        let length = parts.iter().map(|part| part.len()).sum();
        out.reserve(frame::HEADER_BYTES_MAX + length);
        frame::encode_header(out, OpCode::Text, false, length);
        put_parts(out, &parts);
    }

    fn put_matched(&self, out: &mut BytesMut, name: &ChannelName, pattern: &ChannelName, message: &Message) {
        frame::encode_text_with(out, |out| message.put_matched(out, name.as_str(), pattern.as_str()));
    }

    fn close(&self, io: &mut Io, client: &Client, code: CloseCode, reason: &str) {
        io.conns().close_websocket(client.conn(), code, reason, false);
    }
}
