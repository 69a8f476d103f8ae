//! A namespace becomes durable node by node, while its rooms are in use and a node fails.
//!
//! Nothing is converted before the last node has the new file. From then on, each confirmed message survives the loss of all
//! processes and reaches its room's webhook. Subscribers reconnect, and resume with a gap. Tokens still work, idle rooms are
//! converted too, and a channel that was created explicitly stays as it is.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;

use super::servers::{start_distant_nodes, start_nodes};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::subscription::{Subscription, Transport};
use crate::sim::stage::{ABORTED, Check, Scheduler, Stage, ensure, http_request, text};
use crate::sim::{MILLI, Random, SECOND};

const BUSY_ROOMS: usize = 4;
/// More than one step of the pass has, with the limits of most plans.
const IDLE_ROOMS: usize = 40;
const PUBLISHES: u64 = 40;
const PATIENCE: u64 = 15 * SECOND;
/// A healthy node has learned of another's reload after this time.
const REPORT_TIME_MAX: u64 = 300 * MILLI;
const EXPLICIT: &str = "/channels/room:explicit";

fn namespaces(is_durable: bool) -> Value {
    json!({"room": {"pattern": "pub-sub", "history": {"ttl": "1h"}, "timeout": "1d", "durable": is_durable}})
}

struct Room {
    name: String,
    /// A scoped token from before the conversion.
    token: String,
    /// The cursor of the only message from before the edit.
    cursor: String,
}

impl Room {
    async fn create(stage: &Stage, number: usize) -> Check<Self> {
        let name = format!("room:{number}");
        let path = format!("POST /channels/{name}");
        stage.call(&format!("{path}/messages"), "before the webhook").await?;
        let webhook = json!({"url": format!("http://backend.example/{name}"), "verify": false});
        stage.call(&format!("{path}/hooks"), &webhook.to_string()).await?;
        let token = text(&stage.call(&format!("{path}/tokens"), r#"{"may":["receive","send"]}"#).await?["token"]);
        let cursor = text(&stage.call(&format!("{path}/messages"), "old").await?["data"]["cursor"]);
        Ok(Room { name, token, cursor })
    }

    fn subscribe<'a>(&self, stage: &'a Stage, transport: Transport) -> Subscription<'a> {
        Subscription::start(stage, stage.any_server(), transport, &self.name, API_TOKEN, Some(&self.cursor))
    }

    /// `confirmed` are the messages that must be on disk. `calls` are the bodies that its webhook has got.
    async fn check(&self, stage: &Stage, confirmed: &[String], calls: &[Value]) -> Check {
        let Room { name, token, cursor } = self;
        let read = http_request(&format!("GET /channels/{name}/messages?since={cursor}&wait=0"), token, "", "");
        let response = stage.exchange(stage.any_server(), read).response(PATIENCE).await;
        ensure!(response.status == 200 && response.body["resume"] == "gap", "{name} resumes with {response:?}");
        let stored: Vec<_> = response.body["data"].as_array().unwrap().iter().map(|row| text(&row["data"])).collect();
        ensure!(confirmed.iter().all(|message| stored.contains(message)), "{name} has {stored:?} of {confirmed:?}");

        let last_gap = calls.iter().rposition(|call| call["type"] == "gap").ok_or(format!("{name} has no gap"))?;
        let mut delivered: Vec<_> = calls[last_gap + 1..].iter().map(|call| text(&call["data"]["data"])).collect();
        // Permitted by docs/webhooks.md#retries: a request can be repeated after a failure.
        delivered.dedup();
        ensure!(delivered == stored, "the webhook of {name} got {calls:?} for {stored:?}");
        Ok(())
    }
}

/// The requests that the endpoint has got, by room.
type Calls = RefCell<BTreeMap<String, Vec<Value>>>;

async fn serve_webhooks(stage: &Stage, calls: &Calls) -> Check {
    loop {
        stage.servers().serve_calls(&mut |request| {
            let head = String::from_utf8_lossy(&request.bytes[0]);
            let room = head.split(' ').nth(1).unwrap()[1..].to_owned();
            let body = serde_json::from_slice(&request.bytes[1..].concat()).unwrap();
            calls.borrow_mut().entry(room).or_default().push(body);
            Ok(UrlResponse { status: 204, ..UrlResponse::default() })
        });
        stage.sleep(50 * MILLI).await;
    }
}

fn reload(stage: &Stage, node: usize, is_durable: bool) {
    stage.servers().reload(node, &settings::reload(&namespaces(is_durable), false));
}

/// Starts the nodes that have exited, with the edited file.
async fn heal(stage: &Stage) -> Check {
    let nodes = stage.servers().count();
    for node in (0..nodes).filter(|node| stage.servers().has_exited(*node)) {
        stage.servers().restart(node);
        reload(stage, node, true);
    }
    stage.heal_cluster().await
}

/// A listing converts nothing by itself.
async fn count_durable(stage: &Stage) -> Check<usize> {
    let listed = stage.call("GET /channels?limit=1000", "").await?;
    let channels = listed["data"].as_array().unwrap();
    ensure!(channels.len() == BUSY_ROOMS + IDLE_ROOMS + 1, "a channel is missing in {listed}");
    Ok(channels.iter().filter(|channel| channel["durable"] == true).count())
}

