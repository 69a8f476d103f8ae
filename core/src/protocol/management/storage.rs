//! The operator's view of the partition that stores the durable channels: its state and its recovery.

use std::time::Duration;

use ::http::StatusCode;
use serde::Serialize;
use wrs_storage::protocol::Health;

use super::{ID, Management, Pending};
use crate::api::Response;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::base::id::NodeSession;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::codec::http::Query;
use crate::model::operator::ClusterView;
use crate::model::storage::REPLICAS;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::request::not_serving;
use crate::transport::http1::StreamId;

/// How long a recovery waits for this node to serve, which takes a few seconds after `POST /cluster/recover`.
const SERVING_TIMEOUT: Duration = Duration::from_secs(20);
const SERVING_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a recovery is awaited. It reads the whole store.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub(super) struct RecoveryRequest {
    discards_data: bool,
    /// When it stops waiting for this node to serve.
    deadline: Time,
}

#[derive(Serialize)]
struct ReplicaView {
    node: String,
    live: bool,
    voter: bool,
    lag: u64,
}

#[derive(Serialize)]
struct StorageView {
    leader: Option<String>,
    /// The state of this node's replica.
    state: &'static str,
    bytes: u64,
    replicas: Vec<ReplicaView>,
}

/// A member's release and settings. Both are unknown while it is not live.
#[derive(Serialize)]
struct SettingsView<'a> {
    node: String,
    release: Option<&'a str>,
    differs: Option<Vec<&'static str>>,
}

/// The body of `GET /cluster`.
#[derive(Serialize)]
struct Body<'a> {
    #[serde(flatten)]
    cluster: &'a ClusterView,
    settings: Vec<SettingsView<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<StorageView>,
}

fn view(broker: &Broker) -> StorageView {
    let overview = broker.storage_overview();
    let members = broker.members();
    let leader = overview.leadership(members).and_then(|leadership| members.node_of(NodeSession(leadership.session)));
    StorageView {
        leader: leader.map(|node| node.to_string()),
        state: match overview.local.health {
            _ if overview.is_stalled => "stalled",
            Health::Absent => "absent",
            Health::Opening => "opening",
            Health::Ready => "ready",
            Health::OutOfSpace => "out-of-space",
            Health::Damaged => "damaged",
            Health::Inaccessible => "inaccessible",
        },
        bytes: overview.group_status().bytes,
        replicas: overview
            .replicas(members)
            .map(|replica| ReplicaView {
                node: replica.node.to_string(),
                live: replica.is_live,
                voter: replica.is_voter,
                lag: replica.lag,
            })
            .collect(),
    }
}

pub(super) fn cluster_response(broker: &Broker, cluster: &ClusterView) -> Response {
    let settings = broker.members().iter().map(|(node, _)| {
        let (release, differs) = broker.release_and_differences(node).unzip();
        SettingsView { node: node.to_string(), release, differs }
    });
    let storage = broker.has_storage().then(|| view(broker));
    Response::data("Success: the cluster.", &Body { cluster, settings: settings.collect(), storage })
}

/// The response to a removal, which must not hide that there are now fewer replicas.
pub(super) fn removal_response(broker: &Broker, done: &str) -> Response {
    let replicas = broker.storage_overview().replicas(broker.members()).count();
    match replicas {
        1..REPLICAS => {
            Response::message(&format!("{done} Durable channels now have {replicas} of {REPLICAS} replicas."))
        }
        _ => Response::message(done),
    }
}

pub(super) fn recovered(result: Result<(), String>) -> Result<Response, Problem> {
    result.map_err(|why| Problem::new(StatusCode::CONFLICT, format!("The storage was not recovered: {why}.")))?;
    Ok(Response::message("Success: the durable channels continue from this node's copy. All cursors have changed."))
}

impl Management {
    /// `POST /cluster/storage/recover`.
    pub(in crate::protocol) fn recover_storage(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        query: Query<'_>,
    ) -> Result<(), Problem> {
        let discards_data = opt::DISCARD_DATA.in_query(query).is_on()?;
        self.start_recovery(io, stream, RecoveryRequest { discards_data, deadline: io.cx.now + SERVING_TIMEOUT });
        Ok(())
    }

    pub(super) fn start_recovery(&mut self, io: &mut Io, stream: StreamId, request: RecoveryRequest) {
        let now = io.cx.now;
        let (tag, wait) = if !io.broker.is_serving(now) {
            if now >= request.deadline {
                return io.respond(stream, Err(not_serving(io.broker)));
            }
            (self.wait(stream, Pending::StartRecovery(request)), SERVING_CHECK_INTERVAL)
        } else if io.broker.has_storage() {
            let tag = self.wait(stream, Pending::RecoverStorage);
            io.broker.recover_storage(&mut io.cx, tag, request.discards_data);
            (tag, RECOVERY_TIMEOUT)
        } else {
            return io.respond(stream, recovered(Err("the cluster has never had a durable channel".to_owned())));
        };
        io.set_timer(&mut None, ID, AdapterTimer::Client(tag.key), Some(now + wait));
    }
}
