//! The state machine of the bridge (`WRS_BRIDGE`): which server to use, what to publish, and which incoming messages to accept.
//!
//! The *link* is the node's connection to the *broker*, which here means the external NATS or Redis server. The *host* does the I/O.

use std::time::Duration;

use bytes::Bytes;

use super::headers::{BINARY, HEADER_BYTES_MAX, Headers, PAYLOAD_MAX_DEFAULT, quote};
use super::inbound::Inbound;
use super::queue::{Commands, Control, Export, Outgoing, QUEUE_BYTES_MAX};
use super::reports::{DropReason, Reports};
use super::subject::subject;
use super::subscriptions::{Changes, Subscriptions};
use crate::base::backoff::Backoff;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{FIRST_SHARD, ShardId};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::codec::frame::{self, OpCode};
use crate::peer_message::PeerMessage;
use crate::peer_message::bridge::BridgeMessage;
use crate::settings::{BridgeServer, BridgeSettings, Config};
use crate::telemetry::event::LogEvent;

/// The delay before a reconnect. It is reset by a connection that lasts at least as long as the maximum delay.
pub(crate) const RECONNECT: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(5) };

/// Messages to publish on one subject, in order.
#[derive(Debug)]
pub struct Publication {
    subject: String,
    cluster: String,
    frames: Bytes,
    /// The idempotency key of each message, if the batch has one.
    keys: Vec<String>,
    /// The `WRS-User-Quoted` values for user names that start or end with white space, by the index of their message.
    quoted_users: BoxedMap<usize, String>,
    payload_max: usize,
}

impl Publication {
    /// The NATS subject or the Redis channel.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// The headers and the payload of each message. Redis gets only the payload.
    pub fn messages(&self) -> impl Iterator<Item = (Headers<'_>, Bytes)> {
        let text = |bytes| str::from_utf8(bytes).ok().filter(|text| !text.is_empty());
        let all = frame::annotated(&self.frames).enumerate();
        all.filter(|(_, (.., payload))| payload.len() <= self.payload_max).map(
            move |(index, ([user, name, _], opcode, payload))| {
                let quoted_user = self.quoted_users.get(&index).map(String::as_str);
                let headers = Headers {
                    cluster: Some(&self.cluster),
                    kind: (opcode == OpCode::Binary).then_some(BINARY),
                    name: text(name),
                    user: text(user).filter(|_| quoted_user.is_none()),
                    quoted_user,
                    key: self.keys.get(index).map(String::as_str),
                };
                (headers, self.frames.slice_ref(payload))
            },
        )
    }
}

/// A node's link to its broker.
///
/// The host connects to [`Link::server`], and reports the result with [`Link::on_connected`] or [`Link::on_disconnected`]. At all
/// times it calls [`Link::apply`] when the queue has changed. After other calls, and several times a second, it calls
/// [`Link::take_messages`] and [`Link::take_log`].
#[derive(Debug)]
pub struct Link {
    settings: BridgeSettings,
    shards: u16,
    message_bytes_max: usize,
    /// The value of `WRS-Cluster`. Nothing is published until it is known.
    cluster: Option<String>,
    /// The index of the current or next server.
    server: usize,
    /// The index of a primary that was found while the current server is a replica.
    primary: Option<usize>,
    is_on_replica: bool,
    connected_since: Option<Time>,
    failures: u32,
    payload_max: usize,
    /// The last channel and the number of the messages that are being written.
    sending: Option<(ChannelName, u64)>,
    subscriptions: Subscriptions,
    inbound: Inbound,
    reports: Reports,
}

impl Link {
    /// Creates the link of a node with this configuration.
    pub(crate) fn with_config(settings: &BridgeSettings, config: &Config) -> Self {
        Link {
            settings: settings.clone(),
            shards: config.shards.max(1),
            message_bytes_max: config.message_bytes_max,
            cluster: None,
            server: 0,
            primary: None,
            is_on_replica: false,
            connected_since: None,
            failures: 0,
            payload_max: PAYLOAD_MAX_DEFAULT,
            sending: None,
            subscriptions: Subscriptions::default(),
            inbound: Inbound::default(),
            reports: Reports::default(),
        }
    }

    // The connection.

