//! Cells for POSTs to a cluster: how evenly its shards share them, and whether they wait for a dead node.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;
use wrs_benches::load::driver::{self, Limits};
use wrs_benches::load::shipped::{self, POST_LABEL};
use wrs_benches::load::tokens::jwt;
use wrs_benches::report::summary;

use crate::clients::Script;
use crate::relay::{Relay, USERS, messages};
use crate::run::{Run, print_row};

const NODES: usize = 3;
const SHARDS: usize = 16;
const BACKENDS: usize = 256;
/// With this many channels, the dead node almost certainly owns one.
const PROBED_CHANNELS: usize = 16;
/// Long enough for the other nodes to see their links close, and far shorter than an eviction.
const KILL_DELAY: Duration = Duration::from_millis(50);

pub(crate) fn run(run: &Run) -> io::Result<()> {
    if run.wants("balance") {
        let relay = Relay::start_app(run, NODES, SHARDS)?;
        let mut posts = relay.posts(BACKENDS)?;
        let samples = run.repeat(|| posts.sample(run.duration()))?;
        let (shares, micros): (Vec<f64>, Vec<f64>) =
            samples.iter().map(|sample| (sample.busiest_share * 100.0, sample.cpu_micros)).unzip();
        let [share, micros] =
            [shares, micros].map(|values| summary(&values, |value| format!("{value:.1}")).unwrap_or_default());
        let name = format!("Busiest shard's share of CPU, 3 nodes × 16 shards, {POST_LABEL}");
        print_row(&name, &format!("{share} %"), "≤ 10 %", &format!("{micros} µs per POST"))?;
    }
    if run.wants("dead-node") {
        let millis = (0..NODES).map(|node| post_beside_dead_node(run, node)).collect::<io::Result<Vec<_>>>()?;
        let longest = millis.iter().copied().fold(0.0, f64::max);
        let name = format!("Longest {POST_LABEL} while another node is dead");
        print_row(&name, &format!("{longest:.1} ms"), "no wait", &format!("{millis:.1?} ms by killed node"))?;
    }
    Ok(())
}

/// Kills a node and posts to channels that have a subscriber on every node. Returns the longest response time in milliseconds.
fn post_beside_dead_node(run: &Run, dead: usize) -> io::Result<f64> {
    let mut relay = Relay::start_app(run, NODES, 1)?;
    let channels = shipped::channel_names(USERS, PROBED_CHANNELS);
    let subscribers = channels.iter().flat_map(|channel| (0..NODES).map(move |node| (node, channel)));
    let _subscribers = subscribers.map(|(node, to)| relay.user(node, to)).collect::<io::Result<Vec<_>>>()?;
    let token = jwt("backend", Value::Null);
    let posts = channels.iter().zip(messages()).map(|(channel, message)| {
        let mut request = Vec::new();
        shipped::post(&token, &mut shipped::Keys::new(1), channel, &message, &mut request);
        request
    });
    let backend = relay.http(dead + 1, Script::cyclic(posts.collect(), shipped::parse_response))?;
    relay.kill(dead);
    sleep(KILL_DELAY);
    let limits = Limits { duration: Duration::MAX, messages: PROBED_CHANNELS as u64 };
    Ok(driver::publish(&mut [backend], 1, None, limits)?.latency.percentile(1.0).as_secs_f64() * 1e3)
}
