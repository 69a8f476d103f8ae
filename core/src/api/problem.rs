//! The error for a refused request, and its response in the format of RFC 9457.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::BytesMut;
use http::StatusCode;

use super::reason::Reason;
use super::response::put_json_text;
use super::{Allow, Field, Response};
use crate::base::error_code::ErrorCode;
use crate::client_memory::Exhausted;
use crate::codec::http::{HttpFault, Limits};
use crate::codec::members::BodyFault;
use crate::model::refusal::PublishError;
use crate::model::storage::StorageError;

/// The `Retry-After` value in seconds when a limit is reached or the cluster has no leader.
pub(crate) const RETRY_AFTER: u64 = 1;

/// The code for a problem that has none, in protocols whose errors always have one.
pub(crate) fn default_code(status: StatusCode) -> ErrorCode {
    match status.as_u16() {
        400 => ErrorCode::Malformed,
        401 => ErrorCode::TokenInvalid,
        403 => ErrorCode::Forbidden,
        404 => ErrorCode::NoChannel,
        409 => ErrorCode::Conflict,
        413 => ErrorCode::TooLarge,
        429 => ErrorCode::TooManyClients,
        504 => ErrorCode::NotConfirmed,
        _ => ErrorCode::Unavailable,
    }
}

/// Why a request is refused. The detail says what was wrong with the request, and never what a token should have been.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// 400 or above.
    pub(crate) status: StatusCode,
    /// The explanation for the client's developer.
    pub(crate) detail: Cow<'static, str>,
    /// Additional response headers, such as `Allow` or `Retry-After`.
    pub(crate) fields: Vec<Field>,
    /// The machine-readable error code, where the status is not specific enough.
    pub(crate) code: Option<ErrorCode>,
    /// The group of tasks that is full.
    pub(crate) group: Option<Arc<str>>,
    pub(crate) reason: Reason,
    /// Whether the detail was built from fixed texts, so that it can be logged whatever the status.
    pub(crate) is_detail_fixed: bool,
    /// See [`Problem::partly_public`].
    pub(crate) is_first_sentence_fixed: bool,
}

/// A 400 with the code `malformed`.
pub(crate) fn malformed(detail: impl Into<Cow<'static, str>>) -> Problem {
    Problem::bad_request(detail).coded(ErrorCode::Malformed)
}

impl Problem {
    /// Whether a client may retry a request with this status, if need be with a new token.
    pub(crate) fn is_retried(status: StatusCode) -> bool {
        matches!(status.as_u16(), 401 | 429 | 500..)
    }

    /// A problem without headers or a code, and with the most general reason for its status.
    pub(crate) fn new(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> Self {
        let reason = Reason::of_status(status);
        Problem {
            status,
            detail: detail.into(),
            fields: Vec::new(),
            code: None,
            group: None,
            reason,
            is_detail_fixed: false,
            is_first_sentence_fixed: false,
        }
    }

    /// Sets a more specific reason. The response does not change.
    #[must_use]
    pub(crate) fn because(self, reason: Reason) -> Self {
        Problem { reason, ..self }
    }

    /// The reason that operators see. An error code takes precedence.
    pub(crate) fn label(&self) -> &'static str {
        self.code.map_or(self.reason.as_str(), ErrorCode::as_str)
    }

