//! The messages between the storage threads of different nodes. Each is encoded with postcard, after the id of its Raft group. An
//! *incarnation* is a random number that tells a node's files from its earlier ones.
//!
//! Nodes of different versions exchange them, so new variants go at the end and existing ones never change.

use serde::{Deserialize, Serialize};

use super::checkpoint::Position;
use super::space::Room;
use crate::protocol::Blob;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// In the encoding of `wrs_raft::wire`.
    Raft(Blob),
    /// Asks for a [`Report`]. A leader includes its last checkpoint, from which a replica learns that it was removed.
    Probe {
        term: u64,
        checkpoint: Option<Position>,
    },
    /// The response to the probe with this term.
    Report {
        term: u64,
        report: Report,
    },
    Chunk(Chunk),
    /// The chunk is written. After the last one, the copy is durable.
    ChunkWritten {
        transfer: u64,
        sequence: u64,
    },
    /// Precedes the report that responds to a recovery's probe.
    Inventory {
        node: u64,
        inventory: Inventory,
    },
    /// A follower's disk capacity. It is sent to the leader before each report, and whenever it changes on a nearly full disk.
    Room {
        node: u64,
        room: Room,
    },
    /// Never sent. It keeps its position, because postcard numbers the variants.
    Compact,
}

/// What a node could contribute to a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Inventory {
    /// The node has no files with data.
    Empty,
    /// The node's files cannot be opened at the moment.
    Unknown,
    /// The node's store is unreadable, or belongs to another group.
    Unusable,
    /// `last` is the term and index of its last readable entry. `open` is the incarnation of a replica that can take part in
    /// an election.
    Data { last: (u64, u64), open: Option<u64> },
    /// The node leads the group.
    Leading,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) node: u64,
    pub(super) is_serving: bool,
    pub(super) is_disk_low: bool,
    pub(super) holding: Holding,
}

/// What a node has of the group's data.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Holding {
    /// The node's files cannot be opened at the moment.
    Unknown,
    /// The node has no usable files, and would create new ones with this incarnation.
    Nothing { incarnation: u64 },
    /// `last` is the term and index of its last entry.
    Replica { incarnation: u64, committed: u64, last: (u64, u64) },
}

impl Holding {
    pub(super) fn incarnation(self) -> Option<u64> {
        match self {
            Holding::Unknown => None,
            Holding::Nothing { incarnation } | Holding::Replica { incarnation, .. } => Some(incarnation),
        }
    }
}

/// A part of a copy of the store.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    /// A random id that all chunks of one copy share.
    pub(super) transfer: u64,
    /// The number of the chunk, from 0.
    pub(super) sequence: u64,
    /// The recipient's incarnation.
    pub(super) incarnation: u64,
    pub(super) rows: Vec<(Blob, Blob)>,
    /// Present in the last chunk.
    pub(super) position: Option<Position>,
}

#[cfg(test)]
mod tests {
    #[test]
    #[ignore = "long: scripts/test-long"]
    fn every_message_round_trips() {
        crate::protocol::round_trips::check::<super::PeerMessage>();
    }
}
