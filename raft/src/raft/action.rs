//! The outputs of the state machine.

use core::fmt;

use crate::confchange::{Conf, ConfError};
use crate::entry::Entries;
use crate::fatal::Fatal;
use crate::message::Message;
use crate::record::Record;
use crate::{Index, NodeId, ReadToken, Term, Ticket};

/// An action for the driver, which must perform them in order. [`Raft::handle`](super::Raft::handle) only appends to
/// the list of actions and never reads it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The leader or this node's role has changed.
    Role(RoleChange),
    /// Send a message to a peer, best effort. Any write that it depends on is already durable, so send it immediately.
    Send(Message),
    /// Make a record durable, atomically and after all earlier records. Then pass
    /// [`Input::Persisted`](super::Input::Persisted).
    Persist(Record),
    /// Transfer the latest snapshot, which `message` describes, to `to` (see [`snapshot`](crate::snapshot)). Then
    /// deliver `message` to that node, and pass [`Input::SnapshotSent`](super::Input::SnapshotSent).
    ///
    /// The latest snapshot is the last one from [`Input::SnapshotTaken`](super::Input::SnapshotTaken) or from a record.
    /// On a founding member that has neither, it is the application's initial state.
    SendSnapshot {
        /// The peer.
        to: NodeId,
        /// A [`Body::Snapshot`](crate::Body::Snapshot) to pass to the peer's state machine once the peer has the data.
        message: Message,
    },
    /// Apply these committed entries in order. Then pass [`Input::Applied`](super::Input::Applied).
    Apply(Entries),
    /// A configuration took effect. The application keeps it for its next snapshot.
    Configured {
        /// The index of the change, or of the snapshot that contained the configuration.
        index: Index,
        /// The configuration.
        conf: Box<Conf>,
        /// Why the change at `index` was ignored, if it was. In that case `conf` is the unchanged configuration.
        refused: Option<ConfError>,
    },
    /// A proposal was appended to this leader's log, and is not committed yet.
    Accepted {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The proposal's term.
        term: Term,
        /// The proposal's first entry.
        first: Index,
        /// The proposal's last entry.
        last: Index,
    },
    /// A proposal is committed. Its entries were in a preceding [`Action::Apply`].
    Committed {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The proposal's term.
        term: Term,
        /// The proposal's first entry.
        first: Index,
        /// The proposal's last entry.
        last: Index,
    },
    /// A proposal failed or is no longer tracked. This is the last action for its ticket.
    Dropped {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The reason, which also says whether the proposal may have taken effect.
        reason: DropReason,
    },
    /// A read may be served once `index` is applied.
    ReadReady {
        /// The caller's id for the read.
        token: ReadToken,
        /// The read index.
        index: Index,
    },
    /// A read cannot be served. Retry it, possibly on another node.
    ReadFailed {
        /// The caller's id for the read.
        token: ReadToken,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Take a snapshot, and pass [`Input::SnapshotTaken`](super::Input::SnapshotTaken). Either the log has exceeded
    /// [`Config::log_bytes_max`](crate::Config::log_bytes_max), or a joining node cannot catch up without a snapshot
    /// from after it was added. The request is not repeated until there is a new snapshot.
    SnapshotWanted {
        /// The applied index, which is the highest index at which the snapshot can be taken.
        index: Index,
    },
    /// Entries up to `upto` were removed from the log, so their segments may be deleted.
    Compacted {
        /// The last entry that was removed.
        upto: Index,
    },
    /// The node has stopped permanently. Later proposals and reads fail, and no other actions follow.
    Fatal(Fatal),
}

/// This node's new role and leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoleChange {
    /// The term.
    pub term: Term,
    /// This node's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<NodeId>,
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one. Learners are followers too.
    #[default]
    Follower,
    /// Runs a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// Requests votes in an election.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

/// Why a proposal was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DropReason {
    /// This node is not the leader. Nothing was appended.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The proposal was forwarded to the leader, and this node does not learn its outcome.
    Forwarded {
        /// The leader.
        leader: NodeId,
    },
    /// A leadership transfer is in progress. Nothing was appended.
    Transferring {
        /// The target of the transfer.
        to: NodeId,
    },
    /// A limit on uncommitted proposals is reached. Nothing was appended.
    Overloaded,
    /// This leader is no longer a member. Nothing was appended.
    Removed,
    /// The proposal has no payloads, or a membership change is too large. Nothing was appended.
    Malformed,
    /// A membership change was rejected. An empty entry was appended in its place.
    Conf(ConfRefusal),
    /// Another leader's entries were committed at its indexes. The proposal has not taken effect and never will.
    Overwritten,
    /// The proposal may or may not have taken effect, because a snapshot replaced the log or too many other proposals
    /// were truncated since. Also reported for a batch of which only a prefix was committed.
    Unknown,
    /// The node has stopped. The proposal may or may not take effect.
    Stopped,
}

/// Why a leader rejects a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConfRefusal {
    /// An earlier change may still be unapplied.
    Pending {
        /// The index up to which entries must be applied first.
        until: Index,
    },
    /// The joint configuration must be left first.
    MustLeaveJoint,
    /// There is no joint configuration to leave.
    NotJoint,
}

/// Why an input had no effect. Returned by [`Raft::step`](super::Raft::step) for metrics and transcripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ignored {
    /// The node has stopped.
    Stopped,
    /// The message is for another node.
    NotForMe,
    /// The message is from another cluster.
    OtherCluster,
    /// The sender's incarnation differs from the one that is known for this member.
    OtherIncarnation,
    /// The message is a response from a node that is not a member.
    UnknownPeer,
    /// The message belongs to an earlier membership of its sender or receiver.
    OtherSession,
    /// A vote was requested while the current leader is still active.
    LeaderAlive,
    /// The message is from an earlier term.
    StaleTerm,
    /// The input is inconsistent with itself or with this node's state, and would violate a Raft invariant.
    Malformed,
    /// The proposal was dropped. An [`Action::Dropped`] reports this too.
    Proposal(DropReason),
    /// The input does not apply to the node's current role or state.
    NotNow,
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Ignored::Stopped => "the machine has stopped",
            Ignored::NotForMe => "the message is for another node",
            Ignored::OtherCluster => "the message is of another cluster",
            Ignored::OtherIncarnation => "the sender has lost its disk",
            Ignored::UnknownPeer => "raft: cannot step as peer not found",
            Ignored::OtherSession => "the answer is from an earlier stay of the sender in the group",
            Ignored::LeaderAlive => "a leader is heard",
            Ignored::StaleTerm => "the term is over",
            Ignored::Malformed => "the message contradicts itself",
            Ignored::Proposal(_) => "raft proposal dropped",
            Ignored::NotNow => "it has no meaning in this role",
        })
    }
}
