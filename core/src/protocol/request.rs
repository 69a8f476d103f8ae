//! An HTTP request as adapters see it, the checks that they share, and common errors.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Method, StatusCode};
use bytes::Bytes;
use wrs_storage::protocol::Wait;

use super::io::Io;
use crate::api;
use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::auth::admission::Credentials;
use crate::auth::grant::{Grant, Intent};
use crate::auth::identity::Identity;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, ConnId};
use crate::base::name::{ChannelRef, escape, has_escape, is_spelling_of};
use crate::base::time::Time;
use crate::broker::Broker;
use crate::broker::bus::interface::Subscribe;
use crate::codec::handshake;
use crate::codec::handshake::Upgrade;
use crate::codec::http::{FieldName, Fields, Query, RequestHead, ascii};
use crate::codec::meta::{MessageMeta, MetaRef};
use crate::context::Cx;
use crate::model::channel::Channel;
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

/// Decides the metadata of a message. The user is the verified `identity`, unless a client with the API token requests another.
pub(super) fn message_meta(
    mut requested: MessageMeta,
    identity: Option<&Arc<Identity>>,
    has_api_token: impl FnOnce() -> bool,
) -> Result<MessageMeta, Problem> {
    check_meta(requested.borrowed(), has_api_token)?;
    requested.user = requested.user.or_else(|| Some(identity?.user().clone()));
    Ok(requested)
}

/// Checks the user and the event name that a client has requested.
#[inline]
pub(super) fn check_meta(requested: MetaRef, has_api_token: impl FnOnce() -> bool) -> Result<(), Problem> {
    if requested.user.is_some() && !has_api_token() {
        return Err(
            Problem::forbidden("Publishing on behalf of a user requires the API token.").coded(ErrorCode::OtherUser)
        );
    }
    Ok(())
}

impl<'r> HttpRequest<'r> {
    /// The metadata of the messages that this request publishes. `identity` is that of its grant.
    pub(super) fn message_meta(&self, io: &Io, identity: Option<&Arc<Identity>>) -> Result<MessageMeta, Problem> {
        let credentials = || Credentials::of(self.query(), &self.head.headers);
        let has_api_token = || io.cx.config.auth.as_ref().is_some_and(|auth| credentials().open_api(&auth.token));
        message_meta(api::requested_meta(&self.head.headers)?, identity, has_api_token)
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
        let [echo, pull] = api::switches(self.query(), ["echo", "pull"])?;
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

/// Checks the option `delay` or `at` of a message. With it, a user could hold a queue's places for a year.
pub(super) fn check_wait(broker: &Broker, grant: &Grant, wait: Wait) -> Result<(), Problem> {
    match wait {
        Wait::NONE => Ok(()),
        _ if !is_queue(broker, grant.channel()) => Err(Problem::needs_queue()),
        _ if grant.is_by_rights() => Err(Problem::forbidden(
            "A task from a user or an anonymous client may have no \"delay\" or \"at\". Remove it, or let your backend add the task \
             with the API token or a token of the queue.",
        )),
        Wait::Until(time) => check_due_time(broker, time),
        Wait::For(_) => Ok(()),
    }
}

/// Checks the option `at`.
pub(super) fn check_due_time(broker: &Broker, time: u64) -> Result<(), Problem> {
    api::wait::check_time(time, broker.millis())
}

/// Checks a message that is published without creating its channel, which is therefore no work queue.
#[inline]
pub(super) fn refuse_task_options(wait: Wait, group: Option<&Arc<str>>, replaces: bool) -> Result<(), Problem> {
    if wait != Wait::NONE || group.is_some() || replaces { Err(Problem::needs_queue()) } else { Ok(()) }
}

/// Checks the name of a message. A handler takes a task with a schedule's name for one of its runs.
#[inline]
pub(super) fn check_task_name(broker: &Broker, grant: &Grant, name: Option<&str>) -> Result<(), Problem> {
    let (schedules, queue) = (broker.schedules(), || broker.catalogue().name_of(grant.channel()));
    if name.is_some_and(|name| !schedules.is_empty() && schedules.owns_name(queue(), name)) {
        return require_manager(grant, "The name of a schedule");
    }
    Ok(())
}

pub(super) fn require_manager(grant: &Grant, what: &str) -> Result<(), Problem> {
    let detail = || format!("{what} requires the API token, or the queue's own token.").into();
    grant.check_manager().map_err(|denied| Problem { detail: detail(), ..denied.into() })
}

/// Checks the options `group` and `replace` of a message, and returns the group.
#[inline]
pub(super) fn task_group(
    io: &Io,
    grant: &Grant,
    (group, replaces): (Option<&Arc<str>>, bool),
    has_api_token: impl Fn() -> bool,
) -> Result<Option<Arc<str>>, Problem> {
    match group {
        Some(group) => check_task_group(io, grant, group, replaces, &has_api_token),
        None if replaces => Err(api::queue::replace_needs_group()),
        None => Ok(None),
    }
}

#[cold]
fn check_task_group(
    io: &Io,
    grant: &Grant,
    group: &Arc<str>,
    replaces: bool,
    has_api_token: &dyn Fn() -> bool,
) -> Result<Option<Arc<str>>, Problem> {
    let (broker, id) = (&*io.broker, grant.channel());
    if !is_queue(broker, id) {
        return Err(Problem::needs_queue());
    }
    api::queue::check_group(group)?;
    check_group_escapes(broker, group)?;
    // A task that keeps failing blocks its group, so a user gets only their own, and never that of a schedule.
    if grant.is_by_rights() && grant.identity().is_none_or(|identity| !is_spelling_of(group, identity.user())) {
        let own = grant.identity().map(|identity| format!(" to \"{}\"", escape(identity.user()))).unwrap_or_default();
        return Err(Problem::new(
            ::http::StatusCode::FORBIDDEN,
            format!(
                "A task from a user may have no \"group\" but that user's id, and one from an anonymous client none. Change it{own}, \
             or let your backend add the task with the API token or a token of the queue."
            ),
        ));
    }
    if broker.schedules().owns_group(broker.catalogue().name_of(id), group) {
        require_manager(grant, "The group of a schedule")?;
    }
    if replaces {
        require_manager(grant, "The option \"replace\" deletes a task, so it")?;
        let cancel = "/tasks/0a1B2c3D-1/cancel";
        if !has_api_token()
            && api::is_guarded(io.cx.config, broker.catalogue(), &Method::POST, &ChannelRef::Id(id), cancel)
        {
            return Err(Problem::guarded_channel(true));
        }
    }
    Ok(Some(group.clone()))
}

/// The error for a change that some node could not read.
pub(super) fn needs_upgrade() -> Problem {
    let detail = "A node runs an older version that does not support this. Retry after all of them have been upgraded.";
    Problem::unavailable(detail, RETRY_AFTER)
}

/// Refuses a valid name with an escape, unless `WRS_ESCAPES` is on.
pub(super) fn check_escapes(broker: &Broker, name: &str) -> Result<(), Problem> {
    if has_escape(name) { Ok(broker.check_escapes()?) } else { Ok(()) }
}

/// The same for a group, which has another error code.
pub(super) fn check_group_escapes(broker: &Broker, group: &str) -> Result<(), Problem> {
    check_escapes(broker, group).map_err(|problem| match problem.code {
        Some(ErrorCode::BadName) => problem.coded(ErrorCode::Malformed),
        _ => problem,
    })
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
