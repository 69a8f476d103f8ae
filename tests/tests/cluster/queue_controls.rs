//! Pauses, limits, replacements and schedules on three nodes, in backups, and beside released nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Scratch, Server, attempt, scenario, until};

use crate::backup::{back_up, restore};
use crate::catalogue::dir;
use crate::durable::{await_voters, storage_leader, with_disks};

pub(crate) const SETTINGS: [&str; 4] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=manage",
    r#"WRS_NAMESPACES={"jobs":{"pattern":"work-queue"}}"#,
];

/// `rest` continues the queue's path.
pub(crate) fn target(rest: &str) -> String {
    format!("/channels/jobs:a{rest}{}auth={API_TOKEN}", if rest.contains('?') { '&' } else { '?' })
}

/// Repeats a request until it succeeds.
pub(crate) fn call(port: u16, method: &str, rest: &str, body: &str) -> Value {
    until(rest, || {
        let response = attempt(port, method, &target(rest), body)?;
        assert!(matches!(response.status, 200 | 201 | 503 | 504), "{rest}: {}", response.json());
        (response.status < 300).then(|| response.json())
    })
}

pub(crate) fn queue(server: &Server) -> Value {
    until("the queue is described", || {
        Some(server.get(&target("")).json()["data"].take()).filter(|queue| queue["ready"].is_u64())
    })
}

fn add(server: &Server, query: &str, count: usize) {
    let headers = [("Content-Type", "application/x-ndjson"), ("Idempotency-Key", &*format!("{query}{count}"))];
    let path = target(&format!("/messages?{query}"));
    until("the tasks are added", || {
        (server.send("POST", &path, &headers, &"x\n".repeat(count)).status == 200).then_some(())
    });
}

