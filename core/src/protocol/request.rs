//! An HTTP request as adapters see it, the checks that they share, and common errors.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::io::Io;
use crate::api;
use crate::api::RETRY_AFTER;
use crate::api::options::{opt, tables};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::auth::admission::Credentials;
use crate::auth::grant::{Grant, Intent};
use crate::auth::identity::Identity;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::base::name::has_escape;
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::interface::Subscribe;
use crate::broker::bus::outcomes::RecheckError;
use crate::codec::handshake;
use crate::codec::handshake::Upgrade;
use crate::codec::http::{FieldName, Fields, Query, RequestHead, ascii};
use crate::context::Cx;
use crate::model::channel::Channel;
use crate::model::refusal::PublishError;
use crate::model::task_options::TaskOptions;
use crate::settings::{Config, Secret};
use crate::transport::http1::StreamId;
use crate::users::Principal;

/// The close reason for clients of a node that stops.
pub(super) const SHUTTING_DOWN: &str = "the node is shutting down";
/// The close reason for clients of a node that has lost its lease or was evicted.
pub(super) const LEFT_CLUSTER: &str = "the node left its cluster; reconnect";

/// A request that has passed the checks that apply to all routes.
pub(super) struct HttpRequest<'r> {
    pub(super) stream: StreamId,
    pub(super) head: &'r RequestHead,
    pub(super) body: &'r Bytes,
    /// The client's address, as far as trusted proxies report it.
    pub(super) from: IpAddr,
}

/// Checks the tokens of a request about an existing channel.
pub(super) fn authorize(
    broker: &mut Broker,
    head: &RequestHead,
    channel: ChannelId,
    intent: Intent,
) -> Result<Grant, Problem> {
    Ok(broker.authorizer().grant(channel, &Credentials::of(head.target.query(), &head.headers), intent)?)
}

/// Verifies the API token and the JWT of a request, and collects its channel tokens.
pub(super) fn authenticate(io: &mut Io, head: &RequestHead) -> Result<Principal, Problem> {
    Ok(io.broker.authorizer().authenticate(&Credentials::of(head.target.query(), &head.headers))?)
}

/// The work of verifying a request's JWT, if this iteration has no time left for it.
#[cold]
pub(super) fn deferred_cost(broker: &Broker, now: Time, head: &RequestHead) -> Option<usize> {
    broker.deferred_cost(
        now,
        broker.authenticator().find_jwt(&Credentials::of(head.target.query(), &head.headers)).ok()??,
    )
}

impl<'r> HttpRequest<'r> {
    /// Whether the query or a header has the API token.
    pub(super) fn has_api_token(&self, config: &Config) -> bool {
        config.auth.as_ref().is_some_and(|auth| Credentials::of(self.query(), &self.head.headers).open_api(&auth.token))
    }

    pub(super) fn conn(&self) -> ConnId {
        self.stream.conn()
    }

