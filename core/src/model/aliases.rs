//! The part of the catalogue that maps names to channels and holds their extra settings.
//!
//! Nodes apply a creation at different times, and a node ignores peer messages about a channel that it does not know. A name is
//! therefore *unconfirmed* until every live node has applied its creation, and clients must wait before they use it.

use std::collections::BTreeMap;

use super::extras::ChannelExtras;
use super::name::ChannelName;
use crate::base::id::ChannelId;

/// What a channel has in addition to the released settings.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Attributes {
    pub(crate) name: Option<ChannelName>,
    pub(crate) extras: ChannelExtras,
}

#[derive(Debug)]
struct Record {
    attributes: Attributes,
    /// The number of the change that created the channel on this node.
    created: u64,
}

/// Only channels with a name or an extra setting have a record.
#[derive(Debug, Default)]
pub(super) struct Aliases {
    records: BTreeMap<ChannelId, Record>,
    ids: BTreeMap<ChannelName, ChannelId>,
    /// The number of channels in each namespace.
    counts: BTreeMap<Box<str>, u64>,
    /// Every live node has applied the changes up to this number.
    confirmed: u64,
}

impl Aliases {
    pub(super) fn find(&self, name: &str) -> Option<ChannelId> {
        self.ids.get(name).copied()
    }

    pub(super) fn attributes(&self, id: ChannelId) -> Option<&Attributes> {
        self.records.get(&id).map(|record| &record.attributes)
    }

    pub(super) fn storage_keys(&self) -> impl Iterator<Item = u64> {
        self.records.values().filter_map(|record| Some(record.attributes.extras.storage?.key))
    }

    pub(super) fn count(&self, namespace: &str) -> u64 {
        self.counts.get(namespace).copied().unwrap_or(0)
    }

    /// The number of the change that created a channel, unless it is confirmed.
    pub(super) fn unconfirmed(&self, id: ChannelId) -> Option<u64> {
        self.records
            .get(&id)
            .map(|record| record.created)
            .filter(|created| *created > self.confirmed && !mutation!(UsesUnconfirmedName))
    }

    pub(super) fn confirm(&mut self, number: u64) {
        self.confirmed = self.confirmed.max(number);
    }

    pub(super) fn insert(&mut self, id: ChannelId, attributes: Attributes, created: u64) {
        if let Some(name) = &attributes.name {
            let previous = self.ids.insert(name.clone(), id);
            debug_assert!(previous.is_none(), "{name} is in use");
            *self.counts.entry(name.namespace().into()).or_default() += 1;
        }
        self.records.insert(id, Record { attributes, created });
    }

    pub(super) fn remove(&mut self, id: ChannelId) {
        let Some(name) = self.records.remove(&id).and_then(|record| record.attributes.name) else { return };
        self.ids.remove(&name);
        match self.counts.get_mut(name.namespace()) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(name.namespace()),
        }
    }

    pub(super) fn take(&mut self) -> Aliases {
        std::mem::replace(self, Aliases { confirmed: self.confirmed, ..Aliases::default() })
    }
}
