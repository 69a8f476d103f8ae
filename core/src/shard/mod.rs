//! One shard of a node as a pure state machine.
//!
//! [`Shard::handle`] takes an input and appends the resulting actions to a list that the caller owns. It cannot fail, never blocks,
//! and uses no socket, clock or thread, so equal keys and inputs give equal actions.
//!
//! A shard owns three layers: the transport, the protocol adapters and the broker. Calls go down, events come up, and the shard only
//! dispatches. Shard 0 also runs the control plane.

mod close_batches;
mod control;
mod dispatch;
mod drain;
mod loading;
mod operator;
mod shutdown;
mod stalls;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::base::id::{ConnId, FIRST_SHARD, ShardId};
use crate::base::lookup_map::HashKey;
use crate::base::random::Random;
use crate::base::time::{Time, earlier};
use crate::boot::Boot;
use crate::broker::Broker;
use crate::broker::router::Router;
use crate::broker::router::authority::Authority;
use crate::broker::router::membership::Membership;
use crate::broker::router::table::SubscriptionTable;
use crate::client_memory::ClientMemory;
use crate::context::{Cx, Env};
use crate::control_plane::{Founders, VERSION, first_ids};
use crate::effect::Actions;
use crate::input::Input;
use crate::model::members;
use crate::model::members::NodeChange;
use crate::protocol::Adapters;
use crate::protocol::io::{Io, Services};
use crate::settings::{Config, NodeAddress};
use crate::telemetry::metrics::{Gauge, Metrics};
use crate::transport::Transport;
use crate::transport::http2::Http2Limits;
use control::{CONTROL_STREAM, Control};
use dispatch::Dispatcher;
use drain::Drain;

/// With fewer shards, a cluster node would lose more than an eighth of its capacity for clients by reserving one for its links.
const SHARDS_TO_RESERVE_MIN: u16 = 8;

/// One shard of a node.
pub struct Shard {
    config: Arc<Config>,
    env: Env,
    transport: Transport,
    adapters: Adapters,
    services: Services,
    broker: Broker,
    /// On shard 0.
    control: Option<Box<Control>>,
    /// On shard 0: why the node could not start.
    failed_start: Option<String>,
    drain: Drain,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("here", &self.broker.addr().1).field("drain", &self.drain).finish_non_exhaustive()
    }
}

impl Shard {
    pub(crate) fn with_config(here: ShardId, config: Arc<Config>, boot: Boot) -> Self {
        let (control, failed_start) = match (here == FIRST_SHARD).then(|| Control::new(&config, &boot)) {
            Some(Ok(control)) => (Some(Box::new(control)), None),
            Some(Err(why)) => (None, Some(why)),
            None => (None, None),
        };
        let Boot { pages, key, public_port, founders, .. } = boot;
        let memory = ClientMemory::for_one_shard(&config);
        let hash_key = HashKey::draw(&mut Random::stream(key, control::HASH_STREAM));
        let router = first_router(here, key, &hash_key, &config, founders);
        Shard {
            transport: Transport::new(&config, &memory),
            adapters: Adapters::new(&config, pages, public_port),
            services: Services::new(&config, &memory),
            broker: Broker::new(router, &config, &hash_key, Adapters::capabilities(&config)),
            env: Env::new(Random::stream(key, u64::from(here.0)), hash_key, memory),
            control,
            failed_start,
            drain: Drain::No,
            config,
        }
    }

    /// Makes `GET /metrics` include the process's resource usage. The host must perform [`Effect::Measure`](crate::effect::Effect::Measure).
    pub fn with_usage(mut self) -> Self {
        self.adapters.enable_host_metrics();
        self
    }

