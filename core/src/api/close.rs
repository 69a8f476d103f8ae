//! The idempotency key and the responses of `POST /channels/{id}/close`.

use http::StatusCode;

use super::problem::Problem;
use super::{Excerpt, Response};
use crate::base::error_code::ErrorCode;

/// Separates the idempotency keys of closes from those of publishes.
const KEY_MASK: u128 = u128::from_le_bytes(*b"wrs close stream");

/// Derives the idempotency key of a close. A close must not count as the retry of a publish with the same key, or the stream would stay
/// open.
pub(crate) fn close_key(key: u128) -> u128 {
    key ^ KEY_MASK
}

impl Problem {
    pub(crate) fn not_closable() -> Self {
        let detail = "This channel cannot be closed. Create it with \"closable\":true.";
        Problem::new(StatusCode::CONFLICT, detail).coded(ErrorCode::NotClosable)
    }

    /// 410 for a poll that resumes from the end's cursor.
    pub(crate) fn end_already_read() -> Self {
        Problem::new(StatusCode::GONE, "The stream is closed, and no messages follow this cursor.")
            .coded(ErrorCode::Closed)
    }
}

impl Response {
    /// 204 for an event stream that resumes from the end's cursor. An `EventSource` does not reconnect after it.
    pub(crate) fn end_already_read() -> Self {
        Response { status: StatusCode::NO_CONTENT, content_type: None, ..Response::uncached("", Default::default()) }
    }

    /// Adds `"closed":true` to a response of [`Response::messages`] that reaches the end.
    #[must_use]
    pub(crate) fn closed(mut self, excerpt: &Excerpt) -> Self {
        let fields = self.body.strip_suffix(b"}").unwrap_or(&self.body);
        self.body = [fields, b",\"closed\":true}"].concat().into();
        self.fields.retain(|(name, _)| excerpt.newest || *name != "Link");
        self
    }
}
