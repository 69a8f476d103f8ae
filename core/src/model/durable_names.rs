//! An index from storage keys to the durable channels that wildcard subscriptions can match. The disk store reports new messages only by a
//! channel's storage key.

use std::sync::Arc;

use super::channel::Channel;
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;

#[derive(Clone, Debug, Default)]
pub(crate) struct DurableNames {
    by_key: SharedMap<u64, ChannelId>,
    /// How many of these channels each namespace has.
    counts: SharedMap<Arc<str>, u64>,
}

fn key_and_namespace(channel: &Channel) -> Option<(u64, &str)> {
    Some((channel.storage.as_ref()?.key, channel.name_for_wildcards()?.namespace()))
}

impl DurableNames {
    pub(crate) fn find(&self, key: u64) -> Option<ChannelId> {
        self.by_key.get(&key).copied()
    }

    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.counts.contains_key(namespace)
    }

    pub(super) fn insert(&mut self, id: ChannelId, channel: &Channel) {
        if let Some((key, namespace)) = key_and_namespace(channel) {
            self.by_key.insert(key, id);
            self.counts.insert(namespace.into(), self.counts.get(namespace).map_or(1, |count| count + 1));
        }
    }

    pub(super) fn remove(&mut self, channel: &Channel) {
        if let Some((key, namespace)) = key_and_namespace(channel) {
            self.by_key.remove(&key);
            match self.counts.get(namespace).copied() {
                Some(count @ 2..) => self.counts.insert(namespace.into(), count - 1),
                _ => self.counts.remove(namespace),
            };
        }
    }
}
