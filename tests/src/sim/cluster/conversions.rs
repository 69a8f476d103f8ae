//! A namespace becomes durable node by node, while its rooms are in use and a node fails.
//!
//! Nothing is converted before the last node has the new file. Each confirmed message is then stored once and under its cursor, whether
//! it was published before, during or after the conversion, and survives the loss of all processes. It reaches its room's subscribers,
//! webhook and feed in order and without a gap. Without a failure, nobody is disconnected or gets a message twice. Tokens and idempotency
//! keys still work, idle rooms are converted too, and a channel that must stay in memory does.
//!
//! A room for which the storage has no room keeps serving, and neither loses nor reorders what arrives during the attempts.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;

use super::servers::start_nodes;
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
const EXPLICIT: &str = "/channels/room:explicit";
const FEED: &str = "/channels/feed:all";
const KEY: &str = "Idempotency-Key: old\r\n";

fn namespaces(is_durable: bool) -> Value {
    json!({"room": {"pattern": "pub-sub", "history": {"ttl": "1h"}, "timeout": "1d", "durable": is_durable}})
}

struct Room {
    name: String,
    /// A scoped token from before the conversion.
    token: String,
    /// The cursor before the messages that the webhook gets.
    start: String,
    /// The cursor of the next message, which has an idempotency key.
    keyed: Value,
}

/// A message's cursor and its text.
type Message = (String, String);

fn message(row: &Value) -> Message {
    (text(&row["cursor"]), text(&row["data"]))
}

/// Permitted by docs/webhooks.md#retries: a delivery can be repeated after a failure.
fn without_repeats(messages: impl Iterator<Item = Message>, has_failed: bool) -> Vec<Message> {
    let mut first_ones = Vec::new();
    for message in messages {
        if !has_failed || !first_ones.contains(&message) {
            first_ones.push(message);
        }
    }
    first_ones
}

impl Room {
    async fn create(stage: &Stage, number: usize) -> Check<Self> {
        let name = format!("room:{number}");
        let path = format!("POST /channels/{name}");
        if number == 0 {
            stage.call(&format!("PUT /channels/{name}"), "{}").await?;
        }
        let start = text(&stage.call(&format!("{path}/messages"), "before the webhook").await?["data"]["cursor"]);
        let webhook = json!({"url": format!("http://backend.example/{name}"), "verify": false});
        stage.call(&format!("{path}/hooks"), &webhook.to_string()).await?;
        let token = text(&stage.call(&format!("{path}/tokens"), r#"{"may":["receive","send"]}"#).await?["token"]);
        let mut room = Room { name, token, start, keyed: Value::Null };
        room.keyed = room.publish_keyed(stage).await?;
        Ok(room)
    }

    async fn publish_keyed(&self, stage: &Stage) -> Check<Value> {
        let request = http_request(&format!("POST /channels/{}/messages", self.name), &self.token, KEY, "old");
        let mut response = stage.exchange(stage.any_server(), request).response(PATIENCE).await;
        ensure!(response.status == 200, "a publish with a key got {response:?}");
        Ok(response.body["data"]["cursor"].take())
    }

    fn subscribe<'a>(&self, stage: &'a Stage, transport: Transport) -> Subscription<'a> {
        Subscription::start(stage, stage.any_server(), transport, &self.name, API_TOKEN, Some(&self.start))
    }

    /// Reads the messages after `start`.
    async fn stored(&self, stage: &Stage) -> Check<Vec<Message>> {
        let Room { name, token, start, .. } = self;
        let line = format!("GET /channels/{name}/messages?since={start}&wait=0&limit=1000");
        let response = stage.exchange(stage.any_server(), http_request(&line, token, "", "")).response(PATIENCE).await;
        ensure!(response.status == 200 && response.body["resume"] == "exact", "{name} resumes with {response:?}");
        Ok(response.body["data"].as_array().unwrap().iter().map(message).collect())
    }

