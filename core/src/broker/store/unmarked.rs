//! Holds the batches of a source in memory at its primary, until this node has stored its marker for each durable feed of that source.
//!
//! Only a marker lets the feed report a crash (see `consumers/feeds/markers`), so no message may be confirmed before it. The publishers
//! limit their unconfirmed batches, and send them again in a new epoch.

use super::HistoryStore;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::StoreEvent;
use crate::model::feed::FeedKey;
use crate::peer_message::LinkMessage;

#[derive(Debug, Default)]
pub(super) struct Unmarked {
    /// The feeds whose marker is not known to be stored, and whether a batch has waited for it.
    feeds: BoxedMap<FeedKey, bool>,
    /// The `LinkMessage::Put`s of each source, in order.
    puts: BoxedMap<ChannelId, Vec<LinkMessage>>,
}

impl Unmarked {
    /// Whether a new batch of this channel has to wait.
    #[inline]
    pub(super) fn holds(&self, bus: &Bus, channel: ChannelId) -> bool {
        !(self.feeds.is_empty() && self.puts.is_empty())
            && (self.puts.contains_key(&channel)
                || bus.catalogue.feeds_of(channel).any(|(_, feed)| self.feeds.contains_key(&feed.key)))
    }

    #[cold]
    pub(super) fn push(&mut self, bus: &mut Bus, channel: ChannelId, put: LinkMessage) {
        self.puts.entry(channel).or_default().push(put);
        for (_, feed) in bus.catalogue.feeds_of(channel) {
            if let Some(is_awaited @ false) = self.feeds.get_mut(&feed.key) {
                *is_awaited = true;
                bus.report_store(StoreEvent::Backlog);
            }
        }
    }

    pub(super) fn on_epoch_ended(&mut self) {
        self.puts.clear();
    }
}

impl HistoryStore {
    /// From now on, the batches of the feed's sources in memory wait for [`HistoryStore::release_sources`].
    pub(in crate::broker) fn hold_sources(&mut self, feed: FeedKey) {
        self.unmarked.feeds.insert(feed, false);
    }

    /// Whether a batch waits for the marker of this feed.
    pub(in crate::broker) fn awaits_marker(&self, feed: FeedKey) -> bool {
        self.unmarked.feeds.get(&feed) == Some(&true)
    }

    pub(in crate::broker) fn release_sources(&mut self, bus: &mut Bus, feed: FeedKey) {
        if self.unmarked.feeds.remove(&feed).is_some() {
            self.retry_unmarked(bus);
        }
    }

    /// Appends the batches that need not wait any longer, if the shard may. Call it again when it has a lease.
    pub(super) fn retry_unmarked(&mut self, bus: &mut Bus) {
        if bus.router.may_decide(bus.now) {
            for put in std::mem::take(&mut self.unmarked.puts).into_values().flatten() {
                self.on_history_link_message(bus, put);
            }
        }
    }
}
