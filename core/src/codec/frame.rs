//! WebSocket frames (RFC 6455 section 5): parsing and encoding of headers, and masking.
//!
//! This module is stateless, and [`message`](super::message) assembles frames into messages. An invalid header is rejected as
//! soon as the offending bytes arrive, and a declared length never causes an allocation.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

/// The maximum size of a client frame's header: two fixed bytes, eight for the length and four for the mask.
pub const HEADER_BYTES_MAX: usize = 14;

/// The longest payload of a control frame (RFC 6455 section 5.5).
pub const CONTROL_BYTES_MAX: usize = 125;

/// The longest reason of a close frame: a control frame's payload without the code.
pub const REASON_BYTES_MAX: usize = CONTROL_BYTES_MAX - 2;

const FIN: u8 = 0x80;
const RSV1: u8 = 0x40;
const RSV2_AND_3: u8 = 0x30;
const OPCODE: u8 = 0x0f;
const MASKED: u8 = 0x80;
const LENGTH: u8 = 0x7f;
const LENGTH_IN_2_BYTES: u8 = 126;
const LENGTH_IN_8_BYTES: u8 = 127;

/// The first byte of a text message that is neither fragmented nor compressed.
pub(super) const WHOLE_TEXT: u8 = FIN | OpCode::Text.bits();
/// The first byte of a binary message that is neither fragmented nor compressed.
pub(super) const WHOLE_BINARY: u8 = FIN | OpCode::Binary.bits();
/// The first byte of an annotated frame. RFC 6455 reserves its opcode, so no client can send one.
const ANNOTATED: u8 = FIN | 0x3;

/// The code in a close frame, which says why the connection ends (RFC 6455 section 7.4).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CloseCode(pub u16);

impl CloseCode {
    /// A normal closure.
    pub const NORMAL: CloseCode = CloseCode(1000);
    /// The node is shutting down.
    pub const GOING_AWAY: CloseCode = CloseCode(1001);
    /// The client violated the protocol.
    pub const PROTOCOL: CloseCode = CloseCode(1002);
    /// The client has sent a kind of data that is not supported.
    pub(crate) const UNSUPPORTED: CloseCode = CloseCode(1003);
    /// A message's data is inconsistent with its type: text that is not UTF-8, or corrupt compressed data.
    pub const INVALID_DATA: CloseCode = CloseCode(1007);
    /// The client did not respond to pings.
    pub const POLICY: CloseCode = CloseCode(1008);
    /// A message exceeds the size limit.
    pub const TOO_BIG: CloseCode = CloseCode(1009);
    /// An internal server error.
    pub const INTERNAL: CloseCode = CloseCode(1011);
    /// This node has left or lost its cluster. The client should reconnect.
    pub const RESTART: CloseCode = CloseCode(1012);
    /// The client reads too slowly.
    pub const TOO_SLOW: CloseCode = CloseCode(1013);
    /// The client's token has expired or was revoked.
    pub const TOKEN_OVER: CloseCode = CloseCode(4401);
    /// The client is no longer allowed to use the channel, and should not reconnect.
    pub const FORBIDDEN: CloseCode = CloseCode(4403);
    /// The channel was deleted.
    pub const CHANNEL_DELETED: CloseCode = CloseCode(4404);
    /// The channel timed out.
    pub const CHANNEL_TIMED_OUT: CloseCode = CloseCode(4408);
    /// The stream was closed, and the client has received all of its messages.
    pub(crate) const STREAM_CLOSED: CloseCode = CloseCode(4410);

    /// Whether a peer may send this code. Valid codes are those of RFC 6455 section 7.4.1 and its registry, and the ranges for
    /// libraries and applications (section 7.4.2). 1004 to 1006 and 1015 must not appear in a frame.
    pub const fn may_be_received(self) -> bool {
        matches!(self.0, 1000..=1003 | 1007..=1014 | 3000..=4999)
    }
}

/// A client's protocol error, with the close code and reason to respond with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The code of the close frame to send, such as 1002, 1007 or 1009.
    pub code: CloseCode,
    /// The reason of that close frame, at most [`REASON_BYTES_MAX`] bytes.
    pub reason: &'static str,
}

