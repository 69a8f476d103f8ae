//! Checks which faults lead to an eviction, and when, with the default timeouts.
//!
//! Each run has one fault, and subscribers on every node. `state` checks in all runs that no eviction precedes the end of a lease.

use wrs_core::config::Config;
use wrs_core::unstable::pattern::Pattern;

use super::model::{EndReason, RequestKind};
use super::plan::pick;
use super::world::World;
use super::{probes, races};
use crate::sim::{MILLI, Partition, SECOND};

/// The longest pause that a node must survive.
const BLIP_MAX: u64 = 1_500 * MILLI;
/// The time within which a silent node must be evicted.
const SILENCE_MAX: u64 = 5 * SECOND;
/// The leader's timer, clock drift and the round trips that commit an eviction.
const COMMIT_TIME: u64 = 250 * MILLI;
/// How long a new leader waits for the nodes that it has not heard from.
const GRACE: u64 = 300 * MILLI;
/// How long a recheck waits for the clients of an evicted node to be closed.
const RECHECK_TIMEOUT: u64 = 10 * SECOND;
/// The timeout of the channel that must outlast an outage. It is longer than the cluster takes to recover.
const CHANNEL_TIMEOUT_MS: u64 = 15_000;

/// A cluster just before its fault.
struct Run {
    world: World,
    victim: usize,
    is_leader: bool,
    subscribers: Vec<usize>,
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let mut run = Run::new(seed)?;
    match seed % 8 {
        0 | 1 => run.survive(World::drop_link),
        2 | 3 => run.survive(|world, slot| {
            let span = blip_span(world);
            world.pause_network(slot, span);
        }),
        4 => run.survive(|world, slot| {
            let span = blip_span(world);
            world.pause_for(slot, span);
        }),
        5 => run.go_silent(),
        6 => run.kill(),
        _ => run.outage(),
    }
}

fn blip_span(world: &mut World) -> u64 {
    let random = &mut world.state.random;
    if random.coin() { BLIP_MAX } else { BLIP_MAX - random.below(BLIP_MAX) }
}

impl Run {
    fn new(seed: u64) -> Result<Run, String> {
        let nodes = [3, 3, 5][seed as usize % 3];
        let mut world = races::cluster_with(seed, nodes, |plan| {
            let defaults = Config::default();
            plan.config.heartbeat = defaults.heartbeat;
            plan.config.election_timeout_min = defaults.election_timeout_min;
            plan.config.election_timeout_max = defaults.election_timeout_max;
            plan.drift_ppm =
                (0..plan.slots as u64).map(|slot| [-10_000, 0, 10_000][(seed / 3 + slot) as usize % 3]).collect();
        });
        // New nodes become voters one by one.
        world.run_for(5 * SECOND);
        let channel = probes::create(&mut world, Pattern::PubSub, None, None).ok_or("the channel was not created")?;
        // Shard 0 has frequent timers, and the departure of its clients would wake its sibling.
        let first_shard = usize::from(seed % 16 == 7);
        for slot in 0..nodes {
            (first_shard..2).try_for_each(|shard| world.subscribe_on(slot, shard, channel))?;
        }
        let leads = |slot: &usize| {
            world
                .get_from(*slot, 0, "/cluster")
                .is_some_and(|response| response.text("role").as_deref() == Some("leader"))
        };
        let leader = (0..nodes).find(leads).ok_or("there is no leader")?;
        let random = &mut world.state.random;
        let victim =
            if random.coin() { leader } else { (leader + 1 + random.below(nodes as u64 - 1) as usize) % nodes };
        let phase = random.below(2 * SECOND);
        world.run_for(phase);
        let subscribers = world.state.model.channels[channel].clients.clone();
        Ok(Run { world, victim, is_leader: victim == leader, subscribers })
    }

    /// Invariant: the fault closes no client, and a message that is published meanwhile reaches all of them.
    fn survive(&mut self, fault: impl FnOnce(&mut World, usize)) -> Result<(), String> {
        let Run { world, subscribers, .. } = self;
        fault(world, self.victim);
        let sender = pick(&mut world.state.random, subscribers);
        let message = world.state.send_message(sender).ok_or("the publisher is not subscribed")?;
        world.run_for(12 * SECOND);
        let model = &world.state.model;
        world.require(
            subscribers.iter().all(|client| model.clients[*client].is_subscribed()),
            "a blip closed a client",
        )?;
        world.require(model.evicted_at.is_empty(), "a blip caused an eviction")?;
        world.require(model.messages[message].deliveries.len() == subscribers.len(), "a blip lost a message")
    }

