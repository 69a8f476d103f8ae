//! The messages about presence and occupancy from the link to Redis to a shard. They never leave the node.
//!
//! A *set* is a shared channel's member list or a shared feed's occupancy, and its entries are *rows*.

use crate::base::id::ChannelId;
use crate::model::feed::FeedKey;
use crate::model::row_set::{RowPage, RowSet, StoredRow};

/// The fixed cost of a message, and of each of its rows, in the shard's flow control window, in bytes.
const OVERHEAD: usize = 256;

#[derive(Clone, Debug)]
pub(crate) enum RowsMessage {
    /// Rows and removals in a set that the shard follows. `is_complete` says that it has now received every row. `link_bytes` is what
    /// the shard has to charge for the link's copy of the set.
    Changes { channel: ChannelId, sync_id: u64, rows: Vec<StoredRow>, is_complete: bool, link_bytes: usize },
    /// The response to a request for a page. There is none if the engine is unavailable.
    Page { set: RowSet, ticket: u64, page: Option<RowPage> },
    /// This node's changes to a feed's occupancy have appended this many records to the feed.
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