impl Fault {
    /// A protocol violation: 1002.
    pub const fn protocol(reason: &'static str) -> Self {
        Fault { code: CloseCode::PROTOCOL, reason }
    }

    /// Data that is inconsistent with its type: 1007.
    pub const fn invalid_data(reason: &'static str) -> Self {
        Fault { code: CloseCode::INVALID_DATA, reason }
    }

    /// A message that exceeds the size limit: 1009.
    pub const TOO_BIG: Fault = Fault { code: CloseCode::TOO_BIG, reason: "message too large" };

    /// Text that is not UTF-8: 1007.
    pub const NOT_UTF8: Fault = Fault::invalid_data("text message is not valid UTF-8");
}

/// The type of a frame (RFC 6455 section 5.2). Reserved opcodes have no variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpCode {
    /// A later fragment of a message.
    Continuation,
    /// The first or only fragment of a text message.
    Text,
    /// The first or only fragment of a binary message.
    Binary,
    /// The sender sends nothing after this.
    Close,
    /// A liveness check.
    Ping,
    /// The response to a ping, or an unsolicited heartbeat.
    Pong,
}

impl OpCode {
    /// Whether this is a close, ping or pong. Control frames are short, never fragmented, and allowed between fragments.
    pub const fn is_control(self) -> bool {
        matches!(self, OpCode::Close | OpCode::Ping | OpCode::Pong)
    }

    const fn from_bits(bits: u8) -> Option<Self> {
        Some(match bits {
            0x0 => OpCode::Continuation,
            0x1 => OpCode::Text,
            0x2 => OpCode::Binary,
            0x8 => OpCode::Close,
            0x9 => OpCode::Ping,
            0xa => OpCode::Pong,
            _ => return None,
        })
    }

    const fn bits(self) -> u8 {
        match self {
            OpCode::Continuation => 0x0,
            OpCode::Text => 0x1,
            OpCode::Binary => 0x2,
            OpCode::Close => 0x8,
            OpCode::Ping => 0x9,
            OpCode::Pong => 0xa,
        }
    }
}

/// The header of one frame that a client sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// Whether the frame is the last of its message.
    pub fin: bool,
    /// Whether the message is compressed (RFC 7692 section 6). It is set only on the first fragment.
    pub rsv1: bool,
    /// The frame's type.
    pub opcode: OpCode,
    /// The key that the payload is masked with.
    pub mask: [u8; 4],
    /// The declared length of the payload in bytes: at most 2^63 - 1, or 125 for a control frame.
    pub length: u64,
    /// The size of the header itself, from 6 to [`HEADER_BYTES_MAX`].
    pub size: usize,
}

/// Parses the header of a client frame at the start of `bytes`. Returns `None` if more bytes are needed.
///
/// This makes all stateless checks: reserved bits and opcodes are unused, the frame is masked, its length is minimally encoded,
/// and a control frame is short and unfragmented. RSV1 is allowed on a message's first frame if `compression` was negotiated. A
/// fault is reported as soon as the offending bytes arrive, and does not depend on how the input is split.
///
/// # Errors
/// A fault with close code 1002 if any check fails.
#[inline(always)]
pub fn parse(bytes: &[u8], compression: bool) -> Result<Option<Header>, Fault> {
    let Some((&first, rest)) = bytes.split_first() else { return Ok(None) };
    let (fin, rsv1) = (first & FIN != 0, first & RSV1 != 0);
    let Some(opcode) = OpCode::from_bits(first & OPCODE) else { return Err(Fault::protocol("reserved opcode")) };
    let may_be_compressed = compression && matches!(opcode, OpCode::Text | OpCode::Binary);
    if first & RSV2_AND_3 != 0 || rsv1 && !may_be_compressed {
        return Err(Fault::protocol("reserved bit set"));
    }
    if opcode.is_control() && !fin {
        return Err(Fault::protocol("fragmented control frame"));
    }
    let Some((&second, rest)) = rest.split_first() else { return Ok(None) };
    if second & MASKED == 0 {
        return Err(Fault::protocol("frame is not masked"));
    }
    let short = second & LENGTH;
    if opcode.is_control() && usize::from(short) > CONTROL_BYTES_MAX {
        return Err(Fault::protocol("control frame too long"));
    }
    let (length, rest) = match short {
        LENGTH_IN_2_BYTES => {
            let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
            (u64::from(u16::from_be_bytes(*length)), rest)
        }
        LENGTH_IN_8_BYTES => {
            let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
            (u64::from_be_bytes(*length), rest)
        }
        _ => (u64::from(short), rest),
    };
    let shortest = match short {
        LENGTH_IN_2_BYTES => length > CONTROL_BYTES_MAX as u64,
        LENGTH_IN_8_BYTES => length > u64::from(u16::MAX),
        _ => true,
    };
    if !shortest {
        return Err(Fault::protocol("payload length is not minimally encoded"));
    }
    if length > i64::MAX.unsigned_abs() {
        return Err(Fault::protocol("payload length has its most significant bit set"));
    }
    let Some((mask, rest)) = rest.split_first_chunk() else { return Ok(None) };
    Ok(Some(Header { fin, rsv1, opcode, mask: *mask, length, size: bytes.len() - rest.len() }))
}

