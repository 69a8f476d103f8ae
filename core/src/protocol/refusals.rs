//! Counts and logs every refusal and forced close.
//!
//! [`Io::respond`] and the adapter table record theirs here. An adapter only has to record the errors that it sends in another
//! way, and the clients that it closes by itself.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use ::http::{Method, StatusCode};

use super::io::{ABNORMAL_CLOSURE, Io, Timer};
use super::refusal_state::Caller;
use super::request::SHUTTING_DOWN;
use crate::api::problem::Problem;
use crate::auth::admission::{Credentials, client_address};
use crate::base::error_code::ErrorCode;
use crate::base::id::ConnId;
use crate::client_memory::Exhausted;
use crate::codec::frame::CloseCode;
use crate::codec::http::{FieldName, Fields, RequestHead};
use crate::model::name::ChannelRef;
use crate::telemetry::event::LIMIT_SILENCE;
use crate::telemetry::refusals::{Incident, Signal, Subject};
use crate::transport::ClientInfo;

/// Longer texts are cut to this many bytes.
const TEXT_BYTES_MAX: usize = 256;

/// The close reason for `DELETE /connections/{client}`.
pub(super) const CLOSED_BY_OPERATOR: &str = "disconnected by an operator";
pub(super) const TOKEN_EXPIRED: &str = "token expired";
pub(super) const TOKEN_REVOKED: &str = "token revoked";
/// The close reason for a subscriber whose encoding cannot report a gap.
pub(super) const MESSAGES_MISSED: &str = "messages were missed; reconnect";
pub(super) const USER_LIMIT: &str = "the user has too many connections (WRS_MAX_CLIENTS_PER_USER)";
/// The close reasons after a recheck.
pub(super) const RECEIVE_WITHDRAWN: &str = "the backend no longer allows the channel";
pub(super) const SEND_WITHDRAWN: &str = "the backend no longer allows publishing to the channel";
pub(super) const RECHECK_FAILED: &str = "the backend did not confirm the rights; reconnect";
/// `wrs pub` relies on this text.
pub(super) const PUBLISHES_SETTLED: &str = "the node is shutting down; operations without a response had no effect";
pub(super) const BEFORE_HANDSHAKE: &str = "a packet was sent before the handshake";
pub(super) const TERMINATED_BY_APP: &str = "connection terminated by the app";

/// The label of a close in logs and metrics. Causes that share a close code each have a constant above.
fn close_reason(code: CloseCode, text: &str) -> &'static str {
    match (code.0, text) {
        (_, CLOSED_BY_OPERATOR) => "disconnected",
        (_, USER_LIMIT) => "client-limit",
        (_, MESSAGES_MISSED) => "messages-missed",
        (_, SEND_WITHDRAWN) => "may-not-send",
        (_, RECHECK_FAILED) => "authorize-unavailable",
        (_, Exhausted::REASON) => "memory-limit",
        (4401, TOKEN_EXPIRED) => "token-expired",
        (4401, TOKEN_REVOKED) => "token-revoked",
        (_, SHUTTING_DOWN | PUBLISHES_SETTLED) | (1001, _) => "shutting-down",
        (1002 | 1003 | 1007 | 4005 | 4400, _) => "protocol-error",
        (1008, _) => "ping-timeout",
        (1009, _) => "message-too-large",
        (1012, _) => "unavailable",
        (1013, _) => "slow-reader",
        (4001, _) => "unknown-app",
        (_, BEFORE_HANDSHAKE) => "protocol-error",
        (_, TERMINATED_BY_APP) => "disconnected",
        (4401, _) => "token-invalid",
        (4100, _) => "rate-limit",
        (4403, _) => "may-not-receive",
        (4404, _) => "channel-deleted",
        (4408, _) => "channel-timed-out",
        _ => "closed",
    }
}

