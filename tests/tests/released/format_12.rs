//! The checks for what 0.8 was the first to record: series of failures, records by their group, and records that exceed their room.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::data_durable::assert_contains;
use crate::format_10::Queue;
use crate::format_11::await_metric;
use crate::text;

impl Queue<'_> {
    /// A further failure extends the series of `stored` milliseconds, or starts one if there is none. A success ends it.
    pub(crate) fn check_failures(&self, stored: u64) {
        let failing_for = self.failing_for_after("nack");
        assert!(if stored == 0 { failing_for == 0 } else { failing_for > stored }, "{failing_for} after {stored}");
        assert_eq!(self.failing_for_after("ack"), 0);
    }

    /// Each group finds its records, whether or not they were stored with its hash.
    pub(crate) fn check_records_by_group(&self, records: &[Value]) {
        let groups: BTreeSet<&str> = records.iter().filter_map(|record| record["group"].as_str()).collect();
        for group in groups {
            let list = self.channel.below("tasks", &format!("&state=finished&group={group}"));
            let wanted = records.iter().filter(|record| record["group"] == group).cloned().collect();
            assert_contains(&self.node.server.get(&list).json()["data"], &wanted);
        }
    }

    /// A replay of the log skips and stores the same results as the versions that wrote it.
    pub(crate) fn check_shrunk_records(&self, shrunk: &Value) {
        let server = self.node.server;
        for (cursor, result) in shrunk["results"].as_object().unwrap() {
            let response = server.get(&self.channel.below(&format!("tasks/{cursor}"), "&finished=true"));
            assert_eq!(response.status, if result.is_null() { 404 } else { 200 }, "{cursor}");
            assert_eq!(response.json()["data"]["result"], *result, "{cursor}");
        }
        for (name, value) in shrunk["metrics"].as_object().unwrap() {
            await_metric(&[server], name, value);
        }
    }

    /// Leases a task, ends the lease with `action`, and returns the queue's `failingFor`.
    fn failing_for_after(&self, action: &str) -> u64 {
        let server = self.node.server;
        let lease = text(&server.post(&self.channel.below("leases", ""), "").json()["data"][0]["lease"]);
        assert_eq!(server.post(&self.channel.below(&format!("leases/{lease}/{action}"), ""), "").status, 200);
        self.node.describe(self.wanted)["failingFor"].as_u64().unwrap()
    }
}