    /// Whether a retry may succeed, because a limit was reached or the node is unavailable.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS)
    }

    /// Sets the error code.
    #[must_use]
    pub(crate) fn coded(self, code: ErrorCode) -> Self {
        Problem { code: Some(code), ..self }
    }

    /// Declares that the detail quotes no input which could be a secret, so that operators may see it.
    #[must_use]
    pub(crate) fn public(self) -> Self {
        Problem { is_detail_fixed: true, ..self }
    }

    /// Like [`Problem::public`], for only the first sentence of the detail.
    #[must_use]
    pub(crate) fn partly_public(self) -> Self {
        Problem { is_first_sentence_fixed: true, ..self }
    }

    /// Names the group of a `group-full` in a field, and in the detail, which the list of refusals shows.
    #[must_use]
    pub(crate) fn in_group(self, group: Arc<str>) -> Self {
        let detail = self.detail.replacen("The group", &format!("The group {group:?}"), 1).into();
        Problem { detail, group: Some(group), ..self }
    }

    /// Adds a response header.
    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Cow<'static, str>>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    /// 400.
    pub(crate) fn bad_request(detail: impl Into<Cow<'static, str>>) -> Self {
        Problem::new(StatusCode::BAD_REQUEST, detail)
    }

    /// 401 with a Bearer challenge.
    pub(crate) fn unauthorized(detail: impl Into<Cow<'static, str>>) -> Self {
        Problem::new(StatusCode::UNAUTHORIZED, detail).with("WWW-Authenticate", "Bearer realm=\"wrs\"")
    }

    /// 403.
    pub(crate) fn forbidden(detail: &'static str) -> Self {
        Problem::new(StatusCode::FORBIDDEN, detail)
    }

    /// 404.
    pub(crate) fn not_found(detail: &'static str) -> Self {
        Problem::new(StatusCode::NOT_FOUND, detail)
    }

    /// 404 for a channel id that does not exist.
    pub(crate) fn no_channel() -> Self {
        Problem::not_found("Channel not found. It may have been deleted or may have expired.")
            .because(Reason::NoChannel)
    }

    /// 404 for a request whose channel was deleted while it waited.
    pub(crate) fn channel_removed() -> Self {
        Problem::not_found("The channel was deleted or has expired.").because(Reason::ChannelDeleted)
    }

    /// 503 for a request that has waited for a named channel, which its retry creates again.
    pub(crate) fn deleted_again() -> Self {
        let detail = "The channel was deleted again before it could be used. Retry, or increase its timeout.";
        Problem::unavailable(detail, RETRY_AFTER)
    }

    /// For a path whose channel has the form of neither an id nor a name: 404 if it resembles an id, and otherwise 400.
    pub(crate) fn not_a_channel(channel: &str) -> Self {
        let detail =
            "The channel is neither an id nor a name. A name needs a namespace and a colon, such as room:lobby.";
        let is_word = !channel.is_empty() && channel.bytes().all(|byte| byte.is_ascii_lowercase());
        let fits_id = |byte: u8| byte.is_ascii_hexdigit() || byte.is_ascii_uppercase() || byte == b'-';
        match channel.bytes().all(fits_id) && !is_word {
            true => Problem::not_found(detail),
            false => Problem::bad_request(detail).coded(ErrorCode::BadName),
        }
    }

    /// 413 for a message above `WRS_MAX_MESSAGE_SIZE`.
    pub(crate) fn message_too_large(limit: usize) -> Self {
        let detail = format!("The message is too large. The limit is {limit} bytes (WRS_MAX_MESSAGE_SIZE).");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail).because(Reason::MessageTooLarge)
    }

    /// 405 with `Allow`.
    pub(crate) fn method_not_allowed(allow: Allow) -> Self {
        Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "This endpoint does not support the method. The Allow header lists the supported methods.",
        )
        .with("Allow", allow.to_string())
    }

    /// 426 with the supported WebSocket version (RFC 6455 §4.4).
    pub(crate) fn upgrade_required(detail: &'static str) -> Self {
        Problem::new(StatusCode::UPGRADE_REQUIRED, detail)
            .with("Upgrade", "websocket")
            // `Connection` must list each hop-by-hop header (RFC 9110 §7.8).
            .with("Connection", "Upgrade")
            .with("Sec-WebSocket-Version", "13")
    }

    /// 429 with `Retry-After`.
    pub(crate) fn too_many(detail: &'static str, retry_after_secs: u64) -> Self {
        Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with("Retry-After", retry_after_secs.to_string())
    }

    /// 503 with `Retry-After`, for a request that has changed nothing.
    pub(crate) fn unavailable(detail: impl Into<Cow<'static, str>>, retry_after_secs: u64) -> Self {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).with("Retry-After", retry_after_secs.to_string())
    }

    /// 409: the channel has no history to read.
    pub(crate) fn needs_history(detail: &'static str) -> Self {
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsHistory)
    }

    /// 409: the channel was created without presence.
    pub(crate) fn needs_presence() -> Self {
        let detail = "This channel has no presence. Create it with \"presence\":true.";
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NeedsPresence)
    }

    /// 429: the channel's presence list has no room for another connection.
    pub(crate) fn presence_full() -> Self {
        let detail = "The channel has reached the limit of about 10,000 connections with presence, or 1,000 \
                      with \"presenceState\". Retry later.";
        Problem::too_many(detail, RETRY_AFTER).coded(ErrorCode::PresenceFull)
    }

    /// 409: the channel's pattern has no requests and replies.
    pub(crate) fn no_requests() -> Self {
        let detail = "This channel does not support requests. Use a req-repl or fan-in-out channel.";
        Problem::new(StatusCode::CONFLICT, detail)
    }

    /// 504: no worker replied in time.
    pub(crate) fn no_reply() -> Self {
        Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "No worker replied in time. Retry, or increase the parameter \"wait\".",
        )
        .coded(ErrorCode::NoReply)
    }

    fn not_published(status: StatusCode, error: PublishError) -> Self {
        let reason = error.message();
        let (first, rest) = reason.split_at(reason.chars().next().map_or(0, char::len_utf8));
        Problem::new(status, format!("{}{rest}.", first.to_uppercase())).coded(error.code()).public()
    }

    pub(crate) fn shared_channel() -> Self {
        let detail = "A shared channel takes its settings from its namespace, and has no tokens of its own.";
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::SharedChannel)
    }

    /// The error for a request that failed in the partition.
    pub(crate) fn storage(error: StorageError) -> Self {
        use wrs_storage::protocol::Refusal;
        let status = match error {
            StorageError::Refused(Refusal::Deleted) => return Problem::no_channel(),
            StorageError::Refused(Refusal::Foreign | Refusal::NoGroup) => StatusCode::BAD_REQUEST,
            StorageError::Refused(Refusal::ScheduleName) => StatusCode::FORBIDDEN,
            StorageError::Refused(
                Refusal::TaskGroupFull
                | Refusal::TaskGroupsFull(_)
                | Refusal::TooManySchedules
                | Refusal::TooManyPausedGroups,
            ) => StatusCode::TOO_MANY_REQUESTS,
            StorageError::Refused(Refusal::NotDead | Refusal::NoTask) => StatusCode::NOT_FOUND,
            StorageError::Refused(
                Refusal::Closed
                | Refusal::LeaseLost
                | Refusal::NotWaiting
                | Refusal::NotEmpty
                | Refusal::KeyUsed
                | Refusal::OutcomeUnknown,
            ) => StatusCode::CONFLICT,
            StorageError::Refused(Refusal::TooLarge) | StorageError::TooLargeToReplicate => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            StorageError::Refused(Refusal::QueueFull | Refusal::StorageFull | Refusal::GroupFull)
            | StorageError::Unavailable
            | StorageError::EngineUnavailable
            | StorageError::RelayWithoutLease
            | StorageError::RelayOverloaded
            | StorageError::EngineFull
            | StorageError::EngineShareUsed => StatusCode::SERVICE_UNAVAILABLE,
            StorageError::Unconfirmed => StatusCode::GATEWAY_TIMEOUT,
        };
        let problem = Problem::not_published(status, PublishError::Storage(error));
        if problem.is_temporary() { problem.with("Retry-After", RETRY_AFTER.to_string()) } else { problem }
    }

    /// The error for an unreadable request. It names the limit that was exceeded, if any.
    pub(crate) fn of_fault(fault: HttpFault, limits: &Limits) -> Self {
        let detail = match fault.limit(limits) {
            Some(limit) => format!("{} {limit}", fault.detail()).into(),
            None => fault.detail().into(),
        };
        Problem { detail, ..fault.into() }
    }

    /// Encodes the response.
    pub(crate) fn into_response(mut self) -> Response {
        let code = self.code.map(ErrorCode::as_str);
        let mut body = BytesMut::with_capacity(160 + 2 * self.detail.len());
        body.extend_from_slice(b"{\"type\":\"about:blank\",\"title\":");
        put_json_text(&mut body, self.status.canonical_reason().unwrap_or("Error"));
        body.extend_from_slice(b",\"status\":");
        body.extend_from_slice(self.status.as_str().as_bytes());
        body.extend_from_slice(b",\"detail\":");
        put_json_text(&mut body, &self.detail);
        body.extend_from_slice(b",\"message\":");
        put_json_text(&mut body, &self.detail);
        if let Some(code) = code {
            body.extend_from_slice(b",\"code\":");
            put_json_text(&mut body, code);
        }
        if let Some(group) = &self.group {
            body.extend_from_slice(b",\"group\":");
            put_json_text(&mut body, group);
        }
        body.extend_from_slice(b"}");
        // A cache may store a 404 or a 410 unless the response forbids that.
        self.fields.push(super::response::NO_STORE);
        let content_type = Some("application/problem+json");
        Response { status: self.status, content_type, fields: self.fields, body: body.freeze() }
    }
}

