//! Runs that each stage one race around the start or the eviction of a node. Random faults rarely hit these moments.
//!
//! The seed chooses the network delays and the order of events. Each function returns the first invariant violation.

use std::time::Duration;

use wrs_core::host::PeerMessage;
use wrs_core::unstable::pattern::Pattern;
use wrs_core::unstable::peer_message::{Observed, observe};

use super::model::RequestKind;
use super::plan::{Aim, Forming, Nemesis, Plan};
use super::probes;
use super::world::World;
use crate::kit::client::Response;
use crate::sim::{MILLI, Partition, Random, SECOND};

/// How long a step of a run may take.
const TIMEOUT: u64 = 20 * SECOND;
/// The shard that hangs.
const SIBLING: usize = 1;
/// With this many channels, the hanging shard usually owns at least one.
const FULL_CHANNELS: usize = 12;
/// More than the messages that shard 0 sends to a sibling in the meantime.
const ANNOUNCED_CHANNELS: usize = 48;

/// A cluster of nodes with two shards each, short timeouts, and room for one more node.
fn cluster(seed: u64, nodes: usize) -> World {
    cluster_with(seed, nodes, |_| {})
}

pub(super) fn cluster_with(seed: u64, nodes: usize, adjust: impl FnOnce(&mut Plan)) -> World {
    let root = Random::new(seed);
    let mut plan = Plan::of(seed, Aim::default(), &mut root.branch(1));
    plan.nodes = nodes;
    plan.slots = nodes + 1;
    plan.forming = Forming::Seeds;
    plan.memory = true;
    plan.shards = vec![2; plan.slots];
    plan.drift_ppm = vec![0; plan.slots];
    plan.nemesis = Nemesis::default();
    let config = &mut plan.config;
    config.heartbeat = Duration::from_millis(100);
    config.election_timeout_min = Duration::from_millis(600);
    config.election_timeout_max = Duration::from_millis(900);
    config.channels_max = 1_000;
    adjust(&mut plan);
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    world
}

impl World {
    pub(super) fn require(&self, holds: bool, failure: &str) -> Result<(), String> {
        self.report()?;
        holds.then_some(()).ok_or_else(|| format!("seed {}: {failure}", self.state.plan.seed))
    }

    /// Waits for the response to a request, and returns its status.
    fn await_status(&mut self, client_index: usize) -> Option<u16> {
        self.run_until(TIMEOUT, |world| world.state.model.clients[client_index].response.is_some());
        self.state.model.clients[client_index].response.as_ref().map(|response| response.status)
    }

    pub(super) fn get_from(&mut self, slot: usize, shard: usize, path: &str) -> Option<Response> {
        let client_index = self.connect_at(slot, shard, true)?;
        self.request(client_index, "GET", path, "", RequestKind::Unchecked);
        self.await_status(client_index);
        self.state.disconnect(client_index);
        self.state.model.clients[client_index].response.clone()
    }

    fn serves(&mut self, slot: usize, shard: usize, path: &str) -> bool {
        self.get_from(slot, shard, path).is_some_and(|response| response.status == 200)
    }

    /// Requests a subscription on one shard, and returns the client's index in the model.
    fn request_join_on(&mut self, slot: usize, shard: usize, channel: usize) -> Result<usize, String> {
        let client_index = self.connect_at(slot, shard, true).ok_or("the node is not listening")?;
        self.request_join(client_index, channel, true, true);
        Ok(client_index)
    }

    pub(super) fn subscribe_on(&mut self, slot: usize, shard: usize, channel: usize) -> Result<(), String> {
        let client_index = self.request_join_on(slot, shard, channel)?;
        let status = self.await_status(client_index);
        self.require(status == Some(101), "a subscription was refused")
    }

    /// Pauses one of three nodes until the `survivor` reports that it was evicted.
    fn evict(&mut self, slot: usize, survivor: usize) -> Result<(), String> {
        let until = self.state.now() + TIMEOUT;
        self.pause_for(slot, TIMEOUT);
        loop {
            self.run_for(50 * MILLI);
            self.require(self.state.now() < until, "a paused node was not evicted")?;
            let view = self.get_from(survivor, 0, "/cluster").map(|response| response.body).unwrap_or_default();
            if String::from_utf8_lossy(&view).matches(r#""live":true"#).count() == 2 {
                return Ok(());
            }
        }
    }

    /// Resets all connections between nodes, at both ends.
    fn reset_links(&mut self) {
        for (conn_index, side) in
            (0..self.state.connections.len()).flat_map(|conn_index| [(conn_index, 0), (conn_index, 1)])
        {
            if self.state.connections[conn_index].route.is_some()
                && let Some(socket) = self.state.connections[conn_index].ends[side].socket()
            {
                socket.reset = true;
                self.state.schedule_read(conn_index, side);
            }
        }
    }
}

