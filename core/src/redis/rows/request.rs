//! What a shard asks of the row sets.

use bytes::Bytes;

use crate::base::id::ChannelId;
use crate::model::row_set::RowSet;

/// A row of the shard, or its removal.
#[derive(Debug)]
pub(crate) struct RowChange {
    pub(crate) key: Bytes,
    pub(crate) serial: u64,
    pub(crate) value: Option<Bytes>,
}

#[derive(Debug)]
pub(crate) enum RowsRequest {
    /// Opens a set. The shard receives all its rows and then their changes, in messages that name the channel and `sync_id`.
    Follow {
        set: RowSet,
        channel: ChannelId,
        sync_id: u64,
    },
    /// The shard must have opened the set.
    Write(RowSet, Vec<RowChange>),
    /// Removes the shard's rows too.
    Close(RowSet),
    CloseAll,
    /// Asks for one page after a position, or for the first.
    List {
        set: RowSet,
        ticket: u64,
        after: Option<Bytes>,
        limit: usize,
    },
}
