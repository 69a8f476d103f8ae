//! The load in which large durable messages saturate slow links between nodes.

use std::io;
use std::net::SocketAddr;
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_benches::load::cluster::{Cluster, has_voters};
use wrs_benches::load::driver::Messages;
use wrs_benches::load::shipped;
use wrs_benches::payload;

use crate::app::{API_TOKEN, AUTH, Scratch, jwt, wait_until, without_quotas};
use crate::client::{Client, request};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, Setup};
use crate::throttle::Throttle;

const NODES: usize = 3;
const BITS_PER_SECOND: f64 = 20e6;
const LOAD_MILLIS: usize = 15_000;
const LARGE_BYTES: usize = 1_000_000;
/// Each node has one publisher for each of these channels.
const LARGE_CHANNELS: usize = 4;
/// The pause after a small message, and after a refusal.
const PAUSE: Duration = Duration::from_millis(100);
/// A small message that has no receipt after this long fails the load.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(90);

/// A client of one node. It reconnects after an error.
struct Publisher {
    address: SocketAddr,
    client: Option<Client>,
}

impl Publisher {
    fn new(address: SocketAddr) -> Publisher {
        Publisher { address, client: None }
    }

    fn send(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut client = self.client.take().map_or_else(|| Client::connect(self.address), Ok)?;
        client.write(request)?;
        let body = client.response()?;
        self.client = Some(client);
        Ok(body)
    }
}

#[derive(Default)]
struct Tally {
    confirmed: usize,
    /// The messages with an attempt that failed.
    refused: usize,
    longest_wait: Duration,
}

impl Tally {
    fn sum(threads: Vec<ScopedJoinHandle<'_, io::Result<Tally>>>) -> io::Result<Tally> {
        let mut sum = Tally::default();
        for thread in threads {
            let tally = thread.join().map_err(|_| io::Error::other("a publisher panicked"))??;
            sum.confirmed += tally.confirmed;
            sum.refused += tally.refused;
            sum.longest_wait = sum.longest_wait.max(tally.longest_wait);
        }
        Ok(sum)
    }
}

/// Publishes one large message after another. Only receipts before `end` count.
fn publish_large(address: SocketAddr, request: &[u8], end: Instant) -> Tally {
    let (mut publisher, mut tally) = (Publisher::new(address), Tally::default());
    while Instant::now() < end {
        if publisher.send(request).is_ok() {
            tally.confirmed += usize::from(Instant::now() < end);
        } else {
            tally.refused += 1;
            sleep(PAUSE);
        }
    }
    tally
}

/// Publishes at least one small message. Like the packages, it retries with the same key, and the wait includes the retries.
fn publish_small(address: SocketAddr, channel: &str, end: Instant) -> io::Result<Tally> {
    let (token, mut messages) = (jwt(channel, Value::Null), Messages::new(0));
    let (mut publisher, mut tally) = (Publisher::new(address), Tally::default());
    loop {
        let (mut request, start, mut is_refused) = (Vec::new(), Instant::now(), false);
        shipped::post(&token, &mut shipped::Keys::new(1), channel, messages.payload(), &mut request);
        while let Err(error) = publisher.send(&request).and_then(|body| shipped::check_receipts(&body)) {
            if start.elapsed() > RECEIPT_TIMEOUT {
                return Err(error);
            }
            is_refused = true;
            sleep(PAUSE);
        }
        tally.confirmed += 1;
        tally.refused += usize::from(is_refused);
        tally.longest_wait = tally.longest_wait.max(start.elapsed());
        if Instant::now() >= end {
            return Ok(tally);
        }
        sleep(PAUSE);
    }
}

fn start(setup: &Setup, scratch: &Scratch, throttle: &Throttle) -> io::Result<Cluster> {
    let allow = json!([{"channels": "log:*", "may": ["send"]}]);
    let namespaces = without_quotas(json!({"log": {"pattern": "pub-sub", "durable": true, "allow": allow}}));
    let environment = |node: usize| {
        let Some(endpoint) = throttle.endpoints().get(node) else { return Vec::new() };
        let own = [
            ("WRS_NAMESPACES", namespaces.as_str()),
            ("WRS_DATA_DIR", &scratch.path(&node.to_string())),
            ("WRS_NODE_ADDRESS", &endpoint.public.to_string()),
            ("WRS_NODE_PORT", &endpoint.private.port().to_string()),
        ];
        setup.environment(&[&AUTH[..], &own].concat())
    };
    Cluster::start(&setup.command, None, NODES, true, environment)
}

/// Three nodes have links of 20 Mbit/s. For 15 seconds, 12 publishers send durable messages of 1 MB to 4 channels. Meanwhile one
/// client on each node publishes 200 B to a durable channel of its own. The stall and the memory are those of the first node.
pub(crate) fn saturate(setup: &Setup) -> Outcome {
    let (scratch, throttle) = (Scratch::new()?, Throttle::start(NODES, BITS_PER_SECOND)?);
    let cluster = start(setup, &scratch, &throttle)?;
    let first = cluster.nodes.first().ok_or_else(|| io::Error::other("no node was started"))?;
    let (large, small) =
        (shipped::channel_names("log:large", LARGE_CHANNELS), shipped::channel_names("log:small", NODES));
    for channel in large.iter().chain(&*small) {
        publish_small(first.address, channel, Instant::now())?;
    }
    // The storage starts with the first durable channel.
    for node in &cluster.nodes {
        wait_until("every node has a replica", || has_voters(node.address, NODES))?;
    }
    let data = payload::pool(LARGE_BYTES).pop().unwrap_or_default();
    let post = |channel: &String| {
        request("POST", &format!("/channels/{channel}/messages?token={}", jwt(channel, Value::Null)), data.as_bytes())
    };
    let posts: Vec<Vec<u8>> = large.iter().map(post).collect();
    let duration = Duration::from_millis(setup.scaled(LOAD_MILLIS) as u64);
    measure_with_token(first, setup.shards, API_TOKEN, || {
        thread::scope(|scope| {
            throttle.take_busiest_bytes();
            let (end, mut large_threads, mut small_threads) = (Instant::now() + duration, Vec::new(), Vec::new());
            for (address, channel) in cluster.addresses().into_iter().zip(&*small) {
                large_threads
                    .extend(posts.iter().map(|post| scope.spawn(move || Ok(publish_large(address, post, end)))));
                small_threads.push(scope.spawn(move || publish_small(address, channel, end)));
            }
            sleep(duration);
            let megabits = throttle.take_busiest_bytes() as f64 * 8.0 / 1e6 / duration.as_secs_f64();
            let (large, small) = (Tally::sum(large_threads)?, Tally::sum(small_threads)?);
            Ok(format!(
                "the longest wait for the receipt of a small message was {:.2?}, and {} of {} were refused at first. \
                 {:.2} large messages per second were confirmed, and {} refused. The busiest link carried {megabits:.1} Mbit/s",
                small.longest_wait,
                small.refused,
                small.confirmed,
                large.confirmed as f64 / duration.as_secs_f64(),
                large.refused,
            ))
        })
    })
}
