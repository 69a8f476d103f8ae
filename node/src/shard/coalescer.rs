//! Tracks which sockets of a shard have output, and decides when they are written.
//!
//! A write costs as much as tens of small messages, so a client's output is coalesced while the shard has more input.
//! It is written when it reaches 16 KiB, when the clients have half of that on average, after an iteration with few
//! inputs, or after a few iterations. A shard that is not busy writes at the end of each iteration, so no client waits
//! for messages that may never come. Links are written in every iteration, because another node is waiting for their
//! data.

use wrs_core::id::ConnId;

/// After an iteration with this many inputs, more are expected immediately.
const BUSY_INPUTS: usize = 8;
/// For how many iterations output is coalesced. A time limit would expire while a starved thread is not running.
const COALESCE_ITERATIONS: u32 = 4;
/// Coalescing continues until short iterations have had this many inputs in total. On recent kernels, io_uring delivers
/// only twenty at a time.
const COALESCE_INPUTS: usize = 256;
/// A client with this much output is written early, while the bytes are still in the CPU cache.
const CLIENT_FULL_BYTES: u32 = 16 << 10;
/// A link with this much output is written early. This is the size of one write to a link.
const LINK_FULL_BYTES: u32 = 64 << 10;

/// A socket's state in the coalescer.
#[derive(Debug, Default)]
pub struct PendingWrite {
    /// Whether a write is scheduled.
    is_dirty: bool,
    /// The bytes that were added since the last write attempt.
    bytes: u32,
}

impl PendingWrite {
    /// Clears the state. Returns whether a write was scheduled, which the caller must then perform.
    pub fn take(&mut self) -> bool {
        self.bytes = 0;
        std::mem::take(&mut self.is_dirty)
    }

    /// Whether a write is scheduled.
    pub(crate) fn is_set(&self) -> bool {
        self.is_dirty
    }

    /// Marks a write as scheduled. The caller must add the socket to its own list.
    pub(crate) fn set(&mut self) {
        self.is_dirty = true;
    }

    /// Whether output was added since the last [`PendingWrite::take`].
    pub(crate) fn has_output(&self) -> bool {
        self.bytes > 0
    }
}

/// The sockets of one shard that have something to write.
#[derive(Debug, Default)]
pub struct Coalescer {
    links: Vec<ConnId>,
    clients: Vec<ConnId>,
    full: Vec<ConnId>,
    coalesced: Coalesced,
}

/// The totals since the clients were last written.
#[derive(Debug, Default)]
struct Coalesced {
    iterations: u32,
    inputs: usize,
    /// The sum over all clients.
    bytes: usize,
}

impl Coalescer {
    /// Schedules a write for a socket that has `bytes` more output. Zero means that a write of its existing output may
    /// now succeed.
    #[inline]
    pub fn add(&mut self, id: ConnId, pending: &mut PendingWrite, bytes: usize, is_link: bool) {
        if !std::mem::replace(&mut pending.is_dirty, true) {
            if is_link { &mut self.links } else { &mut self.clients }.push(id);
        }
        if !is_link {
            self.coalesced.bytes = self.coalesced.bytes.saturating_add(bytes);
        }
        let (full, before) = (if is_link { LINK_FULL_BYTES } else { CLIENT_FULL_BYTES }, pending.bytes);
        pending.bytes = before.saturating_add(bytes.try_into().unwrap_or(u32::MAX));
        if before < full && pending.bytes >= full {
            self.full.push(id);
        }
    }

    /// Whether no write is scheduled.
    pub fn is_empty(&self) -> bool {
        self.links.is_empty() && self.clients.is_empty()
    }

    /// Returns how many sockets have enough output to be written before the next read.
    pub fn full(&self) -> usize {
        self.full.len()
    }

    /// Moves the sockets that [`Coalescer::full`] counts to `into`.
    pub fn take_full(&mut self, into: &mut Vec<ConnId>) {
        into.append(&mut self.full);
    }

