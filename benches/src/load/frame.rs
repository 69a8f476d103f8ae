//! WebSocket framing (RFC 6455 section 5) for the load generator.
//!
//! Client frames are copied from templates, and only the headers of server frames are parsed. UTF-8 and close codes are
//! not validated, because the generator must be faster than the server that it measures.

use crate::payload;
use std::io;

/// Opcode of a Close frame.
pub const CLOSE: u8 = 8;
/// Opcode of a Ping frame.
pub const PING: u8 = 9;
/// Opcode of a Pong frame.
pub const PONG: u8 = 10;
/// The bit that [`scan`] leaves in the opcode of a compressed message.
pub const COMPRESSED: u8 = 0x40;

/// A constant masking key suffices. Masking protects proxies from scripts (section 10.3), and neither is involved here.
const KEY: [u8; 4] = [0x5A, 0xC3, 0x3C, 0xA5];

/// A client's text messages of one size: a pool of JSON payloads, framed and masked in advance.
pub struct Template {
    frames: Vec<Vec<u8>>,
    /// The payload size in bytes.
    size: usize,
}

impl Template {
    /// Messages with `size` bytes of payload, at least [`payload::SIZE_MIN`].
    pub fn new(size: usize) -> Self {
        let frame = |payload: &String| {
            let mut frame = Vec::new();
            text(payload.as_bytes(), &mut frame);
            frame
        };
        Self { frames: payload::pool(size).iter().map(frame).collect(), size: size.max(payload::SIZE_MIN) }
    }

    /// Appends the message with this sequence number.
    pub fn encode(&self, sequence: u64, out: &mut Vec<u8>) {
        let Some(frame) = payload::select(&self.frames, sequence) else { return };
        out.extend_from_slice(frame);
        let start = out.len() - self.size + payload::PREFIX.len();
        // The frame holds masked zeros here. XOR replaces them and keeps the mask.
        for (byte, digit) in out.iter_mut().skip(start).zip(payload::digits(sequence)) {
            *byte ^= b'0' ^ digit;
        }
    }
}

/// Appends a masked client frame with this opcode.
pub fn control(opcode: u8, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&head(opcode, payload.len()));
    out.extend(payload.iter().zip(KEY.iter().cycle()).map(|(byte, key)| byte ^ key));
}

/// Appends a text message.
pub fn text(payload: &[u8], out: &mut Vec<u8>) {
    control(1, payload, out);
}

fn head(opcode: u8, size: usize) -> Vec<u8> {
    let mut head = vec![0x80 | opcode];
    match size {
        0..=125 => head.push(0x80 | u8::try_from(size).unwrap_or_default()),
        126..=0xFFFF => {
            head.push(0x80 | 126);
            head.extend_from_slice(&u16::try_from(size).unwrap_or_default().to_be_bytes());
        }
        _ => {
            head.push(0x80 | 127);
            head.extend_from_slice(&u64::try_from(size).unwrap_or_default().to_be_bytes());
        }
    }
    head.extend_from_slice(&KEY);
    head
}

/// Calls `each(opcode, payload)` for every complete frame at the start of `bytes`. Returns the number of bytes
/// consumed.
///
/// # Errors
/// Fails on a frame that is masked, fragmented or has an unknown extension bit. No measured server should send one.
pub fn scan(bytes: &[u8], mut each: impl FnMut(u8, &[u8])) -> io::Result<usize> {
    let mut rest = bytes;
    while let [first, second, tail @ ..] = rest {
        if first & 0xB0 != 0x80 || second & 0x80 != 0 {
            return Err(io::Error::other(format!("unexpected frame head {first:02x} {second:02x}")));
        }
        let body = match second {
            126 => tail.split_first_chunk::<2>().map(|(size, body)| (u64::from(u16::from_be_bytes(*size)), body)),
            127 => tail.split_first_chunk::<8>().map(|(size, body)| (u64::from_be_bytes(*size), body)),
            size => Some((u64::from(*size), tail)),
        };
        let Some((size, body)) = body else { break };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let Some((payload, next)) = body.split_at_checked(size) else { break };
        each(first & (0x0F | COMPRESSED), payload);
        rest = next;
    }
    Ok(bytes.len() - rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::{SIZE_MIN, sequence};

    /// Converts a client frame to the unmasked frame that a server would echo.
    fn served(client: &[u8], head: usize, payload: usize) -> Vec<u8> {
        let mut frame = client[..head].to_vec();
        frame[1] &= 0x7F;
        frame.extend(client[head + 4..head + 4 + payload].iter().zip(KEY.iter().cycle()).map(|(byte, key)| byte ^ key));
        frame
    }

    #[test]
    fn a_template_carries_its_number_in_every_length_encoding() {
        for (size, head) in [(SIZE_MIN, 2), (64, 2), (125, 2), (126, 4), (1024, 4), (65535, 4), (65536, 10)] {
            let mut sent = Vec::new();
            Template::new(size).encode(77, &mut sent);
            assert_eq!(sent.len(), head + 4 + size);
            let mut seen = Vec::new();
            let frame = served(&sent, head, size);
            let taken = scan(&frame, |opcode, payload| seen.push((opcode, payload.len(), sequence(payload)))).unwrap();
            assert_eq!((taken, seen), (frame.len(), vec![(1, size, 77)]));
        }
    }

    #[test]
    fn an_incomplete_frame_is_not_consumed() {
        let mut sent = Vec::new();
        Template::new(200).encode(1, &mut sent);
        let frame = served(&sent, 4, 200);
        for cut in 0..frame.len() {
            assert_eq!(scan(&frame[..cut], |_, _| panic!("not whole")).unwrap(), 0);
        }
    }

    #[test]
    fn a_masked_frame_from_a_server_is_an_error() {
        assert!(scan(&[0x82, 0x81, 0, 0, 0, 0, 0], |_, _| ()).is_err());
    }
}