/// Whether an error is the expected response to a request that no client of the application has sent.
fn is_routine(head: &RequestHead, problem: &Problem) -> bool {
    match head.target.path() {
        // Browsers ask for the icon by themselves, and a load balancer asks for readiness all the time.
        "/favicon.ico" | "/readyz" => true,
        "/ready" | "/outbox" => problem.status == StatusCode::SERVICE_UNAVAILABLE,
        // Each node asks this at `WRS_DOMAIN`, without a token, to discover other nodes.
        "/cluster" => {
            problem.status == StatusCode::UNAUTHORIZED
                && !Credentials::of(head.target.query(), &head.headers).offer_api()
        }
        _ => false,
    }
}

fn cut(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default()
}

/// A detail that describes invalid input may quote it, and a misplaced token would be such input.
fn safe_detail(problem: &Problem) -> Cow<'static, str> {
    match (&problem.detail, problem.status.as_u16()) {
        (Cow::Borrowed(text), _) => Cow::Borrowed(text),
        (Cow::Owned(text), _) if problem.is_detail_fixed => Cow::Owned(text.clone()),
        (Cow::Owned(text), _) if problem.is_first_sentence_fixed => {
            Cow::Owned(text.split_inclusive(". ").next().unwrap_or_default().trim_end().to_owned())
        }
        (Cow::Owned(text), 401 | 403 | 409 | 413 | 414 | 429 | 431 | 503 | 504) => Cow::Owned(cut(text).to_owned()),
        _ if problem.code == Some(ErrorCode::BadName) => Cow::Borrowed("The channel name is invalid."),
        _ => Cow::Borrowed(problem.status.canonical_reason().unwrap_or_default()),
    }
}

