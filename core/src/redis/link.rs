//! The entry point of a node's link to its *engine*, the Redis or Valkey servers that store shared channels.
//!
//! The link is a state machine without I/O. The host passes it the shards' requests and the servers' replies, and it passes each input to
//! the component that it concerns.

use std::collections::BTreeMap;
use std::time::Duration;

use super::connections::slots::Address;
use super::connections::topology::{SessionId, Topology};
use super::coordination::revocations::{Revocations, SentRevocation};
use super::coordination::withholding::{STALL, Withholding};
use super::feeds::oversized_feeds::{self, OversizedFeed};
use super::health::HealthReporter;
use super::histories::reads::{self, Reads, SentRead};
use super::histories::subscriptions::Subscriptions;
use super::histories::writes::{SentAppends, Writes};
use super::part_table::Parts;
use super::reports::Reports;
use super::scheduling::queue::Queued;
use super::shard_request::{Content, Request};
use super::state::context::Context;
use super::wire::batches::CALL_HISTORIES;
use super::wire::scripts::{Call, Push, REVOCATIONS_TAG, Reply, Scripts};
use crate::base::id::{FIRST_SHARD, ShardId};
use crate::base::random::Random;
use crate::base::time::Time;
use crate::peer_message::Message;
use crate::peer_message::PeerMessage;
use crate::peer_message::engine::{BacklogMessage, EngineMessage};
use crate::peer_message::relay::Recipients;
use crate::peer_message::watch::WatchRequest;
use crate::settings::{BridgeServer, BridgeSettings};
use crate::telemetry::event::LogEvent;

/// How often the timers run that visit all waiting requests.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

/// The requests in a primary's pipeline, in this order. Those of the [`Parts`] follow.
#[derive(Debug, Default)]
struct InFlight {
    revocations: Vec<SentRevocation>,
    appends: Vec<SentAppends>,
    reads: Vec<SentRead>,
}

/// A node's link to its engine.
///
/// The host keeps the connections of [`Link::sessions`] open and closes all others. It sends [`Link::take_calls`] on a session's
/// first connection and [`Link::take_subscriptions`] on its second, each as a pipeline, and reports all their replies together.
/// After any input, and several times a second, it calls [`Link::tick`], those, [`Link::take_messages`] and [`Link::take_log`].
#[derive(Debug)]
pub struct Link {
    cx: Context,
    writes: Writes,
    reads: Reads,
    subscriptions: Subscriptions,
    revocations: Revocations,
    withholding: Withholding,
    parts: Parts,
    health: HealthReporter,
    in_flight: BTreeMap<Address, InFlight>,
    next_expiry: Time,
    /// What was last reported to shard 0.
    is_connected: bool,
    /// Whether each probe also asks for `client-output-buffer-limit`. A relay does not, because its user may lack the permission.
    reads_buffer_limits: bool,
}

impl Link {
    /// Creates the link to [`Options::engine`](crate::config::Options::engine). New log ids derive from `key`, which must be random.
    pub fn new(settings: &BridgeSettings, shards: u16, key: [u8; 32], now: Time) -> Self {
        let scripts = Scripts::new(settings.prefix(), Random::from_key(key));
        Link {
            cx: Context::new(now, shards, Topology::new(settings, now), scripts, Reports::new(settings)),
            writes: Writes::default(),
            reads: Reads::default(),
            subscriptions: Subscriptions::default(),
            revocations: Revocations::new(shards),
            withholding: Withholding::default(),
            parts: Parts::default(),
            health: HealthReporter::default(),
            in_flight: BTreeMap::new(),
            next_expiry: now,
            is_connected: false,
            reads_buffer_limits: false,
        }
    }

