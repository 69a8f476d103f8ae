//! A client's end of a WebSocket, a stream or an HTTP connection.

use wrs_core::unstable::codec::deflate::Inflate;

use super::servers::{Conn, Servers};
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::shared_sim::connection::API_TOKEN;

pub(super) struct Connection {
    conn: Conn,
    stream: Stream,
    /// The start of a stream's next line.
    line: Vec<u8>,
    pub(super) is_upgraded: bool,
    pub(super) has_ended: bool,
}

impl Connection {
    pub(super) fn open(servers: &mut Servers, server: usize) -> Option<Connection> {
        let (stream, line, is_upgraded, has_ended) = Default::default();
        Some(Connection { conn: servers.open(server)?, stream, line, is_upgraded, has_ended })
    }

    /// Sends a request with the API token. `line` is its method and target. A body with several lines is several messages.
    pub(super) fn request(&self, servers: &mut Servers, line: &str, body: &str) {
        self.request_as(servers, API_TOKEN, line, body);
    }

    pub(super) fn request_as(&self, servers: &mut Servers, token: &str, line: &str, body: &str) {
        let kind = if body.contains('\n') { "application/x-ndjson" } else { "application/json" };
        let head = format!("Authorization: Bearer {token}\r\nContent-Type: {kind}\r\nContent-Length: {}", body.len());
        servers.write(self.conn, format!("{line} HTTP/1.1\r\nHost: a\r\n{head}\r\n\r\n{body}").into_bytes());
    }

    pub(super) fn upgrade(&self, servers: &mut Servers, token: &str, target: &str, headers: &str) {
        let headers = format!("Authorization: Bearer {token}\r\n{headers}");
        servers.write(self.conn, upgrade(target, &headers).into_bytes());
    }

    pub(super) fn send(&self, servers: &mut Servers, text: &str) {
        self.send_frame(servers, 0x81, text.as_bytes());
    }

    fn send_frame(&self, servers: &mut Servers, first: u8, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame(&mut bytes, first, payload, [0; 4]);
        servers.write(self.conn, bytes);
    }

    /// The responses and text frames that have arrived.
    pub(super) fn pieces(&mut self, servers: &mut Servers) -> Vec<Piece> {
        let (bytes, has_ended) = servers.read(self.conn);
        self.has_ended |= has_ended;
        if bytes.is_empty() {
            return Vec::new();
        }
        self.stream.feed(&bytes);
        let (mut pieces, mut inflate) = (Vec::new(), Inflate::new());
        while let Some(piece) = self.stream.next(&mut inflate).unwrap() {
            match piece {
                Piece::Response(response) if response.status == 101 => self.is_upgraded = true,
                Piece::Frame(0x88, _) => self.has_ended = true,
                Piece::Frame(0x89, payload) => self.send_frame(servers, 0x8A, &payload),
                piece => pieces.push(piece),
            }
        }
        pieces
    }

    /// The complete lines of a stream that have arrived, including those of its head and the sizes of its chunks.
    pub(super) fn lines(&mut self, servers: &mut Servers) -> Vec<String> {
        let (bytes, has_ended) = servers.read(self.conn);
        self.line.extend(bytes);
        let end = self.line.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
        let lines: Vec<_> = String::from_utf8_lossy(&self.line[..end]).lines().map(str::to_owned).collect();
        self.line.drain(..end);
        // Permitted by docs/errors.md#status-codes: 503 while a node or the store is unavailable.
        self.has_ended |= has_ended || lines.iter().any(|line| line == "0" || line.starts_with("HTTP/1.1 503"));
        lines
    }

    pub(super) fn close(self, servers: &mut Servers) {
        servers.close(self.conn);
    }
}