    /// Checks what the webhook and the feed have got.
    fn check_consumers(&self, stored: &[Message], calls: &[Value], records: &[Value], has_failed: bool) -> Check {
        let name = &self.name;
        let delivered = without_repeats(calls.iter().map(|call| message(&call["data"])), has_failed);
        ensure!(delivered == stored, "the webhook of {name} got {calls:?} for {stored:?}");
        let own = records.iter().filter(|record| record["source"]["channel"] == *name);
        let own = own.map(|record| (text(&record["source"]["cursor"]), text(&record["data"])));
        let copied = without_repeats(own.filter(|(cursor, _)| *cursor != self.start), has_failed);
        ensure!(copied == stored, "the feed has {copied:?} of {name}, which has {stored:?}");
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
    ensure!(channels.len() == BUSY_ROOMS + IDLE_ROOMS + 2, "a channel is missing in {listed}");
    Ok(channels.iter().filter(|channel| channel["durable"] == true && channel["feed"].is_null()).count())
}

/// Reloads the `last` node, publishes, and may fail a node. Returns the texts that each room must have.
async fn race(stage: &Stage, rooms: &[Room], last: usize, failure: Option<Failure>) -> Check<Vec<Vec<String>>> {
    let (victim, fails_at) = (stage.any_server(), stage.below(PUBLISHES));
    let spread = stage.pick(&[MILLI / 4, 2 * MILLI, 10 * MILLI, 30 * MILLI]);
    // Its messages have no receipts, so it keeps publishing while its room is sealed.
    let plain = stage.websocket(&format!("/channels/{}/connect", rooms[0].name), &rooms[0].token).await?;
    let (mut sent, mut expected) = (Vec::new(), vec![vec!["old".to_owned()]; rooms.len()]);
    reload(stage, last, true);
    for number in 0..PUBLISHES {
        if let Some(failure) = failure.filter(|_| number == fails_at) {
            stage.fail(victim, failure, 0);
        }
        plain.send_text(&format!("plain {number}"));
        expected[0].extend(failure.is_none().then(|| format!("plain {number}")));
        let (room, text) = (stage.below(rooms.len() as u64) as usize, number.to_string());
        let request = match number % 4 {
            0 => {
                let batch = json!({"messages": [{"channels": [rooms[room].name, "room:idle:1"], "data": text}]});
                http_request("POST /messages", API_TOKEN, "", &batch.to_string())
            }
            _ => http_request(&format!("POST /channels/{}/messages", rooms[room].name), &rooms[room].token, "", &text),
        };
        sent.push((stage.exchange(stage.any_server(), request), room, text));
        stage.sleep(stage.below(spread)).await;
    }
    for (exchange, room, text) in sent {
        let response = exchange.response(PATIENCE).await;
        let is_confirmed = response.status == 200 && response.body["failed"].as_u64().unwrap_or(0) == 0;
        // Permitted by docs/spec/cluster.md#when-a-namespace-becomes-durable: a request in progress can get 503 or 504.
        ensure!(response.status == 200 || response.has_failed(), "a publish got {response:?}");
        expected[room].extend(is_confirmed.then_some(text));
    }
    Ok(expected)
}

/// Checks that a subscriber has got the `stored` messages. Returns whether it is still connected, which only a failed node prevents.
async fn check_received(stage: &Stage, mut subscription: Subscription<'_>, stored: &[Message]) -> Check<bool> {
    for expected in stored {
        match subscription.next(stage.now() + PATIENCE).await {
            Ok(frame) => ensure!(message(&frame) == *expected, "a subscriber got {frame} instead of {expected:?}"),
            Err(code) => {
                ensure!(matches!(code, 1012 | 503 | ABORTED), "a subscriber was ended with {code}");
                return Ok(false);
            }
        }
    }
    Ok(true)
}

async fn edit_namespace(stage: &Stage, calls: &Calls) -> Check<usize> {
    let feed = json!({"pattern": "pub-sub", "durable": stage.below(2) == 0, "history": {"size": 10_000, "ttl": "1h"}, "feed": {"channels": ["room:*"]}});
    stage.call(&format!("PUT {FEED}"), &feed.to_string()).await?;
    let mut rooms = Vec::new();
    for number in 0..BUSY_ROOMS {
        rooms.push(Room::create(stage, number).await?);
    }
    let idle = Vec::from_iter((0..IDLE_ROOMS).map(|number| format!("room:idle:{number}")));
    stage.call("POST /messages", &json!({"messages": [{"channels": idle, "data": "old"}]}).to_string()).await?;
    stage.call(&format!("PUT {EXPLICIT}"), r#"{"durable":false}"#).await?;
    let mut subscriptions = Vec::new();
    for (number, room) in rooms.iter().enumerate() {
        for transport in [Transport::Multiplexed, Transport::Socket, Transport::Events, Transport::Lines] {
            let mut subscription = room.subscribe(stage, transport);
            subscription.next(stage.now() + PATIENCE).await.map_err(|code| format!("{transport:?} got {code}"))?;
            subscriptions.push((number, subscription));
        }
    }

    let nodes = stage.servers().count();
    let last = stage.any_server();
    for node in (0..nodes).filter(|node| *node != last) {
        reload(stage, node, true);
    }
    stage.sleep(2 * SECOND).await;
    for node in 0..nodes {
        let response = stage.manage(node, "POST /channels/room:idle:0/messages", "old").response(PATIENCE).await;
        ensure!(response.status == 200, "node {node} must still confirm from memory, but sent {response:?}");
    }
    ensure!(count_durable(stage).await? == 0, "a room was converted too early");

    // A single node that fails before the conversion loses what it has in memory.
    let failure = stage.pick(&[None, None, Some(Failure::Kill), Some(Failure::Kill), Some(Failure::Isolate)]);
    let failure = failure.filter(|_| nodes > 1);
    let expected = race(stage, &rooms, last, failure).await?;
    heal(stage).await?;
    stage.sleep(10 * SECOND).await;
    let durable = count_durable(stage).await?;
    ensure!(durable == BUSY_ROOMS + IDLE_ROOMS, "{durable} channels are durable");

    let mut stored = Vec::new();
    for (room, expected) in rooms.iter().zip(expected) {
        ensure!(room.publish_keyed(stage).await? == room.keyed, "{} has forgotten a key", room.name);
        stage.call(&format!("POST /channels/{}/messages", room.name), "last").await?;
        let messages = room.stored(stage).await?;
        let count = |wanted: &String| messages.iter().filter(|(_, text)| text == wanted).count();
        let is_complete = expected.iter().chain(messages.iter().map(|(_, text)| text)).all(|text| count(text) == 1);
        ensure!(is_complete, "{} has {messages:?} for {expected:?}", room.name);
        let plain = messages.iter().filter_map(|(_, text)| text.strip_prefix("plain ")?.parse::<u64>().ok());
        ensure!(plain.is_sorted(), "{} has reordered {messages:?}", room.name);
        stored.push(messages);
    }
    stage.sleep(10 * SECOND).await;
    let mut connected = 0;
    for (room, subscription) in subscriptions {
        let is_connected = check_received(stage, subscription, &stored[room]).await?;
        ensure!(is_connected || failure.is_some(), "a subscriber of room {room} has stopped without a failure");
        connected += usize::from(is_connected);
    }
    let records = stage.call(&format!("GET {FEED}/messages?since=all&limit=1000"), "").await?["data"].take();
    for (room, stored) in rooms.iter().zip(&stored) {
        let calls = calls.borrow().get(&room.name).cloned().unwrap_or_default();
        room.check_consumers(stored, &calls, records.as_array().unwrap(), failure.is_some())?;
    }

    calls.borrow_mut().clear();
    for node in 0..nodes {
        stage.fail(node, Failure::Kill, 0);
    }
    heal(stage).await?;
    for node in 0..nodes {
        reload(stage, node, false);
    }
    stage.sleep(10 * SECOND).await;
    ensure!(count_durable(stage).await? == durable, "a room was converted back");
    ensure!(calls.borrow().is_empty(), "webhooks have repeated {:?}", calls.borrow());
    for (room, stored) in rooms.iter().zip(stored) {
        ensure!(room.stored(stage).await? == stored, "{} has not survived a restart", room.name);
    }
    Ok(connected)
}

/// A single node is killed as soon as it has confirmed a message under the edited file.
async fn kill_after_receipt(stage: &Stage) -> Check<usize> {
    stage.call("POST /channels/room:0/messages", "old").await?;
    let idle = Vec::from_iter((0..IDLE_ROOMS).map(|number| format!("room:-{number}")));
    stage.call("POST /messages", &json!({"messages": [{"channels": idle, "data": "old"}]}).to_string()).await?;
    reload(stage, 0, true);
    stage.call("POST /channels/room:0/messages", "new").await?;
    stage.fail(0, Failure::Kill, 0);
    heal(stage).await?;
    stage.sleep(10 * SECOND).await;
    let page = stage.call("GET /channels/room:0/messages?since=all&wait=0", "").await?;
    let stored = Vec::from_iter(page["data"].as_array().unwrap().iter().map(|row| text(&row["data"])));
    ensure!(stored == ["old", "new"], "the room has {stored:?}");
    // The others were at any stage of their conversion.
    let listed = stage.call("GET /channels?limit=1000", "").await?;
    ensure!(
        listed["data"].as_array().unwrap().iter().all(|room| room["durable"] == true),
        "not all of {listed} are durable"
    );
    Ok(0)
}

/// Each reload starts another attempt to convert a room that is larger than the storage, while every node has a publisher.
async fn fail_for_lack_of_room(stage: &Stage) -> Check<usize> {
    let room = "/channels/room:large";
    stage.call(&format!("PUT {room}"), r#"{"history":{"size":10000,"bytes":"4MiB"}}"#).await?;
    let mut start = String::new();
    for _ in 0..24 {
        start = text(&stage.call(&format!("POST {room}/messages"), &"x".repeat(50_000)).await?["data"]["cursor"]);
    }
    let mut publishers = Vec::new();
    for _ in 0..4 {
        publishers.push(stage.websocket(&format!("{room}/connect"), API_TOKEN).await?);
    }
    let nodes = stage.servers().count();
    let spread = stage.pick(&[MILLI, 4 * MILLI, 20 * MILLI]);
    for number in 0..5 * PUBLISHES {
        if number % PUBLISHES == 0 {
            for node in 0..nodes {
                reload(stage, node, number / PUBLISHES != 3);
            }
        }
        for (publisher, socket) in publishers.iter().enumerate() {
            socket.send_text(&format!("{publisher} {number}"));
        }
        stage.sleep(stage.below(spread)).await;
    }
    stage.sleep(10 * SECOND).await;
    stage.call(&format!("POST {room}/messages"), "last").await?;
    let page = stage.call(&format!("GET {room}/messages?since={start}&wait=0&limit=1000"), "").await?;
    let stored = Vec::from_iter(page["data"].as_array().unwrap().iter().map(|row| text(&row["data"])));
    for publisher in 0..publishers.len() {
        let prefix = format!("{publisher} ");
        let own = Vec::from_iter(stored.iter().filter_map(|text| text.strip_prefix(&prefix)?.parse::<u64>().ok()));
        ensure!(own.iter().copied().eq(0..5 * PUBLISHES), "the room has {own:?} of publisher {publisher}");
    }
    ensure!(stage.call(&format!("GET {room}"), "").await?["data"]["durable"] != true, "the room was converted");
    Ok(0)
}

/// Runs one seed. Returns the number of subscribers that have stayed connected.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let mut variables = settings::variables_without_quotas(&namespaces(false));
    variables.push("WRS_DATA_DIR=data".to_owned());
    let lacks_room = seed % 4 == 3;
    variables.extend(lacks_room.then(|| "WRS_MAX_STORAGE=1MiB".to_owned()));
    let world = start_nodes(if seed % 4 == 2 { 1 } else { 3 }, &variables, seed)?;
    let (stage, calls) = (Stage::new(Box::new(world), Random::new(seed).branch(11)), Calls::default());
    let mut scheduler = Scheduler::new(&stage);
    scheduler.spawn(serve_webhooks(&stage, &calls));
    let result = match seed % 8 {
        _ if lacks_room => scheduler.finish(fail_for_lack_of_room(&stage)),
        6 => scheduler.finish(kill_after_receipt(&stage)),
        _ => scheduler.finish(edit_namespace(&stage, &calls)),
    };
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