/// Unmasks `payload`, which starts `offset` bytes into its frame's payload (RFC 6455 section 5.3).
///
/// The operation is its own inverse, so it also masks.
#[inline(always)]
pub fn unmask(payload: &mut [u8], mask: [u8; 4], offset: usize) {
    let mask = mask_from(mask, offset);
    let (blocks, rest) = payload.as_chunks_mut();
    unmask_blocks(blocks, mask);
    if rest.is_empty() {
        return;
    }
    let (quads, rest) = rest.as_chunks_mut::<4>();
    for quad in quads {
        *quad = (u32::from_ne_bytes(*quad) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(mask) {
        *byte ^= key;
    }
}

/// Rotates the mask for the part of a payload that starts at `offset`.
#[inline(always)]
pub(super) fn mask_from(mask: [u8; 4], offset: usize) -> [u8; 4] {
    u32::from_be_bytes(mask).rotate_left(8 * (offset % 4) as u32).to_be_bytes()
}

/// Unmasks 64-byte blocks with vector instructions. Returns whether they are ASCII, which is optimized away if the caller ignores it.
#[inline(always)]
fn unmask_blocks(blocks: &mut [[u8; 64]], mask: [u8; 4]) -> bool {
    // One flat loop is vectorized at optimization level 2. A loop for each block would need level 3.
    let mask = u64::from(u32::from_ne_bytes(mask)) * 0x1_0000_0001;
    let mut bits = 0;
    for word in blocks.as_flattened_mut().as_chunks_mut().0 {
        let plain = u64::from_ne_bytes(*word) ^ mask;
        *word = plain.to_ne_bytes();
        bits |= plain;
    }
    bits & 0x8080_8080_8080_8080 == 0
}

/// Unmasks a whole payload. Returns whether it is ASCII, in which case it needs no second pass to validate UTF-8.
#[inline(always)]
pub(super) fn unmask_and_check_ascii(payload: &mut [u8], mask: [u8; 4]) -> bool {
    let (blocks, rest) = payload.as_chunks_mut();
    let is_ascii = unmask_blocks(blocks, mask);
    if rest.is_empty() {
        return is_ascii;
    }
    unmask(rest, mask, 0);
    is_ascii && rest.is_ascii()
}

/// Appends the header of a server frame, which is final (FIN) and unmasked, for a payload of `length` bytes.
///
/// `rsv1` marks a compressed message. A control frame's `length` must not exceed [`CONTROL_BYTES_MAX`].
#[inline(always)]
pub fn encode_header(out: &mut BytesMut, opcode: OpCode, rsv1: bool, length: usize) {
    debug_assert!(!opcode.is_control() || length <= CONTROL_BYTES_MAX, "a control frame of {length} bytes");
    // Unlike `put_slice`, `extend_from_slice` is inlined without LTO.
    let first = FIN | if rsv1 { RSV1 } else { 0 } | opcode.bits();
    if length <= CONTROL_BYTES_MAX {
        out.extend_from_slice(&[first, length as u8]);
    } else if let Ok(length) = u16::try_from(length) {
        let [a, b] = length.to_be_bytes();
        out.extend_from_slice(&[first, LENGTH_IN_2_BYTES, a, b]);
    } else {
        let [a, b, c, d, e, f, g, h] = (length as u64).to_be_bytes();
        out.extend_from_slice(&[first, LENGTH_IN_8_BYTES, a, b, c, d, e, f, g, h]);
    }
}

/// Appends a text frame whose payload `put_payload` appends. A payload of 126 bytes to 64 KiB is not copied.
#[inline]
pub(crate) fn encode_text_with(out: &mut BytesMut, put_payload: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    encode_header(out, OpCode::Text, false, u16::MAX.into());
    put_payload(out);
    let Some([_, _, high, low, payload @ ..]) = out.get_mut(start..) else { return };
    match u16::try_from(payload.len()) {
        Ok(length) if payload.len() > CONTROL_BYTES_MAX => [*high, *low] = length.to_be_bytes(),
        _ => {
            let payload = payload.to_vec();
            out.truncate(start);
            encode(out, OpCode::Text, &payload);
        }
    }
}

/// The size of a server frame whose payload has `length` bytes.
#[inline]
pub(crate) fn encoded_len(length: usize) -> usize {
    match length {
        0..=CONTROL_BYTES_MAX => 2 + length,
        _ if u16::try_from(length).is_ok() => 4 + length,
        _ => 10 + length,
    }
}

/// Appends a complete, uncompressed server frame.
///
/// A control frame's payload must not exceed [`CONTROL_BYTES_MAX`]. The payload of a received ping never does.
#[inline(always)]
pub fn encode(out: &mut BytesMut, opcode: OpCode, payload: &[u8]) {
    out.reserve(HEADER_BYTES_MAX + payload.len());
    encode_header(out, opcode, false, payload.len());
    out.extend_from_slice(payload);
}

/// Appends a close frame. A `reason` longer than [`REASON_BYTES_MAX`] bytes is truncated at a character boundary.
///
/// To respond to a close frame without a code, use `encode(out, OpCode::Close, &[])`.
pub fn encode_close(out: &mut BytesMut, code: CloseCode, reason: &str) {
    let (reason, _) = reason.split_at(reason.floor_char_boundary(REASON_BYTES_MAX));
    encode_header(out, OpCode::Close, false, 2 + reason.len());
    out.put_u16(code.0);
    out.extend_from_slice(reason.as_bytes());
}

/// Returns the first frame boundary at or after `position`, or else `bytes.len()`. `bytes` must start with a server frame.
///
/// When queued output is dropped after `position` bytes have been written, the bytes up to this boundary must still be sent.
/// Otherwise the client would read the following close frame as payload.
pub fn boundary_after(bytes: &[u8], position: usize) -> usize {
    let mut boundary = 0usize;
    while boundary < position {
        let Some(size) = bytes.get(boundary..).and_then(own_frame_bytes) else { return bytes.len() };
        boundary = boundary.saturating_add(size);
    }
    boundary.min(bytes.len())
}

/// Iterates over the opcodes and payloads of consecutive, uncompressed server frames.
pub fn own(bytes: &[u8]) -> impl Iterator<Item = (OpCode, &[u8])> {
    annotated(bytes).map(|(_, opcode, payload)| (opcode, payload))
}

/// Values of at most 255 bytes each that accompany a message inside the relay. All are empty for a plain frame.
pub(crate) type Annotation<'a> = [&'a [u8]; 3];

/// Precedes the third value of an annotation. No plain frame starts with it.
const THIRD_VALUE: u8 = 0;

/// Appends an annotated frame. Its payload is each value after a length byte, and then the message as a plain frame. The third
/// value is left out if it is empty, and only nodes with feeds can read it.
pub(crate) fn encode_annotated(out: &mut BytesMut, annotation: Annotation<'_>, opcode: OpCode, payload: &[u8]) {
    let [first, second, third] = annotation.map(|value| value.get(..usize::from(u8::MAX)).unwrap_or(value));
    let third_bytes = if third.is_empty() { 0 } else { 2 + third.len() };
    let length = 2 + first.len() + second.len() + third_bytes + encoded_len(payload.len());
    out.reserve(2 * HEADER_BYTES_MAX + length);
    let start = out.len();
    encode_header(out, opcode, false, length);
    if let Some(first) = out.get_mut(start) {
        *first = ANNOTATED;
    }
    for value in [first, second] {
        out.put_u8(value.len() as u8);
        out.extend_from_slice(value);
    }
    if !third.is_empty() {
        out.extend_from_slice(&[THIRD_VALUE, third.len() as u8]);
        out.extend_from_slice(third);
    }
    encode(out, opcode, payload);
}

/// Returns whether the first frame is annotated. Such a frame must never be written to a client.
#[inline(always)]
pub(crate) fn is_annotated(frames: &[u8]) -> bool {
    frames.first() == Some(&ANNOTATED)
}

/// Splits an annotated frame into its annotation and the plain frame.
#[cold]
fn split_annotated(frame: &[u8]) -> Option<(Annotation<'_>, &[u8])> {
    let (length, rest) = frame.get(own_header_bytes(frame)..)?.split_first()?;
    let (first, rest) = rest.split_at_checked(usize::from(*length))?;
    let (length, rest) = rest.split_first()?;
    let (second, rest) = rest.split_at_checked(usize::from(*length))?;
    let (third, plain) = match rest {
        [THIRD_VALUE, length, rest @ ..] => rest.split_at_checked(usize::from(*length))?,
        plain => (&[][..], plain),
    };
    Some(([first, second, third], plain))
}

/// Returns the plain frame within one frame that may be annotated.
pub(crate) fn without_annotation(frame: &[u8]) -> &[u8] {
    if is_annotated(frame) { split_annotated(frame).unwrap_or_default().1 } else { frame }
}

/// Like [`own`], with the annotation of each frame.
#[inline]
pub(crate) fn annotated(bytes: &[u8]) -> impl Iterator<Item = (Annotation<'_>, OpCode, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (frame, behind) = rest.split_at_checked(own_frame_bytes(rest)?)?;
        let (annotation, frame) =
            if is_annotated(frame) { split_annotated(frame)? } else { (Annotation::default(), frame) };
        let opcode = OpCode::from_bits(frame.first()? & OPCODE)?;
        rest = behind;
        Some((annotation, opcode, frame.get(own_header_bytes(frame)..)?))
    })
}

