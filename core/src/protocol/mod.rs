//! The protocol adapters, and the table that passes events to them.
//!
//! An adapter translates between one wire protocol and the broker. It implements [`Adapter`], works through [`Io`], and imports no
//! other adapter. To add one, write its module, give it a field and a row in [`Adapters`], and route its requests in `routing`.

// What adapters share.
pub(crate) mod adapter;
mod admission;
mod checked_publish;
mod clients;
mod eviction;
mod first_use;
mod frames;
pub(crate) mod io;
mod joining;
mod keys;
mod outcomes;
mod page_cache;
mod parked;
mod pending;
mod refusal_state;
mod refusals;
mod request;
mod routing;
mod sessions;
mod streaming;
mod task_checks;
mod tasks;

// The adapters.
mod backup;
mod batch;
mod listeners;
mod management;
mod multiplex;
mod operations;
mod outbox;
mod poll;
mod presence;
mod publish;
pub(crate) mod pusher;
mod queue;
mod rechecks;
mod reflection;
mod sockjs;
mod sse;
mod tunnels;
mod webhooks;
mod websocket;

use std::net::IpAddr;
use std::sync::Arc;

use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::api::routes::Routes;
use crate::auth::grant::{Denied, Intent};
use crate::auth::identity::{Identity, TokenError};
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::Capabilities;
use crate::broker::access::rights::{Hold, Holder};
use crate::broker::bus::interface::{AdapterId, BrokerEvent, ControlRequest, Key, Notification, RightsChange};
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::model::catalogue::Removal;
use crate::model::name::ChannelName;
use crate::model::refusal::PublishError;
use crate::settings::{Config, Gateways};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::telemetry::refusals::Subject;
use crate::transport::http1::StreamId;
use crate::transport::input::{Begin, Cause, Parsed};
use crate::transport::raw::Accepted;
use crate::transport::{ClientInfo, TransportEvent};
use crate::web::Pages;
use adapter::{Adapter, NodeEvent};
use backup::Backups;
use batch::Batches;
use clients::{ClientDetails, Directory, ScanPosition};
use eviction::Evictions;
use io::{Io, Timer};
use listeners::Listeners;
use management::Management;
use multiplex::Multiplex;
use operations::Operations;
use outbox::OutboxLists;
use parked::ParkedRequests;
use poll::Polls;
use presence::PresenceApi;
use publish::Publishers;
use pusher::Pusher;
use queue::Queues;
use rechecks::Rechecks;
use reflection::Reflection;
use refusals::{MESSAGES_MISSED, RECEIVE_WITHDRAWN, RECHECK_FAILED, SEND_WITHDRAWN, TOKEN_EXPIRED, TOKEN_REVOKED};
use request::{LEFT_CLUSTER, SHUTTING_DOWN};
use sockjs::SockJs;
use sse::Streams;
use tasks::Task;
use tunnels::Tunnels;
use webhooks::WebhookApi;
use websocket::WebSockets;

/// The close reason for a scoped token.
const TOKEN_ENDED: &str = "token revoked or expired";

/// The adapters of one shard.
pub(crate) struct Adapters {
    websockets: WebSockets,
    streams: Streams,
    polls: Polls,
    publishers: Publishers,
    management: Management,
    /// `Operations` is not in the adapter table, because it reads the clients of the others.
    operations: Operations,
    webhooks: WebhookApi,
    pusher: Pusher,
    listeners: Listeners,
    multiplex: Multiplex,
    batches: Batches,
    presence: PresenceApi,
    queues: Queues,
    reflection: Reflection,
    tunnels: Tunnels,
    sockjs: SockJs,
    backups: Backups,
    rechecks: Rechecks,
    outbox: OutboxLists,
    parked: ParkedRequests,
    evictions: Evictions,
    routes: Routes,
    gateways: Gateways,
    has_gateway_routes: bool,
    pages: Option<Arc<dyn Pages>>,
}

