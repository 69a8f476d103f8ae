//! Scenarios in which nodes pause, stop and crash. None of them may lose a message.

use super::workload::Workload;
use crate::sim::cluster::plan::pick;
use crate::sim::{MILLI, Partition, SECOND};

const CHANNELS: usize = 40;
const MESSAGES: usize = 4;
const MESSAGE_BYTES: usize = 900;
/// Bytes per second. Copying a node's share of the histories takes from a few tenths of a second to a second.
const BANDWIDTHS: [u64; 2] = [60_000, 200_000];

/// Fills the histories, then slows the links down.
fn fill(load: &mut Workload) -> Result<(), String> {
    for channel in load.create(CHANNELS, 1_000)? {
        (0..MESSAGES).try_for_each(|_| load.publish(channel, MESSAGE_BYTES))?;
    }
    load.world.state.bandwidth = Some(pick(&mut load.world.state.random, &BANDWIDTHS));
    let phase = load.world.state.random.below(2 * SECOND);
    load.run_for(phase);
    Ok(())
}

fn crash(load: &mut Workload, slot: usize) {
    let is_silent = load.world.state.random.coin();
    load.world.record_fault(&[slot]);
    load.world.stop(slot, is_silent, is_silent);
}

/// Pauses a node, one of its shards or its network. Invariant: no other node is evicted, and no message is lost.
pub(super) fn pause(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    let slot = if load.world.state.random.below(3) > 0 { load.leader()? } else { load.any_node() };
    let state = &mut load.world.state;
    // Half of the pauses are near the length of a lease and of an election timeout.
    let span =
        if state.random.coin() { state.random.below(10 * SECOND) } else { SECOND + state.random.below(2 * SECOND) };
    let shard = state.random.below(state.nodes[slot].workers.len() as u64) as usize;
    let until = state.now() + span;
    let kind = pick(&mut state.random, &["process", "process", "shard", "network"]);
    load.world.record_fault(&[slot]);
    match kind {
        "process" => load.world.pause_for(slot, span),
        "shard" => load.world.hang_until(slot, shard, until),
        _ => load.world.state.network.partition(&Partition::Isolate(slot)),
    }
    load.run_for(span);
    load.world.state.network.heal();
    load.world.state.resume_stalled_connections();
    load.run_for(4 * SECOND);
    load.wait_until_ready()?;
    let nodes = &load.world.state.nodes;
    // Permitted by docs/spec/cluster.md#when-a-node-fails: the silent node itself can be evicted.
    if let Some(other) = (0..nodes.len()).find(|other| *other != slot && nodes[*other].evictions > 0) {
        return Err(format!("node {other} is evicted after the {kind} of node {slot} paused for {} ms", span / MILLI));
    }
    load.verify()
}

/// Cuts all nodes off from each other while clients publish. Invariant: no message is lost.
pub(super) fn outage(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    let max = pick(&mut load.world.state.random, &[10 * SECOND, 30 * SECOND, 120 * SECOND]);
    let span = 5 * SECOND + load.world.state.random.below(max - 5 * SECOND);
    load.world.start_outage(span);
    load.run_for(span + 4 * SECOND);
    load.wait_until_ready()?;
    load.verify()
}

pub(super) fn scale_down(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    let first = load.any_node();
    load.terminate(first);
    let max = pick(&mut load.world.state.random, &[1, 50 * MILLI, SECOND]);
    let interval = load.world.state.random.below(max);
    load.run_for(interval);
    let second = load.any_node();
    load.terminate(second);
    load.wait_for_exit(first)?;
    load.wait_for_exit(second)?;
    load.verify()
}

pub(super) fn rolling_restart(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    for slot in load.serving() {
        load.terminate(slot);
        load.wait_for_exit(slot)?;
        load.world.start(slot);
        load.wait("the restarted node", |load| load.is_ready(slot))?;
    }
    load.verify()
}

pub(super) fn crash_during_stop(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    let stopping = load.any_node();
    load.terminate(stopping);
    if load.world.state.random.coin() {
        load.wait_for_exit(stopping)?;
    } else {
        let span = load.world.state.random.below(SECOND);
        load.run_for(span);
    }
    let other = load.any_node();
    crash(load, other);
    load.wait_for_exit(stopping)?;
    load.verify()
}

pub(super) fn crash_after_ready(load: &mut Workload) -> Result<usize, String> {
    fill(load)?;
    let (leader, first) = (load.leader()?, load.any_node());
    let survivors: Vec<usize> = load.serving().into_iter().filter(|slot| *slot != first).collect();
    crash(load, first);
    if load.world.state.random.coin() {
        load.wait("histories with a single copy", |load| load.metric("wrs_histories_single_copy") > 0)?;
    }
    load.world.start(first);
    let mut unready = None;
    load.wait("the restarted node", |load| {
        // Permitted by docs/spec/cluster.md#when-the-network-fails: without a leader, no node is ready.
        unready = unready.or_else(|| survivors.iter().copied().find(|slot| first != leader && !load.is_ready(*slot)));
        load.is_ready(first)
    })?;
    if let Some(slot) = unready {
        return Err(format!("node {slot} is not ready while node {first} returns"));
    }
    let second = pick(&mut load.world.state.random, &survivors);
    crash(load, second);
    let verified = load.verify()?;
    load.wait("two copies of every history", |load| load.metric("wrs_histories_single_copy") == 0)?;
    Ok(verified)
}
