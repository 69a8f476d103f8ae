//! Index from users to their connections on this shard, for `terminate_connections`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::base::id::ChannelId;
use crate::broker::bus::interface::Key;
use crate::protocol::pusher::codec::{USER_PREFIX, channel_id};
use crate::settings::PusherApp;

/// Identifies a user of an app on every node: the id of the user's own channel.
pub(super) fn user_key(app: &PusherApp, user: &str) -> ChannelId {
    channel_id(app, &format!("{USER_PREFIX}{user}"))
}

/// A connection belongs to the user it signed in as, and to the `user_id` of each of its presence subscriptions.
#[derive(Debug, Default)]
pub(super) struct UserIndex {
    /// Number of sign-ins and subscriptions, by user and client.
    references: BTreeMap<(ChannelId, Key), u32>,
}

impl UserIndex {
    pub(super) fn add(&mut self, user: ChannelId, key: Key) {
        *self.references.entry((user, key)).or_default() += 1;
    }

    pub(super) fn remove(&mut self, user: ChannelId, key: Key) {
        match self.references.entry((user, key)) {
            Entry::Occupied(entry) if *entry.get() == 1 => drop(entry.remove()),
            Entry::Occupied(mut entry) => *entry.get_mut() -= 1,
            Entry::Vacant(_) => debug_assert!(false, "client {key:?} is not in the user index"),
        }
    }

    /// The user's connections.
    pub(super) fn connections(&self, user: ChannelId) -> Vec<Key> {
        self.references.range((user, Key(0))..=(user, Key(u64::MAX))).map(|((_, key), _)| *key).collect()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.references.len()
    }
}