impl Adapters {
    pub(crate) fn new(config: &Config, pages: Option<Arc<dyn Pages>>, public_port: u16) -> Self {
        Adapters {
            websockets: WebSockets::new(),
            streams: Streams::new(),
            polls: Polls::new(),
            publishers: Publishers::default(),
            management: Management::new(config, public_port),
            operations: Operations::default(),
            webhooks: WebhookApi::default(),
            pusher: Pusher::new(config),
            listeners: Listeners::default(),
            multiplex: Multiplex::new(),
            batches: Batches::default(),
            presence: PresenceApi::default(),
            queues: Queues::new(),
            reflection: Reflection::default(),
            tunnels: Tunnels::default(),
            sockjs: SockJs::default(),
            backups: Backups::default(),
            rechecks: Rechecks::default(),
            outbox: OutboxLists::default(),
            parked: ParkedRequests::default(),
            evictions: Evictions::default(),
            routes: Routes::of(config),
            gateways: Gateways::default(),
            has_gateway_routes: false,
            pages,
        }
    }

    /// What the configured adapters need from the broker.
    pub(crate) fn capabilities(config: &Config) -> Capabilities {
        Capabilities { ephemeral_channels: !config.pusher.is_empty(), occupancy: config.pusher_hook.is_some() }
    }

    pub(crate) fn enable_host_metrics(&mut self) {
        self.management.enable_host_metrics();
    }

    pub(crate) fn configure(&mut self, config: &Config) {
        self.listeners = Listeners::new(&config.listeners);
        self.multiplex.configure(config);
        self.pusher.configure(config);
        self.gateways = config.gateways.clone();
        self.has_gateway_routes = config.gateways.has_routes();
    }

    #[inline]
    pub(crate) fn emulates_connections(&self) -> bool {
        self.gateways.sockjs
    }

    /// Performs the actions on emulated connections. Returns whether there were any.
    pub(crate) fn perform_emulated(&mut self, io: &mut Io) -> bool {
        self.sockjs.perform(io)
    }

    pub(crate) fn serves_http2(&self) -> bool {
        self.gateways.http2 || self.gateways.grpc
    }

    /// Whether a draining shard should keep running for outgoing requests.
    pub(crate) fn is_flushing(&self, io: &Io) -> bool {
        self.pusher.is_flushing(io) || self.queues.is_pushing()
    }

    /// The adapter table. Ids are consecutive from 0.
    fn get(&mut self, id: AdapterId) -> Option<&mut dyn Adapter> {
        Some(match id {
            websocket::ID => &mut self.websockets,
            sse::ID => &mut self.streams,
            poll::ID => &mut self.polls,
            publish::ID => &mut self.publishers,
            management::ID => &mut self.management,
            webhooks::ID => &mut self.webhooks,
            pusher::ID => &mut self.pusher,
            listeners::ID => &mut self.listeners,
            multiplex::ID => &mut self.multiplex,
            batch::ID => &mut self.batches,
            presence::ID => &mut self.presence,
            queue::ID => &mut self.queues,
            reflection::ID => &mut self.reflection,
            tunnels::ID => &mut self.tunnels,
            sockjs::ID => &mut self.sockjs,
            backup::ID => &mut self.backups,
            rechecks::ID => &mut self.rechecks,
            outbox::ID => &mut self.outbox,
            _ => return None,
        })
    }

    fn with<T: Default>(&mut self, id: AdapterId, call: impl FnOnce(&mut dyn Adapter) -> T) -> T {
        let adapter = self.get(id);
        debug_assert!(adapter.is_some(), "{id:?} is not in the adapter table");
        adapter.map(call).unwrap_or_default()
    }

    fn with_operations(&mut self, call: impl FnOnce(&mut Operations, &mut dyn Directory)) {
        let mut operations = std::mem::take(&mut self.operations);
        call(&mut operations, self);
        self.operations = operations;
    }

    /// Starts the schedules, once the node has some and knows the time.
    pub(crate) fn wake_schedules(&mut self, io: &mut Io) {
        self.queues.wake_schedules(io);
    }

    pub(crate) fn on_outbox_listed(
        &mut self,
        io: &mut Io,
        request: u64,
        rows: &Result<crate::host::OutboxRows, String>,
    ) {
        self.outbox.on_listed(io, Key(request), rows.as_ref().map_err(String::as_str));
    }

