//! A WebSocket client connection, with a blocking handshake and non-blocking frame I/O.

use super::frame;
use super::poll::Poll;
use super::service::Room;
use super::wire::{Stream, Wire};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::Duration;
use wrs_core::unstable::codec::deflate::Inflate;

/// The size of one read in bytes, which also limits the size of a frame.
pub const READ_SIZE: usize = 1024 * 1024;
/// How long a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest accepted response head, in bytes.
const HEAD_MAX: usize = 16 * 1024;

/// An open WebSocket.
pub struct Conn {
    /// The connection, in non-blocking mode.
    pub stream: Stream,
    /// Encoded frames that the socket has not accepted yet.
    pub outgoing: Vec<u8>,
    key: usize,
    /// The start of an incomplete frame.
    tail: Vec<u8>,
    watches_room: bool,
    inflate: Inflate,
    received: u64,
}

impl Conn {
    /// Connects, performs the handshake, and registers with `poll` under `key`.
    ///
    /// # Errors
    /// Fails if the server refuses the connection or the handshake.
    pub fn open(room: &Room, key: usize, poll: &Poll) -> io::Result<Self> {
        let mut stream = Stream::connect(room.address, room.wire)?;
        stream.socket().set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let tail = upgrade(&mut stream, room)?;
        stream.socket().set_nonblocking(true)?;
        poll.add(stream.socket(), key)?;
        Ok(Self { stream, outgoing: Vec::new(), key, tail, watches_room: false, inflate: Inflate::new(), received: 0 })
    }

    /// Bytes of frames received so far, before decompression.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    /// Reads once into `buffer`, and calls `each(payload)` for every complete message. Queues a pong for each ping.
    ///
    /// # Errors
    /// Fails if the server has closed the connection, or sends an invalid frame.
    pub fn receive(&mut self, buffer: &mut [u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let kept = self.tail.len();
        let Some((front, room)) = buffer.split_at_mut_checked(kept) else {
            return Err(io::Error::other("a frame longer than the buffer"));
        };
        front.copy_from_slice(&self.tail);
        let taken = match self.stream.read(room) {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed")),
            Ok(taken) => taken,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        };
        self.received += taken as u64;
        let bytes = buffer.get(..kept + taken).unwrap_or_default();
        let mut closed = None;
        let outgoing = &mut self.outgoing;
        let used = frame::scan(bytes, |opcode, payload| match opcode {
            1 | 2 => each(payload),
            // A message that fails to inflate has no sequence number, so it counts as lost.
            frame::COMPRESSED.. => each(self.inflate.inflate(payload, READ_SIZE as u64).unwrap_or_default()),
            frame::PING => frame::control(frame::PONG, payload, outgoing),
            frame::CLOSE => closed = Some(close_code(payload)),
            _ => {}
        })?;
        self.tail.clear();
        self.tail.extend_from_slice(bytes.get(used..).unwrap_or_default());
        match closed {
            Some(code) => Err(io::Error::other(format!("the server has closed with {code}"))),
            None => Ok(()),
        }
    }

    /// Writes as much of the buffer as the socket accepts. Call it again when [`Poll::wait`] reports this connection.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn flush(&mut self, poll: &Poll) -> io::Result<()> {
        if !self.outgoing.is_empty() {
            match self.stream.write(&self.outgoing) {
                Ok(sent) => drop(self.outgoing.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        let waits = !self.outgoing.is_empty() || self.stream.flush().is_err();
        if waits != self.watches_room {
            self.watches_room = waits;
            poll.watch_room(self.stream.socket(), self.key, waits)?;
        }
        Ok(())
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        // Send a FIN first, so that a server that is closing at the same moment sees an orderly end rather than a
        // reset.
        let _ = self.stream.socket().shutdown(Shutdown::Write);
    }
}

/// The code in a Close frame; 1005 if it has none (RFC 6455 section 7.1.5).
fn close_code(payload: &[u8]) -> u16 {
    payload.first_chunk::<2>().map_or(1005, |code| u16::from_be_bytes(*code))
}

/// Returns the handshake request. A constant key suffices, because it only proves that the server speaks WebSocket.
pub fn request(room: &Room) -> String {
    let Room { address, path, wire } = room;
    let offer = if *wire == Wire::Deflate { "Sec-WebSocket-Extensions: permessage-deflate\r\n" } else { "" };
    format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{offer}\r\n"
    )
}

/// Performs the handshake on a blocking stream. Returns the bytes that followed the response head.
///
/// # Errors
/// Fails unless the response is a 101 with the expected `Sec-WebSocket-Accept`, and with compression if that was
/// offered.
pub fn upgrade(stream: &mut (impl Read + Write), room: &Room) -> io::Result<Vec<u8>> {
    stream.write_all(request(room).as_bytes())?;
    stream.flush()?;
    let mut response = Vec::new();
    let mut piece = [0; 1024];
    loop {
        let taken = stream.read(&mut piece)?;
        response.extend_from_slice(piece.get(..taken).unwrap_or_default());
        if let Some(end) = head_end(&response) {
            check(response.get(..end).unwrap_or_default())?;
            if room.wire == Wire::Deflate && !String::from_utf8_lossy(&response).contains("permessage-deflate") {
                return Err(io::Error::other("the server declines compression"));
            }
            return Ok(response.split_off(end));
        }
        if taken == 0 || response.len() > HEAD_MAX {
            return Err(io::Error::other(format!(
                "no answer to the handshake: {}",
                String::from_utf8_lossy(&response)
            )));
        }
    }
}

/// Returns the length of the HTTP head at the start of `bytes`, if it is complete.
pub fn head_end(bytes: &[u8]) -> Option<usize> {
    bytes.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4)
}

/// Checks that a response head accepts the handshake.
///
/// # Errors
/// Fails if the status is not 101, or the accept key is wrong.
pub fn check(head: &[u8]) -> io::Result<()> {
    let head = String::from_utf8_lossy(head);
    // The accept key for the sample key in RFC 6455 section 1.3.
    if head.starts_with("HTTP/1.1 101 ") && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=") {
        return Ok(());
    }
    Err(io::Error::other(format!("the handshake was refused: {head}")))
}
