//! The channels that `DELETE /channels` has taken out of the catalogue, until the rest of the shard has removed them too.

use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::model::catalogue::{Catalogue, Command, Removal};
use crate::model::name::ChannelName;

#[derive(Debug, Default)]
pub(super) struct Removals {
    /// Empty ones stay until [`Removals::finish`].
    catalogues: Vec<Catalogue>,
}

impl Removals {
    pub(super) fn is_empty(&self) -> bool {
        self.catalogues.is_empty()
    }

    pub(super) fn add(&mut self, deleted: Catalogue) {
        self.catalogues.push(deleted);
    }

    pub(super) fn first(&self) -> Option<ChannelId> {
        self.catalogues.iter().find_map(|catalogue| Some(catalogue.range(None).next()?.0))
    }

    /// Returns `None` if the channel does not wait for its removal, and otherwise its name if it had one.
    pub(super) fn take(&mut self, id: ChannelId) -> Option<Option<ChannelName>> {
        let catalogue = self.catalogues.iter_mut().find(|catalogue| catalogue.get(id).is_some())?;
        let name = catalogue.name_of(id).cloned();
        catalogue.apply(Time::ZERO, &Command::Delete { id, why: Removal::Deleted }, |_, _| {});
        Some(name)
    }

    /// Ends a step. Returns whether all channels are removed.
    pub(super) fn finish(&mut self) -> bool {
        self.catalogues.retain(|catalogue| !catalogue.is_empty());
        self.is_empty()
    }
}
