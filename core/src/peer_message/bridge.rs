//! The messages that a shard receives from the *bridge*, the node's link to an external NATS or Redis broker. They never leave the node.

use bytes::Bytes;

use crate::base::name::ChannelName;

/// What a batch counts towards the link's window in addition to its frames, in bytes.
const BATCH_OVERHEAD: usize = 256;

/// The state of the link, and the messages since its last report.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct LinkMetrics {
    pub(crate) is_connected: bool,
    pub(crate) sent: u64,
    pub(crate) received: u64,
    pub(crate) dropped: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BridgeMessage {
    /// From the link to a channel's owner: a batch from the external broker, with its idempotency key.
    Batch { name: ChannelName, key: Option<u128>, frames: Bytes },
    /// From the link to a channel's owner: messages arrive from now on, and earlier ones may be missing.
    Subscribed(ChannelName),
    /// From the link to every shard: the largest payload that can be sent, in bytes.
    PayloadMax(u64),
    /// From the link to shard 0.
    Metrics(LinkMetrics),
}

/// What a batch with these frames counts towards the link's window.
pub(crate) fn weight(frames: &[u8]) -> usize {
    BATCH_OVERHEAD + frames.len()
}
