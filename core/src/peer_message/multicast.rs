//! The messages of a *multicast*: one request's publishes to many in-memory histories. See `broker/clients/multicast`.

use super::Put;
use super::field::QUEUE_OVERHEAD;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;

/// The publishes of a multicast whose channels have one shard as their directory.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    /// The key of the multicast on its shard.
    pub(crate) key: u64,
    pub(crate) epoch: u64,
    pub(crate) parts: Vec<Part>,
}

#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) channel: ChannelId,
    /// See [`Put::number`].
    pub(crate) number: u64,
    /// The batch, if the directory is also the channel's primary.
    pub(crate) put: Option<Put>,
}

impl Part {
    /// Its cost in a flow control window, which is that of a `LinkMessage::Put`.
    pub(crate) fn weight(&self) -> usize {
        self.put.as_ref().map_or(0, |put| QUEUE_OVERHEAD + put.frames.len())
    }
}

/// The directory's response to a [`Part`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartResult {
    pub(crate) channel: ChannelId,
    pub(crate) number: u64,
    /// The channel's subscribers.
    pub(crate) clients: u64,
    /// The cursor after the batch, if it is committed already. Otherwise `LinkMessage::Committed` follows.
    pub(crate) end: Option<Cursor>,
}
