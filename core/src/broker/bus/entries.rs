//! Creates a channel's entry in the subscription table when it is needed, and removes it when it is idle.

use super::interface::Key;
use super::{Bus, lingering};
use crate::base::id::ChannelId;
use crate::broker::router::table::{ChannelEntry, FirstHop, SlotIndex};

impl Bus<'_> {
    /// Whether a channel may be used although it is not in the catalogue.
    pub(in crate::broker) fn is_ephemeral(&self, channel: ChannelId) -> bool {
        channel.is_hashed() && self.common.allows_ephemeral
    }

    /// The channel's slot in the subscription table, which is created if necessary. `None` if there is no such channel.
    pub(in crate::broker) fn slot(&mut self, channel: ChannelId) -> Option<SlotIndex> {
        match self.catalogue.get(channel) {
            Some(entry) => Some(self.router.slot_for(self.catalogue, channel, entry)),
            None => self.is_ephemeral(channel).then(|| self.router.table.slot_for_ephemeral(channel)),
        }
    }

    /// The channel's entry in the subscription table, which is created if necessary.
    pub(in crate::broker) fn entry_or_insert(&mut self, channel: ChannelId) -> Option<&mut ChannelEntry> {
        let slot = self.slot(channel)?;
        self.router.table.at(slot)
    }

    pub(in crate::broker) fn entry(&mut self, channel: ChannelId) -> Option<&mut ChannelEntry> {
        let slot = self.router.table.find(channel)?;
        self.router.table.at(slot)
    }

    pub(in crate::broker) fn subscriber_count(&self, channel: ChannelId) -> usize {
        self.router.table.get(channel).map_or(0, |entry| entry.receivers.len())
    }

    /// Removes a channel from the subscription table if nobody uses it. The directory and shard 0 record the last use of a channel
    /// of the catalogue, so they keep its entry, or only that time if they have many.
    pub(in crate::broker) fn remove_if_idle(&mut self, channel: ChannelId) {
        let is_ephemeral = self.is_ephemeral(channel) && self.catalogue.get(channel).is_none();
        let is_removed = if is_ephemeral || !self.membership().tracks_route(channel) {
            self.router.table.get(channel).is_some_and(ChannelEntry::is_unused)
                && self.router.table.remove(channel).is_some()
        } else {
            self.has_many_entries() && !self.keeps_entry(channel) && self.router.table.free_if_unused(channel)
        };
        if is_removed {
            self.router.encoder.remove_label(channel);
        }
    }

    /// Whether an entry is in use, or lingers.
    fn keeps_entry(&mut self, channel: ChannelId) -> bool {
        if self.router.table.get(channel).is_none_or(|entry| entry.is_lingering || !entry.is_freeable()) {
            return true;
        }
        let lingers = self.linger(lingering::Idle::Entry(channel));
        if let Some(entry) = self.entry(channel) {
            entry.is_lingering = lingers;
        }
        lingers
    }

    /// An entry has lingered for long enough.
    pub(in crate::broker) fn free_entry(&mut self, channel: ChannelId) {
        let Some(entry) = self.entry(channel) else { return };
        entry.is_lingering = false;
        if self.router.table.free_if_unused(channel) {
            self.router.encoder.remove_label(channel);
        }
    }

    /// Up to this many entries of a table stay while they are idle, so that the next message need not restore one.
    pub(in crate::broker) fn idle_entries_max(&self) -> usize {
        self.step_size() - 1
    }

    #[inline]
    pub(in crate::broker) fn has_many_entries(&self) -> bool {
        self.router.table.len() > self.idle_entries_max()
    }

    /// Like [`Bus::slot`], and keeps the entry until [`Bus::end_request`].
    pub(in crate::broker) fn begin_request(&mut self, channel: ChannelId, key: Key) -> Option<SlotIndex> {
        let slot = self.slot(channel)?;
        let is_tracked = self.membership().tracks_route(channel);
        if let Some(entry) =
            self.router.table.at(slot).filter(|entry| !is_tracked || entry.first_hop == FirstHop::Store)
        {
            entry.add_request(key.0);
        }
        Some(slot)
    }

    pub(in crate::broker) fn end_request(&mut self, channel: ChannelId, key: Key) {
        if let Some(entry) = self.entry(channel) {
            entry.remove_request(key.0);
        }
        if self.has_many_entries() || !self.membership().tracks_route(channel) {
            self.remove_if_idle(channel);
        }
    }
}
