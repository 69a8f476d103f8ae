//! Stops a server that has a crowd of subscribers, at the limits of a real server, while another server publishes to them.
//!
//! Invariants:
//! - A node of a cluster and a relay close one batch of clients at a time. Without another server, they close all at once.
//! - The last client is closed within half of `drain-timeout`, and the server exits within all of it.
//! - Until then, it accepts publishes on new connections.
//! - Every subscriber gets every message once and in order, although it moves to another server.

pub mod pusher;

use std::cell::{Cell, RefCell};

use serde_json::json;
use wrs_core::config::Config;

use crate::sim::cluster::servers::start_distant_nodes;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis;
use crate::sim::stage::ledger::Cursor;
use crate::sim::stage::servers::{Failure, Servers};
use crate::sim::stage::subscription::{Subscription, Transport};
use crate::sim::stage::{ABORTED, Check, RESPONSE_TIME_MAX, Relays, Scheduler, Stage, ensure};
use crate::sim::{MILLI, Random, SECOND};

const STOPPING: usize = 0;
const REMAINING: usize = 1;
const CLIENTS: usize = 2_200;
const CHANNELS: usize = 20;
const TRANSPORTS: [Transport; 4] = [Transport::Multiplexed, Transport::Socket, Transport::Events, Transport::Lines];
/// A server has up to two shards, each of which closes 250 clients at a time.
const BATCH_MAX: usize = 2 * 250;
/// The clients of one batch are closed within this time, which is less than the interval between two batches.
const BATCH_TIME: u64 = 150 * MILLI;
const GOING_AWAY: u16 = 1001;

struct Crowd {
    stage: Stage,
    is_alone: bool,
    subscribed: Cell<usize>,
    /// When each client was closed, in ascending order.
    closed: RefCell<Vec<u64>>,
    /// The number of confirmed messages on each channel, and of those that each client has received.
    published: RefCell<[u64; CHANNELS]>,
    received: RefCell<Vec<u64>>,
}

fn channel_name(number: usize) -> String {
    format!("room:{}", number % CHANNELS)
}

impl Crowd {
    /// Subscribes after `cursor`, and advances that with each message. Returns the code with which the subscription has ended.
    async fn follow(&self, client: usize, server: usize, cursor: &mut Option<Cursor>) -> Check<u16> {
        let transport = TRANSPORTS[client / CHANNELS % TRANSPORTS.len()];
        let since = cursor.as_ref().map_or("now".to_owned(), Cursor::to_string);
        let mut subscription =
            Subscription::start(&self.stage, server, transport, &channel_name(client), API_TOKEN, Some(&since));
        loop {
            let frame = match subscription.next(self.stage.now() + 60 * SECOND).await {
                Ok(frame) => frame,
                Err(code) => return Ok(code),
            };
            let next = Cursor::parse(&frame["cursor"]);
            if frame["event"] == "open" && cursor.is_none() {
                self.subscribed.set(self.subscribed.get() + 1);
                *cursor = next;
            } else if frame["data"].is_string() {
                let follows = next.as_ref().zip(cursor.as_ref()).is_some_and(|(next, last)| next.follows(last));
                ensure!(follows, "client {client} has received {frame} after {cursor:?}");
                self.received.borrow_mut()[client] += 1;
                *cursor = next;
            }
        }
    }

    async fn subscriber(&self, client: usize) -> Check {
        self.stage.sleep(self.stage.below(SECOND)).await;
        let mut cursor = None;
        let code = self.follow(client, STOPPING, &mut cursor).await?;
        ensure!(code == GOING_AWAY, "client {client} was closed with {code} after {cursor:?}");
        self.closed.borrow_mut().push(self.stage.now());
        if self.is_alone {
            return Ok(());
        }
        self.stage.sleep(self.stage.below(500 * MILLI)).await;
        let code = self.follow(client, REMAINING, &mut cursor).await?;
        Err(format!("client {client} was {} on another server", if code == ABORTED { "aborted" } else { "closed" }))
    }

