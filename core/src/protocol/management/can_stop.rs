//! `GET /cluster/can-stop`: whether the cluster, the durable channels and the histories can all do without some nodes right now.

use std::collections::BTreeSet;

use ::http::StatusCode;

use super::cluster::{no_node, parse_node};
use super::{Management, Pending};
use crate::api::Response;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::base::id::NodeId;
use crate::base::text::is_same_name;
use crate::broker::Broker;
use crate::codec::http::Query;
use crate::control_plane::Part;
use crate::model::operator::{ClusterView, Operation};
use crate::protocol::io::Io;
use crate::telemetry::metrics::{Gauge, Metrics};
use crate::transport::http1::StreamId;

/// The request first collects the node's metrics, and then the control plane's view.
#[derive(Debug)]
pub(super) struct StopQuery {
    nodes: BTreeSet<NodeId>,
    reasons: Vec<String>,
}

impl StopQuery {
    /// Whether a member runs, and will keep running.
    fn remains(&self, broker: &Broker, node: NodeId) -> bool {
        let members = broker.members();
        let node_session = members.get(node).and_then(|member| member.session);
        !self.nodes.contains(&node)
            && node_session.is_some_and(|node_session| !members.stopping().contains(&node_session))
    }

    /// Whether a member remains and can vote. The cluster notices a crash only later, but the link to the node's session is down
    /// at once. If the node has restarted meanwhile, it has a second link, and nothing is known about its replica yet.
    fn keeps_voting(&self, broker: &Broker, view: &ClusterView, node: NodeId) -> bool {
        let links = view.links.iter().filter(|link| parse_node(&link.node).is_ok_and(|id| id == node));
        let is_linked = links.map(|link| link.up).eq([true]);
        self.remains(broker, node) && (is_linked || broker.own_node() == Some(node))
    }

    fn check_histories(&mut self, broker: &Broker, metrics: &Metrics) {
        if metrics.gauge(Gauge::HistoriesReplicating) > 0 {
            self.reasons.push("histories are still being replicated".to_owned());
        }
        // Histories are spread evenly, and each has two copies. So one node can hold them all if each of two does.
        let members = broker.members();
        let before = members.live_count() as u64;
        let after = members.iter().filter(|(node, _)| self.remains(broker, *node)).count() as u64;
        let needed = metrics.gauge(Gauge::History).saturating_mul(before) / after.max(2);
        if needed > metrics.gauge(Gauge::HistoryLimitBytes) && after < before {
            self.reasons.push(format!(
                "each remaining node would need about {} MiB for histories, which exceeds WRS_HISTORY_MEMORY",
                needed.div_ceil(1 << 20)
            ));
        }
    }

    fn check_cluster(&mut self, broker: &Broker, view: &ClusterView) {
        if view.leader.is_none() {
            return self.reasons.push("the cluster has no leader".to_owned());
        }
        let voters = view.nodes.iter().filter(|node| node.role != Part::Learner.as_str());
        let voters = voters.filter_map(|node| parse_node(&node.id).ok());
        // A node without a data directory leaves the cluster when it stops, unless others stop at the same time.
        let leaves = |node: &NodeId| {
            self.nodes.iter().eq([node]) && broker.members().get(*node).is_some_and(|member| !member.has_data_dir())
        };
        let voters: Vec<NodeId> = voters.filter(|node| !leaves(node)).collect();
        let remaining = voters.iter().filter(|node| self.keeps_voting(broker, view, **node)).count();
        self.check_majority("the cluster", "voting nodes", remaining, voters.len());
    }

    fn check_storage(&mut self, broker: &Broker, view: &ClusterView) {
        let overview = broker.storage_overview();
        let members = broker.members();
        if overview.leadership(members).is_none() {
            return self.reasons.push("the durable channels have no leader".to_owned());
        }
        // A replica that is being added may vote by the time the nodes stop.
        let remaining = overview
            .replicas(members)
            .filter(|replica| replica.is_voter && self.keeps_voting(broker, view, replica.node))
            .count();
        self.check_majority("the durable channels", "replicas", remaining, overview.replicas(members).count());
    }

    fn check_majority(&mut self, who: &str, what: &str, remaining: usize, all: usize) {
        let needed = all / 2 + 1;
        if remaining < needed {
            self.reasons.push(format!("{who} would have {remaining} of {all} {what} and would need {needed}"));
        }
    }

    pub(super) fn response(mut self, broker: &Broker, view: &ClusterView) -> Result<Response, Problem> {
        self.check_cluster(broker, view);
        if broker.has_storage() {
            self.check_storage(broker, view);
        }
        let nodes = self.nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" and ");
        if self.reasons.is_empty() {
            return Ok(Response::message(&format!("Success: the cluster can do without {nodes}.")));
        }
        let detail = format!("Do not stop {nodes} now: {}.", self.reasons.join("; "));
        Err(Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::CannotStop))
    }
}

impl Management {
    /// Without `node` in the query, the request is about this node.
    pub(in crate::protocol) fn can_stop(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        query: Query<'_>,
    ) -> Result<(), Problem> {
        // A misspelled parameter must not turn the question into one about this node.
        if query
            .pairs()
            .any(|(name, _)| ![opt::NODES.name, "token", "auth"].iter().any(|known| is_same_name(&name, known)))
        {
            return Err(Problem::bad_request("Name the nodes with node=ID, once for each."));
        }
        let (members, mut nodes) = (io.broker.members(), BTreeSet::new());
        for ids in query.all(opt::NODES.name) {
            for id in ids.split(',') {
                nodes.insert(parse_node(id).and_then(|node| members.get(node).map(|_| node).ok_or_else(no_node))?);
            }
        }
        if nodes.is_empty() {
            nodes.extend(io.broker.own_node());
        }
        let tag = self.wait(stream, Pending::CanStop(StopQuery { nodes, reasons: Vec::new() }));
        io.broker.measure(&mut io.cx, tag, false);
        Ok(())
    }

    pub(super) fn continue_can_stop(&mut self, io: &mut Io, stream: StreamId, mut query: StopQuery, metrics: &Metrics) {
        query.check_histories(io.broker, metrics);
        io.broker.operate(&mut io.cx, self.wait(stream, Pending::CanStop(query)), Operation::View);
    }
}
