//! The channels that `DELETE /channels` has taken out of the catalogue, until the rest of the shard has removed them too.

use crate::base::id::ChannelId;
use crate::model::catalogue::{DeletedChannels, RemovedChannel};

#[derive(Debug, Default)]
pub(in crate::broker) struct Removals {
    /// One set of channels per request. An emptied set stays until [`Removals::finish`].
    deleted: Vec<DeletedChannels>,
}

impl Removals {
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.deleted.is_empty()
    }

    pub(in crate::broker) fn add(&mut self, deleted: DeletedChannels) {
        self.deleted.push(deleted);
    }

    pub(in crate::broker) fn first(&self) -> Option<ChannelId> {
        self.deleted.iter().find_map(DeletedChannels::first)
    }

    /// Returns `None` if the channel does not wait for its removal.
    pub(in crate::broker) fn take(&mut self, id: ChannelId) -> Option<RemovedChannel> {
        self.deleted.iter_mut().find_map(|channels| channels.take(id))
    }

    /// Ends a step. Returns whether all channels are removed.
    pub(in crate::broker) fn finish(&mut self) -> bool {
        self.deleted.retain(|channels| channels.len() > 0);
        self.is_empty()
    }
}