    /// The server to connect to. There always is one.
    pub fn server(&self) -> Option<&BridgeServer> {
        self.settings.servers().get(self.server)
    }

    /// All servers, in the order in which they are tried.
    pub fn servers(&self) -> &[BridgeServer] {
        self.settings.servers()
    }

    /// The server has accepted the connection. `max_payload` is the limit of a NATS server.
    pub fn on_connected(&mut self, now: Time, max_payload: Option<usize>) {
        self.connected_since = Some(now);
        let by_server = max_payload.map_or(usize::MAX, |bytes| bytes.saturating_sub(HEADER_BYTES_MAX));
        self.payload_max = by_server.min(QUEUE_BYTES_MAX);
        for shard in (0..self.shards).map(ShardId) {
            self.inbound.send(shard, BridgeMessage::PayloadMax(self.payload_max as u64));
        }
        if let Some(server) = self.settings.servers().get(self.server) {
            self.reports.connected(server);
        }
    }

    /// The connection has ended, or could not be opened. Returns the delay before the next attempt, which uses the next server.
    pub fn on_disconnected(&mut self, now: Time, reason: &str) -> Duration {
        let servers = self.settings.servers();
        if let Some(server) = servers.get(self.server) {
            self.reports.disconnected(server, reason);
        }
        self.server = self.primary.take().unwrap_or(self.server + 1) % servers.len().max(1);
        self.is_on_replica = false;
        self.on_published(u64::MAX);
        if let Some(since) = self.connected_since.take() {
            self.subscriptions.reset();
            if now.since(since) >= RECONNECT.max {
                self.failures = 0;
            }
        }
        RECONNECT.next(&mut self.failures)
    }

    /// The server has reported an error that does not end the connection, such as a missing permission.
    pub fn on_error(&mut self, reason: &str) {
        if let Some(server) = self.settings.servers().get(self.server) {
            self.reports.error(server, reason);
        }
    }

    /// The server is a Redis replica. It receives what is published on its primary, but passes nothing on to it. Outgoing messages
    /// therefore stay in the queue until the connection ends, and the host looks for a primary among [`Link::servers`].
    pub fn on_replica(&mut self) {
        if !std::mem::replace(&mut self.is_on_replica, true) {
            self.on_error("the server is a replica, so outgoing messages wait until WRS_BRIDGE leads to a primary");
        }
    }

    /// Whether [`Link::on_replica`] was called for the current connection.
    pub fn is_on_replica(&self) -> bool {
        self.is_on_replica
    }

    /// The server at this index of [`Link::servers`] is a primary. End the connection, and the next attempt uses that server.
    pub fn on_primary_found(&mut self, index: usize) {
        self.primary = Some(index);
        self.failures = 0;
    }

    // The shards.

    /// Applies commands from the queue.
    pub fn apply(&mut self, Commands { control, dropped }: Commands) {
        if let Some((channel, count)) = dropped {
            self.reports.count_dropped(DropReason::QueueFull, &channel, count);
        }
        for control in control {
            match control {
                Control::Cluster(id) => self.cluster = Some(format!("{id:016x}")),
                Control::Subscribe(shard, name) => {
                    if self.subscriptions.add(&subject(&self.settings, &name), name.clone(), shard) {
                        self.inbound.send(shard, BridgeMessage::Subscribed(name));
                    }
                }
                Control::Unsubscribe(shard, name) => self.subscriptions.remove(&subject(&self.settings, &name), shard),
                Control::UnsubscribeAll(shard) => self.subscriptions.remove_shard(shard),
                Control::Credit(bytes) => self.inbound.credit(bytes),
            }
        }
    }

    /// Returns the messages for the shards, in order. Pass each as [`Input::Peer`](crate::input::Input::Peer), with the shard
    /// itself as the peer.
    pub fn take_messages(&mut self, now: Time) -> Vec<(ShardId, PeerMessage)> {
        if let Some(metrics) = self.reports.take_metrics(now) {
            self.inbound.send(FIRST_SHARD, BridgeMessage::Metrics(metrics));
        }
        self.inbound.flush(&self.subscriptions)
    }

    /// Returns the events to log.
    pub fn take_log(&mut self, now: Time) -> Vec<LogEvent> {
        self.reports.take_log(now)
    }

    // Publishing.

