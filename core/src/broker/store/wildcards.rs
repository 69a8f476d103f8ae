//! The store's interface for wildcard subscriptions: *watching* a namespace for the new messages of all its channels, and reading the
//! latest message of many channels for a subscription's snapshot.
//!
//! A subscription takes these steps. Results arrive later as [`WatchEvent`]s, which `consumers/wildcards` handles.
//!
//! | Step | Call | Result |
//! |---|---|---|
//! | 1. Get the new messages | `watch` | `Appended`, or `WildcardMessage`s from the primaries in memory |
//! | 2. Wait until none can be missed | `is_watching` | If it returns false, `Watching` |
//! | 3. List a page of channels | `list_names` | The names, or later `Names` |
//! | 4. Read their latest messages | `read_latest` | One `Latest` for each request that it has sent |
//!
//! After `Interrupted`, or the end of an epoch, the pending results may never arrive, and the subscription returns to step 2.

use super::{HistoryStore, Kind};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::{Bus, Common};
use crate::broker::history::event::{StoreEvent, WatchEvent};
use crate::broker::history::latest::{HistoryRef, Listed};
use crate::peer_message::wildcards::WildcardMessage;
use crate::users::namespaces::Namespaces;

/// The result of [`HistoryStore::list_names`].
pub(in crate::broker) enum Names {
    /// The catalogue has them.
    Known(Vec<Listed>),
    /// Redis has been asked, and [`WatchEvent::Names`] will have the ticket.
    Requested,
}

impl HistoryStore {
    /// Sets the namespaces at the start.
    pub(in crate::broker) fn configure_namespaces(&mut self, common: &mut Common, namespaces: &Namespaces) {
        // Only a node with an engine can have shared namespaces.
        common.lacks_definitions = namespaces.first_shared().is_some();
        if let Some((request, _)) = self.redis.watches_mut().set_namespaces(namespaces) {
            common.first_engine_request = Some(Box::new(request));
        }
    }

    pub(in crate::broker) fn on_namespaces_reloaded(&mut self, bus: &mut Bus, namespaces: &Namespaces) {
        if let Some((request, changed)) = self.redis.watches_mut().set_namespaces(namespaces) {
            bus.common.first_engine_request = None;
            bus.send_to_engine(request);
            bus.report_store(StoreEvent::Watch(WatchEvent::Ended(changed)));
        }
    }

    /// Asks for the new messages of a namespace. Call it again when the namespace gets a channel. Primaries in memory need no
    /// request, because they send their messages to the patterns in the node's table.
    pub(in crate::broker) fn watch(&mut self, bus: &mut Bus, namespace: &str) {
        self.disk.watch(bus, namespace);
        self.redis.watches_mut().watch(bus, namespace);
    }

    pub(in crate::broker) fn unwatch(&mut self, bus: &mut Bus, namespace: &str) {
        self.disk.unwatch(bus, namespace);
        self.redis.watches_mut().unwatch(bus, namespace);
    }

    /// Whether every new message of a watched namespace is reported.
    pub(in crate::broker) fn is_watching(&self, namespace: &str) -> bool {
        self.disk.is_watching(namespace) && self.redis.watches().is_watching(namespace)
    }

    /// Lists in order the first `count` names after `after` that start with a pattern's literal prefix.
    pub(in crate::broker) fn list_names(
        &self,
        bus: &mut Bus,
        ticket: u64,
        pattern: &ChannelName,
        after: Option<&ChannelName>,
        count: usize,
    ) -> Names {
        if self.redis.watches().has_names_of(pattern.namespace()) {
            self.redis.watches().list_names(bus, ticket, pattern, after, count);
            return Names::Requested;
        }
        let listed = |(name, id): (&ChannelName, ChannelId)| {
            let has_value = pattern.matches(name) && bus.catalogue.is(id, |channel| channel.has_latest_value());
            Listed { name: name.clone(), history: has_value.then_some(HistoryRef::Id(id)) }
        };
        Names::Known(bus.catalogue.names(Some(pattern.literal_prefix()), after).take(count).map(listed).collect())
    }

    /// Requests the latest message of some histories of one namespace. Returns the number of requests, each of which gets one
    /// [`WatchEvent::Latest`] with this ticket. The responses take the path of the new messages, so they cannot overtake them.
    pub(in crate::broker) fn read_latest(&mut self, bus: &mut Bus, ticket: u64, histories: &[HistoryRef]) -> usize {
        let mut by_primary: BoxedMap<ShardAddr, Vec<ChannelId>> = BoxedMap::new();
        let (mut on_disk, mut in_redis) = (Vec::new(), Vec::new());
        for history in histories {
            match *history {
                HistoryRef::Name(ref name) => in_redis.push(name.clone()),
                HistoryRef::Id(channel) => match Kind::of(bus.catalogue, channel) {
                    Kind::Memory => {
                        if let Some(primary) = bus.membership().owner_address(channel) {
                            by_primary.entry(primary).or_default().push(channel);
                        }
                    }
                    Kind::Disk => on_disk.push(channel),
                    // The id has been reused since the channel was listed.
                    Kind::Redis => {}
                },
            }
        }

        // The disk gets one request for each channel, Redis one for all, and each primary one for all its channels.
        for channel in &on_disk {
            self.disk.read_latest(bus, ticket, *channel);
        }
        let has_asked_redis = self.redis.watches().read_latest(bus, ticket, in_redis);
        let requests = on_disk.len() + usize::from(has_asked_redis) + by_primary.len();
        for (primary, channels) in by_primary {
            bus.unicast(None, primary, WildcardMessage::Read(bus.epoch(), ticket, channels));
        }
        requests
    }
}
