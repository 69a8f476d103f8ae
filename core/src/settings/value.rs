//! One text of one variable → its value, or a clause that says what is allowed.
//!
//! The clause follows the variable's name in an error; it never repeats the text, which may be a token.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::address::is_host_name;
use super::{AddressBlock, LogFormat, NodeAddress, Origin, Origins, PusherApp, Secret, reference};
use crate::base::duration::{self, DurationError};
use crate::base::text::{self, is_same_name};

/// What a text was read as, or what is allowed in its place.
pub(super) type Read<T> = Result<T, String>;

/// Entries in a list of addresses, origins or seeds, at most.
const LIST_MAX: usize = 256;
/// The longest token or shared secret, in bytes: it must fit into a request's head.
const SECRET_BYTES_MAX: usize = 1_024;

/// A whole number in decimal digits.
pub(super) fn whole(text: &str, min: u64, max: u64) -> Read<u64> {
    text::whole(text)
        .filter(|n| (min..=max).contains(n))
        .ok_or_else(|| format!("must be a whole number from {min} to {max}"))
}

/// A number of hexadecimal digits.
pub(super) fn length(text: &str, min: u64, max: u64) -> Read<usize> {
    whole(text, min, max).map(|n| usize::try_from(n).unwrap_or(usize::MAX))
}

/// A number of at most sixteen bits.
pub(super) fn small(text: &str, min: u16, max: u16) -> Read<u16> {
    whole(text, min.into(), max.into()).map(|n| u16::try_from(n).unwrap_or(max))
}

/// A port to listen on; 0 lets the system choose.
pub(super) fn port(text: &str) -> Read<u16> {
    small(text, 0, u16::MAX).map_err(|why| {
        let from_kubernetes = text.contains("://");
        let hint = ". Kubernetes sets this variable for a Service with a matching name. Rename the Service or set \
                    enableServiceLinks to false";
        format!("{why}{}", if from_kubernetes { hint } else { "" })
    })
}

/// One of the server's own timeouts, from `min` to `max` ms.
pub(super) fn millis(text: &str, min: u64, max: u64) -> Read<Duration> {
    millis_within(duration::timeout_millis(text), min, max)
}

/// Like [`millis`], for a variable of the original service. Any bare number is in milliseconds.
pub(super) fn original_millis(text: &str, min: u64, max: u64) -> Read<Duration> {
    millis_within(duration::wait_millis(text), min, max)
}

fn millis_within(parsed: Result<u64, DurationError>, min: u64, max: u64) -> Read<Duration> {
    duration::within(parsed, &(min..=max)).map(Duration::from_millis).map_err(|error| {
        format!("must be {}", error.expected(&format!("from {min} to {max} ms, such as 500ms, 10s, 5m, 2h or 1d")))
    })
}

/// Like [`millis`], or 0 for none.
pub(super) fn millis_or_none(text: &str, min: u64, max: u64) -> Read<Option<Duration>> {
    if duration::millis(text) == Ok(0) {
        return Ok(None);
    }
    millis(text, min, max).map(Some).map_err(|why| format!("{why}, or 0 to disable"))
}

/// Bytes, plain or with a unit.
pub(super) fn size(text: &str, min: u64, max: u64) -> Read<usize> {
    text::size(text)
        .filter(|n| (min..=max).contains(n))
        .and_then(|n| usize::try_from(n).ok())
        .ok_or_else(|| format!("must be from {min} to {max} bytes, as a number or with a unit (64KiB, 64K, 10MB, 1GB)"))
}

/// Yes or no.
pub(super) fn switch(text: &str) -> Read<bool> {
    text::switch(text).ok_or_else(|| "must be true or false (or yes/no, on/off, 1/0)".to_owned())
}

/// An IP address to listen on.
pub(super) fn ip(text: &str) -> Read<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    bare.parse().map_err(|_| "must be an IP address, such as 127.0.0.1, 0.0.0.0 or ::".to_owned())
}

/// A host name or an address, as written in a URL: an IPv6 address gets brackets.
pub(super) fn domain(text: &str) -> Read<String> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(IpAddr::V6(v6)) => Ok(format!("[{v6}]")),
        _ if is_host_name(text) => Ok(text.to_owned()),
        _ => Err("must be a host name or an IP address, without scheme, port or path".to_owned()),
    }
}

/// A path. Whether anything is there, the adapter will see.
pub(super) fn path(text: &str) -> Read<Option<PathBuf>> {
    if text.contains('\0') { Err("must be a path".to_owned()) } else { Ok(Some(PathBuf::from(text))) }
}

