//! Heals a cluster, and checks that its nodes agree again.

use serde_json::{Value, json};

use super::{Check, RESPONSE_TIME_MAX, Stage};
use crate::sim::SECOND;

const HEALING_TIME_MAX: u64 = 60 * SECOND;

impl Stage {
    /// Returns once all nodes are ready, and agree on the leader, the term and the members.
    pub(crate) async fn heal_cluster(&self) -> Check {
        self.servers().heal();
        let nodes = self.servers().count();
        let agree = async || {
            let first = self.view(0, nodes).await?;
            for node in 1..nodes {
                let view = self.view(node, nodes).await?;
                ensure!(view == first, "node 0 reports {first}, but node {node} reports {view}");
            }
            Ok(())
        };
        self.eventually(self.now() + HEALING_TIME_MAX, async || Ok(agree().await)).await
    }

    /// What a node reports, if it is ready and knows a leader and all nodes.
    async fn view(&self, node: usize, nodes: usize) -> Check<Value> {
        let status = self.manage(node, "GET /readyz", "").response(RESPONSE_TIME_MAX).await.status;
        let view = self.manage(node, "GET /cluster", "").response(RESPONSE_TIME_MAX).await.body["data"].take();
        let mut ids: Vec<_> =
            view["nodes"].as_array().into_iter().flatten().map(|node| node["id"].to_string()).collect();
        ids.sort();
        ensure!(
            status == 200 && !view["leader"].is_null() && ids.len() >= nodes,
            "node {node} has {status} and {view}"
        );
        Ok(json!({"leader": view["leader"], "term": view["term"], "ready": view["ready"], "nodes": ids}))
    }
}