/// One shard of a new node hangs just before its first epoch opens. The node is not ready until that shard serves.
///
/// # Errors
/// The node is ready earlier, or never.
pub fn a_shard_opens_late(seed: u64) -> Result<(), String> {
    let (mut world, newcomer) = (cluster(seed, 3), 3);
    world.start(newcomer);
    let is_seal = |message: &PeerMessage| observe(message) == Observed::Sealed;
    let has_sealed = world
        .run_until(TIMEOUT, |world| world.state.nodes[newcomer].workers[0].peer_queues[SIBLING].iter().any(is_seal));
    world.require(has_sealed, "a new node did not seal an epoch")?;
    let until = world.state.now() + 300 * MILLI;
    world.hang_until(newcomer, SIBLING, until);
    while !world.serves(newcomer, 0, "/readyz") {
        world.require(world.state.now() < until + TIMEOUT, "a new node did not become ready")?;
        world.run_for(10 * MILLI);
    }
    let serves = world.serves(newcomer, SIBLING, "/channels");
    world.require(serves, "a node is ready before one of its shards serves")
}

/// An evicted node asks for a lease before it learns of its eviction, while a shard that hangs still has a client. That client
/// still counts towards its channel's limit.
///
/// # Errors
/// Another client takes its place.
pub fn an_evicted_node_returns(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed, 3);
    let evicted = seed as usize % 3;
    let survivor = (seed as usize + 1) % 3;
    let channel = probes::create(&mut world, Pattern::PubSub, Some(1), None).ok_or("the channel was not created")?;
    world.subscribe_on(evicted, SIBLING, channel)?;
    let until = world.state.now() + TIMEOUT;
    world.hang_until(evicted, SIBLING, until);
    world.evict(evicted, survivor)?;
    world.pause_for(evicted, 0);
    // The cluster waits for `self_eviction_delay` before it assumes that the clients are closed.
    let until = world.state.now() + world.state.plan.config.self_eviction_delay().as_nanos() as u64 / 2;
    while world.state.now() < until {
        let client_index = world.join(survivor, channel, true, true, true).ok_or("the node is not listening")?;
        let status = world.await_status(client_index);
        world.require(status != Some(101), "a channel with a limit of one client admitted a second")?;
        world.run_for(50 * MILLI);
    }
    Ok(())
}

/// An owner refuses clients of another node after shard 0 has learned that their node has failed. Shard 0 has pending clients with
/// the same serial numbers, on a channel without a limit.
///
/// # Errors
/// One of those is refused.
pub fn a_decision_is_for_a_failed_node(seed: u64) -> Result<(), String> {
    let (mut world, failed, survivor, third) = (cluster(seed, 3), 0, 1, 2);
    let mut create =
        |limit| probes::create(&mut world, Pattern::PubSub, limit, None).ok_or("the channel was not created");
    let unlimited = create(None)?;
    let full = (0..FULL_CHANNELS).map(|_| create(Some(1))).collect::<Result<Vec<_>, _>>()?;
    full.iter().try_for_each(|channel| world.subscribe_on(third, 0, *channel))?;
    let until = world.state.now() + TIMEOUT;
    world.hang_until(survivor, SIBLING, until);
    // These are the first clients of both shards.
    full.iter().try_for_each(|channel| world.request_join_on(failed, 0, *channel).map(drop))?;
    world.run_for(100 * MILLI);
    world.evict(failed, survivor)?;
    let pending = full.iter().map(|_| world.request_join_on(survivor, 0, unlimited)).collect::<Result<Vec<_>, _>>()?;
    world.run_for(MILLI);
    world.hang_until(survivor, SIBLING, 0);
    world.state.wake(survivor, SIBLING);
    let is_refused = pending.into_iter().any(|client_index| world.await_status(client_index) == Some(429));
    world.require(!is_refused, "a channel without a limit refused a client with 429")
}

/// A shard hangs while a sibling announces subscriptions, and then their node is evicted. The sibling drops them without withdrawing
/// each, and the shard can read the eviction before the announcements.
///
/// # Errors
/// The shard later sends a request to those subscribers, instead of reporting that nobody receives it.
pub fn a_shard_reads_announcements_after_an_eviction(seed: u64) -> Result<(), String> {
    let evicted = seed as usize % 3;
    let survivor = (seed as usize + 1) % 3;
    let announcing = SIBLING + 1;
    let mut world = cluster_with(seed, 3, |plan| {
        plan.shards[evicted] = 3;
        plan.config.list_chunk = 1;
    });
    let create = |_| probes::create(&mut world, Pattern::ReqRepl, None, None).ok_or("the channel was not created");
    let channels = (0..ANNOUNCED_CHANNELS).map(create).collect::<Result<Vec<_>, _>>()?;
    let until = world.state.now() + TIMEOUT;
    world.hang_until(evicted, SIBLING, until);
    let pending = channels
        .iter()
        .map(|channel| world.request_join_on(evicted, announcing, *channel))
        .collect::<Result<Vec<_>, _>>()?;
    world.run_for(50 * MILLI);
    world.evict(evicted, survivor)?;
    world.pause_for(evicted, 0);
    for client_index in pending {
        world.await_status(client_index);
        world.state.disconnect(client_index);
    }
    world.hang_until(evicted, SIBLING, 0);
    world.state.wake(evicted, SIBLING);
    world.wait_until_healthy(TIMEOUT)?;
    for channel in channels {
        probes::check_no_recipient_on(&mut world, channel, evicted, SIBLING);
    }
    world.report().map(drop)
}

