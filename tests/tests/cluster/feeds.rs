//! Feeds on real servers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Receiver, Runtime, Ws, attempt, scenario, until};

use crate::durable::{await_voters, with_disks};

const NAMESPACES: &str = r#"WRS_NAMESPACES={"disk":{"pattern":"pub-sub","durable":true},"user":{"pattern":"pub-sub"},
    "brief":{"pattern":"pub-sub","history":true,"timeout":"500ms"}}"#;
const SETTINGS: [&str; 6] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=manage",
    "WRS_HOOKS=true",
    "WRS_HOOKS_ALLOW=127.0.0.1",
    NAMESPACES,
];
const FEED: &str = "/channels/feed:app";

fn with_token(path: &str) -> String {
    format!("{path}{}auth={API_TOKEN}", if path.contains('?') { '&' } else { '?' })
}

/// Repeats a request on the nodes that are up until it succeeds.
fn call(cluster: &Cluster, method: &str, path: &str, body: &str) -> Value {
    until(&format!("{method} {path} succeeds"), || {
        let responses = cluster.running().filter_map(|server| attempt(server.port, method, &with_token(path), body));
        responses.into_iter().find(|response| response.status < 300).map(|response| response.json())
    })
}

fn create(cluster: &Cluster, events: &[&str]) {
    let feed = json!({"channels": ["disk:*", "user:*", "brief:*"], "events": events});
    call(cluster, "PUT", FEED, &json!({"pattern": "pub-sub", "durable": true, "feed": feed}).to_string());
}

/// A backend that follows the feed and the `resync` rule.
#[derive(Default)]
struct Consumer {
    records: Vec<Value>,
    occupied: BTreeSet<String>,
}

impl Consumer {
    fn catch_up(&mut self, cluster: &Cluster) -> &Self {
        let since = self.records.last().map_or("all", |record| record["cursor"].as_str().unwrap());
        let page = call(cluster, "GET", &format!("{FEED}/messages?since={since}&limit=1000&wait=200ms"), "");
        for record in page["data"].as_array().unwrap() {
            let source = record["source"]["channel"].as_str().unwrap_or_default().to_owned();
            match record["name"].as_str() {
                Some("wrs.feed.resync") => {
                    self.occupied = channels(&call(cluster, "GET", &format!("{FEED}/occupancy"), ""), "channel")
                }
                Some("wrs.feed.occupied") => _ = self.occupied.insert(source),
                Some("wrs.feed.vacated") => _ = self.occupied.remove(&source),
                _ => {}
            }
            self.records.push(record.clone());
        }
        self
    }

    fn await_connections(&mut self, cluster: &Cluster, count: usize) {
        until("the consumer agrees with GET /connections", || {
            let connected = channels(&call(cluster, "GET", "/connections", ""), "channels");
            (connected.len() == count && self.catch_up(cluster).occupied == connected).then_some(())
        });
    }
}

/// The channels in one field of each row, which is a name or a list of one.
fn channels(page: &Value, field: &str) -> BTreeSet<String> {
    let rows = page["data"].as_array().unwrap().iter();
    rows.filter_map(|row| row[field].as_str().or(row[field][0].as_str())).map(str::to_owned).collect()
}

fn subscribe(cluster: &Cluster, node: usize, user: &str) -> Ws {
    call(cluster, "PUT", &format!("/channels/user:{user}"), "");
    cluster.node(node).connect(&with_token(&format!("/channels/user:{user}/connect")), &[])
}

fn restart(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.start(*node);
    }
    cluster.ready();
    await_voters(cluster, cluster.up().len());
}

