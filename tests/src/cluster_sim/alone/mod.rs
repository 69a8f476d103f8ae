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
use super::model::Want;
use super::net::End;
use super::plan::Plan;
use super::state::{Fact, Life};
use super::world::World;
use super::{Report, probes};
use crate::sim::{MICRO, MILLI, Random, SECOND};

/// How long a node may take to become quiescent, in nanoseconds.
const REST_MAX: u64 = 60 * SECOND;
/// Events that are due within this many nanoseconds are processed before the next check for quiescence.
const SOON: u64 = 50 * MICRO;

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<Report, String> {
    let root = Random::new(seed).branch(6);
    let plan = Plan::of_one_node(seed, &mut root.branch(1));
    let (rounds, acts) = plan.alone.as_ref().map_or((0, 0), |alone| (alone.rounds, alone.acts));
    let mut world = World::of(plan, &root);
    if world.state.trace {
        eprintln!("{:#?}", world.state.plan);
    }
    world.start(0);
    world.rest();
    for _ in 0..rounds {
        for _ in 0..acts {
            world.act();
        }
        world.come_to_rest();
        world.probe();
        if world.is_broken() {
            break;
        }
    }
    if seed.is_multiple_of(2) {
        world.be_silent();
    }
    world.end();
    world.report()
}

impl World {
    /// Performs a client action after a pause, which is usually short.
    fn act(&mut self) {
        if self.is_broken() {
            return;
        }
        let random = &mut self.state.random;
        let pause = match random.below(800) {
            0 => 200 * MILLI + random.below(SECOND),
            1..=4 => random.below(30 * MILLI),
            _ => random.exponential(self.state.plan.act_us * MICRO),
        };
        if pause > MILLI {
            self.hold_up(pause);
        }
        self.pass(pause);
        clients::act(self);
    }

    /// Stalls the shards for `span`, as on a busy or suspended machine, so that they miss deadlines. In a short stall, some
    /// shards may keep running and wait for the others.
    fn hold_up(&mut self, span: u64) {
        let until = self.state.now() + span;
        let is_long = 2 * span > nanos(self.state.plan.config.keepalive_timeout);
        if let Some(exact) = self.state.model.exact.as_mut().filter(|_| is_long) {
            exact.late_until = until + 50 * MILLI;
        }
        let all = is_long || self.state.random.coin();
        for shard in 0..self.state.nodes[0].desks.len() {
            if all || self.state.random.coin() {
                self.state.nodes[0].desks[shard].late_until = until;
            }
        }
    }

    /// Runs the simulation without client actions until the node is quiescent.
    fn rest(&mut self) {
        let until = self.state.now() + REST_MAX;
        while !self.is_broken() {
            let soon = self.state.now() + SOON;
            while self.state.agenda.next_at().is_some_and(|at| at <= soon) {
                self.step();
            }
            if self.is_at_rest() {
                return;
            }
            if self.state.now() > until || !self.step() {
                return self.state.model.break_off("the node did not become quiescent".to_owned());
            }
        }
    }

    /// Whether nothing is in flight, apart from data that slow clients have not read.
    fn is_at_rest(&mut self) -> bool {
        let now = self.state.local(0);
        let is_due = |shard: &Shard| shard.deadline().is_some_and(|at| at <= now);
        if self.state.nodes[0].desks.iter().any(|desk| desk.is_busy()) || self.processes[0].iter().any(is_due) {
            return false;
        }
        let model = &self.state.model;
        self.state.wires.iter().all(|wire| {
            let said = wire.pipes[0].flight.is_empty() || !matches!(wire.ends[1], End::Shard { .. });
            let heard = match wire.ends[0] {
                End::Program(number) => !model.clients[number].is_prompt() || wire.pipes[1].flight.is_empty(),
                _ => true,
            };
            said && heard
        })
    }

    fn come_to_rest(&mut self) {
        self.rest();
        if !self.is_broken() {
            self.check();
        }
    }

    /// Probes some channels of a quiescent node: their client count, countdown, client limit and round-robin order.
    fn probe(&mut self) {
        for at in 0..self.state.model.channels.len() {
            if self.state.model.channels[at].gone.is_some() || self.state.random.below(3) > 0 || self.is_broken() {
                continue;
            }
            if let Err(why) = self.ask_about(at) {
                return self.state.model.break_off(format!("channel {at}: {why}"));
            }
            let rates = self.state.plan.config.message_rate_max > 0;
            if self.state.model.is_sure(at) && !rates {
                probes::alone(self, at);
            }
            if self.state.model.is_sure(at) && !rates {
                probes::old_channel(self, at);
            }
            self.rest();
        }
    }