/// One of two nodes restarts, and takes a new id when it joins. Right after that they are partitioned. The other node remembers
/// the earlier id at that address, and must not conclude that the voter is gone.
///
/// # Errors
/// A node continues without a majority.
pub fn a_new_voter_is_cut_off(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed, 2);
    world.stop(1, false, false);
    world.start(1);
    world.wait_until_healthy(TIMEOUT)?;
    let until = world.state.now() + TIMEOUT;
    let has_learner = |body: &[u8]| String::from_utf8_lossy(body).contains("learner");
    while world
        .request_node(0, "GET", "/cluster", RequestKind::Unchecked)
        .is_none_or(|response| has_learner(&response.body))
    {
        world.require(world.state.now() < until, "a restarted node did not become a voter")?;
        world.run_for(10 * MILLI);
    }
    world.run_for(100 * MILLI);
    world.state.network.partition(&Partition::Isolate(0));
    world.reset_links();
    world.run_for(4 * SECOND);
    let is_ready = (0..2).any(|slot| world.serves(slot, 0, "/readyz"));
    world.require(!is_ready, "one of two voters is ready without a majority")
}

/// A backend publishes on a shard whose first subscriber is still waiting for the other shards to learn of it.
///
/// # Errors
/// The subscriber misses a later message.
pub fn a_backend_publishes_during_a_subscription(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed, 3);
    let node = seed as usize % 3;
    let other = (seed as usize + 1) % 3;
    let channel = probes::create(&mut world, Pattern::PubSub, None, None).ok_or("the channel was not created")?;
    let until = world.state.now() + 200 * MILLI;
    world.hang_until(other, 0, until);
    let subscriber = world.request_join_on(node, SIBLING, channel)?;
    world.run_for(50 * MILLI);
    let backend = world.connect_at(node, SIBLING, true).ok_or("the node is not listening")?;
    let known = &world.state.model.channels[channel];
    let path = format!("/channels/{}/messages?token={}", known.id, known.token);
    world.request(backend, "POST", &path, "to nobody", RequestKind::Unchecked);
    let statuses = [backend, subscriber].map(|client_index| world.await_status(client_index));
    world.require(statuses == [Some(200), Some(101)], "the publish or the subscription was refused")?;
    let publisher = world.request_join_on(other, 0, channel)?;
    world.await_status(publisher);
    let message = world.state.send_message(publisher).ok_or("the publisher is not subscribed")?;
    let has_arrived = world.run_until(TIMEOUT, |world| world.state.model.messages[message].deliveries.len() == 2);
    world.require(has_arrived, "a confirmed subscriber missed a message")
}

/// A publisher's shard hangs while a client subscribes on another node. The publisher sends as soon as that is confirmed.
///
/// # Errors
/// The subscriber misses the message.
pub fn a_publisher_hangs_during_a_subscription(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed, 3);
    let node = seed as usize % 3;
    let other = (seed as usize + 1) % 3;
    let channel = probes::create(&mut world, Pattern::PubSub, None, None).ok_or("the channel was not created")?;
    let publisher = world.request_join_on(other, SIBLING, channel)?;
    world.await_status(publisher);
    let until = world.state.now() + 200 * MILLI;
    world.hang_until(other, SIBLING, until);
    world.subscribe_on(node, 0, channel)?;
    let message = world.state.send_message(publisher).ok_or("the publisher is not subscribed")?;
    let has_arrived = world.run_until(TIMEOUT, |world| world.state.model.messages[message].deliveries.len() == 2);
    world.require(has_arrived, "a confirmed subscriber missed a message")
}

/// One of three nodes crashes, and an operator asks whether another may stop before the first has been evicted.
///
/// # Errors
/// The crashed node counts towards the majority.
pub fn an_operator_asks_right_after_a_crash(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed, 3);
    let crashed = seed as usize % 3;
    let queried = (seed as usize + 1) % 3;
    let until = world.state.now() + TIMEOUT;
    while !world.serves(queried, SIBLING, "/cluster/can-stop") {
        world.require(world.state.now() < until, "can-stop never succeeded in a healthy cluster")?;
        world.run_for(10 * MILLI);
    }
    world.stop(crashed, false, false);
    world.run_for(100 * MILLI);
    let status = world.get_from(queried, SIBLING, "/cluster/can-stop").map(|response| response.status);
    world.require(status == Some(409), "can-stop allowed a second of three nodes to stop")
}
