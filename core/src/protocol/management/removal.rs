//! `DELETE /cluster/{id}` for a node that has a replica of the durable channels: it waits until another node has taken that over.

use std::time::Duration;

use ::http::StatusCode;

use super::cluster::ClusterQuery;
use super::{ID, Management, Pending};
use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::model::operator::Operation;
use crate::protocol::io::{AdapterTimer, Io};
use crate::transport::http1::StreamId;

/// How long a request waits for a replica that is being copied. Proxies commonly give up after a minute.
const COPY_TIMEOUT: Duration = Duration::from_secs(45);
/// How long it waits while nothing is being copied. An election takes less.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often the nodes are reminded that the node is leaving, because they forget it.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Removal {
    node: NodeId,
    deadline: Time,
    /// When another replica was last seen catching up.
    progressed_at: Time,
    announce_at: Time,
    had_replica: bool,
}

fn conflict(reason: &str) -> Problem {
    Problem::new(StatusCode::CONFLICT, format!("The node was not removed, because {reason}."))
}

/// Why a removal makes no progress.
fn obstacle(broker: &Broker, node: NodeId) -> Problem {
    let (overview, members) = (broker.storage_overview(), broker.members());
    if overview.leadership(members).is_none() {
        return conflict(
            "it could not leave the storage of the durable channels, which needs a majority of its replicas. If they \
             are lost for good, use POST /cluster/storage/recover first",
        );
    }
    conflict(&match overview.replicas(members).find(|replica| replica.node != node && !replica.is_live) {
        Some(down) => format!("node {} has another replica and is down. Start or remove that node first", down.node),
        None => "no other node can take its replica. Each node without one is down or short of disk space".to_owned(),
    })
}

impl Management {
    /// Removes a node from the cluster, once it has left the partition.
    pub(super) fn remove_with_replica(&mut self, io: &mut Io, stream: StreamId, node: NodeId) {
        let (members, now) = (io.broker.members(), io.cx.now);
        // The control plane refuses an unknown node and the only one.
        let is_removable = members.get(node).is_some() && members.iter().count() > 1;
        if !io.broker.has_storage() || !is_removable {
            return self.operate(io, stream, Operation::Remove(node));
        }
        let deadline = now + COPY_TIMEOUT;
        let removal = Removal { node, deadline, progressed_at: now, announce_at: now, had_replica: false };
        self.check_removal(io, stream, removal);
    }

    pub(super) fn check_removal(&mut self, io: &mut Io, stream: StreamId, mut removal: Removal) {
        let node = removal.node;
        let now = io.cx.now;
        if now >= removal.announce_at {
            removal.announce_at = now + ANNOUNCE_INTERVAL;
            io.broker.remove_replica(&mut io.cx, node.0);
        }
        let overview = io.broker.storage_overview();
        let members = io.broker.members();
        // Without a leader, it is unknown who has a replica.
        if overview.leadership(members).is_some() {
            let has_replica = overview.replicas(members).any(|replica| replica.node == node);
            let is_catching_up =
                overview.replicas(members).any(|replica| replica.node != node && replica.is_live && !replica.is_voter);
            removal.had_replica |= has_replica;
            // The others need the node's vote until they have learned of its removal.
            let is_needed = has_replica || removal.had_replica && is_catching_up;
            if !is_needed {
                return self.ask(io, stream, ClusterQuery::Removal, Operation::Remove(node));
            }
            if is_catching_up {
                removal.progressed_at = now;
            }
        }
        if now >= removal.progressed_at + IDLE_TIMEOUT {
            return io.respond(stream, Err(obstacle(io.broker, node)));
        }
        if now >= removal.deadline {
            let problem = conflict("its replica is still being copied to another node. Repeat the request to continue");
            return io.respond(stream, Err(problem.coded(ErrorCode::ReplicaMoving)));
        }
        let key = self.wait(stream, Pending::Remove(removal)).key;
        io.set_timer(&mut None, ID, AdapterTimer::Client(key), Some(now + CHECK_INTERVAL));
    }
}
