//! The loads of wildcard subscriptions. Their sizes scale with `--percent`.

use std::io;
use std::ops::Range;
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_benches::load::driver::{MESSAGE_SIZE, unexpected};
use wrs_benches::load::server::{Server, pin};
use wrs_benches::load::shipped::{self, JS_LABEL};
use wrs_benches::payload;
use wrs_benches::report::{short, summary, two_decimals};

use crate::app::{API_TOKEN, AUTH, jwt, metric, wait_until};
use crate::client::{Client, connect_narrow, frame, upgrade};
use crate::nats::{self, Nats};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};

const CHANNELS: usize = 10_000;
const SUBSCRIBERS: usize = 10;
const ROUNDS: usize = 7;
const VALUE_SIZE: usize = 64;
/// The messages in one `POST /messages`.
const BATCH: usize = 500;
const SERVER_CORE: Option<usize> = Some(0);
const LOAD_CORE: Option<usize> = Some(1);

fn namespaces(has_history: bool) -> String {
    let history = if has_history { json!({"size": 1}) } else { json!(false) };
    let allow = json!([{"channels": "device:*", "may": ["receive", "send"]}]);
    let device =
        json!({"pattern": "pub-sub", "history": history, "wildcards": true, "maxSnapshot": 1_000_000, "allow": allow});
    json!({"device": device}).to_string()
}

fn start(setup: &Setup) -> io::Result<Server> {
    setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", &namespaces(true))]].concat())
}

pub fn wildcard_path(since: &str) -> String {
    format!("/connect?token={}&channels=device:*&since={since}", jwt("ada", Value::Null))
}

/// Publishes `data` to each channel, and waits for the receipts.
pub fn publish_to_all(server: &Server, channels: usize, data: &str) -> io::Result<()> {
    let mut backend = Client::connect(server.address)?;
    for first in (0..channels).step_by(BATCH) {
        let names: Vec<String> = (first..channels.min(first + BATCH)).map(|index| format!("device:{index}")).collect();
        let body = json!({"messages": [{"channels": names, "data": data}]}).to_string();
        let response = backend.call("POST", &format!("/messages?auth={API_TOKEN}"), body.as_bytes())?;
        if serde_json::from_slice::<Value>(&response)?.get("failed") != Some(&json!(0)) {
            return Err(unexpected(&response));
        }
    }
    Ok(())
}

/// The index at the end of a channel's name or a subject.
fn index_of(name: &str) -> Option<usize> {
    name.rsplit([':', '.']).next()?.parse().ok()
}