    /// Charges the shard's clients to `memory`, which all shards of the node should share. Call it before the first input.
    ///
    /// Without it, each shard has an even part of the default limit.
    pub fn with_client_memory(mut self, memory: ClientMemory) -> Self {
        self.transport = Transport::new(&self.config, &memory);
        self.services = Services::new(&self.config, &memory);
        self.env.memory = memory;
        self
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Replaces the configuration before the first input. The settings that a [`Boot`] has must not change.
    pub(crate) fn configure(&mut self, config: Arc<Config>) {
        self.adapters.configure(&config);
        self.broker.configure(&config);
        if self.adapters.emulates_connections() {
            // The inboxes of SockJS's sessions.
            self.broker.enable_ephemeral_channels();
        }
        if let Some(control) = &mut self.control {
            control.configure(&config);
        }
        self.config = config;
    }

    /// Handles one input and appends the resulting actions to `out`. `now` must not go backwards.
    #[inline]
    pub fn handle(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        // `Flushed` follows every delivery, and needs no action if the client keeps up.
        if matches!(input, Input::Flushed { conn, unsent } if self.transport.flushed_steadily(conn, unsent)) {
            // This variant owns nothing, and dropping it can cost a call per delivery.
            std::mem::forget(input);
        } else {
            self.dispatch(now, input, out);
        }
    }

    fn dispatch(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        if self.failed_start.is_some() {
            self.fail_start(now, out);
        }
        self.dispatcher(now, out).handle(input);
    }

    #[cold]
    fn fail_start(&mut self, now: Time, out: &mut Actions) {
        if let Some(why) = self.failed_start.take() {
            control::fail(&mut self.dispatcher(now, out).io, why);
        }
    }

    #[inline(always)]
    fn dispatcher<'a>(&'a mut self, now: Time, out: &'a mut Actions) -> Dispatcher<'a> {
        self.broker.encoder().now = now;
        let cx = Cx { now, config: &self.config, env: &mut self.env, out };
        let io = Io { cx, broker: &mut self.broker, transport: &mut self.transport, services: &mut self.services };
        Dispatcher { io, adapters: &mut self.adapters, control: self.control.as_deref_mut(), drain: &mut self.drain }
    }

    /// When [`Input::Timeout`] is due, or `None` if nothing waits for a time.
    pub fn deadline(&self) -> Option<Time> {
        // The control plane stops with the node.
        let control =
            self.control.as_ref().filter(|_| self.drain != Drain::Done).and_then(|control| control.deadline());
        earlier(dispatch::first_timer(&self.transport, &self.services, &self.broker, self.drain), control)
    }

    /// This shard's metrics.
    pub fn metrics(&self) -> &Metrics {
        self.broker.metrics()
    }

    /// See [`Machine::due`](crate::host::Machine::due).
    pub fn due(&self, now: Time, sockets: &mut Vec<ConnId>) {
        self.transport.due(now, &self.config, dispatch::TIMERS_PER_ITERATION, sockets);
    }

    /// See [`Machine::missing`](crate::host::Machine::missing).
    pub fn missing(&self, conn: ConnId) -> usize {
        self.transport.missing(&self.config, conn)
    }

    /// See [`Machine::is_reserved_for_links`](crate::host::Machine::is_reserved_for_links).
    pub(crate) fn is_reserved_for_links(&self) -> bool {
        self.control.is_some() && self.config.shards >= SHARDS_TO_RESERVE_MIN && self.broker.members().live_count() > 1
    }

    /// See [`Machine::has_large_backlog`](crate::host::Machine::has_large_backlog).
    pub(crate) fn has_large_backlog(&self) -> bool {
        self.env.has_large_backlog
    }

    /// See [`Machine::http2_limits`](crate::host::Machine::http2_limits).
    pub(crate) fn http2_limits(&self) -> Option<Http2Limits> {
        self.adapters.serves_http2().then(|| Http2Limits::of(&self.config))
    }

    /// Whether a connection is open, and no layer has a reason to pause it.
    pub(crate) fn must_be_read(&self, conn: ConnId) -> bool {
        self.transport.is_ready_for_input(conn) && !self.broker.has_pause_cause(conn)
    }

    pub(crate) fn members(&self) -> &members::Members {
        self.broker.members()
    }

    pub(crate) fn last_change(&self) -> u64 {
        self.control.as_ref().map_or(0, |control| control.last_change())
    }

    /// Handles a call of the host that is not an [`Input`].
    pub(crate) fn call_adapters(&mut self, now: Time, out: &mut Actions, call: impl FnOnce(&mut Adapters, &mut Io)) {
        let mut dispatcher = self.dispatcher(now, out);
        dispatcher.begin_input(false);
        call(dispatcher.adapters, &mut dispatcher.io);
        dispatcher.finish_input();
    }

    /// See [`Machine::acknowledged`](crate::host::Machine::acknowledged).
    pub(crate) fn host_acknowledged(&mut self, now: Time, conn: ConnId, bytes: u64, unsent: u64, out: &mut Actions) {
        let io = &mut self.dispatcher(now, out).io;
        io.transport.acknowledged(&io.cx, conn, bytes, unsent);
    }

    /// See [`Machine::buffered`](crate::host::Machine::buffered).
    pub(crate) fn host_buffered(&mut self, now: Time, conn: ConnId, bytes: usize, out: &mut Actions) {
        let mut dispatcher = self.dispatcher(now, out);
        dispatcher.io.conns().host_buffered(conn, bytes);
        if !dispatcher.io.transport.is_idle() {
            dispatcher.finish_input();
        }
    }
}

#[cfg(test)]
impl Shard {
    pub(crate) fn with_broker(&mut self, now: Time, out: &mut Actions, call: impl FnOnce(&mut Broker, &mut Cx)) {
        let io = &mut self.dispatcher(now, out).io;
        call(io.broker, &mut io.cx);
    }

    pub(crate) fn layers(&self) -> (&Adapters, &Broker) {
        (&self.adapters, &self.broker)
    }
}

/// The router of a node that has just started. A node that bootstraps a cluster on its own is live at once.
fn first_router(
    here: ShardId,
    key: [u8; 32],
    hash_key: &HashKey,
    config: &Config,
    founders: Option<Founders>,
) -> Router {
    let (node, node_session) = first_ids(&mut Random::stream(key, CONTROL_STREAM));
    let members = founders.as_ref().map(Founders::table).unwrap_or_default();
    let mut router = Router::new(Membership::new(here, config.shards, node_session, members), config);
    router.table = SubscriptionTable::with_key(hash_key);
    if here == FIRST_SHARD {
        router.metrics.set_gauge(Gauge::HistoryLimitBytes, config.history_bytes_max as u64);
    }
    if founders.is_none() && config.seeds.is_empty() && config.data_dir.is_none() {
        let address = NodeAddress { host: "127.0.0.1".to_owned(), port: Some(config.node_port) };
        let member =
            members::Member { incarnation: 0, address, shards: config.shards, version: VERSION, session: None };
        router.membership.apply(&NodeChange::Join { node, member });
        router.membership.apply(&NodeChange::Live { node, session: node_session });
        router.authority = Authority::unlimited(router.membership.epoch());
    }
    router
}