    /// Invariant: a node that is frozen, cut off or without power is evicted within five seconds.
    fn go_silent(&mut self) -> Result<(), String> {
        self.expect_eviction(SILENCE_MAX, |world, slot| match world.state.random.below(4) {
            0 => world.pause_for(slot, 60 * SECOND),
            1 => world.stop(slot, true, true),
            2 => world.state.network.partition(&Partition::Mute(slot)),
            _ => world.state.network.partition(&Partition::Isolate(slot)),
        })
    }

    /// Invariant: the eviction of a killed node waits only for its lease, or for an election.
    fn kill(&mut self) -> Result<(), String> {
        let plan = &self.world.state.plan;
        let election = plan.config.election_timeout_max.as_nanos() as u64 + GRACE;
        let limit = if self.is_leader { election } else { plan.eviction_delay_after_kill() };
        self.expect_eviction(limit + COMMIT_TIME, |world, slot| world.stop(slot, false, false))
    }

    /// Invariant: the victim, and no other node, is evicted within `limit`. Each split vote adds an election timeout.
    fn expect_eviction(&mut self, limit: u64, fault: impl FnOnce(&mut World, usize)) -> Result<(), String> {
        let world = &mut self.world;
        let survivor = usize::from(self.victim == 0);
        let term = world.view(survivor).ok_or("no view of the cluster")?.term;
        let session = world.state.nodes[self.victim].session.ok_or("the node has no session")?;
        let start = world.state.now();
        world.record_fault(&[self.victim]);
        fault(world, self.victim);
        world.run_for(20 * SECOND);
        world.report()?;
        // Permitted by docs/spec/cluster.md#when-a-node-fails: each tied vote adds an election timeout.
        let elections = world.view(survivor).ok_or("no view of the cluster")?.term - term;
        let limit =
            limit + elections.saturating_sub(1) * world.state.plan.config.election_timeout_max.as_nanos() as u64;
        let evicted = &world.state.model.evicted_at;
        let took = evicted.get(&session).map(|at| (at - start) / MILLI);
        let failure = format!("the eviction took {took:?} ms, and may take {}", limit / MILLI);
        world.require(took.is_some_and(|ms| ms <= limit / MILLI), &failure)?;
        world.require(evicted.len() == 1, "a healthy node was evicted")?;
        // The cluster waits until the victim must have closed its clients, and the late eviction of a silent node adds nothing.
        let model = &world.state.model;
        let closed_at = model.closed_at.get(&session).copied().unwrap_or(u64::MAX);
        let earliest =
            model.lease_ends[&session] + world.state.plan.config.self_eviction_delay().as_nanos() as u64 * 102 / 100;
        let latest = if self.is_leader { start + 20 * SECOND } else { start + RECHECK_TIMEOUT };
        world.require((earliest..latest).contains(&closed_at), "the wait for an evicted node's clients is wrong")
    }

    /// Invariant: nodes that cannot reach each other close their clients in the time that a leader would wait for that. A
    /// channel does not expire because its clients could not connect, and no node is evicted afterwards.
    fn outage(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        // The timers of the subscriptions would wake idle shards.
        world.run_for(10 * SECOND);
        let timed = probes::create(world, Pattern::PubSub, None, Some(CHANNEL_TIMEOUT_MS))
            .ok_or("the channel was not created")?;
        let polled = probes::create(world, Pattern::PushPull, None, None).ok_or("the channel was not created")?;
        let polled = &world.state.model.channels[polled];
        let path = format!("/channels/{}/messages?wait=30s&token={}", polled.id, polled.token);
        let poller = world.connect(self.victim, true).ok_or("the node refuses connections")?;
        world.request(poller, "GET", &path, "", RequestKind::Unchecked);
        world.run_for(SECOND);
        world.require(world.state.model.clients[poller].response.is_none(), "the poll does not wait")?;
        world.start_outage(40 * SECOND);
        let config = &world.state.plan.config;
        let limit = (config.election_timeout_min + config.self_eviction_delay() * 11 / 10).as_nanos() as u64;
        world.run_for(limit);
        let end = |client: &usize| world.state.model.clients[*client].ended.map(|(_, reason)| reason);
        let are_closed = self.subscribers.iter().all(|client| end(client) == Some(EndReason::Closed(1012)));
        world.require(are_closed, "a node without a lease kept a client")?;
        let status = world.state.model.clients[poller].response.as_ref().map(|response| response.status);
        world.require(status == Some(503), "a node without a lease kept a poll waiting")?;
        world.run_for(40 * SECOND - limit);
        world.wait_until_healthy(world.convergence_timeout())?;
        world.run_for(SECOND);
        let has_expired = world.state.model.channels[timed].expired_at.is_some();
        world.require(world.state.model.evicted_at.is_empty(), "a node was evicted after an outage")?;
        world.require(!has_expired, "a channel expired because of an outage")
    }
}
