//! The records of tasks on three nodes, in backups, and beside nodes of version 0.6.

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Runtime, Scratch, Server, scenario, until};

use crate::backup::{back_up, restore};
use crate::durable::{await_voters, storage_leader, with_disks};
use crate::queue_controls::{SETTINGS, call, target};

const PARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
const KEEP: &str = r#"{"queue":{"keep":"1d","lease":"1h"}}"#;

/// Adds a task with a trace context.
fn add(server: &Server) {
    let send = || server.send("POST", &target("/messages"), &[("traceparent", PARENT)], "task");
    until("the task is added", || (send().status == 200).then_some(()));
}

fn lease(server: &Server) -> Value {
    until("a task is leased", || call(server.port, "POST", "/leases?wait=1s&worker=w", "")["data"].get(0).cloned())
}

fn ack(server: &Server, task: &Value) -> Value {
    call(server.port, "POST", &format!("/leases/{}/ack", task["lease"].as_str().unwrap()), r#"{"result":[7]}"#)
}

fn find(server: &Server, task: &Value) -> Value {
    call(server.port, "GET", &format!("/tasks/{}?finished=true", task["cursor"].as_str().unwrap()), "")["data"].take()
}

fn records(server: &Server) -> Value {
    call(server.port, "GET", "/tasks?state=finished", "")["data"].take()
}

fn has_metric(server: &Server, sample: &str) -> bool {
    server.get(&format!("/metrics?auth={API_TOKEN}")).text().lines().any(|line| line == sample)
}

/// Runs tasks until one leaves a complete record. The nodes learn of an upgrade at different times.
fn await_record(server: &Server) {
    until("a task has a record", || {
        add(server);
        ack(server, &lease(server));
        let newest = records(server).get(0)?.clone();
        (json!([newest["result"], newest["worker"], newest["traceparent"]]) == json!([[7], "w", PARENT])).then_some(())
    });
}

/// Starts `restorer` on a backup of the server.
fn restored(runtime: &Runtime, server: &Server, restorer: &Runtime, scratch: &Scratch) -> Server {
    let (file, data) = (scratch.path().join("wrs.backup"), scratch.path().join("data"));
    until("the backup is taken", || back_up(runtime, server, &file).ok());
    restore(restorer, &file, &data, &[]).unwrap();
    restorer.start(&[&SETTINGS[..], &[&format!("WRS_DATA_DIR={}", data.display())]].concat())
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_result_survives_a_kill_of_the_leader_but_is_in_no_backup() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = with_disks(runtime, "records-kill", 3, &SETTINGS);
        call(cluster.node(0).port, "PUT", "", KEEP);
        cluster.running().for_each(add);
        await_voters(&cluster, 3);
        let leader = storage_leader(&cluster);
        let other = (leader + 1) % 3;
        let [finished, running] = [other, leader].map(|index| lease(cluster.node(index)));
        let started = find(cluster.node(other), &running);
        ack(cluster.node(other), &finished);
        cluster.kill(leader);
        for server in cluster.running() {
            let record = find(server, &finished);
            assert_eq!(json!([record["state"], record["result"], record["worker"]]), json!(["succeeded", [7], "w"]));
        }
        ack(cluster.node(other), &running);
        let record = find(cluster.node(other), &running);
        assert_eq!(record["startedAt"], started["startedAt"]);
        assert!(record["finishedAt"].as_u64().unwrap() > started["startedAt"].as_u64().unwrap());
        cluster.start(leader);
        cluster.ready();
        until("every replica has both", || {
            cluster.running().all(|server| has_metric(server, "wrs_task_records 2")).then_some(())
        });

        let scratch = Scratch::new();
        let server = restored(runtime, cluster.node(other), runtime, &scratch);
        assert_eq!(records(&server), json!([]));
        assert_eq!(lease(&server)["traceparent"], PARENT);
        await_record(&server);
    });
}
