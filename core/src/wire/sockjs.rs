//! The frames of SockJS, and how each transport writes them. Inside the node, a frame is a line that ends with LF.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};

use super::encoding::Form;
use super::frame::{self, OpCode};
use super::json::put_string;

/// Some browsers report no progress of a response before this many bytes have arrived.
const PRELUDE_BYTES: usize = 2_048;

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
    pub(crate) fn form(&self, in_chunks: bool) -> Option<Form> {
        match self {
            Receiver::Xhr | Receiver::Jsonp(_) => None,
            Receiver::XhrStreaming => Some(Form::Quoted { in_chunks }),
            Receiver::EventSource => Some(Form::Events { json: false, in_chunks }),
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

/// Parses a client's frame: a list of messages, or a single one.
pub(crate) fn parse_messages(frame: &[u8]) -> Option<Vec<String>> {
    if frame.trim_ascii_start().starts_with(b"\"") {
        return serde_json::from_slice(frame).ok().map(|message| vec![message]);
    }
    serde_json::from_slice(frame).ok()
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
    fn each_transport_wraps_a_frame_in_its_own_way() {
        let encode = |receiver: Receiver| receiver.encode("a[\"5% hi\"]\n".into());
        assert_eq!(encode(Receiver::Xhr), "a[\"5% hi\"]\n");
        assert_eq!(encode(Receiver::EventSource), "data: a[\"5%25 hi\"]\r\n\r\n");
        assert_eq!(encode(Receiver::Jsonp("_jp.a1".into())), "/**/_jp.a1(\"a[\\\"5% hi\\\"]\");\r\n");
    }
}
