//! What an answer tells a browser about the pages that may read it (the Fetch standard's CORS protocol).

use http::header::HeaderValue;

use crate::wire::http::ResponseHead;

/// What a page may read of an answer's head.
const EXPOSED: &str = "Location, Retry-After, WRS-Client-Id, WRS-Cursor, WRS-Resume, ETag, Link, WWW-Authenticate";

/// What an answer says about the origin of its request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cors {
    /// Nothing: no page of another origin is meant.
    Silent,
    /// Every origin may read it.
    Any,
    /// This origin may read it; others get other answers.
    Origin(HeaderValue),
    /// The request's origin may not read it, but others could.
    Other,
}

impl Cors {
    /// Writes the header fields.
    pub fn put<'o>(&self, head: ResponseHead<'o>) -> ResponseHead<'o> {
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

    /// Whether the origin may read the answer.
    pub(super) fn lets_in(&self) -> bool {
        matches!(self, Cors::Any | Cors::Origin(_))
    }
}
