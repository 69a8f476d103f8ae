//! The phases of a run: what happens in each, when it ends, and what is measured.

use std::collections::BTreeMap;

use super::time::{MILLISECOND, Nanos, SECOND};
use super::world::{PATIENCE, World};
use super::{Deliveries, Phase, Plan, Usage};

/// The least time for which the backend publishes in a phase.
const POSTING_TIME: Nanos = 3 * SECOND;
/// A phase ends when no shard has been busy, and no message late, for this long.
const CALM_TIME: Nanos = SECOND;
/// A message is late if it takes longer than this.
const LATE: Nanos = 50 * MILLISECOND;
/// A confirmed message is lost if it has not arrived this long after all users were back and the POSTs have ended.
const DELIVERY_TIMEOUT: Nanos = 30 * SECOND;
/// The longest time from a follower's crash to its eviction with the default timeouts, by `docs/design/cluster.md`.
const EVICTION_TIME_MAX: Nanos = 1_750 * MILLISECOND;
/// How many users per second send their last token before all tokens expire.
const REFRESH_RATE: u64 = 20_000;
/// The time from the last of those to the expiry.
const LAST_TOKEN_LIFETIME: Nanos = 5 * SECOND;
/// The default `timeout` of a named channel.
const CHANNEL_TIMEOUT: Nanos = 600 * SECOND;

/// The results of a phase. All times are virtual.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// What was measured.
    pub phase: Phase,
    /// Whether the phase has run to its end.
    pub is_complete: bool,
    /// How long it took.
    pub duration: Nanos,
    /// The work of all shards.
    pub usage: Usage,
    /// The CPU time of shard 0 on each node.
    pub first_shard_cpu: Vec<Nanos>,
    /// The CPU time of the busiest shard.
    pub busiest_shard_cpu: Nanos,
    /// What became of the POSTs.
    pub deliveries: Deliveries,
    /// In a kill, the time that the leader had to wait before it could evict the node. Otherwise 0.
    pub eviction_time: Nanos,
    /// How much the memory of all nodes has grown since before the first phase, in bytes and including charges.
    pub memory: u64,
    /// How often the users have seen each refusal, close code or gap, and the nodes have logged each warning.
    pub incidents: BTreeMap<String, u64>,
}

/// Runs a plan. Passes a line of progress to `progress` every few seconds, and the results of each phase to `record`.
///
/// # Errors
/// Fails if the plan is invalid, a limit is reached, or a phase does not end. The phase that fails is recorded too.
pub fn run(plan: &Plan, progress: &mut dyn FnMut(&str), record: &mut dyn FnMut(Measurement)) -> Result<(), String> {
    plan.check()?;
    let mut world = World::new(plan, progress);
    (0..plan.nodes).try_for_each(|node| start_node(&mut world, node))?;
    world.wait_until("all nodes are ready", PATIENCE, |world| world.clients.are_all_nodes_ready())?;
    let empty_memory = world.memory()?;
    for &phase in &plan.phases {
        world.set_label(phase.to_string());
        let node = prepare(&mut world, phase).map_err(|error| format!("before {phase}: {error}"))?;
        // The preparation is not measured, but its incidents are reported.
        world.take_usage();
        let start = world.now();
        let outcome = perform(&mut world, phase, node);
        record(measure(&mut world, phase, start, outcome.clone().ok(), empty_memory)?);
        outcome.map_err(|error| format!("{phase}: {error}"))?;
    }
    Ok(())
}

/// Does what precedes a phase, and returns the node that it concerns.
fn prepare(world: &mut World, phase: Phase) -> Result<usize, String> {
    let is_wanted = |node: &usize| world.servers.is_running(*node) != (phase == Phase::Start);
    let first = (0..world.plan.nodes).find(is_wanted).ok_or("no node is suitable")?;
    match phase {
        Phase::Kill | Phase::Stop => {
            let node = fullest_follower(world)?;
            wait_for_copies(world, node)?;
            return Ok(node);
        }
        Phase::ExpireTokens => {
            let (now, period) = (world.now(), world.plan.users as u64 * SECOND / REFRESH_RATE);
            let expiry = (now + period + LAST_TOKEN_LIFETIME).next_multiple_of(SECOND);
            world.clients.users().refresh(now, period, expiry);
            world.run_for(expiry - SECOND - now)?;
        }
        Phase::Login | Phase::Posts | Phase::Start | Phase::ExpireChannels => {}
    }
    Ok(first)
}

/// Runs a phase, and returns its eviction time.
fn perform(world: &mut World, phase: Phase, node: usize) -> Result<Nanos, String> {
    let (start, mut eviction_time) = (world.now(), 0);
    if matches!(phase, Phase::Posts | Phase::Kill | Phase::Start | Phase::Stop) {
        world.clients.start_posts(start);
    }
    match phase {
        Phase::Login => {
            let (users, period) = (world.plan.users, world.plan.users as u64 * SECOND / world.plan.login_rate);
            world.clients.users().log_in(start, period);
            world
                .wait_until("all have logged in", period + PATIENCE, |world| world.clients.users().online() == users)?;
            wait_until_calm(world)?;
        }
        Phase::Posts => finish_posts(world, start)?,
        Phase::Kill => {
            eviction_time = kill(world, node)?;
            finish_posts(world, start)?;
        }
        Phase::Start => {
            start_node(world, node)?;
            world.wait_until("the node is ready", PATIENCE, |world| world.clients.are_all_nodes_ready())?;
            wait_for_copies(world, node)?;
            finish_posts(world, start)?;
        }
        Phase::Stop => {
            world.clients.remove_node(node);
            world.servers.stop(start, node);
            world.wait_until("the node has exited", PATIENCE, |world| !world.servers.is_running(node))?;
            finish_posts(world, start)?;
        }
        Phase::ExpireTokens => {
            world.wait_until("all have left", PATIENCE, |world| world.clients.users().endpoints().next().is_none())?;
            wait_until_calm(world)?;
        }
        Phase::ExpireChannels => {
            world.run_for(CHANNEL_TIMEOUT)?;
            poll(world, "no channel is left", CHANNEL_TIMEOUT, |world| Ok(world.gauge(node, "wrs_channels")? == 0))?;
            wait_until_calm(world)?;
        }
    }
    Ok(eviction_time)
}

