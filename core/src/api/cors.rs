//! The CORS headers of a response, as the Fetch standard defines them.

use http::header::HeaderValue;

use crate::codec::http::ResponseHead;

/// The response headers that scripts may read.
const EXPOSED: &str = "Location, Retry-After, WRS-Client-Id, WRS-Cursor, WRS-Resume, ETag, Link, WWW-Authenticate";

/// Which origins may read a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Cors {
    /// No CORS headers are sent.
    Silent,
    /// Every origin may read it.
    Any,
    /// This origin may read it. The response varies by origin.
    Origin(HeaderValue),
    /// The request's origin may not read it, but others could.
    Other,
}

impl Cors {
    /// Writes the headers.
    pub(crate) fn put<'o>(&self, head: ResponseHead<'o>) -> ResponseHead<'o> {
        const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin";
        const EXPOSE: &str = "Access-Control-Expose-Headers";
        match self {
            Cors::Silent => head,
            Cors::Any => head.header(ALLOW_ORIGIN, "*").header(EXPOSE, EXPOSED),
            Cors::Origin(origin) => {
                let head = head.header("Vary", "Origin").header(EXPOSE, EXPOSED);
                match origin.to_str().unwrap_or("null") {
                    // Any site can create a page with this origin, so it never gets credentials.
                    origin if origin.eq_ignore_ascii_case("null") => head.header(ALLOW_ORIGIN, origin),
                    origin => head.header(ALLOW_ORIGIN, origin).header("Access-Control-Allow-Credentials", "true"),
                }
            }
            Cors::Other => head.header("Vary", "Origin"),
        }
    }

    /// Whether the request's origin may read the response.
    pub(super) fn lets_in(&self) -> bool {
        matches!(self, Cors::Any | Cors::Origin(_))
    }
}