/// Iterates over the byte ranges of consecutive server frames.
pub fn ranges(frames: &[u8]) -> impl Iterator<Item = Range<usize>> + use<'_> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = frames.get(at..)?;
        let length = own_frame_bytes(rest).filter(|length| *length <= rest.len())?;
        let start = at;
        at += length;
        Some(start..at)
    })
}

/// Counts consecutive server frames.
pub fn count(frames: &[u8]) -> usize {
    ranges(frames).count()
}

/// Returns the size of a server frame's header.
pub(super) fn own_header_bytes(frame: &[u8]) -> usize {
    match frame.get(1) {
        Some(second) if second & LENGTH == LENGTH_IN_2_BYTES => 4,
        Some(second) if second & LENGTH == LENGTH_IN_8_BYTES => 10,
        _ => 2,
    }
}

/// Returns the size of the first server frame, including its header, or `None` if the header is incomplete.
fn own_frame_bytes(bytes: &[u8]) -> Option<usize> {
    let (&[_, second], rest) = bytes.split_first_chunk()?;
    let (length, size) = match second & LENGTH {
        LENGTH_IN_2_BYTES => (u64::from(u16::from_be_bytes(*rest.first_chunk()?)), 4),
        LENGTH_IN_8_BYTES => (u64::from_be_bytes(*rest.first_chunk()?), 10),
        short => (u64::from(short), 2),
    };
    Some(usize::try_from(length).unwrap_or(usize::MAX).saturating_add(size))
}

