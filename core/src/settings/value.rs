//! The parsers for the values of settings. `table` assigns one to each setting.
//!
//! An error is the end of a sentence, such as "must be true or false", and the caller puts the setting's name before it. It never quotes
//! the input, which may be a secret.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::address::is_host_name;
use super::{AddressBlock, LogFormat, NodeAddress, Origin, Origins, PusherApp, Secret, reference};
use crate::base::duration::{self, DurationError};
use crate::base::text::{self, is_same_name};

/// A value, or what the input must be instead.
pub(super) type Parsed<T> = Result<T, String>;

/// The maximum number of entries in a list.
const LIST_MAX: usize = 256;
/// The maximum length of a token or secret, which must fit into an HTTP header.
const SECRET_BYTES_MAX: usize = 1_024;

/// A decimal integer from `min` to `max`.
pub(super) fn integer(text: &str, min: u64, max: u64) -> Parsed<u64> {
    text::whole(text)
        .filter(|n| (min..=max).contains(n))
        .ok_or_else(|| format!("must be a whole number from {min} to {max}"))
}

pub(super) fn integer_usize(text: &str, min: u64, max: u64) -> Parsed<usize> {
    integer(text, min, max).map(|n| usize::try_from(n).unwrap_or(usize::MAX))
}

pub(super) fn integer_u16(text: &str, min: u16, max: u16) -> Parsed<u16> {
    integer(text, min.into(), max.into()).map(|n| u16::try_from(n).unwrap_or(max))
}

/// A port to listen on. With 0, the system chooses one.
pub(super) fn port(text: &str) -> Parsed<u16> {
    integer_u16(text, 0, u16::MAX).map_err(|why| {
        let from_kubernetes = text.contains("://");
        let hint = ". Kubernetes sets this variable for a Service with a matching name. Rename the Service or set \
                    enableServiceLinks to false";
        format!("{why}{}", if from_kubernetes { hint } else { "" })
    })
}

/// A duration from `min` to `max` ms. A number without a unit is refused below 1,000, because it may be meant as seconds.
pub(super) fn millis(text: &str, min: u64, max: u64) -> Parsed<Duration> {
    millis_within(duration::timeout_millis(text), min, max)
}

/// Like [`millis`], for a setting that has always taken plain milliseconds, so that no number needs a unit.
pub(super) fn legacy_millis(text: &str, min: u64, max: u64) -> Parsed<Duration> {
    millis_within(duration::wait_millis(text), min, max)
}

fn millis_within(parsed: Result<u64, DurationError>, min: u64, max: u64) -> Parsed<Duration> {
    duration::within(parsed, &(min..=max)).map(Duration::from_millis).map_err(|error| {
        format!("must be {}", error.expected(&format!("from {min} to {max} ms, such as 500ms, 10s, 5m, 2h or 1d")))
    })
}

/// Like [`millis`], or 0 for none.
pub(super) fn millis_or_none(text: &str, min: u64, max: u64) -> Parsed<Option<Duration>> {
    if duration::millis(text) == Ok(0) {
        return Ok(None);
    }
    millis(text, min, max).map(Some).map_err(|why| format!("{why}, or 0 to disable"))
}

/// A duration from 10 seconds to a year, or 0 for none. It needs a unit, because a number would rarely be meant as milliseconds.
pub(super) fn period_or_none(text: &str) -> Parsed<Option<Duration>> {
    match duration::millis(text) {
        Ok(0) => Ok(None),
        parsed => duration::within(parsed, &(10_000..=365 * 86_400_000))
            .map(|millis| Some(Duration::from_millis(millis)))
            .map_err(|error| format!("must be {}, or 0 to disable", error.expected("from 10s to 365d, such as 12h"))),
    }
}

/// A size in bytes, with an optional unit.
pub(super) fn size(text: &str, min: u64, max: u64) -> Parsed<usize> {
    text::size(text)
        .filter(|n| (min..=max).contains(n))
        .and_then(|n| usize::try_from(n).ok())
        .ok_or_else(|| format!("must be from {min} to {max} bytes, as a number or with a unit (64KiB, 64K, 10MB, 1GB)"))
}

pub(super) fn boolean(text: &str) -> Parsed<bool> {
    text::switch(text).ok_or_else(|| "must be true or false (or yes/no, on/off, 1/0)".to_owned())
}

/// An IP address to listen on.
pub(super) fn ip(text: &str) -> Parsed<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| "must be an IP address, such as 127.0.0.1, 0.0.0.0 or ::".to_owned())
}