    /// Invariant: a channel's client count and countdown match the model, and it is gone only if it was deleted or has expired.
    fn ask_about(&mut self, at: usize) -> Result<(), String> {
        let path = format!("/channels/{}", self.state.model.channels[at].id);
        // No client joins during the request, but one may be disconnected, or the channel may expire.
        let before = self.state.now();
        let there = self.state.model.there(at);
        let answer = self.ask_node(0, "GET", &path, Want::Get(at)).ok_or("the node did not respond")?;
        let model = &self.state.model;
        let rates = self.state.plan.config.message_rate_max > 0;
        let channel = &model.channels[at];
        if answer.status == 404 {
            let ends = channel.removers > 0 || channel.timed_out.is_some();
            return ends
                .then_some(())
                .ok_or("it is missing although it was not deleted and has not expired".to_owned());
        }
        let clients = answer.number("clients").ok_or("the response has no client count")?;
        if !(model.there(at) as i64..=there as i64).contains(&clients) {
            return Err(format!("the client count is {clients}, expected {there}"));
        }
        let told = answer.number("countdown").ok_or("the response has no countdown")?;
        let Some(timeout) = channel.timeout else {
            return (told == -1)
                .then_some(())
                .ok_or(format!("the countdown is {told} ms although there is no timeout"));
        };
        let latest = channel.active.max(channel.made.time) + timeout * MILLI;
        let least = channel.lives_until.saturating_sub(self.state.now()) / MILLI;
        let most = latest.saturating_sub(before) / MILLI + 1;
        let is_right = (least as i64..=most as i64).contains(&told) || rates;
        is_right.then_some(()).ok_or(format!("the countdown is {told} ms, expected {least} to {most}"))
    }

    /// Keeps the clients silent, apart from pongs, until every timeout has passed. Invariant: only channel clients stay
    /// connected.
    fn be_silent(&mut self) {
        if self.is_broken() {
            return;
        }
        let config = self.state.plan.config.clone();
        for client in &mut self.state.model.clients {
            client.program.silent = true;
        }
        let ping = config.ping_interval.unwrap_or_default();
        let silence = config.handshake_timeout * 2 + config.keepalive_timeout * 2 + ping * 3 + Duration::from_secs(10);
        self.pass(nanos(silence));
        self.come_to_rest();
        let state = &self.state;
        let is_open = |number: &usize| {
            let client = &state.model.clients[*number];
            // The close handshake may still be in progress, because its channel may just have expired.
            let closes = client.ended.is_some_and(|(at, _)| state.now() - at.time < nanos(config.close_timeout));
            // A slow client may have read its last response late, and `keepalive-timeout` starts only then.
            let reads = state.now() - client.flow.read < nanos(config.keepalive_timeout + config.handshake_timeout);
            state.wires[client.wire].ends[1].place().is_some() && !client.is_there() && !closes && !reads
        };
        if let Some(number) = (0..state.model.clients.len()).find(is_open) {
            let program = format!("{:?}", state.model.clients[number].program);
            self.state
                .model
                .break_off(format!("idle client {number} is still connected after all timeouts: {program}"));
        }
    }

    /// Drains the node, one shard after another. Invariant: it stops within `drain-delay` plus `drain-timeout`.
    fn end(&mut self) {
        if self.is_broken() {
            return;
        }
        let config = self.state.plan.config.clone();
        let until = self.state.now() + nanos(config.drain_delay + config.drain_timeout);
        if let Some(exact) = &mut self.state.model.exact {
            exact.draining = true;
        }
        self.state.nodes[0].draining = true;
        let shards = self.state.nodes[0].desks.len();
        let first = self.state.random.below(shards as u64) as usize;
        for here in (0..shards).map(|n| (first + n) % shards) {
            for _ in 0..self.state.random.below(4) {
                self.act();
            }
            match self.state.random.coin() {
                true => self.stop_amid_answers(here),
                false => self.state.fact(0, here, Fact::Drain),
            }
        }
        for _ in 0..if config.drain_delay.is_zero() { self.state.random.below(20) } else { 0 } {
            self.act();
        }
        let is_over = |world: &World| world.state.nodes[0].life != Life::Up;
        if !self.pass_until((until + 3 * SECOND).saturating_sub(self.state.now()), is_over) && !self.is_broken() {
            let stopped: Vec<bool> = self.state.nodes[0].desks.iter().map(|desk| desk.stopped).collect();
            self.state
                .model
                .break_off(format!("the node did not exit within the drain timeout (stopped shards: {stopped:?})"));
        }
    }

    /// Starts a shard's drain in the middle of an iteration, when it has queued responses but not written them yet.
    fn stop_amid_answers(&mut self, here: usize) {
        if self.is_broken() || self.state.nodes[0].life != Life::Up {
            return;
        }
        self.state.nodes[0].desks[here].late_until = self.state.now() + 3 * MILLI;
        clients::ask_something(&mut self.state, here);
        self.pass(2 * MILLI);
        self.begin_turn(0, here);
        self.tell(0, here, Input::Drain);
        self.state.wake(0, here);
    }
}