impl From<HttpFault> for Problem {
    fn from(fault: HttpFault) -> Self {
        Problem::new(fault.status(), fault.detail())
    }
}

impl From<PublishError> for Problem {
    fn from(error: PublishError) -> Self {
        let status = match error {
            PublishError::Malformed(_) => StatusCode::BAD_REQUEST,
            PublishError::NoRecipient => {
                let problem = Problem::not_published(StatusCode::SERVICE_UNAVAILABLE, error);
                return problem.with("Retry-After", RETRY_AFTER.to_string());
            }
            PublishError::ChannelRemoved => return Problem::channel_removed(),
            PublishError::MemoryExhausted => return Exhausted.into(),
            PublishError::OriginGone => StatusCode::GONE,
            PublishError::MayNotSend => StatusCode::FORBIDDEN,
            PublishError::Closed | PublishError::Feed => StatusCode::CONFLICT,
            PublishError::Storage(error) => return Problem::storage(error),
            PublishError::RateLimited => {
                let problem = Problem::not_published(StatusCode::TOO_MANY_REQUESTS, error);
                return problem.with("Retry-After", "1");
            }
            PublishError::TooLargeForBridge(_)
            | PublishError::TooLargeForNamespace(_)
            | PublishError::TooLargeForQueue(_) => StatusCode::PAYLOAD_TOO_LARGE,
        };
        Problem::not_published(status, error)
    }
}