impl Io<'_> {
    /// Identifies the client on a connection. Returns `None` if the connection is gone.
    pub(super) fn subject(&self, conn: ConnId) -> Option<Subject> {
        let caller = self.services.requests.caller(conn).or_else(|| self.services.refusals.caller(conn));
        let (caller, client) = (caller.cloned().unwrap_or_default(), self.transport.client(conn));
        let channel = client.map(|client| client.sender.channel).or(caller.channel);
        Some(Subject {
            address: client.map(|client| client.from).or(caller.from).or_else(|| self.transport.peer_address(conn))?,
            client: client.map(|client| client.sender.client),
            user: self.broker.identity_of(conn).map(|identity| identity.user().clone()).or(caller.user),
            channel: channel.and_then(|channel| self.channel_label(channel)),
        })
    }

    /// The user of a request's JWT, if its signature is valid. The token may have failed another check.
    pub(super) fn user_of(&mut self, head: &RequestHead) -> Option<Arc<str>> {
        let credentials = Credentials::of(head.target.query(), &head.headers);
        let token = self.broker.authenticator().find_jwt(&credentials).ok()??;
        match self.broker.authorizer().verify_token(token) {
            Ok(identity) => Some(identity.user().clone()),
            Err(error) => error.user().cloned(),
        }
    }

    /// Names the user for refusals of what is being handled on a connection, if the broker does not watch its JWT.
    #[inline]
    pub(super) fn note_user(&mut self, conn: ConnId, user: Option<Arc<str>>) {
        if user.is_some() {
            let caller = self.services.refusals.caller(conn).cloned().unwrap_or_default();
            self.services.refusals.set_caller(conn, Caller { user, ..caller });
        }
    }

    /// Records an error for a request, or for an operation of a client. `channel` is ignored unless it is a name or an id.
    #[cold]
    pub(super) fn record_refusal(&mut self, conn: ConnId, channel: Option<&str>, problem: &Problem) {
        if let Some(subject) = self.subject(conn) {
            self.record_problem(
                Subject {
                    channel: channel.and_then(|text| self.parse_channel_label(text)).or(subject.channel),
                    ..subject
                },
                problem,
            );
        }
    }

    /// Records an error for a request whose head is at hand.
    #[cold]
    pub(super) fn record_request(&mut self, conn: ConnId, head: &RequestHead, problem: &Problem) {
        let (path, config) = (head.target.path(), self.cx.config);
        if is_routine(head, problem) || self.is_lookup_before_first_use(head, problem) {
            return;
        }
        // The outbox has a list of its own, and tries a row many times.
        let Some(peer) = self.transport.peer_address(conn).filter(|peer| *peer != crate::api::batch::OWN_CLIENT) else {
            return;
        };
        let address = client_address(peer, head.headers.all(FieldName::XForwardedFor), &config.trusted_proxies);
        let segment = path.strip_prefix("/channels/").and_then(|rest| rest.split('/').next());
        let channel = segment.and_then(|segment| self.parse_channel_label(segment));
        let user = self.user_of(head);
        self.record_problem(Subject { address, channel, user, client: None }, problem);
    }

    /// Whether a request has only learned that a channel does not exist yet. Workers and commands read a channel's settings before
    /// the request that creates it.
    fn is_lookup_before_first_use(&self, head: &RequestHead, problem: &Problem) -> bool {
        let channel = head.target.path().strip_prefix("/channels/").filter(|rest| !rest.contains('/'));
        let channel = channel.and_then(|text| ChannelRef::parse(text, self.cx.config.id_length).ok());
        let Some(ChannelRef::Name(name)) = channel else { return false };
        let namespace = self.broker.namespaces().get(name.namespace());
        head.method == Method::GET
            && problem.status == StatusCode::NOT_FOUND
            && namespace.is_some_and(|namespace| namespace.settings.pattern.is_some())
    }

    pub(super) fn record_problem(&mut self, subject: Subject, problem: &Problem) {
        self.record_status(subject, problem.label(), problem.status, safe_detail(problem));
    }

    pub(super) fn record_status(
        &mut self,
        subject: Subject,
        reason: &'static str,
        status: StatusCode,
        detail: impl Into<Cow<'static, str>>,
    ) {
        self.record(Incident { reason, detail: detail.into(), signal: Signal::Status(status.as_u16()), subject });
    }

    /// Records that an adapter closes one of its clients. Call it before the client is released.
    #[cold]
    pub(super) fn record_close(&mut self, client: ClientInfo, code: CloseCode, text: &str) {
        if let Some(subject) = self.subject(client.sender.conn) {
            self.record_close_of(subject, code, text);
        }
    }

    pub(super) fn record_close_of(&mut self, subject: Subject, code: CloseCode, text: &str) {
        let (reason, detail) = (close_reason(code, text), cut(text).to_owned().into());
        self.record(Incident { reason, detail, signal: Signal::CloseCode(code.0), subject });
    }

    /// Records an error for a request that has not arrived completely.
    pub(super) fn record_interrupted(&mut self, conn: ConnId, problem: &Problem) {
        if let Some(address) = self.transport.peer_address(conn) {
            self.record_problem(Subject::at(address), problem);
        }
    }

    /// Records a connection that was closed without a response or a close frame.
    pub(super) fn record_dropped(&mut self, address: IpAddr, reason: &'static str, text: &str) {
        let (detail, signal) = (cut(text).to_owned().into(), Signal::CloseCode(ABNORMAL_CLOSURE));
        self.record(Incident { reason, detail, signal, subject: Subject::at(address) });
    }

    fn record(&mut self, mut incident: Incident) {
        // Pusher's user ids have no limit of their own.
        if let Some(user) = incident.subject.user.as_mut().filter(|user| user.len() > TEXT_BYTES_MAX) {
            *user = cut(user).into();
        }
        self.broker.metrics_mut().count_refusal(incident.reason);
        let (log, summary_timer) = self.services.refusals.log_mut();
        match log.record(self.cx.now, self.broker.millis(), incident) {
            Some(event) => self.cx.out.log(event),
            None if summary_timer.is_some() => {}
            None => self.services.timers.set(summary_timer, Timer::Refusals, Some(self.cx.now + LIMIT_SILENCE)),
        }
    }

    /// Logs how many refusals have had no line of their own.
    pub(super) fn summarize_refusals(&mut self) {
        let (log, summary_timer) = self.services.refusals.log_mut();
        self.services.timers.set(summary_timer, Timer::Refusals, None);
        for event in log.summaries() {
            self.cx.out.log(event);
        }
    }
}
