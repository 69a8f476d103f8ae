//! The adapter for Pusher Channels (protocol 7).
//!
//! A Pusher channel is one of the broker's named channels, with an id that is derived from the app's secret and the channel's name.
//! `clients` handles the WebSocket protocol, `fallback` its HTTP transport, `events` publishing and cache channels, `backend` the
//! signed HTTP API, and `webhooks` the notifications for backends. `inspection` and `watchers` serve the operator's routes.

mod backend;
mod cache;
mod cache_misses;
mod clients;
pub(crate) mod codec;
mod events;
mod fallback;
mod inspection;
mod operator;
mod pages;
mod subscribe_error;
#[cfg(test)]
mod tests;
mod users;
mod watchers;
mod webhook_delay;
mod webhook_queue;
mod webhook_sender;
mod webhooks;

use std::sync::Arc;

use super::adapter::{Adapter, NodeEvent};
use super::admission::{Handshake, Handshakes};
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::parked::ParkedRequests;
use super::refusals::CLOSED_BY_OPERATOR;
use super::request::{HttpRequest, LEFT_CLUSTER, SHUTTING_DOWN};
use super::sessions::outbound::BatchEncoder;
use super::sessions::{Sessions, requests, session};
use super::streaming;
use crate::api::problem::Problem;
use crate::api::{PusherCall, Response};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::scheduler::{Queued, STEP_INTERVAL, Scheduler, TASK_WORK_MIN};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Admitted, EphemeralEvent, Key, Notification, ShardAddr};
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::peer_message::ephemeral::{EphemeralBroadcast, EphemeralUnicast};
use crate::settings::Config;
use crate::transport::ClientInfo;
use backend::{Listing, Query};
use cache::{CacheLimit, EventCache};
use cache_misses::RecentMisses;
use clients::PusherClient;
use codec::{SigningKey, channel_id};
use events::CacheQuery;
use fallback::FallbackRequest;
use users::UserIndex;
use watchers::{WatchRequest, Watchers};
use webhooks::Webhooks;

pub(super) use backend::is_signed_by_backend;

pub(super) const ID: AdapterId = AdapterId(6);

/// Why a client is closed.
#[derive(Clone, Copy, Debug)]
struct Closure {
    code: CloseCode,
    reason: &'static str,
}

/// What a client is admitted for.
#[derive(Debug)]
enum Connect {
    /// A WebSocket. A client of an unknown app gets its error on the socket, because its library understands only that.
    WebSocket {
        accept: [u8; 28],
        app: Option<usize>,
    },
    Fallback(FallbackRequest),
    Watcher(WatchRequest),
}

/// A bounded piece of work. A job that leaves something undone schedules itself again.
#[derive(Debug)]
enum Job {
    /// Send queued messages to the request of a fallback session.
    Deliver(Key),
    /// Report the next channels for `GET /apps/{id}/channels`.
    List(Box<Listing>),
}

impl Queued for Job {
    fn queue(&self) -> usize {
        match self {
            Job::Deliver(_) => 0,
            Job::List(_) => 1,
        }
    }
}

/// Pusher's clients on one shard.
#[derive(Debug)]
pub(super) struct Pusher {
    /// The id of each app, in the order of `Config::pusher`.
    namespaces: Vec<Arc<str>>,
    /// The key of each app, in the same order.
    keys: Arc<[SigningKey]>,
    handshakes: Handshakes<Connect>,
    clients: BoxedMap<Key, PusherClient>,
    users: UserIndex,
    sessions: Sessions,
    encoder: BatchEncoder,
    /// This shard's part of the node's store of last events.
    stored: EventCache,
    /// Copies of the last events of cache channels with subscribers on this shard.
    copies: EventCache,
    cache_queries: BoxedMap<ChannelId, CacheQuery>,
    recent_misses: RecentMisses,
    /// `WRS_PUSHER_CLIENT_EVENTS`.
    allows_client_events: bool,
    /// Backend requests that wait for other shards.
    queries: BoxedMap<Key, Query>,
    watchers: Watchers,
    webhooks: Webhooks,
    scheduler: Scheduler<Job>,
    step_timer: Option<Time>,
}

