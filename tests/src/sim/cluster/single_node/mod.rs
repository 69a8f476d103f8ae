//! Runs of a single node with every kind of client, and no node or network faults.
//!
//! They use the same shards, sockets and model as cluster runs, but allow stricter checks. No node dies and no clock drifts, so
//! all work in flight completes once the clients pause. The node is then *quiescent*, and the model knows its state exactly. These
//! runs therefore check bytes, limits and deadlines, while cluster runs check what survives a fault.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | The parameters that a seed determines before the run |
//! | `clients`, `faults` | The kinds of clients, and their protocol violations |
//! | `strict` | Checks of channels and messages that hold only on a single node |
//! | `checks` | Checks of sockets, queues and metrics |

pub mod checks;
pub mod clients;
pub mod faults;
pub mod plan;
pub mod strict;

use std::time::Duration;

use wrs_core::input::Input;
use wrs_core::shard::Shard;

use super::flow::nanos;
use super::model::RequestKind;
use super::net::End;
use super::plan::Plan;
use super::state::{HostInput, NodeStatus};
use super::world::World;
use super::{Report, probes};
use crate::sim::{MICRO, MILLI, Random, SECOND};

/// How long a node may take to become quiescent, in nanoseconds.
const QUIESCENCE_TIMEOUT: u64 = 60 * SECOND;
/// Events that are due within this many nanoseconds are processed before the next check for quiescence.
const SOON: u64 = 50 * MICRO;

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<Report, String> {
    let root = Random::new(seed).branch(6);
    let plan = Plan::for_single_node(seed, &mut root.branch(1));
    let (rounds, actions) = plan.alone.as_ref().map_or((0, 0), |workload| (workload.rounds, workload.acts));
    let mut world = World::with_plan(plan, &root);
    if world.state.trace {
        eprintln!("{:#?}", world.state.plan);
    }
    world.start(0);
    world.run_until_quiescent();
    for _ in 0..rounds {
        for _ in 0..actions {
            world.single_node_action();
        }
        world.quiesce_and_check();
        world.probe();
        if world.has_violation() {
            break;
        }
    }
    if seed.is_multiple_of(2) {
        world.check_idle_timeouts();
    }
    world.check_drain();
    world.report()
}

impl World {
    /// Performs a client action after a pause, which is usually short.
    fn single_node_action(&mut self) {
        if self.has_violation() {
            return;
        }
        let random = &mut self.state.random;
        let pause = match random.below(800) {
            0 => 200 * MILLI + random.below(SECOND),
            1..=4 => random.below(30 * MILLI),
            _ => random.exponential(self.state.plan.act_us * MICRO),
        };
        if pause > MILLI {
            self.stall_shards(pause);
        }
        self.run_for(pause);
        clients::random_action(self);
    }

    /// Stalls the shards for `span`, as on a busy or suspended machine, so that they miss deadlines. In a short stall, some
    /// shards may keep running and wait for the others.
    fn stall_shards(&mut self, span: u64) {
        let until = self.state.now() + span;
        let is_long = 2 * span > nanos(self.state.plan.config.keepalive_timeout);
        let all = is_long || self.state.random.coin();
        for shard in 0..self.state.nodes[0].workers.len() {
            if all || self.state.random.coin() {
                self.state.nodes[0].workers[shard].stalled_until = until;
            }
        }
    }

    /// Runs the simulation without client actions until the node is quiescent.
    fn run_until_quiescent(&mut self) {
        let until = self.state.now() + QUIESCENCE_TIMEOUT;
        while !self.has_violation() {
            let soon = self.state.now() + SOON;
            while self.state.agenda.next_at().is_some_and(|at| at <= soon) {
                self.step();
            }
            if self.is_quiescent() {
                return;
            }
            if self.state.now() > until || !self.step() {
                return self.state.model.record_violation("the node did not become quiescent".to_owned());
            }
        }
    }

    /// Whether nothing is in flight, apart from data that slow clients have not read.
    fn is_quiescent(&mut self) -> bool {
        let now = self.state.local_time(0);
        let is_due = |shard: &Shard| shard.deadline().is_some_and(|at| at <= now);
        if self.state.nodes[0].workers.iter().any(|worker| worker.is_busy()) || self.processes[0].iter().any(is_due) {
            return false;
        }
        let model = &self.state.model;
        self.state.connections.iter().all(|connection| {
            let has_sent = connection.pipes[0].in_flight.is_empty() || !matches!(connection.ends[1], End::Shard { .. });
            let has_received = match connection.ends[0] {
                End::Client(client_index) => {
                    !model.clients[client_index].is_prompt() || connection.pipes[1].in_flight.is_empty()
                }
                _ => true,
            };
            has_sent && has_received
        })
    }

    fn quiesce_and_check(&mut self) {
        self.run_until_quiescent();
        if !self.has_violation() {
            self.check_quiescent();
        }
    }

    /// Probes some channels of a quiescent node: their client count, countdown, client limit and round-robin order.
    fn probe(&mut self) {
        for channel_index in 0..self.state.model.channels.len() {
            if self.state.model.channels[channel_index].deleted_at.is_some()
                || self.state.random.below(3) > 0
                || self.has_violation()
            {
                continue;
            }
            if let Err(reason) = self.check_channel_info(channel_index) {
                return self.state.model.record_violation(format!("channel {channel_index}: {reason}"));
            }
            let is_rate_limited = self.state.plan.config.message_rate_max > 0;
            if self.state.model.certainly_exists(channel_index) && !is_rate_limited {
                probes::check_no_recipient(self, channel_index);
            }
            if self.state.model.certainly_exists(channel_index) && !is_rate_limited {
                probes::check_existing_channel(self, channel_index);
            }
            self.run_until_quiescent();
        }
    }

