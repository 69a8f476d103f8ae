//! Tracks what passes through a client's socket: what the node queues, what the socket accepts, and what the client reads.
//!
//! Invariant: a client reads exactly what the node queued, except for frames that were dropped because it was too slow
//! (`docs/limits.md`, "Slow subscribers"). The checks measure slowness by how many bytes stay unsent, and for how long.

use std::collections::VecDeque;
use std::time::Duration;

use wrs_core::unstable::codec::deflate::Inflate;

use crate::kit::client::{Piece, Stream};
use crate::sim::Digest;

/// How a client reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadSpeed {
    /// The client reads everything immediately.
    #[default]
    Prompt,
    /// The client reads only after random delays.
    Slow,
    /// The client reads nothing.
    Never,
}

/// What has passed through one socket. Times are the simulator's, in nanoseconds.
#[derive(Debug, Default)]
pub struct Flow {
    /// Splits what the client reads into responses and frames.
    parser: Stream,
    /// Digests of the responses and frames that are queued and not read yet, in order.
    unread_digests: VecDeque<u64>,
    /// Whether the node has dropped some of them.
    pub truncated: bool,
    /// How many bytes the client has read.
    pub bytes_read: u64,
    /// When the client last read something.
    pub read: u64,
    /// How many bytes were unsent after the last write.
    pub unsent: usize,
    /// How many bytes were queued since then.
    pub since_flush: usize,
    /// The time of the last write.
    pub flushed_at: u64,
    /// The socket's progress on the unsent bytes, or `None` if there are none.
    pub progress: Option<BacklogProgress>,
}

impl Flow {
    /// Records that the node has queued bytes.
    pub fn queue(&mut self, now: u64, bytes: usize) {
        self.since_flush += bytes;
        self.progress.get_or_insert_with(|| BacklogProgress { since: now, bytes: 0, writes: VecDeque::new() });
    }

    /// Records a response or frame that the client must read after everything queued before it.
    pub fn expect(&mut self, piece: &Piece) {
        self.unread_digests.push_back(digest(piece));
    }

    /// Records a write that has left `unsent` bytes.
    pub fn flush(&mut self, now: u64, unsent: usize) {
        let written = (self.unsent + self.since_flush).saturating_sub(unsent);
        match &mut self.progress {
            Some(progress) if unsent > 0 => progress.record(now, written),
            progress => *progress = None,
        }
        self.unsent = unsent;
        self.since_flush = 0;
        self.flushed_at = now;
    }

    /// Records that the client has read bytes.
    pub fn read(&mut self, now: u64, bytes: &[u8]) {
        self.bytes_read += bytes.len() as u64;
        self.read = now;
        self.parser.feed(bytes);
    }

    /// Returns the next complete response or frame that the client has read.
    ///
    /// # Errors
    /// It differs from what the node queued.
    pub fn next(&mut self, inflate: &mut Inflate) -> Result<Option<Piece>, String> {
        let piece = self.parser.next(inflate).map_err(|reason| format!("read malformed data: {reason}"))?;
        let Some(piece) = piece else { return Ok(None) };
        let digest = digest(&piece);
        // Permitted by docs/subscribe.md#close-codes: with 1013, queued messages are discarded.
        while self.truncated && self.unread_digests.front().is_some_and(|next| *next != digest) {
            self.unread_digests.pop_front();
        }
        match self.unread_digests.pop_front() {
            Some(next) if next == digest => Ok(Some(piece)),
            _ => Err(format!("read data that the node did not queue: {piece:?}")),
        }
    }

    /// Whether the client has read only a part of a response or frame.
    pub fn is_incomplete(&self) -> bool {
        self.parser.is_cut()
    }
}

fn digest(piece: &Piece) -> u64 {
    let mut digest = Digest::default();
    match piece {
        Piece::Response(response) => digest.add_bytes(response.head.as_bytes()),
        Piece::Frame(first, payload) => {
            digest.add(u64::from(*first));
            digest.add_bytes(payload);
        }
    }
    digest.value()
}

/// The bytes that a socket has accepted since its backlog began.
#[derive(Debug)]
pub struct BacklogProgress {
    since: u64,
    bytes: usize,
    writes: VecDeque<(u64, usize)>,
}

impl BacklogProgress {
    fn record(&mut self, now: u64, bytes: usize) {
        self.bytes += bytes;
        self.writes.push_back((now, bytes));
    }

    /// Whether the total so far is consistent with at least `bytes_min` bytes in every `period`.
    pub fn meets_average_rate(&self, now: u64, period: Duration, bytes_min: usize) -> bool {
        let periods = (self.bytes / bytes_min + 1) as u64;
        now.saturating_sub(self.since) <= nanos(period).saturating_mul(periods)
    }

    /// Whether bytes have been waiting for as long as `period`.
    pub fn has_waited_for(&self, now: u64, period: Duration) -> bool {
        now.saturating_sub(self.since) >= nanos(period)
    }

    /// Whether the socket accepted at least `bytes_min` bytes in the last `period`.
    pub fn meets_recent_rate(&self, now: u64, period: Duration, bytes_min: usize) -> bool {
        let recent = self.writes.iter().filter(|(at, _)| now.saturating_sub(*at) < nanos(period));
        recent.map(|(_, bytes)| bytes).sum::<usize>() >= bytes_min
    }
}

/// A duration in nanoseconds, the simulator's unit of time.
pub fn nanos(span: Duration) -> u64 {
    span.as_nanos() as u64
}
