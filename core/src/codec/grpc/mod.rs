//! The framing of gRPC and gRPC-Web. A frame is a flag byte, a length of four bytes and a message.

pub(crate) mod messages;
pub(crate) mod reflection;
mod status;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};

use super::frame::{CloseCode, Fault};
use super::object;
use messages::{Event, Message, Notice};
pub(crate) use status::Status;

pub(crate) const PROTO: &str = include_str!("relay.proto");
/// Tells a client that has compressed a message what it may use instead.
pub(crate) const ACCEPT_ENCODING: (&str, &str) = ("grpc-accept-encoding", "identity");
const HEADER_BYTES: usize = 5;
/// Room for the fields of a message other than its payload.
const FIELDS_BYTES_MAX: usize = 4 << 10;
/// The flag of the frame in which gRPC-Web sends its trailers.
const TRAILERS: u8 = 0x80;

const COMPRESSED: Fault = Fault { code: CloseCode::UNSUPPORTED, reason: "compressed messages are not supported" };
const INVALID: Fault = Fault::protocol("the request is not a valid gRPC message");

/// The largest frame that holds a message of `message_bytes_max`.
pub(crate) fn frame_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max.saturating_add(FIELDS_BYTES_MAX)
}

/// Consumes and decodes the next frame. Returns `None` if it is incomplete. Its length is checked as soon as that has arrived.
pub(crate) fn next<M: prost::Message + Default>(input: &mut &[u8], bytes_max: usize) -> Result<Option<M>, Fault> {
    let Some(([flag, length @ ..], rest)) = input.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    match flag {
        0 if length > bytes_max => return Err(Fault::TOO_BIG),
        0 => {}
        1 => return Err(COMPRESSED),
        _ => return Err(INVALID),
    }
    let Some((message, rest)) = rest.split_at_checked(length) else { return Ok(None) };
    *input = rest;
    M::decode(message).map(Some).map_err(|_| INVALID)
}

/// The variant of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Variant {
    /// On HTTP/2, with real trailers.
    Native,
    Web,
    /// gRPC-Web in Base64. Each frame is encoded on its own.
    WebText,
}

impl Variant {
    /// Returns the variant, and whether its messages are Protocol Buffers.
    pub(crate) fn of(content_type: &[u8]) -> Option<(Self, bool)> {
        let media_type = content_type.split(|byte| *byte == b';').next()?.trim_ascii().to_ascii_lowercase();
        let mut parts = media_type.splitn(2, |byte| *byte == b'+');
        let variant = match parts.next()? {
            b"application/grpc" => Variant::Native,
            b"application/grpc-web" => Variant::Web,
            b"application/grpc-web-text" => Variant::WebText,
            _ => return None,
        };
        Some((variant, parts.next().is_none_or(|codec| codec == b"proto")))
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Variant::Native => "application/grpc",
            Variant::Web => "application/grpc-web+proto",
            Variant::WebText => "application/grpc-web-text+proto",
        }
    }

    /// The largest request body with a frame of this size.
    pub(crate) fn body_bytes_max(self, frame_bytes_max: usize) -> usize {
        if self == Variant::WebText { frame_bytes_max.div_ceil(3).saturating_mul(4) } else { frame_bytes_max }
    }

    /// Decodes a request body, which must have exactly one message.
    pub(crate) fn decode<M: prost::Message + Default>(self, body: &[u8], bytes_max: usize) -> Result<M, Fault> {
        let decoded = (self == Variant::WebText).then(|| STANDARD.decode(body)).transpose().map_err(|_| INVALID)?;
        let mut input = decoded.as_deref().unwrap_or(body);
        next(&mut input, bytes_max)?.filter(|_| input.is_empty()).ok_or(INVALID)
    }

    fn put_frame(self, out: &mut BytesMut, flag: u8, length: usize, write: impl FnOnce(&mut BytesMut)) {
        let start = out.len();
        out.reserve(HEADER_BYTES + length);
        out.put_u8(flag);
        out.put_u32(length as u32);
        write(out);
        if self == Variant::WebText {
            let text = STANDARD.encode(out.get(start..).unwrap_or_default());
            out.truncate(start);
            out.put_slice(text.as_bytes());
        }
    }

    pub(crate) fn put(self, out: &mut BytesMut, message: &impl prost::Message) {
        self.put_frame(out, 0, message.encoded_len(), |out| {
            let written = message.encode(out);
            debug_assert!(written.is_ok(), "the buffer grows");
        });
    }

    pub(crate) fn encode(self, message: &impl prost::Message) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out, message);
        out.freeze()
    }

    pub(crate) fn put_message(self, out: &mut BytesMut, channel: &str, message: &object::Message) {
        self.put(out, &Event { message: Some(Message::delivered(channel, message)), notice: None });
    }

    pub(crate) fn put_matched(self, out: &mut BytesMut, channel: &str, pattern: &str, message: &object::Message) {
        let message = Message { pattern: pattern.to_owned(), ..Message::delivered(channel, message) };
        self.put(out, &Event { message: Some(message), notice: None });
    }

    pub(crate) fn put_notice(self, out: &mut BytesMut, event: &str, json: &[u8]) {
        let notice = Notice { event: event.to_owned(), json: String::from_utf8_lossy(json).into_owned() };
        self.put(out, &Event { message: None, notice: Some(notice) });
    }

    /// Appends the last frame of a gRPC-Web response.
    pub(crate) fn put_trailers(self, out: &mut BytesMut, status: &Status) {
        let lines: String = status.fields().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        self.put_frame(out, TRAILERS, lines.len(), |out| out.put_slice(lines.as_bytes()));
    }
}

#[cfg(test)]
mod tests {
    use super::messages::Receipt;
    use super::*;

    #[test]
    fn frames_may_be_split_at_any_byte() {
        let receipt = Receipt { cursor: "a-1".to_owned(), clients: 300 };
        let frames = [Variant::Native.encode(&receipt), Variant::Native.encode(&Receipt::default())].concat();
        for end in 0..=frames.len() {
            let mut input = &frames[..end];
            let found: Vec<Receipt> = std::iter::from_fn(|| next(&mut input, 100).unwrap()).collect();
            assert_eq!(found.len(), usize::from(end >= 13) + usize::from(end == 18));
            assert!(found.first().is_none_or(|first| *first == receipt));
        }
    }

    #[test]
    fn a_bad_header_is_refused_before_its_message_arrives() {
        let fault = |header: &[u8]| next::<Receipt>(&mut &*header, 100).unwrap_err();
        assert_eq!(fault(&[0, 0, 0, 0, 101]), Fault::TOO_BIG);
        assert_eq!(fault(&[1, 0, 0, 0, 1]), COMPRESSED);
        assert_eq!(fault(b"GET /"), INVALID);
    }

    #[test]
    fn web_trailers_are_a_frame_in_which_the_message_cannot_add_a_line() {
        let mut out = BytesMut::new();
        Variant::Web.put_trailers(&mut out, &Status::of_close(CloseCode::TOKEN_OVER, "é\r\n%"));
        assert_eq!(&out[..], b"\x80\0\0\0\x40grpc-status: 16\r\ngrpc-message: %C3%A9%0D%0A%25\r\nwrs-code: 4401\r\n");
    }
}
