//! Link framing. A connection starts with an 8-byte preface. Each frame has a length, a checksum, a kind and a body.
//! The checksum is the CRC-32 of the kind and the body.
//!
//! Input is buffered until a frame is complete. An oversized length is rejected as soon as it is read, so that a peer
//! cannot exhaust memory. Large bodies are sent without a copy.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::fault::LinkFault;
use crate::codec::compact::put_number;

/// The first bytes of a connection in both directions. They let a node reject other protocols immediately.
pub(super) const PREFACE: [u8; 8] = *b"wrs-link";
/// The first byte of a TLS handshake record and of a TLS alert record (RFC 8446, section 5.1).
const TLS_RECORDS: [u8; 2] = [22, 21];
/// Payloads of at least this many bytes are sent as separate buffers instead of being copied.
pub(super) const LARGE: usize = 4 << 10;
/// The capacity that an empty buffer may keep, in bytes.
const IDLE: usize = 64 << 10;
/// The maximum size of a frame's length prefix. Lengths are below 2^35.
const LENGTH_BYTES_MAX: usize = 5;

/// A node's hello: its oldest and newest protocol version (one byte each), a 32-byte nonce, the longest frame that it
/// sends, and its introduction.
pub(super) const HELLO: u8 = 1;
/// The proof that the node knows the secret: 32 bytes.
pub(super) const PROOF: u8 = 2;
/// Offers this connection as the link. Sent by the node with the lower session id. Holds the sequence number of the
/// last reliable message that it received, and the serial of its current link (0 if none).
pub(super) const OFFER: u8 = 3;
/// Accepts this connection as the link. Sent by the node with the higher session id. Holds the sequence number of the
/// last reliable message that it received, and the new link's serial.
pub(super) const READY: u8 = 4;
/// Rejects a connection or closes a link. Holds a one-byte reason.
pub(super) const REFUSE: u8 = 5;
/// The sequence number of the first reliable message on this connection.
pub(super) const START: u8 = 16;
/// One reliable message: a [`LinkMessage`](crate::peer_message::LinkMessage).
pub(super) const RELIABLE: u8 = 17;
/// Acknowledges all reliable messages up to this sequence number.
pub(super) const ACK: u8 = 18;
/// A best-effort message, which is opaque to the link layer.
pub(super) const BEST_EFFORT: u8 = 19;
/// A ping with a number.
pub(super) const PING: u8 = 20;
/// The response to a ping, with the same number.
pub(super) const PONG: u8 = 21;
/// The node's updated introduction.
pub(super) const INTRODUCTION: u8 = 22;
/// The next bytes of a sequence of [`RELIABLE`] frames. Other frames may be interleaved between its parts.
pub(super) const PART: u8 = 23;
/// A [`LinkMessage`](crate::peer_message::LinkMessage) without a sequence number. It overtakes reliable messages, and is lost if the
/// connection breaks.
pub(super) const URGENT: u8 = 24;

/// Bytes of a frame's checksum.
const CHECKSUM_BYTES: usize = 4;

/// Writes the header of a frame whose body is the concatenation of `body`.
pub(super) fn put_head(out: &mut BytesMut, kind: u8, body: &[&[u8]]) {
    let length: usize = body.iter().map(|part| part.len()).sum();
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&[kind]);
    for part in body {
        checksum.update(part);
    }
    put_number(out, (CHECKSUM_BYTES + 1 + length) as u64);
    out.put_u32_le(checksum.finalize());
    out.put_u8(kind);
}

/// Writes a frame.
pub(super) fn put(out: &mut BytesMut, kind: u8, body: &[u8]) {
    put_pieces(out, kind, body.len(), std::iter::once(body));
}

/// Writes a frame whose body of `length` bytes comes in pieces.
pub(super) fn put_pieces<'a>(out: &mut BytesMut, kind: u8, length: usize, body: impl Iterator<Item = &'a [u8]>) {
    out.reserve(LENGTH_BYTES_MAX + CHECKSUM_BYTES + 1 + length);
    put_number(out, (CHECKSUM_BYTES + 1 + length) as u64);
    let at = out.len();
    out.put_u32_le(0);
    out.put_u8(kind);
    for piece in body {
        out.extend_from_slice(piece);
    }
    if let Some((checksum, rest)) = out.get_mut(at..).and_then(|frame| frame.split_first_chunk_mut()) {
        *checksum = crc32fast::hash(rest).to_le_bytes();
    }
}

/// Writes a frame whose body is a list of numbers.
pub(super) fn put_numbers(out: &mut BytesMut, kind: u8, numbers: &[u64]) {
    let mut body = BytesMut::new();
    for number in numbers {
        put_number(&mut body, *number);
    }
    put(out, kind, &body);
}

/// Outgoing frames. Large bodies are kept as separate buffers to avoid a copy.
#[derive(Debug, Default)]
pub(super) struct Batch {
    done: Vec<Bytes>,
    /// The last buffer, to which small frames are appended.
    pub(super) tail: BytesMut,
    bytes: usize,
}

impl Batch {
    /// Adds a frame.
    pub(super) fn put(&mut self, kind: u8, body: &Bytes) {
        put_head(&mut self.tail, kind, &[body]);
        if body.len() < LARGE {
            self.tail.put_slice(body);
            return;
        }
        let head = self.tail.split().freeze();
        self.bytes += head.len() + body.len();
        self.done.push(head);
        self.done.push(body.clone());
    }

    /// Returns the total size in bytes.
    pub(super) fn len(&self) -> usize {
        self.bytes + self.tail.len()
    }

    /// Removes and returns all buffers except the tail.
    pub(super) fn take_done(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        std::mem::take(&mut self.done)
    }
}