    pub(super) fn query(&self) -> Query<'r> {
        self.head.target.query()
    }

    pub(super) fn is_head(&self) -> bool {
        self.stream.framing().head_only
    }

    /// Whether a streaming response can be chunked.
    pub(super) fn allows_chunks(&self) -> bool {
        !self.stream.framing().http_1_0
    }

    /// Parses the WebSocket handshake.
    pub(super) fn upgrade(&self, config: &Config) -> Result<Upgrade<'r>, Problem> {
        match handshake::parse(&self.head.method, self.head.version, &self.head.headers, config.deflate) {
            handshake::Outcome::Upgrade(upgrade) => Ok(upgrade),
            handshake::Outcome::NotUpgrade => Err(Problem::upgrade_required(handshake::NO_UPGRADE)),
            handshake::Outcome::OldHttp => Err(Problem::upgrade_required(handshake::OLD_HTTP)),
            handshake::Outcome::BadVersion => Err(Problem::upgrade_required("Only WebSocket version 13 is supported.")),
            handshake::Outcome::Bad(why) => Err(Problem::bad_request(format!("Invalid WebSocket handshake: {why}."))),
        }
    }

    /// Enforces `WRS_ALLOWED_ORIGINS`.
    pub(super) fn check_origin(&self, config: &Config) -> Result<(), Problem> {
        match self.head.headers.first(FieldName::Origin) {
            Some(origin)
                if !ascii(origin).is_some_and(|origin| api::is_let_in(origin, self.head, &config.allowed_origins)) =>
            {
                Err(Problem::forbidden("This origin is not allowed to connect. Add it to WRS_ALLOWED_ORIGINS.")
                    .because(Reason::OriginNotAllowed))
            }
            _ => Ok(()),
        }
    }

    /// The checks for every request that starts a client.
    pub(super) fn check_new_client(&self, cx: &Cx) -> Result<(), Problem> {
        self.check_origin(cx.config)?;
        if cx.has_drain_deadline() { Err(shutting_down()) } else { Ok(()) }
    }

    /// The same for a request that only waits, such as a poll. A stopping shard serves it until its last batch.
    pub(super) fn check_waiting_request(&self, cx: &Cx) -> Result<(), Problem> {
        self.check_origin(cx.config)?;
        if cx.is_draining() { Err(shutting_down()) } else { Ok(()) }
    }

    /// The position in `Last-Event-ID`, `lastEventId` or `since`.
    pub(super) fn since(&self, io: &Io) -> Result<Option<Since>, Problem> {
        api::since_at(self.query(), &self.head.headers, wall_clock(io))
    }

    /// Reads the options of a request for a subscription. An invalid `since` is ignored on a channel without a history,
    /// unless `is_strict` is set.
    pub(super) fn subscription(&self, io: &Io, grant: Grant, is_strict: bool) -> Result<Subscribe, Problem> {
        let given = tables::SOCKET.read_query(self.query());
        let (echo, pull) = (given.get(&opt::ECHO).switch()?, given.get(&opt::PULL).switch()?);
        let has_history = channel(io.broker, grant.channel())?.history.is_some();
        let since = if has_history || is_strict { self.since(io)? } else { None };
        let (echo, pull, since) = (echo.unwrap_or(true), pull.unwrap_or(true), since.unwrap_or(Since::Now));
        Ok(Subscribe { grant, from: self.from, echo, pull, since, once: false })
    }
}

/// For routes that need the API token whatever `WRS_AUTH_RESOURCES` says.
pub(super) fn require_api_token(config: &Config, request: &HttpRequest) -> Result<(), Problem> {
    let Some(auth) = &config.auth else {
        return Err(Problem::forbidden(
            "This endpoint requires an API token, and the server has none. Set WRS_AUTH=true and WRS_AUTH_TOKEN.",
        )
        .because(Reason::ApiToken));
    };
    verify_api_token(&auth.token, request.head, request.body)
}

pub(super) fn verify_api_token(token: &Secret, head: &RequestHead, body: &[u8]) -> Result<(), Problem> {
    let mut credentials = Credentials::of(head.target.query(), &head.headers);
    credentials.add_body(body);
    match (credentials.open_api(token), credentials.offer_api()) {
        (true, _) => Ok(()),
        (false, true) => Err(Problem::unauthorized("The API token is invalid.").because(Reason::ApiToken)),
        (false, false) if credentials.offer_channel() => Err(Problem::unauthorized(
            "This endpoint requires the API token, and does not read ?token=. Pass it as \"Authorization: Bearer TOKEN\" or as \
             ?auth=TOKEN.",
        )
        .because(Reason::ApiToken)),
        (false, false) => Err(Problem::unauthorized(
            "This endpoint requires the API token. Pass it as \"Authorization: Bearer TOKEN\" or as ?auth=TOKEN.",
        )
        .because(Reason::ApiToken)),
    }
}

/// The time since the Unix epoch, or zero if the host has not reported it.
pub(super) fn wall_clock(io: &Io) -> Duration {
    Duration::from_millis(io.broker.millis())
}

pub(super) fn channel(broker: &Broker, id: ChannelId) -> Result<&Channel, Problem> {
    broker.catalogue().get(id).map(|entry| &entry.channel).ok_or_else(Problem::no_channel)
}

#[inline]
pub(super) fn is_queue(broker: &Broker, id: ChannelId) -> bool {
    broker.catalogue().is(id, |channel| channel.queue().is_some())
}

