//! The checks for what 0.7 was the first to record: the records of finished tasks, with their results, workers and traces.

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Channel, Server, until};

use crate::data_0_2::items;
use crate::data_0_3::now;
use crate::data_durable::assert_contains;
use crate::format_10::Queue;
use crate::text;

/// Together, these tasks exceed the 1 MiB that the recorded `WRS_MAX_STORAGE` leaves for records.
const LARGE_TASKS: usize = 25;
const LARGE_TASK_BYTES: usize = 60_000;

/// Waits until every server reports this value.
pub(crate) fn await_metric(servers: &[&Server], name: &str, value: &Value) {
    let sample = format!("{name} {value}");
    let has_sample =
        |server: &&Server| server.get(&format!("/metrics?auth={API_TOKEN}")).text().lines().any(|line| line == sample);
    until(&format!("every node reports {sample}"), || servers.iter().all(has_sample).then_some(()));
}

/// Removes the fields that a backup does not hold from a queue's lists of tasks.
pub(crate) fn remove_workers(lists: &mut Value) {
    for task in lists.as_object_mut().unwrap().values_mut().flat_map(|tasks| tasks.as_array_mut().unwrap()) {
        task.as_object_mut().unwrap().retain(|field, _| field != "startedAt" && field != "worker");
    }
}

fn task_path(channel: &Channel, task: &Value, query: &str) -> String {
    channel.below(&format!("tasks/{}", text(&task["cursor"])), query)
}

impl Queue<'_> {
    /// Each of the `records` is listed and found, but is not a task. A new record is listed before them.
    pub(crate) fn check_records(&self, records: &[Value]) {
        let server = self.node.server;
        assert_contains(&self.records(), &json!(records));
        self.check_records_by_group(records);
        for record in records {
            let found = server.get(&task_path(self.channel, record, "&finished=true")).json()["data"].take();
            assert_contains(&found, record);
            assert_eq!(found.get("result"), record.get("result"), "a result of null differs from none");
            assert_eq!(server.get(&task_path(self.channel, record, "")).status, 404);
        }

        let started = now();
        let newest = self.finish_task_with_lost_lease();
        let listed = self.records();
        assert_contains(&listed, &json!([&[newest], records].concat()));
        let finished = listed[0]["finishedAt"].as_u64().unwrap() / 1_000;
        assert!(finished.abs_diff(started) < 600, "the record does not have the present time: {listed}");

        if self.wanted["drops"] == true {
            assert_eq!(self.manage("PATCH", "", &[], r#"{"queue":{"keep":false}}"#), 200);
            until("the records are deleted", || (self.records() == json!([])).then_some(()));
        }
    }

    /// New records evict all the stored ones, which needs the stored totals and order.
    pub(crate) fn check_eviction(&self) {
        let server = self.node.server;
        for _ in 0..LARGE_TASKS {
            assert_eq!(server.publish(self.channel, &"x".repeat(LARGE_TASK_BYTES)).status, 200);
            assert_eq!(self.manage("POST", "/tasks/all/cancel?state=ready", &[], ""), 200);
        }
        for record in items(&self.wanted["finished"]) {
            assert_eq!(server.get(&task_path(self.channel, record, "&finished=true")).status, 404, "{record}");
        }
    }

    /// Runs the first ready task, whose previous lease was lost. Returns what its record must contain.
    fn finish_task_with_lost_lease(&self) -> Value {
        let (server, task) = (self.node.server, &self.wanted["lists"]["ready"][0]);
        let fields = ["cursor", "data", "traceparent", "tracestate"];
        let mut record: Value = fields.into_iter().map(|field| (field, task[field].clone())).collect();
        let leased = server.post(&self.channel.below("leases", "&worker=later"), "").json()["data"][0].take();
        assert_contains(&leased, &record);
        assert_eq!(leased["leaseLost"], true, "{leased}");
        let ack = self.channel.below(&format!("leases/{}/ack", text(&leased["lease"])), "");
        assert_eq!(server.post(&ack, r#"{"result":6}"#).status, 200);
        record["worker"] = "later".into();
        record["result"] = 6.into();
        record
    }

    fn records(&self) -> Value {
        self.node.server.get(&self.channel.below("tasks", "&state=finished")).json()["data"].take()
    }
}
