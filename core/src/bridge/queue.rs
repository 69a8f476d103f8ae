//! The outgoing side of the bridge to NATS or Redis (the *broker*): the shards' commands, and the queue in which they wait for the
//! node's `Link`. The *weight* of a batch of messages is its size in bytes plus a fixed overhead.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::codec::frame;
use crate::peer_message::bridge::weight;

/// The memory for messages that wait for the broker. Further messages are dropped.
pub(super) const QUEUE_BYTES_MAX: usize = 8 << 20;
/// [`Queue::take_outgoing`] stops at this size.
const OUTGOING_BYTES: usize = 256 << 10;

/// A batch of messages that a client of this node has published, to be copied to the broker.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) name: ChannelName,
    /// The digest of its idempotency key.
    pub(crate) key: Option<u128>,
    /// The messages as WebSocket frames, in a buffer that holds nothing else.
    pub(crate) frames: Bytes,
}

/// A command that is never dropped.
#[derive(Debug)]
pub(crate) enum Control {
    /// The id of the cluster that this node is in.
    Cluster(u64),
    Subscribe(ShardId, ChannelName),
    Unsubscribe(ShardId, ChannelName),
    UnsubscribeAll(ShardId),
    /// A shard has handled incoming batches of this weight.
    Credit(usize),
}

#[derive(Debug)]
enum Content {
    Export(Export),
    Control(Control),
}

/// A message from a shard to the link. Pass it to [`Queue::push`].
#[derive(Debug)]
pub struct Command(Content);

impl From<Export> for Command {
    fn from(export: Export) -> Self {
        Command(Content::Export(export))
    }
}

impl From<Control> for Command {
    fn from(control: Control) -> Self {
        Command(Content::Control(control))
    }
}

/// Batches that have left the queue. Pass them to [`Link::publications`](super::Link::publications).
#[derive(Debug)]
pub struct Outgoing(pub(super) Vec<Export>);

/// The commands that have left the queue, apart from messages. Pass them to [`Link::apply`](super::Link::apply).
#[derive(Debug)]
pub struct Commands {
    pub(super) control: Vec<Control>,
    pub(super) dropped: Option<(ChannelName, u64)>,
}

/// The commands of all shards of a node. Its methods do little work, so the shards can share it behind a lock.
#[derive(Debug, Default)]
pub struct Queue {
    control: Vec<Control>,
    exports: VecDeque<Export>,
    bytes: usize,
    /// The last channel whose messages did not fit, and the number of such messages on all channels.
    dropped: Option<(ChannelName, u64)>,
}

impl Queue {
    /// Adds a command. Messages that would exceed 8 MiB are dropped and counted.
    pub fn push(&mut self, command: Command) {
        match command.0 {
            Content::Control(control) => self.control.push(control),
            Content::Export(export) if self.bytes > 0 && self.bytes + weight(&export.frames) > QUEUE_BYTES_MAX => {
                let before = self.dropped.as_ref().map_or(0, |(_, count)| *count);
                self.dropped = Some((export.name, before + frame::count(&export.frames) as u64));
            }
            Content::Export(export) => {
                self.bytes += weight(&export.frames);
                self.exports.push_back(export);
            }
        }
    }

    /// Removes the oldest batches, about 256 KiB of them. Call it again once they have been written.
    pub fn take_outgoing(&mut self) -> Option<Outgoing> {
        let (mut exports, before) = (Vec::new(), self.bytes);
        while before - self.bytes < OUTGOING_BYTES
            && let Some(export) = self.exports.pop_front()
        {
            self.bytes -= weight(&export.frames);
            exports.push(export);
        }
        (!exports.is_empty()).then_some(Outgoing(exports))
    }

    /// Removes everything that is not a message. Call it whether or not there is a connection.
    pub fn take_commands(&mut self) -> Commands {
        Commands { control: std::mem::take(&mut self.control), dropped: self.dropped.take() }
    }
}
