//! Compares the deliveries to wildcard subscribers with NATS and JetStream.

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

use crate::app::{API_TOKEN, AUTH, Scratch, jwt, wait_until};
use crate::client::{Client, frame};
use crate::nats::{self, Nats};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, SECOND, Setup};
use crate::wildcards::{CHANNELS, channel_of, index_of, namespaces, publish_to_all, wildcard_path};

const SUBSCRIBERS: usize = 10;
/// The messages in each write of the publisher.
const BURST: usize = 100;
const ROUNDS: usize = 5;
const SERVER_CORE: Option<usize> = Some(0);
const LOAD_CORE: Option<usize> = Some(1);

/// What a server does with a message apart from delivering it.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    /// Whether each publish has an idempotency key and gets a receipt.
    has_keys: bool,
    /// Whether each channel keeps its latest message in memory. NATS needs JetStream for that.
    has_history: bool,
}

pub(crate) const PLAIN: Work = Work { has_keys: false, has_history: false };
pub(crate) const KEYED: Work = Work { has_keys: true, has_history: false };
pub(crate) const KEYED_LATEST: Work = Work { has_keys: true, has_history: true };

/// A client of wrs or of NATS.
trait Endpoint {
    /// Encodes a publish to the channel with this index.
    fn encode(channel: usize, data: &str) -> Vec<u8>;
    /// Encodes a publish that has an idempotency key and asks for a receipt.
    fn encode_keyed(sequence: u64, channel: usize, data: &str) -> Vec<u8>;
    fn send(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Reads the receipt of a publish.
    fn confirm(&mut self) -> io::Result<()>;
    /// Reads a message, and returns the index of its channel.
    fn receive(&mut self) -> io::Result<usize>;
}

impl Endpoint for Client {
    fn encode(channel: usize, data: &str) -> Vec<u8> {
        frame(&json!({"op": "publish", "channel": format!("device:{channel}"), "data": data}).to_string())
    }

    fn encode_keyed(sequence: u64, channel: usize, data: &str) -> Vec<u8> {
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
    fn encode(channel: usize, data: &str) -> Vec<u8> {
        nats::publication(&format!("device.{channel}"), data)
    }

    fn encode_keyed(_: u64, channel: usize, data: &str) -> Vec<u8> {
        nats::keyed_publication(&format!("device.{channel}"), &shipped::uuid_key(), data)
    }

    fn confirm(&mut self) -> io::Result<()> {
        self.response()
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(bytes)
    }

    fn receive(&mut self) -> io::Result<usize> {
        let (subject, _) = self.message()?;
        index_of(&subject).ok_or_else(|| unexpected(subject.as_bytes()))
    }
}

/// One publisher that visits the channels in turn, and subscribers that receive all of them.
struct Fanout<E> {
    publisher: E,
    subscribers: Vec<E>,
    channels: usize,
    has_keys: bool,
    payloads: Vec<String>,
    /// The messages that have been published.
    sequence: u64,
    next: usize,
}

impl<E: Endpoint> Fanout<E> {
    fn new(publisher: E, subscribers: Vec<E>, channels: usize, has_keys: bool) -> Self {
        Fanout {
            publisher,
            subscribers,
            channels,
            has_keys,
            payloads: payload::pool(MESSAGE_SIZE),
            sequence: 0,
            next: 0,
        }
    }

    /// Publishes to these channels in one write.
    fn publish(&mut self, channels: Range<usize>) -> io::Result<()> {
        let mut bytes = Vec::new();
        for channel in channels {
            self.sequence += 1;
            let data = self.payloads.get(channel % self.payloads.len()).map_or("", String::as_str);
            bytes.extend(if self.has_keys {
                E::encode_keyed(self.sequence, channel, data)
            } else {
                E::encode(channel, data)
            });
        }
        self.publisher.send(&bytes)
    }

