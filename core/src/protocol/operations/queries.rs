//! Scatter-gather for `/connections`, `/refusals` and `/log-level`: asks shards, collects their responses, and handles their timeouts.
//!
//! A *relay* is a server that shares channels through Redis (the *engine*). A request about a client of another relay goes through it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;

use super::rows::Rows;
use super::{ID, client_not_found};
use crate::api::problem::Problem;
use crate::api::{RETRY_AFTER, Response};
use crate::auth::account::Account;
use crate::base::allowance::is_overdue;
use crate::base::boxed_map::BoxedMap;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ClientId, NodeId};
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{Key, ShardAddr, Tag};
use crate::peer_message::operator::{Operation, OperatorMessage};
use crate::peer_message::relay::{RelayRequest, RelayResponse, Responses};
use crate::protocol::io::Io;
use crate::protocol::refusal_state::Caller;
use crate::protocol::request::shutting_down;
use crate::telemetry::metrics::Limit;
use crate::transport::http1::StreamId;

/// A shard times out if it sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Replaces `SILENCE_MAX` for a request with a JWT, which may wait five seconds for a key, or eight for the backend.
const REFRESH_SILENCE_MAX: Duration = Duration::from_secs(10);
/// The longest wait, even for shards that report progress.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The most lists that one shard is collecting.
const LISTS_MAX: usize = 16;
/// The most requests about single clients of this cluster that wait on one shard, for users and likewise for the operator.
const CONFIRMATIONS_MAX: usize = 1_024;

/// What a request responds with.
#[derive(Debug)]
pub(super) enum Reply {
    List {
        rows: Rows,
        /// Whether the response says where the next page starts.
        paging: Paging,
        missing: BTreeSet<NodeId>,
    },
    /// The result of an operation on one client.
    Confirmation,
    /// The result of an operation on a client of another relay. The link to the engine enforces the timeout.
    OfRelay(ClientId),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Paging {
    /// The response has no `next`.
    None,
    /// `next` is null, because the order changes between requests.
    Unstable,
    ById,
}

#[derive(Serialize)]
struct ListBody<'a> {
    message: &'a str,
    data: Vec<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Option<String>>,
    missing: Vec<String>,
}

/// A request, before it is sent.
pub(super) struct NewQuery {
    pub(super) operation: Operation,
    /// The shards to ask, and their nodes.
    pub(super) shards: Vec<(ShardAddr, Option<NodeId>)>,
    pub(super) reply: Reply,
    /// The `message` of a successful response.
    pub(super) message: &'static str,
}

/// The kinds of requests. Each has its own limit on pending requests, so that one kind cannot starve another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Pool {
    Lists,
    Users,
    Operator,
    /// The broker limits these.
    OtherRelays,
}

impl Pool {
    fn size(self) -> usize {
        match self {
            Pool::Lists => LISTS_MAX,
            Pool::Users | Pool::Operator => CONFIRMATIONS_MAX,
            Pool::OtherRelays => usize::MAX,
        }
    }
}

#[derive(Debug)]
struct Query {
    pool: Pool,
    stream: StreamId,
    caller: Caller,
    reply: Reply,
    message: &'static str,
    /// The shards that have not responded, their nodes, and when each times out.
    waiting: BoxedMap<ShardAddr, (Option<NodeId>, Time)>,
    until: Time,
    failure: Option<Problem>,
}

impl Query {
    fn fail(&mut self, shard: ShardAddr, problem: Problem) {
        match (self.waiting.remove(&shard), &mut self.reply) {
            (Some((Some(node), _)), Reply::List { missing, .. }) => _ = missing.insert(node),
            (Some(_), _) => self.failure = Some(problem),
            (None, _) => {}
        }
    }

    fn respond(self, io: &mut Io) {
        let response = match (self.failure, self.reply) {
            (Some(problem), _) => Err(problem),
            (None, Reply::Confirmation | Reply::OfRelay(_)) => Ok(Response::message(self.message)),
            (None, Reply::List { rows, paging, missing }) => {
                let next = match paging {
                    Paging::None => None,
                    Paging::Unstable => Some(None),
                    Paging::ById => Some(rows.continues_after().map(|(_, client)| format!("{client:032x}"))),
                };
                let missing = missing.iter().map(NodeId::to_string).collect();
                Ok(Response::document(&ListBody { message: self.message, data: rows.values(), next, missing }))
            }
        };
        io.services.refusals.set_caller(self.stream.conn(), self.caller);
        io.respond(self.stream, response);
    }
}

fn too_many() -> Problem {
    Problem::unavailable("Too many such requests are running. Retry later.", RETRY_AFTER)
}

fn no_response() -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "The node did not respond in time. The request may still take effect.")
}

#[derive(Debug, Default)]
pub(super) struct Queries {
    pending: BoxedMap<u64, Query>,
    last_request: u64,
    /// How many of `pending` are in each pool.
    counts: BTreeMap<Pool, usize>,
    /// No shard times out before this time.
    deadline: Option<Time>,
}