/// Splits received bytes into frames.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    buffer: BytesMut,
    prefaced: bool,
}

impl Decoder {
    /// Creates a decoder for the frames within [`PART`]s, which have no preface.
    pub(super) fn nested() -> Self {
        Decoder { buffer: BytesMut::new(), prefaced: true }
    }

    /// Buffers received bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the kind and the body of the next frame, or `None` if it is incomplete. Together they may be at most
    /// `limit` bytes long.
    ///
    /// # Errors
    /// The preface or the frame is invalid, or the frame is too long.
    pub(super) fn next(&mut self, limit: usize) -> Result<Option<(u8, Bytes)>, LinkFault> {
        if !self.prefaced {
            if !self.buffer.iter().zip(&PREFACE).all(|(theirs, ours)| theirs == ours) {
                let is_tls = self.buffer.first().is_some_and(|first| TLS_RECORDS.contains(first));
                return Err(if is_tls { LinkFault::Encrypted } else { LinkFault::NotALink });
            }
            if self.buffer.len() < PREFACE.len() {
                return Ok(None);
            }
            self.buffer.advance(PREFACE.len());
            self.prefaced = true;
        }
        let Some((head, length)) = length(&self.buffer)? else { return Ok(None) };
        if length <= CHECKSUM_BYTES {
            return Err(LinkFault::Malformed);
        }
        if length > limit.saturating_add(CHECKSUM_BYTES) {
            return Err(LinkFault::TooLong);
        }
        if self.buffer.len() - head < length {
            return Ok(None);
        }
        self.buffer.advance(head);
        let mut frame = self.buffer.split_to(length);
        let checksum = frame.get_u32_le();
        if crc32fast::hash(&frame) != checksum {
            return Err(LinkFault::Damaged);
        }
        let kind = frame.get_u8();
        Ok(Some((kind, frame.freeze())))
    }

    /// Frees the buffer if it is empty and large. Call it after reading all complete frames.
    pub(super) fn shrink(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > IDLE {
            self.buffer = BytesMut::new();
        }
    }

    /// Returns the number of buffered bytes.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.buffer.len()
    }
}

/// Decodes a length prefix. Returns the size of the prefix and the length, or `None` if the prefix is incomplete.
fn length(bytes: &[u8]) -> Result<Option<(usize, usize)>, LinkFault> {
    let mut length = 0u64;
    for (at, byte) in bytes.iter().take(LENGTH_BYTES_MAX).enumerate() {
        length |= u64::from(byte & 0x7F) << (7 * at);
        if *byte < 0x80 {
            if *byte == 0 && at > 0 {
                return Err(LinkFault::Malformed);
            }
            return Ok(Some((at + 1, usize::try_from(length).unwrap_or(usize::MAX))));
        }
    }
    if bytes.len() >= LENGTH_BYTES_MAX { Err(LinkFault::TooLong) } else { Ok(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stream: &[u8], step: usize, limit: usize) -> (Vec<(u8, Bytes)>, Option<LinkFault>) {
        let (mut frames, mut got) = (Decoder::default(), Vec::new());
        for part in stream.chunks(step) {
            frames.push(part);
            loop {
                match frames.next(limit) {
                    Ok(Some(frame)) => got.push(frame),
                    Ok(None) => break,
                    Err(fault) => return (got, Some(fault)),
                }
            }
            assert!(frames.waiting() <= limit + LENGTH_BYTES_MAX + step);
        }
        (got, None)
    }

    #[test]
    fn decoding_is_independent_of_read_sizes() {
        let mut out = Batch::default();
        out.tail.put_slice(&PREFACE);
        let bodies = [Bytes::new(), Bytes::from_static(b"ab"), Bytes::from(vec![7; LARGE]), Bytes::from(vec![8; 200])];
        for body in &bodies {
            out.put(BEST_EFFORT, body);
        }
        let mut stream: Vec<u8> = out.take_done().concat();
        stream.extend_from_slice(&out.tail);
        for step in [1, 2, 3, 1000, stream.len()] {
            let (got, fault) = read(&stream, step, LARGE + 1);
            assert_eq!(fault, None);
            assert!(got.iter().all(|(kind, _)| *kind == BEST_EFFORT) && got.iter().map(|(_, body)| body).eq(&bodies));
        }
        assert_eq!(read(&stream, 1, LARGE).1, Some(LinkFault::TooLong));
    }

    #[test]
    fn a_large_body_is_not_copied() {
        let (mut out, body) = (Batch::default(), Bytes::from(vec![7; LARGE]));
        out.put(BEST_EFFORT, &body);
        let done = out.take_done();
        assert!(std::ptr::eq(done[1].as_ptr(), body.as_ptr()) && out.tail.is_empty());
    }

    #[test]
    fn invalid_prefaces_and_frames_are_rejected() {
        assert_eq!(read(b"G", 1, 100).1, Some(LinkFault::NotALink));
        assert_eq!(read(b"wrs-lino", 8, 100).1, Some(LinkFault::NotALink));
        for record in [b"\x16\x03\x01\x02", b"\x15\x03\x03\0"] {
            assert_eq!(read(record, 4, 100).1, Some(LinkFault::Encrypted));
        }
        assert_eq!(read(b"wrs-link\0", 9, 100).1, Some(LinkFault::Malformed));
        assert_eq!(read(b"wrs-link\x81\0", 9, 100).1, Some(LinkFault::Malformed));
        assert_eq!(read(b"wrs-link\x06????x!", 9, 100).1, Some(LinkFault::Damaged));
        assert_eq!(read(b"wrs-link\xff\xff\xff\xff", 9, 100).1, None);
        assert_eq!(read(b"wrs-link\xff\xff\xff\xff\xff", 9, 100).1, Some(LinkFault::TooLong));
    }
}
