//! A node gets `SIGTERM`. Invariant: the other nodes complete their requests.

use serde_json::json;

use super::{NODES, Stage};
use crate::sim::{MILLI, SECOND};

/// The time between two creations on a node, which is shorter than a round trip.
const CREATION_INTERVAL: u64 = 4 * MILLI;
const PUBLISH_INTERVAL: u64 = 50 * MILLI;
/// A sync that outlasts the two round trips in which a new leader commits its first entry and gets changes.
const SLOW_SYNC: u64 = 30 * MILLI;
/// The drain's timeout, and the eviction of a silent follower. A stall alone takes 9 seconds.
const RECOVERY_MAX: u64 = 8 * SECOND;

/// The leader is among the nodes, so some creations meet its successor before that has applied the log.
pub(super) fn each_node_stops_during_creations(stage: &mut Stage) -> Result<(), String> {
    // If this node becomes the leader, the others commit its first entry before it has written that itself.
    let slow = stage.victim;
    for (slot, node) in stage.world().state.nodes.iter_mut().enumerate() {
        if let Some(directory) = &mut node.directory {
            directory.sync_min = if slot == slow { SLOW_SYNC } else { 0 };
            directory.sync_max = directory.sync_min;
        }
    }

    for victim in 0..NODES {
        stage.world().drain(victim);
        let mut pending = Vec::new();
        while stage.world().state.is_up(victim) {
            for slot in (0..NODES).filter(|slot| *slot != victim) {
                let line = format!("PUT {}", stage.new_name());
                pending.push(stage.send((slot, 0), &line, "{}"));
            }
            stage.driver.step(CREATION_INTERVAL)?;
        }
        for connection in pending {
            let reply = stage.reply(connection)?;
            ensure!(reply.status == 201, "while node {victim} stopped, a creation got {reply:?}");
        }
        stage.heal()?;
        // A node without a data directory must become a voter again.
        stage.driver.step(5 * SECOND)?;
    }
    Ok(())
}

/// The stalled shard keeps the process from exiting, and the load keeps waking the other one.
pub(super) fn a_drain_ends_during_a_stall(stage: &mut Stage) -> Result<(), String> {
    // A silent leader can take as long to evict as a stalled node, which would hide the difference.
    if stage.request("GET /cluster", "")?["data"]["role"] == "follower" {
        stage.victim = stage.survivor.0;
        stage.survivor = ((stage.victim + 1) % NODES, 0);
    } else {
        stage.victim = (stage.survivor.0 + 1) % NODES;
    }
    let mut rooms = stage.create(&json!({"pattern": "pub-sub", "history": true}))?;
    rooms.extend(stage.create(&json!({"pattern": "pub-sub", "durable": true}))?);
    stage.publish(stage.survivor, &rooms)?;
    let (victim, start) = (stage.victim, stage.now());
    stage.world().hang_until(victim, 1, start + 3 * RECOVERY_MAX);
    stage.world().drain(victim);

    for room in rooms.iter().cycle().take((RECOVERY_MAX / PUBLISH_INTERVAL) as usize) {
        stage.send(stage.survivor, &format!("POST {room}/messages"), "load");
        stage.driver.step(PUBLISH_INTERVAL)?;
    }
    stage.publish(stage.survivor, &rooms)?;
    let waited = stage.now() - start - RECOVERY_MAX;
    ensure!(waited < SECOND / 2, "the last publishes waited for {} ms", waited / MILLI);
    for room in &rooms {
        let messages = stage.request(&format!("GET {room}/messages?since=all"), "")?;
        ensure!(messages["data"][0]["data"] == "message", "{room} has lost its first message: {messages}");
    }
    Ok(())
}
