//! The frames of SockJS, and how each transport writes them. Inside the node, a frame is a line that ends with LF.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use serde::de::{self, Deserialize, Deserializer, SeqAccess, Visitor};

use super::encoding::{Encoding, EventFormat};
use super::frame::{self, OpCode};
use super::json::put_string;

/// Some browsers report no progress of a response before this many bytes have arrived.
const PRELUDE_BYTES: usize = 2_048;
/// The most messages in one frame of a client.
pub(crate) const MESSAGES_MAX: usize = 1 << 16;

/// The size limit of a client's frame with one message. The client writes a control character in six bytes and an emoji in twelve.
/// That also covers a JSON document for `/connect`, which can be twice as long as its message but has no control characters.
pub(crate) fn frame_bytes_max(message_bytes_max: usize) -> usize {
    const ENVELOPE_BYTES_MAX: usize = 64 << 10;
    message_bytes_max.saturating_mul(6).saturating_add(ENVELOPE_BYTES_MAX)
}

/// The size limit of a frame over HTTP. It has all messages that the application has sent during the previous request.
pub(crate) fn burst_bytes_max(message_bytes_max: usize) -> usize {
    const BURST_BYTES: usize = 8 << 20;
    frame_bytes_max(message_bytes_max).max(BURST_BYTES)
}

/// How a request receives frames.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Receiver {
    Xhr,
    XhrStreaming,
    EventSource,
    /// With the name of the callback.
    Jsonp(Box<str>),
}

impl Receiver {
    /// The encoding of the response, if that is a stream.
    pub(crate) fn encoding(&self, in_chunks: bool) -> Option<Encoding> {
        match self {
            Receiver::Xhr | Receiver::Jsonp(_) => None,
            Receiver::XhrStreaming => Some(Encoding::Quoted { in_chunks }),
            Receiver::EventSource => Some(Encoding::Events { format: EventFormat::Plain, in_chunks }),
        }
    }

    /// The start of a stream.
    pub(crate) fn prelude(&self) -> Bytes {
        if *self == Receiver::EventSource { "\r\n".into() } else { ("h".repeat(PRELUDE_BYTES) + "\n").into() }
    }

    /// Only the `Xhr` transports accept several lines at once.
    pub(crate) fn encode(&self, line: Bytes) -> Bytes {
        let frame = || String::from_utf8_lossy(line.strip_suffix(b"\n").unwrap_or(&line));
        match self {
            Receiver::Xhr | Receiver::XhrStreaming => line,
            // The client applies `decodeURI`.
            Receiver::EventSource => format!("data: {}\r\n\r\n", frame().replace('%', "%25")).into(),
            Receiver::Jsonp(callback) => {
                let mut out = BytesMut::from(format!("/**/{callback}(").as_str());
                put_string(&mut out, &frame());
                out.put_slice(b");\r\n");
                out.freeze()
            }
        }
    }
}

/// Browsers drop or change these characters in some transports.
fn needs_escape(character: char) -> bool {
    matches!(character, '\u{200c}'..='\u{200f}' | '\u{2028}'..='\u{202f}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}')
}

fn put_text(out: &mut BytesMut, text: &str) {
    if !text.contains(needs_escape) {
        return put_string(out, text);
    }
    for character in serde_json::Value::from(text).to_string().chars() {
        match needs_escape(character) {
            true => out.put_slice(format!("\\u{:04x}", u32::from(character)).as_bytes()),
            false => out.put_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Encodes the messages among WebSocket server frames as one line, binary ones in Base64. Returns `None` if there are none.
pub(crate) fn encode_messages(frames: &[u8]) -> Option<Vec<u8>> {
    let mut out = BytesMut::with_capacity(frames.len() + 8);
    for (opcode, payload) in frame::own(frames).filter(|(opcode, _)| !opcode.is_control()) {
        out.put_slice(if out.is_empty() { b"a[" } else { b"," });
        match opcode {
            OpCode::Binary => put_string(&mut out, &STANDARD.encode(payload)),
            _ => put_text(&mut out, &String::from_utf8_lossy(payload)),
        }
    }
    (!out.is_empty()).then(|| [&out[..], b"]\n"].concat())
}

/// Why a client's frame is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadFrame {
    NotAList,
    TooManyMessages,
}

/// A JSON string in which half of a surrogate pair becomes U+FFFD, as it does in a browser's `WebSocket.send`.
struct Text(String);

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    /// `serde_json` writes a lone surrogate as three bytes, each of which is an invalid sequence of UTF-8.
    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Text, E> {
        let mut text = String::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            text.push_str(chunk.valid());
            text.extend((chunk.invalid() == [0xED]).then_some(char::REPLACEMENT_CHARACTER));
        }
        Ok(Text(text))
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(TextVisitor)
    }
}