/// A host name or an IP address. The result goes into URLs, so an IPv6 address gets brackets.
pub(super) fn domain(text: &str) -> Parsed<String> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(IpAddr::V6(v6)) => Ok(format!("[{v6}]")),
        _ if is_host_name(text) => Ok(text.to_owned()),
        _ => Err("must be a host name or an IP address, without scheme, port or path".to_owned()),
    }
}

/// A file path. The core does no I/O, so the host checks later whether it exists.
pub(super) fn path(text: &str) -> Parsed<Option<PathBuf>> {
    if text.contains('\0') { Err("must be a path".to_owned()) } else { Ok(Some(PathBuf::from(text))) }
}

/// A token that clients send in a header or a query.
pub(super) fn token(text: &str) -> Parsed<Option<Secret>> {
    reference::refuse(text)?;
    let is_valid = text.len() <= SECRET_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
    is_valid
        .then(|| Some(Secret::new(text)))
        .ok_or_else(|| format!("must be at most {SECRET_BYTES_MAX} visible ASCII characters without spaces"))
}

/// A key for signatures. Unlike a token, it is never sent, so it can have any characters.
pub(super) fn secret(text: &str) -> Parsed<Option<Secret>> {
    reference::refuse(text)?;
    let is_valid = text.len() <= SECRET_BYTES_MAX;
    is_valid.then(|| Some(Secret::new(text))).ok_or_else(|| format!("must be at most {SECRET_BYTES_MAX} bytes"))
}

/// Splits a list at whitespace and commas.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || c == ',').filter(|item| !item.is_empty())
}

/// A list of up to [`LIST_MAX`] entries. `expected` describes them in the error.
pub(super) fn list<T>(text: &str, parse: impl Fn(&str) -> Option<T>, expected: &str) -> Parsed<Vec<T>> {
    let items: Option<Vec<T>> = items(text).take(LIST_MAX + 1).map(parse).collect();
    items
        .filter(|items| items.len() <= LIST_MAX)
        .ok_or_else(|| format!("must be {expected}, with at most {LIST_MAX} entries separated by spaces or commas"))
}

pub(super) fn cidr_list(text: &str) -> Parsed<Vec<AddressBlock>> {
    list(text, AddressBlock::parse, "IP addresses or CIDR ranges (10.0.0.1 10.0.0.0/8 ::1)")
}

/// URLs separated by spaces, each with an optional `ID:` before it. `check_urls` parses them at startup.
pub(super) fn url_list(text: &str) -> Parsed<String> {
    let is_url = |text: &str| ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme));
    if text.split_whitespace().all(|item| is_url(item) || item.split_once(':').is_some_and(|(_, rest)| is_url(rest))) {
        Ok(text.to_owned())
    } else {
        Err("must be an http or https URL, such as https://app.example/hook, or ID:URL for one app".to_owned())
    }
}

/// Pusher apps. Each is first parsed alone, because that error names the faulty part.
pub(super) fn pusher_apps(text: &str) -> Parsed<Vec<PusherApp>> {
    items(text).try_for_each(|item| PusherApp::read(item).map(drop))?;
    let apps = list(text, PusherApp::parse, "id:key:secret")?;
    let has_duplicate =
        apps.iter().enumerate().any(|(at, app)| apps.iter().take(at).any(|a| a.id == app.id || a.key == app.key));
    if has_duplicate { Err("must not repeat an app id or a key".to_owned()) } else { Ok(apps) }
}

pub(super) fn node_list(text: &str) -> Parsed<Vec<NodeAddress>> {
    list(text, NodeAddress::parse, "host:port (IPv6 in brackets)")
}

pub(super) fn node(text: &str) -> Parsed<Option<NodeAddress>> {
    NodeAddress::parse(text).map(Some).ok_or_else(|| "must be host or host:port (IPv6 in brackets)".to_owned())
}

/// `*`, `none`, or a list of origins. A trailing slash is ignored, because people copy origins from a browser's address bar.
pub(super) fn origins(text: &str) -> Parsed<Origins> {
    let origin = |item: &str| Origin::parse_pattern(item).or_else(|| Origin::parse_pattern(item.strip_suffix('/')?));
    if is_same_name(text, "none") {
        return Ok(Origins::List(Vec::new()));
    }
    if items(text).any(|item| item == "*") {
        return Ok(Origins::Any);
    }
    list(text, origin, "*, none, or origins (https://app.example https://*.app.example file://)").map(Origins::List)
}

/// One of the two WebSocket close codes for a server that stops: "going away" or "service restart".
pub(super) fn drain_close_code(text: &str) -> Parsed<u16> {
    match text {
        "1001" => Ok(1001),
        "1012" => Ok(1012),
        _ => Err("must be 1001 or 1012".to_owned()),
    }
}