fn start_node(world: &mut World, node: usize) -> Result<(), String> {
    world.servers.start(world.now(), node)?;
    world.clients.add_node(world.now(), node);
    Ok(())
}

/// Waits until all histories have their copies, as a rolling restart does between two nodes.
fn wait_for_copies(world: &mut World, node: usize) -> Result<(), String> {
    poll(world, "the node can stop", PATIENCE, |world| Ok(world.get(node, "/cluster/can-stop")?.0 == 200))
}

/// The follower with the most users. The loss of a leader would add an election, whose time is random.
fn fullest_follower(world: &mut World) -> Result<usize, String> {
    let mut users = vec![0; world.plan.nodes];
    world.clients.users().endpoints().for_each(|endpoint| users[world.servers.node_of(endpoint)] += 1);
    let mut followers = Vec::new();
    for node in 0..world.plan.nodes {
        if world.servers.is_running(node) && world.gauge(node, "wrs_is_leader")? == 0 {
            followers.push(node);
        }
    }
    followers.into_iter().max_by_key(|node| users[*node]).ok_or_else(|| "no follower is running".to_owned())
}

/// Kills a node, and runs until another one has applied its eviction. Returns the part of that time which the timeouts explain.
fn kill(world: &mut World, node: usize) -> Result<Nanos, String> {
    let (start, live) = (world.now(), world.servers.live_nodes());
    world.clients.remove_node(node);
    world.servers.kill(start, node);
    let mut evicted_at = None;
    while world.now() < start + PATIENCE {
        world.tick(|now, servers| evicted_at = evicted_at.or_else(|| (servers.live_nodes() < live).then_some(now)))?;
        if let Some(at) = evicted_at {
            // A later eviction is due to the load, which must not be subtracted from the delay.
            return Ok(EVICTION_TIME_MAX.min(at - start));
        }
    }
    Err("the node was not evicted".to_owned())
}

/// Continues the POSTs until all users are back and their messages arrive in time. Then waits for the remaining ones.
fn finish_posts(world: &mut World, start: Nanos) -> Result<(), String> {
    let users = world.plan.users;
    world.wait_until("all users are back", PATIENCE, |world| world.clients.users().online() == users)?;
    let mut late_at = world.now();
    // A lost message or a lasting overload prevents this, and shows in the results.
    world.run_until(DELIVERY_TIMEOUT, |world| {
        let now = world.now();
        if !world.clients.ledger().is_settled_before(now - LATE) {
            late_at = now;
        }
        now >= start + POSTING_TIME && world.calm_for().min(now - late_at) >= CALM_TIME
    })?;
    world.clients.stop_posts();
    let now = world.now();
    world.run_until(DELIVERY_TIMEOUT, |world| world.clients.ledger().is_settled_before(now)).map(drop)
}

fn wait_until_calm(world: &mut World) -> Result<(), String> {
    world.run_for(CALM_TIME)?;
    world.wait_until("no shard is busy", PATIENCE, |world| world.calm_for() >= CALM_TIME)
}

/// Checks a condition every second until it holds.
fn poll(
    world: &mut World,
    what: &str,
    limit: Nanos,
    is_met: impl Fn(&mut World) -> Result<bool, String>,
) -> Result<(), String> {
    let end = world.now() + limit;
    while !is_met(world)? {
        if world.now() >= end {
            return Err(format!("waited {} s in vain until {what}", limit / SECOND));
        }
        world.run_for(SECOND)?;
    }
    Ok(())
}

/// Ends a phase. It has an `eviction_time` if it is complete.
fn measure(
    world: &mut World,
    phase: Phase,
    start: Nanos,
    eviction_time: Option<Nanos>,
    empty_memory: u64,
) -> Result<Measurement, String> {
    let (shards, mut usage) = (world.take_usage(), Usage::default());
    shards.iter().for_each(|shard| usage.add(shard));
    let charged_memory = world.clients.users().online() as u64 * world.plan.charges.connection_memory();
    let mut incidents = world.clients.users().take_incidents();
    incidents.extend(world.servers.take_warnings().into_iter().map(|(name, count)| (format!("log {name}"), count)));
    Ok(Measurement {
        phase,
        is_complete: eviction_time.is_some(),
        duration: world.now() - start,
        usage,
        first_shard_cpu: shards.iter().step_by(world.plan.shards).map(|shard| shard.cpu).collect(),
        busiest_shard_cpu: shards.iter().map(|shard| shard.cpu).max().unwrap_or(0),
        deliveries: world.clients.ledger().end_phase(),
        eviction_time: eviction_time.unwrap_or(0),
        memory: world.memory()?.saturating_sub(empty_memory) + charged_memory,
        incidents,
    })
}