    /// Makes pages and batches tiny, so that a simulation reaches their limits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_small_limits(mut self) -> Self {
        self.cx.has_small_limits = true;
        self
    }

    /// Makes a feed on Redis Cluster look for marks only in every `stride`th slot, so that a simulation is cheap.
    #[doc(hidden)]
    #[must_use]
    pub fn with_slot_stride(mut self, stride: u16) -> Self {
        self.cx.slot_stride = stride.max(1);
        self
    }

    fn set_time(&mut self, now: Time) {
        let previous = std::mem::replace(&mut self.cx.now, now);
        if now.since(previous) >= STALL {
            self.withholding.on_stall(&mut self.cx, &mut self.revocations);
        }
    }

    /// Runs the timers.
    pub fn tick(&mut self, now: Time) {
        self.set_time(now);
        // The network stands still, and the connections will resume in any order.
        if !self.withholding.has_stalled() && self.cx.topology.owners().all(|primary| primary.is_silent(now)) {
            self.withholding.on_stall(&mut self.cx, &mut self.revocations);
        }
        for (address, reason) in self.cx.topology.tick(now, &mut self.cx.reports) {
            self.fail(&address, &reason);
        }
        while let Some(address) = self.cx.topology.remove_unused(now) {
            self.end_subscriptions(&address);
            self.reroute();
        }
        let cx = &mut self.cx;
        self.writes.queue().release_due(cx);
        for queue in self.reads.queues() {
            queue.release_due(cx);
        }
        self.subscriptions.continue_interruptions(cx);
        if now >= self.next_expiry {
            self.next_expiry = now + EXPIRY_INTERVAL;
            self.writes.expire(cx);
            self.reads.expire(cx);
            self.subscriptions.run_timers(cx);
            self.revocations.run_timers(cx);
            for part in self.parts.all() {
                part.run_timers(cx);
            }
            self.health.report(cx);
        }
        self.requeue_reads();
        self.release_lease();
    }

    /// Removes the node's lease once everything else is written. Call it when the shards have ended, and run the link while
    /// [`Link::has_writes`]. Otherwise, the other nodes wait for the lease to run out.
    pub fn stop(&mut self, now: Time) {
        self.set_time(now);
        self.cx.is_stopping = true;
        self.release_lease();
    }

    fn release_lease(&mut self) {
        if self.cx.is_stopping && self.writes.is_empty() && !self.parts.has_writes() {
            self.parts.leases.set_session(&mut self.cx, None);
        }
    }

    fn requeue_reads(&mut self) {
        for read in self.subscriptions.take_released() {
            self.reads.push(&self.cx, read);
        }
    }

    fn reroute(&mut self) {
        self.writes.queue().reroute(&self.cx);
        for queue in self.reads.queues() {
            queue.reroute(&self.cx);
        }
        for part in self.parts.all() {
            part.reroute(&mut self.cx);
        }
    }

    // The shards.

    /// Handles a request of a shard.
    pub fn push(&mut self, now: Time, request: Request) {
        self.set_time(now);
        let ((shard, content), cx) = (request.into_parts(), &mut self.cx);
        match content {
            Content::Append(request) => self.writes.push(cx, Queued { shard, since: now, request }),
            // A read must see the earlier appends. While a revocation may have been missed, it waits even if a webhook follows the
            // channel.
            Content::Read(read)
                if !self.writes.has(&read.history.name)
                    && (!self.revocations.is_loaded() || self.revocations.is_current(cx))
                    && self.subscriptions.start_at_end(cx, shard, &read) => {}
            Content::Read(request) => {
                self.reads.push(cx, (reads::route_of(cx, &request), Queued { shard, since: now, request }))
            }
            Content::Open(request) => self.parts.openings.push(cx, Queued { shard, since: now, request }),
            Content::Unfollow(name, id) => self.subscriptions.unfollow(cx, &name, shard, id),
            Content::Watch(WatchRequest::Namespaces(namespaces)) => {
                for moved in cx.scripts.layout().set_namespaces(namespaces) {
                    self.subscriptions.end_in(cx, &moved);
                }
            }
            Content::Watch(WatchRequest::Start(namespace, id)) => self.parts.wildcards.start(cx, shard, namespace, id),
            Content::Watch(WatchRequest::Stop(namespace)) => self.parts.wildcards.stop(shard, &namespace),
            Content::Watch(WatchRequest::Read(namespace, ticket, read)) => {
                self.parts.wildcards.read(cx, shard, &namespace, ticket, read)
            }
            Content::Positions(name, request) => self.parts.positions.push(cx, shard, name, request),
            Content::Credit(bytes) => cx.outgoing.credit(shard, bytes),
            Content::Rows(request) => self.parts.rows.push(cx, shard, request),
            Content::Define(request) => self.parts.definitions.push(cx, Queued { shard, since: now, request }),
            Content::Backlog(feed, request) => {
                if let Some(gaps) = cx.late_feeds.take_gaps(feed) {
                    let page = BacklogMessage::Page(cx.next_serial(), gaps);
                    cx.outgoing.send(shard, EngineMessage::Backlog(feed, page));
                }
                self.parts.marks.push(cx, shard, feed, request);
            }
            Content::Revoke(request) => self.revocations.push(Queued { shard, since: now, request }),
            Content::RevocationsApplied => self.revocations.list().on_applied(),
            Content::LeasesApplied => self.parts.leases.on_applied(cx, shard),
            Content::ShardStopped => self.parts.leases.on_shard_stopped(shard),
            Content::Session { session, delivers_webhooks } => {
                self.parts.leases.set_delivers_webhooks(delivers_webhooks);
                self.parts.leases.set_session(cx, Some(session));
            }
            Content::NotServing => self.parts.leases.suspend(cx),
            Content::Retentions(limits) => self.parts.leases.set_limits(cx, limits),
            Content::Rechecked(term) => self.parts.leases.on_rechecked(cx, term),
            Content::Ask(ask) => {
                // Users can cause requests for one node, so those wait for the regular renewal.
                let needs_list = matches!(ask.to, Recipients::AllExcept(_));
                self.parts.requests.ask(cx, shard, ask);
                if needs_list {
                    self.parts.leases.renew_now(cx);
                }
            }
            Content::Respond(id, response) => self.parts.requests.respond(cx, id, response),
            Content::Erase(request) => self.parts.erasures.push(cx, Queued { shard, since: now, request }),
        }
    }

    /// Whether a message waits to be written or confirmed. After [`Link::stop`], this includes the removal of the lease.
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty() || self.cx.is_stopping && (self.parts.has_writes() || !self.parts.leases.is_released())
    }

    /// Returns the messages for the shards, in order. Pass each as [`Input::Peer`](crate::input::Input::Peer), with the shard
    /// itself as the peer.
    pub fn take_messages(&mut self) -> Vec<(ShardId, PeerMessage)> {
        self.take_outgoing()
            .into_iter()
            .map(|(shard, message)| (shard, PeerMessage(Message::Engine(Box::new(message)))))
            .collect()
    }

    pub(super) fn take_outgoing(&mut self) -> Vec<(ShardId, EngineMessage)> {
        if self.is_connected != self.cx.topology.is_connected() {
            self.is_connected = !self.is_connected;
            self.cx.outgoing.send(FIRST_SHARD, EngineMessage::Connected(self.is_connected));
        }
        self.revocations.list().flush(&mut self.cx.outgoing);
        self.parts.rows.flush(&mut self.cx);
        let messages = self.cx.outgoing.take();
        self.withholding.release(&mut self.cx, &self.revocations, messages)
    }

    pub(super) fn read_buffer_limits(&mut self) {
        self.reads_buffer_limits = true;
    }

    pub(super) fn topology(&self) -> &Topology {
        &self.cx.topology
    }

    pub(super) fn oversized_feeds(&self) -> Vec<OversizedFeed> {
        oversized_feeds::find(&self.cx)
    }

    /// Returns the events to log.
    pub fn take_log(&mut self, now: Time) -> Vec<LogEvent> {
        self.cx.reports.take(now)
    }

    // The connections.

    /// Iterates over the sessions that should be open, each with its server.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, &BridgeServer)> {
        self.cx.topology.sessions()
    }

    /// Whether a session is among [`Link::sessions`]. The inputs of others are ignored.
    pub fn is_current(&self, id: &SessionId) -> bool {
        self.cx.topology.is_current(id)
    }

    /// Sets the time. Returns the primary of a current session, or `Some(None)` for the locator's.
    fn enter<'i>(&mut self, now: Time, id: &'i SessionId) -> Option<Option<&'i Address>> {
        self.set_time(now);
        self.is_current(id).then(|| id.primary())
    }

    /// The session's connections are open.
    pub fn on_connected(&mut self, id: &SessionId) {
        if self.is_current(id) {
            self.cx.topology.on_connected(id);
        }
    }

    /// The server has sent or taken data on the session's first connection. A large pipeline times out unless this is reported.
    pub fn on_traffic(&mut self, now: Time, id: &SessionId) {
        if let Some(Some(address)) = self.enter(now, id)
            && let Some(primary) = self.cx.topology.primary(address)
        {
            primary.on_traffic(now);
        }
    }

    /// One of the session's connections has ended, or could not be opened.
    pub fn on_disconnected(&mut self, now: Time, id: &SessionId, reason: &str) {
        match self.enter(now, id) {
            Some(Some(address)) => self.fail(address, reason),
            Some(None) => self.cx.topology.on_locator_failed(now, reason, &mut self.cx.reports),
            None => {}
        }
    }

    fn fail(&mut self, address: &Address, reason: &str) {
        let Context { now, topology, reports, .. } = &mut self.cx;
        if let Some(primary) = topology.primary(address) {
            primary.fail(*now, reason, reports);
        }
        self.cx.on_primary_failed(reason);
        self.end_subscriptions(address);
        self.end_calls(address, &[]);
    }

    fn end_subscriptions(&mut self, address: &Address) {
        self.subscriptions.on_connections_ended(&mut self.cx, address);
        self.revocations.on_connections_ended(address);
        self.withholding.on_connections_ended(address);
        for part in self.parts.all() {
            part.on_connections_ended(&mut self.cx, address);
        }
    }

    // Scripts.

    /// Returns the next pipeline for a session's first connection, unless one is in flight.
    pub fn take_calls(&mut self, now: Time, id: &SessionId) -> Option<Vec<Call>> {
        let Some(address) = self.enter(now, id)? else {
            return self.cx.topology.take_query(now).map(|query| vec![query]);
        };
        let is_cluster = self.cx.topology.is_cluster();
        let cx = &mut self.cx;
        let (mut pipeline, is_usable) = cx.topology.primary(address)?.start_pipeline(now, &cx.scripts, is_cluster)?;
        if self.reads_buffer_limits {
            pipeline.add_buffer_query();
        }
        if is_usable {
            let primary = cx.topology.primary(address)?;
            cx.scripts.prepare_for(primary.memory(), primary.has_fresh_probe(now), primary.process());
            let revocations = self.revocations.add_calls(cx, address, &mut pipeline);
            let appends = self.writes.add_calls(cx, address, &mut pipeline);
            let serves_clients = self.withholding.may_serve_clients(cx, &self.revocations, address);
            let reads = self.reads.add_calls(cx, &mut self.subscriptions, address, &mut pipeline, serves_clients);
            if !(revocations.is_empty() && appends.is_empty() && reads.is_empty()) {
                self.in_flight.insert(address.clone(), InFlight { revocations, appends, reads });
            }
            for part in self.parts.all().filter(|part| serves_clients || !part.is_for_clients()) {
                part.add_calls(cx, address, &mut pipeline);
            }
        }
        let histories_max = match cx.has_small_limits {
            // The keys of a call must have one slot.
            _ if is_cluster => 1,
            true => 2,
            false => CALL_HISTORIES,
        };
        cx.topology.primary(address)?.send(now, pipeline, histories_max)
    }

    /// Handles the replies to the last result of [`Link::take_calls`].
    pub fn on_replies(&mut self, now: Time, id: &SessionId, replies: Vec<Reply>) {
        let Some(primary) = self.enter(now, id) else { return };
        let Context { topology, reports, .. } = &mut self.cx;
        if let Some(address) = primary {
            let replies = topology.primary(address).map(|primary| primary.on_replies(now, replies, reports));
            self.end_calls(address, &replies.unwrap_or_default());
        } else if topology.on_located(now, replies.first().unwrap_or(&Reply::Other), reports) {
            self.cx.scripts.layout().set_cluster(self.cx.topology.is_cluster());
            self.subscriptions.end_moved(&mut self.cx);
            self.reroute();
        }
    }

    /// There are no replies if the connection has ended.
    fn end_calls(&mut self, from: &Address, replies: &[Reply]) {
        let InFlight { revocations, appends, reads } = self.in_flight.remove(from).unwrap_or_default();
        let cx = &mut self.cx;
        let mut replies = replies.iter();
        for sent in revocations {
            self.revocations.on_reply(cx, from, sent, replies.next());
        }
        for sent in appends {
            self.writes.on_reply(cx, &mut self.subscriptions, from, sent, replies.next());
        }
        for sent in reads {
            self.reads.on_reply(cx, &mut self.subscriptions, from, sent, replies.next());
        }
        for part in self.parts.all() {
            part.end_calls(cx, from, &mut replies);
        }
        if self.parts.leases.take_is_new() {
            for part in self.parts.all() {
                part.leases_changed(cx);
            }
        }
    }

    // Subscriptions.

    /// Returns the next pipeline for a session's second connection, unless one is in flight.
    pub fn take_subscriptions(&mut self, now: Time, id: &SessionId) -> Option<Vec<Call>> {
        let address = self.enter(now, id)??;
        self.cx.topology.topics(address)?.take_calls(now)
    }

    /// Handles the replies to [`Link::take_subscriptions`]. Only errors matter, and they need not be in their command's place.
    pub fn on_subscribed(&mut self, now: Time, id: &SessionId, replies: Vec<Reply>) {
        let Some(Some(address)) = self.enter(now, id) else { return };
        for error in replies.iter().filter(|reply| matches!(reply, Reply::Error(_))) {
            if self.cx.topology.follow_redirect(now, address, error).is_none() {
                self.cx.reports.add_error(error.complaint());
            }
        }
    }

    /// Handles a push on a session's second connection.
    pub fn on_push(&mut self, now: Time, id: &SessionId, push: Push<'_>) {
        let (Some(Some(address)), cx) = (self.enter(now, id), &mut self.cx) else { return };
        let Some(topics) = cx.topology.topics(address) else { return };
        match push {
            Push::Subscribed(key) => topics.on_subscribed(key),
            Push::Unsubscribed(key) => {
                topics.on_unsubscribed(key);
                match cx.scripts.tag_in(key) {
                    Some(REVOCATIONS_TAG) => self.revocations.on_unsubscribed(address),
                    Some(tag) => self.subscriptions.on_unsubscribed(cx, address, tag),
                    None => {
                        for part in self.parts.all() {
                            part.on_push(cx, address, push);
                        }
                    }
                }
            }
            Push::Message(key, payload) => match cx.scripts.tag_in(key) {
                Some(REVOCATIONS_TAG) => self.revocations.on_notification(cx, payload),
                Some(tag) => self.subscriptions.on_notification(cx, address, tag, payload),
                None => {
                    for part in self.parts.all() {
                        part.on_push(cx, address, push);
                    }
                }
            },
            Push::Fence => {
                for (topic, is_confirmed) in topics.on_fence() {
                    match cx.scripts.tag_in(&topic.key) {
                        Some(REVOCATIONS_TAG) => self.revocations.on_settled(topic.serial, is_confirmed),
                        Some(tag) => self.subscriptions.on_settled(cx.now, tag, topic.serial, is_confirmed),
                        None => {
                            for part in self.parts.all() {
                                part.on_settled(cx, &topic.key, topic.serial, is_confirmed);
                            }
                        }
                    }
                }
                for part in self.parts.all() {
                    part.on_push(cx, address, push);
                }
                self.parts.requests.release_deletions(cx);
            }
        }
    }
}
