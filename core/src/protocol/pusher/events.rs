//! Publishing events, and cache channels, which give each new subscriber their last event.
//!
//! On each node one shard stores a cache channel's last event, so that it outlives subscribers and nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;

use super::cache::{CacheLimit, time_to_live};
use super::codec::{ServerEvent, channel_event, is_cached, socket_id};
use super::watchers::publish_to_tap;
use super::{Pusher, codec, send_unicast};
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession};
use crate::base::pending_peers::PendingPeers;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::ephemeral::EphemeralMessage;
use crate::broker::router::owner::owner_shard;
use crate::broker::{Broker, ephemeral};
use crate::codec::frame::text_frame;
use crate::peer_message::Unicast;
use crate::peer_message::ephemeral::{CacheMiss, EphemeralBroadcast, EphemeralUnicast};
use crate::protocol::io::Io;

/// Pusher's code for events that a client may not send.
const EVENT_REJECTED: Option<u16> = Some(4301);

/// A pending query for the last event of a cache channel. All new subscribers on a shard share it.
#[derive(Debug)]
pub(super) struct CacheQuery {
    ticket: Key,
    subscribers: BTreeSet<Key>,
    /// The stores that have not responded yet.
    missing: PendingPeers<ShardAddr>,
    /// The time and the frame of the latest event so far.
    latest: Option<(u64, Bytes)>,
}

/// A backend's event for one channel.
pub(super) struct Publication<'a> {
    pub(super) channel: ChannelId,
    pub(super) name: &'a str,
    pub(super) text: &'a [u8],
    /// The client that does not receive it.
    pub(super) except: ClientId,
    /// The connection to pause while peers cannot keep up.
    pub(super) source: Option<ConnId>,
}

pub(super) fn is_cache_channel(broker: &Broker, channel: ChannelId) -> bool {
    broker.ephemeral().get(channel).is_some_and(|channel| is_cached(channel.name()))
}

pub(super) fn stores(broker: &Broker, channel: ChannelId) -> Vec<ShardAddr> {
    ephemeral::nodes(broker.members()).map(|(node, shards)| (node, owner_shard(channel, shards))).collect()
}

impl Pusher {
    pub(super) fn publish_client_event(&mut self, io: &mut Io, key: Key, name: &str, event: &str, data: &str) {
        let Some(client) = self.clients.get_mut(&key) else { return };
        let subscription = client
            .subscriptions
            .get(name)
            .filter(|_| codec::Kind::of(name).is_some_and(codec::Kind::takes_client_events));
        let Some(subscription) = subscription.filter(|_| self.allows_client_events) else {
            let why = match self.allows_client_events {
                true => "Client events require a subscription to a private or presence channel.",
                false => "Client events are disabled (WRS_PUSHER_CLIENT_EVENTS).",
            };
            let error = ServerEvent::Error(EVENT_REJECTED, why);
            self.record_error(io, key, Some(name), &error);
            return self.send_frames(io, key, &text_frame(&error.write()));
        };
        let (id, user) = (client.id, subscription.member.as_ref().map(|member| &*member.user));
        self.webhooks.report(io, client.app, || json!({ "name": "client_event", "channel": name, "event": event, "data": data, "socket_id": socket_id(id), "user_id": user }));
        let text = &channel_event(event, name, data, user);
        let (channel, source) = (subscription.channel, client.sink().conn());
        client.publishes_early |= !io.broker.entry(channel).is_some_and(|entry| entry.receivers.contains_key(&key.0));
        // This bypasses the cache of a cache channel, which holds the backend's last event.
        let message = EphemeralMessage { channel, from: id, text, source, is_direct: !client.publishes_early };
        io.broker.publish_ephemeral(&mut io.cx, message);
        publish_to_tap(io, source, channel, text);
    }

    pub(super) fn publish(&mut self, io: &mut Io, event: Publication) {
        let Publication { channel, name, text, except, source } = event;
        publish_to_tap(io, source, channel, text);
        // Other nodes take the publisher's node for the origin of a message, so a remote client cannot stand as the publisher.
        if !is_cached(name) && except.session == io.broker.addr().0 {
            return io.broker.publish_ephemeral(
                &mut io.cx,
                EphemeralMessage { channel, from: except, text, source, is_direct: false },
            );
        }
        let frames = text_frame(text);
        if is_cached(name) {
            let keep = EphemeralUnicast::CacheEvent(channel, io.broker.millis(), frames.clone());
            for store in stores(io.broker, channel) {
                io.broker.unicast(&mut io.cx, source, store, keep.clone());
            }
        }
        if io.broker.broadcast(&mut io.cx, source, channel, &EphemeralBroadcast::Event(except, frames.clone())) {
            self.deliver_event(io, channel, except, &frames);
        }
    }

