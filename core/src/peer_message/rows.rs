//! The messages from the row sets in the engine's link to a shard. They never leave the node.

use crate::base::id::ChannelId;
use crate::model::feed::FeedKey;
use crate::model::row_set::{RowPage, RowSet, StoredRow};

/// What a message and each of its rows count towards the link's window in addition to their bytes.
const OVERHEAD: usize = 256;

#[derive(Clone, Debug)]
pub(crate) enum RowsMessage {
    /// Rows and removals in a set that the shard follows. `is_complete` says that it has now received every row. `link_bytes` is what
    /// the shard has to charge for the link's copy of the set.
    Changes { channel: ChannelId, sync_id: u64, rows: Vec<StoredRow>, is_complete: bool, link_bytes: usize },
    /// The response to a request for a page. There is none if the engine is unavailable.
    Page { set: RowSet, ticket: u64, page: Option<RowPage> },
    /// Changes of this node have added so many records to a feed.
    Recorded(FeedKey, u64),
}

impl RowsMessage {
    /// What this counts towards the window from the link to a shard.
    pub(crate) fn cost(&self) -> usize {
        let rows = match self {
            RowsMessage::Changes { rows, .. } | RowsMessage::Page { page: Some(RowPage { rows, .. }), .. } => &rows[..],
            _ => &[],
        };
        OVERHEAD + rows.iter().map(|row| OVERHEAD + row.bytes().len()).sum::<usize>()
    }
}
