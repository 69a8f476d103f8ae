//! The transport `websocket`: SockJS's frames on a WebSocket, which needs no session.

use bytes::{Bytes, BytesMut};

use super::{ID, SockJs};
use crate::api::problem::Problem;
use crate::api::sockjs::Route;
use crate::base::id::{ChannelId, ConnId};
use crate::broker::bus::interface::{Key, Sink};
use crate::codec::encoding::Encoding;
use crate::codec::frame::{CloseCode, Fault, text_frame};
use crate::codec::handshake;
use crate::codec::sockjs::{BadFrame, parse_messages};
use crate::protocol::frames;
use crate::protocol::io::Io;
use crate::protocol::request::HttpRequest;
use crate::protocol::sessions::close_line;
use crate::transport::websocket::{Incoming, Interrupt};
use crate::transport::{ClientInfo, ClientOptions};

const NOT_A_LIST: Fault = Fault::protocol("a frame must be a JSON array of strings");

/// An empty line only causes a write. `framed` keeps the frame for the next client.
pub(super) fn send_line(io: &mut Io, conn: ConnId, line: &[u8], framed: &mut Option<Bytes>) {
    let frame = framed.get_or_insert_with(|| line.strip_suffix(b"\n").map(text_frame).unwrap_or_default());
    // Nothing may follow a close frame.
    if io.transport.client(conn).is_some() {
        io.conns().deliver(conn, frame.clone());
    }
}

impl SockJs {
    pub(super) fn open_websocket(&mut self, io: &mut Io, request: &HttpRequest, route: Route) -> Result<(), Problem> {
        let (conn, accept) = (request.conn(), request.upgrade(io.cx.config)?.accept);
        let key = self.add_link(io, request, route, Some(conn))?;
        let sender = Sink::Direct { conn, encoding: Encoding::Frames }.detached(io.broker.client(key), ChannelId::NONE);
        let mut head = BytesMut::new();
        handshake::encode_response(&mut head, &accept, None, None, sender.client);
        io.transport.date().add_to_head(&mut head);
        io.conns().send(conn, head.freeze());
        let options = ClientOptions { sends_sockjs: true, is_anonymous: true, ..Default::default() };
        io.conns().start_client(conn, ClientInfo { adapter: ID, sender, from: request.from }, options);
        // Each write is reported to the emulated connection.
        io.transport.set_steady(conn, false);
        self.connect(io, key);
        if io.is_too_late(conn) {
            self.close_link(io, key, io.drain_close_code(), "");
        }
        Ok(())
    }

    pub(super) fn read_websocket(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let Some(key) = io.transport.client(conn).map(|client| Key::of(client.sender.client)) else {
            return bytes.len();
        };
        let mut incoming = Incoming::new(bytes);
        let interrupt = loop {
            let busy = self.busy_until(io, key).filter(|_| !incoming.is_empty());
            let Some(reader) = io.transport.reader(io.cx.config, conn) else { return incoming.length() };
            let mut reader = reader.for_sockjs();
            if let Some(resume) = busy {
                reader.wait_until(resume);
                break Interrupt::End;
            }
            let parse = |frame: &[u8]| if frame.is_empty() { Ok(Vec::new()) } else { parse_messages(frame) };
            match reader.next(io.cx.now, &mut incoming, |message| parse(&message.payload)) {
                Ok(Ok(texts)) => match texts.iter().try_for_each(|text| self.feed_message(io, key, text.as_bytes())) {
                    Ok(()) => {}
                    Err(fault) => break Interrupt::Fault(fault),
                },
                Ok(Err(BadFrame::NotAList)) => break Interrupt::Fault(NOT_A_LIST),
                Ok(Err(BadFrame::TooManyMessages)) => break Interrupt::Fault(Fault::TOO_BIG),
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
        };
        frames::end_read(io, conn, &incoming, interrupt, |io, _, _| self.finish_link(io, key))
    }

    /// The close code is in SockJS's last frame, where the application sees it.
    pub(super) fn close_websocket(&mut self, io: &mut Io, key: Key, conn: ConnId, code: CloseCode, reason: &str) {
        self.remove_link(io, key);
        send_line(io, conn, &close_line(code, reason), &mut None);
        io.conns().close_websocket(conn, code, "", false);
    }
}
