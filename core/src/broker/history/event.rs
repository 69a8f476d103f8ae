//! What the history store reports, whichever store a channel has. The events of a shard keep their order.

use std::collections::BTreeSet;

use wrs_storage::protocol::{QueueStats, Size};

use super::latest::{HistoryRef, LatestValue, Listed};
use super::page::StoredBatch;
use super::{NumberedBatch, ShardAddr};
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::feed::FeedKey;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{Existence, OpenCaller};
use crate::peer_message::wildcards::Value;
use crate::peer_message::{Page, Ticket};
use crate::webhook::{ConsumerOffset, HookId, LastTry};

#[derive(Debug)]
pub(in crate::broker) enum StoreEvent {
    /// The result of an append: the cursor after the batch, or why it was refused.
    Stored(NumberedBatch, Result<Cursor, StorageError>),
    /// The result of a read. A work queue has no messages in it, but counts.
    Page(ChannelId, Box<Page>, Option<QueueStats>),
    /// The next page of this read resets its cursor. The reader already has the surviving messages up to this one.
    Translated(Ticket, Cursor),
    ReadFailed(Ticket, StorageError),
    /// New messages after a page that follows.
    Live(ChannelId, StoredBatch),
    /// No further live messages follow until the next read.
    Interrupted(ChannelId),
    /// Whether a channel exists, and its history if it has one.
    Opened(OpenCaller, Result<Existence, StorageError>, Option<HistorySummary>),
    Sizes(Ticket, Vec<(ChannelId, Size)>),
    /// Whether a channel was empty, and may be deleted.
    Closed(Ticket, ChannelId, bool),
    /// This shard has started to serve a history that has webhooks or feeds.
    MayDeliver(ChannelId),
    Consumer(ChannelId, ConsumerEvent),
    /// This shard has committed a batch that feeds may take at once.
    Committed(ChannelId, StoredBatch),
    /// A feed has stored this many records together with their messages.
    Recorded(FeedKey, u64),
    /// A feed's backlog has changed.
    Backlog,
    /// Whether feeds wait for messages of a channel that was unused at this time. It is true if that is unknown.
    Awaited(ChannelId, Time, bool),
    Watch(WatchEvent),
}

#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct HistorySummary {
    pub(in crate::broker) end: Cursor,
    pub(in crate::broker) is_closed: bool,
    pub(in crate::broker) size: Size,
}

/// How far a consumer has got in a history.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::broker) struct Offset {
    /// `None` until it has stored one.
    pub(in crate::broker) consumer_offset: Option<ConsumerOffset>,
    /// Until when its endpoint has asked it to wait, and the status of that response.
    pub(in crate::broker) wait: Option<(Time, u16)>,
}

/// The result of a consumer's last request, and when it tries again.
#[derive(Debug, Default)]
pub(in crate::broker) struct Status {
    pub(in crate::broker) last: LastTry,
    pub(in crate::broker) next_try: Option<Time>,
}

#[derive(Debug)]
pub(in crate::broker) struct Progress {
    /// The consumer has finished the messages up to this cursor.
    pub(in crate::broker) at: Cursor,
    /// The offset of `at` in the current log, if the store has translated it.
    pub(in crate::broker) translated: Option<u64>,
    pub(in crate::broker) status: Status,
}

/// Which messages a history has.
#[derive(Debug)]
pub(in crate::broker) struct Extent {
    /// The offset of the oldest one.
    pub(in crate::broker) first: u64,
    pub(in crate::broker) end: Cursor,
    /// Whether a new log continues the offsets of the one before it, as after a restore.
    pub(in crate::broker) keeps_offsets: bool,
    /// The progress of the consumers that may run elsewhere.
    pub(in crate::broker) consumers: BoxedMap<HookId, Progress>,
}

impl Extent {
    /// The extent of a history whose consumers run on this shard.
    pub(in crate::broker) fn new((first, end): (u64, Cursor)) -> Self {
        Extent { first, end, keeps_offsets: false, consumers: BoxedMap::new() }
    }
}

/// For the consumers of a channel. Each ticket is that of the request.
#[derive(Debug)]
pub(in crate::broker) enum ConsumerEvent {
    Offsets(Ticket, BoxedMap<HookId, Offset>),
    /// The consumers must stop and be released, because they may run elsewhere.
    Revoked(Ticket),
    Page(HookId, Box<Page>),
    OffsetStored(HookId, Ticket),
    /// The history may have messages up to this offset.
    Advanced(u64),
    /// For the query of another shard.
    Extent(ShardAddr, Ticket, Option<Extent>),
}

/// For the wildcards of a shard.
#[derive(Debug)]
pub(in crate::broker) enum WatchEvent {
    /// All namespaces are watched again.
    Watching,
    /// Messages of these namespaces are missing until then.
    Interrupted(BTreeSet<String>),
    /// These namespaces have been reconfigured, so that their subscriptions cannot continue.
    Ended(BTreeSet<String>),
    Appended(HistoryRef, StoredBatch),
    /// A history that need not be in the catalogue was deleted.
    Removed(ChannelName),
    /// The response to a request for names, or `None` if it must be repeated.
    Names(u64, Option<Vec<Listed>>),
    /// One response to a read of latest values, and the channels that must be read again.
    Latest(u64, Vec<LatestValue>, Vec<HistoryRef>),
}

impl WatchEvent {
    /// [`WatchEvent::Latest`] for channels in the catalogue.
    pub(in crate::broker) fn latest(ticket: u64, values: Vec<Value>, again: Vec<ChannelId>) -> Self {
        let value = |Value { channel, before, time, frame }| LatestValue {
            history: HistoryRef::Id(channel),
            before,
            time,
            frame,
        };
        let (values, again) = (values.into_iter().map(value), again.into_iter().map(HistoryRef::Id));
        WatchEvent::Latest(ticket, values.collect(), again.collect())
    }
}