    /// Invariant: a channel's client count and countdown match the model, and it is gone only if it was deleted or has expired.
    fn check_channel_info(&mut self, channel_index: usize) -> Result<(), String> {
        let path = format!("/channels/{}", self.state.model.channels[channel_index].id);
        // No client joins during the request, but one may be disconnected, or the channel may expire.
        let before = self.state.now();
        let subscribers = self.state.model.subscriber_count(channel_index);
        let response =
            self.request_node(0, "GET", &path, RequestKind::Get(channel_index)).ok_or("the node did not respond")?;
        let model = &self.state.model;
        let is_rate_limited = self.state.plan.config.message_rate_max > 0;
        let channel = &model.channels[channel_index];
        if response.status == 404 {
            let may_be_gone = channel.pending_deletes > 0 || channel.expired_at.is_some();
            return may_be_gone
                .then_some(())
                .ok_or("it is missing although it was not deleted and has not expired".to_owned());
        }
        let clients = response.number("clients").ok_or("the response has no client count")?;
        if !(model.subscriber_count(channel_index) as i64..=subscribers as i64).contains(&clients) {
            return Err(format!("the client count is {clients}, expected {subscribers}"));
        }
        let countdown = response.number("countdown").ok_or("the response has no countdown")?;
        let Some(timeout) = channel.timeout else {
            return (countdown == -1)
                .then_some(())
                .ok_or(format!("the countdown is {countdown} ms although there is no timeout"));
        };
        let latest = channel.last_active_at.max(channel.created_at.time) + timeout * MILLI;
        let min = channel.earliest_expiry.saturating_sub(self.state.now()) / MILLI;
        let max = latest.saturating_sub(before) / MILLI + 1;
        // Permitted by docs/limits.md#configurable-limits: `max-message-rate` pauses a connection, so the time of the last
        // message is unknown.
        let is_valid = (min as i64..=max as i64).contains(&countdown) || is_rate_limited;
        is_valid.then_some(()).ok_or(format!("the countdown is {countdown} ms, expected {min} to {max}"))
    }

    /// Keeps the clients silent, apart from pongs, until every timeout has passed. Invariant: only channel clients stay
    /// connected.
    fn check_idle_timeouts(&mut self) {
        if self.has_violation() {
            return;
        }
        let config = self.state.plan.config.clone();
        for client in &mut self.state.model.clients {
            client.behavior.silent = true;
        }
        let ping = config.ping_interval.unwrap_or_default();
        let silence = config.handshake_timeout * 2 + config.keepalive_timeout * 2 + ping * 3 + Duration::from_secs(10);
        self.run_for(nanos(silence));
        self.quiesce_and_check();
        let state = &self.state;
        let is_open = |client_index: &usize| {
            let client = &state.model.clients[*client_index];
            // The close handshake may still be in progress, because its channel may just have expired.
            let closes = client.ended.is_some_and(|(at, _)| state.now() - at.time < nanos(config.close_timeout));
            // A slow client may have read its last response late, and `keepalive-timeout` starts only then.
            let reads = state.now() - client.flow.read < nanos(config.keepalive_timeout + config.handshake_timeout);
            state.connections[client.conn_index].ends[1].owner().is_some()
                && !client.is_subscribed()
                && !closes
                && !reads
        };
        if let Some(client_index) = (0..state.model.clients.len()).find(is_open) {
            let behavior = format!("{:?}", state.model.clients[client_index].behavior);
            self.state.model.record_violation(format!(
                "idle client {client_index} is still connected after all timeouts: {behavior}"
            ));
        }
    }

    /// Drains the node, one shard after another. Invariant: it stops within `drain-delay` plus `drain-timeout`.
    fn check_drain(&mut self) {
        if self.has_violation() {
            return;
        }
        let config = self.state.plan.config.clone();
        let until = self.state.now() + nanos(config.drain_delay + config.drain_timeout);
        if let Some(strict) = &mut self.state.model.strict {
            strict.draining = true;
        }
        self.state.nodes[0].draining = true;
        let shards = self.state.nodes[0].workers.len();
        let first = self.state.random.below(shards as u64) as usize;
        for shard in (0..shards).map(|n| (first + n) % shards) {
            for _ in 0..self.state.random.below(4) {
                self.single_node_action();
            }
            match self.state.random.coin() {
                true => self.drain_mid_iteration(shard),
                false => self.state.queue_input(0, shard, HostInput::Drain),
            }
        }
        for _ in 0..if config.drain_delay.is_zero() { self.state.random.below(20) } else { 0 } {
            self.single_node_action();
        }
        let has_exited = |world: &World| world.state.nodes[0].status != NodeStatus::Up;
        if !self.run_until((until + 3 * SECOND).saturating_sub(self.state.now()), has_exited) && !self.has_violation() {
            let stopped: Vec<bool> = self.state.nodes[0].workers.iter().map(|worker| worker.stopped).collect();
            self.state.model.record_violation(format!(
                "the node did not exit within the drain timeout (stopped shards: {stopped:?})"
            ));
        }
    }

    /// Starts a shard's drain in the middle of an iteration, when it has queued responses but not written them yet.
    fn drain_mid_iteration(&mut self, shard: usize) {
        if self.has_violation() || self.state.nodes[0].status != NodeStatus::Up {
            return;
        }
        self.state.nodes[0].workers[shard].stalled_until = self.state.now() + 3 * MILLI;
        clients::send_api_requests(&mut self.state, shard);
        self.run_for(2 * MILLI);
        self.begin_iteration(0, shard);
        self.handle_input(0, shard, Input::Drain);
        self.state.wake(0, shard);
    }
}
