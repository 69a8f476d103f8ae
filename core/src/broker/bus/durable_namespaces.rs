//! Tracks which in-memory channels must be converted to durable ones, because their namespace now has `durable = true`.
//!
//! Such a channel is *due* for conversion if it follows its namespace, and stays so once it is sealed. Until it is converted, this shard
//! refuses publishes that ask for a receipt, and requests to its name wait. `channels/conversions` and `channels/open` seal the channels.
//!
//! A channel for which the storage had no room is *postponed*. It is not due, so it serves from memory until it is sealed again.

use crate::base::id::ChannelId;
use crate::base::name_table::NameTable;
use crate::model::catalogue::Catalogue;
use crate::model::channel::Channel;

#[derive(Debug, Default)]
pub(in crate::broker) struct DurableNamespaces {
    /// Empty while a member runs too old a version, or a live node is known to have other namespaces.
    names: NameTable<()>,
    /// False while a live node has not reported its namespaces. Nothing is sealed then, and nothing is confirmed from memory.
    is_agreed: bool,
}

impl DurableNamespaces {
    pub(in crate::broker) fn new<'n>(names: impl Iterator<Item = &'n str>, is_agreed: bool) -> Self {
        DurableNamespaces { names: names.map(|name| (name, ())).collect(), is_agreed }
    }

    pub(in crate::broker) fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    pub(in crate::broker) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(|(name, ())| name)
    }

    #[inline]
    pub(in crate::broker) fn is_due(&self, catalogue: &Catalogue, id: ChannelId) -> bool {
        catalogue.is_converting(id) || !self.names.is_empty() && catalogue.is(id, |channel| self.converts(channel))
    }

    fn converts(&self, channel: &Channel) -> bool {
        let name = channel.name.as_ref().filter(|_| channel.follows_durability() && !channel.is_postponed);
        name.is_some_and(|name| self.names.get(name.namespace()).is_some())
    }
}
