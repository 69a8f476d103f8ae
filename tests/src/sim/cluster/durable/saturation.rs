//! Three nodes whose publishers offer more than the links carry, behind buffers that hold many seconds of traffic.

use std::collections::BTreeSet;

use serde_json::json;
use wrs_core::config::Config;

use super::connection::Connection;
use super::context::{Channel, Context};
use super::driver::Driver;
use super::plan;
use crate::sim::cluster::world::World;
use crate::sim::{MILLI, Random, SECOND};

const NODES: usize = 3;
/// The bandwidth of each direction of each link. Sending one message takes longer than an election timeout.
const BYTES_PER_SECOND: u64 = 400_000;
const MESSAGE_BYTES: usize = 1_000_000;
/// Linux's default limit for a socket's send buffer.
const BUFFER_BYTES: usize = 4 << 20;
const PUBLISHERS_PER_NODE: usize = 2;
const TICK: u64 = 100 * MILLI;
const TICKS: u64 = 200;

/// What happened while the links were saturated.
#[derive(Clone, Copy, Default, Debug)]
pub struct Saturation {
    /// The messages that were confirmed.
    pub receipts: u64,
    /// How often `/readyz` failed.
    pub unready: u64,
    /// How often a node was evicted.
    pub evictions: u64,
    /// How many leaderships the storage had.
    pub leaderships: usize,
}

pub(super) fn world(seed: u64) -> World {
    let root = Random::new(seed);
    let mut plan = plan(seed, &root);
    plan.nodes = NODES;
    plan.slots = NODES;
    plan.shards = vec![2; NODES];
    plan.drift_ppm = vec![0; NODES];
    let Config { cluster_secret, bind, startup_delay_max, .. } = plan.config;
    plan.config = Config { cluster_secret, bind, startup_delay_max, ..Config::default() };
    plan.link_window = BUFFER_BYTES;
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    world
}

/// Saturates the links between the nodes.
///
/// # Errors
/// The channel cannot be created, or does not accept a message after the load.
pub fn saturate(seed: u64, is_durable: bool) -> Result<Saturation, String> {
    let mut driver = Driver::new(Context::new(world(seed)));
    let settings = json!({"pattern": "pub-sub", "durable": is_durable, "history": {"bytes": "8MiB"}});
    let channel = Channel::from_response(&driver.request(None, "POST /channels", &settings.to_string())?);
    let publish = format!("POST {}", channel.path("/messages"));
    driver.request(None, &publish, "first")?;
    driver.cx.world.state.bandwidth = Some(BYTES_PER_SECOND);

    let message = "x".repeat(MESSAGE_BYTES);
    let publishers = (0..NODES * PUBLISHERS_PER_NODE).map(|number| (number, &*publish, &*message));
    let checks = (0..NODES).map(|number| (number, "GET /readyz", ""));
    let mut clients: Vec<_> = publishers.chain(checks).map(|client| (client, None::<Connection>)).collect();
    let mut seen = Saturation::default();
    let mut leaderships = BTreeSet::new();
    for _ in 0..TICKS {
        let world = &mut driver.cx.world;
        for ((number, line, body), pending) in &mut clients {
            let target = (*number % NODES, *number / NODES);
            let connection = pending.get_or_insert_with(|| Connection::request(world, target, line, "", body));
            let Some(reply) = connection.reply(world) else { continue };
            match body.is_empty() {
                true => seen.unready += u64::from(reply.status != 200),
                // Permitted by docs/spec/cluster.md#when-a-link-is-saturated: publishers get 503 and 504.
                false => seen.receipts += u64::from(reply.status == 200),
            }
            *pending = None;
        }
        leaderships.extend(world.state.storage.iter().filter_map(|thread| thread.status().leadership));
        driver.step(TICK)?;
    }
    seen.evictions = driver.cx.world.state.nodes.iter().map(|node| node.evictions).sum();
    seen.leaderships = leaderships.len();
    driver.cx.world.state.bandwidth = None;
    driver.run_for(SECOND)?;
    driver.request(None, &publish, "last")?;
    Ok(seen)
}
