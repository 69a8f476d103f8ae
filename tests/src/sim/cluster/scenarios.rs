//! Staged scenarios that random faults rarely reach, such as shards that lag behind their siblings when a node session ends.

use wrs_core::unstable::pattern::Pattern;

use super::plan::{Aim, Forming};
use super::probes;
use super::state::NodeStatus;
use super::world::World;
use crate::patterns::guarantee;
use crate::sim::{MICRO, MILLI, SECOND};

/// With this many channels, a lagging shard usually owns at least one.
const CHANNELS: usize = 3;
/// The number of pairs of clients that have the same serial number on two nodes.
const SERIAL_PAIRS: u64 = 8;
/// The number of workers on the channel whose owner may move.
const WORKERS: usize = 3;
const SENDERS: usize = 4;
/// The number of messages that are sent during the move.
const MESSAGES: usize = 400 * WORKERS;
const SEND_INTERVALS: [u64; 3] = [80 * MICRO, 150 * MICRO, 300 * MICRO];
/// How long a membership change may take.
const TIMEOUT: u64 = 20 * SECOND;
/// The maximum number of connections that are opened to align the serial numbers of two nodes.
const ALIGNMENT_ATTEMPTS_MAX: u64 = 150;

/// A second node joins a single node, and then the last client of an existing channel leaves. Invariant: a request on the new
/// node then gets `no-recipient`.
///
/// Returns false if the seed's plan does not have one in-memory node that another joins manually.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn last_client_leaves_after_a_node_joins(seed: u64) -> Result<bool, String> {
    let mut world = World::new(seed, Aim::default());
    let plan = &world.state.plan;
    if plan.forming != Forming::ByHand || plan.nodes > 1 || plan.slots < 2 || !plan.memory {
        return Ok(false);
    }
    world.form_cluster();
    if let Some(channel_index) = probes::create(&mut world, Pattern::ReqRepl, None, None)
        && let Some(client_index) = world.join(0, channel_index, true, true, true)
        && probes::await_admission(&mut world, client_index)
    {
        world.start(1);
        world.wait_until_healthy(world.convergence_timeout())?;
        world.state.send_close(client_index);
        world.run_for(SECOND);
        for shard in 0..world.state.nodes[1].workers.len() {
            probes::check_no_recipient_on(&mut world, channel_index, 1, shard);
        }
    }
    world.state.model.violation.take().map_or(Ok(true), Err)
}

impl World {
    /// Stalls shard 0 of a node until the node is evicted, while clients join new channels on its other shards. Their
    /// announcements can reach shard 0 only in the next node session. Invariant: they leave no stale subscribers behind.
    pub(super) fn stall_first_shard(&mut self) {
        let candidates: Vec<usize> =
            self.state.running_slots().into_iter().filter(|slot| self.state.nodes[*slot].workers.len() > 1).collect();
        let Some(slot) = self.state.random.pick(&candidates).copied() else { return };
        let has_room = self.state.plan.config.channels_max > 100 && self.state.running_slots().len() > 1;
        let wanted = if has_room { 3 + self.state.random.below(6) } else { 0 };
        let fresh: Vec<usize> =
            (0..wanted).filter_map(|_| probes::create(self, Pattern::ReqRepl, None, None)).collect();
        if self.has_violation() || fresh.is_empty() {
            return;
        }
        let eviction_delay = self.state.plan.eviction_delay();
        let self_eviction_delay = self.state.plan.config.self_eviction_delay().as_nanos() as u64;
        let span = eviction_delay + *self.state.random.pick(&[100 * MILLI, self_eviction_delay]).unwrap_or(&0);
        self.record_fault(&[slot]);
        self.state.print_trace(|| format!("the head of node {slot} hangs for {} ms", span / MILLI));
        let until = self.state.now() + span;
        self.hang_until(slot, 0, until);
        let shards = self.state.nodes[slot].workers.len();
        for channel_index in &fresh {
            let shard = 1 + self.state.random.below(shards as u64 - 1) as usize;
            if let Some(client_index) = self.connect_at(slot, shard, true) {
                self.request_join(client_index, *channel_index, true, true);
            }
        }
        self.run_for(span + 100 * MILLI);
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self
                .state
                .model
                .record_violation(format!("the cluster did not recover from a stall of shard 0: {reason}"));
        }
        self.run_for(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        for channel_index in fresh {
            for shard in 0..shards {
                probes::check_no_recipient_on(self, channel_index, slot, shard);
            }
        }
    }

