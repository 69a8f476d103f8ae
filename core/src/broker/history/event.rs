//! The events with which the history store (memory, disk or Redis) responds to the broker. The events of a shard keep their order.
//!
//! A *page* is the result of one read. A read can also *follow* its channel, which subscribes the shard to the new (*live*) messages. A
//! *consumer* is a webhook whose offset the store keeps. A *feed* is a channel that collects the messages of other channels.

use std::collections::BTreeSet;

use wrs_storage::protocol::{QueueStats, Size};

use super::latest::{HistoryRef, LatestValue, Listed};
use super::page::StoredBatch;
use super::{NumberedBatch, ShardAddr};
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::feed::FeedKey;
use crate::model::storage::StorageError;
use crate::model::task_options::Repeat;
use crate::peer_message::engine::{Existence, OpenCaller};
use crate::peer_message::wildcards::Value;
use crate::peer_message::{Page, Ticket};
use crate::webhook::{ConsumerOffset, HookId, LastTry};

#[derive(Debug)]
pub(in crate::broker) enum StoreEvent {
    /// The result of an append: the cursor after the batch, or why it was refused. Only a work queue reports a repeat.
    Stored(NumberedBatch, Result<Cursor, StorageError>, Option<Repeat>),
    /// The result of a read. For a work queue, the page is empty and comes with the queue's statistics.
    Page(ChannelId, Box<Page>, Option<QueueStats>),
    /// After a Redis failover: the page for this read will reset the reader's cursor. The reader already has the surviving messages up to
    /// the cursor given here.
    Translated(Ticket, Cursor),
    ReadFailed(Ticket, StorageError),
    /// New messages of a channel that this shard follows.
    Live(ChannelId, StoredBatch),
    /// The store sends no more live messages until the channel is read again.
    Interrupted(ChannelId),
    /// Whether a channel exists, and its history if it has one.
    Opened(OpenCaller, Result<Existence, StorageError>, Option<HistorySummary>),
    Sizes(Ticket, Vec<(ChannelId, Size)>),
    /// Whether a channel was empty, and may be deleted.
    Closed(Ticket, ChannelId, bool),
    /// The result of writing a part of a history to this storage key.
    Copied(ChannelId, u64, Option<StorageError>),
    /// This shard has started to serve a history that has webhooks or feeds.
    MayDeliver(ChannelId),
    Consumer(ChannelId, ConsumerEvent),
    /// This shard has committed a batch that feeds may take at once.
    Committed(ChannelId, StoredBatch),
    /// A feed has stored this many records together with their messages.
    Recorded(FeedKey, u64),
    Marker(FeedKey, MarkerResult),
    /// A feed's backlog has changed.
    Backlog,
    /// Whether feeds wait for messages of a channel that was unused at this time. The flag is also true if the store cannot tell.
    Awaited(ChannelId, Time, bool),
    Watch(WatchEvent),
}

/// The result of a request about a feed's markers, which show the nodes that can have messages for it in memory.
#[derive(Debug)]
pub(in crate::broker) enum MarkerResult {
    /// Each marker's node and epoch.
    Listed(Vec<(NodeSession, u64)>),
    Written,
    /// A write may still have taken effect.
    Failed,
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
    /// `None` until the consumer has stored an offset.
    pub(in crate::broker) consumer_offset: Option<ConsumerOffset>,
    /// The end of the endpoint's `Retry-After` delay, and the HTTP status of the response that set it.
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

/// The range of messages that a history stores, for reporting the status of its webhooks.
#[derive(Debug)]
pub(in crate::broker) struct Extent {
    /// The offset of the oldest message.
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

/// An event for the consumers of a channel. A ticket identifies the request that the event responds to.
#[derive(Debug)]
pub(in crate::broker) enum ConsumerEvent {
    Offsets(Ticket, BoxedMap<HookId, Offset>),
    /// The consumers must stop and be released, because they may run elsewhere.
    Revoked(Ticket),
    Page(HookId, Box<Page>),
    OffsetStored(HookId, Ticket),
    /// The history may have messages up to this offset.
    Advanced(u64),
    /// The result of `query_extent`, with the shard that has asked.
    Extent(ShardAddr, Ticket, Option<Extent>),
}

/// An event for a shard's wildcard subscriptions, which *watch* all channels of a namespace.
#[derive(Debug)]
pub(in crate::broker) enum WatchEvent {
    /// All namespaces are watched again.
    Watching,
    /// Messages of these namespaces are missed until the next `Watching`.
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
