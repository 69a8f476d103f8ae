//! Stops, starts and kills one of three nodes while the others have many more subscribed histories than a handover moves at a time.
//!
//! Invariants:
//! - Every confirmed message arrives once, including those that a new node publishes as soon as it accepts any.
//! - A message waits for the handover of its own history, and not for that of the others. Nodes that send no wake-ups are exempt.
//! - No node counts a subscriber that has left during a start, or with a killed node.

use std::cell::{Cell, RefCell};

use serde_json::{Value, json};

use super::plan::{Aim, Plan, pick};
use super::{driven, servers};
use crate::kit::client::upgrade;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Connection, RESPONSE_TIME_MAX, Received, Scheduler, Stage, ensure, http_request};
use crate::sim::{MICRO, MILLI, Random, SECOND};

/// The node that comes and goes. The subscribers are on the nodes before it.
const CHANGING: usize = 2;
const CONNECTIONS: u64 = 6;
/// The channels with a history on one connection, and those without.
const CHANNELS: u64 = 60;
const PLAIN_CHANNELS: u64 = 20;
const PUBLISHERS: u64 = 4;
/// From a message's receipt to its delivery. The whole handover takes several times as long.
const DELIVERY_TIME_MAX: u64 = 400 * MILLI;
/// Until an eviction and a whole handover are over.
const RECOVERY_TIME: u64 = 12 * SECOND;

#[derive(Default)]
struct Message {
    channel: String,
    sent: u64,
    confirmed: Option<u64>,
    arrived: Option<u64>,
}

struct Run {
    stage: Stage,
    /// A message's text is its index.
    messages: RefCell<Vec<Message>>,
    subscribed: Cell<u64>,
}

impl Run {
    /// Returns `None` unless the node responds with 200.
    async fn request(&self, node: usize, line: &str, body: &str) -> Option<Value> {
        let mut connection = self.stage.connect(node)?;
        connection.write(http_request(line, API_TOKEN, "", body));
        match connection.next(self.stage.now() + RESPONSE_TIME_MAX).await? {
            Received::Response(200, body) => Some(body),
            _ => None,
        }
    }

    async fn subscribe(&self, node: usize, channels: impl Iterator<Item = String>) -> Check<Connection<'_>> {
        let mut socket = self.stage.connect(node).ok_or("the node does not listen")?;
        socket.write(upgrade("/connect", &format!("Authorization: Bearer {API_TOKEN}\r\n")));
        let response = socket.next(self.stage.now() + RESPONSE_TIME_MAX).await;
        ensure!(matches!(response, Some(Received::Response(101, _))), "the handshake got {response:?}");
        let mut pending = channels.map(|channel| socket.send(&json!({"op": "subscribe", "channel": channel}))).count();
        while pending > 0 {
            match socket.next(self.stage.now() + RESPONSE_TIME_MAX).await {
                Some(Received::Message(event)) if event["event"] == "hello" => {}
                Some(Received::Message(event)) if event["event"] == "open" => pending -= 1,
                other => return Err(format!("a subscription got {other:?}")),
            }
        }
        Ok(socket)
    }

    async fn subscriber(&self, connection: u64) -> Check {
        let own =
            |namespace, count| (0..count).map(move |number| format!("{namespace}:{}", connection * count + number));
        let channels = own("stored", CHANNELS).chain(own("plain", PLAIN_CHANNELS));
        let mut socket = self.subscribe(connection as usize % CHANGING, channels).await?;
        self.subscribed.set(self.subscribed.get() + 1);
        loop {
            let Some(received) = socket.next(self.stage.now() + 10 * SECOND).await else { continue };
            let Received::Message(event) = &received else { return Err(format!("a subscriber got {received:?}")) };
            let index = event["data"].as_str().and_then(|text| text.parse::<usize>().ok());
            let message = &mut self.messages.borrow_mut()[index.ok_or(format!("a subscriber got {event}"))?];
            ensure!(message.arrived.replace(self.stage.now()).is_none(), "{event} has arrived twice");
        }
    }

    /// Publishes to a random channel of a namespace. Returns whether that was confirmed.
    async fn publish(&self, node: usize, namespace: &str, per_connection: u64) -> bool {
        let channel = format!("{namespace}:{}", self.stage.below(CONNECTIONS * per_connection));
        let (line, index) = (format!("POST /channels/{channel}/messages"), self.messages.borrow().len());
        self.messages.borrow_mut().push(Message { channel, sent: self.stage.now(), ..Message::default() });
        let is_confirmed = self.request(node, &line, &index.to_string()).await.is_some();
        self.messages.borrow_mut()[index].confirmed = is_confirmed.then(|| self.stage.now());
        is_confirmed
    }

    async fn publisher(&self, until: u64) -> Check {
        while self.stage.now() < until {
            let node = self.stage.below(CHANGING as u64) as usize;
            ensure!(self.publish(node, "stored", CHANNELS).await, "node {node} has not confirmed a message");
            self.stage.sleep(self.stage.below(400 * MILLI)).await;
        }
        Ok(())
    }

    /// Publishes on the new node from its start on, until it has confirmed a few messages.
    async fn early_publisher(&self, until: u64) -> Check {
        let mut confirmed = 0;
        while confirmed < 10 {
            ensure!(self.stage.now() < until, "the new node does not serve");
            confirmed += u32::from(self.publish(CHANGING, "plain", PLAIN_CHANNELS).await);
            self.stage.sleep(3 * MILLI).await;
        }
        Ok(())
    }

    /// Ends the subscriptions one by one while the new node learns of them.
    async fn leave_during_start(&self, socket: Connection<'_>, until: u64) -> Check {
        let live_count = |view: Value| view.to_string().matches(r#""live":true"#).count();
        while self.request(0, "GET /cluster", "").await.map(live_count) != Some(CHANGING + 1) {
            ensure!(self.stage.now() < until, "the new node does not become live");
            self.stage.sleep(5 * MILLI).await;
        }
        for channel in departing() {
            socket.send(&json!({"op": "unsubscribe", "channel": channel}));
            self.stage.sleep(5 * MILLI).await;
        }
        Ok(())
    }

    async fn expect_no_departed_subscribers(&self, node: usize) -> Check {
        for channel in departing() {
            let receipt = self.request(node, &format!("POST /channels/{channel}/messages"), "to nobody").await;
            let clients = receipt.as_ref().map(|receipt| &receipt["data"]["clients"]);
            ensure!(clients == Some(&json!(0)), "node {node} counts {clients:?} subscribers on {channel}");
        }
        Ok(())
    }

    /// Checks and forgets the messages.
    fn check_deliveries(&self, change: &str) -> Check {
        for Message { channel, sent, confirmed, arrived } in self.messages.take() {
            let Some(confirmed) = confirmed else { continue };
            let delay = arrived.map(|arrived| arrived.saturating_sub(confirmed));
            ensure!(
                delay.is_some_and(|delay| delay <= DELIVERY_TIME_MAX),
                "during a {change}, the message of {sent} on {channel} arrived {delay:?} ns after its receipt"
            );
        }
        Ok(())
    }
}