/// Refuses a reader or a request on a work queue.
#[inline]
pub(super) fn refuse_queue(broker: &Broker, id: ChannelId) -> Result<(), Problem> {
    if is_queue(broker, id) { Err(Problem::work_queue()) } else { Ok(()) }
}

/// Checks the option `at`.
pub(super) fn check_due_time(broker: &Broker, time: u64) -> Result<(), Problem> {
    api::options::task::check_time(time, broker.millis())
}

/// Checks an option of a publish or of a worker's command. The operation itself needs no manager, so the error has no code of its own.
pub(super) fn require_manager(grant: &Grant, what: &str) -> Result<(), Problem> {
    let detail = || format!("{what} requires the API token, or the queue's own token.").into();
    grant.check_manager().map_err(|denied| Problem { detail: detail(), code: None, ..denied.into() })
}

/// The error for a change that some node could not read.
pub(super) fn needs_upgrade() -> Problem {
    let detail = "A node runs an older version that does not support this. Retry after all of them have been upgraded.";
    Problem::unavailable(detail, RETRY_AFTER)
}

impl From<RecheckError> for Problem {
    fn from(error: RecheckError) -> Self {
        match error {
            RecheckError::TooMany => Problem::unavailable("Too many rechecks are running. Retry later.", RETRY_AFTER),
            RecheckError::Unconfirmed => Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                "Not all nodes have confirmed the recheck. It is safe to repeat.",
            ),
        }
    }
}

/// The error for a refused publish. `group-full` names the group: that of the task, or else that of the publisher's user.
#[cold]
pub(super) fn publish_problem(
    broker: &Broker,
    user: Option<&Arc<Identity>>,
    task: Option<&TaskOptions>,
    error: PublishError,
) -> Problem {
    let problem = Problem::from(error);
    if problem.code != Some(ErrorCode::GroupFull) {
        return problem;
    }
    let of_user = || Some(broker.group_of_user(user?.user()).into());
    match task.and_then(|task| task.group.clone()).or_else(of_user) {
        Some(group) => problem.in_group(group),
        None => problem,
    }
}

/// Refuses a valid name with an escape, unless `WRS_ESCAPES` is on.
pub(super) fn check_escapes(broker: &Broker, name: &str) -> Result<(), Problem> {
    if has_escape(name) { Ok(broker.check_escapes()?) } else { Ok(()) }
}

/// A change that cannot be stored is not made.
pub(super) fn check_disk(broker: &Broker) -> Result<(), Problem> {
    match broker.disk_trouble() {
        Some(trouble) => Err(Problem::unavailable(
            format!("This node's disk {trouble}, so nothing was changed. Retry on another node."),
            RETRY_AFTER,
        )),
        None => Ok(()),
    }
}

pub(super) fn shutting_down() -> Problem {
    Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER).because(Reason::ShuttingDown)
}

pub(super) fn out_of_files() -> Problem {
    let detail = "The node has reached its open file limit (ulimit -n). Retry later or on another node.";
    Problem::unavailable(detail, RETRY_AFTER).because(Reason::OpenFileLimit)
}

pub(super) fn not_serving(broker: &Broker) -> Problem {
    let detail = match broker.disk_trouble() {
        Some(trouble) => {
            format!("This node's disk {trouble}, so the node cannot serve channels. Retry on another node.")
        }
        None if broker.leases().has_stalled_shard() => {
            "A thread of this node has stalled. Retry on another node.".to_owned()
        }
        None => "This node cannot reach the cluster leader. Retry later or on another node.".to_owned(),
    };
    Problem::unavailable(detail, RETRY_AFTER)
}

/// The error for a request to a channel's store that has timed out.
pub(super) fn store_unreachable(broker: &Broker, channel: ChannelId) -> Problem {
    if let Some(error) = broker.timeout_error(channel) {
        return Problem::storage(error);
    }
    Problem::unavailable("The node that owns this channel is unreachable. Retry later.", RETRY_AFTER)
}

pub(super) fn change_unconfirmed() -> Problem {
    Problem::new(
        StatusCode::GATEWAY_TIMEOUT,
        "The cluster did not confirm the change in time. Check whether it was applied before you retry.",
    )
}

pub(super) fn message_too_large(config: &Config) -> Problem {
    Problem::message_too_large(config.message_bytes_max)
}
