//! Serves the cluster administration API on shard 0: `GET /cluster`, requests to join, remove and recover, and the node's gauges.
//!
//! A request arrives from the shard that has the operator's connection. A `Ticket` is the id that matches a response to its request.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::context;
use crate::control_plane::{Cluster, NotReady, Part};
use crate::link::PeerLinks;
use crate::model::operator::{ClusterView, Done, LinkView, NodeView, Operation, Refused, Standing};
use crate::peer_message::{NodeCommand, Ticket};
use crate::protocol::io::Io;
use crate::telemetry::metrics::Gauge;

/// How long a request to join waits until this node serves in its new cluster. A lease and an epoch normally take a few heartbeats.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The shard that has the operator's connection, and its ticket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) shard: ShardId,
    pub(super) ticket: Ticket,
}

/// On shard 0: the operations in progress.
#[derive(Debug, Default)]
pub(super) struct Operators {
    pending: BoxedMap<Ticket, Requester>,
    last_ticket: u64,
    /// Successful joins that wait until this node serves, with their deadlines.
    joins: Vec<(Requester, Time)>,
}

impl Operators {
    #[inline]
    pub(super) fn has_joins(&self) -> bool {
        !self.joins.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.joins.first().map(|(_, deadline)| *deadline)
    }

    /// Starts an operation. Returns true if it was passed to the control plane, and false if it already has its response.
    pub(super) fn start(
        &mut self,
        io: &mut Io,
        cluster: &mut Cluster,
        peer_links: &PeerLinks,
        requester: Requester,
        operation: Operation,
    ) -> bool {
        self.last_ticket += 1;
        let (now, ticket) = (io.cx.now, Ticket(self.last_ticket));
        match operation {
            Operation::View => {
                respond(io, cluster, peer_links, requester, Ok(String::new()));
                return false;
            }
            Operation::Join { address, force } => cluster.join(now, ticket, address, force),
            Operation::Remove(node) => cluster.remove(now, ticket, node),
            Operation::Recover => cluster.recover(now, ticket),
        }
        self.pending.insert(ticket, requester);
        true
    }

    pub(super) fn on_result(
        &mut self,
        io: &mut Io,
        cluster: &Cluster,
        peer_links: &PeerLinks,
        ticket: Ticket,
        result: Result<Done, Refused>,
    ) {
        match (self.pending.remove(&ticket), result) {
            (Some(requester), Ok(Done::Joined)) => self.joins.push((requester, io.cx.now + JOIN_TIMEOUT)),
            (Some(requester), result) => {
                respond(io, cluster, peer_links, requester, result.map(|done| done.to_string()))
            }
            (None, _) => {}
        }
    }

    /// Responds to the joins for which this node is now ready, or whose deadline has passed. Returns whether there were any.
    pub(super) fn respond_to_joins(&mut self, io: &mut Io, cluster: &Cluster, peer_links: &PeerLinks) -> bool {
        let (now, is_serving, before) = (io.cx.now, io.broker.are_all_serving(&io.cx), self.joins.len());
        let is_ready = is_serving && io.broker.was_replicated() && !io.broker.is_replica_starting();
        for (requester, _) in self.joins.extract_if(.., |(_, deadline)| is_ready || *deadline <= now) {
            respond(
                io,
                cluster,
                peer_links,
                requester,
                if is_serving { Ok(Done::Joined.to_string()) } else { Err(Refused::NotServing) },
            );
        }
        self.joins.len() < before
    }
}

fn respond(io: &mut Io, cluster: &Cluster, peer_links: &PeerLinks, to: Requester, result: Result<String, Refused>) {
    let not_ready = not_ready(io, cluster);
    let result = result.map(|done| {
        Box::new(Standing { view: view(io.cx.now, cluster, peer_links, not_ready.clone()), not_ready, done })
    });
    io.broker.send_command(&mut io.cx, to.shard, NodeCommand::Operated(to.ticket, result));
}

/// Why the node should get no traffic, apart from a drain.
fn not_ready(io: &Io, cluster: &Cluster) -> Option<String> {
    let why = cluster.not_ready().or_else(|| (!io.broker.are_all_serving(&io.cx)).then_some(NotReady::Opening));
    let waits_for = |is_waiting: bool, what: &str| is_waiting.then(|| what.to_owned());
    why.map(|why| cluster.explain(why))
        .or_else(|| waits_for(!io.broker.was_replicated(), "histories are still being replicated"))
        .or_else(|| waits_for(io.broker.is_replica_starting(), "its replica of the durable channels does not vote yet"))
}