fn departing() -> impl Iterator<Item = String> {
    (0..CHANNELS).map(|number| format!("plain:departing-{number}"))
}

fn start(seed: u64) -> Check<Stage> {
    let namespaces = json!({"stored": {"pattern": "pub-sub", "history": true}, "plain": {"pattern": "pub-sub"}});
    let variables = settings::variables_without_quotas(&namespaces);
    let (mut plan, random) = (servers::plan_nodes(CHANGING + 1, &variables, seed)?, &mut Random::new(seed).branch(13));
    // A shard moves one history at a time.
    plan.config.list_chunk = 2;
    let shards = (0..=CHANGING).map(|_| pick(random, &[1, 2, 3])).collect();
    let plan = Plan { shards, delay: (2 * MILLI, 200 * MICRO), aim: Aim { lag_us: 500, ..plan.aim }, ..plan };
    Ok(Stage::new(Box::new(driven::form(plan)?), random.branch(1)))
}

/// Keeps publishing until the cluster has recovered from a change.
fn recover<'a>(run: &'a Run, scheduler: &mut Scheduler<'a>, change: &str) -> Check {
    let until = run.stage.now() + RECOVERY_TIME;
    scheduler.run((0..PUBLISHERS).map(|_| run.publisher(until)))?;
    scheduler.run_for(2 * DELIVERY_TIME_MAX)?;
    run.check_deliveries(change)
}

fn run_changes(run: &Run) -> Check {
    let (stage, mut scheduler) = (&run.stage, Scheduler::new(&run.stage));
    (0..CONNECTIONS).for_each(|connection| _ = scheduler.spawn(run.subscriber(connection)));
    let leaving = scheduler.finish(async {
        while run.subscribed.get() < CONNECTIONS {
            stage.sleep(100 * MILLI).await;
        }
        run.subscribe(0, departing()).await
    })?;

    stage.servers().fail(CHANGING, Failure::Stop, 0);
    recover(run, &mut scheduler, "stop")?;
    ensure!(stage.servers().has_exited(CHANGING), "the node has not stopped");

    stage.servers().restart(CHANGING);
    let until = stage.now() + RECOVERY_TIME;
    scheduler.spawn(run.leave_during_start(leaving, until));
    scheduler.spawn(run.early_publisher(until));
    recover(run, &mut scheduler, "start")?;
    scheduler.finish(run.expect_no_departed_subscribers(CHANGING))?;

    let _doomed = scheduler.finish(run.subscribe(CHANGING, departing()))?;
    stage.servers().fail(CHANGING, Failure::Kill, 0);
    recover(run, &mut scheduler, "kill")?;
    scheduler.finish(run.expect_no_departed_subscribers(0))
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let run = Run { stage: start(seed)?, messages: RefCell::default(), subscribed: Cell::new(0) };
    run_changes(&run).map_err(|reason| format!("seed {seed}: {reason}"))
}
