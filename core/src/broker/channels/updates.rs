//! How the shards of a node share one catalogue of channels.
//!
//! Only shard 0 changes it. After a run of consecutive changes it sends the other shards (its *siblings*) an `Update` with the new version,
//! which shares all unchanged memory with the old one. Each sibling replaces its catalogue, and then adjusts its own state to each change.
//!
//! A run is not split, because every version that waits in a queue holds copies of the tree nodes that have changed since. A run is
//! what shard 0 applies in one call: the committed entries that Raft hands over at once, or one part of a snapshot.

use crate::model::catalogue::Command;
use crate::peer_message::catalogue::Applied;

/// On shard 0: the changes that the siblings do not know yet.
#[derive(Debug, Default)]
pub(in crate::broker) struct Unshared {
    changes: Vec<Applied>,
    has_revocation: bool,
}

impl Unshared {
    /// Whether the siblings must see the current version before `command` is applied. If a revocation and its lifting arrived in one
    /// version, they would not close the user's connections.
    pub(in crate::broker) fn must_precede(&self, command: &Command) -> bool {
        self.has_revocation && matches!(command, Command::LiftRevocation { .. })
    }

    pub(in crate::broker) fn push(&mut self, applied: Applied) {
        self.has_revocation |= matches!(applied.command, Command::RevokeUser { .. });
        self.changes.push(applied);
    }

    pub(in crate::broker) fn take(&mut self) -> Vec<Applied> {
        std::mem::take(self).changes
    }
}
