//! Messages between shards about wildcard subscriptions, which receive the messages of all channels that match a pattern.

use bytes::Bytes;

use super::field::{Field, QUEUE_OVERHEAD, Sink, struct_fields};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId, ShardId};
use crate::base::name::ChannelName;
use crate::codec::compact::Reader;
use crate::model::wildcard_table::WildcardTable;

/// Where the messages of a [`Matched`] batch come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// A channel without a history. The publisher's connection is known only on its own node.
    Live(Option<(ShardId, ConnId)>),
    /// A primary has committed them in this epoch.
    Committed { channel: ChannelId, epoch: u64, before: Cursor, from: ClientId },
}

/// A batch whose channel matches a wildcard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Matched {
    pub(crate) name: ChannelName,
    pub(crate) origin: Origin,
    /// Milliseconds since 1970.
    pub(crate) time: u64,
    pub(crate) frames: Bytes,
}

impl Matched {
    /// The batch's cost in bytes, in the flow control window of the shard that passes it on.
    pub(crate) fn weight(&self) -> usize {
        QUEUE_OVERHEAD + self.frames.len()
    }
}

/// The latest message of a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Value {
    pub(crate) channel: ChannelId,
    pub(crate) before: Cursor,
    pub(crate) time: u64,
    pub(crate) frame: Bytes,
}

/// A message to one shard. The first field of each request is the sender's epoch, and the second is a ticket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum WildcardMessage {
    /// To shard 0 of every node: whether the sender has subscribers of each pattern.
    Announce(u64, u64, Vec<(ChannelName, bool)>),
    /// The response, once all shards of the node know that.
    Announced(u64),
    /// To a shard with subscribers, or to shard 0 of another node, which passes it on.
    Batch(Box<Matched>),
    /// To a primary: asks for the latest messages of some channels.
    Read(u64, u64, Vec<ChannelId>),
    /// The response, and the channels that must be asked for again.
    Values(u64, Vec<Value>, Vec<ChannelId>),
}

/// A message within one node.
#[derive(Clone, Debug)]
pub(crate) enum WildcardCommand {
    /// From shard 0: a new version of the table in this epoch.
    Table(u64, WildcardTable),
    /// The response.
    Applied(u64),
    /// To the shard that a name selects: passes on a batch of a channel without a history.
    Forward(Box<Matched>),
    /// To the same shard: the router has published batches that may match.
    Published,
    /// To the same shard: it has handled the batches that were waiting for it.
    Flush,
}

struct_fields! {
    Matched { name, origin, time, frames }
}

impl Field for Origin {
    fn write(&self, out: &mut impl Sink) {
        match *self {
            Origin::Live(_) => None,
            Origin::Committed { channel, epoch, before, from } => Some(((channel, epoch), (before, from))),
        }
        .write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        Some(match Field::read(reader)? {
            None => Origin::Live(None),
            Some(((channel, epoch), (before, from))) => Origin::Committed { channel, epoch, before, from },
        })
    }
}

impl Field for Value {
    fn write(&self, out: &mut impl Sink) {
        ((self.channel, self.before), (self.time, self.frame.len())).write(out);
        out.bytes(&self.frame);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let ((channel, before), (time, length)) = Field::read(reader)?;
        Some(Value { channel, before, time, frame: reader.bytes(length)? })
    }
}