    /// A node joins or returns, so that channel ownership moves, while a round-robin channel keeps the same workers. Invariant:
    /// each worker receives the same number of messages. Returns false if the plan does not allow this scenario.
    pub(super) fn move_owners_during_round_robin(&mut self) -> bool {
        let unused_slot =
            (0..self.state.nodes.len()).find(|slot| self.state.nodes[*slot].status == NodeStatus::NeverStarted);
        let up = self.state.running_slots();
        let pausable = self.state.random.pick(&up).copied().filter(|_| self.can_spare_one() && up.len() > 2);
        let Some(joining) = unused_slot.or(pausable).filter(|_| self.state.plan.config.channels_max > 100) else {
            return false;
        };
        let pattern = if self.state.random.coin() { Pattern::PushPull } else { Pattern::FanInOut };
        let Some(channel_index) = probes::create(self, pattern, None, None) else { return true };
        let others: Vec<usize> = up.into_iter().filter(|slot| *slot != joining).collect();
        let mut join_client = |pull| {
            let slot = *self.state.random.pick(&others)?;
            let client_index = self.join(slot, channel_index, pull, true, true)?;
            probes::await_admission(self, client_index).then_some(client_index)
        };
        let workers: Vec<usize> = (0..WORKERS).filter_map(|_| join_client(true)).collect();
        let senders: Vec<usize> = (0..SENDERS).filter_map(|_| join_client(false)).collect();
        if workers.len() < WORKERS || senders.len() < SENDERS {
            return true;
        }
        self.state.print_trace(|| format!("node {joining} comes beside a queue on channel {channel_index}"));
        // Wait until the node has joined, or has noticed its eviction. It is then about to become live.
        if unused_slot.is_some() {
            let before = self.state.cluster_joins;
            self.start(joining);
            self.run_until(TIMEOUT, |world| world.state.cluster_joins > before);
        } else {
            let before = self.state.model.ended_sessions.len();
            self.accepts_clients[joining] = false;
            self.pause_for(joining, self.state.plan.eviction_delay() + 200 * MILLI);
            self.run_until(TIMEOUT, |world| world.state.model.ended_sessions.len() > before);
        }
        let interval = self.state.random.pick(&SEND_INTERVALS).copied().unwrap_or(MILLI);
        let mut message_indices = Vec::new();
        for sender in senders.iter().cycle().take(MESSAGES) {
            let message_index = match guarantee(pattern).requests {
                true => Some(self.state.send_request(*sender)),
                false => probes::send_with_retries(self, *sender),
            };
            message_indices.extend(message_index);
            let pause = self.state.random.below(2 * interval);
            self.run_for(pause);
        }
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            self.state.model.record_violation(format!("the cluster did not recover after a node joined: {reason}"));
        }
        self.accepts_clients[joining] = true;
        self.run_for(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        // Permitted by docs/durability.md#live-messages: messages of a client that disconnects can be lost.
        let is_complete = message_indices.len() == MESSAGES
            && workers.iter().chain(&senders).all(|n| self.state.model.clients[*n].is_subscribed());
        let received = |client_index: &usize| {
            let received = |message_index: &&usize| {
                self.state.model.messages[**message_index].deliveries.iter().any(|(to, _)| to == client_index)
            };
            message_indices.iter().filter(received).count()
        };
        let counts: Vec<usize> = workers.iter().map(received).collect();
        if is_complete && !self.has_violation() && counts.iter().any(|count| *count != message_indices.len() / WORKERS)
        {
            let description = format!(
                "{} messages on channel {channel_index} were distributed unevenly while a node joined: workers {workers:?} got {counts:?}",
                message_indices.len()
            );
            self.state.model.record_violation(description);
        }
        true
    }