/// Encodes one text message.
pub(crate) fn text_frame(text: &[u8]) -> bytes::Bytes {
    let mut frame = BytesMut::new();
    encode(&mut frame, OpCode::Text, text);
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use tungstenite::protocol::frame::coding::{Data, OpCode as TheirCode};
    use tungstenite::protocol::frame::{Frame, FrameHeader};

    #[test]
    fn a_frame_that_is_written_in_place_has_the_shortest_header() {
        let (mut in_place, mut copied) = (BytesMut::new(), BytesMut::new());
        for length in [0, 125, 126, 65_535, 65_536] {
            let payload = vec![b'x'; length];
            encode_text_with(&mut in_place, |out| out.extend_from_slice(&payload));
            encode(&mut copied, OpCode::Text, &payload);
            assert!(in_place == copied, "{length} bytes");
        }
    }

    fn reason(bytes: &[u8], compression: bool) -> &'static str {
        let fault = parse(bytes, compression).expect_err("a fault");
        assert_eq!(fault.code, CloseCode::PROTOCOL);
        fault.reason
    }

    #[test]
    fn a_non_ascii_byte_is_detected_at_any_position() {
        const MASK: [u8; 4] = [0x9a, 0x02, 0xff, 0x41];
        for length in 0..140 {
            for odd in 0..=length {
                let plain: Vec<u8> = (0..length).map(|at| if at == odd { 0x80 } else { 0x7f }).collect();
                let mut bytes: Vec<u8> = plain.iter().zip(MASK.iter().cycle()).map(|(byte, key)| byte ^ key).collect();
                assert_eq!(unmask_and_check_ascii(&mut bytes, MASK), odd == length, "{odd} of {length}");
                assert_eq!(bytes, plain);
            }
        }
    }

    #[test]
    fn each_header_violation_is_reported_at_its_byte() {
        assert_eq!(reason(&[0x83], false), "reserved opcode");
        assert_eq!(reason(&[0x8b], false), "reserved opcode");
        assert_eq!(reason(&[0xa1], true), "reserved bit set");
        assert_eq!(reason(&[0x91], true), "reserved bit set");
        assert_eq!(reason(&[0xc1], false), "reserved bit set");
        assert_eq!(reason(&[0xc0], true), "reserved bit set");
        assert_eq!(reason(&[0xc9], true), "reserved bit set");
        assert_eq!(reason(&[0x09], false), "fragmented control frame");
        assert_eq!(reason(&[0x81, 0x05], false), "frame is not masked");
        assert_eq!(reason(&[0x89, 0xfe], false), "control frame too long");
        assert_eq!(reason(&[0x81, 0xfe, 0, 125], false), "payload length is not minimally encoded");
        assert_eq!(
            reason(&[0x81, 0xff, 0, 0, 0, 0, 0, 0, 0xff, 0xff], false),
            "payload length is not minimally encoded"
        );
        assert_eq!(
            reason(&[0x81, 0xff, 0x80, 0, 0, 0, 0, 0, 0, 0], false),
            "payload length has its most significant bit set"
        );
    }

    #[test]
    fn a_compressed_first_frame_is_read_once_negotiated() {
        let header = parse(&[0x41, 0x80, 1, 2, 3, 4], true).unwrap().unwrap();
        let expected = Header { fin: false, rsv1: true, opcode: OpCode::Text, mask: [1, 2, 3, 4], length: 0, size: 6 };
        assert_eq!(header, expected);
    }

    #[test]
    fn the_largest_declared_length_is_only_parsed() {
        let mut bytes = vec![0x82, 0xff, 0x7f];
        bytes.extend([0xff; 7]);
        bytes.extend([0; 4]);
        let header = parse(&bytes, false).unwrap().unwrap();
        assert_eq!((header.length, header.size), (i64::MAX.unsigned_abs(), HEADER_BYTES_MAX));
    }

    #[test]
    fn reserved_close_codes_are_recognized() {
        for code in [0, 999, 1004, 1005, 1006, 1015, 1016, 1100, 2000, 2999, 5000, 65535] {
            assert!(!CloseCode(code).may_be_received(), "{code}");
        }
        for code in [1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014, 3000, 3999, 4000, 4999] {
            assert!(CloseCode(code).may_be_received(), "{code}");
        }
    }

    #[test]
    fn a_long_reason_is_truncated_at_a_character_boundary() {
        let mut out = BytesMut::new();
        encode_close(&mut out, CloseCode::TOO_SLOW, &"ä".repeat(100));
        assert_eq!(out.len(), 2 + 2 + 122);
        assert_eq!(std::str::from_utf8(&out[4..]).unwrap(), "ä".repeat(61));
    }

    #[test]
    fn a_close_frame_starts_with_its_code() {
        let mut out = BytesMut::new();
        encode_close(&mut out, CloseCode::CHANNEL_DELETED, "gone");
        assert_eq!(&out[..], b"\x88\x06\x11\x34gone");
    }

    #[test]
    fn a_boundary_is_where_the_frame_in_flight_ends() {
        let mut out = BytesMut::new();
        let mut ends = vec![0];
        for length in [0, 125, 126, 65535, 65536] {
            encode(&mut out, OpCode::Binary, &vec![7; length]);
            ends.push(out.len());
        }
        for position in 0..=out.len() {
            let expected = *ends.iter().find(|end| **end >= position).unwrap();
            assert_eq!(boundary_after(&out, position), expected, "at {position}");
        }
        assert_eq!(boundary_after(&out, usize::MAX), out.len());
        assert_eq!(boundary_after(&[0x82, 0xff, 0xff], 1), 3);
        assert_eq!(boundary_after(&[0x82, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], 1), 10);
    }

    proptest! {
        #[test]
        fn unmasking_equals_the_rfc_byte_by_byte(mut payload: Vec<u8>, mask: [u8; 4], offset in 0usize..100) {
            let expected: Vec<u8> = payload.iter().enumerate().map(|(i, byte)| byte ^ mask[(offset + i) % 4]).collect();
            unmask(&mut payload, mask, offset);
            prop_assert_eq!(payload, expected);
        }

        #[test]
        fn unmasking_in_parts_equals_unmasking_at_once(payload: Vec<u8>, mask: [u8; 4], cut: prop::sample::Index) {
            let cut = cut.index(payload.len() + 1);
            let mut whole = payload.clone();
            unmask(&mut whole, mask, 0);
            let mut parts = payload;
            unmask(&mut parts[..cut], mask, 0);
            unmask(&mut parts[cut..], mask, cut);
            prop_assert_eq!(parts, whole);
        }

        #[test]
        fn header_parsing_never_panics(bytes: Vec<u8>, compression: bool, position: usize) {
            if let Ok(Some(header)) = parse(&bytes, compression) {
                prop_assert!((6..=HEADER_BYTES_MAX).contains(&header.size) && header.size <= bytes.len());
            }
            prop_assert!(boundary_after(&bytes, position) <= bytes.len());
        }

        #[test]
        fn a_header_of_tungstenite_is_read_at_every_length(
            fin: bool, mask: [u8; 4], length in prop_oneof![0u64..300, 65000u64..66000, 0u64..1 << 62],
        ) {
            let theirs = FrameHeader { is_final: fin, opcode: TheirCode::Data(Data::Binary), mask: Some(mask), ..FrameHeader::default() };
            let mut bytes = Vec::new();
            theirs.format(length, &mut bytes).unwrap();
            for cut in 0..bytes.len() {
                prop_assert_eq!(parse(&bytes[..cut], false), Ok(None));
            }
            let expected = Header { fin, rsv1: false, opcode: OpCode::Binary, mask, length, size: bytes.len() };
            prop_assert_eq!(parse(&bytes, false), Ok(Some(expected)));
        }

        #[test]
        #[ignore = "long: scripts/test-long"]
        fn tungstenite_reads_our_frames(text: bool, payload in prop::collection::vec(any::<u8>(), 0..70_000)) {
            let mut out = BytesMut::new();
            encode(&mut out, if text { OpCode::Text } else { OpCode::Binary }, &payload);
            let mut bytes = std::io::Cursor::new(&out[..]);
            let (header, length) = FrameHeader::parse(&mut bytes).unwrap().expect("a whole header");
            let body = out[bytes.position() as usize..].to_vec();
            prop_assert_eq!(length, payload.len() as u64);
            let frame = Frame::from_payload(header, body.into());
            prop_assert_eq!(frame.payload(), &payload[..]);
            prop_assert!(frame.header().is_final && !frame.header().rsv1 && frame.header().mask.is_none());
            let code = if text { Data::Text } else { Data::Binary };
            prop_assert_eq!(frame.header().opcode, TheirCode::Data(code));
        }
    }
}