    /// Whether the host may take batches from the queue.
    pub fn can_publish(&self) -> bool {
        self.connected_since.is_some() && !self.is_on_replica && self.cluster.is_some() && self.sending.is_none()
    }

    /// Encodes batches. Call [`Link::on_published`] once they are written.
    pub fn publications(&mut self, outgoing: Outgoing) -> Vec<Publication> {
        debug_assert!(self.can_publish(), "the batches were taken too early");
        outgoing.0.into_iter().map(|export| self.publication(export)).collect()
    }

    fn publication(&mut self, Export { name, key, frames }: Export) -> Publication {
        // The shards refuse such messages, but the limit may have changed since.
        let oversized = frame::own(&frames).filter(|(_, payload)| payload.len() > self.payload_max).count();
        self.reports.count_dropped(DropReason::TooLarge, &name, oversized as u64);
        let count = frame::count(&frames);
        let keys =
            key.iter().flat_map(|key| (0..count as u128).map(|index| format!("{:032x}", key.wrapping_add(index))));
        let users = frame::annotated(&frames).enumerate().take(if frame::is_annotated(&frames) { count } else { 0 });
        let quoted_users =
            users.filter_map(|(index, ([user, _, _], ..))| Some((index, quote(str::from_utf8(user).ok()?)?))).collect();
        let publication = Publication {
            subject: subject(&self.settings, &name),
            cluster: self.cluster.clone().unwrap_or_default(),
            frames,
            keys: keys.collect(),
            quoted_users,
            payload_max: self.payload_max,
        };
        let before = self.sending.as_ref().map_or(0, |(_, count)| *count);
        self.sending = Some((name, before + (count - oversized) as u64));
        publication
    }

    /// Records that the publications were written, except for `refused` messages that the broker has rejected.
    pub fn on_published(&mut self, refused: u64) {
        if let Some((channel, count)) = self.sending.take() {
            self.reports.count_sent(count.saturating_sub(refused));
            self.reports.count_dropped(DropReason::NotSent, &channel, count.min(refused));
        }
    }

    // Subscribing.

    /// Returns the next changes for the current connection. Apply them before calling this again.
    pub fn take_changes(&mut self) -> Option<Changes> {
        self.connected_since.and_then(|_| self.subscriptions.take_changes())
    }

    /// Returns a refused subscription that is due for another attempt. Call it if there are no other changes. It has one subject,
    /// because a NATS server does not always say which one it refuses.
    pub fn take_retry(&mut self, now: Time) -> Option<Changes> {
        self.subscriptions.take_retry(now)
    }

    /// The broker has refused or ended a subscription, or may have. Its next confirmation is reported as a gap.
    pub fn on_refused(&mut self, now: Time, subject: &str) {
        self.subscriptions.refuse(now, subject);
    }

    /// The broker has accepted a subscription.
    pub fn on_subscribed(&mut self, subject: &str) {
        if let Some(subscription) = self.subscriptions.confirm(subject) {
            self.inbound.report_gap(subject, subscription);
        }
    }

    /// Whether the shards are so far behind that another incoming message would be dropped.
    pub fn is_full(&self) -> bool {
        self.inbound.is_full()
    }

    /// While the link is full: until when the host should wait for the shards before it passes on another message.
    pub fn stall_until(&mut self, now: Time) -> Option<Time> {
        self.inbound.stall_until(now)
    }

    /// Handles a message from the broker.
    pub fn on_message(&mut self, subject: &str, headers: Headers<'_>, payload: &[u8]) {
        // This cluster's subscribers have received it directly.
        if headers.cluster.is_some() && headers.cluster == self.cluster.as_deref() {
            return;
        }
        // A message can overtake the confirmation.
        self.on_subscribed(subject);
        let Some(found @ (subject, subscription)) = self.subscriptions.get(subject) else { return };
        let reason = match headers.interpret(payload, self.settings.trusts_users()) {
            None => DropReason::Malformed,
            Some(_) if payload.len() > self.message_bytes_max => DropReason::TooLarge,
            Some(_) if self.inbound.is_full() => DropReason::Overloaded,
            Some(attributes) => {
                self.reports.count_received();
                return self.inbound.add(found, attributes, payload);
            }
        };
        self.reports.count_dropped(reason, subscription.name(), 1);
        self.inbound.miss(subject);
    }
}