    /// Lists the sockets to write at the end of an iteration that had `inputs` inputs. Check [`PendingWrite::take`] for
    /// each, because full sockets may have been written already.
    pub fn take_due(&mut self, inputs: usize, into: &mut Vec<ConnId>) {
        into.append(&mut self.full);
        into.append(&mut self.links);
        self.coalesced.iterations += 1;
        self.coalesced.inputs += inputs;
        let has_waited = self.coalesced.iterations >= COALESCE_ITERATIONS && self.coalesced.inputs >= COALESCE_INPUTS;
        let is_half_full = self.coalesced.bytes / (CLIENT_FULL_BYTES as usize / 2) >= self.clients.len();
        if inputs < BUSY_INPUTS || has_waited || is_half_full {
            self.coalesced = Coalesced::default();
            into.append(&mut self.clients);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conn(index: u32) -> ConnId {
        ConnId { index, generation: 0 }
    }

    fn due(coalescer: &mut Coalescer, inputs: usize) -> Vec<u32> {
        let mut due = Vec::new();
        coalescer.take_due(inputs, &mut due);
        due.iter().map(|conn| conn.index).collect()
    }

    #[test]
    fn idle_shard_writes_at_the_end_of_the_iteration() {
        let (mut coalescer, mut pending) = (Coalescer::default(), PendingWrite::default());
        coalescer.add(conn(1), &mut pending, 10, false);
        coalescer.add(conn(1), &mut pending, 10, false);
        assert!(!coalescer.is_empty());
        assert_eq!(due(&mut coalescer, BUSY_INPUTS - 1), [1]);
        assert!(coalescer.is_empty() && pending.take() && !pending.take());
    }

    #[test]
    fn busy_shard_delays_clients_but_not_links() {
        let (mut coalescer, mut client, mut link) =
            (Coalescer::default(), PendingWrite::default(), PendingWrite::default());
        for _ in 1..COALESCE_ITERATIONS {
            coalescer.add(conn(1), &mut client, 10, false);
            coalescer.add(conn(2), &mut link, 10, true);
            assert_eq!(due(&mut coalescer, COALESCE_INPUTS), [2]);
            assert!(link.take());
        }
        assert_eq!(due(&mut coalescer, BUSY_INPUTS), [1]);
        assert!(client.take() && coalescer.is_empty());
        coalescer.add(conn(1), &mut client, 10, false);
        assert!(due(&mut coalescer, BUSY_INPUTS).is_empty(), "coalescing starts again");
        assert_eq!(due(&mut coalescer, 0), [1], "an iteration without input");
    }

    #[test]
    fn full_socket_is_written_early_and_only_once() {
        let mut coalescer = Coalescer::default();
        let mut pending = PendingWrite::default();
        let mut full = Vec::new();
        coalescer.add(conn(1), &mut pending, CLIENT_FULL_BYTES as usize - 1, false);
        assert_eq!(coalescer.full(), 0);
        coalescer.add(conn(1), &mut pending, 1, false);
        coalescer.add(conn(1), &mut pending, CLIENT_FULL_BYTES as usize, false);
        assert_eq!(coalescer.full(), 1);
        coalescer.take_full(&mut full);
        assert!(full == [conn(1)] && pending.take());
        assert_eq!(due(&mut coalescer, 0), [1]);
        assert!(!pending.take(), "it has been written");
        coalescer.add(conn(1), &mut pending, CLIENT_FULL_BYTES as usize, false);
        for other in 2..9 {
            coalescer.add(conn(other), &mut PendingWrite::default(), 1, false);
        }
        assert_eq!(due(&mut coalescer, BUSY_INPUTS), [1], "full at the end of an iteration");
    }

    #[test]
    fn short_iterations_coalesce_until_enough_inputs() {
        let mut coalescer = Coalescer::default();
        coalescer.add(conn(1), &mut PendingWrite::default(), 10, false);
        assert!((1..COALESCE_INPUTS / BUSY_INPUTS).all(|_| due(&mut coalescer, BUSY_INPUTS).is_empty()));
        assert_eq!(due(&mut coalescer, BUSY_INPUTS), [1]);
    }

    #[test]
    fn clients_are_written_when_half_full_on_average() {
        let (mut coalescer, mut pending) = (Coalescer::default(), PendingWrite::default());
        coalescer.add(conn(1), &mut PendingWrite::default(), CLIENT_FULL_BYTES as usize - 2, false);
        coalescer.add(conn(2), &mut pending, 1, false);
        assert!(due(&mut coalescer, BUSY_INPUTS).is_empty());
        coalescer.add(conn(2), &mut pending, 1, false);
        assert_eq!(due(&mut coalescer, BUSY_INPUTS), [1, 2]);
    }

    #[test]
    fn writable_socket_is_scheduled_without_new_output() {
        let (mut coalescer, mut pending) = (Coalescer::default(), PendingWrite::default());
        coalescer.add(conn(1), &mut pending, 0, false);
        assert_eq!(due(&mut coalescer, 1), [1]);
        assert!(pending.take());
    }
}
