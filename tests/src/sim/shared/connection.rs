//! A client's connection to one of the relays.

use serde_json::Value;
use wrs_core::unstable::codec::deflate::Inflate;

use super::relay::Relay;
use super::trace::trace;
use crate::kit::client::{Piece, Response, Stream, frame, upgrade};
use crate::kit::node::Conn;

pub const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
pub const SECRET: &str = "a secret of at least thirty-two bytes";

pub struct Connection {
    pub relay: usize,
    conn: Conn,
    stream: Stream,
    /// The response, or the frame, with which the relay has ended it.
    end: Option<Piece>,
}

impl Connection {
    fn open(relays: &mut [Relay], relay: usize, request: &str) -> Self {
        let conn = relays[relay].node.open([192, 0, 2, 1].into(), false);
        trace!(
            "relay {relay} {conn:?} > {} {}",
            request.split(['?', '\r']).next().unwrap(),
            request.rsplit('\n').next().unwrap()
        );
        relays[relay].write(conn, request.as_bytes());
        Connection { relay, conn, stream: Stream::default(), end: None }
    }

    /// Opens `/connect` with the API token.
    pub fn connect(relays: &mut [Relay], relay: usize) -> Self {
        Connection::open(relays, relay, &upgrade(&format!("/connect?keys=strict&auth={API_TOKEN}"), ""))
    }

    pub fn connect_with(relays: &mut [Relay], relay: usize, jwt: &str) -> Self {
        Connection::open(relays, relay, &upgrade(&format!("/connect?token={jwt}"), ""))
    }

    /// `target` starts with the method.
    pub fn request(relays: &mut [Relay], relay: usize, target: &str, token: &str, body: &str) -> Self {
        Connection::request_with(relays, relay, target, token, "", body)
    }

    /// Like [`Connection::request`], with further headers. Each ends with CRLF.
    pub fn request_with(
        relays: &mut [Relay],
        relay: usize,
        target: &str,
        token: &str,
        headers: &str,
        body: &str,
    ) -> Self {
        let head = format!("Host: a\r\n{headers}Authorization: Bearer {token}\r\nContent-Length: {}", body.len());
        Connection::open(relays, relay, &format!("{target} HTTP/1.1\r\n{head}\r\n\r\n{body}"))
    }

    /// Takes the response to a request, once it has arrived.
    pub fn response(&mut self, relays: &mut [Relay]) -> Option<Response> {
        self.receive(relays);
        let Piece::Response(response) = self.end.take()? else { return None };
        Some(response)
    }

    pub fn send(&self, relays: &mut [Relay], operation: &Value) {
        self.send_all(relays, std::slice::from_ref(operation));
    }

    /// Sends the operations in one write.
    pub fn send_all(&self, relays: &mut [Relay], operations: &[Value]) {
        let mut bytes = Vec::new();
        for operation in operations {
            trace!("relay {} {:?} > {operation}", self.relay, self.conn);
            frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        }
        relays[self.relay].write(self.conn, &bytes);
    }

    /// Returns the objects that have arrived since the last call.
    pub fn receive(&mut self, relays: &mut [Relay]) -> Vec<Value> {
        let (received, mut objects) = (relays[self.relay].node.take_received(self.conn), Vec::new());
        if received.is_empty() {
            return objects;
        }
        trace!(
            "relay {} {:?} < {}",
            self.relay,
            self.conn,
            String::from_utf8_lossy(&received).replace(char::is_control, " ")
        );
        self.stream.feed(&received);
        let mut inflate = Inflate::new();
        while let Some(piece) = self.stream.next(&mut inflate).unwrap() {
            match piece {
                Piece::Response(response) if response.status == 101 => {}
                Piece::Frame(0x81, text) => objects.push(serde_json::from_slice(&text).unwrap()),
                Piece::Frame(0x89, _) => {}
                end => {
                    self.end = Some(end);
                    self.close(relays);
                }
            }
        }
        objects
    }

    /// Why the connection has ended, if it has.
    pub fn end(&self, relays: &[Relay]) -> Option<String> {
        let relay = &relays[self.relay];
        match &self.end {
            Some(Piece::Frame(_, payload)) => {
                Some(format!("{:?}", payload.first_chunk().copied().map(u16::from_be_bytes)))
            }
            Some(Piece::Response(response)) => Some(String::from_utf8_lossy(&response.body).into_owned()),
            None => (relay.has_ended() || relay.node.has_ended(self.conn)).then(|| "no close frame".to_owned()),
        }
    }

    pub fn close(&self, relays: &mut [Relay]) {
        trace!("relay {} {:?} closes", self.relay, self.conn);
        relays[self.relay].disconnect(self.conn);
    }
}

/// The log id and the offset.
pub fn parse_cursor(cursor: &Value) -> (String, u64) {
    let (log, offset) = cursor.as_str().and_then(|text| text.split_once('-')).unwrap_or_else(|| panic!("{cursor}"));
    (log.to_owned(), offset.parse().unwrap())
}
