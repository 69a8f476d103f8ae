//! The released [`Problem`], which has no reason, and the released parsers that return it.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;

use super::channel_view::CreateChannel;
use super::refusal::Refusal;
use crate::api::{
    Allow, AskWorker, CreateScopedToken, Field, Posted, ReadHistory, Response, StreamWishes, WantedHook, create,
    parameters, problem, since_at,
};
use crate::auth::tokens::ScopedTokenId;
use crate::base::cursor::Since;
use crate::base::error_code::ErrorCode;
use crate::codec::http::{Fields, HttpFault, Limits, Query};
use crate::codec::members::BodyFault;

/// Why a request is refused. The detail says what was wrong with the request, and never what a token should have been.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// 400 or above.
    pub status: StatusCode,
    /// The explanation for the client's developer.
    pub detail: Cow<'static, str>,
    /// Additional response headers, such as `Allow` or `Retry-After`.
    pub fields: Vec<Field>,
    /// The machine-readable error code, where the status is not specific enough.
    pub code: Option<&'static str>,
}

impl From<problem::Problem> for Problem {
    fn from(problem::Problem { status, detail, fields, code, .. }: problem::Problem) -> Self {
        Problem { status, detail, fields, code: code.map(ErrorCode::as_str) }
    }
}

impl From<HttpFault> for Problem {
    fn from(fault: HttpFault) -> Self {
        problem::Problem::from(fault).into()
    }
}

impl From<BodyFault> for Problem {
    fn from(fault: BodyFault) -> Self {
        problem::Problem::from(fault).into()
    }
}

impl Problem {
    /// A problem without headers or a code.
    pub fn new(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> Self {
        problem::Problem::new(status, detail).into()
    }

    /// Whether a retry may succeed, because a limit was reached or the node is unavailable.
    pub fn is_temporary(&self) -> bool {
        problem::Problem::new(self.status, "").is_temporary()
    }

    /// Sets the error code.
    #[must_use]
    pub fn coded(self, code: &'static str) -> Self {
        Problem { code: Some(code), ..self }
    }

    /// Adds a response header.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<Cow<'static, str>>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    /// 400.
    pub fn bad_request(detail: impl Into<Cow<'static, str>>) -> Self {
        problem::Problem::bad_request(detail).into()
    }

    /// 401 with a Bearer challenge.
    pub fn unauthorized(detail: &'static str) -> Self {
        problem::Problem::unauthorized(detail).into()
    }

    /// 403.
    pub fn forbidden(detail: &'static str) -> Self {
        problem::Problem::forbidden(detail).into()
    }

    /// 404.
    pub fn not_found(detail: &'static str) -> Self {
        problem::Problem::not_found(detail).into()
    }

    /// 404 for a scoped token that does not exist.
    pub fn no_pass(id: ScopedTokenId) -> Self {
        problem::Problem::no_token(id).into()
    }

    /// 405 with `Allow`.
    pub fn method_not_allowed(allow: Allow) -> Self {
        problem::Problem::method_not_allowed(allow).into()
    }

    /// 409: the channel has no history to read.
    pub fn needs_history(detail: &'static str) -> Self {
        problem::Problem::needs_history(detail).into()
    }

    /// 409: the channel's pattern has no requests and replies.
    pub fn no_requests() -> Self {
        problem::Problem::no_requests().into()
    }

    /// 422: a webhook's URL failed verification.
    pub fn not_confirmed(why: &str) -> Self {
        problem::Problem::not_confirmed(why).into()
    }

    /// 426 with the supported WebSocket version.
    pub fn upgrade_required(detail: &'static str) -> Self {
        problem::Problem::upgrade_required(detail).into()
    }

    /// 429 with `Retry-After`.
    pub fn too_many(detail: &'static str, retry_after_secs: u64) -> Self {
        problem::Problem::too_many(detail, retry_after_secs).into()
    }

    /// 503 with `Retry-After`, for a request that has changed nothing.
    pub fn unavailable(detail: impl Into<Cow<'static, str>>, retry_after_secs: u64) -> Self {
        problem::Problem::unavailable(detail, retry_after_secs).into()
    }

    /// 504: no worker replied in time.
    pub fn no_reply() -> Self {
        problem::Problem::no_reply().into()
    }

    /// The error for a message that could not be delivered.
    pub fn refused(refusal: Refusal) -> Self {
        problem::Problem::from(refusal.to_internal()).into()
    }

    /// The error for an unreadable request. It names the limit that was exceeded, if any.
    pub fn of_fault(fault: HttpFault, limits: &Limits) -> Self {
        problem::Problem::of_fault(fault, limits).into()
    }

    /// Encodes the response.
    pub fn answer(self) -> Response {
        let Problem { status, detail, fields, code } = self;
        problem::Problem { fields, ..problem::Problem::new(status, detail) }.into_response_with_code(code)
    }
}

/// Reads a boolean parameter. The name alone, as in `?force`, means true. Returns `None` if it is missing.
pub fn switch(query: Query<'_>, name: &str) -> Result<Option<bool>, Problem> {
    Ok(parameters::switch(query, name)?)
}

/// Reads a non-negative integer parameter. Returns `None` if it is missing or empty.
pub fn whole(query: Query<'_>, name: &str) -> Result<Option<u64>, Problem> {
    Ok(parameters::whole(query, name)?)
}

/// Reads the position that a reader resumes from. `Last-Event-ID` overrides the parameters.
pub fn since(query: Query<'_>, headers: &impl Fields) -> Result<Option<Since>, Problem> {
    Ok(since_at(query, headers, Duration::ZERO)?)
}

/// Returns 415 unless the `Content-Type` is missing, JSON, `text/plain` or that of a form.
pub fn check_content_type(headers: &impl Fields) -> Result<(), Problem> {
    Ok(create::check_content_type(headers)?)
}

impl CreateChannel {
    /// Reads the body of `POST /channels` as JSON, or as a form if its `Content-Type` says so.
    pub fn from_request(headers: &impl Fields, body: &[u8]) -> Result<Self, Problem> {
        Ok(Self::of_body(body, create::is_form(headers)?)?)
    }

