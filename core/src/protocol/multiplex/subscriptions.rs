//! The active subscriptions of one multiplexed connection.

use crate::auth::grant::Grant;
use crate::auth::tokens::Permissions;
use crate::base::id::{ChannelId, ClientId};
use crate::broker::bus::interface::Key;
use crate::broker::history::page_share::PageShare;
use crate::broker::router::Sender;
use crate::broker::router::table::SlotIndex;
use crate::model::name::{ChannelName, ChannelRef};
use crate::settings::Config;

/// How many entries the list grows by. Doubling would leave much of it unused.
const GROWTH: usize = 4;

/// Whether a subscriber receives messages as they are published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Live,
    /// The subscription has missed messages, and waits until `pacing` lets it catch up.
    Behind,
    /// The subscription is allowed to read one page of the history, which has not arrived yet.
    Reading,
    /// The subscription has reached the end of the history, and the broker sends another page before it is live.
    Joining,
}

#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) channel: ChannelId,
    /// Kept here, because the catalogue no longer has it when the channel's deletion is reported.
    pub(super) name: Option<ChannelName>,
    pub(super) key: Key,
    pub(super) slot: SlotIndex,
    /// Set if it was authorized by a channel token, which a refresh of the connection's JWT does not affect.
    pub(super) token_grant: Option<Box<Grant>>,
    pub(super) permissions: Permissions,
    pub(super) echo: bool,
    pub(super) omits_namespace: bool,
    pub(super) progress: Progress,
    /// The size of its next history page, which counts towards the connection's limit on outstanding pages.
    pub(super) next_page: PageShare,
    /// Whether the broker has parts of the presence list for it.
    pub(super) has_presence_parts: bool,
}

impl Subscription {
    /// The subscription's handle at the broker, given that of its connection.
    pub(super) fn sender(&self, connection: &Sender) -> Sender {
        let client = ClientId { serial: self.key.0, ..connection.client };
        Sender { client, channel: self.channel, slot: self.slot, ..*connection }
    }

    pub(super) fn reference(&self) -> ChannelRef {
        self.name.clone().map_or(ChannelRef::Id(self.channel), ChannelRef::Name)
    }

    pub(super) fn label(&self, config: &Config) -> String {
        match self.name.as_ref().filter(|_| self.omits_namespace).and_then(|name| name.as_str().split_once(':')) {
            Some((_, rest)) => rest.to_owned(),
            None => super::label(&self.reference(), config),
        }
    }
}

/// Sorted by channel. `WRS_MAX_SUBSCRIPTIONS` limits the cost of a linear search.
#[derive(Debug, Default)]
pub(super) struct Subscriptions(Vec<Subscription>);

impl Subscriptions {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn position(&self, channel: ChannelId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&channel, |subscription| subscription.channel)
    }

    pub(super) fn get(&self, channel: ChannelId) -> Option<&Subscription> {
        self.0.get(self.position(channel).ok()?)
    }

    pub(super) fn by_key(&mut self, key: Key) -> Option<&mut Subscription> {
        self.0.iter_mut().find(|subscription| subscription.key == key)
    }

    pub(super) fn insert(&mut self, subscription: Subscription) {
        let position = self.position(subscription.channel);
        debug_assert!(position.is_err(), "the channel is already subscribed");
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(GROWTH.max(self.0.len() / 8));
        }
        self.0.insert(position.unwrap_or_else(|free| free), subscription);
    }

    pub(super) fn remove(&mut self, channel: ChannelId) -> Option<Subscription> {
        let subscription = self.0.remove(self.position(channel).ok()?);
        if self.0.len() < self.0.capacity() / 2 {
            self.0.shrink_to_fit();
        }
        Some(subscription)
    }

    pub(super) fn take_all(&mut self) -> Vec<Subscription> {
        std::mem::take(&mut self.0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Subscription> {
        self.0.iter()
    }

    /// Iterates over all, starting at the first channel after `last`.
    pub(super) fn rotation(&mut self, last: Option<ChannelId>) -> impl Iterator<Item = &mut Subscription> {
        let start = self.0.partition_point(|subscription| Some(subscription.channel) <= last);
        let (before, after) = self.0.split_at_mut(start);
        after.iter_mut().chain(before)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::multiplex::fixtures::{id, subscription, subscriptions};

    #[test]
    fn the_label_is_the_name_or_else_the_id() {
        let label = |name: Option<&str>, omits_namespace| {
            let name = name.map(|name| ChannelName::parse(name).unwrap());
            Subscription { name, omits_namespace, ..subscription(0xAB12_CD34, Progress::Live) }
                .label(&Config::default())
        };
        assert_eq!(label(Some("room:42:log"), false), "room:42:log");
        assert_eq!(label(Some("room:42"), true), "42");
        assert_eq!([label(None, false), label(None, true)], ["AB12-CD34"; 2]);
    }

    #[test]
    fn memory_follows_the_number_of_subscriptions() {
        assert!(subscriptions(&[Progress::Live; 1]).0.capacity() <= 4);
        let mut all = subscriptions(&[Progress::Live; 130]);
        assert!(all.0.capacity() < 150, "{}", all.0.capacity());
        for number in 1..=125 {
            all.remove(id(number));
        }
        assert!(all.0.capacity() <= 11, "{}", all.0.capacity());
        assert_eq!((all.take_all().len(), all.0.capacity()), (5, 0));
    }

    proptest! {
        #[test]
        fn the_table_behaves_like_an_ordered_set(toggles in prop::collection::vec(0..24u64, 0..80), last in prop::option::of(0..24u64)) {
            let mut table = Subscriptions::default();
            let mut model = BTreeSet::new();
            for number in toggles {
                let expected = model.take(&number).map(Key);
                prop_assert_eq!(table.remove(id(number)).map(|removed| removed.key), expected);
                if expected.is_none() {
                    model.insert(number);
                    table.insert(subscription(number, Progress::Live));
                }
            }
            prop_assert_eq!(table.len(), model.len());
            for number in 0..24 {
                prop_assert_eq!(table.get(id(number)).map(|found| found.key), model.contains(&number).then_some(Key(number)));
                prop_assert_eq!(table.by_key(Key(number)).map(|found| found.channel), model.contains(&number).then(|| id(number)));
            }
            let start = last.map_or(0, |last| last + 1);
            let expected: Vec<u64> = model.range(start..).chain(model.range(..start)).copied().collect();
            prop_assert_eq!(table.rotation(last.map(id)).map(|subscription| subscription.key.0).collect::<Vec<_>>(), expected);
        }
    }
}
