//! The operator routes `/connections`, `/refusals`, `/log-level` and `/erasures`, which need other shards and nodes.
//!
//! The shard that receives a request asks every shard that may know something, and merges their responses (`queries`). A shard that is
//! asked about its clients scans a limited number of them per iteration of the event loop (`scans`).

mod messages;
mod queries;
mod rows;
mod scans;
mod user_requests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ::http::Method;
use serde::Serialize;
use serde_json::json;

use super::clients::Directory;
use super::io::{Io, Timer};
use super::request::{HttpRequest, needs_upgrade, not_serving, require_api_token, verify_api_token};
use crate::api::operator::{
    self, ConnectionOrder, ListParameters, OperatorCall, RowFilter, client_number, parse_level,
};
use crate::api::options::opt::{self, ROWS_MAX};
use crate::api::problem::Problem;
use crate::api::{self, presence_state};
use crate::auth::account::Account;
use crate::auth::admission::Credentials;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ClientId, NodeId, ShardId};
use crate::base::time::{Time, earlier};
use crate::base::versions::{ERASURES_SINCE, USER_SEARCH_SINCE};
use crate::broker::bus::interface::{AdapterId, Key, Notification, ShardAddr};
use crate::model::erasure::ErasureProgress;
use crate::model::name::ChannelRef;
use crate::peer_message::operator::{Operation, OperatorMessage};
use crate::telemetry::event::{Event, Level};
use crate::telemetry::refusals::{Entry, Signal};
use queries::{NewQuery, Paging, Queries, Reply};
use rows::Rows;
use scans::{Goal, Listing, Scans};
use user_requests::{Change, UserRequest, UserRequests};

/// For notifications of the broker. It is outside the range of the adapter table.
pub(super) const ID: AdapterId = AdapterId(0xF0);

#[derive(Default)]
pub(super) struct Operations {
    queries: Queries,
    scans: Scans,
    user_requests: UserRequests,
    timer: Option<Time>,
    /// On shard 0: the level that `PUT /log-level` has set.
    log_level: Option<Level>,
}

fn client_not_found() -> Problem {
    Problem::not_found("Connection not found. It may have been closed.")
}

/// Returns `None` while this node is not a live member of a cluster.
fn own_node(io: &Io) -> Option<NodeId> {
    io.broker.members().node_of(io.broker.addr().0)
}

/// A request for all nodes, or for one. At most `shards_max` shards of each are asked.
fn ask_nodes(
    io: &Io,
    only: Option<u64>,
    shards_max: u16,
    operation: Operation,
    rows: Rows,
    paging: Paging,
) -> NewQuery {
    let (mut shards, mut missing) = (Vec::new(), BTreeSet::new());
    let mut add = |node_session, count: u16, node| {
        shards.extend((0..count.clamp(1, shards_max)).map(|shard| ((node_session, ShardId(shard)), node)));
    };
    for (node, member) in io.broker.members().iter().filter(|(node, _)| only.is_none_or(|only| only == node.0)) {
        match member.session {
            Some(node_session) => add(node_session, member.shards, Some(node)),
            None => _ = missing.insert(node),
        }
    }
    // A node that has lost its cluster still knows why it refuses clients.
    if only.is_none() && own_node(io).is_none() {
        add(io.broker.addr().0, io.cx.config.shards, None);
    }
    let message = match operation {
        Operation::Connections { .. } => "Success: the connections.",
        Operation::Refusals { .. } => "Success: the recent refusals.",
        Operation::Erase { .. } => "Success: the progress of the erasure on each node.",
        _ => "Success: the log level of each node.",
    };
    NewQuery { operation, shards, reply: Reply::List { rows, paging, missing }, message }
}