    // Input.

    /// Handles a new connection on a port of `WRS_LISTEN`.
    pub(crate) fn on_accepted(&mut self, io: &mut Io, accepted: Accepted) {
        if self.listeners.accepted(io, accepted) {
            self.multiplex.connect_tcp(io, accepted.conn);
        }
    }

    /// Handles the end of such a connection's TLS handshake.
    pub(crate) fn on_secured(&mut self, io: &mut Io, conn: ConnId) {
        if self.listeners.secured(io, conn) {
            self.multiplex.connect_tcp(io, conn);
        }
    }

    /// Handles the result of an outgoing connection.
    pub(crate) fn on_connected(&mut self, io: &mut Io, attempt: u64, result: Result<(ConnId, IpAddr), String>) {
        self.tunnels.on_connected(io, Key(attempt), result);
    }

    /// Handles `Input::Received`. Returns false if the connection is not a client's.
    #[inline]
    pub(crate) fn on_received(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> bool {
        match io.conns().begin_read(conn, bytes) {
            Begin::Direct(cause) => {
                let used = self.read_input(io, conn, bytes);
                if let Some(rest) = bytes.get(used..).filter(|rest| !rest.is_empty()) {
                    io.conns().hold(conn, rest);
                }
                io.conns().end_read(conn, cause);
            }
            Begin::Held(cause, held) => self.read_held(io, conn, Some((cause, held))),
            Begin::Done => {}
            Begin::Unknown => return false,
        }
        true
    }

    fn read_held(&mut self, io: &mut Io, conn: ConnId, begun: Option<(Cause, Vec<u8>)>) {
        if let Some((cause, mut held)) = begun {
            let used = self.read_input(io, conn, &mut held);
            io.conns().hold_again(conn, held, used);
            io.conns().end_read(conn, cause);
        }
    }

    /// Handles requests and messages. Returns the number of bytes that were used.
    fn read_input(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let mut used = 0;
        while let Some(rest) = bytes.get_mut(used..).filter(|rest| !rest.is_empty()) {
            let (config, now, broker) = (io.cx.config, io.cx.now, &mut *io.broker);
            match io.transport.parse(&mut io.cx, conn, rest, |head| self.transfer_max(config, now, broker, head)) {
                Parsed::Data(adapter) => match io.services.tasks.pending_close(conn) {
                    // The hot path has no dynamic call.
                    None if adapter == websocket::ID => return used + self.websockets.on_data(io, conn, rest),
                    None => return used + self.with(adapter, |adapter| adapter.on_data(io, conn, rest)),
                    Some((_, TOKEN_ENDED)) => self.close_for_token(io, conn),
                    Some((code, reason)) => self.close(io, conn, code, reason),
                },
                Parsed::Http(count, step) => {
                    self.on_http(io, conn, step);
                    if count == 0 {
                        break;
                    }
                    used += count;
                }
                Parsed::End(count) => return used + count,
            }
        }
        used
    }

    // Events.

    pub(crate) fn on_transport(&mut self, io: &mut Io, event: TransportEvent) {
        match event {
            TransportEvent::Readable(conn) => {
                let begun = io.conns().begin_pipelined(conn);
                self.read_held(io, conn, begun);
            }
            TransportEvent::RatePauseEnded(conn) => {
                let is_throttled = io.broker.is_throttled(Some(conn));
                let begun = io.conns().begin_delayed(conn, is_throttled);
                self.read_held(io, conn, begun);
            }
            TransportEvent::Resumable(conn) => resume(io, conn),
            TransportEvent::ClientFlushed { sender, unsent } => {
                if let Some(client) = io.transport.client(sender.conn)
                    && !self.with(client.adapter, |adapter| adapter.on_flushed(io, client, unsent))
                {
                    self.close_slow(io, sender.conn);
                }
            }
            TransportEvent::ListWritable(conn) if self.backups.streams_to(conn) => self.backups.on_writable(io, conn),
            TransportEvent::ListWritable(conn) => self.management.continue_list(io, conn),
            TransportEvent::Close(conn, code, reason) => self.close(io, conn, code, reason),
            TransportEvent::TooSlow(conn) => self.close_slow(io, conn),
            TransportEvent::Refused(conn, problem) => io.record_interrupted(conn, &problem),
            TransportEvent::Dropped(from, reason, detail) => io.record_dropped(from, reason, &detail),
            TransportEvent::OutOfFiles(room_for) => self.evictions.on_refused(io, room_for),
            TransportEvent::Closed(conn, client) => {
                self.parked.forget(conn);
                self.backups.on_closed(io, conn);
                self.cancel_request(io, conn);
                if let Some(client) = client {
                    self.with(client.adapter, |adapter| adapter.on_disconnected(io, client));
                }
                io.broker.forget_connection(conn);
            }
        }
    }

    /// Handles an event of the broker. Returns a request that is for the control plane.
    pub(crate) fn on_broker(&mut self, io: &mut Io, event: BrokerEvent) -> Option<ControlRequest> {
        match event {
            BrokerEvent::Notify(tag, notification) if tag.adapter == operations::ID => {
                self.with_operations(|operations, clients| operations.on_broker(io, clients, tag.key, notification))
            }
            BrokerEvent::Notify(tag, notification) if tag.adapter == parked::ID => {
                match notification {
                    Notification::Opened(Err(error)) => self.parked.fail(tag.key, error.into()),
                    Notification::Located(has_subscribers) => self.parked.set_located(tag.key, has_subscribers),
                    Notification::VerifyToken => self.parked.give_turn(tag.key),
                    Notification::BackendResponded(backend_responses) => {
                        self.parked.set_backend_responses(tag.key, backend_responses)
                    }
                    _ => {}
                }
                io.spawn(Task::Adapter(tag));
            }
            BrokerEvent::Notify(tag, notification) => {
                self.with(tag.adapter, |adapter| adapter.on_broker(io, tag.key, notification))
            }
            BrokerEvent::Replay(replay) => {
                self.with(io.adapter_of(replay.subscriber.conn)?, |adapter| adapter.on_replay(io, &replay));
            }
            BrokerEvent::Queue(channel, event) => self.queues.on_event(io, channel, event),
            BrokerEvent::Unthrottled(conn) => resume(io, conn),
            BrokerEvent::MessageRefused(conn, refusal) => {
                let problem = request::publish_problem(io.broker, io.broker.identity_of(conn), None, refusal);
                io.record_refusal(conn, None, &problem);
            }
            BrokerEvent::UserLimit(conn) => self.close(io, conn, CloseCode::TOO_SLOW, refusals::USER_LIMIT),
            BrokerEvent::Gap(conn) => self.close(io, conn, CloseCode::TOO_SLOW, MESSAGES_MISSED),
            BrokerEvent::StreamEnded { conn, subscriber, end } => io.spawn(Task::EndStream(conn, subscriber, end)),
            BrokerEvent::TokenEnded(conn) => {
                if io.transport.client(conn).is_some() {
                    io.services.tasks.block(conn, CloseCode::TOKEN_OVER, TOKEN_ENDED);
                }
                io.spawn(Task::EndToken(conn));
            }
            BrokerEvent::IdentityEnded(conn, _) if self.logs_out(io, conn) => {}
            BrokerEvent::IdentityEnded(conn, error) => io.spawn(match (io.services.requests.tag(conn), error) {
                (Some(tag), error) => Task::FailRequest(conn, tag, Arc::new(error.into())),
                (None, TokenError::Revoked(_) | TokenError::Banned(_)) => {
                    Task::Close(conn, CloseCode::TOKEN_OVER, TOKEN_REVOKED)
                }
                (None, _) => Task::Close(conn, CloseCode::TOKEN_OVER, TOKEN_EXPIRED),
            }),
            BrokerEvent::RightsChanged(conn, change) => self.on_rights_changed(io, conn, change),
            BrokerEvent::RulesChanged(conn) => self.review_rights(io, conn),
            BrokerEvent::RevocationReported => io.spawn(Task::EndRevocation),
            BrokerEvent::ChannelRemoved { channel, name, why, conns } => {
                io.services.removed_names.extend(name.map(|name| (channel, name)));
                let is_converted = why == Removal::Converted;
                let converting = || Problem::from(PublishError::CONVERTING);
                fail_requests(io, Some(channel), if is_converted { converting } else { Problem::channel_removed });
                let (code, reason) = match why {
                    Removal::Deleted => (CloseCode::CHANNEL_DELETED, "channel deleted"),
                    Removal::TimedOut => (CloseCode::CHANNEL_TIMED_OUT, "channel timed out"),
                    Removal::Converted => (CloseCode::RESTART, "channel became durable"),
                };
                for conn in conns {
                    match io.adapter_of(conn) {
                        // Clients subscribe again after a reconnect, but not after the end of a single subscription.
                        Some(_) if is_converted => io.spawn(Task::Close(conn, code, reason)),
                        Some(id) => {
                            self.with(id, |adapter| adapter.on_channel_removed(io, conn, channel, code, reason));
                        }
                        None => {}
                    }
                }
                io.forget_removed_names();
            }
            BrokerEvent::PresenceReconfigured(conns) => {
                for conn in conns {
                    if io.transport.client(conn).is_some() {
                        io.spawn(Task::Close(conn, CloseCode::RESTART, "presence settings changed"));
                    }
                }
            }
            BrokerEvent::Evicted => {
                self.on_node(io, NodeEvent::Unavailable);
                self.on_node(io, NodeEvent::Evicted);
            }
            BrokerEvent::ShardStalled => self.on_node(io, NodeEvent::Unavailable),
            BrokerEvent::MakeRoom(room_for) => self.evictions.start_pass(io, room_for),
            BrokerEvent::NodeEnded(node) => {
                self.on_node(io, NodeEvent::NodeEnded(node));
                return Some(ControlRequest::DropLink(node));
            }
            BrokerEvent::Operator(from, message) => {
                self.with_operations(|operations, clients| operations.on_message(io, clients, from, *message))
            }
            BrokerEvent::Ephemeral(event) => {
                let event = self.sockjs.on_named(io, event)?;
                self.pusher.on_named(io, event);
            }
            BrokerEvent::Control(request) => return Some(request),
        }
        None
    }

    pub(crate) fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        let mut ids = (0..).map(AdapterId);
        while let Some(adapter) = ids.next().and_then(|id| self.get(id)) {
            adapter.on_node(io, event);
        }

        match event {
            NodeEvent::Draining => {
                for conn in io.transport.all() {
                    io.spawn(Task::Drain(conn));
                }
            }
            NodeEvent::Unavailable => {
                for conn in io.transport.all() {
                    if io.transport.client(conn).is_some() {
                        io.spawn(Task::Close(conn, CloseCode::RESTART, LEFT_CLUSTER));
                    }
                }
            }
            NodeEvent::Evicted => {
                fail_requests(io, None, || {
                    Problem::unavailable(
                        "This node is no longer part of its cluster. Retry on another node.",
                        RETRY_AFTER,
                    )
                });
            }
            NodeEvent::LastCall => {
                self.operations.on_last_call(io);
                while let Some(key) = self.parked.first() {
                    self.parked.fail(key, request::shutting_down());
                    self.route_parked(io, key);
                }
            }
            NodeEvent::Stopped => io.summarize_refusals(),
            NodeEvent::NodeEnded(_) => {}
        }
    }

