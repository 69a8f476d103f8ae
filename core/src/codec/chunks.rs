//! The queue of unsent plaintext in a [`Line`](super::line::Line). It tracks where a partially written frame ends.
//!
//! Most connections get one chunk per iteration, and their sockets accept all of it. That case needs no queue, so the queue is
//! allocated on first use.

use std::collections::VecDeque;

use bytes::Bytes;

use super::backlog::{Backlog, Waiting};
use super::frame;

/// Chunks of at least this many bytes are written without being copied together with others.
pub(super) const LARGE: usize = 16 << 10;
/// The maximum size of a write that is assembled from small chunks.
pub(super) const PIECE: usize = 64 << 10;
/// The maximum capacity, in chunks, that an empty queue keeps.
const KEPT_MAX: usize = 64;

/// Chunks in sending order. Each one starts at a frame boundary, or contains no frames at all.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// The fast path: a single chunk of which nothing has been written. While this is set, the queue is empty and not stalled.
    only: Option<Bytes>,
    queue: Option<Box<Queue>>,
}

impl Chunks {
    /// How many bytes are left.
    #[inline]
    pub(super) fn len(&self) -> usize {
        match &self.only {
            Some(only) => only.len(),
            None => self.queue.as_ref().map_or(0, |queue| queue.len),
        }
    }

    /// Whether there is a single chunk, of which nothing is written.
    pub(super) fn is_one(&self) -> bool {
        self.only.is_some()
    }

    /// Whether the connection is stalled, so that new chunks go to the backlog.
    #[inline]
    pub(super) fn is_held_up(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.waiting.is_some())
    }

    /// Returns the queue, after moving the single chunk into it.
    #[inline]
    fn queue(&mut self) -> &mut Queue {
        let queue = self.queue.get_or_insert_default();
        if let Some(only) = self.only.take() {
            queue.push(only, None);
        }
        queue
    }

    /// Appends a chunk. A stalled connection stores it in `backlog`, or in a private copy if there is none.
    #[inline(always)]
    pub(super) fn push(&mut self, bytes: Bytes, backlog: Option<&mut Backlog>) {
        if self.len() == 0 && !self.is_held_up() {
            self.only = Some(bytes);
        } else {
            self.queue().push(bytes, backlog);
        }
    }

    /// Returns the bytes for the next write.
    #[inline]
    pub(super) fn piece<'a>(&'a self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        match (&self.only, &self.queue) {
            (Some(only), _) => only,
            (None, Some(queue)) if queue.len > 0 => queue.piece(scratch),
            (None, _) => &[],
        }
    }

    /// Removes `count` written bytes from the front.
    #[inline]
    pub(super) fn consume(&mut self, count: usize) {
        if self.only.as_ref().is_some_and(|only| only.len() <= count) {
            self.only = None;
        } else if count > 0 {
            self.queue().consume(count);
        }
    }

    /// Drops everything after the partially written frame.
    pub(super) fn truncate(&mut self) {
        self.queue().truncate();
    }

    /// Moves all chunks to the backlog. Later ones follow them there, until [`Chunks::release`].
    pub(super) fn hold_up_in(&mut self, backlog: &mut Backlog) {
        let queue = self.queue();
        let waiting = queue.waiting.get_or_insert_with(|| Box::new(Waiting::new(backlog)));
        for chunk in std::mem::take(&mut queue.chunks) {
            waiting.push(&chunk, backlog);
        }
    }

    /// Ends the stall, once the whole backlog has been written.
    pub(super) fn release(&mut self) {
        self.queue = None;
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// The chunks of a connection that is not stalled.
    chunks: VecDeque<Bytes>,
    /// The chunks of a stalled connection, whose socket refused some bytes and has not caught up since.
    waiting: Option<Box<Waiting>>,
    /// Bytes in the queue.
    len: usize,
    /// The number of unsent bytes of the partially written frame. Only whole frames follow them.
    to_boundary: usize,
    /// How many bytes of the first chunk have been written.
    taken: usize,
}

impl Queue {
    #[inline]
    fn push(&mut self, bytes: Bytes, backlog: Option<&mut Backlog>) {
        self.len += bytes.len();
        match (&mut self.waiting, backlog) {
            _ if bytes.is_empty() => {}
            (None, _) => self.chunks.push_back(bytes),
            (Some(waiting), Some(backlog)) => waiting.push(&bytes, backlog),
            (Some(waiting), None) => waiting.push(&bytes, &mut Backlog::default()),
        }
    }

    /// What is left of the first chunk; empty when nothing is queued.
    fn front(&self) -> &[u8] {
        let first = match &self.waiting {
            None => self.chunks.front().map_or(&[][..], |chunk| chunk),
            Some(waiting) => waiting.first(),
        };
        first.get(self.taken..).unwrap_or_default()
    }

    fn piece<'a>(&'a self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        let front = self.front();
        match &self.waiting {
            _ if front.len() == self.len => front,
            None => gather(front, self.chunks.iter().skip(1).map(|chunk| &chunk[..]), scratch),
            Some(waiting) => gather(front, waiting.rest(), scratch),
        }
    }

    /// Removes `count` bytes from the front. If they end within a frame, records where that frame ends.
    fn consume(&mut self, mut count: usize) {
        count = count.min(self.len);
        self.len -= count;
        while count > 0 {
            let front = self.front();
            let size = front.len();
            if count < size {
                let whole = front.get(self.to_boundary..).unwrap_or_default();
                self.to_boundary = match count.checked_sub(self.to_boundary) {
                    None => self.to_boundary - count,
                    Some(inside) => end_of_frame(whole, inside).saturating_sub(inside),
                };
                self.taken += count;
                return;
            }
            count -= size;
            self.taken = 0;
            self.to_boundary = 0;
            match &mut self.waiting {
                Some(waiting) => waiting.pop(),
                None => drop(self.chunks.pop_front()),
            }
        }
        if self.chunks.capacity() > KEPT_MAX && self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
    }

    fn truncate(&mut self) {
        self.len = self.to_boundary;
        if self.to_boundary == 0 {
            self.taken = 0;
        }
        // A frame never spans chunks.
        let end = self.taken + self.to_boundary;
        self.chunks.truncate(usize::from(end > 0));
        if let Some(first) = self.chunks.front_mut() {
            first.truncate(end);
        }
        if let Some(waiting) = &mut self.waiting {
            waiting.truncate(end);
        }
    }
}

/// Returns the bytes for the next write: the first chunk if it is large, or else as many small chunks as fit, copied into `scratch`.
fn gather<'a>(first: &'a [u8], rest: impl Iterator<Item = &'a [u8]>, scratch: &'a mut Vec<u8>) -> &'a [u8] {
    if first.len() >= LARGE {
        return first;
    }
    scratch.clear();
    for chunk in std::iter::once(first).chain(rest) {
        if chunk.len() >= LARGE || scratch.len() + chunk.len() > PIECE {
            break;
        }
        scratch.extend_from_slice(chunk);
    }
    scratch
}

/// Returns the end of the frame that contains `position`. Bytes that do not start with a frame are treated as one unit. An HTTP
/// response is recognized as such because its first byte has no FIN bit.
fn end_of_frame(bytes: &[u8], position: usize) -> usize {
    match bytes.first() {
        Some(first) if first & 0x80 != 0 => frame::boundary_after(bytes, position),
        _ => bytes.len(),
    }
}
