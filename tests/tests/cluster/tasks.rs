//! Groups, cancels, reports of dead letters and push delivery on three nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{
    API_TOKEN, Channel, Cluster, Kind, Receiver, Runtime, Scratch, Server, attempt, exit_of, scenario, until,
};

use crate::catalogue::{Dirs, dir};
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

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn a_released_node_keeps_the_new_features_off_needs_released_before_0_4() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &SETTINGS);
        let dirs = Dirs((0..3).map(|index| dir(runtime, "tasks-mixed", index)).collect());
        cluster.seed(3);
        cluster.run_as(2, Runtime { kind: Kind::Released, ..*runtime });
        for (index, dir) in dirs.0.iter().enumerate() {
            cluster.set(index, &format!("WRS_DATA_DIR={}", dir.display()));
            cluster.start(index);
        }
        cluster.ready();
        let (server, port) = (cluster.node(0), cluster.node(0).port);
        let created = server.post("/channels", r#"{"pattern":"work-queue"}"#);
        if created.status == 503 {
            return assert!(created.text().contains("older version"), "a release without queues refuses them");
        }
        let queue = server.create(r#"{"pattern":"work-queue"}"#);
        let [_, _, waiting] = [(); 3].map(|()| insist(port, "POST", &queue.below("messages", ""))["cursor"].take());
        let tasks = insist(port, "POST", &queue.below("leases", "&limit=2&for=1h"));
        let [first, second] = [0, 1].map(|index| tasks[index]["lease"].as_str().unwrap());
        let task = format!("tasks/{}", waiting.as_str().unwrap());
        let hook = json!({"url": Receiver::start(|_| Some("204 No Content")).url}).to_string();
        let requests = [
            ("POST", queue.below("messages", "&group=g"), "x"),
            ("GET", queue.below("tasks", ""), ""),
            ("GET", queue.below(&task, ""), ""),
            ("POST", queue.below(&format!("{task}/cancel"), ""), ""),
            ("POST", queue.below(&format!("leases/{second}/release"), ""), ""),
            ("POST", queue.below("tasks/all/cancel", "&state=ready"), ""),
            ("POST", "/channels".to_owned(), r#"{"pattern":"work-queue","queue":{"groupLimit":2}}"#),
            ("POST", queue.below("hooks", ""), &hook),
        ];
        for (method, path, body) in &requests {
            let response = server.send(method, path, &[], body);
            assert!(response.status == 503 && response.text().contains("older version"), "{path}: {}", response.text());
        }
        insist(port, "POST", &queue.below(&format!("leases/{first}/nack"), "&dead=true&error=dropped"));
        for server in cluster.running() {
            let letter = insist(server.port, "GET", &queue.below("dead", ""))[0].take();
            assert_eq!((&letter["reason"], letter.get("error")), (&json!("nack"), None));
        }
        let mut released = cluster.take(2);
        released.signal("TERM");
        assert!(released.wait().success());
        cluster.run_as(2, *runtime);
        cluster.start(2);
        cluster.ready();
        // The tasks from before the upgrade can be read and cancelled too.
        for (method, path, body) in &requests {
            let status = until(path, || {
                Some(cluster.node(0).send(method, path, &[], body).status).filter(|status| *status != 503)
            });
            assert!(status < 300, "{path}: {status}");
        }
    });
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn the_group_filter_waits_for_released_nodes_and_then_keeps_them_out_needs_released_0_4() {
    scenario(|runtime| {
        let released = Runtime { kind: Kind::Released, ..*runtime };
        let mut cluster = Cluster::places(runtime, 3, &SETTINGS);
        let dirs = Dirs((0..3).map(|index| dir(runtime, "groups-mixed", index)).collect());
        cluster.seed(3);
        cluster.run_as(2, released);
        for (index, dir) in dirs.0.iter().enumerate() {
            cluster.set(index, &format!("WRS_DATA_DIR={}", dir.display()));
            cluster.start(index);
        }
        cluster.ready();
        let port = cluster.node(0).port;
        let queue = cluster.node(0).create(r#"{"pattern":"work-queue"}"#);
        for number in 0..9 {
            drop(add(cluster.node(0), &queue, number));
        }
        let group = insist(port, "GET", &queue.below("tasks", ""))[0]["group"].as_str().unwrap().to_owned();
        let cancel = |server: &Server| {
            let url = format!("http://127.0.0.1:{}", server.port);
            exit_of(
                *runtime,
                &[
                    "tasks",
                    "cancel",
                    &queue.id,
                    &queue.token,
                    "all",
                    "--state",
                    "blocked",
                    "--group",
                    &group,
                    "--url",
                    &url,
                ],
            )
        };
        for server in cluster.running() {
            let (code, _, error) = cancel(server);
            assert!(code == Some(1) && error.contains("older version"), "{code:?}: {error}");
        }
        for route in ["tasks/all/cancel", "dead/all/retry", "dead/all/discard"] {
            let state = if route.starts_with("tasks") { "&state=blocked" } else { "" };
            assert_eq!(cluster.node(0).post(&queue.below(route, &format!("{state}&group={group}")), "").status, 503);
        }
        assert_eq!(insist(port, "POST", &queue.below("dead/all/retry", ""))["count"], 0);

        cluster.kill(2);
        cluster.run_as(2, *runtime);
        cluster.start(2);
        cluster.ready();
        assert_eq!(
            until("the group is cancelled", || Some(cancel(cluster.node(2))).filter(|outcome| outcome.0 == Some(0))).1,
            "2\n"
        );
        assert_eq!(insist(port, "GET", &queue.below("tasks", "&state=blocked")).as_array().unwrap().len(), 4);

        let scratch = Scratch::new();
        let (file, url) = (scratch.path().join("wrs.backup"), format!("http://127.0.0.1:{port}"));
        let (code, _, error) =
            exit_of(released, &["backup", file.to_str().unwrap(), "--url", &url, "--auth", API_TOKEN]);
        assert_eq!(code, Some(0), "the released command cannot read the backup: {error}");

        // This change follows the record of the cancel in the control log.
        cluster.node(2).channel("pub-sub");
        cluster.kill(2);
        let (code, _, error) = exit_of(released, &["-p", "0", "-n", "0", "--data-dir", dirs.0[2].to_str().unwrap()]);
        assert!(code != Some(0) && error.contains("version"), "{code:?}: {error}");
    });
}
