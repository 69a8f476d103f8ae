//! Chunked snapshot transfer. It runs separately from log replication, so a slow transfer does not delay appends.
//!
//! Chunks may be lost, duplicated and reordered, and either side may restart. The receiver reports how many bytes it
//! has, and the sender resumes from there. Each chunk and the whole snapshot have a checksum. Once
//! [`Incoming::is_complete`] returns true, the driver makes the data durable and passes the
//! [`Body::Snapshot`](crate::Body::Snapshot) from [`Action::SendSnapshot`](crate::Action::SendSnapshot) to the
//! receiving state machine.
//!
//! The driver must follow these rules, so that two leaders that send to one node do not keep aborting each other's
//! transfer:
//!
//! - A sender stops and reports a failed delivery once it is no longer the leader of the message's term, or after
//!   several chunks without a response.
//! - A receiver accepts one transfer at a time, the one with the highest message term and then the highest index. It
//!   does not respond to older ones.
//! - A receiver reports a snapshot as complete if it has already received all of it, or if it knows its index to be
//!   committed. In the latter case, it still passes the message to the state machine.
//!
//! ```
//! use bytes::Bytes;
//! use core::time::Duration;
//! use wrs_raft::Time;
//! use wrs_raft::snapshot::{Incoming, Outgoing, Part, Received, SnapshotId};
//!
//! let bytes = Bytes::from(vec![7; 2500]);
//! let id = SnapshotId::of(9, 2, &bytes);
//! let (mut sender, mut receiver) = (Outgoing::new(id, 1000, Duration::from_secs(1)), Incoming::new(id));
//! let mut copy = Vec::new();
//! while let Some(range) = sender.next(Time::ZERO) {
//!     let chunk = Part::chunk(id, range.start, bytes.slice(range.start as usize..range.end as usize));
//!     let Part::Chunk { offset, checksum, bytes, .. } = chunk else { unreachable!() };
//!     if let Received::Write { bytes, .. } = receiver.receive(offset, checksum, bytes) {
//!         copy.extend_from_slice(&bytes);
//!     }
//!     sender.wanted(receiver.have());
//! }
//! assert!(sender.is_done() && receiver.is_complete() && copy == bytes);
//! ```

use core::ops::Range;
use core::time::Duration;

use bytes::Bytes;

use crate::codec::{CRC_START, crc32c};
use crate::{Index, Term, Time};

/// Identifies a snapshot and its exact contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotId {
    /// The index of the last included entry.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The snapshot's length in bytes.
    pub bytes: u64,
    /// The CRC-32C of the whole snapshot.
    pub checksum: u32,
}

impl SnapshotId {
    /// The id of a snapshot that is in memory.
    #[must_use]
    pub fn of(index: Index, term: Term, bytes: &[u8]) -> SnapshotId {
        SnapshotId { index, term, bytes: bytes.len() as u64, checksum: crc32c(CRC_START, bytes) }
    }
}

/// A message of the snapshot transfer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A chunk of data from the sender.
    Chunk {
        /// The snapshot.
        id: SnapshotId,
        /// The offset of the chunk in the snapshot.
        offset: u64,
        /// The CRC-32C of the bytes.
        checksum: u32,
        /// The bytes.
        bytes: Bytes,
    },
    /// The receiver's acknowledgement of all bytes before `offset`.
    Want {
        /// The snapshot.
        id: SnapshotId,
        /// The number of bytes received.
        offset: u64,
    },
}

impl Part {
    /// The chunk of `id` that holds `bytes` at `offset`.
    #[must_use]
    pub fn chunk(id: SnapshotId, offset: u64, bytes: Bytes) -> Part {
        Part::Chunk { id, offset, checksum: crc32c(CRC_START, &bytes), bytes }
    }
}

/// The sending side of a transfer. One chunk is in flight at a time, and it is retransmitted after a timeout.
#[derive(Clone, Debug)]
pub struct Outgoing {
    id: SnapshotId,
    chunk_bytes: u64,
    retry_after: Duration,
    have: u64,
    sent: Option<Time>,
}

