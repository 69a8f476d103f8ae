//! One connection. Turns what it receives on any transport into JSON values.
//!
//! A response becomes `status`, `headers` and `body`. Each frame or line of a stream becomes a value of its own, and the end of
//! the connection becomes `end`.

use serde_json::{Map, Value, json};
use wrs_core::unstable::codec::deflate::Inflate;

use crate::kit::client::{Piece, Stream};
use crate::kit::node::{Conn, Node};

enum State {
    /// The bytes of a response that is not complete.
    Waiting(Vec<u8>),
    WebSocket(Stream),
    /// An event stream or a JSON stream, with the bytes of its next chunk.
    Streaming(Vec<u8>),
    Ended,
}

pub(crate) struct Client {
    pub relay: usize,
    pub conn: Conn,
    /// The channel in the request's path, or an empty text.
    pub channel: String,
    state: State,
}

pub(crate) fn parse_text(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap_or_else(|_| String::from_utf8_lossy(text).into())
}

/// The status, and the headers that are about the channel.
pub(crate) fn parse_head(head: &str) -> Value {
    let mut headers = Map::new();
    for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        let name = name.to_ascii_lowercase();
        if name.starts_with("wrs-") || ["content-type", "link", "location"].contains(&name.as_str()) {
            headers.insert(name, value.into());
        }
    }
    json!({"status": head.split(' ').nth(1).and_then(|status| status.parse::<u16>().ok()), "headers": headers})
}

fn take_chunk(bytes: &mut Vec<u8>) -> Option<String> {
    let start = bytes.iter().position(|byte| *byte == b'\n')? + 1;
    let size = usize::from_str_radix(String::from_utf8_lossy(&bytes[..start]).trim(), 16).unwrap();
    let chunk = String::from_utf8_lossy(bytes.get(start..start + size)?).into_owned();
    bytes.drain(..start + size + 2);
    Some(chunk)
}

impl Client {
    pub(crate) fn open(node: &mut Node, relay: usize, channel: &str, request: &str) -> Self {
        let conn = node.open([192, 0, 2, 1].into(), false);
        node.write(conn, request.as_bytes());
        Client { relay, conn, channel: channel.to_owned(), state: State::Waiting(Vec::new()) }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Returns what has arrived since the last call.
    pub(crate) fn receive(&mut self, node: &mut Node) -> Vec<Value> {
        let bytes = node.take_received(self.conn);
        let mut values = Vec::new();
        if !bytes.is_empty() {
            self.feed(&bytes, &mut values);
        }
        if self.has_ended() {
            node.disconnect(self.conn);
        } else if node.has_ended(self.conn) {
            self.state = State::Ended;
            values.push(json!({"end": "the connection was cut"}));
        }
        values
    }

    fn feed(&mut self, bytes: &[u8], values: &mut Vec<Value>) {
        match &mut self.state {
            State::Waiting(buffer) => {
                buffer.extend_from_slice(bytes);
                let buffer = std::mem::take(buffer);
                self.read_response(buffer, values);
            }
            State::WebSocket(stream) => {
                stream.feed(bytes);
                let mut inflate = Inflate::new();
                while let Some(piece) = stream.next(&mut inflate).unwrap() {
                    match piece {
                        Piece::Response(response) => values.push(parse_head(&response.head)),
                        Piece::Frame(0x89, _) => {}
                        Piece::Frame(0x88, payload) => {
                            let code = payload.first_chunk().copied().map(u16::from_be_bytes);
                            values.push(json!({"end": "a close frame", "code": code}));
                            self.state = State::Ended;
                            return;
                        }
                        Piece::Frame(_, payload) => values.push(parse_text(&payload)),
                    }
                }
            }
            State::Streaming(buffer) => {
                buffer.extend_from_slice(bytes);
                while let Some(chunk) = take_chunk(buffer) {
                    if chunk.is_empty() {
                        values.push(json!({"end": "the last chunk"}));
                        self.state = State::Ended;
                        return;
                    }
                    // Heartbeats depend on the millisecond of the last message.
                    let lines = chunk.lines().filter(|line| !matches!(*line, "" | ":" | r#"{"event":"beat"}"#));
                    values.extend(lines.map(|line| parse_text(line.trim_start_matches("data: ").as_bytes())));
                }
            }
            State::Ended => {}
        }
    }

    fn read_response(&mut self, buffer: Vec<u8>, values: &mut Vec<Value>) {
        let head_length = buffer.windows(4).position(|window| window == b"\r\n\r\n").expect("a head is written whole");
        let mut response = parse_head(&String::from_utf8_lossy(&buffer[..head_length]));
        let content_type = response["headers"]["content-type"].as_str().unwrap_or_default();
        if response["status"] == 101 {
            self.state = State::WebSocket(Stream::default());
            return self.feed(&buffer, values);
        }
        if content_type.contains("event-stream") || content_type.contains("ndjson") {
            values.push(response);
            self.state = State::Streaming(Vec::new());
            return self.feed(&buffer[head_length + 4..], values);
        }
        let mut stream = Stream::default();
        stream.feed(&buffer);
        let Some(Piece::Response(complete)) = stream.next(&mut Inflate::new()).unwrap() else {
            self.state = State::Waiting(buffer);
            return;
        };
        response["body"] = parse_text(&complete.body);
        values.push(response);
        self.state = State::Ended;
    }
}
