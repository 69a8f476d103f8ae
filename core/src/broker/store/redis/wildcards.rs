//! Wildcard subscriptions on channels in Redis. A shard *watches* a namespace to get the new messages of all its channels, and reads a
//! *snapshot* of their latest messages. The *link* is the node's connection to Redis.
//!
//! Most shared channels are not in a relay's catalogue, so requests use names. The link sends the values of snapshots and the new messages
//! in the order in which Redis has produced them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::history::event::{StoreEvent, WatchEvent};
use crate::broker::history::latest::{HistoryRef, LatestValue, Listed, STEP_BYTES};
use crate::broker::store::convert;
use crate::peer_message::watch::{NamedValue, SnapshotRead, WatchMessage, WatchRequest};
use crate::redis::Content;
use crate::users::namespaces::Namespaces;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Watch {
    /// With the id of the request to the link.
    Requested(u64),
    Started(u64),
    /// The watch has been stopped, because the node may have missed a recheck that has withdrawn a subscriber's rights.
    Withheld,
}

#[derive(Debug, Default)]
pub(in crate::broker::store) struct Watches {
    /// The shared namespaces with wildcards, each with the `ttl` of its messages.
    namespaces: BoxedMap<Arc<str>, u64>,
    watched: BoxedMap<Arc<str>, Watch>,
}

fn send(bus: &mut Bus, request: WatchRequest) {
    bus.send_to_engine(Content::Watch(request));
}

impl Watches {
    /// Returns the request that tells the link, and the namespaces that have been added or removed, if there are any.
    pub(in crate::broker::store) fn set_namespaces(&mut self, all: &Namespaces) -> Option<(Content, BTreeSet<String>)> {
        let shared = all.iter().filter(|(_, namespace)| namespace.settings.shared);
        let ttls = shared.filter_map(|(name, namespace)| {
            Some((name.into(), namespace.wildcards.as_ref()?.defaults.history?.ttl_ms))
        });
        let old = std::mem::replace(&mut self.namespaces, ttls.collect());
        let new = &self.namespaces;
        let changed = old.keys().chain(new.keys()).filter(|name| old.contains_key(*name) != new.contains_key(*name));
        let changed: BTreeSet<_> = changed.map(|namespace| namespace.to_string()).collect();
        (!changed.is_empty())
            .then(|| (Content::Watch(WatchRequest::Namespaces(new.keys().cloned().collect())), changed))
    }

    /// Whether a namespace is shared and has wildcards, so that its channel names are listed from Redis.
    pub(in crate::broker::store) fn has_names_of(&self, namespace: &str) -> bool {
        self.namespaces.contains_key(namespace)
    }

    pub(in crate::broker::store) fn watch(&mut self, bus: &mut Bus, namespace: &str) {
        if self.has_names_of(namespace) && !self.watched.contains_key(namespace) {
            self.start(bus, namespace.into());
        }
    }

    fn start(&mut self, bus: &mut Bus, namespace: Arc<str>) {
        let id = bus.next_ticket().0;
        self.watched.insert(namespace.clone(), Watch::Requested(id));
        send(bus, WatchRequest::Start(namespace, id));
    }

    pub(in crate::broker::store) fn unwatch(&mut self, bus: &mut Bus, namespace: &str) {
        if let Some((namespace, _)) = self.watched.remove_entry(namespace) {
            send(bus, WatchRequest::Stop(namespace));
        }
    }

    /// Returns false while Redis has not confirmed the topic of a namespace. A wildcard that opened then would miss messages.
    pub(in crate::broker::store) fn is_watching(&self, namespace: &str) -> bool {
        self.watched.get(namespace).is_none_or(|watch| matches!(watch, Watch::Started(_)))
    }

    pub(in crate::broker::store) fn list_names(
        &self,
        bus: &mut Bus,
        ticket: u64,
        pattern: &ChannelName,
        after: Option<&ChannelName>,
        count: usize,
    ) {
        let read = SnapshotRead::Names { prefix: pattern.literal_prefix().to_owned(), after: after.cloned(), count };
        send(bus, WatchRequest::Read(pattern.namespace().into(), ticket, read));
    }

    /// The names are those of one namespace. Returns whether a response follows.
    pub(in crate::broker::store) fn read_latest(&self, bus: &mut Bus, ticket: u64, names: Vec<ChannelName>) -> bool {
        let Some((namespace, &ttl_ms)) = names.first().and_then(|name| self.namespaces.get_key_value(name.namespace()))
        else {
            return false;
        };
        let read = SnapshotRead::Latest { names, ttl_ms, bytes_max: STEP_BYTES };
        send(bus, WatchRequest::Read(namespace.clone(), ticket, read));
        true
    }

    pub(in crate::broker::store) fn release_withheld(&mut self, bus: &mut Bus) {
        let released = self.watched.iter().filter(|(name, watch)| **watch == Watch::Withheld && !bus.is_withheld(name));
        for namespace in released.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.start(bus, namespace);
        }
    }

    fn withhold(&mut self, bus: &mut Bus, namespace: &str) {
        if let Some(watch) = self.watched.get_mut(namespace).filter(|watch| **watch != Watch::Withheld) {
            *watch = Watch::Withheld;
            send(bus, WatchRequest::Stop(namespace.into()));
            bus.report_store(StoreEvent::Watch(WatchEvent::Interrupted(BTreeSet::from([namespace.to_owned()]))));
        }
    }

    pub(super) fn on_message(&mut self, bus: &mut Bus, message: WatchMessage) {
        if let Some(namespace) = message.namespace()
            && bus.is_withheld(namespace)
        {
            return self.withhold(bus, namespace);
        }

        let event = match message {
            WatchMessage::Started(namespace, id) => {
                let Some(watch) = self.watched.get_mut(&namespace).filter(|watch| **watch == Watch::Requested(id))
                else {
                    return;
                };
                *watch = Watch::Started(id);
                WatchEvent::Watching
            }
            WatchMessage::Interrupted(namespace, id) => {
                if !matches!(self.watched.get(&namespace), Some(Watch::Requested(own) | Watch::Started(own)) if *own == id)
                {
                    return;
                }
                self.start(bus, namespace.clone());
                WatchEvent::Interrupted(BTreeSet::from([namespace.to_string()]))
            }
            WatchMessage::Appended { name, before, batch } => {
                WatchEvent::Appended(HistoryRef::Name(name), convert::batch(before, batch))
            }
            WatchMessage::Removed(name) => WatchEvent::Removed(name),
            WatchMessage::Names(ticket, names) => {
                let listed = |name: ChannelName| Listed { history: Some(HistoryRef::Name(name.clone())), name };
                WatchEvent::Names(ticket, names.map(|names| names.into_iter().map(listed).collect()))
            }
            WatchMessage::Latest(ticket, values, again) => {
                let value = |NamedValue { name, before, batch }| LatestValue {
                    history: HistoryRef::Name(name),
                    before: convert::cursor(before),
                    time: batch.time,
                    frame: batch.frames.0,
                };
                let values = values.into_iter().map(value);
                let again = again.into_iter().map(HistoryRef::Name);
                WatchEvent::Latest(ticket, values.collect(), again.collect())
            }
        };
        bus.report_store(StoreEvent::Watch(event));
    }
}