/// The index of a message's channel, or `None` for an event.
fn channel_of(message: &str) -> Option<usize> {
    index_of(message.strip_prefix(r#"{"channel":""#)?.split('"').next()?)
}

/// A client of wrs or of NATS.
trait Endpoint {
    /// Encodes the publish with this sequence number, to the channel with this index.
    fn encode(sequence: u64, channel: usize, data: &str) -> Vec<u8>;
    fn send(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Reads the receipt of a publish, if the protocol has receipts.
    fn confirm(&mut self) -> io::Result<()> {
        Ok(())
    }
    /// Reads a message, and returns the index of its channel.
    fn receive(&mut self) -> io::Result<usize>;
}

impl Endpoint for Client {
    fn encode(sequence: u64, channel: usize, data: &str) -> Vec<u8> {
        // The channel has nothing in flight, so `wrs.js` starts a new pipeline.
        let key = format!("~{:022}.{sequence}.{}", 0, sequence.saturating_sub(255));
        let operation = shipped::operation(&format!("device:{channel}"), data, Some(&key), sequence, sequence);
        frame(&String::from_utf8_lossy(&operation))
    }

    fn confirm(&mut self) -> io::Result<()> {
        let event = self.message()?;
        if event.starts_with(r#"{"event":"ok""#) { Ok(()) } else { Err(unexpected(event.as_bytes())) }
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes)
    }

    fn receive(&mut self) -> io::Result<usize> {
        let message = self.message()?;
        channel_of(&message).ok_or_else(|| unexpected(message.as_bytes()))
    }
}

impl Endpoint for Nats {
    fn encode(_: u64, channel: usize, data: &str) -> Vec<u8> {
        nats::publication(&format!("device.{channel}"), data)
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes)
    }

    fn receive(&mut self) -> io::Result<usize> {
        let subject = self.message()?;
        index_of(&subject).ok_or_else(|| unexpected(subject.as_bytes()))
    }
}

/// One publisher that visits the channels in turn, and subscribers that receive all of them.
struct Fanout<E> {
    publisher: E,
    subscribers: Vec<E>,
    channels: usize,
    payloads: Vec<String>,
    /// The messages that have been published.
    sequence: u64,
    next: usize,
}

impl<E: Endpoint> Fanout<E> {
    fn new(publisher: E, subscribers: Vec<E>, channels: usize) -> Self {
        Fanout { publisher, subscribers, channels, payloads: payload::pool(MESSAGE_SIZE), sequence: 0, next: 0 }
    }

    /// Publishes to these channels in one write.
    fn publish(&mut self, channels: Range<usize>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for channel in channels {
            self.sequence += 1;
            let data = self.payloads.get(channel % self.payloads.len()).map_or("", String::as_str);
            bytes.extend(E::encode(self.sequence, channel, data));
        }
        self.publisher.send(&bytes)
    }

    /// Writes `burst` messages and waits until all subscribers have them, for a second. Returns deliveries per CPU-second.
    fn measure(&mut self, server: &Server, burst: usize) -> io::Result<f64> {
        let (start, cpu, mut delivered) = (Instant::now(), server.process().cpu()?, 0);
        while start.elapsed() < SECOND {
            let sent = self.next..self.channels.min(self.next + burst);
            self.publish(sent.clone())?;
            for subscriber in &mut self.subscribers {
                let mut received = sent.clone().map(|_| subscriber.receive()).collect::<io::Result<Vec<_>>>()?;
                // Channels are not ordered relative to each other.
                received.sort_unstable();
                if !received.into_iter().eq(sent.clone()) {
                    return Err(io::Error::other("a message was lost or duplicated"));
                }
                delivered += sent.len();
            }
            sent.clone().try_for_each(|_| self.publisher.confirm())?;
            self.next = sent.end % self.channels;
        }
        Ok(delivered as f64 / (server.process().cpu()? - cpu).as_secs_f64())
    }
}

fn wrs_fanout(setup: &Setup, channels: usize, has_history: bool) -> io::Result<(Server, Fanout<Client>)> {
    let namespaces = namespaces(has_history);
    let settings = [&AUTH[..], &[("WRS_NAMESPACES", &namespaces), ("WRS_PING_INTERVAL", "0")]].concat();
    let environment: Vec<_> = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let server = Server::start(&setup.command, SERVER_CORE, true, &environment)?;
    wait_until("the server is ready", || Ok(Client::connect(server.address)?.call("GET", "/readyz", b"").is_ok()))?;
    publish_to_all(&server, channels, "first")?;
    let subscribe = |_| {
        let mut client = Client::websocket(server.address, &wildcard_path("now"))?;
        client.wait_for_subscriptions(1).map(|()| client)
    };
    let subscribers = (0..SUBSCRIBERS).map(subscribe).collect::<io::Result<_>>()?;
    let mut publisher =
        Client::websocket(server.address, &format!("/connect?keys=strict&token={}", jwt("grace", Value::Null)))?;
    let _hello = publisher.message()?;
    Ok((server, Fanout::new(publisher, subscribers, channels)))
}

fn nats_fanout(channels: usize) -> io::Result<(Server, Fanout<Nats>)> {
    let server = Server::start(nats::COMMAND, SERVER_CORE, false, &[])?;
    let subscribe = |_| Nats::connect(server.address, Some("device.>"));
    let subscribers = (0..SUBSCRIBERS).map(subscribe).collect::<io::Result<_>>()?;
    let publisher = Nats::connect(server.address, None)?;
    Ok((server, Fanout::new(publisher, subscribers, channels)))
}

/// 10 wildcard subscribers receive 10,000 channels, from one shard of wrs and from NATS, which has no history, keys or receipts.
/// Both servers run on the same core, and alternate in each round.
pub fn fanout(setup: &Setup, burst: usize, has_history: bool) -> Outcome {
    let channels = setup.scaled(CHANNELS);
    let compare = || {
        let (wrs, mut ours) = wrs_fanout(setup, channels, has_history)?;
        let (nats, mut theirs) = nats_fanout(channels)?;
        pin(LOAD_CORE)?;
        // The echo clients cost CPU time, so they run only during the warm-up.
        let (measurement, _) = measure_with_token(&wrs, 1, API_TOKEN, || ours.measure(&wrs, burst))?;
        theirs.measure(&nats, burst)?;
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push((ours.measure(&wrs, burst)?, theirs.measure(&nats, burst)?));
        }
        let column = |value: fn(&(f64, f64)) -> f64, show: fn(f64) -> String| {
            summary(&rounds.iter().map(value).collect::<Vec<_>>(), show).unwrap_or_default()
        };
        let ratio = column(|(ours, theirs)| ours / theirs, two_decimals);
        let (ours, theirs) = (column(|round| round.0, short), column(|round| round.1, short));
        let sent = format!("{JS_LABEL} against `PUB`, {burst} in flight");
        Ok((measurement, format!("{ratio} times NATS: {ours} and {theirs} deliveries per CPU-second ({sent})")))
    };
    // Use a separate thread, so that later loads do not inherit its CPU affinity.
    thread::scope(|scope| scope.spawn(compare).join()).map_err(|_| io::Error::other("the load generator panicked"))?
}

/// Reads until the first `synced` at which every channel's latest message contains `marker`. Returns the number of gaps.
fn read_snapshot(client: &mut Client, channels: usize, marker: &str) -> io::Result<usize> {
    let (mut is_current, mut gaps) = (vec![false; channels], 0);
    loop {
        let message = client.message()?;
        if let Some(entry) = channel_of(&message).and_then(|index| is_current.get_mut(index)) {
            *entry = message.contains(marker);
        } else if message.starts_with(r#"{"event":"gap""#) {
            gaps += 1;
        } else if message.starts_with(r#"{"event":"error""#) || message.contains(r#""truncated":true"#) {
            return Err(unexpected(message.as_bytes()));
        } else if message.starts_with(r#"{"event":"synced""#) && !is_current.contains(&false) {
            return Ok(gaps);
        }
    }
}

/// One client takes a snapshot of 100,000 values of 64 bytes.
pub fn snapshot(setup: &Setup) -> Outcome {
    let (server, channels, value) = (start(setup)?, setup.scaled(100_000), payload::text(VALUE_SIZE));
    publish_to_all(&server, channels, &value)?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let start = Instant::now();
        let gaps = read_snapshot(&mut Client::websocket(server.address, &wildcard_path("-1"))?, channels, &value)?;
        Ok(format!("{channels} values arrived in {:.1?}, with {gaps} gaps", start.elapsed()))
    })
}