    /// Runs the earliest timer if it is due at `at`.
    pub(crate) fn run_timer(&mut self, io: &mut Io, at: Time) {
        match io.services.timers.pop_due(at) {
            None => {}
            Some(Timer::Adapter(id, timer)) => self.with(id, |adapter| adapter.on_timer(io, timer)),
            Some(Timer::Request(conn)) => {
                io.services.requests.timer(conn).map(Option::take);
                if let Some(tag) = io.services.requests.tag(conn) {
                    self.with(tag.adapter, |adapter| adapter.on_request_timeout(io, tag.key));
                }
            }
            Some(Timer::Tasks) => {
                io.services.tasks_timer = None;
                let mut allowance = Allowance::default();
                while allowance.is_left(io.cx.now)
                    && let Some(task) = io.services.tasks.next_deferred()
                {
                    allowance.spend(io.cx.now, self.run_task(io, task));
                }
                io.forget_removed_names();
                schedule_tasks(io);
            }
            Some(Timer::Refusals) => io.summarize_refusals(),
            Some(Timer::Operations) => self.with_operations(|operations, clients| operations.on_timer(io, clients)),
            Some(Timer::Evictions) => {
                for key in self.evictions.on_timer(io, &|io, conn| self.polls.waiting_for_history(io, conn)) {
                    self.polls.on_request_cancelled(io, key);
                }
            }
            Some(Timer::PageCache) => {
                io.services.page_cache_timer = None;
                io.services.page_cache.evict_unused();
                io.schedule_page_cache();
            }
        }
    }