/// Like the conversion below, with the code `malformed`.
pub(super) fn malformed_body(fault: BodyFault) -> Problem {
    malformed(fault.to_string())
}

impl From<BodyFault> for Problem {
    fn from(fault: BodyFault) -> Self {
        Problem::bad_request(fault.to_string())
    }
}

impl From<Exhausted> for Problem {
    fn from(_: Exhausted) -> Problem {
        Problem::unavailable("The node has reached its memory limit for clients (WRS_CLIENT_MEMORY).", RETRY_AFTER)
            .because(Reason::MemoryLimit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_has_the_fields_of_rfc_9457() {
        let response = Problem::bad_request("a \"quoted\"\n<b>\u{1}").with("Retry-After", "1").into_response();
        assert_eq!((response.status.as_u16(), response.content_type), (400, Some("application/problem+json")));
        assert_eq!(response.fields, [("Retry-After", Cow::from("1")), ("Cache-Control", Cow::from("no-store"))]);
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
        let detail = "a \"quoted\"\n<b>\u{1}";
        let wanted = serde_json::json!({
            "type": "about:blank", "title": "Bad Request", "status": 400, "detail": detail, "message": detail,
        });
        assert_eq!(body, wanted);
    }

    #[test]
    fn a_status_has_its_required_headers() {
        for (problem, name) in [
            (Problem::unauthorized("x"), "WWW-Authenticate"),
            (Problem::method_not_allowed(Allow::ALL), "Allow"),
            (Problem::upgrade_required("x"), "Sec-WebSocket-Version"),
            (Problem::upgrade_required("x"), "Upgrade"),
            (Problem::too_many("x", 1), "Retry-After"),
            (Problem::unavailable("x", 1), "Retry-After"),
        ] {
            assert!(problem.fields.iter().any(|(field, _)| *field == name), "{name}");
        }
        assert_eq!(Problem::from(HttpFault::BodyTooLong).status, StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[test]
    fn an_ambiguous_status_has_an_error_code() {
        for (problem, status, code) in [
            (Problem::from(PublishError::NoRecipient), 503, "no-recipient"),
            (Problem::from(PublishError::OriginGone), 410, "origin-gone"),
            (Problem::no_reply(), 504, "no-reply"),
            (Problem::needs_history("x"), 409, "needs-history"),
        ] {
            let response = problem.into_response();
            let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert_eq!((response.status.as_u16(), &body["code"]), (status, &code.into()));
        }
    }

    #[test]
    fn the_label_does_not_depend_on_the_detail() {
        let problem = Problem::forbidden("The API token, from this origin.");
        assert_eq!(problem.label(), "forbidden");
        let specific = problem.clone().because(Reason::ApiToken);
        assert_eq!(specific.label(), "api-token");
        assert_eq!(specific.clone().coded(ErrorCode::OtherUser).label(), "other-user");
        assert_eq!(specific.into_response(), problem.into_response());
    }

    #[test]
    fn an_exceeded_limit_is_named_with_its_value() {
        let limits = Limits { header_bytes_max: 2_048, body_bytes_max: 100 };
        for (fault, status, limit) in [
            (HttpFault::BodyTooLong, 413, "100 bytes (WRS_MAX_BODY_SIZE)"),
            (HttpFault::RequestLineTooLong, 414, "2048 bytes (WRS_MAX_HEADER_SIZE)"),
            (HttpFault::HeadTooLong, 431, "2048 bytes (WRS_MAX_HEADER_SIZE)"),
            (HttpFault::TooManyHeaders, 431, "100 headers"),
            (HttpFault::TrailersTooLong, 431, "4096 bytes"),
            (HttpFault::TooManyParameters, 400, "64"),
        ] {
            let problem = Problem::of_fault(fault, &limits);
            assert!(problem.status.as_u16() == status && problem.detail.contains(limit), "{problem:?}");
        }
        assert_eq!(Problem::of_fault(HttpFault::Host, &limits), HttpFault::Host.into());
    }
}
