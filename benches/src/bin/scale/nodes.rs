//! Cells for POSTs to a cluster: how evenly its shards share them, and whether they wait for a dead node.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use wrs_benches::backend;
use wrs_benches::load::driver::{self, Limits};
use wrs_benches::report::summary;

use crate::clients::{self, Script};
use crate::relay::{PUB_SUB, Relay, messages};
use crate::run::{Run, print_row};

const NODES: usize = 3;
const SHARDS: usize = 16;
const BACKENDS: usize = 256;
/// With this many channels, the dead node almost certainly owns one.
const PROBED_CHANNELS: usize = 16;
/// Long enough for the other nodes to see their links close, and far shorter than an eviction.
const KILL_DELAY: Duration = Duration::from_millis(50);

pub fn run(run: &Run) -> io::Result<()> {
    if run.wants("balance") {
        let relay = Relay::start(run, run.server(), NODES, SHARDS)?;
        let mut posts = relay.posts(BACKENDS)?;
        let samples = run.repeat(|| posts.sample(run.duration()))?;
        let (shares, micros): (Vec<f64>, Vec<f64>) =
            samples.iter().map(|sample| (sample.busiest_share * 100.0, sample.cpu_micros)).unzip();
        let [share, micros] =
            [shares, micros].map(|values| summary(&values, |value| format!("{value:.1}")).unwrap_or_default());
        let name = "Busiest shard's share of CPU for POSTs, 3 nodes × 16 shards";
        print_row(name, &format!("{share} %"), "≤ 10 %", &format!("{micros} µs per POST"))?;
    }
    if run.wants("dead-node") {
        let millis = (0..NODES).map(|node| post_beside_dead_node(run, node)).collect::<io::Result<Vec<_>>>()?;
        let longest = millis.iter().copied().fold(0.0, f64::max);
        let name = "Longest POST while another node is dead";
        print_row(name, &format!("{longest:.1} ms"), "no wait", &format!("{millis:.1?} ms by killed node"))?;
    }
    Ok(())
}

/// Kills a node and posts to channels that have a subscriber on every node. Returns the longest response time in milliseconds.
fn post_beside_dead_node(run: &Run, dead: usize) -> io::Result<f64> {
    let mut relay = Relay::start(run, run.server(), NODES, 1)?;
    let channels = relay.create(PROBED_CHANNELS, PUB_SUB)?;
    let subscribers = channels.iter().flat_map(|channel| (0..NODES).map(move |node| (node, channel)));
    let _subscribers = subscribers.map(|(node, to)| relay.subscriber(node, to)).collect::<io::Result<Vec<_>>>()?;
    let posts =
        channels.iter().zip(messages()).map(|(channel, message)| backend::post(&channel.id, &channel.token, &message));
    let backend = relay.http(dead + 1, Script::cyclic(posts.collect(), clients::http_responses))?;
    relay.kill(dead);
    sleep(KILL_DELAY);
    let limits = Limits { duration: Duration::MAX, messages: PROBED_CHANNELS as u64 };
    Ok(driver::publish(&mut [backend], 1, None, limits)?.latency.percentile(1.0).as_secs_f64() * 1e3)
}
