//! `/cluster` and `/readyz`.

use ::http::StatusCode;

use super::{Management, Pending, storage};
use crate::api::problem::Problem;
use crate::api::{RETRY_AFTER, Response};
use crate::auth::grant::Denied;
use crate::base::id::NodeId;
use crate::broker::Broker;
use crate::context;
use crate::model::operator::{Operation, Refused, Standing};
use crate::protocol::io::Io;
use crate::protocol::request::{check_disk, not_serving, shutting_down};
use crate::transport::http1::StreamId;

/// What the control plane was asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ClusterQuery {
    Status,
    Readiness,
    /// The reason why a change was refused.
    Refusal,
    Operation,
    /// The removal of a node from a cluster with durable channels.
    Removal,
}

impl ClusterQuery {
    pub(super) fn response(self, broker: &Broker, result: Result<Box<Standing>, Refused>) -> Result<Response, Problem> {
        let status = result.map_err(|refused| problem(&refused))?;
        match (self, status.not_ready) {
            (ClusterQuery::Status, _) => Ok(storage::cluster_response(broker, &status.view)),
            (ClusterQuery::Operation, _) => Ok(Response::message(&status.done)),
            (ClusterQuery::Removal, _) => Ok(storage::removal_response(broker, &status.done)),
            (ClusterQuery::Readiness, None) => Ok(Response::message("Success: the node is ready.")),
            (ClusterQuery::Readiness, Some(why)) => {
                Err(Problem::unavailable(format!("The node is not ready: {why}."), RETRY_AFTER))
            }
            (ClusterQuery::Refusal, why) => {
                let why = why.as_deref().unwrap_or("the cluster had no leader");
                Err(Problem::unavailable(format!("Nothing was changed: {why}."), RETRY_AFTER))
            }
        }
    }
}

/// A node takes its first lease only once it serves. So check this last, or it would hide the reason why the node does not serve.
pub(super) fn check_first_lease(io: &Io) -> Result<(), Problem> {
    if io.cx.config.engine.is_some() && io.broker.leases().is_pending() {
        return Err(Problem::unavailable("The node has no lease in the engine (WRS_ENGINE) yet.", RETRY_AFTER));
    }
    Ok(())
}

fn problem(refused: &Refused) -> Problem {
    let detail = format!("The operation failed: {refused}.");
    let status = match refused {
        Refused::WouldLoseChannels
        | Refused::WouldLeaveCluster
        | Refused::NoClusterSecret
        | Refused::Busy
        | Refused::HasLeader
        | Refused::Alone => StatusCode::CONFLICT,
        Refused::Unreachable(_) | Refused::NotAccepted(_) => StatusCode::BAD_GATEWAY,
        Refused::TimedOut | Refused::NotServing => StatusCode::GATEWAY_TIMEOUT,
        Refused::NoSuchNode => StatusCode::NOT_FOUND,
        Refused::NoLeader => return Problem::unavailable(detail, RETRY_AFTER),
    };
    Problem::new(status, detail)
}

pub(super) fn no_node() -> Problem {
    Problem::not_found("Node not found. GET /cluster lists the node ids.")
}

pub(super) fn parse_node(id: &str) -> Result<NodeId, Problem> {
    u64::from_str_radix(id, 16).map(NodeId).map_err(|_| no_node())
}

impl Management {
    pub(super) fn ask(&mut self, io: &mut Io, stream: StreamId, query: ClusterQuery, operation: Operation) {
        io.broker.operate(&mut io.cx, self.wait(stream, Pending::Cluster(query)), operation);
    }

    pub(in crate::protocol) fn cluster_status(&mut self, io: &mut Io, stream: StreamId) {
        self.ask(io, stream, ClusterQuery::Status, Operation::View);
    }

    pub(in crate::protocol) fn readiness(&mut self, io: &mut Io, stream: StreamId) -> Result<(), Problem> {
        if io.cx.env.phase != context::Phase::Serving {
            return Err(shutting_down());
        }
        if io.broker.current().engine.is_loading() {
            return Err(Problem::revocations_unknown());
        }
        if io.broker.must_shed_clients(&io.cx) {
            return Err(not_serving(io.broker));
        }
        if io.broker.current().lacks_definitions {
            return Err(Denied::DefinitionsUnknown.into());
        }
        self.ask(io, stream, ClusterQuery::Readiness, Operation::View);
        Ok(())
    }

    pub(in crate::protocol) fn operate(&mut self, io: &mut Io, stream: StreamId, operation: Operation) {
        self.ask(io, stream, ClusterQuery::Operation, operation);
    }

    pub(in crate::protocol) fn remove_node(&mut self, io: &mut Io, stream: StreamId, id: &str) -> Result<(), Problem> {
        self.remove_with_replica(io, stream, parse_node(id)?);
        Ok(())
    }

    /// Refuses a change that was certainly not made, with the reason that the control plane knows.
    pub(in crate::protocol) fn refuse_change(&mut self, io: &mut Io, stream: StreamId) {
        // A node stays ready for a while after its disk fails, so its readiness would not give this reason.
        match check_disk(io.broker) {
            Ok(()) => self.ask(io, stream, ClusterQuery::Refusal, Operation::View),
            Err(problem) => io.respond(stream, Err(problem)),
        }
    }
}
