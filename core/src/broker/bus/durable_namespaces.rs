//! Tracks which in-memory channels must be converted to durable ones, because their namespace now has `durable = true`.
//!
//! Such a channel is *due* for conversion if it was created on first use. Until it is converted, this shard refuses publishes that ask for
//! a receipt, and requests to its name wait. `channels/conversions` and `channels/open` propose the conversions.

use crate::base::id::ChannelId;
use crate::base::name_table::NameTable;
use crate::base::time::Time;
use crate::model::catalogue::Catalogue;
use crate::model::channel::Channel;

#[derive(Debug, Default)]
pub(in crate::broker) struct DurableNamespaces {
    /// By namespace: the settings of a channel that is created on first use, and since when conversions are due. Empty while a member runs
    /// too old a version, or a live node is known to have other namespaces.
    on_use: NameTable<(Channel, Time)>,
    /// False while a live node has not reported its namespaces. Nothing is converted then, and nothing is confirmed from memory.
    is_agreed: bool,
}

impl DurableNamespaces {
    pub(in crate::broker) fn replace<'n>(
        &mut self,
        on_use: impl Iterator<Item = (&'n str, &'n Channel)>,
        is_agreed: bool,
        now: Time,
    ) {
        let due_since = |name: &str| self.on_use.get(name).map_or(now, |(_, since)| *since);
        let on_use = on_use.map(|(name, channel)| (name, (channel.clone(), due_since(name)))).collect();
        *self = DurableNamespaces { on_use, is_agreed };
    }

    pub(in crate::broker) fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    pub(in crate::broker) fn names(&self) -> impl Iterator<Item = &str> {
        self.on_use.iter().map(|(name, _)| name)
    }

    #[inline]
    pub(in crate::broker) fn is_due(&self, catalogue: &Catalogue, id: ChannelId) -> bool {
        !self.on_use.is_empty() && catalogue.is(id, |channel| self.on_use_for(channel).is_some())
    }

    /// Returns the durable channel that replaces `old`, and since when that conversion is due.
    pub(in crate::broker) fn replacement(&self, old: &Channel) -> Option<(Channel, Time)> {
        self.on_use_for(old).map(|(on_use, since)| (old.converted(on_use), *since))
    }

    fn on_use_for(&self, channel: &Channel) -> Option<&(Channel, Time)> {
        self.on_use.get(channel.name.as_ref().filter(|_| channel.is_convertible())?.namespace())
    }
}
