//! A non-blocking WebSocket client for JSON messages, so that one thread can drive ten thousand connections.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::Value;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_tests::kit::client::{Piece, Stream, frame, upgrade};

/// How long a client waits before it reconnects.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(300);
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
const MASK: [u8; 4] = [1, 2, 3, 4];

pub(crate) struct Socket {
    tcp: TcpStream,
    input: Stream,
    /// Frames wait here until the handshake is complete, and while the socket is full.
    output: Vec<u8>,
    is_open: bool,
    has_ended: bool,
}

impl Socket {
    pub(crate) fn connect(port: u16, path: &str) -> Option<Socket> {
        let mut tcp = TcpStream::connect(("127.0.0.1", port)).ok()?;
        tcp.write_all(upgrade(path, "").as_bytes()).ok()?;
        tcp.set_nodelay(true).and_then(|()| tcp.set_nonblocking(true)).ok()?;
        Some(Socket { tcp, input: Stream::default(), output: Vec::new(), is_open: false, has_ended: false })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Queues a frame, which [`Socket::exchange`] writes.
    pub(crate) fn send(&mut self, value: &Value) {
        frame(&mut self.output, 0x81, value.to_string().as_bytes(), MASK);
    }

    /// Writes what is queued, and returns the objects that have arrived.
    pub(crate) fn exchange(&mut self, inflate: &mut Inflate) -> Vec<Value> {
        let mut buffer = [0; 16 << 10];
        match self.tcp.read(&mut buffer) {
            Ok(count @ 1..) => self.input.feed(&buffer[..count]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Ok(0) | Err(_) => self.has_ended = true,
        }
        let mut values = Vec::new();
        while let Some(piece) = self.input.next(inflate).unwrap() {
            match piece {
                Piece::Response(response) if response.status == 101 => self.is_open = true,
                Piece::Response(response) => {
                    assert!(is_temporary(response.status), "a handshake got {}", response.body.escape_ascii());
                    self.has_ended = true;
                }
                Piece::Frame(0x88, _) => self.has_ended = true,
                Piece::Frame(0x89, payload) => frame(&mut self.output, 0x8A, &payload, MASK),
                Piece::Frame(_, text) => values.push(serde_json::from_slice(&text).unwrap()),
            }
        }
        // The next read reports a failed write.
        if self.wants_to_write()
            && let Ok(count) = self.tcp.write(&self.output)
        {
            self.output.drain(..count);
        }
        values
    }

    fn wants_to_write(&self) -> bool {
        self.is_open && !self.output.is_empty()
    }
}

pub(crate) fn is_temporary(status: u16) -> bool {
    matches!(status, 503 | 504)
}

/// Waits briefly, and returns the keys of the sockets that can be read or written.
pub(crate) fn ready<'a>(sockets: impl Iterator<Item = (usize, &'a Socket)>) -> Vec<usize> {
    let interest =
        |socket: &Socket| if socket.wants_to_write() { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
    let (keys, mut fds): (Vec<_>, Vec<_>) =
        sockets.map(|(key, socket)| (key, PollFd::new(&socket.tcp, interest(socket)))).unzip();
    rustix::io::retry_on_intr(|| poll(&mut fds, Some(&POLL_TIMEOUT))).unwrap();
    keys.into_iter().zip(&fds).filter(|(_, fd)| !fd.revents().is_empty()).map(|(key, _)| key).collect()
}
