//! The state that a node starts with.

use core::fmt;

use bytes::Bytes;

use crate::confchange::{Conf, ConfError};
use crate::config::ConfigError;
use crate::entry::{Entry, EntryKind};
use crate::message::SnapshotMeta;
use crate::{Index, NodeId, RecordId, Term};

/// The persistent state of a node other than its log. Each change is durable before any message that depends on it is
/// sent.
///
/// The paper treats the commit index as volatile. Here it is persistent because membership changes take effect when
/// they are applied. A node that lost it could campaign with a configuration too old to overlap the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// The highest term that this node has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
    /// The highest index that it knows to be committed.
    pub commit: Index,
}

/// The state that a node starts with: empty, the initial state of a new group, or the state recovered from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Boot {
    /// The newest term, vote and commit index.
    pub hard: HardState,
    /// The latest snapshot. Its index is 0 if there is none.
    pub snapshot: SnapshotMeta,
    /// The entries after the snapshot, without gaps. They may start earlier if the log keeps a tail.
    pub entries: Vec<Entry>,
    /// The last index that the application has already applied. 0 means that its state is the snapshot's. Committed
    /// entries after it are emitted again.
    pub applied: Index,
    /// The id of the last record on disk. New records are numbered after it.
    pub record: RecordId,
}

impl Boot {
    /// An empty node, which waits for a leader to contact it. Use it for a node that joins a group, and for an
    /// in-memory node at every start.
    #[must_use]
    pub fn empty() -> Boot {
        Boot::default()
    }

    /// Bootstraps a new group. All founding members start with the same voters, as if from a snapshot of the empty
    /// state at index 1 and term 1. A node that joins later learns the voters from that snapshot or a newer one.
    #[must_use]
    pub fn found(voters: impl IntoIterator<Item = NodeId>) -> Boot {
        let snapshot = SnapshotMeta { index: 1, term: 1, conf: Conf::of_voters(voters) };
        Boot { hard: HardState { term: 1, vote: None, commit: 1 }, snapshot, applied: 1, ..Boot::default() }
    }
}

impl Boot {
    /// Replaces the members in a recovered state with `voters`, for a group that has permanently lost its quorum.
    ///
    /// **This can lose data and violate safety.** Acknowledged entries that only the lost nodes had are gone, and if
    /// those nodes return, there are two groups. Use it only in an offline tool for operators. Stop all nodes, choose
    /// the one with the most up-to-date log, and give the new group a new [`ClusterId`](crate::ClusterId) so that it
    /// ignores the old nodes. Then wipe every other node and add it again.
    #[must_use]
    pub fn force_voters(mut self, voters: impl IntoIterator<Item = NodeId>) -> Boot {
        self.snapshot.conf = Conf::of_voters(voters);
        for entry in self.entries.iter_mut().filter(|entry| entry.kind == EntryKind::Conf) {
            entry.kind = EntryKind::Normal;
            entry.payload = Bytes::new();
        }
        self.hard.term += 1;
        self.hard.vote = None;
        self
    }
}

/// Why a node cannot start: its settings or its stored state are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootError {
    /// A setting is invalid.
    Config(ConfigError),
    /// The configuration in the snapshot is inconsistent.
    Conf(ConfError),
    /// There is a configuration but no snapshot, so a joining node would never learn the configuration.
    ConfWithoutSnapshot,
    /// The entries have a gap or a decreasing term.
    Entries {
        /// The index of the first invalid entry.
        index: Index,
    },
    /// The commit index is beyond the end of the log, so the log has lost entries.
    Commit {
        /// The commit index.
        commit: Index,
        /// The last index.
        last: Index,
    },
    /// The applied index is beyond the end of the log.
    Applied {
        /// The applied index.
        applied: Index,
    },
    /// An applied membership change cannot be decoded.
    UnreadableConf {
        /// The index of the change.
        index: Index,
    },
}

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BootError::Config(error) => error.fmt(f),
            BootError::Conf(error) => error.fmt(f),
            BootError::ConfWithoutSnapshot => f.write_str("a configuration needs a snapshot"),
            BootError::Entries { index } => write!(f, "the entry at {index} does not follow the one before it"),
            BootError::Commit { commit, last } => {
                write!(f, "entries are committed up to {commit}, the log ends at {last}")
            }
            BootError::Applied { applied } => write!(f, "{applied} is applied, and is not in the log"),
            BootError::UnreadableConf { index } => write!(f, "the membership change at {index} cannot be read"),
        }
    }
}

impl core::error::Error for BootError {}