fn app_not_found() -> Problem {
    Problem::not_found("App not found. Check the app id and key against WRS_PUSHER_APP.")
}

/// The id of a channel that no client can name.
fn internal_channel(config: &Config, app: usize, name: &str) -> Result<ChannelId, Problem> {
    config.pusher.get(app).map(|app| channel_id(app, &format!("\0{name}"))).ok_or_else(app_not_found)
}

/// The id that stands for an app where the log or a pending request needs a channel.
fn app_label(config: &Config, app: usize) -> Result<ChannelId, Problem> {
    internal_channel(config, app, "lobby")
}

fn send_unicast(io: &mut Io, to: ShardAddr, unicast: EphemeralUnicast) {
    io.broker.unicast(&mut io.cx, None, to, unicast);
}

impl Pusher {
    pub(super) fn new(config: &Config) -> Self {
        Pusher {
            namespaces: config.pusher.iter().map(|app| app.id.as_str().into()).collect(),
            keys: config.pusher.iter().map(SigningKey::new).collect(),
            handshakes: Handshakes::new(ID),
            clients: BoxedMap::new(),
            users: UserIndex::default(),
            sessions: Sessions::default(),
            encoder: BatchEncoder::default(),
            stored: EventCache::default(),
            copies: EventCache::default(),
            cache_queries: BoxedMap::new(),
            recent_misses: RecentMisses::default(),
            allows_client_events: true,
            queries: BoxedMap::new(),
            watchers: Watchers::default(),
            webhooks: Webhooks::new(config),
            scheduler: Scheduler::default(),
            step_timer: None,
        }
    }

    pub(super) fn configure(&mut self, config: &Config) {
        self.allows_client_events = config.pusher_client_events;
    }

    /// Whether a drain should wait for webhooks.
    pub(super) fn is_flushing(&self, io: &Io) -> bool {
        self.webhooks.is_flushing(io)
    }

    fn app_index(&self, id: &str) -> Option<usize> {
        self.namespaces.iter().position(|known| **known == *id)
    }

    pub(super) fn serve(
        &mut self,
        io: &mut Io,
        parked: &mut ParkedRequests,
        request: &HttpRequest,
        call: PusherCall,
    ) -> Result<Option<Response>, Problem> {
        let config = io.cx.config;
        let by_key = |key: &str| config.pusher.iter().position(|app| app.key == key);
        let find_inbox = |key: &str, name: &str| {
            let app = by_key(key).ok_or_else(app_not_found)?;
            Ok::<_, Problem>((app, internal_channel(config, app, &format!("session {name}"))?))
        };
        match call {
            PusherCall::Connect(key) => {
                let (accept, app) = (request.upgrade(config)?.accept, by_key(&key));
                self.connect(io, request, app.unwrap_or_default(), Connect::WebSocket { accept, app })?;
            }
            PusherCall::Receive(key, name, is_stream) => {
                let (app, inbox) = find_inbox(&key, &name)?;
                self.receive(io, parked, request, FallbackRequest { app, inbox, is_stream })?;
            }
            PusherCall::Send(key, name) => {
                return self.send_to_session(io, parked, request, find_inbox(&key, &name)?.1);
            }
            PusherCall::Backend(id, call) => {
                return self.serve_backend(io, request, self.app_index(&id).ok_or_else(app_not_found)?, call);
            }
        }
        Ok(None)
    }

    fn connect(&mut self, io: &mut Io, request: &HttpRequest, app: usize, options: Connect) -> Result<(), Problem> {
        request.check_new_client(&io.cx)?;
        let label = app_label(io.cx.config, app)?;
        let subscribing = io.broker.connect(&mut io.cx, ID, label, request.from);
        if let Some((handshake, admitted)) =
            self.handshakes.begin(io, subscribing, Handshake { stream: request.stream, event_source: None, options })
        {
            self.accept(io, handshake, admitted);
        }
        Ok(())
    }

    fn accept(&mut self, io: &mut Io, handshake: Handshake<Connect>, admitted: Admitted) {
        match handshake.options {
            Connect::WebSocket { accept, app } => {
                self.open_websocket(io, handshake.stream.conn(), &accept, app, admitted)
            }
            Connect::Fallback(request) => self.open_session(io, handshake.stream, request, admitted),
            Connect::Watcher(request) => self.open_watcher(io, handshake.stream, request, admitted),
        }
    }

