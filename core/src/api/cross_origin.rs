//! Decides which origins may use the REST API (CORS in the Fetch standard, and RFC 6454).
//!
//! The operator's endpoints (`/reset` and `/cluster…`) refuse every cross-origin request. Elsewhere, an origin that is not
//! allowed cannot make changes, because browsers send "simple" requests without a preflight. A request without `Origin` does
//! not come from a web page's script.

use http::{HeaderValue, Method, StatusCode};

use super::problem::Problem;
use super::reason::Reason;
use super::routes::{Guard, Routes, TABLE, Verb, is_health_check};
use super::{Allow, Cors, Field, Response};
use crate::auth::admission::is_foreign;
use crate::codec::http::{FieldName, Fields, Head, ascii};
use crate::settings::Origins;

/// How long a browser may cache a preflight response, in seconds. Chromium allows no more.
const MAX_AGE_SECS: &str = "7200";
/// The allowed request headers if the preflight names none.
const REQUEST_FIELDS: &str = "Authentification, Authorization, Content-Type, Idempotency-Key, Last-Event-ID";
/// The longest list of request headers that a preflight response repeats, in bytes.
const REQUEST_FIELDS_BYTES_MAX: usize = 1024;

/// Checks a request's origin. Returns the CORS headers of its response, or a 403 that must be sent with [`Cors::Silent`].
pub(crate) fn cors_for(head: &Head<impl Fields>, origins: &Origins, routes: Routes) -> Result<Cors, Problem> {
    let mut values = head.headers.all(FieldName::Origin);
    let origin = values.next();
    // Two `Origin` headers cannot be trusted. The empty string matches no origin.
    let text = if values.next().is_some() { "" } else { origin.and_then(ascii).unwrap_or("") };
    let path = head.target.path();
    if is_private(path) {
        return match origin {
            Some(_) if is_foreign(text, head.host()) => {
                Err(Problem::forbidden("Cross-origin requests to this endpoint are not allowed.")
                    .because(Reason::OriginNotAllowed))
            }
            _ => Ok(Cors::Silent),
        };
    }
    let cors = match (origins, origin) {
        (Origins::Any, _) => Cors::Any,
        (Origins::List(_), Some(origin)) if is_let_in(text, head, origins) => {
            HeaderValue::from_bytes(origin).map_or(Cors::Other, Cors::Origin)
        }
        (Origins::List(_), _) => Cors::Other,
    };
    if origin.is_some() && !cors.lets_in() && is_change(&head.method, path, routes) {
        return Err(Problem::forbidden("This origin is not allowed to make changes. Add it to WRS_CORS_ORIGINS.")
            .because(Reason::OriginNotAllowed));
    }
    Ok(cors)
}

/// Whether an origin is allowed. The request's own host always is, so that the node's pages work.
pub(crate) fn is_let_in(origin: &str, head: &Head<impl Fields>, origins: &Origins) -> bool {
    origins.allows(origin) || !is_foreign(origin, head.host())
}

/// Whether a path is only for operators. This includes paths without a route.
fn is_private(path: &str) -> bool {
    let below = path.strip_prefix("/reset").or_else(|| path.strip_prefix("/cluster"));
    below.is_some_and(|below| below.is_empty() || below.starts_with('/'))
}

/// Whether a request may change something. An unknown method counts as a change.
fn is_change(method: &Method, path: &str, routes: Routes) -> bool {
    match Verb::of(method) {
        Some(Verb::Get) => TABLE.iter().any(|row| {
            let is_change_by_get = row.verb == Verb::Get && matches!(row.guard, Guard::Performs(..));
            is_change_by_get && routes.is_enabled(row) && row.capture(path).is_some()
        }),
        _ => method != Method::OPTIONS,
    }
}

/// Whether a request is a CORS preflight, which never requires a token.
pub(crate) fn is_preflight(head: &Head<impl Fields>) -> bool {
    head.method == Method::OPTIONS
        && head.headers.has(FieldName::Origin)
        && head.headers.has(FieldName::AccessControlRequestMethod)
}

/// The method by which a request is routed. Load balancers such as HAProxy (`option httpchk /readyz`) check health with
/// `OPTIONS` by default, and accept any 2xx. So `OPTIONS` on a health check counts as `GET`, unless it is a preflight.
pub(crate) fn effective_method(head: &Head<impl Fields>) -> &Method {
    let asks_state = head.method == Method::OPTIONS && !is_preflight(head) && is_health_check(head.target.path());
    if asks_state { &Method::GET } else { &head.method }
}

