//! The client side of HTTP and WebSocket without I/O: builds requests and frames, and parses what a node sends.
//!
//! It shares only the decompressor with the core, so that a bug in a codec cannot cancel itself out.

use wrs_core::unstable::codec::deflate::Inflate;

/// The header lines that make a `GET` request a WebSocket handshake.
pub const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Appends one masked frame.
pub fn frame(out: &mut Vec<u8>, first: u8, payload: &[u8], mask: [u8; 4]) {
    out.push(first);
    match payload.len() {
        n @ 0..=125 => out.push(0x80 | n as u8),
        n @ 126..=0xFFFF => {
            out.push(0x80 | 126);
            out.extend_from_slice(&(n as u16).to_be_bytes());
        }
        n => {
            out.push(0x80 | 127);
            out.extend_from_slice(&(n as u64).to_be_bytes());
        }
    }
    out.extend_from_slice(&mask);
    out.extend(payload.iter().enumerate().map(|(i, byte)| byte ^ mask[i % 4]));
}

/// Builds the WebSocket handshake for a channel. `token_as` selects where the token goes: 0 for the query, 1 for
/// `Authorization`, and otherwise the subprotocol.
pub fn handshake(channel: &str, query: &str, deflate: bool, token_as: u64, token: &str) -> String {
    let mut path = format!("/channels/{channel}/connect?x=1{query}");
    let mut fields = String::new();
    match token_as {
        0 => path.push_str(&format!("&token={token}")),
        1 => fields.push_str(&format!("Authorization: Bearer {token}\r\n")),
        _ => fields.push_str(&format!("Sec-WebSocket-Protocol: chat, wrs.token.{token}\r\n")),
    }
    if deflate {
        fields.push_str("Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n");
    }
    upgrade(&path, &fields)
}

/// Builds a WebSocket handshake with additional header lines.
pub fn upgrade(path: &str, fields: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a\r\n{UPGRADE}{fields}\r\n")
}

/// A complete HTTP response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and headers, as received.
    pub head: String,
    /// The body, without chunked framing.
    pub body: Vec<u8>,
}

impl Response {
    /// The value of a header.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.head.lines().skip(1).find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    /// The string that follows `"name":"` in the body.
    pub fn text(&self, name: &str) -> Option<String> {
        let body = String::from_utf8_lossy(&self.body).into_owned();
        let (_, rest) = body.split_once(&format!("\"{name}\":\""))?;
        rest.split_once('"').map(|(value, _)| value.to_owned())
    }

    /// The number that follows `"name":` in the body.
    pub fn number(&self, name: &str) -> Option<i64> {
        let body = String::from_utf8_lossy(&self.body).into_owned();
        let (_, rest) = body.split_once(&format!("\"{name}\":"))?;
        let end = rest.find(|c: char| c != '-' && !c.is_ascii_digit()).unwrap_or(rest.len());
        rest[..end].parse().ok()
    }
}

/// A response or a frame that a node has sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Piece {
    /// An HTTP response.
    Response(Response),
    /// A WebSocket frame: its first byte without RSV1, and its decompressed payload.
    Frame(u8, Vec<u8>),
}

/// Parses a node's output as HTTP responses, and as WebSocket frames after a 101.
#[derive(Debug, Default)]
pub struct Stream {
    bytes: Vec<u8>,
    frames: bool,
}

impl Stream {
    /// Appends received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Whether unparsed bytes remain, such as an incomplete response or frame.
    pub fn is_cut(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Parses the next response or frame. Returns `None` if it is incomplete, and an error if it is malformed.
    pub fn next(&mut self, inflate: &mut Inflate) -> Result<Option<Piece>, String> {
        let read = if self.frames { self.next_frame(inflate)? } else { self.next_response()? };
        let Some((piece, used)) = read else { return Ok(None) };
        self.bytes.drain(..used);
        if let Piece::Response(response) = &piece {
            self.frames |= response.status == 101;
        }
        Ok(Some(piece))
    }

    fn next_frame(&self, inflate: &mut Inflate) -> Result<Option<(Piece, usize)>, String> {
        let [first, second, rest @ ..] = &self.bytes[..] else { return Ok(None) };
        if first & 0x80 == 0 || first & 0x30 != 0 || second & 0x80 != 0 {
            return Err(format!("a frame begins with {first:#x} {second:#x}"));
        }
        let (length, at) = match second {
            126 if rest.len() >= 2 => (u64::from(u16::from_be_bytes([rest[0], rest[1]])), 4),
            127 if rest.len() >= 8 => (u64::from_be_bytes(rest[..8].try_into().expect("eight bytes")), 10),
            126 | 127 => return Ok(None),
            n => (u64::from(*n), 2),
        };
        let end = at + usize::try_from(length).map_err(|_| "a frame is too large for memory".to_owned())?;
        let Some(payload) = self.bytes.get(at..end) else { return Ok(None) };
        let payload = match first & 0x40 {
            0 => payload.to_vec(),
            _ => inflate.inflate(payload, 1 << 30).map_err(|fault| fault.reason.to_owned())?.to_vec(),
        };
        Ok(Some((Piece::Frame(first & !0x40, payload), end)))
    }

    fn next_response(&self) -> Result<Option<(Piece, usize)>, String> {
        let Some(end) = self.bytes.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(None) };
        let head = String::from_utf8(self.bytes[..end].to_vec()).map_err(|_| "the head is not UTF-8")?;
        let status = head.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
        let status: u16 = status.ok_or_else(|| format!("no status line: {head}"))?;
        let mut response = Response { status, head, body: Vec::new() };
        let mut at = end + 4;
        if response.field("transfer-encoding").is_some() {
            loop {
                let rest = &self.bytes[at..];
                let Some(line) = rest.windows(2).position(|two| two == b"\r\n") else { return Ok(None) };
                let size =
                    std::str::from_utf8(&rest[..line]).ok().and_then(|size| usize::from_str_radix(size, 16).ok());
                let size = size.ok_or("invalid chunk size")?;
                let Some(chunk) = rest.get(line + 2..line + 2 + size + 2) else { return Ok(None) };
                if !chunk.ends_with(b"\r\n") {
                    return Err("a chunk does not end with CRLF".to_owned());
                }
                response.body.extend_from_slice(&chunk[..size]);
                at += line + 2 + size + 2;
                if size == 0 {
                    break;
                }
            }
        } else if status >= 200 && status != 204 && status != 304 {
            let length = response.field("content-length").and_then(|length| length.parse::<usize>().ok());
            let length = length.ok_or_else(|| format!("no length: {}", response.head))?;
            let Some(body) = self.bytes.get(at..at + length) else { return Ok(None) };
            response.body = body.to_vec();
            at += length;
        }
        Ok(Some((Piece::Response(response), at)))
    }
}
