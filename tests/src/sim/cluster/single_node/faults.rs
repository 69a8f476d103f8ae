//! Violations of the WebSocket and HTTP protocols, and the close codes that they must cause.

use std::collections::VecDeque;

use crate::kit::client::frame;
use crate::sim::Random;

/// A way in which a client misbehaves on a WebSocket.
#[derive(Clone, Copy, Debug)]
pub enum ProtocolViolation {
    /// A frame without a mask.
    Unmasked,
    /// A reserved bit that no extension uses.
    ReservedBit,
    /// An opcode that does not exist.
    ReservedOpcode,
    /// Text that is not UTF-8.
    BadUtf8,
    /// A message that is too long.
    TooBig,
    /// A fragmented message that is too long.
    TooBigInFragments,
    /// A continuation frame without a preceding first fragment.
    StrayContinuation,
    /// A fragmented ping.
    FragmentedPing,
    /// A ping that is too long.
    LongPing,
    /// A close frame with only one byte of its code.
    CloseOfOneByte,
    /// A close code that must not appear on the wire.
    CloseWithBadCode,
    /// A close reason that is not UTF-8.
    CloseWithBadReason,
    /// A frame that is never completed.
    HalfFrame,
    /// Many pings from a client that reads none of the pongs.
    PingFlood,
}

/// Every variant of `ProtocolViolation`.
pub const VIOLATIONS: [ProtocolViolation; 14] = [
    ProtocolViolation::Unmasked,
    ProtocolViolation::ReservedBit,
    ProtocolViolation::ReservedOpcode,
    ProtocolViolation::BadUtf8,
    ProtocolViolation::TooBig,
    ProtocolViolation::TooBigInFragments,
    ProtocolViolation::StrayContinuation,
    ProtocolViolation::FragmentedPing,
    ProtocolViolation::LongPing,
    ProtocolViolation::CloseOfOneByte,
    ProtocolViolation::CloseWithBadCode,
    ProtocolViolation::CloseWithBadReason,
    ProtocolViolation::HalfFrame,
    ProtocolViolation::PingFlood,
];

/// Returns the bytes of a fault, and the close code that must follow. There is no code if the bytes themselves are valid.
pub fn violation_bytes(fault: ProtocolViolation, message_bytes_max: usize, mask: [u8; 4]) -> (Vec<u8>, Option<u16>) {
    let limit = message_bytes_max;
    let frames = |frames: &[(u8, &[u8])]| {
        let mut out = Vec::new();
        for (first, payload) in frames {
            frame(&mut out, *first, payload, mask);
        }
        out
    };
    match fault {
        ProtocolViolation::Unmasked => (b"\x81\x02hi".to_vec(), Some(1002)),
        ProtocolViolation::ReservedBit => (frames(&[(0xA1, b"hi")]), Some(1002)),
        ProtocolViolation::ReservedOpcode => (frames(&[(0x83, b"hi")]), Some(1002)),
        ProtocolViolation::BadUtf8 => (frames(&[(0x81, b"h\xC3\x28")]), Some(1007)),
        ProtocolViolation::TooBig => (frames(&[(0x82, &vec![7; limit + 1])]), Some(1009)),
        ProtocolViolation::TooBigInFragments => (frames(&[(0x02, &vec![7; limit]), (0x80, b"7")]), Some(1009)),
        ProtocolViolation::StrayContinuation => (frames(&[(0x80, b"hi")]), Some(1002)),
        ProtocolViolation::FragmentedPing => (frames(&[(0x09, b"hi")]), Some(1002)),
        ProtocolViolation::LongPing => (frames(&[(0x89, &[7; 126])]), Some(1002)),
        ProtocolViolation::CloseOfOneByte => (frames(&[(0x88, b"x")]), Some(1002)),
        ProtocolViolation::CloseWithBadCode => (frames(&[(0x88, &1005u16.to_be_bytes())]), Some(1002)),
        ProtocolViolation::CloseWithBadReason => (frames(&[(0x88, b"\x03\xe8\xff")]), Some(1007)),
        ProtocolViolation::HalfFrame => (frames(&[(0x82, &[7; 50])])[..30].to_vec(), None),
        ProtocolViolation::PingFlood => (frames(&[(0x89, &[7; 125][..]); 200]), None),
    }
}

/// Draws the input of a misbehaving HTTP client, in pieces. Also returns whether the client reads the responses.
pub fn malformed_http(random: &mut Random) -> (VecDeque<Vec<u8>>, bool) {
    let whole = |bytes: &[u8]| VecDeque::from([bytes.to_vec()]);
    let pieces = match random.below(9) {
        0 => {
            let length = 1 + random.below(500);
            VecDeque::from([(0..length).map(|_| random.bits() as u8).collect()])
        }
        1 => b"GET /channels HTTP/1.1\r\nHost: slowly".iter().map(|byte| vec![*byte]).collect(),
        2 => whole(format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}", "x".repeat(3_000)).as_bytes()),
        3 => whole(b"POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: 900\r\n\r\n{\"pattern\":"),
        4 => whole(b"POST /channels HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabcdeXX"),
        // Request many large responses, and read none of them.
        5 => return (vec![b"GET /readme HTTP/1.1\r\nHost: a\r\n\r\n".repeat(5); 40].into(), false),
        6 => whole(b"GET /channels HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n"),
        7 => whole(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
        _ => whole(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    };
    (pieces, true)
}
