//! The base URL of a node's API.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use wrs_core::config::{Config, NodeAddress};

/// The first segment of a channel's path, in both spellings.
pub(crate) const CHANNELS: [&str; 2] = ["channels", "channel"];

/// A node's base URL: scheme, host, port and path prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BaseUrl {
    /// Whether the node uses TLS.
    pub(crate) tls: bool,
    /// A host name or an IP address. An IPv6 address has no brackets.
    pub(crate) host: String,
    /// The port of its API.
    pub(crate) port: u16,
    /// The path prefix under which a proxy serves the node, such as `/relay`, or an empty string.
    pub(crate) base: String,
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.tls { "https" } else { "http" }, self.authority(), self.base)
    }
}

impl BaseUrl {
    /// The URL at which a node with this configuration is reachable from its own machine.
    pub(crate) fn of(config: &Config) -> BaseUrl {
        let host = match config.bind {
            // Use IPv4 loopback even for `::`, because containers often lack IPv6.
            address if address.is_unspecified() => "127.0.0.1".to_owned(),
            address => address.to_string(),
        };
        BaseUrl { tls: config.tls.is_some(), host, port: config.api_port, base: String::new() }
    }

    /// Parses a node's URL: `http(s)://HOST[:PORT]`, with an optional path prefix.
    ///
    /// # Errors
    /// A description of what is malformed.
    pub(crate) fn parse(url: &str) -> Result<BaseUrl, &'static str> {
        if url.contains(['?', '#']) {
            return Err("it has a query or a fragment");
        }
        let (base_url, path) = BaseUrl::split(url)?;
        if path.split('/').any(|segment| CHANNELS.contains(&segment)) {
            return Err("it is a channel URL, which belongs in the CHANNEL argument");
        }
        Ok(base_url.below(path))
    }

    /// Splits a URL without a query into its origin and its path. `ws` and `wss` are treated as `http` and `https`. Errors do not
    /// repeat the URL, because it may contain a password.
    ///
    /// # Errors
    /// A description of what is malformed.
    pub(crate) fn split(url: &str) -> Result<(BaseUrl, &str), &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or("the scheme is missing")?;
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "http" | "ws" => false,
            "https" | "wss" => true,
            _ => return Err("the scheme is not supported"),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let NodeAddress { host, port } = NodeAddress::parse(authority).ok_or("the host or port is invalid")?;
        let port = port.unwrap_or(if tls { 443 } else { 80 });
        if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the path contains an invalid character");
        }
        Ok((BaseUrl { tls, host, port, base: String::new() }, path))
    }

    /// Whether both URLs refer to the same node. `localhost` and all loopback addresses count as one host.
    pub(crate) fn is_same_node(&self, other: &BaseUrl) -> bool {
        let is_here = |base_url: &BaseUrl| {
            base_url.host.eq_ignore_ascii_case("localhost")
                || base_url.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        };
        let hosts_agree = self.host.eq_ignore_ascii_case(&other.host) || is_here(self) && is_here(other);
        hosts_agree && (self.tls, self.port, &self.base) == (other.tls, other.port, &other.base)
    }

    /// Replaces the path prefix.
    pub(crate) fn below(self, path: &str) -> BaseUrl {
        BaseUrl { base: path.trim_end_matches('/').to_owned(), ..self }
    }

    /// The host and port, formatted for a URL or a `Host` header.
    pub(crate) fn authority(&self) -> String {
        match self.host.parse::<Ipv6Addr>() {
            Ok(address) => format!("[{address}]:{}", self.port),
            Err(_) => format!("{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_urls_are_parsed() {
        for (url, base_url) in [
            ("http://localhost", "http://localhost:80"),
            ("HTTPS://relay.example.org/", "https://relay.example.org:443"),
            ("https://[::1]:8443", "https://[::1]:8443"),
            ("http://10.0.0.1:8080", "http://10.0.0.1:8080"),
            ("http://123456789012:8080", "http://123456789012:8080"),
            ("wss://relay.example.org", "https://relay.example.org:443"),
            ("https://example.org/relay/", "https://example.org:443/relay"),
        ] {
            assert_eq!(BaseUrl::parse(url).map(|base_url| base_url.to_string()).as_deref(), Ok(base_url), "{url}");
        }
    }

    #[test]
    fn invalid_node_urls_are_refused() {
        for url in [
            "localhost:8080",
            "ftp://h",
            "http://",
            "http://:80",
            "http:///relay",
            "http://h:0",
            "http://h:99999",
            "http://h:",
            "http://h/channels/D679-05F5",
            "http://h?auth=s3cret",
            "http://u:s3cret@h",
            "http://[::1",
            "http://[h]:1",
            "http://h h",
            "http://h/a b",
            "http://h\r\nX: y",
        ] {
            assert!(BaseUrl::parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn the_local_machine_is_recognized_by_each_of_its_names() {
        let is_same = |a: &str, b: &str| BaseUrl::parse(a).unwrap().is_same_node(&BaseUrl::parse(b).unwrap());
        assert!(is_same("http://localhost:8080", "http://127.0.0.1:8080") && is_same("http://h", "ws://H:80/"));
        for other in ["http://127.0.0.1:8081", "https://127.0.0.1:8080", "http://h:8080", "http://127.0.0.1:8080/relay"]
        {
            assert!(!is_same("http://localhost:8080", other), "{other}");
        }
    }

    #[test]
    fn the_configured_node_is_reached_on_the_local_machine() {
        let at = |bind: &str| BaseUrl::of(&Config { bind: bind.parse().unwrap(), ..Config::default() }).authority();
        assert_eq!(at("0.0.0.0"), "127.0.0.1:8080");
        assert_eq!(at("::"), "127.0.0.1:8080");
        assert_eq!(at("::1"), "[::1]:8080");
        assert_eq!(at("10.1.2.3"), "10.1.2.3:8080");
    }
}
