//! The messages between nodes.
//!
//! The driver transports messages, and can encode them with the [`wire`](crate::wire) codec. They may be lost,
//! duplicated, delayed and reordered, but must not be modified.

use crate::confchange::{Conf, ConfChange};
use crate::entry::{Entries, EntryId};
use crate::{ClusterId, Incarnation, Index, NodeId, Term};
use bytes::Bytes;

/// A message between two nodes of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender's cluster. Messages from other clusters are ignored.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The incarnation of the sender's disk.
    pub incarnation: Incarnation,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term, or the proposed term in a pre-vote request and its grant. It is 0 for messages without a
    /// term: [`Body::Propose`], [`Body::ProposeConf`], [`Body::TransferLeader`], [`Body::Read`] and
    /// [`Body::Committed`].
    pub term: Term,
    /// Identifies a membership ([`Stay::since`](crate::Stay::since)). Appends, heartbeats and snapshots carry the
    /// receiver's, and their responses echo it. A vote request carries the candidate's own. Other messages have 0.
    pub session: Index,
    /// The type and contents of the message.
    pub body: Body,
}

/// The type and contents of a message. The names in parentheses are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// AppendEntries request (MsgApp). One without entries propagates the commit index or probes the follower's log.
    Append {
        /// The index of the entry that precedes `entries`.
        prev_index: Index,
        /// The term of the entry at `prev_index`.
        prev_term: Term,
        /// The leader's commit index.
        commit: Index,
        /// The entries, possibly none.
        entries: Entries,
    },
    /// Successful AppendEntries response (MsgAppResp). The follower's log is durable and matches the leader's up to
    /// `index`. With index 0, it only reports the follower's term.
    Appended {
        /// The last index that matches.
        index: Index,
    },
    /// Failed AppendEntries response (MsgAppResp with reject). The follower has no entry with `prev_index` and
    /// `prev_term`.
    Rejected {
        /// The `prev_index` that was rejected.
        index: Index,
        /// Where the logs may match: the highest index at or below `index` whose term is at most `prev_term`.
        hint_index: Index,
        /// The follower's term at `hint_index`, 0 if not known.
        hint_term: Term,
    },
    /// The leader's heartbeat (MsgHeartbeat).
    Heartbeat {
        /// The commit index, capped at the receiver's match index.
        commit: Index,
        /// The number of this heartbeat round in the leader's term, starting at 1. Its acknowledgements confirm reads
        /// and extend leases.
        round: u64,
    },
    /// Heartbeat response (MsgHeartbeatResp).
    HeartbeatEcho {
        /// The round of the heartbeat.
        round: u64,
    },
    /// RequestVote request (MsgVote).
    Vote {
        /// The candidate's last index.
        last_index: Index,
        /// The term of its last entry.
        last_term: Term,
        /// Whether this election is for a leadership transfer, which overrides leases.
        transfer: bool,
        /// The candidate's last committed entry. A node that denies the vote because its own log is longer may learn
        /// from this that its promotion is committed, and that it must become the leader itself (raft-rs: commit by
        /// vote).
        committed: EntryId,
    },
    /// RequestVote response (MsgVoteResp).
    VoteReply {
        /// Whether the vote is granted.
        granted: bool,
    },
    /// Pre-vote request (MsgPreVote). Asks whether the receiver would grant its vote in the message's term.
    PreVote {
        /// The candidate's last index.
        last_index: Index,
        /// The term of its last entry.
        last_term: Term,
        /// The candidate's last committed entry, as in [`Body::Vote`].
        committed: EntryId,
    },
    /// Pre-vote response (MsgPreVoteResp).
    PreVoteReply {
        /// Whether the vote would be granted.
        granted: bool,
    },
    /// InstallSnapshot request (MsgSnap), without the data. The driver transfers the data first (see
    /// [`snapshot`](crate::snapshot)), and delivers this message once the receiver has all of it.
    Snapshot {
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
    },
    /// Tells the target of a leadership transfer to start an election immediately (MsgTimeoutNow).
    TimeoutNow,
    /// A proposal that a follower forwards to the leader (MsgProp).
    Propose {
        /// The payloads.
        payloads: Vec<Bytes>,
    },
    /// A membership change that a follower forwards to the leader (MsgProp).
    ProposeConf {
        /// The change.
        change: Box<ConfChange>,
    },
    /// A leadership transfer request that a follower forwards to the leader (MsgTransferLeader).
    TransferLeader {
        /// The target of the transfer.
        to: NodeId,
    },
    /// ReadIndex request from a follower to the leader (MsgReadIndex).
    Read {
        /// The request number, which the follower assigns.
        number: u64,
    },
    /// ReadIndex response (MsgReadIndexResp).
    ReadReply {
        /// The number of the request.
        number: u64,
        /// The read index, or `None` if the sender cannot provide one.
        index: Option<Index>,
    },
    /// Reports that an entry is committed. A removed or demoted node sends this when it denies a vote. The candidate
    /// may need that vote only because it does not know that the change is committed, and no other node may be left to
    /// tell it (raft-rs: commit by vote).
    Committed {
        /// The index of an entry that is committed.
        index: Index,
        /// The entry's term.
        term: Term,
    },
}