/// A request for the shard of one client, in this cluster or on another relay.
fn ask_client(io: &Io, client: ClientId, operation: Operation, message: &'static str) -> Result<NewQuery, Problem> {
    let members = io.broker.members();
    let node = members.node_of(client.session);
    match node.and_then(|node| members.get(node)) {
        Some(member) if client.shard.0 < member.shards => {
            let shards = vec![((client.session, client.shard), node)];
            Ok(NewQuery { operation, shards, reply: Reply::Confirmation, message })
        }
        None if io.cx.config.engine.is_some() && client.session != io.broker.addr().0 => {
            Ok(NewQuery { operation, shards: Vec::new(), reply: Reply::OfRelay(client), message })
        }
        _ => Err(client_not_found()),
    }
}

fn list_parameters(io: &Io, request: &HttpRequest) -> Result<ListParameters, Problem> {
    let mut parameters = ListParameters::read(request.query())?;
    // An older node would ignore this filter.
    if parameters.filter.search.is_some() && !io.broker.members().all_support(USER_SEARCH_SINCE) {
        return Err(needs_upgrade());
    }
    if let Some(channel) = &mut parameters.filter.channel
        && let Some(label) = io.parse_channel_label(channel)
    {
        *channel = label;
    }
    Ok(parameters)
}

/// The JWT of a request. It is verified here too, so that only users can cause messages to other nodes.
fn verified_jwt(io: &mut Io, request: &HttpRequest, missing: fn() -> Problem) -> Result<String, Problem> {
    let credentials = Credentials::of(request.query(), &request.head.headers);
    let token = io.broker.authenticator().find_jwt(&credentials)?.ok_or_else(missing)?;
    io.broker.authorizer().verify_token(token)?;
    Ok(token.to_owned())
}

/// Checks `PUT /connections/{client}/state` as far as this node can. The user's rights are checked where the connection is.
fn state_operation(io: &mut Io, request: &HttpRequest, client: ClientId) -> Result<Operation, Problem> {
    let (token, config) = (verified_jwt(io, request, presence_state::needs_jwt)?, io.cx.config);
    let (channel, value) = presence_state::read_body(request.body)?;
    let parsed = ChannelRef::parse(&channel, config.id_length)?;
    if let Some(auth) = &config.auth
        && api::is_guarded(config, io.broker.catalogue(), &Method::POST, &parsed, "/messages")
    {
        verify_api_token(&auth.token, request.head, request.body)?;
    }
    Ok(Operation::SetState {
        client: client_number(client),
        token,
        channel,
        state: value.as_deref().map(str::to_owned),
    })
}

