//! The catalogue's index from names to channels.

use std::num::NonZeroU64;
use std::ops::Bound;
use std::sync::Arc;

use super::name::{ChannelName, SEPARATOR};
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    ids: SharedMap<ChannelName, ChannelId>,
    /// The number of channels in each namespace.
    counts: SharedMap<Arc<str>, u64>,
    /// The number of channels in each namespace, for each creator.
    created: SharedMap<(NonZeroU64, Arc<str>), u64>,
}

impl Names {
    pub(super) fn find(&self, name: &str) -> Option<ChannelId> {
        self.ids.get(name).copied()
    }

    pub(super) fn count(&self, namespace: &str) -> u64 {
        self.counts.get(namespace).copied().unwrap_or(0)
    }

    pub(super) fn created_by(&self, namespace: &str, creator: NonZeroU64) -> u64 {
        self.created.get(&(creator, namespace.into())).copied().unwrap_or(0)
    }

    pub(super) fn count_all(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn range<'a>(
        &'a self,
        namespace: Option<&str>,
        after: Option<&ChannelName>,
    ) -> impl Iterator<Item = (&'a ChannelName, ChannelId)> + use<'a> {
        let prefix = namespace.map_or_else(String::new, |namespace| format!("{namespace}{SEPARATOR}"));
        let names = self.ids.iter_from(Bound::Excluded(after.map_or(prefix.as_str(), ChannelName::as_str)));
        names.take_while(move |(name, _)| name.as_str().starts_with(&prefix)).map(|(name, id)| (name, *id))
    }

    /// Returns false, and changes nothing, if the name is in use. That is rare, so a new name costs only one search.
    pub(super) fn insert(&mut self, name: &ChannelName, id: ChannelId, creator: Option<NonZeroU64>) -> bool {
        if let Some(previous) = self.ids.insert(name.clone(), id) {
            self.ids.insert(name.clone(), previous);
            return false;
        }
        if let Some(creator) = creator {
            self.created.insert((creator, name.namespace().into()), self.created_by(name.namespace(), creator) + 1);
        }
        self.counts.insert(name.namespace().into(), self.count(name.namespace()) + 1);
        true
    }

    pub(super) fn remove(&mut self, name: &ChannelName, creator: Option<NonZeroU64>) {
        if let Some(creator) = creator {
            let key = (creator, name.namespace().into());
            match self.created_by(name.namespace(), creator) {
                0 | 1 => self.created.remove(&key),
                count => self.created.insert(key, count - 1),
            };
        }
        self.ids.remove(name);
        match self.count(name.namespace()) {
            0 | 1 => self.counts.remove(name.namespace()),
            count => self.counts.insert(name.namespace().into(), count - 1),
        };
    }

    /// Frees one entry of each index, which can then no longer be searched.
    ///
    /// Removing a given channel's entries would visit the indexes in random order, so every shard would copy them entirely.
    pub(super) fn discard_one(&mut self) {
        self.ids.remove_first();
        self.counts.remove_first();
        self.created.remove_first();
    }
}