    /// Runs one new task. Returns false if there is none to run in this iteration.
    pub(crate) fn run_new_task(&mut self, io: &mut Io) -> bool {
        if !io.services.tasks.has_new() {
            return false;
        }
        let Some(task) = io.services.tasks.next_new(io.cx.now) else {
            schedule_tasks(io);
            return false;
        };
        let bytes = self.run_task(io, task);
        io.services.tasks.spend(io.cx.now, bytes);
        io.forget_removed_names();
        true
    }

    /// Returns the work that it took, in the unit of an [`Allowance`].
    fn run_task(&mut self, io: &mut Io, task: Task) -> usize {
        let cost = match task {
            Task::Close(conn, ..) | Task::Drain(conn) | Task::EndToken(conn) => {
                io.adapter_of(conn).map_or(0, |id| self.with(id, |adapter| adapter.close_cost(conn)))
            }
            _ => 0,
        };
        match task {
            Task::Adapter(tag) if tag.adapter == parked::ID => self.resume_parked(io, tag),
            Task::Adapter(tag) => return self.with(tag.adapter, |adapter| adapter.on_task(io, tag.key)),
            Task::FailRequest(conn, tag, problem) => {
                if io.services.requests.tag(conn) == Some(tag)
                    && let Some(stream) = self.cancel_request(io, conn)
                {
                    io.respond(stream, Err(Problem::clone(&problem)));
                }
            }
            Task::Close(conn, code, reason) => self.close(io, conn, code, reason),
            Task::EndStream(conn, subscriber, end) => {
                if let Some(id) = io.adapter_of(conn) {
                    self.with(id, |adapter| adapter.on_stream_end(io, conn, subscriber, end));
                }
            }
            Task::EndToken(conn) => self.on_token_ended(io, conn),
            Task::EndRevocation => io.broker.end_revocation(&mut io.cx),
            Task::Drain(conn) => {
                let adapter = io.transport.client(conn).map(|client| client.adapter);
                let is_deferred = adapter.is_some_and(|id| self.with(id, |adapter| adapter.defers_close(io, conn)));
                if !is_deferred && !io.conns().close_if_idle(conn) {
                    io.conns().drain_http2(conn);
                    self.close(io, conn, io.drain_close_code(), SHUTTING_DOWN);
                }
            }
        }
        cost
    }