pub(super) fn log_format(text: &str) -> Parsed<LogFormat> {
    match text {
        _ if is_same_name(text, "text") => Ok(LogFormat::Text),
        _ if is_same_name(text, "json") => Ok(LogFormat::Json),
        _ => Err("must be text or json".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_durations_and_sizes_have_a_range() {
        assert_eq!((integer("7", 1, 9), integer_u16("65535", 0, u16::MAX)), (Ok(7), Ok(65535)));
        assert_eq!((size("1KiB", 1, 1 << 30), millis("1s", 1, 1_000)), (Ok(1 << 10), Ok(Duration::from_secs(1))));
        assert!(["", "10", "0", "-1"].iter().all(|bad| integer(bad, 1, 9).is_err()));
        assert!(["", "2GiB", "0"].iter().all(|bad| size(bad, 1, 1 << 30).is_err()));
        assert!(["", "2s", "0s"].iter().all(|bad| millis(bad, 1, 1_000).is_err()));
    }

    #[test]
    fn zero_means_none_only_where_documented() {
        assert_eq!((millis_or_none("0", 10, 100), millis_or_none("0s", 10, 100)), (Ok(None), Ok(None)));
        assert_eq!(millis_or_none("10ms", 10, 100), Ok(Some(Duration::from_millis(10))));
        assert!(millis_or_none("9ms", 10, 100).is_err() && millis("0", 10, 100).is_err());
    }

    #[test]
    fn a_domain_is_safe_in_a_url() {
        assert_eq!(domain("relay.example").as_deref(), Ok("relay.example"));
        assert_eq!(domain("::1").as_deref(), Ok("[::1]"));
        assert_eq!(domain("[::1]").as_deref(), Ok("[::1]"));
        for bad in ["http://x", "x:80", "x/y", "<b>", "a b", "[x]"] {
            assert!(domain(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn lists_are_bounded() {
        assert!(["a:1 b:2", "a:1,b:2", "a:1, b:2,", "a:1\nb:2"].iter().all(|text| node_list(text).unwrap().len() == 2));
        assert!(node_list(&"a:1 ".repeat(LIST_MAX)).is_ok() && node_list(&"a:1 ".repeat(LIST_MAX + 1)).is_err());
        assert!(cidr_list("10.0.0.0/8 nowhere").is_err());
    }

    #[test]
    fn origins_are_all_none_or_a_list() {
        assert_eq!(origins("*"), Ok(Origins::Any));
        assert_eq!(origins("https://a.example *"), Ok(Origins::Any));
        assert_eq!(origins("none"), Ok(Origins::List(vec![])));
        let listed = origins("https://a.example/,file:/// null").unwrap();
        assert!(["https://a.example", "file://", "null"].iter().all(|origin| listed.allows(origin)));
        assert!(origins("a.example").is_err());
    }

    #[test]
    fn a_wildcard_covers_subdomains_with_the_same_scheme_and_port() {
        let listed = origins("https://*.App.example:443/ http://*.localhost:3000").unwrap();
        for allowed in ["https://a.app.example", "https://a.b.app.example:443", "http://shop.localhost:3000"] {
            assert!(listed.allows(allowed), "{allowed}");
        }
        for other in [
            "https://app.example",
            "https://.app.example",
            "https://myapp.example",
            "https://a.app.example.other",
            "https://a.app.example:444",
            "https://other.example/.app.example",
            "https://*.app.example",
            "http://a.app.example",
            "http://shop.localhost",
        ] {
            assert!(!listed.allows(other), "{other}");
        }
        for bad in ["*.a.example", "https://*", "https://*a.example", "https://*.*.example", "http://*.0.0.1"] {
            assert!(origins(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_pusher_app_is_refused_with_the_cause_and_without_its_secret() {
        for (text, cause) in [
            ("1:base64:ZXhhbXBsZQ==:sesame", "base64:"),
            ("1:a/b:sesame", "key of 1 to 100 letters"),
            ("a+b:key:sesame", "app id of 1 to 100 letters"),
            ("1:key:open,sesame", "cannot contain a comma"),
        ] {
            let why = pusher_apps(text).unwrap_err();
            assert!(why.contains(cause) && !why.contains("sesame"), "{text}: {why}");
        }
    }

    #[test]
    fn a_kubernetes_service_link_is_explained() {
        assert!(port("tcp://10.0.0.1:8080").unwrap_err().contains("enableServiceLinks"));
        assert!(!port("http").unwrap_err().contains("Kubernetes"));
    }
}