fn new_query(io: &mut Io, request: &HttpRequest, call: OperatorCall) -> Result<NewQuery, Problem> {
    let log_level = |new| ask_nodes(io, None, 1, Operation::LogLevel { new }, Rows::new(usize::MAX), Paging::None);
    match call {
        OperatorCall::Connections => {
            let ListParameters { filter, node, limit } = list_parameters(io, request)?;
            let order = ConnectionOrder::read(request.query())?;
            let paging = if order == ConnectionOrder::Unsent { Paging::Unstable } else { Paging::ById };
            Ok(ask_nodes(io, node, u16::MAX, Operation::Connections { filter, order, limit }, Rows::new(limit), paging))
        }
        OperatorCall::Refusals => {
            let ListParameters { filter, node, limit } = list_parameters(io, request)?;
            let operation =
                Operation::Refusals { filter, reason: operator::filter_text(request.query(), &opt::REASON)?, limit };
            Ok(ask_nodes(io, node, u16::MAX, operation, Rows::new(limit), Paging::None))
        }
        OperatorCall::LogLevel => Ok(log_level(None)),
        OperatorCall::SetLogLevel => Ok(log_level(Some(operator::read_level(request.body)?.as_str().to_owned()))),
        OperatorCall::Erase(_) if !io.broker.members().all_support(ERASURES_SINCE) => Err(needs_upgrade()),
        OperatorCall::Erase(id) => {
            let id = id.unwrap_or_else(|| io.cx.env.random.bits());
            Ok(ask_nodes(io, None, 1, Operation::Erase { id }, Rows::new(usize::MAX), Paging::None))
        }
        OperatorCall::Disconnect(client) => {
            let allows_reconnect = operator::allows_reconnect(request.query())?;
            let operation = Operation::Disconnect { client: client_number(client), allows_reconnect };
            ask_client(io, client, operation, "Success: the connection was closed.")
        }
        OperatorCall::Refresh(client) => {
            let missing = || {
                Problem::unauthorized("Pass the new JWT as \"Authorization: Bearer TOKEN\".")
                    .coded(ErrorCode::TokenMissing)
            };
            let operation =
                Operation::Refresh { client: client_number(client), token: verified_jwt(io, request, missing)? };
            ask_client(io, client, operation, "Success: the connection uses the new token.")
        }
        OperatorCall::SetState(client) => {
            let operation = state_operation(io, request, client)?;
            ask_client(io, client, operation, "Success: the state was set.")
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RefusalRow<'a> {
    time: u64,
    node: Option<String>,
    reason: &'a str,
    detail: &'a str,
    status: Option<u16>,
    close_code: Option<u16>,
    channel: Option<&'a str>,
    user: Option<&'a str>,
    address: IpAddr,
    client: Option<String>,
    times: u64,
}

/// This shard's recent refusals.
fn refusal_rows(io: &Io, filter: &RowFilter, reason: Option<&str>, limit: usize) -> Rows {
    let mut rows = Rows::new(limit.min(ROWS_MAX));
    let ((node_session, shard), node) = (io.broker.addr(), own_node(io));
    for Entry { incident, millis, sequence, times, .. } in io.services.refusals.log().entries() {
        let subject = &incident.subject;
        let (user, channel, address) =
            (subject.user.as_deref(), subject.channel.as_deref(), subject.address.to_canonical());
        // The number of a client id serves to make the rank unique. Both parts are inverted, so that the newest comes first.
        let rank = (!millis, !client_number(ClientId { session: node_session, shard, serial: *sequence }));
        let wanted = [(filter.channel.as_deref(), channel), (reason, Some(incident.reason))];
        if !rows.wants(rank)
            || !filter.matches_user(user)
            || wanted.iter().any(|(wanted, actual)| wanted.is_some() && wanted != actual)
            || filter.address.is_some_and(|wanted| wanted != address)
        {
            continue;
        }
        let (status, close_code) = match incident.signal {
            Signal::Status(status) => (Some(status), None),
            Signal::CloseCode(code) => (None, Some(code)),
        };
        let row = RefusalRow {
            time: *millis,
            node: node.map(|node| node.to_string()),
            reason: incident.reason,
            detail: &incident.detail,
            status,
            close_code,
            channel,
            user,
            address,
            client: subject.client.map(|client| client.to_string()),
            times: *times,
        };
        rows.add(rank, &row);
    }
    rows
}

#[derive(Serialize)]
struct ErasureRow {
    id: String,
    node: String,
    #[serde(flatten)]
    progress: ErasureProgress,
}

/// Starts or continues an erasure on this node, and returns the node's row.
fn erase(io: &mut Io, id: u64) -> Result<Rows, Problem> {
    // Only a node that serves is sure to have applied every confirmed deletion.
    let node = own_node(io).filter(|_| io.broker.is_serving(io.cx.now)).ok_or_else(|| not_serving(io.broker))?;
    let row =
        ErasureRow { id: format!("{id:016x}"), node: node.to_string(), progress: io.broker.erase(&mut io.cx, id) };
    let mut rows = Rows::new(1);
    rows.add((node.0, 0), &row);
    Ok(rows)
}

impl Operations {
    pub(super) fn serve(&mut self, io: &mut Io, request: &HttpRequest, call: OperatorCall) -> Result<(), Problem> {
        if !matches!(call, OperatorCall::Refresh(_) | OperatorCall::SetState(_)) {
            require_api_token(io.cx.config, request)?;
        }
        let query = new_query(io, request, call)?;
        let user = if query.operation.is_by_user() { io.user_of(request.head) } else { None };
        io.note_user(request.conn(), user.clone());
        self.queries.start(io, request.stream, user.map(Account::User), query)?;
        self.schedule(io);
        Ok(())
    }

    pub(super) fn on_message(
        &mut self,
        io: &mut Io,
        clients: &mut dyn Directory,
        from: ShardAddr,
        message: OperatorMessage,
    ) {
        match message {
            OperatorMessage::Request(request, operation) => self.perform(io, clients, from, request, operation),
            response => self.queries.on_response(io, from, response),
        }
        self.schedule(io);
    }

    fn perform(
        &mut self,
        io: &mut Io,
        clients: &mut dyn Directory,
        requester: ShardAddr,
        request: u64,
        operation: Operation,
    ) {
        let response = match operation {
            Operation::Connections { filter, order, limit } => {
                let listing = Box::new(Listing { filter, order, rows: Rows::new(limit.min(ROWS_MAX)) });
                return self.scans.start(io, requester, request, Goal::List(listing));
            }
            Operation::Disconnect { client, allows_reconnect } => {
                return self.scans.start(io, requester, request, Goal::Disconnect { client, allows_reconnect });
            }
            Operation::Refusals { filter, reason, limit } => {
                OperatorMessage::Rows(request, refusal_rows(io, &filter, reason.as_deref(), limit).into_part())
            }
            Operation::LogLevel { new } => {
                OperatorMessage::Rows(request, self.log_level(io, new.as_deref().and_then(parse_level)).into_part())
            }
            Operation::Erase { id } => match erase(io, id) {
                Ok(rows) => OperatorMessage::Rows(request, rows.into_part()),
                Err(problem) => OperatorMessage::Failed(request, problem.into()),
            },
            Operation::Refresh { client, token } => {
                return self.user_requests.start(
                    io,
                    clients,
                    UserRequest { requester, request, client, token, change: Change::Token },
                );
            }
            Operation::SetState { client, token, channel, state } => {
                let change = Change::State { channel, value: state.map(Into::into) };
                return self.user_requests.start(
                    io,
                    clients,
                    UserRequest { requester, request, client, token, change },
                );
            }
        };
        response.send(io, requester);
    }

    /// Sets the node's log level if there is a new one, and returns the node's row.
    fn log_level(&mut self, io: &mut Io, new: Option<Level>) -> Rows {
        if let Some(level) = new {
            self.log_level = Some(level);
            io.cx.out.log(Event::LogLevelChanged { to: level });
        }
        let level = self.log_level.unwrap_or(if io.cx.config.debug { Level::Debug } else { Level::Info });
        let (node, mut rows) = (own_node(io), Rows::new(1));
        let row = json!({"node": node.map(|node| node.to_string()), "level": level.as_str()});
        rows.add((node.map_or(0, |node| node.0), 0), &row);
        rows
    }

    pub(super) fn on_timer(&mut self, io: &mut Io, clients: &mut dyn Directory) {
        self.timer = None;
        self.scans.step(io, clients);
        self.queries.expire(io);
        self.schedule(io);
    }

    pub(super) fn on_broker(&mut self, io: &mut Io, clients: &mut dyn Directory, key: Key, notification: Notification) {
        match notification {
            Notification::Relayed(responses) => return self.queries.on_relayed(io, key.0, responses),
            Notification::BackendResponded(backend_responses) => io.broker.use_responses(Some(backend_responses)),
            _ => {}
        }
        self.user_requests.resume(io, clients, key);
        io.broker.use_responses(None);
    }

    /// The node is about to stop.
    pub(super) fn on_last_call(&mut self, io: &mut Io) {
        self.queries.fail_all(io);
    }

    fn schedule(&mut self, io: &mut Io) {
        let at = earlier(self.scans.deadline(io.cx.now), self.queries.deadline());
        // Moving a timer that is due would let a stream of messages postpone it.
        if at.is_none() || self.timer.is_none_or(|armed| at < Some(armed)) {
            io.services.timers.set(&mut self.timer, Timer::Operations, at);
        }
    }
}
