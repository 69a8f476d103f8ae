//! A socket and its output queue: whether it is read, and how it is written and shut down.
//!
//! The runtime decides how the socket is monitored and how its bytes arrive.

use std::io;
use std::net::Shutdown;

use wrs_core::wire::backlog::Backlog;
use wrs_core::wire::line::Line;

use crate::net::http2::Protocol;
use crate::net::socket_stats;
use crate::net::tcp;
use crate::net::watch::Watched;
use crate::shard::coalescer::PendingWrite;
use crate::shard::write_queue::DeferState;

/// A connection of a shard.
#[derive(Debug)]
pub struct Conn<W> {
    /// The socket and its registration with the runtime.
    pub watched: W,
    /// The output queue and the TLS state.
    pub line: Line,
    /// The connection's state in the coalescer.
    pub waiting: PendingWrite,
    /// Whether the peer is another node.
    pub is_link: bool,
    /// False while the shard has paused reading.
    wants_input: bool,
    /// False once the peer has closed its sending side.
    is_input_open: bool,
    /// Whether the last write filled the socket's send buffer.
    awaits_writable: bool,
    is_shut_down: bool,
    /// A client is new for this many more reads: its first request, and the next, with which some protocols log in.
    pub(crate) new_reads: u8,
    /// Whether the shard must be notified when the TLS handshake completes.
    pub(crate) reports_handshake: bool,
    /// The connection's state in the queue of deferred writes.
    pub(crate) defer_state: DeferState,
    pub(crate) protocol: Protocol,
}

impl<W: Watched> Conn<W> {
    /// Creates a connection with reading enabled.
    pub fn new(watched: W, line: Line, is_link: bool) -> Self {
        let (waiting, defer_state) = (PendingWrite::default(), DeferState::default());
        Conn {
            watched,
            line,
            waiting,
            is_link,
            wants_input: true,
            is_input_open: true,
            awaits_writable: false,
            is_shut_down: false,
            new_reads: if is_link { 0 } else { 2 },
            reports_handshake: false,
            defer_state,
            protocol: Protocol::Other,
        }
    }

    /// Whether reading is enabled and the peer may still send.
    pub fn is_reading(&self) -> bool {
        self.wants_input && self.is_input_open
    }

    /// Whether it is waiting to become writable.
    pub fn is_blocked(&self) -> bool {
        self.awaits_writable
    }

    /// Resumes or pauses reading. Returns true if input was buffered during the pause, which must be delivered first.
    pub fn set_reading(&mut self, wants_input: bool) -> bool {
        if self.wants_input != wants_input {
            self.wants_input = wants_input;
            self.watch();
        }
        wants_input && self.watched.has_kept()
    }

    /// Records that the peer has closed its sending side. Call [`Conn::watch`] afterwards if the socket stays open.
    pub fn on_eof(&mut self) {
        self.is_input_open = false;
    }

    /// Updates the events for which the runtime monitors the socket.
    pub fn watch(&mut self) {
        self.watched.want(self.wants_input && self.is_input_open, self.awaits_writable);
    }

    /// Returns how many bytes the peer has acknowledged so far.
    pub fn bytes_acked(&self) -> u64 {
        socket_stats::acknowledged(self.watched.socket())
    }

    /// Returns how many written bytes still wait in the kernel, if the system reports it.
    pub(crate) fn unsent_in_kernel(&self) -> Option<u64> {
        socket_stats::unsent(self.watched.socket())
    }

    /// Whether reading is enabled and the kernel holds input that has not been read yet.
    pub fn has_unread_input(&self) -> bool {
        self.is_reading() && !self.watched.has_kept() && socket_stats::unread(self.watched.socket()) > 0
    }

    /// Writes queued output until the socket would block. The rest of a client's output is counted in `backlog`.
    /// Returns false if the socket has failed.
    pub fn flush(&mut self, scratch: &mut Vec<u8>, backlog: &mut Backlog) -> bool {
        let (mut blocked, is_finishing) = (false, self.line.is_finishing());
        loop {
            let piece = self.line.piece(scratch);
            if piece.is_empty() {
                break;
            }
            let offered = piece.len();
            match tcp::send(self.watched.socket(), piece, is_finishing) {
                Ok(written) => {
                    self.line.wrote(written);
                    blocked = written < offered;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => blocked = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return false,
            }
            if blocked {
                if self.is_link {
                    self.line.hold_up();
                } else {
                    self.line.hold_up_in(backlog);
                }
                break;
            }
        }
        if blocked || self.awaits_writable {
            self.awaits_writable = blocked;
            self.watch();
        }
        if self.line.is_finished() && !self.is_shut_down {
            self.is_shut_down = true;
            // An error means that the peer has already closed the connection.
            let _ = self.watched.socket().shutdown(Shutdown::Write);
        }
        true
    }
}