    async fn publisher(&self, until: u64) -> Check {
        while !self.is_alone && self.stage.now() < until {
            let channel = self.stage.below(CHANNELS as u64) as usize;
            let line = format!("POST /channels/{}/messages", channel_name(channel));
            // With this many clients left, the last batch is not the next one.
            let server = if self.closed.borrow().len() < CLIENTS / 4 { STOPPING } else { REMAINING };
            let response = self.stage.manage(server, &line, "text").response(RESPONSE_TIME_MAX).await;
            ensure!(response.status == 200, "{line} got {response:?}");
            self.published.borrow_mut()[channel] += 1;
            self.stage.sleep(50 * MILLI).await;
        }
        self.stage.sleep_until(until).await;
        Ok(())
    }

    fn check_deliveries(&self) -> Check {
        for (client, received) in self.received.borrow().iter().enumerate() {
            let published = self.published.borrow()[client % CHANNELS];
            ensure!(*received == published, "client {client} has received {received} of {published} messages");
        }
        Ok(())
    }

    /// Returns the most clients that were closed together, and when the last one was.
    fn closings(&self) -> Check<(usize, u64)> {
        let closed = self.closed.borrow();
        ensure!(closed.len() == CLIENTS, "only {} clients were closed", closed.len());
        let together = |(first, at): (usize, &u64)| closed.partition_point(|other| *other < at + BATCH_TIME) - first;
        Ok((closed.iter().enumerate().map(together).max().unwrap(), closed[CLIENTS - 1]))
    }

    fn run(&self, timeout: u64) -> Check {
        let (stage, mut scheduler) = (&self.stage, Scheduler::new(&self.stage));
        (0..CLIENTS).for_each(|client| _ = scheduler.spawn(self.subscriber(client)));
        scheduler.finish(stage.eventually(stage.now() + 20 * SECOND, async || {
            Ok((self.subscribed.get() == CLIENTS).then_some(()).ok_or_else(|| "not all have subscribed".to_owned()))
        }))?;

        let start = stage.now();
        stage.fail(STOPPING, Failure::Stop, 0);
        scheduler.run([self.publisher(start + timeout + BATCH_TIME)])?;
        ensure!(stage.servers().has_exited(STOPPING), "the server has not exited");
        scheduler.run_for(2 * SECOND)?;
        self.check_deliveries()?;

        let (together, last) = self.closings()?;
        let (span, span_max) = (last - start, BATCH_TIME + if self.is_alone { 0 } else { timeout / 2 });
        ensure!(span <= span_max, "the last client was closed after {} ms", span / MILLI);
        // Permitted by docs/spec/cluster.md#graceful-shutdown: the batches are larger if the time would not suffice.
        let has_time = timeout / 2 >= CLIENTS as u64 * MILLI;
        let together_max = if has_time { BATCH_MAX } else { CLIENTS / 2 };
        ensure!(self.is_alone || together <= together_max, "{together} clients were closed together");
        Ok(())
    }
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let (root, timeout_ms) = (Random::new(seed), [6_000, 1_400][(seed / 4 % 2) as usize]);
    let namespaces = json!({"room": {"pattern": "pub-sub", "history": true}});
    let mut settings = settings::variables(&namespaces, seed % 2 == 1);
    // All clients have the same address.
    settings.retain(|setting| !setting.starts_with("WRS_MAX_"));
    settings.extend([format!("WRS_MAX_CLIENTS={}", 2 * CLIENTS), format!("WRS_DRAIN_TIMEOUT={timeout_ms}ms")]);
    let count = if seed % 4 < 2 { 3 } else { 1 };
    let servers: Box<dyn Servers> = match seed % 2 {
        0 => Box::new(start_distant_nodes(count, &settings, MILLI, Config::default().protocol, seed)?),
        _ => Box::new(Relays::start(count, redis::Kind::Single, 0, settings, root.branch(12))),
    };
    let crowd = Crowd {
        is_alone: count == 1,
        stage: Stage::new(servers, root.branch(11)),
        subscribed: Cell::new(0),
        closed: RefCell::default(),
        published: RefCell::default(),
        received: RefCell::new(vec![0; CLIENTS]),
    };
    crowd.run(timeout_ms * MILLI).map_err(|reason| crowd.stage.describe_failure(seed, &reason))
}
