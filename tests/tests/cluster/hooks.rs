//! Webhook delivery while primaries are killed and the receiver fails intermittently.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use wrs_tests::real::{Call, Channel, Cluster, Receiver, Runtime, attempt, scenario, until};

use crate::resume::primary_of;

/// Enough channels that each node is likely to be the primary of some.
const CHANNELS: usize = 9;
/// The receiver fails one in this many requests.
const FAILS_ONE_IN: u64 = 10;

/// A request that the receiver has processed: its id, and the offsets of its messages.
type Taken = (String, Vec<u64>);

/// The parameters of a run.
struct Run {
    /// How many primaries are killed, one at a time.
    deaths: usize,
    /// The minimum number of confirmed messages per channel.
    messages: u64,
    /// The interval between a publisher's messages.
    pause: Duration,
    /// The maximum number of messages per webhook request.
    batch: usize,
}

/// Returns the offsets of the messages in a request.
fn numbers(call: &Call) -> Vec<u64> {
    assert_eq!(call.body["type"], "messages", "{call:?}");
    let number = |message: &Value| message["cursor"].as_str()?.split_once('-')?.1.parse().ok();
    call.body["data"].as_array().unwrap().iter().map(|message| number(message).unwrap()).collect()
}

/// Every message arrives at least once and in order, although nodes die and the receiver fails one request in ten. A
/// duplicate is always an exact repeat of the previous request.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_webhook_skips_nothing_while_primaries_die() {
    scenario(|runtime| {
        skips_nothing(runtime, &Run { deaths: 4, messages: 1, pause: Duration::from_millis(5), batch: 50 })
    });
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_hundred_thousand_messages_and_ten_deaths_load_test() {
    scenario(|runtime| {
        let messages = 100_000_u64.div_ceil(CHANNELS as u64);
        skips_nothing(runtime, &Run { deaths: 10, messages, pause: Duration::ZERO, batch: 200 });
    });
}

/// The requests that the receiver has processed, by path.
type AllTaken = Arc<Mutex<BTreeMap<String, Vec<Taken>>>>;

/// Starts a receiver that fails one request in ten. Every second failure occurs after the request has been processed.
fn failing(all: AllTaken) -> Receiver {
    let requests = AtomicU64::new(0);
    Receiver::start(move |call| {
        let number = requests.fetch_add(1, Ordering::Relaxed);
        let (fails, is_late) = (number % FAILS_ONE_IN == 7, number / FAILS_ONE_IN % 2 == 1);
        if !fails || is_late {
            let request = (call.id.clone(), numbers(&call));
            all.lock().unwrap().entry(call.path).or_default().push(request);
        }
        Some(if fails { "503 Service Unavailable" } else { "204 No Content" })
    })
}

/// Publishes to the nodes round-robin until the run ends. Returns the offset of the last confirmed message.
fn send(path: &str, ports: &Mutex<Vec<u16>>, run: &Run, is_over: &AtomicBool) -> u64 {
    let mut end = 0;
    for turn in 0.. {
        let port = { *ports.lock().unwrap().iter().cycle().nth(turn % 3).unwrap() };
        let response = attempt(port, "POST", path, "hello").filter(|response| response.status == 200);
        if let Some(receipt) = response {
            end = receipt.json()["data"]["cursor"].as_str().unwrap().split_once('-').unwrap().1.parse().unwrap();
        }
        if is_over.load(Ordering::Relaxed) && end >= run.messages {
            break;
        }
        thread::sleep(run.pause);
    }
    end
}

/// Checks that one webhook's requests are in order and have no gap. Returns the number of messages and of repeated
/// requests.
fn check(taken: &[Taken]) -> (u64, usize) {
    let (mut known, mut repeats, mut last) = (0, 0, None::<&Taken>);
    for request in taken {
        if last.is_some_and(|last| last.0 == request.0) {
            assert_eq!(last, Some(request), "another request under the same id");
            repeats += 1;
            continue;
        }
        let next = known + request.1.len() as u64;
        assert!(request.1.iter().copied().eq(known + 1..=next), "{request:?} after {known}");
        known = next;
        last = Some(request);
    }
    (known, repeats)
}

fn skips_nothing(runtime: &Runtime, run: &Run) {
    let mut cluster = Cluster::of(runtime, 3, &["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"]);
    let all = AllTaken::default();
    let receiver = failing(all.clone());
    let history = r#"{"pattern":"pub-sub","history":{"size":100000,"ttl":"1h","bytes":"32MiB"}}"#;
    let channels: Vec<_> = (0..CHANNELS).map(|number| cluster.node(number % 3).create(history)).collect();
    for (number, channel) in channels.iter().enumerate() {
        let wanted = format!(r#"{{"url":"{}/{number}","batch":{{"size":{}}}}}"#, receiver.url, run.batch);
        let response = cluster.node(number % 3).post(&channel.below("hooks", ""), &wanted);
        assert_eq!(response.status, 201, "{response:?}");
    }
    let alive = |cluster: &Cluster| cluster.running().map(|server| server.port).collect::<Vec<u16>>();
    let (ports, is_over) = (Mutex::new(alive(&cluster)), AtomicBool::new(false));
    let ends: Vec<u64> = thread::scope(|scope| {
        let (ports, is_over) = (&ports, &is_over);
        let sender = |channel: &Channel| {
            let path = channel.below("messages", "");
            scope.spawn(move || send(&path, ports, run, is_over))
        };
        let senders: Vec<_> = channels.iter().map(sender).collect();
        for death in 0..run.deaths {
            thread::sleep(Duration::from_millis(700));
            let primary = primary_of(&cluster, &channels[death % CHANNELS]);
            cluster.kill(primary);
            *ports.lock().unwrap() = alive(&cluster);
            cluster.ready();
            thread::sleep(Duration::from_millis(500));
            cluster.start(primary);
            cluster.ready();
            *ports.lock().unwrap() = alive(&cluster);
        }
        is_over.store(true, Ordering::Relaxed);
        senders.into_iter().map(|sender| sender.join().unwrap()).collect()
    });
    let (mut messages, mut repeats) = (0, 0);
    for (number, end) in ends.into_iter().enumerate() {
        let taken = until("the hook has sent everything", || {
            let taken = all.lock().unwrap().get(&format!("/{number}"))?.clone();
            (taken.last()?.1.last()? >= &end).then_some(taken)
        });
        let (more, again) = check(&taken);
        messages += more;
        repeats += again;
    }
    assert!(repeats > 0, "no failure happened after the messages began");
    println!("{messages} messages, {repeats} repeated requests, {} primaries killed", run.deaths);
}
