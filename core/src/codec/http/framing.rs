//! The framing of a response, as determined by its request.

use http::{Method, Version};

use super::Head;

/// How a response must be framed, given the version, method and headers of its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ResponseFraming {
    /// The client uses HTTP/1.0, which has no chunked coding and needs an explicit keep-alive. Also set for HTTP/2, which has no
    /// chunks either.
    pub http_1_0: bool,
    /// The method was HEAD, so the body is omitted whatever the headers say.
    pub head_only: bool,
    /// The connection stays open after the response.
    pub keep_alive: bool,
}

impl ResponseFraming {
    /// The framing of the response to a request that could not be parsed: HTTP/1.1, and the connection is closed.
    pub(crate) const UNREADABLE: ResponseFraming =
        ResponseFraming { http_1_0: false, head_only: false, keep_alive: false };

    /// Derives the framing from a request's head.
    pub(crate) fn of<F>(head: &Head<F>) -> ResponseFraming {
        ResponseFraming {
            http_1_0: head.version != Version::HTTP_11,
            head_only: head.method == Method::HEAD,
            keep_alive: head.keep_alive,
        }
    }

    /// Returns this framing, but the connection is closed after the response.
    #[must_use]
    pub(crate) fn closing(self) -> ResponseFraming {
        ResponseFraming { keep_alive: false, ..self }
    }
}
