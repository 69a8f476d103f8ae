//! A client's end of an HTTP request or a WebSocket. No function here advances the simulation.

use serde_json::Value;

use crate::kit::client::{Piece, frame, upgrade};
use crate::sim::cluster::checks::frames::check_reconnect_code;
use crate::sim::cluster::flow::ReadSpeed;
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, SECOND};

/// How long a client waits for a response. After that, the outcome counts as unknown.
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
/// How long bytes can still arrive after the node has closed the connection or has died.
const LINGER: u64 = 20 * MILLI;
pub(super) const STREAM_CLOSED: u16 = 4410;

/// A node and one of its shards.
pub(super) type Target = (usize, usize);

#[derive(Debug)]
pub(super) struct Connection {
    /// `None` if it was refused or is closed.
    client_index: Option<usize>,
    opened_at: u64,
    has_response: bool,
}

/// The outcome of a request. The status is 0 if there was no response.
#[derive(Debug, Default)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) body: Value,
}

impl Reply {
    /// Whether the request may or may not have had its effect.
    pub(super) fn is_unknown(&self) -> bool {
        // Permitted by docs/errors.md#status-codes: the outcome is unknown after 504, as it is without a response.
        matches!(self.status, 0 | 504)
    }

    pub(super) fn is_temporary(&self) -> bool {
        // Permitted by docs/errors.md#status-codes: 503 while the node, its disk or the cluster is unavailable.
        self.is_unknown() || self.status == 503
    }
}

/// What arrives on a WebSocket.
#[derive(Debug)]
pub(super) enum SocketEvent {
    Text(String),
    /// The last event. It has the close code, if the node has sent one.
    Ended(Option<u16>),
}

impl Connection {
    fn open(world: &mut World, (slot, shard): Target, request: String) -> Connection {
        let client_index = world.connect_at(slot, shard, true);
        Connection::start(world, client_index, request)
    }

    fn start(world: &mut World, client_index: Option<usize>, request: String) -> Connection {
        if let Some(client_index) = client_index {
            world.state.recorded.insert(client_index, Vec::new());
            world.state.client_sends(client_index, request.into_bytes());
        }
        Connection { client_index, opened_at: world.state.now(), has_response: false }
    }

    /// `line` is the method and the path, and `headers` are complete lines.
    pub(super) fn request(world: &mut World, target: Target, line: &str, headers: &str, body: &str) -> Connection {
        let length = body.len();
        let request = format!("{line} HTTP/1.1\r\nHost: a\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
        Connection::open(world, target, request)
    }

    pub(super) fn websocket(world: &mut World, target: Target, path: &str, headers: &str) -> Connection {
        Connection::open(world, target, upgrade(path, headers))
    }

    /// A WebSocket whose client reads slowly, through a small window.
    pub(super) fn slow_websocket(world: &mut World, (slot, shard): Target, path: &str) -> Connection {
        let client_index = world.connect_from([172, 18, 0, 1].into(), slot, shard, ReadSpeed::Slow, 1_000);
        Connection::start(world, client_index, upgrade(path, ""))
    }

    pub(super) fn opened_at(&self) -> u64 {
        self.opened_at
    }

    /// Whether the WebSocket is open.
    pub(super) fn can_send(&self, world: &World) -> bool {
        self.has_response
            && self.client_index.is_some_and(|client_index| world.state.model.clients[client_index].is_connected())
    }

    pub(super) fn send(&self, world: &mut World, messages: &[String]) {
        if let Some(client_index) = self.client_index.filter(|_| self.can_send(world)) {
            let mut bytes = Vec::new();
            for text in messages {
                frame(&mut bytes, 0x81, text.as_bytes(), [1, 2, 3, 4]);
            }
            world.state.client_sends(client_index, bytes);
        }
    }

    pub(super) fn close(&mut self, world: &mut World) {
        if let Some(client_index) =
            self.client_index.take().filter(|client_index| world.state.model.clients[*client_index].is_connected())
        {
            world.state.disconnect(client_index);
        }
    }

    fn next_piece(&mut self, world: &mut World) -> Option<Piece> {
        let (state, client_index) = (&mut world.state, self.client_index?);
        let stream = &mut state.model.clients[client_index].stream;
        stream.feed(&std::mem::take(state.recorded.get_mut(&client_index)?));
        stream.next(&mut state.inflate).expect("the node sends valid HTTP and WebSocket")
    }

    fn has_ended(&self, world: &World) -> bool {
        let now = world.state.now();
        let clients = &world.state.model.clients;
        let is_late = !self.has_response && now > self.opened_at + RESPONSE_TIMEOUT;
        is_late
            || self
                .client_index
                .is_none_or(|client_index| clients[client_index].ended.is_some_and(|(at, _)| now > at.time + LINGER))
    }

    /// Returns the outcome of a request once there is one, and closes the connection.
    pub(super) fn reply(&mut self, world: &mut World) -> Option<Reply> {
        let reply = match self.next_piece(world) {
            Some(Piece::Response(response)) => {
                Reply { status: response.status, body: serde_json::from_slice(&response.body).unwrap_or_default() }
            }
            _ if self.has_ended(world) => Reply::default(),
            _ => return None,
        };
        self.close(world);
        Some(reply)
    }

    pub(super) fn next_event(&mut self, world: &mut World) -> Result<Option<SocketEvent>, String> {
        let code = loop {
            match self.next_piece(world) {
                Some(Piece::Response(response)) => match response.status {
                    101 => self.has_response = true,
                    // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown
                    // outcome.
                    503 | 504 => break None,
                    status => return Err(format!("a handshake got {status}: {}", response.body.escape_ascii())),
                },
                Some(Piece::Frame(0x88, payload)) => {
                    let code = payload.first_chunk().copied().map(u16::from_be_bytes);
                    if code != Some(STREAM_CLOSED) {
                        check_reconnect_code(&payload)?;
                    }
                    break code;
                }
                Some(Piece::Frame(_, text)) => {
                    return Ok(Some(SocketEvent::Text(String::from_utf8_lossy(&text).into_owned())));
                }
                None if self.has_ended(world) => break None,
                None => return Ok(None),
            }
        };
        self.close(world);
        Ok(Some(SocketEvent::Ended(code)))
    }
}