fn view(now: Time, cluster: &Cluster, peer_links: &PeerLinks, not_ready: Option<String>) -> ClusterView {
    // Without a leader, what this node remembers about the others may be outdated.
    let has_leader = cluster.is_led();
    let nodes = cluster.members().iter().map(|(node, member)| NodeView {
        id: node.to_string(),
        address: cluster.has_cluster_port().then(|| member.address.to_string()),
        role: cluster.role_of(node).as_str(),
        live: has_leader && member.session.is_some(),
        version: member.version,
        applied: cluster.applied_of(node),
    });
    let links = peer_links.current_views().filter_map(|link| {
        let up = link.up.as_ref();
        Some(LinkView {
            node: link.node?.to_string(),
            address: up.map(|up| up.address.to_string()),
            up: up.is_some(),
            seconds: up.map(|up| now.since(up.since).as_secs()),
            round_trip_us: up.and_then(|up| u64::try_from(up.round_trip?.as_micros()).ok()),
            unacknowledged: link.unacknowledged as u64,
        })
    });
    let (committed, applied) = cluster.indexes();
    ClusterView {
        id: cluster.node().to_string(),
        cluster: cluster.cluster().map(|id| format!("{id:016x}")),
        role: cluster.part().as_str(),
        term: cluster.term(),
        leader: cluster.leader().filter(|_| has_leader).map(|leader| leader.to_string()),
        epoch: cluster.members().epoch(),
        committed,
        applied,
        ready: not_ready.is_none(),
        disk: cluster.disk_trouble().map(|(trouble, why)| format!("The disk {trouble}: {why}.")),
        reason: not_ready,
        version: cluster.version(),
        apart: cluster.apart(),
        nodes: nodes.collect(),
        links: links.collect(),
    }
}

/// On shard 0: updates the gauges about the whole node.
pub(super) fn update_gauges(io: &mut Io, cluster: &Cluster) {
    let is_ready = io.cx.env.phase == context::Phase::Serving && not_ready(io, cluster).is_none();
    let fullest_namespace = fullest_namespace_percent(io);
    let catalogue_age = cluster.oldest_deletion().map(|at| io.cx.now.since(at).as_secs());
    let replica_age = io.broker.oldest_stored_deletion().map(|at| io.broker.millis().saturating_sub(at) / 1_000);
    let erase_within = io.cx.config.erase_within.filter(|_| io.cx.config.data_dir.is_some());
    let (metrics, has_leader, members) = (io.broker.metrics_mut(), cluster.is_led(), cluster.members());
    metrics.set_gauge(Gauge::Ready, is_ready.into());
    metrics.set_gauge(Gauge::HasLeader, has_leader.into());
    metrics.set_gauge(Gauge::IsLeader, (cluster.part() == Part::Leader).into());
    metrics.set_gauge(Gauge::Members, members.iter().count() as u64);
    metrics.set_gauge(Gauge::LiveMembers, if has_leader { members.live_count() as u64 } else { 0 });
    metrics.set_gauge(Gauge::ClustersApart, cluster.apart().is_some().into());
    metrics.set_gauge(Gauge::ClientMemoryBytes, io.cx.env.memory.used() as u64);
    metrics.set_gauge(Gauge::FullestNamespace, fullest_namespace);
    metrics.set_gauge(Gauge::UnerasedSeconds, catalogue_age.max(replica_age).unwrap_or(0));
    metrics.set_gauge(Gauge::EraseWithinSeconds, erase_within.map_or(0, |period| period.as_secs()));
}

fn fullest_namespace_percent(io: &Io) -> u64 {
    let (catalogue, namespaces) = (io.broker.catalogue(), io.broker.namespaces().iter());
    let percentages = namespaces
        .filter_map(|(name, namespace)| (100 * catalogue.namespace_len(name)).checked_div(namespace.max_channels));
    percentages.max().unwrap_or(0)
}

/// Sends this shard's metrics to the shard that has asked for them.
pub(super) fn send_metrics(io: &mut Io, to: ShardId, ticket: Ticket) {
    io.broker.update_gauges();
    let metrics = Box::new(io.broker.metrics().clone());
    io.broker.send_command(&mut io.cx, to, NodeCommand::Measured(ticket, metrics));
}
