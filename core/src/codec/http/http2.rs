//! Converts the head of an HTTP/2 request, which the host has decoded, so that the rules and limits of HTTP/1.1 apply to it.

use http::Version;
use http::header::{COOKIE, HOST, HeaderValue};
use http::request::Parts;

use super::{BodyKind, FieldName, Fields, HeadScan, HttpFault, Limits, RequestHead};

/// A body without `Content-Length` is reported as [`BodyKind::Chunked`], although it has no framing.
pub(crate) fn read_head(parts: &Parts, has_body: bool, limits: &Limits) -> Result<RequestHead, HttpFault> {
    // The types of `http` cannot contain line breaks, and a target cannot contain spaces.
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    let mut text = [parts.method.as_str(), " ", target, " HTTP/1.1\r\n"].concat().into_bytes();
    let authority = parts.uri.authority().map(|authority| (HOST.as_str(), authority.as_str().as_bytes()));
    let fields = parts.headers.iter().filter(|(name, _)| *name != COOKIE && (authority.is_none() || *name != HOST));
    let fields = fields.map(|(name, value)| (name.as_str(), value.as_bytes()));
    // Browsers send each cookie as a field of its own, but together they are one header (RFC 9113 section 8.2.3).
    let cookies = parts.headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b"; "[..]);
    let cookies = (!cookies.is_empty()).then_some((COOKIE.as_str(), &cookies[..]));
    for (name, value) in authority.into_iter().chain(fields).chain(cookies) {
        for part in [name.as_bytes(), b": ", value, b"\r\n"] {
            text.extend_from_slice(part);
        }
    }
    text.extend_from_slice(b"\r\n");
    let mut head = HeadScan::default().read(&text, limits)?.ok_or(HttpFault::Header)?;
    head.headers.keep_spaces();
    let body = match head.body {
        _ if !has_body => BodyKind::None,
        BodyKind::None => BodyKind::Chunked,
        known => known,
    };
    let expect_continue = has_body && head.headers.has(FieldName::Expect);
    Ok(RequestHead { version: Version::HTTP_2, keep_alive: false, body, expect_continue, ..head })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { header_bytes_max: 200, body_bytes_max: 100 };

    fn read(uri: &str, fields: &[(&str, &str)], has_body: bool) -> Result<RequestHead, HttpFault> {
        let request =
            fields.iter().fold(http::Request::post(uri), |request, (name, value)| request.header(*name, *value));
        read_head(&request.body(()).unwrap().into_parts().0, has_body, &LIMITS)
    }

    #[test]
    fn the_authority_replaces_the_host_header() {
        let head = read("https://a.example//%79?z=1", &[("host", "b.example")], false).unwrap();
        assert_eq!((head.host(), head.target.path(), head.target.query().raw()), ("a.example", "/y", "z=1"));
        assert_eq!(read("/", &[("host", "b.example")], false).unwrap().host(), "b.example");
        assert_eq!(read("/", &[], false).unwrap_err(), HttpFault::Host);
    }

    #[test]
    fn the_stream_decides_whether_there_is_a_body() {
        let body = |fields, has_body| read("http://a/", fields, has_body).unwrap().body;
        assert_eq!(body(&[], false), BodyKind::None);
        assert_eq!(body(&[], true), BodyKind::Chunked);
        assert_eq!(body(&[("content-length", "5")], true), BodyKind::Length(5));
    }

    #[test]
    fn the_size_limit_applies() {
        assert_eq!(read("http://a/", &[("x", &"y".repeat(200))], false).unwrap_err(), HttpFault::HeadTooLong);
    }
}
