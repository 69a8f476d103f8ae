//! The same requests in the protocols of wrs and of Centrifugo, which uses JSON.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::Arc;

use serde_json::{Value, json};
use wrs_benches::backend;
use wrs_benches::load::driver::{Client, Connection, Messages, unexpected};
use wrs_benches::load::shipped::{self, Backend};
use wrs_benches::load::tokens::{API_TOKEN, jwt};
use wrs_benches::load::{frame, http};

use crate::clients::{self, Script};

#[derive(Clone, Copy)]
pub(crate) enum Product {
    Wrs,
    Centrifugo,
}

impl Product {
    /// The path of a user's WebSocket, and a client that subscribes on it and counts the confirmations.
    pub(crate) fn login(self, user: usize, channels: &[String]) -> (String, Script) {
        let (token, mut frames) = (jwt(&format!("user{user}"), Value::Null), Vec::new());
        match self {
            Product::Wrs => {
                for channel in channels {
                    frame::text(json!({ "op": "subscribe", "channel": channel }).to_string().as_bytes(), &mut frames);
                }
                (format!("/connect?token={token}"), Script::cyclic(vec![frames], clients::subscriptions))
            }
            Product::Centrifugo => {
                let mut commands = json!({ "id": 1, "connect": { "token": token } }).to_string();
                for (channel, id) in channels.iter().zip(2..) {
                    commands += &format!("\n{}", json!({ "id": id, "subscribe": { "channel": channel } }));
                }
                frame::text(commands.as_bytes(), &mut frames);
                ("/connection/websocket".to_owned(), Script::cyclic(vec![frames], subscriptions))
            }
        }
    }

    /// A backend that publishes to random channels, with an idempotency key for each message.
    pub(crate) fn publisher(self, stream: TcpStream, channels: Arc<[String]>, seed: usize) -> Connection {
        match self {
            Product::Wrs => Connection::new(stream, Backend::new(&jwt("backend", Value::Null), channels, seed)),
            Product::Centrifugo => Connection::new(stream, Publisher { channels, messages: Messages::new(seed) }),
        }
    }

    /// A backend that sends `data` to each list of channels in one request, without a key.
    pub(crate) fn broadcaster<'a>(self, lists: impl Iterator<Item = &'a [String]>, data: &str) -> Script {
        match self {
            Product::Wrs => {
                let bodies = lists.map(|channels| json!({ "messages": [{ "channels": channels, "data": data }] }));
                let requests =
                    bodies.map(|body| backend::request("POST", "/messages", Some(API_TOKEN), &body.to_string()));
                Script::cyclic(requests.collect(), shipped::parse_response)
            }
            Product::Centrifugo => {
                let bodies = lists.map(|channels| format!(r#"{{"channels":{},"data":{data}}}"#, json!(channels)));
                Script::cyclic(bodies.map(|body| api_request("broadcast", &body)).collect(), api_responses)
            }
        }
    }
}

struct Publisher {
    channels: Arc<[String]>,
    messages: Messages,
}

impl Client for Publisher {
    fn request(&mut self, out: &mut Vec<u8>) {
        let channel = self.channels.get(self.messages.channel(self.channels.len())).map_or("", String::as_str);
        let (key, data) = (shipped::uuid_key(), self.messages.payload());
        let body = format!(r#"{{"channel":"{channel}","idempotency_key":"{key}","data":{data}}}"#);
        out.extend(api_request("publish", &body));
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        api_responses(input)
    }
}

fn api_request(method: &str, body: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let _ = write!(out, "POST /api/{method} HTTP/1.1\r\nHost: 127.0.0.1\r\nX-API-Key: {API_TOKEN}\r\n");
    let _ = write!(out, "Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    out
}

/// Counts the responses that report a position in a history. Centrifugo also sends its errors with the status 200.
fn api_responses(input: &[u8]) -> io::Result<(usize, u64)> {
    // A long response is chunked. Only one request is in flight, so its last chunk ends the input.
    let is_complete =
        http::response(input)?.is_some_and(|(_, body)| !body.is_empty() || input.ends_with(b"\r\n0\r\n\r\n"));
    if !is_complete {
        return Ok((0, 0));
    }
    let text = String::from_utf8_lossy(input);
    if text.contains(r#""offset":"#) && !text.contains(r#""error":"#) {
        Ok((input.len(), 1))
    } else {
        Err(unexpected(input))
    }
}

/// Counts the subscriptions that Centrifugo has confirmed as recoverable. A frame has one reply per line.
fn subscriptions(input: &[u8]) -> io::Result<(usize, u64)> {
    let (mut count, mut error) = (0, None);
    let used = frame::scan(input, |_, replies| {
        for reply in String::from_utf8_lossy(replies).lines() {
            if reply.contains(r#""recoverable":true"#) {
                count += 1;
            } else if !reply.contains(r#""connect":"#) {
                error = Some(unexpected(reply.as_bytes()));
            }
        }
    })?;
    error.map_or(Ok((used, count)), Err)
}