/// Collects messages, and fails after one more than [`MESSAGES_MAX`].
struct ListVisitor<'m>(&'m mut Vec<String>);

impl<'de> Visitor<'de> for ListVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of strings")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while let Some(Text(text)) = list.next_element()? {
            self.0.push(text);
            if self.0.len() > MESSAGES_MAX {
                return Err(de::Error::invalid_length(self.0.len(), &self));
            }
        }
        Ok(())
    }
}

/// Parses a client's frame: a list of messages, or a single one.
pub(crate) fn parse_messages(frame: &[u8]) -> Result<Vec<String>, BadFrame> {
    let frame = str::from_utf8(frame).map_err(|_| BadFrame::NotAList)?;
    if frame.trim_ascii_start().starts_with('"') {
        return serde_json::from_str(frame).map(|Text(text)| vec![text]).map_err(|_| BadFrame::NotAList);
    }
    let (mut json, mut messages) = (serde_json::Deserializer::from_str(frame), Vec::new());
    match json.deserialize_seq(ListVisitor(&mut messages)).and_then(|()| json.end()) {
        Ok(()) => Ok(messages),
        Err(_) if messages.len() > MESSAGES_MAX => Err(BadFrame::TooManyMessages),
        Err(_) => Err(BadFrame::NotAList),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_become_one_list_without_characters_that_browsers_change() {
        let mut frames = BytesMut::new();
        frame::encode(&mut frames, OpCode::Ping, b"");
        assert_eq!(encode_messages(&frames), None);
        frame::encode(&mut frames, OpCode::Text, "é\n\u{2028}".as_bytes());
        frame::encode(&mut frames, OpCode::Binary, &[1, 2]);
        assert_eq!(encode_messages(&frames).unwrap(), "a[\"é\\n\\u2028\",\"AQI=\"]\n".as_bytes());
    }

    #[test]
    fn half_of_a_surrogate_pair_becomes_the_replacement_character() {
        let frame = br#"["hi \ud83d", "\ude00\ud83d\ude00", "\ud83d\ud83d\n", "\ud83dx\ud7ff", "\\ud83d"]"#;
        let texts = ["hi \u{fffd}", "\u{fffd}😀", "\u{fffd}\u{fffd}\n", "\u{fffd}x\u{d7ff}", "\\ud83d"];
        assert_eq!(parse_messages(frame).unwrap(), texts);
        for invalid in [&b"[\"\xed\xa0\xbd\"]"[..], b"[\"\xff\"]", b"[[97]]", b"[1]", b"{}", b"[\"a\"]x", b""] {
            assert_eq!(parse_messages(invalid), Err(BadFrame::NotAList));
        }
    }

    #[test]
    fn each_transport_has_its_own_framing() {
        let encode = |receiver: Receiver| receiver.encode("a[\"5% hi\"]\n".into());
        assert_eq!(encode(Receiver::Xhr), "a[\"5% hi\"]\n");
        assert_eq!(encode(Receiver::EventSource), "data: a[\"5%25 hi\"]\r\n\r\n");
        assert_eq!(encode(Receiver::Jsonp("_jp.a1".into())), "/**/_jp.a1(\"a[\\\"5% hi\\\"]\");\r\n");
    }
}
