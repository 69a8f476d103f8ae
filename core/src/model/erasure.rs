//! How far a node is with an operator's request to erase deleted data.

use serde::Serialize;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ErasureState {
    /// The node's replica waits for the storage's leader.
    CatchingUp,
    /// Deleted channels and hidden messages are losing their rows.
    Deleting,
    Rewriting,
    WaitingForBackup,
    WaitingForReplica,
    WaitingForSpace,
    /// The node cannot use its replica's files.
    Failed,
    Finished,
}

/// What clients cannot read, and an erasure keeps nevertheless.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeptData {
    /// Deleted or expired channels with messages that a feed has yet to copy.
    pub(crate) awaited_channels: u64,
    /// Channels that the storage has and the catalogue lacks.
    pub(crate) orphans: u64,
    /// The stores that this node has moved aside, or does not use.
    pub(crate) unused_stores: u64,
    /// Whether this node keeps shared channels in Redis.
    pub(crate) has_engine: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct ErasureProgress {
    pub(crate) state: ErasureState,
    /// How much of the store is rewritten.
    pub(crate) percent: u64,
    /// Present once it is finished.
    pub(crate) kept: Option<KeptData>,
}