impl Body {
    /// The name in etcd, for logs and transcripts.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Body::Append { .. } => "MsgApp",
            Body::Appended { .. } | Body::Rejected { .. } => "MsgAppResp",
            Body::Heartbeat { .. } => "MsgHeartbeat",
            Body::HeartbeatEcho { .. } => "MsgHeartbeatResp",
            Body::Vote { .. } => "MsgVote",
            Body::VoteReply { .. } => "MsgVoteResp",
            Body::PreVote { .. } => "MsgPreVote",
            Body::PreVoteReply { .. } => "MsgPreVoteResp",
            Body::Snapshot { .. } => "MsgSnap",
            Body::TimeoutNow => "MsgTimeoutNow",
            Body::Propose { .. } | Body::ProposeConf { .. } => "MsgProp",
            Body::TransferLeader { .. } => "MsgTransferLeader",
            Body::Read { .. } => "MsgReadIndex",
            Body::ReadReply { .. } => "MsgReadIndexResp",
            Body::Committed { .. } => "MsgCommitted",
        }
    }

    /// Whether this is a response. Responses from non-members are ignored.
    #[must_use]
    #[inline]
    pub fn is_answer(&self) -> bool {
        match self {
            Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::HeartbeatEcho { .. }
            | Body::VoteReply { .. }
            | Body::PreVoteReply { .. }
            | Body::ReadReply { .. } => true,
            Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::Vote { .. }
            | Body::PreVote { .. }
            | Body::Snapshot { .. }
            | Body::TimeoutNow
            | Body::Propose { .. }
            | Body::ProposeConf { .. }
            | Body::TransferLeader { .. }
            | Body::Read { .. }
            | Body::Committed { .. } => false,
        }
    }

    /// Whether this message must wait until the state that it depends on is durable, as votes and append responses must
    /// (etcd `raft.send`). A vote request depends on the candidate's own vote and on the log that it describes. If a
    /// crash lost those, the granted votes could count for a second candidacy in the same term.
    #[inline]
    pub(crate) fn needs_durable_state(&self) -> bool {
        matches!(
            self,
            Body::Vote { .. }
                | Body::VoteReply { .. }
                | Body::PreVoteReply { .. }
                | Body::Appended { .. }
                | Body::Rejected { .. }
        )
    }

    /// Whether this message carries no term.
    #[inline]
    pub(crate) fn is_termless(&self) -> bool {
        matches!(
            self,
            Body::Propose { .. }
                | Body::ProposeConf { .. }
                | Body::TransferLeader { .. }
                | Body::Read { .. }
                | Body::Committed { .. }
        )
    }
}

/// The metadata of a snapshot, which replaces all entries up to `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The index of the last included entry.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The configuration as of that entry, never a later one.
    pub conf: Conf,
}
