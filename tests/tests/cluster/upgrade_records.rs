//! The records of finished tasks while the nodes of a released version are replaced.

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Cluster, Server, until};

use crate::upgrade_durable::insist;

pub(crate) struct RecordTraffic {
    queue: Channel,
    /// The cursor, worker and result of each finished task, newest first.
    finished: Vec<Value>,
    /// The tasks that were leased at the previous stage of the upgrade, with their workers.
    running: Vec<(Value, String)>,
}

impl RecordTraffic {
    pub(crate) fn new(server: &Server) -> Self {
        let queue = server.create(r#"{"pattern":"work-queue","queue":{"keep":"1d","lease":"1h"}}"#);
        // A new cluster stores records only once its nodes know each other's versions.
        let keeps_records = || server.post(&queue.below("leases", ""), "").json()["keep"].is_u64();
        until("the queue keeps records", || keeps_records().then_some(()));
        RecordTraffic { queue, finished: Vec::new(), running: Vec::new() }
    }

    /// Every node finishes a task of the previous stage and starts another, whatever its version. Then each must list all records.
    pub(crate) fn run_stage(&mut self, cluster: &Cluster) {
        for (server, (task, worker)) in cluster.running().zip(std::mem::take(&mut self.running)) {
            let result = json!({"number": self.finished.len()});
            let ack = self.queue.below(&format!("leases/{}/ack", task["lease"].as_str().unwrap()), "");
            insist(server.port, &ack, &json!({"result": result}).to_string());
            self.finished.insert(0, json!([task["cursor"], worker, result]));
        }
        for server in cluster.running() {
            let worker = format!("worker-{}", self.finished.len() + self.running.len());
            insist(server.port, &self.queue.below("messages", ""), "task");
            let leases = self.queue.below("leases", &format!("&wait=10s&worker={worker}"));
            self.running.push((insist(server.port, &leases, "")[0].take(), worker));
        }
        for server in cluster.running() {
            let list = self.queue.below("tasks", "&state=finished");
            let records = until("the records are listed", || server.get(&list).json()["data"].as_array().cloned());
            let found = records.iter().map(|record| json!([record["cursor"], record["worker"], record["result"]]));
            assert_eq!(found.collect::<Vec<_>>(), self.finished);
        }
    }
}