impl Outgoing {
    /// Starts sending `id` in chunks of at most `chunk_bytes`. A chunk is resent after `retry_after` without a
    /// response.
    #[must_use]
    pub fn new(id: SnapshotId, chunk_bytes: u64, retry_after: Duration) -> Outgoing {
        Outgoing { id, chunk_bytes: chunk_bytes.max(1), retry_after, have: 0, sent: None }
    }

    /// Changes the size of the following chunks.
    pub fn set_chunk_bytes(&mut self, chunk_bytes: u64) {
        self.chunk_bytes = chunk_bytes.max(1);
    }

    /// Returns the byte range to send now, if one is due. An empty snapshot is sent as one empty range, so that the
    /// receiver learns of it.
    pub fn next(&mut self, now: Time) -> Option<Range<u64>> {
        let waits = self.sent.is_some_and(|at| now < at + self.retry_after);
        if self.is_done() || waits {
            return None;
        }
        self.sent = Some(now);
        Some(self.have..self.have.saturating_add(self.chunk_bytes).min(self.id.bytes))
    }

    /// Handles an acknowledgement of all bytes before `offset`. The offset decreases if the receiver has restarted.
    pub fn wanted(&mut self, offset: u64) {
        if offset <= self.id.bytes && (offset != self.have || self.id.bytes == 0) {
            self.have = offset;
            self.sent = None;
            if self.id.bytes == 0 {
                self.have = u64::MAX;
            }
        }
    }

    /// Whether the receiver has everything.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.have >= self.id.bytes && (self.id.bytes > 0 || self.have == u64::MAX)
    }
}

/// The result of receiving a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// Write these bytes at `offset`.
    Write {
        /// The offset in the snapshot.
        offset: u64,
        /// The data to write.
        bytes: Bytes,
    },
    /// The chunk is a duplicate or out of order. Write nothing, but still send an acknowledgement.
    Nothing,
    /// The checksum of the chunk or of the whole snapshot is wrong. In the latter case, the transfer restarts.
    Damaged,
}

/// The receiving side of a transfer.
#[derive(Clone, Debug)]
pub struct Incoming {
    id: SnapshotId,
    have: u64,
    checksum: u32,
}

impl Incoming {
    /// Starts receiving `id` from the beginning.
    #[must_use]
    pub fn new(id: SnapshotId) -> Incoming {
        Incoming { id, have: 0, checksum: CRC_START }
    }

    /// Resumes receiving `id` after a disconnect or a restart, with `prefix` already stored. A prefix that has the full
    /// length but the wrong checksum is discarded, because a crash may have left holes in it.
    #[must_use]
    pub fn resume(id: SnapshotId, prefix: &[u8]) -> Incoming {
        let have = prefix.len() as u64;
        let checksum = crc32c(CRC_START, prefix);
        let torn = have == id.bytes && checksum != id.checksum;
        if have > id.bytes || torn {
            return Incoming::new(id);
        }
        Incoming { id, have, checksum }
    }

    /// The id of the snapshot.
    #[must_use]
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// The number of bytes received. Send it in a [`Part::Want`] after each chunk.
    #[must_use]
    pub fn have(&self) -> u64 {
        self.have
    }

    /// Handles a chunk of this snapshot.
    pub fn receive(&mut self, offset: u64, checksum: u32, bytes: Bytes) -> Received {
        if crc32c(CRC_START, &bytes) != checksum {
            return Received::Damaged;
        }
        let end = offset.saturating_add(bytes.len() as u64);
        if offset != self.have || end > self.id.bytes || bytes.is_empty() {
            return Received::Nothing;
        }

        // Intact chunks do not prove an intact snapshot, because the prefix from before a restart may be damaged.
        let whole = crc32c(self.checksum, &bytes);
        if end == self.id.bytes && whole != self.id.checksum {
            *self = Incoming::new(self.id);
            return Received::Damaged;
        }
        self.have = end;
        self.checksum = whole;
        Received::Write { offset, bytes }
    }

    /// Whether the whole snapshot has arrived and matches its checksum.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.have == self.id.bytes && self.checksum == self.id.checksum
    }
}
