//! The messages that a shard receives from the node's link to the *engine*, the Redis or Valkey servers that store shared channels. They
//! never leave the node. A shard *follows* a channel if it receives its live messages after reading a page of its history.

use std::collections::BTreeSet;
use std::sync::Arc;

use wrs_storage::protocol::{Batch, Cursor, Page, Size};

use super::positions::PositionMessage;
use super::relay::{RelayRequest, RequestId, Responses};
use super::rows::RowsMessage;
use super::watch::WatchMessage;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::shared_map::SharedMap;
use crate::model::catalogue::Outcome;
use crate::model::definition::{DefinitionError, Definitions};
use crate::model::feed::FeedKey;
use crate::model::generations::Generations;
use crate::model::leases::Leases;
use crate::model::revocations::SharedRevocation;
use crate::model::storage::StorageError;

/// What a message counts towards the link's window in addition to its frames, in bytes.
const OVERHEAD: usize = 128;

/// Identifies the page with which a shard has started or resumed following a channel. An unfollow must name the latest one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FollowId(pub(crate) u64);

#[derive(Clone, Debug)]
pub(crate) enum EngineMessage {
    History(HistoryMessage),
    Rows(RowsMessage),
    /// All revocations in the engine, and the users whose connections must be checked. The shard acknowledges it.
    Revocations {
        entries: SharedMap<Arc<str>, SharedRevocation>,
        users: Arc<[Arc<str>]>,
    },
    /// To shard 0, once they are loaded: all definitions, and the names whose definition has changed.
    Definitions {
        entries: Definitions,
        changed: BTreeSet<ChannelName>,
    },
    /// The outcome of a change of a definition, and the revision that has led to it.
    Defined {
        ticket: u64,
        result: Result<(Outcome, u64), DefinitionError>,
    },
    Backlog(FeedKey, BacklogMessage),
    /// The result of a revocation or a lift. It is [`Outcome::Unknown`] if the engine has not confirmed it.
    Revoked {
        ticket: u64,
        outcome: Outcome,
    },
    /// To all shards, after each renewal.
    Leases(Leases),
    /// A request of a relay, which may be this one.
    RelayRequest(RequestId, RelayRequest),
    /// The result of the shard's request to relays, or of its erasure of a history.
    RelayResponses {
        ticket: u64,
        responses: Responses,
    },
    /// To shard 0.
    Connected(bool),
    /// To shard 0, for its metrics.
    Cleanup(CleanupCounts),
    /// To shard 0, for its metrics.
    Health(Health, Refusals),
}

/// The state of the engine's primaries.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Health {
    /// Whether one is not usable, or has failed a moment ago.
    pub(crate) is_unavailable: bool,
    /// The share of its `maxmemory` that the fullest one uses.
    pub(crate) memory_percent: u64,
}

/// The calls that the engine has refused since the last report.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Refusals {
    pub(crate) full: u64,
    pub(crate) read_only: u64,
}

/// What the link's cleanup has done since its last report.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct CleanupCounts {
    pub(crate) removed_messages: u64,
    pub(crate) deferred_tasks: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum HistoryMessage {
    /// The result of the router's batch with this number.
    Written {
        number: u64,
        result: Result<Cursor, StorageError>,
    },
    /// `follow` is present if live messages follow the page.
    Page {
        ticket: u64,
        page: SharedPage,
        follow: Option<FollowId>,
    },
    ReadFailed {
        ticket: u64,
        error: StorageError,
    },
    Opened {
        caller: OpenCaller,
        existence: Result<Existence, StorageError>,
        history: Option<HistoryState>,
        /// Whether any primary has failed so recently that other requests may still wait because of that.
        follows_failure: bool,
    },
    Live {
        channel: ChannelId,
        before: Cursor,
        batch: Batch,
    },
    /// The shard no longer follows the channel, and reads again from its cursor.
    Behind {
        channel: ChannelId,
    },
    Watch(WatchMessage),
    Positions(PositionMessage),
}

/// Which part of a shard has asked whether a channel exists. Each has the number of its request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OpenCaller {
    FirstUse(u64),
    Definition(u64),
    Description(u64, ChannelId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Existence {
    /// This is also the result of a creation for which the engine has no room.
    Absent,
    Exists,
    Created,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryState {
    pub(crate) end: Cursor,
    pub(crate) is_closed: bool,
    pub(crate) size: Size,
}

/// A page of a shared history.
#[derive(Clone, Debug)]
pub(crate) struct SharedPage {
    /// The page's cursors are those of the newest generation.
    pub(crate) contents: Page,
    pub(crate) generations: Generations,
}

/// To the shard that writes the records of a shared feed which the node owns.
#[derive(Clone, Debug)]
pub(crate) enum BacklogMessage {
    /// With its serial.
    Page(u64, Vec<BacklogMessages>),
    /// How many messages wait, as far as the link knows.
    Lag(u64),
}

/// The first messages of a source that wait for a feed.
#[derive(Clone, Debug)]
pub(crate) struct BacklogMessages {
    pub(crate) source: ChannelName,
    /// How many earlier ones are no longer stored, or `None` if their history is gone or has started a generation.
    pub(crate) lost: Option<u64>,
    pub(crate) before: Cursor,
    pub(crate) batches: Vec<Batch>,
}

impl From<HistoryMessage> for EngineMessage {
    fn from(message: HistoryMessage) -> Self {
        EngineMessage::History(message)
    }
}

impl HistoryMessage {
    /// What this counts towards the window from the link to a shard.
    pub(crate) fn cost(&self) -> usize {
        match self {
            HistoryMessage::Page { page, .. } => {
                OVERHEAD + page.contents.batches.iter().map(|batch| OVERHEAD + batch.frames.0.len()).sum::<usize>()
            }
            HistoryMessage::Live { batch, .. } => OVERHEAD + batch.frames.0.len(),
            HistoryMessage::Watch(message) => {
                let (items, bytes) = message.size();
                items * OVERHEAD + bytes
            }
            _ => 0,
        }
    }
}