/// The 204 response to `OPTIONS`. It has `Allow`, and the CORS permissions if the request is a preflight.
pub(crate) fn options(allow: Allow, head: &Head<impl Fields>, cors: &Cors) -> Response {
    let allow = allow.to_string();
    let mut fields: Vec<Field> = Vec::new();
    if is_preflight(head) && cors.lets_in() {
        fields.push(("Access-Control-Allow-Methods", allow.clone().into()));
        fields.push(("Access-Control-Allow-Headers", request_fields(head).into()));
        fields.push(("Access-Control-Max-Age", MAX_AGE_SECS.into()));
    }
    fields.push(("Allow", allow.into()));
    Response { status: StatusCode::NO_CONTENT, content_type: None, fields, body: bytes::Bytes::new() }
}

/// The allowed request headers. These are the requested ones, if they form a valid list that is not too long.
fn request_fields(head: &Head<impl Fields>) -> String {
    let asked = head.headers.first(FieldName::AccessControlRequestHeaders).and_then(ascii).unwrap_or("");
    let listed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b',' | b' ');
    if asked.is_empty() || asked.len() > REQUEST_FIELDS_BYTES_MAX || !asked.bytes().all(listed) {
        return REQUEST_FIELDS.to_owned();
    }
    asked.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::HeaderValue;

    use crate::codec::http::{HeadScan, Limits};
    use crate::settings::Origin;

    const PLAIN: Routes = Routes { id_length: 4, browser_only: false, hooks: false, pusher: false };
    const BROWSER: Routes = Routes { browser_only: true, ..PLAIN };

    fn head(request_line: &str, fields: &str) -> Head {
        let head = format!("{request_line} HTTP/1.1\r\nHost: node.example:8080\r\n{fields}\r\n");
        HeadScan::default().parse_head(head.as_bytes(), &Limits::default()).unwrap().unwrap()
    }

    fn from(request_line: &str, origin: &str, origins: &Origins) -> Result<Cors, u16> {
        let head = head(request_line, &format!("Origin: {origin}\r\n"));
        cors_for(&head, origins, BROWSER).map_err(|problem| problem.status.as_u16())
    }

    fn list(origins: &[&str]) -> Origins {
        Origins::List(origins.iter().map(|origin| Origin::parse(origin).unwrap()).collect())
    }

    #[test]
    fn operator_endpoints_refuse_cross_origin_requests() {
        for line in ["DELETE /reset", "OPTIONS /reset", "GET /cluster", "POST /cluster/join/a", "GET //%72eset/x"] {
            for foreign in [
                "http://evil.example",
                "http://node.example",
                "https://node.example",
                "http://node.example:8081",
                "http://node.example:8080.evil.example",
                "http://evil.example:8080",
                "null",
                "",
                "node.example:8080",
                "http://u@node.example:8080",
                "http://node.example:+8080",
                "http://node.example:8080\r\nOrigin: http://node.example:8080",
                "\u{e9}",
            ] {
                assert_eq!(from(line, foreign, &Origins::Any), Err(403), "{line} {foreign}");
            }
            assert_eq!(from(line, "http://Node.example:8080", &list(&[])), Ok(Cors::Silent), "{line}");
            assert_eq!(cors_for(&head(line, ""), &Origins::Any, PLAIN), Ok(Cors::Silent), "{line}");
        }
    }

    #[test]
    fn a_change_is_refused_to_an_origin_that_is_not_listed() {
        let listed = list(&["https://app.example"]);
        let app = Cors::Origin(HeaderValue::from_static("https://app.example"));
        for line in
            ["POST /channels", "DELETE /channel/D679-05F5", "PUT /x", "GET /channel/create", "HEAD /channel/create"]
        {
            assert_eq!(from(line, "https://evil.example", &listed), Err(403), "{line}");
            assert_eq!(from(line, "null", &listed), Err(403), "{line}");
            assert_eq!(from(line, "", &listed), Err(403), "{line}");
            assert_eq!(from(line, "https://app.example", &listed), Ok(app.clone()), "{line}");
            assert_eq!(from(line, "https://evil.example", &Origins::Any), Ok(Cors::Any), "{line}");
            assert_eq!(cors_for(&head(line, ""), &listed, BROWSER), Ok(Cors::Other), "{line}");
        }
        for line in ["GET /channels", "HEAD /", "OPTIONS /channels", "GET /channels/D679-05F5"] {
            assert_eq!(from(line, "https://evil.example", &listed), Ok(Cors::Other), "{line}");
        }
        let own = Cors::Origin(HeaderValue::from_static("http://node.example:8080"));
        assert_eq!(from("POST /channels", "http://node.example:8080", &listed), Ok(own), "the node's own test client");
        assert_eq!(from("POST /channels", "http://node.example:8081", &listed), Err(403));
        let doubled = "https://app.example\r\nOrigin: https://app.example";
        assert_eq!(from("POST /channels", doubled, &listed), Err(403));
    }

    #[test]
    fn a_preflight_response_lists_the_permissions() {
        let ask = "Origin: https://app.example\r\nAccess-Control-Request-Method: POST\r\n";
        let respond = |extra: &str, cors: &Cors| {
            let head = head("OPTIONS /channels", &format!("{ask}{extra}"));
            assert!(is_preflight(&head));
            options(Allow::default().with("GET").with("POST"), &head, cors)
        };
        let field = |respond: &Response, name: &str| {
            respond.fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value.clone().into_owned())
        };
        let plain = respond("", &Cors::Any);
        assert_eq!((plain.status.as_u16(), plain.body.len()), (204, 0));
        assert_eq!(field(&plain, "Allow").as_deref(), Some("GET, HEAD, POST, OPTIONS"));
        assert_eq!(field(&plain, "Access-Control-Allow-Methods"), field(&plain, "Allow"));
        assert_eq!(field(&plain, "Access-Control-Allow-Headers").as_deref(), Some(REQUEST_FIELDS));
        let asked = respond("Access-Control-Request-Headers: x-a, content-type\r\n", &Cors::Any);
        assert_eq!(field(&asked, "Access-Control-Allow-Headers").as_deref(), Some("x-a, content-type"));
        let long = format!("Access-Control-Request-Headers: {}\r\n", "a".repeat(REQUEST_FIELDS_BYTES_MAX + 1));
        assert_eq!(field(&respond(&long, &Cors::Any), "Access-Control-Allow-Headers").as_deref(), Some(REQUEST_FIELDS));
        let odd = respond("Access-Control-Request-Headers: a;b\r\n", &Cors::Any);
        assert_eq!(field(&odd, "Access-Control-Allow-Headers").as_deref(), Some(REQUEST_FIELDS));
        let foreign = respond("", &Cors::Other);
        assert_eq!(foreign.fields.len(), 1, "Allow alone: {foreign:?}");
        assert!(!is_preflight(&head("OPTIONS /channels", "Origin: https://app.example\r\n")));
    }

    #[test]
    fn options_on_a_health_check_counts_as_get() {
        let ask = "Origin: https://app.example\r\nAccess-Control-Request-Method: GET\r\n";
        for (line, fields, method) in [
            ("OPTIONS /readyz", "", Method::GET),
            ("OPTIONS /healthz/", "Origin: https://app.example\r\n", Method::GET),
            ("OPTIONS /readyz", ask, Method::OPTIONS),
            ("HEAD /readyz", "", Method::HEAD),
            ("DELETE /readyz", "", Method::DELETE),
            ("OPTIONS /channels", "", Method::OPTIONS),
            ("OPTIONS /metrics", "", Method::OPTIONS),
        ] {
            assert_eq!(effective_method(&head(line, fields)), method, "{line} {fields}");
        }
    }

    #[test]
    fn a_response_has_its_cors_headers() {
        let written = |cors: &Cors| {
            let mut out = bytes::BytesMut::new();
            Response::message("x").encode(crate::codec::http::ResponseFraming::UNREADABLE, cors, &mut out);
            String::from_utf8(out.to_vec()).unwrap()
        };
        assert!(!written(&Cors::Silent).contains("Access-Control"));
        assert!(!written(&Cors::Silent).contains("Vary"));
        assert!(written(&Cors::Any).contains("\r\nAccess-Control-Allow-Origin: *\r\n"));
        assert!(
            written(&Cors::Any).contains("\r\nAccess-Control-Expose-Headers: Location, Retry-After, WRS-Client-Id")
        );
        let app = written(&Cors::Origin(HeaderValue::from_static("https://app.example")));
        assert!(app.contains("\r\nAccess-Control-Allow-Origin: https://app.example\r\n"));
        assert!(app.contains("\r\nVary: Origin\r\n"));
        assert!(app.contains("\r\nAccess-Control-Allow-Credentials: true\r\n"));
        for anonymous in [Cors::Any, Cors::Origin(HeaderValue::from_static("null"))] {
            assert!(!written(&anonymous).contains("Credentials"));
        }
        assert!(written(&Cors::Other).contains("\r\nVary: Origin\r\n"));
        assert!(!written(&Cors::Other).contains("Access-Control"));
    }
}