    /// Evicts one node while all shards of another, except shard 0, are stalled. Invariant: their late responses for the evicted
    /// node's clients are discarded, and do not reach local clients with the same serial numbers.
    pub(super) fn delay_responses_past_eviction(&mut self) {
        let up = self.state.running_slots();
        let multi_shard_nodes =
            up.iter().copied().filter(|slot| self.state.nodes[*slot].workers.len() > 1).collect::<Vec<_>>();
        let Some(stalled) = self.state.random.pick(&multi_shard_nodes).copied() else { return };
        let others: Vec<usize> = up.iter().copied().filter(|slot| *slot != stalled).collect();
        let Some(evicted) = self.state.random.pick(&others).copied() else { return };
        if up.len() < 3 || self.state.plan.config.channels_max < 100 {
            return;
        }
        let Some(idle_channel) = probes::create(self, Pattern::PubSub, None, None) else { return };
        let channels: Vec<usize> =
            (0..CHANNELS).filter_map(|_| probes::create(self, Pattern::FanInOut, None, None)).collect();
        let shards = self.state.nodes[stalled].workers.len();
        let departed: Vec<(usize, usize)> = channels
            .iter()
            .filter_map(|channel_index| Some((*channel_index, self.join_and_leave(*channel_index, stalled, shards)?)))
            .collect();
        let Some(requesters) = self.connect_with_equal_serials(idle_channel, stalled, &channels, evicted) else {
            return;
        };
        let eviction_delay = self.state.plan.eviction_delay();
        self.record_fault(&[stalled, evicted]);
        self.state.print_trace(|| format!("node {evicted} is cut off, and all of node {stalled} but its head is late"));
        let until = self.state.now() + eviction_delay + 150 * MILLI;
        for shard in 1..shards {
            self.hang_until(stalled, shard, until);
        }
        for client_index in requesters {
            let of_channel = |(channel_index, _): &&(usize, usize)| {
                self.state.model.clients[client_index].channel == Some(*channel_index)
            };
            // Send the reply first, or it would wait until the request has been assigned.
            if let Some((_, left)) = departed.iter().find(of_channel).copied() {
                self.state.send_reply(client_index, left);
            }
            self.state.send_request(client_index);
        }
        self.run_for(40 * MILLI);
        self.pause_for(evicted, eviction_delay + 400 * MILLI);
        self.run_for(eviction_delay + 500 * MILLI);
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self
                .state
                .model
                .record_violation(format!("the cluster did not recover from late responses: {reason}"));
        }
        self.run_for(2 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
    }

    /// Connects a client to a shard other than shard 0 and disconnects it. Only that shard can tell that a later reply to it is
    /// undeliverable.
    fn join_and_leave(&mut self, channel_index: usize, slot: usize, shards: usize) -> Option<usize> {
        let shard = 1 + self.state.random.below(shards as u64 - 1) as usize;
        let client_index = self.connect_at(slot, shard, true)?;
        self.request_join(client_index, channel_index, true, true);
        if !probes::await_admission(self, client_index) {
            return None;
        }
        self.state.send_close(client_index);
        self.run_for(20 * MILLI);
        Some(client_index)
    }

    /// Connects clients with the same serial numbers to shard 0 of two nodes. Returns those on the second node, whose channels
    /// have no workers, so that their requests get errors.
    fn connect_with_equal_serials(
        &mut self,
        idle_channel: usize,
        first: usize,
        channels: &[usize],
        second: usize,
    ) -> Option<Vec<usize>> {
        let mut a = self.join_first_shard(idle_channel, first)?;
        let mut b = self.join_first_shard(idle_channel, second)?;
        for _ in 0..ALIGNMENT_ATTEMPTS_MAX {
            match a.0.cmp(&b.0) {
                std::cmp::Ordering::Equal => break,
                std::cmp::Ordering::Less => a = self.join_first_shard(idle_channel, first)?,
                std::cmp::Ordering::Greater => b = self.join_first_shard(idle_channel, second)?,
            }
            for client_index in [a.1, b.1] {
                if self.state.model.clients[client_index].is_connected() && a.0 != b.0 {
                    self.state.send_close(client_index);
                }
            }
        }
        let mut requesters = Vec::new();
        for n in 0..SERIAL_PAIRS {
            self.join_first_shard(idle_channel, first)?;
            let channel_index = channels.get(n as usize % channels.len().max(1)).copied()?;
            requesters.push(self.join_first_shard(channel_index, second)?.1);
        }
        (a.0 == b.0).then_some(requesters)
    }

    /// Joins a client with `pull=false` on shard 0 of a node. Returns its serial number there, and its index in the model.
    fn join_first_shard(&mut self, channel: usize, slot: usize) -> Option<(u64, usize)> {
        let client_index = self.connect_at(slot, 0, true)?;
        self.request_join(client_index, channel, false, true);
        if !probes::await_admission(self, client_index) {
            return None;
        }
        let id = &self.state.model.clients[client_index].id;
        let serial = id.get(20..).and_then(|serial| u64::from_str_radix(serial, 16).ok())?;
        Some((serial, client_index))
    }
}
