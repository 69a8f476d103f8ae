//! The operator's view of the partition that stores the durable channels: its state, its recovery, and removing its replicas.

use std::time::Duration;

use ::http::StatusCode;
use serde::Serialize;
use wrs_storage::protocol::Health;

use super::{ID, Management, Pending};
use crate::base::id::{Life, NodeId};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::model::operator::{ClusterView, Operation};
use crate::protocol::io::{AdapterTimer, Io};
use crate::rest::{Answer, Problem};
use crate::transport::http1::StreamId;

/// How long a node may take to leave the partition, which can need an election.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a recovery is awaited. It reads the whole store.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// A request to remove a node that has a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    node: NodeId,
    deadline: Time,
}

#[derive(Serialize)]
struct ReplicaView {
    node: String,
    voter: bool,
    lag: u64,
}

#[derive(Serialize)]
struct StorageView {
    leader: Option<String>,
    /// That of this node's replica.
    state: &'static str,
    bytes: u64,
    replicas: Vec<ReplicaView>,
}

/// The body of `GET /cluster`.
#[derive(Serialize)]
struct Body<'a> {
    #[serde(flatten)]
    cluster: &'a ClusterView,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<StorageView>,
}

fn view(broker: &Broker) -> StorageView {
    let (overview, members) = (broker.storage_overview(), broker.members());
    let leader = overview.leadership(members).and_then(|leadership| members.node_of(Life(leadership.session)));
    // Without a leader, this node's own record of the replicas is the only one after a restart.
    let status = if overview.leader.replicas.is_empty() { &overview.local } else { &overview.leader };
    let replicas = status.replicas.iter();
    StorageView {
        leader: leader.map(|node| node.to_string()),
        state: match overview.local.health {
            Health::Absent => "absent",
            Health::Opening => "opening",
            Health::Ready => "ready",
            Health::OutOfSpace => "out-of-space",
            Health::Damaged => "damaged",
        },
        bytes: status.bytes,
        replicas: replicas
            .map(|replica| ReplicaView {
                node: NodeId(replica.node).to_string(),
                voter: replica.is_voter,
                lag: replica.lag,
            })
            .collect(),
    }
}

pub(super) fn cluster_response(broker: &Broker, cluster: &ClusterView) -> Answer {
    Answer::data("Success: the cluster.", &Body { cluster, storage: broker.has_storage().then(|| view(broker)) })
}

/// Whether the partition can do without a node. That is unknown while it has no leader.
fn is_dispensable(broker: &Broker, node: NodeId) -> bool {
    let overview = broker.storage_overview();
    overview.leadership(broker.members()).is_some()
        && overview.leader.replicas.iter().all(|replica| replica.node != node.0)
}

pub(super) fn recovered(result: Result<(), String>) -> Result<Answer, Problem> {
    result.map_err(|why| Problem::new(StatusCode::CONFLICT, format!("The storage was not recovered: {why}.")))?;
    Ok(Answer::message("Success: the durable channels continue from this node's copy. All cursors have changed."))
}

impl Management {
    /// `POST /cluster/storage/recover`.
    pub(in crate::protocol) fn recover_storage(&mut self, io: &mut Io, stream: StreamId) -> Result<(), Problem> {
        if !io.broker.has_storage() {
            return recovered(Err("the cluster has never had a durable channel".to_owned())).map(drop);
        }
        let tag = self.wait(stream, Pending::RecoverStorage);
        io.broker.recover_storage(&mut io.cx, tag);
        io.set_timer(&mut None, ID, AdapterTimer::Client(tag.key), Some(io.cx.now + RECOVERY_TIMEOUT));
        Ok(())
    }

    /// Removes a node from the cluster, once it has left the partition.
    pub(super) fn remove_with_replica(&mut self, io: &mut Io, stream: StreamId, node: NodeId) {
        let (broker, members) = (&*io.broker, io.broker.members());
        // The control plane refuses an unknown node and the only one.
        let is_removable = members.get(node).is_some() && members.iter().count() > 1;
        if !broker.has_storage() || !is_removable || is_dispensable(broker, node) {
            return self.operate(io, stream, Operation::Remove(node));
        }
        io.broker.remove_replica(&mut io.cx, node.0);
        self.check_removal(io, stream, Removal { node, deadline: io.cx.now + REMOVAL_TIMEOUT });
    }

    pub(super) fn check_removal(&mut self, io: &mut Io, stream: StreamId, removal: Removal) {
        if is_dispensable(io.broker, removal.node) {
            return self.operate(io, stream, Operation::Remove(removal.node));
        }
        if io.cx.now >= removal.deadline {
            let detail = "The node was not removed, because it could not leave the storage of the durable channels, which needs \
                          a majority of its replicas. If they are lost for good, use POST /cluster/storage/recover first.";
            return io.respond(stream, Err(Problem::new(StatusCode::CONFLICT, detail)));
        }
        let key = self.wait(stream, Pending::Remove(removal)).key;
        io.set_timer(&mut None, ID, AdapterTimer::Client(key), Some(io.cx.now + REMOVAL_CHECK_INTERVAL));
    }
}