    pub(super) fn on_named(&mut self, io: &mut Io, event: EphemeralEvent) {
        match event {
            EphemeralEvent::Released(channel) => {
                self.copies.remove(channel);
                self.cache_queries.remove(&channel);
            }
            EphemeralEvent::Occupancy { namespace, name, change } => {
                if let Some(app) = self.app_index(&namespace) {
                    self.webhooks.report_occupancy(io, app, name, change);
                }
            }
            EphemeralEvent::OwnersChanged => self.webhooks.expedite(io),
            EphemeralEvent::Broadcast(channel, EphemeralBroadcast::Event(except, frames)) => {
                self.deliver_event(io, channel, except, &frames)
            }
            EphemeralEvent::Broadcast(inbox, message) => session::on_inbox(self, io, inbox, message),
            EphemeralEvent::Unicast(from, unicast) => self.on_unicast(io, from, unicast),
            EphemeralEvent::TerminateUser(user) => self.terminate_user(io, user),
            EphemeralEvent::CacheMiss(miss) => self.report_cache_miss(io, miss),
        }
    }

    fn on_unicast(&mut self, io: &mut Io, from: ShardAddr, unicast: EphemeralUnicast) {
        match unicast {
            EphemeralUnicast::QueryChannels(ticket, app, wanted) => {
                self.report_channels(io, from, ticket, &app, wanted)
            }
            EphemeralUnicast::Channels(ticket, more, channels) => {
                self.on_query_response(io, Key(ticket), from, more, |query| query.add_channels(channels))
            }
            EphemeralUnicast::Members(ticket, _, more, members) => {
                self.on_query_response(io, Key(ticket), from, more, |query| query.add_users(&members))
            }
            EphemeralUnicast::CacheEvent(channel, time, frame) => {
                self.stored.insert(io.cx.now, channel, time, &frame, CacheLimit::store(io.cx.config.shards))
            }
            EphemeralUnicast::QueryCached(ticket, channel) => {
                let (time, frame) = self.stored.get(io.cx.now, channel).unwrap_or_default();
                send_unicast(io, from, EphemeralUnicast::Cached(ticket, channel, time, frame));
            }
            EphemeralUnicast::Cached(ticket, channel, time, frame) => match self.queries.get_mut(&Key(ticket)) {
                Some(query) => query.add_cached(time, frame),
                None => self.on_stored_event(io, from, Key(ticket), channel, time, frame),
            },
            EphemeralUnicast::SessionOutput(key, is_last, lines) => {
                requests::on_lines(self, io, Key(key), is_last, lines)
            }
            EphemeralUnicast::QueryMembers(..)
            | EphemeralUnicast::Occupies(..)
            | EphemeralUnicast::Vacates(_)
            | EphemeralUnicast::MemberJoined(..)
            | EphemeralUnicast::MemberLeft(..)
            | EphemeralUnicast::LostWithOwner(..) => {
                debug_assert!(false, "the broker handles {unicast:?}");
            }
        }
    }

    /// Runs a job now if the budget allows it, and otherwise in a later step.
    fn schedule(&mut self, io: &mut Io, job: Job) {
        if self.scheduler.may_run(io.cx.now, &job) { self.run(io, job) } else { self.defer(io, job) }
    }

    fn defer(&mut self, io: &mut Io, job: Job) {
        self.scheduler.push(job);
        if self.step_timer.is_none() {
            io.set_timer(&mut self.step_timer, ID, AdapterTimer::Step, Some(io.cx.now + STEP_INTERVAL));
        }
    }

    fn run(&mut self, io: &mut Io, job: Job) {
        let work = match job {
            Job::Deliver(key) => session::deliver(self, io, key).unwrap_or(0),
            Job::List(listing) => self.list_channels(io, listing),
        };
        self.scheduler.spend(io.cx.now, work + TASK_WORK_MIN);
    }