    /// Replaces the JWT of a client. Returns false, and changes nothing, if the client is closing or is not that user's.
    pub(super) fn refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        let conn = client.sender.conn;
        if io.broker.identity_of(conn).is_none_or(|old| old.user() != identity.user())
            || io.services.tasks.pending_close(conn).is_some()
        {
            return false;
        }
        io.broker.watch_user(&mut io.cx, conn, identity);
        if !self.with(client.adapter, |adapter| adapter.on_refresh(io, client, identity)) {
            self.close(io, conn, CloseCode::FORBIDDEN, "the new token does not allow this channel");
        }
        io.broker.refresh_presence_state(&mut io.cx, conn.into(), &client.sender, identity);
        true
    }

    #[cold]
    fn review_rights(&mut self, io: &mut Io, conn: ConnId) {
        if let Some(client) = io.transport.client(conn) {
            self.with(client.adapter, |adapter| adapter.review_rights(io, client));
        } else if let Some(channel) = io.services.requests.caller(conn).and_then(|caller| caller.channel) {
            io.broker.review_grant(conn, channel, false);
        }
    }

    /// Applies a recheck to a connection's own client or pending request.
    #[cold]
    fn on_rights_changed(&mut self, io: &mut Io, conn: ConnId, change: RightsChange) {
        let (problem, code, reason): (Problem, _, _) = match change {
            RightsChange::Kept(permissions) => {
                if let Some(client) = io.transport.client(conn).filter(|_| !permissions.send) {
                    io.broker.clear_presence_state(&mut io.cx, &client.sender);
                }
                if !io.broker.hold(conn, None).is_some_and(Hold::is_for_state) {
                    io.set_can_send(conn, permissions.send);
                }
                return;
            }
            RightsChange::Lost { is_receiver: true } => {
                (Denied::BackendRefusesSubscribe.into(), CloseCode::FORBIDDEN, RECEIVE_WITHDRAWN)
            }
            RightsChange::Lost { .. } => (Denied::BackendRefusesPublish.into(), CloseCode::FORBIDDEN, SEND_WITHDRAWN),
            RightsChange::Unknown(error) => (error.into(), CloseCode::TOO_SLOW, RECHECK_FAILED),
        };
        match self.cancel_request(io, conn) {
            Some(stream) => io.respond(stream, Err(problem)),
            None => self.close(io, conn, code, reason),
        }
    }

    /// Returns whether a connection's client continues without its JWT, which has ended.
    fn logs_out(&mut self, io: &mut Io, conn: ConnId) -> bool {
        io.transport.client(conn).is_some_and(|client| self.with(client.adapter, |adapter| adapter.log_out(io, conn)))
    }

    /// Closes a connection's client, if it has one.
    fn close(&mut self, io: &mut Io, conn: ConnId, code: CloseCode, reason: &str) {
        if let Some(client) = io.transport.client(conn) {
            self.disconnect(io, client, code, reason);
        }
    }

    fn record_close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        if code != CloseCode::NORMAL
            && let Some(ClientDetails { address, user, .. }) = self.details(io, client)
        {
            // The close of a client with several channels concerns none of them in particular.
            let channel = <[String; 1]>::try_from(self.channels_of(io, client)).ok().map(|[channel]| channel);
            io.record_close_of(Subject { address, client: Some(client.sender.client), user, channel }, code, reason);
        }
    }

    /// Ends the request or the client of a connection whose scoped token has ended. Only the log says in which way.
    fn on_token_ended(&mut self, io: &mut Io, conn: ConnId) {
        // The connection may have moved on to another request.
        let Some(is_revoked) = io.broker.is_token_revoked(conn) else { return };
        let Some(stream) = self.cancel_request(io, conn) else { return self.close_for_token(io, conn) };
        let code = if is_revoked { ErrorCode::TokenRevoked } else { ErrorCode::TokenExpired };
        io.record_refusal(conn, None, &Problem::token_ended().coded(code));
        io.respond_unrecorded(stream, Err(Problem::token_ended()));
    }

    #[cold]
    fn close_for_token(&mut self, io: &mut Io, conn: ConnId) {
        if let Some(client) = io.transport.client(conn) {
            let (code, is_revoked) = (CloseCode::TOKEN_OVER, io.broker.is_token_revoked(conn) == Some(true));
            self.record_close(io, client, code, if is_revoked { TOKEN_REVOKED } else { TOKEN_EXPIRED });
            self.with(client.adapter, |adapter| adapter.close(io, client, code, TOKEN_ENDED));
        }
    }

    /// Drops what is queued for a client that has exceeded its send buffer, and closes it.
    fn close_slow(&mut self, io: &mut Io, conn: ConnId) {
        let Some(ClientInfo { sender: Sender { channel, client, .. }, .. }) = io.transport.client(conn) else { return };
        io.count(Counter::SlowClients);
        io.cx.report(Event::SlowClient { channel, client });
        io.conns().truncate(conn);
        self.close(io, conn, CloseCode::TOO_SLOW, "reading too slowly");
    }

    /// Ends a connection's pending request without a response, and returns it.
    fn cancel_request(&mut self, io: &mut Io, conn: ConnId) -> Option<StreamId> {
        let tag = io.services.requests.tag(conn)?;
        let stream = io.remove_request(conn);
        self.with(tag.adapter, |adapter| adapter.on_request_cancelled(io, tag.key));
        stream
    }
}

