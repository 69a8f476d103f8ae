//! The bodies of webhook requests: JSON objects with `type`, `timestamp` and `data`, as Standard Webhooks recommends.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::UrlRequest;
use crate::base::cursor::Cursor;
use crate::base::time::rfc_3339;
use crate::codec::frame::OpCode;
use crate::codec::json::put_string;
use crate::codec::object;
use crate::codec::source::Source;

/// The start of the names of a feed's own records. No client can publish under such a name.
const FEED_PREFIX: &[u8] = b"wrs.feed.";

/// Encodes the messages after `before` in the format of a long poll. Each batch in `runs` has its arrival time in milliseconds since
/// 1970. If `as_list` is set, `data` is an array, even for a single message.
pub(crate) fn put_messages(before: Cursor, runs: &[(u64, Bytes)], as_list: bool) -> BytesMut {
    let mut out = BytesMut::with_capacity(256);
    // The timestamp is the same in every attempt, so the whole body is too.
    let newest = runs.last().map_or(0, |(time, _)| *time);
    put_head(&mut out, if as_list { "messages" } else { "message" }, newest);
    if as_list {
        out.put_u8(b'[');
    }
    let batches = runs.iter().map(|(time, frames)| (*time, &frames[..]));
    for (index, message) in object::stored_messages(before, batches).enumerate() {
        if index > 0 {
            out.put_u8(b',');
        }
        message.put_object(&mut out);
    }
    if as_list {
        out.put_u8(b']');
    }
    out.put_u8(b'}');
    out
}

/// Encodes a gap that ends at `end`. `lost` is the number of missing messages, if known. `time` is in milliseconds since 1970.
pub(crate) fn put_gap(end: Cursor, lost: Option<u64>, time: u64) -> BytesMut {
    let mut out = BytesMut::with_capacity(96);
    put_head(&mut out, "gap", time);
    let lost = lost.map_or_else(|| "null".to_owned(), |lost| lost.to_string());
    out.put_slice(format!("{{\"lost\":{lost},\"cursor\":\"{end}\"}}}}").as_bytes());
    out
}

/// Encodes the event for a stream that has ended at the cursor `end`. `time` is when it was closed, in milliseconds since 1970.
pub(crate) fn put_closed(end: Cursor, time: u64) -> BytesMut {
    let mut out = BytesMut::with_capacity(96);
    put_head(&mut out, "closed", time);
    out.put_slice(format!("{{\"cursor\":\"{end}\"}}}}").as_bytes());
    out
}

/// The body of a message in the raw format. A record that the feed itself has made, such as a join, often has `{}` as its payload.
/// It gets the fields `name`, `user` and `source` in addition, so that the signed body says what has happened.
pub(crate) fn raw_body([user, name, source]: [&[u8]; 3], payload: &[u8]) -> BytesMut {
    let fields = payload.strip_prefix(b"{").filter(|_| name.starts_with(FEED_PREFIX));
    let Some(fields) = fields else { return BytesMut::from(payload) };
    let mut out = BytesMut::from(&b"{\"name\":"[..]);
    put_string(&mut out, &String::from_utf8_lossy(name));
    if !user.is_empty() {
        out.put_slice(b",\"user\":");
        put_string(&mut out, &String::from_utf8_lossy(user));
    }
    if let Some(source) = Source::decode(source) {
        source.put_member(&mut out);
    }
    if fields != b"}" {
        out.put_u8(b',');
    }
    out.put_slice(fields);
    out
}

impl UrlRequest {
    /// Sets the headers for a message that is sent as a raw body. A feed's record also gets headers for its name and source.
    pub(crate) fn describe_raw_body(&mut self, [_, name, source]: [&[u8]; 3], opcode: OpCode, payload: &[u8]) {
        let source = Source::decode(source);
        if source.is_some() || name.starts_with(FEED_PREFIX) {
            let name = std::str::from_utf8(name).ok().filter(|name| !name.is_empty());
            if let Some(name) = name {
                self.set_header("WRS-Name", name);
            }
            if let Some(source) = source {
                self.set_header("WRS-Source", source.channel);
            }
        }
        self.set_header("Content-Type", raw_content_type(opcode, payload));
    }
}

/// The media type of a raw body. Receivers such as Slack parse a body only if it is declared as JSON.
fn raw_content_type(opcode: OpCode, payload: &[u8]) -> &'static str {
    let is_json = || {
        matches!(payload.trim_ascii_start().first(), Some(b'{' | b'['))
            && serde_json::from_slice::<serde::de::IgnoredAny>(payload).is_ok()
    };
    match opcode {
        OpCode::Text if is_json() => "application/json",
        OpCode::Text => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

/// Writes the start of the object, up to the value of `data`.
pub(crate) fn put_head(out: &mut BytesMut, kind: &str, time: u64) {
    let time = rfc_3339(Duration::from_millis(time));
    out.put_slice(format!("{{\"type\":\"{kind}\",\"timestamp\":\"{time}\",\"data\":").as_bytes());
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::codec::frame;

    #[test]
    fn messages_have_the_same_format_as_in_a_poll() {
        let mut run = BytesMut::new();
        frame::encode(&mut run, OpCode::Text, "é\"".as_bytes());
        frame::encode(&mut run, OpCode::Binary, b"\xFF");
        let before = Cursor::parse("q8Zt1LmC-4").unwrap();
        let first = json!({"cursor": "q8Zt1LmC-5", "time": 5, "type": "text", "data": "é\""});
        let second = json!({"cursor": "q8Zt1LmC-6", "time": 5, "type": "binary", "data": "/w=="});
        let read = |bytes: BytesMut| serde_json::from_slice::<Value>(&bytes).unwrap();
        let both = [(5, run.freeze())];
        assert_eq!(
            read(put_messages(before, &both, true)),
            json!({"type": "messages", "timestamp": "1970-01-01T00:00:00.005Z", "data": [first, second]})
        );
        let mut one = BytesMut::new();
        frame::encode(&mut one, OpCode::Text, "é\"".as_bytes());
        let one = [(5, one.freeze())];
        let message = json!({"type": "message", "timestamp": "1970-01-01T00:00:00.005Z", "data": first});
        assert_eq!(read(put_messages(before, &one, false)), message);
        assert_eq!(read(put_messages(before, &one, true))["data"], json!([first]));
        assert_eq!(read(put_gap(before, Some(3), 0))["data"], json!({"lost": 3, "cursor": "q8Zt1LmC-4"}));
        assert_eq!(read(put_gap(before, None, 0))["data"]["lost"], Value::Null);
    }
}
