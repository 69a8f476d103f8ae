//! The fields of the messages between shards about channels' histories in memory.
//!
//! A history's messages are its *log*. One shard, the *primary*, appends to it and serves *pages* of it, and a *replica* keeps a copy.

use bytes::Bytes;

use super::Ticket;
use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::time::Time;

/// A message about the memory or the replication of all histories of a shard or node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HistoryNotice {
    /// To shard 0: the sender's histories use at most this many bytes.
    Usage(usize),
    /// From shard 0: each shard's histories may use this many bytes.
    Limit(usize),
    /// To shard 0: every history whose primary is the sender is replicated in this epoch.
    ShardReplicated(u64),
    /// To shard 0 of the other nodes: the same for all shards of the sender's node.
    NodeReplicated(u64),
}

/// A log, as the shard that has it reports it to the channel's new primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    /// The channel.
    pub channel: ChannelId,
    /// The shard with the log.
    pub addr: (NodeSession, ShardId),
    /// The cursor after its last message.
    pub end: Cursor,
}

/// A batch on its way from the publisher's shard to the primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Put {
    /// The publisher. Its shard is notified when the batch is committed.
    pub from: ClientId,
    /// The batch's sequence number on that shard.
    pub number: u64,
    /// The publisher's shard has the confirmations of all batches up to this number.
    pub confirmed: u64,
    /// The digest of the idempotency key, if any.
    pub key: Option<u128>,
    /// Complete server frames, concatenated.
    pub frames: Bytes,
}

/// A batch with its offsets, on its way from the primary to the replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicatedBatch {
    /// The primary, which waits for the acknowledgement.
    pub primary: (NodeSession, ShardId),
    /// The cursor before the first message.
    pub before: Cursor,
    /// The offset of the oldest message that the primary retains.
    pub first: u64,
    /// When the primary received the batch, in Unix milliseconds.
    pub time: u64,
    /// When the primary received the batch, on this node's clock. Encoded as an age between nodes.
    pub born: Time,
    /// The batch.
    pub put: Put,
}

/// A committed batch for the live subscribers of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Live {
    /// The destination node.
    pub to: NodeSession,
    /// The destination's shards with live subscribers. Without any, the message only says that the history has a new batch.
    pub shards: Vec<ShardId>,
    /// The cursor before the first message.
    pub before: Cursor,
    /// When the primary received the batch, in Unix milliseconds.
    pub time: u64,
    /// The publisher.
    pub from: ClientId,
    /// Complete server frames, concatenated.
    pub frames: Bytes,
}

/// A request for a page of a history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Question {
    /// The requesting shard.
    pub from: (NodeSession, ShardId),
    /// The request id.
    pub ticket: Ticket,
    /// The messages to return.
    pub wanted: Wanted,
}

/// Selects the messages of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wanted {
    /// Where the page starts.
    pub since: Since,
    /// Selects only the messages before this one.
    pub before: Option<Cursor>,
    /// The maximum number of messages. Between shards, the upper 32 bits can hold a cap on the page's bytes.
    pub limit: u64,
    /// Whether to return the newest messages instead of the oldest if there are more than `limit`.
    pub newest: bool,
    /// Whether the requesting shard also receives later messages as they are committed.
    pub follow: bool,
}

/// A batch in a page, or a part of one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageBatch {
    /// The publisher.
    pub from: ClientId,
    /// When the primary received it, in Unix milliseconds.
    pub time: u64,
    /// When the primary received the batch, on this node's clock. Encoded as an age between nodes.
    pub born: Time,
    /// The total length of its frames.
    pub bytes: usize,
}

/// A page of a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The request id.
    pub ticket: Ticket,
    /// Whether the page continues exactly from the requested position.
    pub resume: Resume,
    /// The cursor before the first message.
    pub before: Cursor,
    /// The end of the history when the page was read.
    pub end: Cursor,
    /// Whether more messages match than fit in the page.
    pub more: bool,
    /// Whether the primary now pushes new messages to the shard.
    pub follows: bool,
    /// The batches.
    pub batches: Vec<PageBatch>,
    /// The batches' frames, concatenated.
    pub frames: Bytes,
}

/// A log's deduplication state for the batches of one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SeenAt {
    /// The publishers' shard.
    pub addr: (NodeSession, ShardId),
    /// The sequence number of its newest batch.
    pub newest: u64,
    /// The batches whose confirmation it may not have: the sequence number of each, and the offset of its last message.
    pub offsets: Vec<(u64, u64)>,
}

/// An idempotency key that a log remembers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key {
    /// The key's digest.
    pub key: u128,
    /// The offset of the last message that was published with it.
    pub offset: u64,
    /// When that message was published.
    pub since: Time,
}

/// One chunk of a log transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The log id.
    pub log_id: LogId,
    /// The offset of the log's newest message.
    pub last: u64,
    /// The offset of the last message before this chunk.
    pub after: u64,
    /// Whether this is the first chunk.
    pub is_first: bool,
    /// Whether this is the last chunk.
    pub is_last: bool,
    /// In the first chunk: the deduplication state for each shard.
    pub seen: Vec<SeenAt>,
    /// In the first chunk: the idempotency keys, oldest first.
    pub keys: Vec<Key>,
    /// The batches.
    pub batches: Vec<PageBatch>,
    /// The batches' frames, concatenated.
    pub frames: Bytes,
}