impl Queries {
    /// `account` is `None` for the operator.
    pub(super) fn start(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        account: Option<Account>,
        new: NewQuery,
    ) -> Result<(), Problem> {
        let NewQuery { operation, shards, reply, message } = new;
        let pool = match reply {
            Reply::List { .. } => Pool::Lists,
            Reply::Confirmation if account.is_some() => Pool::Users,
            Reply::Confirmation => Pool::Operator,
            Reply::OfRelay(_) => Pool::OtherRelays,
        };
        let count = self.counts.entry(pool).or_default();
        if *count >= pool.size() {
            return Err(too_many());
        }
        *count += 1;
        self.last_request += 1;
        let caller = io.services.refusals.caller(stream.conn()).cloned().unwrap_or_default();
        let (waiting, until) = (BoxedMap::new(), io.cx.now + WAIT_MAX);
        let mut query = Query { pool, stream, caller, reply, message, waiting, until, failure: None };
        if let Reply::OfRelay(ClientId { session: node_session, shard, .. }) = query.reply {
            let tag = Tag { adapter: ID, key: Key(self.last_request) };
            let request = RelayRequest::Connection { shard: shard.0, operation };
            io.broker.ask_relay(&mut io.cx, tag, account, node_session, request);
            self.pending.insert(self.last_request, query);
            return Ok(());
        }
        let silence = if operation.is_by_user() { REFRESH_SILENCE_MAX } else { SILENCE_MAX };
        let (peer_message, silent_at) = (OperatorMessage::Request(self.last_request, operation), io.cx.now + silence);
        for (shard, _) in &shards {
            peer_message.clone().send(io, *shard);
        }
        query.waiting = shards.into_iter().map(|(shard, node)| (shard, (node, silent_at))).collect();
        self.pending.insert(self.last_request, query);
        self.deadline = earlier(self.deadline, Some(silent_at));
        self.complete_if_done(io, self.last_request);
        Ok(())
    }

    /// Handles a shard's response.
    pub(super) fn on_response(&mut self, io: &mut Io, from: ShardAddr, peer_message: OperatorMessage) {
        let (OperatorMessage::Request(request, _)
        | OperatorMessage::Progress(request)
        | OperatorMessage::Rows(request, _)
        | OperatorMessage::Done(request)
        | OperatorMessage::Failed(request, _)) = peer_message;
        // The request or the shard may have been given up.
        let Some(query) = self.pending.get_mut(&request) else { return };
        let Some((_, silent_at)) = query.waiting.get_mut(&from) else { return };
        match (peer_message, &mut query.reply) {
            (OperatorMessage::Progress(_), _) => *silent_at = query.until.min(io.cx.now + SILENCE_MAX),
            (OperatorMessage::Failed(_, failure), _) => query.fail(from, failure.into()),
            (OperatorMessage::Rows(_, part), Reply::List { rows, .. }) => {
                rows.merge(part);
                query.waiting.remove(&from);
            }
            (OperatorMessage::Done(_), Reply::Confirmation) => _ = query.waiting.remove(&from),
            (OperatorMessage::Request(..) | OperatorMessage::Rows(..) | OperatorMessage::Done(_), _) => {}
        }
        self.complete_if_done(io, request);
    }

    /// Handles the response of another relay. There is none if the relay has stopped or was evicted.
    pub(super) fn on_relayed(&mut self, io: &mut Io, request: u64, responses: Responses) {
        let Some(query) = self.take(request) else { return };
        let failure = match responses.map(|mut responses| responses.pop()) {
            None => Some(no_response()),
            Some(Some(RelayResponse::Done)) => None,
            Some(Some(RelayResponse::Failed(failure))) => Some(failure.into()),
            Some(Some(RelayResponse::Refused)) => Some(too_many()),
            Some(Some(RelayResponse::TooMany)) => {
                io.limit_reached(Limit::RelayRequestsPerUser);
                let detail = "Too many requests of this user are waiting for other relays. Retry later.";
                Some(Problem::too_many(detail, 1).coded(ErrorCode::RateLimit))
            }
            Some(_) => Some(client_not_found()),
        };
        Query { failure, ..query }.respond(io);
    }

    fn take(&mut self, request: u64) -> Option<Query> {
        let query = self.pending.remove(&request)?;
        self.counts.entry(query.pool).and_modify(|count| *count -= 1);
        Some(query)
    }

    fn complete_if_done(&mut self, io: &mut Io, request: u64) {
        if self
            .pending
            .get(&request)
            .is_some_and(|query| query.waiting.is_empty() && !matches!(query.reply, Reply::OfRelay(_)))
            && let Some(query) = self.take(request)
        {
            self.deadline = self.deadline.filter(|_| !self.pending.is_empty());
            query.respond(io);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Gives up the shards that have been silent for too long.
    pub(super) fn expire(&mut self, io: &mut Io) {
        let now = io.cx.now;
        let Some(deadline) = self.deadline.filter(|at| *at <= now) else { return };
        for request in self.pending.keys().copied().collect::<Vec<_>>() {
            let Some(query) = self.pending.get_mut(&request) else { continue };
            if is_overdue(now, deadline) && now < query.until {
                // The timer is late because this node was not running, so the responses may be waiting to be read.
                for (_, at) in query.waiting.values_mut() {
                    *at = query.until.min(now + SILENCE_MAX).max(*at);
                }
                continue;
            }
            let silent: Vec<_> =
                query.waiting.iter().filter(|(_, (_, at))| *at <= now).map(|(shard, _)| *shard).collect();
            for shard in silent {
                query.fail(shard, no_response());
            }
            self.complete_if_done(io, request);
        }
        self.deadline = self.pending.values().flat_map(|query| query.waiting.values()).map(|(_, at)| *at).min();
    }

    /// Responds to all requests, because the node is about to stop.
    pub(super) fn fail_all(&mut self, io: &mut Io) {
        self.counts.clear();
        self.deadline = None;
        for query in std::mem::take(&mut self.pending).into_values() {
            let is_list = matches!(query.reply, Reply::List { .. });
            Query { failure: Some(if is_list { shutting_down() } else { no_response() }), ..query }.respond(io);
        }
    }
}