/// Reloads the `last` node, publishes, and may fail a node. Returns the messages of each room that must be on disk.
async fn race(stage: &Stage, rooms: &[Room], last: usize) -> Check<Vec<Vec<String>>> {
    let failure = stage.pick(&[None, Some(Failure::Kill), Some(Failure::Kill), Some(Failure::Isolate)]);
    let (victim, fails_at) = (stage.any_server(), stage.below(PUBLISHES / 2));
    let spread = stage.pick(&[MILLI / 4, 2 * MILLI, 30 * MILLI]);
    let reloaded = stage.now();
    let (mut sent, mut is_reported) = (Vec::new(), true);
    reload(stage, last, true);
    for number in 0..PUBLISHES {
        if let Some(failure) = failure.filter(|_| number == fails_at) {
            is_reported = stage.now() >= reloaded + REPORT_TIME_MAX;
            stage.fail(victim, failure, 0);
        }
        let (node, room, message) = (stage.any_server(), stage.below(rooms.len() as u64) as usize, format!("{number}"));
        // Permitted by docs/spec/cluster.md#when-a-namespace-becomes-durable: a node confirms from memory until it knows that all agree.
        let must_last = node == last || is_reported && stage.now() >= reloaded + REPORT_TIME_MAX;
        let line = format!("POST /channels/{}/messages", rooms[room].name);
        sent.push((
            stage.exchange(node, http_request(&line, &rooms[room].token, "", &message)),
            room,
            message,
            must_last,
        ));
        stage.sleep(stage.below(spread)).await;
    }
    let mut confirmed = vec![Vec::new(); rooms.len()];
    for (exchange, room, message, must_last) in sent {
        let response = exchange.response(PATIENCE).await;
        // Permitted by docs/spec/cluster.md#when-a-namespace-becomes-durable: a request in progress gets 503.
        ensure!(response.status == 200 || response.has_failed(), "a publish got {response:?}");
        confirmed[room].extend((must_last && response.status == 200).then_some(message));
    }
    Ok(confirmed)
}

/// Returns whether the conversion has closed it. A failed node can close it first.
async fn check_end(stage: &Stage, mut subscription: Subscription<'_>) -> Check<bool> {
    loop {
        if let Err(code) = subscription.next(stage.now() + PATIENCE).await {
            ensure!(matches!(code, 1012 | 503 | ABORTED), "a subscriber was ended with {code}");
            return Ok(code == 1012);
        }
    }
}

async fn edit_namespace(stage: &Stage, calls: &Calls, is_previous_version: bool) -> Check<usize> {
    let mut rooms = Vec::new();
    for number in 0..BUSY_ROOMS {
        rooms.push(Room::create(stage, number).await?);
    }
    let idle = Vec::from_iter((0..IDLE_ROOMS).map(|number| format!("room:idle:{number}")));
    stage.call("POST /messages", &json!({"messages": [{"channels": idle, "data": "old"}]}).to_string()).await?;
    stage.call(&format!("PUT {EXPLICIT}"), "{}").await?;
    let explicit = stage.call(&format!("GET {EXPLICIT}"), "").await?["data"]["id"].take();
    let mut subscriptions = Vec::new();
    for room in &rooms {
        for transport in [Transport::Multiplexed, Transport::Socket, Transport::Events, Transport::Lines] {
            let mut subscription = room.subscribe(stage, transport);
            subscription.next(stage.now() + PATIENCE).await.map_err(|code| format!("{transport:?} got {code}"))?;
            subscriptions.push(subscription);
        }
    }

    let nodes = stage.servers().count();
    let last = stage.any_server();
    for node in (0..nodes).filter(|node| *node != last || is_previous_version) {
        reload(stage, node, true);
    }
    stage.sleep(2 * SECOND).await;
    for node in 0..nodes {
        let response = stage.manage(node, "POST /channels/room:idle:0/messages", "old").response(PATIENCE).await;
        ensure!(response.status == 200, "node {node} must still confirm from memory, but sent {response:?}");
    }
    ensure!(count_durable(stage).await? == 0, "a room was converted too early");
    if is_previous_version {
        return Ok(0);
    }

    let confirmed = race(stage, &rooms, last).await?;
    heal(stage).await?;
    stage.sleep(10 * SECOND).await;
    let durable = count_durable(stage).await?;
    ensure!(durable == BUSY_ROOMS + IDLE_ROOMS, "{durable} channels are durable");
    let mut closed = 0;
    for subscription in subscriptions {
        closed += usize::from(check_end(stage, subscription).await?);
    }

    for node in 0..nodes {
        stage.fail(node, Failure::Kill, 0);
    }
    heal(stage).await?;
    for node in 0..nodes {
        reload(stage, node, false);
    }
    stage.sleep(10 * SECOND).await;
    ensure!(count_durable(stage).await? == durable, "a room was converted back");
    ensure!(stage.call(&format!("GET {EXPLICIT}"), "").await?["data"]["id"] == explicit, "{EXPLICIT} was replaced");
    for (room, confirmed) in rooms.iter().zip(confirmed) {
        let calls = calls.borrow().get(&room.name).cloned().unwrap_or_default();
        room.check(stage, &confirmed, &calls).await?;
    }
    Ok(closed)
}

/// Runs one seed. Returns the number of subscribers that were closed with 1012.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let mut variables = settings::variables_without_quotas(&namespaces(false));
    variables.push("WRS_DATA_DIR=data".to_owned());
    let is_previous_version = seed % 8 == 3;
    let world = match is_previous_version {
        true => start_distant_nodes(3, &variables, 0, wrs_core::unstable::settings::PROTOCOL_MIN, seed)?,
        false => start_nodes(if seed % 8 == 2 { 1 } else { 3 }, &variables, seed)?,
    };
    let (stage, calls) = (Stage::new(Box::new(world), Random::new(seed).branch(11)), Calls::default());
    let mut scheduler = Scheduler::new(&stage);
    scheduler.spawn(serve_webhooks(&stage, &calls));
    let result = scheduler.finish(edit_namespace(&stage, &calls, is_previous_version));
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
