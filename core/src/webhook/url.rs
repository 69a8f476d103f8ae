//! Webhook URLs: `http` or `https`, a host, and a path.
//!
//! An accepted URL is safe to write into a request line or a header without escaping.

use std::fmt;
use std::net::Ipv6Addr;

use crate::settings::is_host_name;

/// The maximum length of a URL, in bytes.
pub(crate) const URL_BYTES_MAX: usize = 2_048;

/// The URL of a webhook's endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    /// The original text.
    text: String,
    /// Whether requests use TLS.
    pub is_tls: bool,
    /// A host name or an IP address. An IPv6 address has no brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The index in `text` at which the path begins, or the length of `text` if there is no path or query.
    path: usize,
}

/// Why a text is not a valid [`Url`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UrlError {
    TooLong,
    NotEncoded,
    NotAbsolute,
    UnsupportedScheme,
    HasFragment,
    HasCredentials,
    NoHost,
    InvalidPort,
}

impl UrlError {
    /// Completes a sentence about the field `url`.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            UrlError::TooLong => "is longer than 2048 bytes",
            UrlError::NotEncoded => "contains characters that must be percent-encoded",
            UrlError::NotAbsolute => "is not an absolute URL such as https://example.com/path",
            UrlError::UnsupportedScheme => "must start with https:// or http://",
            UrlError::HasFragment => "must not contain a fragment (#)",
            UrlError::HasCredentials => {
                "must not contain a user name or password, because the webhook list shows the URL"
            }
            UrlError::NoHost => "has no host",
            UrlError::InvalidPort => "has an invalid port",
        }
    }
}

impl Url {
    /// Parses a URL.
    ///
    /// # Errors
    /// Returns the reason why the URL is invalid. It completes a sentence about the field `url`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Url::read(text).map_err(UrlError::reason)
    }

    /// Does what [`Url::parse`] does, for a caller that must tell the errors apart.
    pub(crate) fn read(text: &str) -> Result<Self, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong);
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UrlError::NotEncoded);
        }
        let (scheme, rest) = text.split_once("://").ok_or(UrlError::NotAbsolute)?;
        let is_tls = match scheme {
            _ if scheme.eq_ignore_ascii_case("https") => true,
            _ if scheme.eq_ignore_ascii_case("http") => false,
            _ => return Err(UrlError::UnsupportedScheme),
        };
        if rest.contains('#') {
            return Err(UrlError::HasFragment);
        }
        let length = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, _) = rest.split_at_checked(length).unwrap_or_default();
        if authority.contains('@') {
            return Err(UrlError::HasCredentials);
        }
        let (host, port) = match authority.strip_prefix('[') {
            Some(inner) => {
                let (host, port) = inner.split_once(']').ok_or(UrlError::NoHost)?;
                host.parse::<Ipv6Addr>().map_err(|_| UrlError::NoHost)?;
                (host, port)
            }
            None => {
                let (host, port) = authority.split_at(authority.find(':').unwrap_or(authority.len()));
                (is_host_name(host).then_some(host).ok_or(UrlError::NoHost)?, port)
            }
        };
        let port = match port.strip_prefix(':') {
            Some("") => None,
            Some(digits) if digits.bytes().all(|digit| digit.is_ascii_digit()) => {
                Some(digits.parse().ok().filter(|port| *port != 0).ok_or(UrlError::InvalidPort)?)
            }
            None if port.is_empty() => None,
            _ => return Err(UrlError::InvalidPort),
        };
        Ok(Url {
            is_tls,
            host: host.to_owned(),
            port: port.unwrap_or(if is_tls { 443 } else { 80 }),
            path: text.len() - rest.len() + length,
            text: text.to_owned(),
        })
    }

    /// Returns the original text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the target for the request line: the path and the query.
    pub fn target(&self) -> String {
        let path = self.text.get(self.path..).unwrap_or_default();
        if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
    }

    /// Returns the target with an additional query parameter. The value must not need percent-encoding.
    pub fn target_with(&self, name: &str, value: &str) -> String {
        let target = self.target();
        let joint = match target.split_once('?') {
            None => "?",
            Some((_, query)) if query.is_empty() || query.ends_with('&') => "",
            Some(_) => "&",
        };
        format!("{target}{joint}{name}={value}")
    }

    /// Returns the value of the `Host` header.
    pub fn authority(&self) -> String {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        match (self.is_tls, self.port) {
            (true, 443) | (false, 80) => host,
            (_, port) => format!("{host}:{port}"),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_url_is_split_into_address_and_request_target() {
        for (text, tls, host, port, target, authority) in [
            ("https://example.com", true, "example.com", 443, "/", "example.com"),
            ("HTTP://example.com:8080/a/b?c=d", false, "example.com", 8080, "/a/b?c=d", "example.com:8080"),
            ("http://example.com?x", false, "example.com", 80, "/?x", "example.com"),
            ("https://[2606:4700::1]:8443/", true, "2606:4700::1", 8443, "/", "[2606:4700::1]:8443"),
            ("https://10.0.0.1:/x", true, "10.0.0.1", 443, "/x", "10.0.0.1"),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((url.is_tls, &url.host[..], url.port), (tls, host, port), "{text}");
            assert_eq!((url.target(), url.authority()), (target.to_owned(), authority.to_owned()), "{text}");
        }
    }

    #[test]
    fn the_challenge_is_appended_to_an_existing_query() {
        for (text, target) in [
            ("http://a/b", "/b?challenge=x"),
            ("http://a/b?", "/b?challenge=x"),
            ("http://a/b?c", "/b?c&challenge=x"),
            ("http://a?c=d&", "/?c=d&challenge=x"),
        ] {
            assert_eq!(Url::parse(text).unwrap().target_with("challenge", "x"), target, "{text}");
        }
    }

    #[test]
    fn an_invalid_webhook_url_is_refused_with_a_reason() {
        for (text, why) in [
            ("", "absolute URL"),
            ("example.com", "absolute URL"),
            ("ftp://example.com", "must start with"),
            ("http://", "no host"),
            ("http:///x", "no host"),
            ("http://[::1", "no host"),
            ("http://[x]/", "no host"),
            ("http://a:0/", "port"),
            ("http://a:99999/", "port"),
            ("http://[::1]x/", "port"),
            ("http://user:word@a/", "user name"),
            ("http://a/#x", "fragment"),
            ("http://a/b c", "percent"),
            ("http://a/\r\nX: y", "percent"),
            ("http://ä/", "percent"),
        ] {
            let error = Url::parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(Url::parse(&format!("http://a/{}", "x".repeat(URL_BYTES_MAX))).unwrap_err().contains("longer"));
    }

    proptest! {
        #[test]
        fn no_url_breaks_out_of_a_request(text in "(http://|https://)?\\PC{0,40}") {
            if let Ok(url) = Url::parse(&text) {
                prop_assert!(url.target().starts_with('/') && url.port > 0);
                let parts = [url.target(), url.authority()].concat();
                prop_assert!(parts.bytes().all(|byte| byte.is_ascii_graphic()), "{}", parts);
                prop_assert_eq!(Url::parse(url.as_str()), Ok(url.clone()));
            }
        }
    }
}