    /// Delivers an event to the subscribers on this shard, and caches it on a cache channel.
    pub(super) fn deliver_event(&mut self, io: &mut Io, channel: ChannelId, except: ClientId, frames: &Bytes) {
        io.broker.deliver_here(&mut io.cx, channel, except, frames);
        if is_cache_channel(io.broker, channel) {
            self.copies.insert(io.cx.now, channel, 0, frames, CacheLimit::copies(io.cx.config.shards));
            // Subscribers that were waiting for the last event have just received it.
            self.cache_queries.remove(&channel);
        }
    }

    pub(super) fn send_last_event(&mut self, io: &mut Io, key: Key, channel: ChannelId) {
        if let Some((_, last)) = self.copies.get(io.cx.now, channel) {
            return self.send_frames(io, key, &last);
        }
        let query = self.cache_queries.entry(channel).or_insert_with(|| {
            let ticket = io.broker.next_key(&mut io.cx);
            let stores = stores(io.broker, channel);
            for store in &stores {
                send_unicast(io, *store, EphemeralUnicast::QueryCached(ticket.0, channel));
            }
            CacheQuery { ticket, subscribers: BTreeSet::new(), missing: stores.into_iter().collect(), latest: None }
        });
        query.subscribers.insert(key);
    }

    /// A store has responded. `frame` is empty if it has no event.
    pub(super) fn on_stored_event(
        &mut self,
        io: &mut Io,
        from: ShardAddr,
        ticket: Key,
        channel: ChannelId,
        time: u64,
        frame: Bytes,
    ) {
        let Some(query) = self.cache_queries.get_mut(&channel).filter(|query| query.ticket == ticket) else { return };
        if !frame.is_empty() && query.latest.as_ref().is_none_or(|(latest, _)| time >= *latest) {
            query.latest = Some((time, frame));
        }
        query.missing.on_response(from);
        if query.missing.is_empty() {
            self.complete_cache_query(io, channel);
        }
    }

    pub(super) fn forget_stores_on(&mut self, io: &mut Io, ended: NodeSession) {
        for channel in self.cache_queries.keys().copied().collect::<Vec<_>>() {
            let Some(query) = self.cache_queries.get_mut(&channel) else { continue };
            query.missing.on_nodes_ended(|node| node == ended);
            if query.missing.is_empty() {
                self.complete_cache_query(io, channel);
            }
        }
    }

    fn complete_cache_query(&mut self, io: &mut Io, channel: ChannelId) {
        let Some(query) = self.cache_queries.remove(&channel) else { return };
        let Some(named) = io.broker.ephemeral().get(channel) else { return };
        let (name, app) = (named.name().to_owned(), self.app_index(named.namespace()));
        if let Some((time, frame)) = &query.latest {
            // The copy expires with the stored event.
            let ttl = time_to_live(*time, io.broker.millis());
            self.copies.insert_for(io.cx.now, ttl, channel, 0, frame, CacheLimit::copies(io.cx.config.shards));
        }
        let mut has_missed = false;
        for key in query.subscribers {
            let is_subscribed = io.broker.entry(channel).is_some_and(|entry| entry.receivers.contains_key(&key.0));
            match &query.latest {
                _ if !is_subscribed => {}
                Some((_, frame)) => self.send_frames(io, key, frame),
                None => {
                    has_missed = true;
                    self.send(io, key, ServerEvent::CacheMiss(&name));
                }
            }
        }
        if let Some(app) = app.filter(|app| has_missed && self.webhooks.has_url(*app)) {
            let store = (io.broker.addr().0, owner_shard(channel, io.cx.config.shards));
            io.broker.unicast(&mut io.cx, None, store, Unicast::CacheMiss(CacheMiss { app, channel, name }));
        }
    }

    pub(super) fn report_cache_miss(&mut self, io: &mut Io, CacheMiss { app, channel, name }: CacheMiss) {
        if self.recent_misses.insert(io.cx.now, channel) {
            self.webhooks.report(io, app, || json!({ "name": "cache_miss", "channel": name }));
        }
    }
}
