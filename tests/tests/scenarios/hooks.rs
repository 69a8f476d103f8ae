//! Unresponsive webhook receivers must not delay publishes or other webhooks.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver as Inbox, channel};
use std::time::{Duration, Instant};

use wrs_tests::real::{Channel, PATIENCE, Receiver, Server, scenario, until};

/// The number of webhooks whose receiver never responds.
const DEAD: usize = 1_000;
/// The number of messages per latency measurement.
const MESSAGES: usize = 100;
/// With the unresponsive receivers, latency must stay below this multiple of the baseline, plus `SLACK` for a busy machine.
const RATIO_MAX: u32 = 3;
const SLACK: Duration = Duration::from_millis(20);

fn hook(server: &Server, channel: &Channel, url: &str) {
    let path = format!("{}/hooks?token={}", channel.resource(), channel.token);
    assert_eq!(server.post(&path, &format!(r#"{{"url":"{url}"}}"#)).status, 201);
}

fn send(server: &Server, channel: &Channel) {
    let path = format!("{}/messages?token={}", channel.resource(), channel.token);
    assert_eq!(server.post(&path, "hello").status, 200);
}

/// Returns the median latencies from a publish to its receipt, and from a publish to its webhook call.
fn times(server: &Server, channel: &Channel, calls: &Inbox<()>) -> [Duration; 2] {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..MESSAGES {
        let start = Instant::now();
        send(server, channel);
        times[0].push(start.elapsed());
        calls.recv_timeout(PATIENCE).unwrap();
        times[1].push(start.elapsed());
    }
    times.map(|mut times| {
        times.sort();
        times[MESSAGES / 2]
    })
}

#[test]
#[ignore = "long: scripts/test-long"]
fn dead_receivers_slow_neither_messages_nor_other_hooks() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"]);
        let [alive, dead] = [0, 1].map(|_| server.create(r#"{"pattern":"pub-sub","history":true}"#));
        let (sender, calls) = channel();
        let sender = Mutex::new(sender);
        let called = std::sync::Arc::new(AtomicUsize::new(0));
        let count = called.clone();
        let receiver = Receiver::start(move |call| match &call.path[..] {
            "/alive" => {
                sender.lock().unwrap().send(()).unwrap();
                Some("204 No Content")
            }
            _ => {
                count.fetch_add(1, Ordering::Relaxed);
                None
            }
        });
        hook(&server, &alive, &format!("{}/alive", receiver.url));
        for _ in 0..DEAD {
            hook(&server, &dead, &format!("{}/dead", receiver.url));
        }
        let before = times(&server, &alive, &calls);
        send(&server, &dead);
        until("all dead receivers are called", || (called.load(Ordering::Relaxed) == DEAD).then_some(()));
        let meanwhile = times(&server, &alive, &calls);
        println!("latency of receipt and webhook: {before:?} before, {meanwhile:?} with {DEAD} unresponsive receivers");
        for (before, meanwhile) in before.into_iter().zip(meanwhile) {
            assert!(meanwhile < RATIO_MAX * before + SLACK, "{before:?} became {meanwhile:?}");
        }
    });
}