/// A subscriber with a snapshot reads nothing while 10,000 channels get 300 MB. Then it must receive every latest value.
pub fn slow(setup: &Setup) -> Outcome {
    const PASSES: usize = 30;
    const SIZE: usize = 1_000;
    /// Twice the default of `WRS_SEND_BUFFER`, which the last batch may exceed.
    const UNSENT_MAX: usize = 8 << 20;
    /// Leaves room for the allocator and for messages between shards.
    const GROWTH_MAX: u64 = 32 << 20;
    let (server, channels) = (start(setup)?, setup.scaled(CHANNELS));
    let publish = |pass: usize| publish_to_all(&server, channels, &format!("{:<SIZE$}", format!("pass {pass}.")));
    (0..2).try_for_each(publish)?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let before = server.process().memory()?.anonymous;
        let mut client = Client::upgraded(connect_narrow(server.address, &upgrade(&wildcard_path("-1")))?)?;
        client.wait_for_subscriptions(1)?;
        let (mut unsent, mut growth) = (0, 0);
        for pass in 1..=PASSES {
            publish(pass)?;
            unsent = unsent.max(metric(&server, "wrs_unsent_bytes")?);
            growth = growth.max(server.process().memory()?.anonymous.saturating_sub(before));
        }
        let gaps = read_snapshot(&mut client, channels, &format!("pass {PASSES}."))?;
        let outcome = format!(
            "of {} MB, at most {} KiB were unsent and memory grew by {} KiB. All values arrived after {gaps} gaps",
            channels * PASSES * SIZE / 1_000_000,
            unsent >> 10,
            growth >> 10
        );
        if unsent <= UNSENT_MAX && growth <= GROWTH_MAX { Ok(outcome) } else { Err(io::Error::other(outcome)) }
    })
}