fn messages_survive_kills(runtime: &Runtime, nodes: usize) {
    let (_dirs, mut cluster) = with_disks(runtime, &format!("feed-messages-{nodes}"), nodes, &SETTINGS);
    create(&cluster, &["message"]);
    await_voters(&cluster, nodes);
    let ports = Mutex::new(cluster.running().map(|server| server.port).collect::<Vec<_>>());
    let (confirmed, count, is_done) = (Mutex::new(BTreeMap::new()), AtomicUsize::new(0), AtomicBool::new(false));
    let publish = |publisher: usize| {
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let (source, text) = (format!("disk:{}", number % 5), format!("{publisher}-{number}"));
            let port = ports.lock().unwrap()[number % nodes];
            let response = attempt(port, "POST", &with_token(&format!("/channels/{source}/messages")), &text);
            if let Some(receipt) = response.filter(|response| response.status == 200).map(|response| response.json()) {
                confirmed
                    .lock()
                    .unwrap()
                    .insert((source, receipt["data"]["cursor"].as_str().unwrap().to_owned()), text);
                count.fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(std::time::Duration::from_millis(10));
        }
    };
    let progress = || {
        let wanted = count.load(Ordering::Relaxed) + 30;
        until("publishers get receipts", || (count.load(Ordering::Relaxed) >= wanted).then_some(()));
    };
    thread::scope(|scope| {
        // The publishers also end if this thread panics.
        let _stop = Stop(&is_done);
        for publisher in 0..3 {
            _ = scope.spawn(move || publish(publisher));
        }
        for node in 0..nodes {
            progress();
            cluster.kill(node);
            restart(&mut cluster, &[node]);
            ports.lock().unwrap()[node] = cluster.node(node).port;
        }
        progress();
    });
    let (mut consumer, confirmed) = (Consumer::default(), confirmed.into_inner().unwrap());
    until("the feed has every confirmed message", || {
        let (mut copies, mut ends) = (BTreeMap::new(), BTreeMap::new());
        // A kill can lose the histories of `brief`, which are in memory.
        let is_loss = |record: &Value| record["name"] == "wrs.feed.gap" && record["source"].is_null();
        for record in consumer.catch_up(&cluster).records.iter().filter(|record| !is_loss(record)) {
            let [source, cursor] =
                ["channel", "cursor"].map(|field| record["source"][field].as_str().unwrap().to_owned());
            let (offset, end) =
                (cursor.split_once('-').unwrap().1.parse::<u64>().unwrap(), ends.entry(source.clone()).or_insert(0));
            assert!(offset <= *end + 1, "the first copy of {record} follows offset {end}");
            *end = offset.max(*end);
            copies.insert((source, cursor), record["data"].as_str().unwrap());
        }
        confirmed.iter().all(|(position, text)| copies.get(position) == Some(&text.as_str())).then_some(())
    });
    // The feed's markers are no data of an unknown channel.
    assert!(!cluster.running().flat_map(|server| server.log()).any(|line| line.contains("storage-orphans")));
    println!("{} confirmed messages, {} records", confirmed.len(), consumer.records.len());
}

struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Each node is killed in turn while it has the only subscriber of a channel. One of these kills also hits the feed's
/// primary.
fn occupancy_converges(runtime: &Runtime, nodes: usize) {
    let (_dirs, mut cluster) = with_disks(runtime, &format!("feed-occupancy-{nodes}"), nodes, &SETTINGS);
    create(&cluster, &["occupancy"]);
    await_voters(&cluster, nodes);
    let mut consumer = Consumer::default();
    let mut clients: Vec<Ws> = (0..nodes).map(|node| subscribe(&cluster, node, &format!("first{node}"))).collect();
    for node in (0..nodes).filter(|_| nodes > 1) {
        consumer.await_connections(&cluster, nodes);
        cluster.kill(node);
        until("the source is vacated", || {
            let is_vacated = |record: &Value| {
                record["name"] == "wrs.feed.vacated" && record["source"]["channel"] == format!("user:first{node}")
            };
            consumer.catch_up(&cluster).records.iter().any(is_vacated).then_some(())
        });
        restart(&mut cluster, &[node]);
        clients[node] = subscribe(&cluster, node, &format!("second{node}"));
    }
    consumer.await_connections(&cluster, nodes);
    let all = cluster.up();
    for node in &all {
        cluster.kill(*node);
    }
    restart(&mut cluster, &all);
    let _last = subscribe(&cluster, nodes - 1, "last");
    consumer.await_connections(&cluster, 1);
}

fn a_webhook_outlives_its_sources(runtime: &Runtime, nodes: usize) {
    let (_dirs, cluster) = with_disks(runtime, &format!("feed-webhook-{nodes}"), nodes, &SETTINGS);
    create(&cluster, &["message"]);
    let received = Arc::new(Mutex::new(Vec::new()));
    let receiver = Receiver::start({
        let received = Arc::clone(&received);
        move |call| {
            received.lock().unwrap().push(call.body["data"].clone());
            Some("200 OK")
        }
    });
    call(&cluster, "POST", &format!("{FEED}/hooks"), &json!({"url": receiver.url, "verify": false}).to_string());
    for text in ["first", "second"] {
        call(&cluster, "POST", "/channels/brief:a/messages", text);
        let is_copied = |record: &Value| record["data"] == text && record["source"]["channel"] == "brief:a";
        until("the webhook has the message", || received.lock().unwrap().iter().any(is_copied).then_some(()));
        until("the source expires", || {
            (cluster.node(0).get(&with_token("/channels/brief:a")).status == 404).then_some(())
        });
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn one_node_keeps_a_feed_correct_through_kills() {
    scenario(|runtime| {
        messages_survive_kills(runtime, 1);
        occupancy_converges(runtime, 1);
        a_webhook_outlives_its_sources(runtime, 1);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_confirmed_message_is_copied_while_each_node_is_killed() {
    scenario(|runtime| messages_survive_kills(runtime, 3));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_killed_node_vacates_its_sources_and_a_consumer_converges() {
    scenario(|runtime| occupancy_converges(runtime, 3));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_feeds_webhook_gets_the_messages_of_a_source_that_is_created_again() {
    scenario(|runtime| a_webhook_outlives_its_sources(runtime, 3));
}