    /// When a client's next message may be handled, if a budget is used up. A flood of subscriptions is therefore read no faster than
    /// the cluster can process it.
    fn busy_until(&self, io: &Io) -> Option<Time> {
        io.broker.ephemeral().busy_until(io.cx.now).or(self.scheduler.busy_until(io.cx.now))
    }
}

impl Adapter for Pusher {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Messages(batch) => {
                let lines = self.encoder.lines(&io.cx.env.memory, &batch.frames);
                if !batch.is_repeated {
                    self.encoder.clear();
                }
                self.queue_lines(io, key, lines);
            }
            Notification::Subscribed(channel) => self.on_subscribed(io, key, channel),
            Notification::PresenceFull(name) => self.on_presence_full(io, key, &name),
            Notification::UrlResponse(response) => self.webhooks.on_response(io, key, response),
            other => {
                if let Some((handshake, admitted)) = self.handshakes.on_broker(io, key, other) {
                    self.accept(io, handshake, admitted);
                }
            }
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        self.handshakes.on_node(io, event);
        match event {
            NodeEvent::Draining => {
                self.webhooks.flush(io);
                session::close_all(self, io, io.drain_close_code(), SHUTTING_DOWN);
                requests::drain(self, io);
            }
            NodeEvent::Stopped => self.webhooks.stop(io),
            NodeEvent::Unavailable => session::close_all(self, io, CloseCode::RESTART, LEFT_CLUSTER),
            NodeEvent::Evicted => {
                self.copies = EventCache::default();
                self.cache_queries.clear();
            }
            NodeEvent::NodeEnded(node) => {
                self.forget_stores_on(io, node);
                session::forget_requests_on(self, io, node);
                self.forget_shards_on(io, node);
            }
            NodeEvent::LastCall => {}
        }
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Handshake(key) => self.handshakes.on_timer(io, key),
            AdapterTimer::Client(key) => session::on_timer(self, io, key),
            AdapterTimer::Retry => self.webhooks.on_timer(io),
            AdapterTimer::Step => {
                self.step_timer = None;
                self.scheduler.start_step(io.cx.now);
                while let Some(job) = self.scheduler.pop(io.cx.now) {
                    self.run(io, job);
                }
                io.set_timer(
                    &mut self.step_timer,
                    ID,
                    AdapterTimer::Step,
                    (self.scheduler.len() > 0).then(|| io.cx.now + STEP_INTERVAL),
                );
            }
        }
    }

    /// Ends a fallback session that is closed.
    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        session::end(self, io, key);
        0
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.read_websocket(io, conn, bytes)
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        let Sender { conn, encoding, .. } = client.sender;
        // Only an operator closes a fallback session in this way.
        if self.sessions.get(Key::of(client.sender.client)).is_some() {
            return session::close_unrecorded(self, io, Key::of(client.sender.client), code, CLOSED_BY_OPERATOR);
        }
        if encoding.is_stream() {
            return match self.watchers.release(io, client, Some(code)) {
                true => streaming::end(io, conn, encoding, code),
                false => requests::close_stream(self, io, Key::of(client.sender.client), code, reason),
            };
        }
        self.release(io, client, Some(code));
        io.conns().close_websocket(conn, code, reason, false);
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        // The stream of a fallback session is not a client of the broker. Its session is.
        match client.sender.encoding.is_stream() {
            true if self.watchers.release(io, client, None) => {}
            true => requests::on_aborted(self, io, Key::of(client.sender.client)),
            false => self.release(io, client, None),
        }
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        self.client_details(io, client)
    }

    fn channels_of(&self, _io: &Io, client: ClientInfo) -> Vec<String> {
        let key = Key::of(client.sender.client);
        let subscribed = self.clients.get(&key).into_iter().flat_map(|client| client.subscriptions.keys().cloned());
        subscribed.chain(self.watchers.channel_of(key).map(str::to_owned)).collect()
    }

    fn next_detached(&self, _io: &Io, after: Key) -> Option<ClientInfo> {
        self.sessions.after(after).map(|session| session.client())
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        match self.queries.remove(&key) {
            Some(query) => query.time_out(io),
            None => requests::time_out(self, io, key),
        }
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.queries.remove(&key);
        requests::on_aborted(self, io, key);
    }
}