    /// Reads a JSON body. An empty body counts as an empty object.
    pub fn from_body(body: &[u8]) -> Result<Self, Problem> {
        Ok(Self::of_body(body, false)?)
    }

    /// Reads the parameters of `GET /channels/create`. An empty value counts as missing.
    pub fn from_query(query: Query<'_>) -> Result<Self, Problem> {
        Ok(Self::of_query(query)?)
    }
}

impl CreateScopedToken {
    /// Reads the body of `POST /channels/{id}/tokens`.
    pub fn read(headers: &impl Fields, body: &[u8]) -> Result<Self, Problem> {
        Ok(Self::parse(headers, body)?)
    }
}

impl WantedHook {
    /// Reads the body of a request that creates or replaces a webhook.
    pub fn read(headers: &impl Fields, body: &[u8]) -> Result<Self, Problem> {
        Ok(Self::read_at(headers, body, Duration::ZERO, None)?.0)
    }
}

impl Posted {
    /// Reads the body of `POST /channels/{id}/messages`. It is one binary message for `application/octet-stream`, one text
    /// message per line for `application/x-ndjson`, and otherwise one text message.
    pub fn read(headers: &impl Fields, body: Bytes) -> Result<Posted, Problem> {
        Ok(Self::read_for(false, headers, body)?)
    }

    /// Checks that all messages are replies, as a channel of requests and replies requires.
    pub fn check_replies(&self) -> Result<(), Problem> {
        Ok(self.require_replies()?)
    }
}

impl AskWorker {
    /// Reads `POST /channels/{id}/requests`. The body is wrapped in a request.
    pub fn read(query: Query<'_>, body: &[u8]) -> Result<AskWorker, Problem> {
        Ok(Self::parse(query, body)?)
    }
}

impl ReadHistory {
    /// Reads the parameters of a poll.
    pub fn read(query: Query<'_>, headers: &impl Fields) -> Result<Self, Problem> {
        Ok(Self::read_at(query, headers, Duration::ZERO)?)
    }
}

impl StreamWishes {
    /// Reads the parameters of a stream.
    pub fn read(query: Query<'_>) -> Result<Self, Problem> {
        Ok(Self::parse(query)?)
    }
}