/// Closes up to `count` clients ahead of [`NodeEvent::Draining`], from `position` in the table of connections. Returns the position
/// after them, or `None` at the end of the table.
pub(crate) fn drain_clients(io: &mut Io, mut position: usize, mut count: usize) -> Option<usize> {
    while count > 0 {
        let (index, client) = io.transport.client_at(position)?;
        position = index + 1;
        let Some(ClientInfo { adapter, sender, .. }) = client else { continue };
        count -= 1;
        // Workers are few, and keep their leases only if the shard is draining.
        if adapter != queue::ID {
            io.conns().refuse_streams_beside(sender.conn);
            io.spawn(Task::Drain(sender.conn));
        }
    }
    Some(position)
}

impl Directory for Adapters {
    fn scan(&mut self, io: &Io, position: &mut ScanPosition) -> Option<ClientInfo> {
        let (next, client) = match *position {
            ScanPosition::Connection(index) => match io.transport.client_at(index) {
                Some((index, client)) => (ScanPosition::Connection(index + 1), client),
                None => (ScanPosition::Detached(AdapterId(0), Key(0)), None),
            },
            ScanPosition::Detached(id, after) => match self.get(id).map(|adapter| adapter.next_detached(io, after)) {
                Some(Some(client)) => (ScanPosition::Detached(id, Key::of(client.sender.client)), Some(client)),
                Some(None) => (ScanPosition::Detached(AdapterId(id.0 + 1), Key(0)), None),
                None => (ScanPosition::End, None),
            },
            ScanPosition::End => (ScanPosition::End, None),
        };
        *position = next;
        client
    }

