//! Encodes publishes exactly as the shipped clients do: `wrs.js` on `/connect`, and the Node and Python packages over
//! HTTP.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::driver::{Client, Messages, unexpected};
use super::http;

/// The label of a row that sends [`operation`].
pub const JS_LABEL: &str = "`wrs.js` publish with a JWT, a key and 200 B of JSON";
/// The label of a row that sends [`post`].
pub const POST_LABEL: &str = "`POST /messages` with a JWT, a key and 200 B of JSON";

/// Bits that look random, and never repeat in this process.
fn unique_bits() -> u128 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    // Multiplication by an odd number is a bijection.
    u128::from(NEXT.fetch_add(1, Ordering::Relaxed)).wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
}

/// A new idempotency key in the format of a UUID, for the systems that need a key per message.
pub fn uuid_key() -> String {
    let mut key = format!("{:032x}", unique_bits());
    for position in [20, 16, 12, 8] {
        key.insert(position, '-');
    }
    key
}

/// The numbered keys of one publisher.
pub struct Keys {
    publisher: String,
    next: u64,
    /// How many earlier messages may be unsettled.
    lead: u64,
}

impl Keys {
    /// For a publisher that has at most `in_flight` messages without a receipt.
    pub fn new(in_flight: usize) -> Keys {
        Keys { publisher: format!("{:022x}", unique_bits() >> 40), next: 0, lead: in_flight.saturating_sub(1) as u64 }
    }

    /// The key of the next message.
    pub fn next_key(&mut self) -> String {
        self.next_key_after(self.lead)
    }

    /// The key of the next message, while `unsettled` earlier ones have no receipt.
    pub fn next_key_after(&mut self, unsettled: u64) -> String {
        let sequence = self.next;
        self.next += 1;
        format!("~{}.{sequence}.{}", self.publisher, sequence.saturating_sub(unsettled))
    }
}

/// The text of a `publish` operation of `wrs.js`, whose connection has `keys=strict`. `data` travels as a JSON string.
///
/// `id` counts the operations of a connection. A channel gets a new `pipeline` whenever none of its messages is queued or in flight.
pub fn operation(channel: &str, data: &str, key: Option<&str>, pipeline: u64, id: u64) -> Vec<u8> {
    let mut text = Vec::with_capacity(2 * data.len() + 128);
    let _ = write!(text, r#"{{"op":"publish","channel":"{channel}","data":"#);
    let _ = serde_json::to_writer(&mut text, data);
    if let Some(key) = key {
        let _ = write!(text, r#","key":"{key}""#);
    }
    let _ = write!(text, r#","pipeline":{pipeline},"id":{id}}}"#);
    text
}

/// Appends the request of the Node package's `publish`, with the next key.
///
/// The Python package sends the same fields, with fewer headers.
pub fn post(token: &str, keys: &mut Keys, channel: &str, data: &str, out: &mut Vec<u8>) {
    const FETCH_HEADERS: &str = "accept: */*\r\naccept-language: *\r\nsec-fetch-mode: cors\r\nuser-agent: node\r\n\
                                 accept-encoding: gzip, deflate\r\n";
    let mut body = Vec::with_capacity(2 * data.len() + 128);
    let _ = write!(body, r#"{{"messages":[{{"key":"{}","data":"#, keys.next_key());
    let _ = serde_json::to_writer(&mut body, data);
    let _ = write!(body, r#","channels":["{channel}"]}}]}}"#);
    let _ = write!(out, "POST /messages?keys=strict HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: keep-alive\r\n");
    let _ = write!(out, "Content-Type: application/json\r\nAuthorization: Bearer {token}\r\n{FETCH_HEADERS}");
    let _ = write!(out, "content-length: {}\r\n\r\n", body.len());
    out.extend_from_slice(&body);
}

/// Checks the body of a response to `POST /messages`, whose status is 200 even if a message was refused.
pub fn check_receipts(body: &[u8]) -> io::Result<()> {
    const SUCCESS: &[u8] = br#""failed":0"#;
    if body.windows(SUCCESS.len()).any(|window| window == SUCCESS) { Ok(()) } else { Err(unexpected(body)) }
}

/// Parses a response to [`post`], like [`Client::parse`].
pub fn parse_response(input: &[u8]) -> io::Result<(usize, u64)> {
    let Some((length, body)) = http::response(input)? else { return Ok((0, 0)) };
    check_receipts(body).map(|()| (length, 1))
}

/// The names `namespace:0`, `namespace:1` and so on.
pub fn channel_names(namespace: &str, count: usize) -> Arc<[String]> {
    (0..count).map(|number| format!("{namespace}:{number}")).collect()
}

/// A backend that sends [`post`] to random channels.
pub struct Backend {
    token: String,
    channels: Arc<[String]>,
    messages: Messages,
    keys: Keys,
}

impl Backend {
    /// Equal seeds draw equal channels and payloads.
    pub fn new(token: &str, channels: Arc<[String]>, seed: usize) -> Backend {
        Backend { token: token.to_owned(), channels, messages: Messages::new(seed), keys: Keys::new(1) }
    }
}

impl Client for Backend {
    fn request(&mut self, out: &mut Vec<u8>) {
        let channel = self.channels.get(self.messages.channel(self.channels.len())).map_or("", String::as_str);
        post(&self.token, &mut self.keys, channel, self.messages.payload(), out);
    }

    fn parse(&mut self, input: &[u8], _: &mut Vec<u8>) -> io::Result<(usize, u64)> {
        parse_response(input)
    }
}
