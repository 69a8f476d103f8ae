//! The messages for wildcard subscriptions on shared channels, between a shard and the link to Redis. They never leave the node.
//!
//! A shard *watches* a namespace to receive the changes of all its channels. A *snapshot* has the latest message (*value*) of each.

use std::sync::Arc;

use wrs_storage::protocol::{Batch, Cursor};

use crate::base::name::ChannelName;

/// From a shard. Each request but the first names a namespace.
#[derive(Debug)]
pub(crate) enum WatchRequest {
    /// The shared namespaces with wildcards. It precedes the shard's other requests, because it determines their keys.
    Namespaces(Vec<Arc<str>>),
    /// Starts a watch. The id distinguishes its responses from those to an earlier `Start`.
    Start(Arc<str>, u64),
    Stop(Arc<str>),
    /// Reads a part of a snapshot. The number is a ticket. It gets no response if the shard's watch is interrupted.
    Read(Arc<str>, u64, SnapshotRead),
}

#[derive(Debug)]
pub(crate) enum SnapshotRead {
    /// The first `count` names after `after` whose first segments are `prefix`.
    Names { prefix: String, after: Option<ChannelName>, count: usize },
    /// The latest messages of some channels. The response takes no further one once it has `bytes_max`.
    Latest { names: Vec<ChannelName>, ttl_ms: u64, bytes_max: usize },
}

#[derive(Clone, Debug)]
pub(crate) struct NamedValue {
    pub(crate) name: ChannelName,
    pub(crate) before: Cursor,
    pub(crate) batch: Batch,
}

/// From the link.
#[derive(Clone, Debug)]
pub(crate) enum WatchMessage {
    /// The shard gets every further change in the namespace.
    Started(Arc<str>, u64),
    /// The shard gets no changes of the namespace until the watch starts again.
    Interrupted(Arc<str>, u64),
    Appended {
        name: ChannelName,
        before: Cursor,
        batch: Batch,
    },
    Removed(ChannelName),
    /// `None` if the read has failed.
    Names(u64, Option<Vec<ChannelName>>),
    /// The values, and the channels that must be read again.
    Latest(u64, Vec<NamedValue>, Vec<ChannelName>),
}

impl WatchMessage {
    /// The namespace that the message is about, if it has content for subscribers.
    pub(crate) fn namespace(&self) -> Option<&str> {
        match self {
            WatchMessage::Started(namespace, _) => Some(namespace),
            WatchMessage::Appended { name, .. } | WatchMessage::Removed(name) => Some(name.namespace()),
            WatchMessage::Latest(_, values, _) => values.first().map(|value| value.name.namespace()),
            WatchMessage::Interrupted(..) | WatchMessage::Names(..) => None,
        }
    }

    /// The number of its items and the size of their frames.
    pub(super) fn size(&self) -> (usize, usize) {
        match self {
            WatchMessage::Appended { batch, .. } => (1, batch.frames.0.len()),
            WatchMessage::Removed(_) => (1, 0),
            WatchMessage::Latest(_, values, _) => {
                (values.len(), values.iter().map(|value| value.batch.frames.0.len()).sum())
            }
            WatchMessage::Started(..) | WatchMessage::Interrupted(..) | WatchMessage::Names(..) => (0, 0),
        }
    }
}