    fn details(&mut self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        self.with(client.adapter, |adapter| adapter.details(io, client))
    }

    fn channels_of(&mut self, io: &Io, client: ClientInfo) -> Vec<String> {
        self.with(client.adapter, |adapter| adapter.channels_of(io, client))
    }

    fn rights_in_use(&mut self, io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)> {
        let mut rights = self.with(client.adapter, |adapter| adapter.rights_in_use(io, client));
        rights.extend(io.broker.right_of_state(&client.sender));
        rights
    }

    fn subscription_to(&mut self, client: ClientInfo, channel: ChannelId) -> Option<(Holder, Sender)> {
        self.with(client.adapter, |adapter| adapter.subscription_to(client, channel))
    }

    fn refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        Adapters::refresh(self, io, client, identity)
    }

    fn disconnect(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        self.record_close(io, client, code, reason);
        self.with(client.adapter, |adapter| adapter.close(io, client, code, reason));
    }
}

/// Reads a connection again if neither the broker nor the transport has a reason not to.
fn resume(io: &mut Io, conn: ConnId) {
    if !io.broker.is_throttled(Some(conn)) {
        io.conns().resume(conn);
    }
}

fn schedule_tasks(io: &mut Io) {
    let services = &mut *io.services;
    if services.tasks.has_deferred() && services.tasks_timer.is_none() {
        services.timers.set(&mut services.tasks_timer, Timer::Tasks, Some(next_iteration(io.cx.now)));
    }
}

/// Fails the pending requests about one channel, or all.
fn fail_requests(io: &mut Io, channel: Option<ChannelId>, problem: impl Fn() -> Problem) {
    let mut shared = None;
    for conn in io.services.requests.about(channel) {
        if let Some(tag) = io.services.requests.tag(conn) {
            io.spawn(Task::FailRequest(conn, tag, Arc::clone(shared.get_or_insert_with(|| Arc::new(problem())))));
        }
    }
}
