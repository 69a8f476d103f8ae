//! Groups, cancels, reports of dead letters and push delivery on three nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Channel, Receiver, Server, attempt, scenario, until};

use crate::durable::{DURABLE, await_voters, storage_leader, texts, with_disks};

const SETTINGS: [&str; 5] = [
    "WRS_HOOKS=true",
    "WRS_HOOKS_ALLOW=127.0.0.1",
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=DELETE:/reset",
];

/// Repeats a request until its result is known. Returns the response's `data`, which is null for a 404 or a 409.
fn insist(port: u16, method: &str, path: &str) -> Value {
    until(path, || {
        let response = attempt(port, method, path, "")?;
        assert!(matches!(response.status, 200 | 404 | 409 | 503 | 504), "{path}: {}", response.json());
        (response.status < 500).then(|| response.json()["data"].take())
    })
}

/// Adds the task `number` to one of three groups, and returns its cursor.
fn add(server: &Server, queue: &Channel, number: usize) -> String {
    let (path, text) = (queue.below("messages", &format!("&group=g{}", number % 3)), number.to_string());
    until("the task is added", || {
        server.send("POST", &path, &[("Idempotency-Key", &text)], &text).json()["data"]["cursor"]
            .as_str()
            .map(str::to_owned)
    })
}

fn is_empty(server: &Server, queue: &Channel) -> bool {
    let queue = insist(server.port, "GET", &queue.resource());
    ["ready", "delayed", "leased", "blocked"].iter().all(|state| queue[state] == 0)
}

#[test]
#[ignore = "long: scripts/test-long"]
fn groups_and_cancels_hold_through_a_failover() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = with_disks(runtime, "tasks-failover", 3, &SETTINGS);
        let queue =
            cluster.node(0).create(r#"{"pattern":"work-queue","queue":{"lease":"1s","attempts":-1,"backoff":0}}"#);
        let cursors: Vec<_> = (0..90).map(|number| add(cluster.node(number % 3), &queue, number)).collect();
        await_voters(&cluster, 3);
        let leader = storage_leader(&cluster);
        let [working, cancelling] = [1, 2].map(|step| (leader + step) % 3);
        let (port, other_port) = (cluster.node(working).port, cluster.node(cancelling).port);
        // The tasks whose cancellation is confirmed, and the order in which each group's tasks were leased.
        let (cancelled, mut order) = (Mutex::new(BTreeSet::new()), BTreeMap::<String, Vec<usize>>::new());
        thread::scope(|scope| {
            scope.spawn(|| {
                for number in (0..90).step_by(2) {
                    insist(other_port, "POST", &queue.below(&format!("tasks/{}/cancel", cursors[number]), ""));
                    cancelled.lock().unwrap().insert(number);
                }
            });
            for round in 0.. {
                if round == 3 {
                    cluster.kill(leader);
                }
                let cancelled_before = cancelled.lock().unwrap().clone();
                let tasks = insist(port, "POST", &queue.below("leases", "&limit=9&wait=200ms"));
                for task in tasks.as_array().unwrap() {
                    let number = task["data"].as_str().unwrap().parse().unwrap();
                    assert!(!cancelled_before.contains(&number), "{task} is leased after its cancel");
                    order.entry(task["group"].as_str().unwrap().to_owned()).or_default().push(number);
                    insist(port, "POST", &queue.below(&format!("leases/{}/ack", task["lease"].as_str().unwrap()), ""));
                }
                let groups: BTreeSet<_> =
                    tasks.as_array().unwrap().iter().map(|task| task["group"].to_string()).collect();
                assert_eq!(groups.len(), tasks.as_array().unwrap().len(), "a group has two leases: {tasks}");
                if groups.is_empty() && is_empty(cluster.node(working), &queue) {
                    break;
                }
            }
        });
        assert!(order.values().all(|numbers| numbers.is_sorted()), "{order:?}");
        assert_eq!(order.values().flatten().filter(|number| *number % 2 == 1).count(), 45);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn pushed_tasks_and_reports_survive_the_loss_of_every_node_in_turn() {
    scenario(|runtime| {
        let received = Arc::new(Mutex::new(BTreeMap::<String, Vec<usize>>::new()));
        let recorded = received.clone();
        let receiver = Receiver::start(move |call| {
            let (task, mut recorded) = (&call.body["data"], recorded.lock().unwrap());
            let number: usize = task["data"].as_str().unwrap().parse().unwrap();
            recorded.entry(task["group"].as_str().unwrap().to_owned()).or_default().push(number);
            Some(if number % 10 == 7 { "422 Unprocessable Content\r\nWRS-Dead: true" } else { "204 No Content" })
        });
        let (_dirs, mut cluster) =
            with_disks(runtime, "tasks-push", 3, &[&SETTINGS[..], &["WRS_NODE_SNAPSHOT_LENGTH=2"]].concat());
        let reports = cluster.node(0).create(DURABLE);
        let queue = cluster.node(0).create(r#"{"pattern":"work-queue"}"#);
        let (path, settings) =
            (format!("{}?auth={API_TOKEN}", queue.resource()), json!({"queue": {"deadLetters": reports.id}}));
        until("the settings are changed", || {
            (cluster.node(0).send("PATCH", &path, &[], &settings.to_string()).status == 200).then_some(())
        });
        let hook = json!({"url": receiver.url, "concurrency": 3, "timeout": "2s"});
        assert_eq!(cluster.node(1).post(&queue.below("hooks", ""), &hook.to_string()).status, 201);
        for lost in 0..3 {
            await_voters(&cluster, 3);
            for number in lost * 20..(lost + 1) * 20 {
                if number % 20 == 10 {
                    cluster.kill(lost);
                }
                add(cluster.node((lost + 1) % 3), &queue, number);
            }
            until("the tasks are done", || is_empty(cluster.node((lost + 1) % 3), &queue).then_some(()));
            cluster.start(lost);
            cluster.ready();
        }
        let received = received.lock().unwrap();
        assert!(received.values().all(|numbers| numbers.is_sorted()), "{received:?}");
        assert_eq!(received.values().flatten().collect::<BTreeSet<_>>().len(), 60);
        until("every dead letter is reported", || {
            (BTreeSet::from_iter(texts(cluster.node(0), &reports)).len() == 6).then_some(())
        });
        for server in cluster.running() {
            let hook = insist(server.port, "GET", &queue.below("hooks", ""))[0].take();
            assert_eq!(["concurrency", "inFlight", "lag"].map(|field| hook[field].as_u64()), [3, 0, 0].map(Some));
        }
    });
}