    /// Writes [`BURST`] messages and waits until all subscribers have them, for a second. Returns deliveries per CPU-second.
    fn measure(&mut self, server: &Server) -> io::Result<f64> {
        let (start, cpu, mut delivered) = (Instant::now(), server.process().cpu()?, 0);
        while start.elapsed() < SECOND {
            let sent = self.next..self.channels.min(self.next + BURST);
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
            if self.has_keys {
                sent.clone().try_for_each(|_| self.publisher.confirm())?;
            }
            self.next = sent.end % self.channels;
        }
        Ok(delivered as f64 / (server.process().cpu()? - cpu).as_secs_f64())
    }
}

fn wrs_fanout(setup: &Setup, channels: usize, work: Work) -> io::Result<(Server, Fanout<Client>)> {
    let namespaces = namespaces(work.has_history);
    let settings = [&AUTH[..], &[("WRS_NAMESPACES", &namespaces), ("WRS_PING_INTERVAL", "0")]].concat();
    let environment: Vec<_> = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let server = Server::start(&setup.command, SERVER_CORE, true, &environment)?;
    wait_until("the server is ready", || Ok(Client::connect(server.address)?.call("GET", "/readyz", b"").is_ok()))?;
    // Without a history, a publish does not create its channel, and is much cheaper while the channel does not exist.
    let mut backend = Client::connect(server.address)?;
    for index in 0..channels {
        backend.call("PUT", &format!("/channels/device:{index}?auth={API_TOKEN}"), b"{}")?;
    }
    publish_to_all(&server, channels, "first")?;
    let subscribe = |_| {
        let mut client = Client::websocket(server.address, &wildcard_path("now"))?;
        client.wait_for_subscriptions(1).map(|()| client)
    };
    let subscribers = (0..SUBSCRIBERS).map(subscribe).collect::<io::Result<_>>()?;
    let mut publisher =
        Client::websocket(server.address, &format!("/connect?keys=strict&token={}", jwt("grace", Value::Null)))?;
    let _hello = publisher.message()?;
    Ok((server, Fanout::new(publisher, subscribers, channels, work.has_keys)))
}

fn nats_fanout(scratch: &Scratch, channels: usize, work: Work) -> io::Result<(Server, Fanout<Nats>)> {
    let options =
        if work.has_history { format!("--jetstream --store_dir '{}'", scratch.path("")) } else { String::new() };
    let server = Server::start(&format!("{} {options}", nats::COMMAND), SERVER_CORE, false, &[])?;
    let mut publisher = Nats::connect(server.address, nats::INBOX)?;
    if work.has_history {
        // Republishing delivers each message after it is stored, and needs no consumer per subscriber.
        let stream = json!({
            "name": "devices", "subjects": ["device.*"], "storage": "memory", "max_msgs_per_subject": 1,
            "republish": {"src": "device.>", "dest": "stored.>"},
        });
        publisher.call("$JS.API.STREAM.CREATE.devices", &stream.to_string())?;
    }
    let subscribe = |_| Nats::connect(server.address, if work.has_history { "stored.>" } else { "device.>" });
    let subscribers = (0..SUBSCRIBERS).map(subscribe).collect::<io::Result<_>>()?;
    Ok((server, Fanout::new(publisher, subscribers, channels, work.has_keys)))
}

/// 10 wildcard subscribers receive 10,000 channels, from one shard of wrs and from NATS. Both servers run on the same core, and
/// alternate in each round.
pub(crate) fn fanout(setup: &Setup, in_wrs: Work, in_nats: Work) -> Outcome {
    let channels = setup.scaled(CHANNELS);
    let compare = || {
        let scratch = Scratch::new()?;
        let (wrs, mut ours) = wrs_fanout(setup, channels, in_wrs)?;
        let (nats, mut theirs) = nats_fanout(&scratch, channels, in_nats)?;
        pin(LOAD_CORE)?;
        // The echo clients cost CPU time, so they run only during the warm-up.
        let (measurement, _) = measure_with_token(&wrs, 1, API_TOKEN, || ours.measure(&wrs))?;
        theirs.measure(&nats)?;
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push((ours.measure(&wrs)?, theirs.measure(&nats)?));
        }
        let column = |value: fn(&(f64, f64)) -> f64, show: fn(f64) -> String| {
            summary(&rounds.iter().map(value).collect::<Vec<_>>(), show).unwrap_or_default()
        };
        let ratio = column(|(ours, theirs)| ours / theirs, two_decimals);
        let (ours, theirs) = (column(|round| round.0, short), column(|round| round.1, short));
        let peer = if in_nats.has_history { "JetStream" } else { "NATS" };
        let to_wrs = if in_wrs.has_keys { JS_LABEL } else { "publish without a key or a receipt" };
        let to_nats = if in_nats.has_keys { "`HPUB` with `Nats-Msg-Id` and an ack" } else { "`PUB`" };
        let sent = format!("{to_wrs} against {to_nats}, {BURST} in flight");
        Ok((measurement, format!("{ratio} times {peer}: {ours} and {theirs} deliveries per CPU-second ({sent})")))
    };
    // Use a separate thread, so that later loads do not inherit its CPU affinity.
    thread::scope(|scope| scope.spawn(compare).join()).map_err(|_| io::Error::other("the load generator panicked"))?
}
