//! The inputs of the state machine.

use bytes::Bytes;

use crate::confchange::ConfChange;
use crate::message::{Message, SnapshotMeta};
use crate::{Index, NodeId, ReadToken, RecordId, Ticket};

/// An event for [`Raft::handle`](super::Raft::handle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message from a peer. Pass a [`Body::Snapshot`](crate::Body::Snapshot) only once the snapshot's data is
    /// complete and durable.
    Receive(Message),
    /// [`Raft::deadline`](super::Raft::deadline) has passed. Harmless at any other time.
    Timeout,
    /// Propose one entry. The outcome is reported with `ticket`.
    Propose {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The application's bytes.
        payload: Bytes,
    },
    /// Propose several entries, of which either all or none are appended. A proposal without payloads is dropped.
    ProposeMany {
        /// The caller's id for the whole batch.
        ticket: Ticket,
        /// The application's bytes, one element for each entry.
        payloads: Vec<Bytes>,
    },
    /// Propose a membership change.
    ProposeConf {
        /// The caller's id for the proposal.
        ticket: Ticket,
        /// The change.
        change: ConfChange,
    },
    /// Request a read index. A read that starts now is linearizable once the application has applied that index.
    Read {
        /// The caller's id for the read.
        token: ReadToken,
    },
    /// A record and all records before it are durable.
    Persisted {
        /// The newest durable record.
        record: RecordId,
    },
    /// A write failed. This stops the node, because the state of the disk is unknown.
    PersistFailed {
        /// The record that failed.
        record: RecordId,
    },
    /// The application is about to apply the membership change at `index`, and the new configuration takes effect now.
    /// Optional, because [`Input::Applied`] does the same for every change up to its index.
    Activate {
        /// The index of the change, which must have been emitted in an [`Action::Apply`](super::Action::Apply).
        index: Index,
    },
    /// The application has applied every entry up to `index`, in order.
    Applied {
        /// The last applied entry.
        index: Index,
    },
    /// The application has a durable snapshot of its state. The log is compacted up to the snapshot, except for
    /// [`Config::log_tail_entries`](crate::Config::log_tail_entries).
    SnapshotTaken {
        /// The metadata from [`Raft::snapshot_meta`](super::Raft::snapshot_meta). With any other value, the input is
        /// ignored.
        meta: Box<SnapshotMeta>,
    },
    /// Compact the log up to `upto`, but not beyond the latest snapshot. A long log takes several steps. See
    /// [`Raft::is_compacting`](super::Raft::is_compacting).
    Compact {
        /// The last entry to discard.
        upto: Index,
    },
    /// The result of an [`Action::SendSnapshot`](super::Action::SendSnapshot).
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether the peer received the whole snapshot.
        delivered: bool,
    },
    /// Messages to a peer were probably lost, for example because its connection broke.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// Start an election now.
    Campaign,
    /// Transfer leadership to `to`.
    TransferLeader {
        /// The target of the transfer.
        to: NodeId,
    },
    /// Forget the current leader without starting an election. A node that knows that the leader is gone uses this to
    /// grant votes immediately. Ignored on a leader, and with lease reads.
    ForgetLeader,
}