/// A token that clients send in a header or a query.
pub(super) fn token(text: &str) -> Read<Option<Secret>> {
    reference::refuse(text)?;
    let legal = text.len() <= SECRET_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
    legal
        .then(|| Some(Secret::new(text)))
        .ok_or_else(|| format!("must be at most {SECRET_BYTES_MAX} visible ASCII characters without spaces"))
}

/// A secret that nodes share.
pub(super) fn secret(text: &str) -> Read<Option<Secret>> {
    reference::refuse(text)?;
    let legal = text.len() <= SECRET_BYTES_MAX;
    legal.then(|| Some(Secret::new(text))).ok_or_else(|| format!("must be at most {SECRET_BYTES_MAX} bytes"))
}

/// The items of a list: spaces, line ends and commas separate them.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c.is_whitespace() || c == ',').filter(|item| !item.is_empty())
}

/// A list of at most [`LIST_MAX`].
pub(super) fn list<T>(text: &str, read: impl Fn(&str) -> Option<T>, allowed: &str) -> Read<Vec<T>> {
    let items: Option<Vec<T>> = items(text).take(LIST_MAX + 1).map(read).collect();
    items
        .filter(|items| items.len() <= LIST_MAX)
        .ok_or_else(|| format!("must be {allowed}, with at most {LIST_MAX} entries separated by spaces or commas"))
}

/// Addresses and blocks of addresses.
pub(super) fn blocks(text: &str) -> Read<Vec<AddressBlock>> {
    list(text, AddressBlock::parse, "IP addresses or CIDR ranges (10.0.0.1 10.0.0.0/8 ::1)")
}

/// URLs separated by spaces, each with an optional `ID:` before it. `check_urls` parses them at startup.
pub(super) fn url(text: &str) -> Read<String> {
    let is_url = |text: &str| ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme));
    if text.split_whitespace().all(|item| is_url(item) || item.split_once(':').is_some_and(|(_, rest)| is_url(rest))) {
        Ok(text.to_owned())
    } else {
        Err("must be an http or https URL, such as https://app.example/hook, or ID:URL for one app".to_owned())
    }
}

/// Applications of Pusher's clients.
pub(super) fn pusher_apps(text: &str) -> Read<Vec<PusherApp>> {
    items(text).try_for_each(|item| PusherApp::read(item).map(drop))?;
    let apps = list(text, PusherApp::parse, "id:key:secret")?;
    let doubled =
        apps.iter().enumerate().any(|(at, app)| apps.iter().take(at).any(|a| a.id == app.id || a.key == app.key));
    if doubled { Err("must not repeat an app id or a key".to_owned()) } else { Ok(apps) }
}

/// Cluster addresses.
pub(super) fn nodes(text: &str) -> Read<Vec<NodeAddress>> {
    list(text, NodeAddress::parse, "host:port (IPv6 in brackets)")
}

/// One cluster address.
pub(super) fn node(text: &str) -> Read<Option<NodeAddress>> {
    NodeAddress::parse(text).map(Some).ok_or_else(|| "must be host or host:port (IPv6 in brackets)".to_owned())
}

/// `*`, `none`, or origins. The slash that an address bar puts behind one is no part of it.
pub(super) fn origins(text: &str) -> Read<Origins> {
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
pub(super) fn drain_close_code(text: &str) -> Read<u16> {
    match text {
        "1001" => Ok(1001),
        "1012" => Ok(1012),
        _ => Err("must be 1001 or 1012".to_owned()),
    }
}

/// `text` or `json`.
pub(super) fn log_format(text: &str) -> Read<LogFormat> {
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
        assert_eq!((whole("7", 1, 9), small("65535", 0, u16::MAX)), (Ok(7), Ok(65535)));
        assert_eq!((size("1KiB", 1, 1 << 30), millis("1s", 1, 1_000)), (Ok(1 << 10), Ok(Duration::from_secs(1))));
        assert!(["", "10", "0", "-1"].iter().all(|bad| whole(bad, 1, 9).is_err()));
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
        assert!(["a:1 b:2", "a:1,b:2", "a:1, b:2,", "a:1\nb:2"].iter().all(|text| nodes(text).unwrap().len() == 2));
        assert!(nodes(&"a:1 ".repeat(LIST_MAX)).is_ok() && nodes(&"a:1 ".repeat(LIST_MAX + 1)).is_err());
        assert!(blocks("10.0.0.0/8 nowhere").is_err());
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