/// Returns how many seconds eight workers take for these tasks at 20 per second.
fn work_at_rate(cluster: &Cluster, count: u64) -> f64 {
    call(cluster.node(0).port, "PUT", "", r#"{"queue":{"rate":"20/1s"}}"#);
    add(cluster.node(1), "", count as usize);
    await_voters(cluster, 3);
    let (leases, start) = (&AtomicU64::new(0), Instant::now());
    thread::scope(|scope| {
        for port in (0..8).map(|worker| cluster.node(worker % 3).port) {
            scope.spawn(move || {
                let mut acks = Vec::new();
                while leases.load(Ordering::Relaxed) < count || !acks.is_empty() {
                    let response = call(port, "POST", "/leases?wait=300ms", &json!({"acks": acks}).to_string());
                    acks = response["data"].as_array().unwrap().iter().map(|task| task["lease"].clone()).collect();
                    leases.fetch_add(acks.len() as u64, Ordering::Relaxed);
                }
            });
        }
    });
    let seconds = start.elapsed().as_secs_f64();
    println!("{count} tasks took {leases:?} leases and {seconds:.2} s");
    assert_eq!(
        (leases.load(Ordering::Relaxed), queue(cluster.node(2))["totals"]["succeeded"].as_u64()),
        (count, Some(count))
    );
    seconds
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn workers_get_the_whole_rate_load_test() {
    scenario(|runtime| {
        let (_dirs, cluster) = with_disks(runtime, "controls-rate", 3, &SETTINGS);
        assert!((14.8..17.0).contains(&work_at_rate(&cluster, 300)));
    });
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_priority_gets_the_next_free_place_of_its_group_ahead_of_fifty_thousand_tasks_load_test() {
    scenario(|runtime| {
        let (_dirs, cluster) = with_disks(runtime, "controls-priority", 3, &SETTINGS);
        let port = cluster.node(0).port;
        call(port, "PUT", "", r#"{"queue":{"ordered":false,"groupLimit":2,"lease":"1h"}}"#);
        // Each size makes another idempotency key.
        for count in (3_900..).take(13) {
            add(cluster.node(count % 3), "group=seller", count);
        }
        let running = call(port, "POST", "/leases?limit=9", "")["data"].take();
        assert!(queue(cluster.node(1))["blocked"].as_u64() > Some(50_000));
        add(cluster.node(2), "group=seller&priority=1", 1);
        assert_eq!(call(port, "POST", "/leases", "")["data"], json!([]), "it must respect the group's limit");
        let next = call(port, "POST", "/leases?limit=9", &json!({"acks": [running[0]["lease"]]}).to_string());
        assert_eq!(json!([next["data"][0]["priority"], next["data"][1]]), json!([1, null]));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn limits_and_a_pause_apply_to_all_nodes_and_survive_a_failover_and_a_restore() {
    scenario(|runtime| {
        let (_dirs, mut cluster) =
            with_disks(runtime, "controls-pause", 3, &[&SETTINGS[..], &["WRS_NODE_SNAPSHOT_LENGTH=2"]].concat());
        assert!(work_at_rate(&cluster, 30) >= 1.35);
        let leader = storage_leader(&cluster);
        let (other, port) = ((leader + 1) % 3, cluster.node((leader + 2) % 3).port);
        call(port, "PATCH", "", r#"{"queue":{"concurrency":2}}"#);
        add(cluster.node(other), "group=g&replace=true", 2);
        let task = call(port, "POST", "/leases?wait=5s", "")["data"][0].take();
        call(port, "POST", &format!("/leases/{}/nack?dead=true&stack=here", task["lease"].as_str().unwrap()), "");
        call(port, "POST", "/pause", "");
        add(cluster.node(other), "", 5);
        let workers: Vec<_> =
            (0..100).map(|worker| cluster.node(worker % 3).connect(&target("/connect"), &[])).collect();
        until("all workers wait", || (queue(cluster.node(other))["waitingWorkers"] == 100).then_some(()));
        drop(workers);

        cluster.kill(leader);
        let scratch = Scratch::new();
        let (file, data) = (scratch.path().join("wrs.backup"), scratch.path().join("data"));
        until("the backup is taken", || back_up(runtime, cluster.node(other), &file).ok());
        restore(runtime, &file, &data, &[]).unwrap();
        let restored = runtime.start(&[&SETTINGS[..], &[&format!("WRS_DATA_DIR={}", data.display())]].concat());
        for server in [cluster.node(other), &restored] {
            let shown = queue(server);
            assert_eq!(json!([shown["paused"], shown["ready"], shown["queue"]["rate"]]), json!([true, 5, "20/1s"]));
            assert_eq!([&shown["totals"]["added"], &shown["totals"]["dead"]], [37, 1]);
            assert_eq!(call(server.port, "GET", "/dead", "")["data"][0]["stack"], "here");
            assert_eq!(call(server.port, "POST", "/leases", "")["data"], json!([]));
            call(server.port, "PATCH", "", r#"{"queue":{"rate":false}}"#);
            call(server.port, "POST", "/resume", "");
            call(server.port, "POST", "/leases?limit=5", "");
            assert_eq!(queue(server)["leased"], 2);
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_schedule_adds_one_task_through_a_kill_at_its_due_time_and_after_an_outage_needs_cc() {
    scenario(|runtime| {
        use std::time::{Duration, UNIX_EPOCH};

        let hour = |number: u64| 1_800_000_000 + 3_600 * number;
        let clock = wrs_tests::real::ShiftedClock::new(&dir(runtime, "controls-clock", 0), hour(0) + 1);
        let further = [r#"WRS_SCHEDULES={"hourly":{"queue":"jobs:a","cron":"@hourly"}}"#, &clock.setting()];
        let (_dirs, mut cluster) = with_disks(runtime, "controls-schedule", 3, &[&SETTINGS[..], &further].concat());
        let expect_run = |server: &Server, due: u64, added: u64| {
            let last = || server.get(&format!("/schedules?auth={API_TOKEN}")).json()["data"][0]["last"].take();
            until("the run is added", || (last() == due * 1_000).then_some(()));
            assert_eq!(
                call(server.port, "GET", "/tasks", "")["data"][0]["data"],
                json!({"due": due * 1_000}).to_string()
            );
            assert_eq!(queue(server)["totals"]["added"], added);
        };
        let has_totals = || cluster.node(0).get(&target("")).json()["data"]["totals"].is_object();
        until("the schedule has created its queue", || has_totals().then_some(()));
        await_voters(&cluster, 3);

        let leader = storage_leader(&cluster);
        clock.set(hour(1) - 2);
        thread::sleep(Duration::from_millis(2_002 - u64::from(UNIX_EPOCH.elapsed().unwrap().subsec_millis())));
        cluster.kill(leader);
        expect_run(cluster.node((leader + 1) % 3), hour(1), 1);

        for index in cluster.up() {
            cluster.kill(index);
        }
        clock.set(hour(5) + 60);
        cluster.set(
            leader,
            r#"WRS_SCHEDULES={"hourly":{"queue":"jobs:a","cron":"@hourly"},"new":{"queue":"jobs:a","cron":"@hourly"}}"#,
        );
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        expect_run(cluster.node(leader), hour(5), 2);
        assert!(cluster.node(leader).logged("node-settings-differ").contains("schedules"));
    });
}
