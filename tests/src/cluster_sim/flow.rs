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
pub enum Reading {
    /// It reads everything immediately.
    #[default]
    Prompt,
    /// It reads only after random delays.
    Slow,
    /// It reads nothing.
    Never,
}

/// What has passed through one socket. Times are the simulator's, in nanoseconds.
#[derive(Debug, Default)]
pub struct Flow {
    /// Splits what the client reads into responses and frames.
    seen: Stream,
    /// Digests of the responses and frames that are queued and not read yet, in order.
    on_the_way: VecDeque<u64>,
    /// Whether the node has dropped some of them.
    pub truncated: bool,
    /// How many bytes the client has read.
    pub taken: u64,
    /// When the client last read something.
    pub read: u64,
    /// How many bytes were unsent after the last write.
    pub unsent: usize,
    /// How many bytes were queued since then.
    pub since_flush: usize,
    /// The time of the last write.
    pub flushed: u64,
    /// The socket's progress on the unsent bytes, or `None` if there are none.
    pub taking: Option<Taking>,
}

impl Flow {
    /// Records that the node has queued bytes.
    pub fn queue(&mut self, now: u64, bytes: usize) {
        self.since_flush += bytes;
        self.taking.get_or_insert_with(|| Taking { since: now, bytes: 0, steps: VecDeque::new() });
    }

    /// Records a response or frame that the client must read after everything queued before it.
    pub fn expect(&mut self, piece: &Piece) {
        self.on_the_way.push_back(digest(piece));
    }

    /// Records a write that has left `unsent` bytes.
    pub fn flush(&mut self, now: u64, unsent: usize) {
        let taken = (self.unsent + self.since_flush).saturating_sub(unsent);
        match &mut self.taking {
            Some(taking) if unsent > 0 => taking.took(now, taken),
            taking => *taking = None,
        }
        self.unsent = unsent;
        self.since_flush = 0;
        self.flushed = now;
    }

    /// Records that the client has read bytes.
    pub fn read(&mut self, now: u64, bytes: &[u8]) {
        self.taken += bytes.len() as u64;
        self.read = now;
        self.seen.feed(bytes);
    }

    /// Returns the next complete response or frame that the client has read.
    ///
    /// # Errors
    /// It differs from what the node queued.
    pub fn next(&mut self, inflate: &mut Inflate) -> Result<Option<Piece>, String> {
        let piece = self.seen.next(inflate).map_err(|why| format!("read malformed data: {why}"))?;
        let Some(piece) = piece else { return Ok(None) };
        let digest = digest(&piece);
        while self.truncated && self.on_the_way.front().is_some_and(|next| *next != digest) {
            self.on_the_way.pop_front();
        }
        match self.on_the_way.pop_front() {
            Some(next) if next == digest => Ok(Some(piece)),
            _ => Err(format!("read data that the node did not queue: {piece:?}")),
        }
    }

    /// Whether the client has read only a part of a response or frame.
    pub fn is_cut(&self) -> bool {
        self.seen.is_cut()
    }
}

fn digest(piece: &Piece) -> u64 {
    let mut digest = Digest::default();
    match piece {
        Piece::Answer(response) => digest.add_bytes(response.head.as_bytes()),
        Piece::Frame(first, payload) => {
            digest.add(u64::from(*first));
            digest.add_bytes(payload);
        }
    }
    digest.value()
}

/// The bytes that a socket has accepted since its backlog began.
#[derive(Debug)]
pub struct Taking {
    since: u64,
    bytes: usize,
    steps: VecDeque<(u64, usize)>,
}

impl Taking {
    fn took(&mut self, now: u64, bytes: usize) {
        self.bytes += bytes;
        self.steps.push_back((now, bytes));
    }

    /// Whether the total so far is consistent with at least `bytes_min` bytes in every `period`.
    pub fn keeps_up(&self, now: u64, time: Duration, least: usize) -> bool {
        let stretches = (self.bytes / least + 1) as u64;
        now.saturating_sub(self.since) <= nanos(time).saturating_mul(stretches)
    }

    /// Whether bytes have been waiting for as long as `period`.
    pub fn lasts(&self, now: u64, time: Duration) -> bool {
        now.saturating_sub(self.since) >= nanos(time)
    }

    /// Whether the socket accepted at least `bytes_min` bytes in the last `period`.
    pub fn kept_up(&self, now: u64, time: Duration, least: usize) -> bool {
        let recent = self.steps.iter().filter(|(at, _)| now.saturating_sub(*at) < nanos(time));
        recent.map(|(_, bytes)| bytes).sum::<usize>() >= least
    }
}

/// A duration in nanoseconds, the simulator's unit of time.
pub fn nanos(span: Duration) -> u64 {
    span.as_nanos() as u64
}
