//! Determines a request's client address behind proxies, and whether it is cross-origin.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::settings::{AddressBlock, NodeAddress, Origin};

/// Returns the client address to use for limits and logs. `peer` is the socket's remote address, and `forwarded_for`
/// yields the `X-Forwarded-For` values in header order.
///
/// Each proxy appends the address of its own peer, so the list is read from the end up to the first untrusted address.
/// Earlier entries could be forged. An invalid entry ends the search at the proxy that wrote it.
pub(crate) fn client_address<'h>(
    peer: IpAddr,
    forwarded_for: impl DoubleEndedIterator<Item = &'h [u8]>,
    trusted: &[AddressBlock],
) -> IpAddr {
    let is_trusted = |address: IpAddr| trusted.iter().any(|block| block.contains(address));
    let mut client = peer.to_canonical();
    for entry in forwarded_for.rev().flat_map(|value| value.rsplit(|&b| b == b',')) {
        if !is_trusted(client) {
            break;
        }
        match forwarded_address(entry) {
            Some(address) => client = address,
            None => break,
        }
    }
    client
}

/// Parses one `X-Forwarded-For` entry. Some proxies append a port.
fn forwarded_address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    let address = bare.parse::<IpAddr>().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|s| s.ip()))?;
    Some(address.to_canonical())
}

/// Returns the key for per-address limits: an IPv4 address or an IPv6 /64 network. One customer controls at least a
/// /64, and could otherwise bypass the limits.
pub(crate) fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => IpAddr::V4(v4),
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & !u128::from(u64::MAX))),
    }
}

/// Returns whether `Origin` differs from `Host` in host or port. A missing port defaults to that of the origin's
/// scheme. An invalid origin counts as foreign.
pub(crate) fn is_foreign(origin: &str, host: &str) -> bool {
    let own = origin.split_once("://").and_then(|(scheme, authority)| {
        let implied = if matches!(scheme.to_ascii_lowercase().as_str(), "https" | "wss") { 443 } else { 80 };
        Origin::parse(origin)?;
        let (from, to) = (NodeAddress::parse(authority)?, NodeAddress::parse(host)?);
        let same_port = from.port.unwrap_or(implied) == to.port.unwrap_or(implied);
        Some(from.host.eq_ignore_ascii_case(&to.host) && same_port)
    });
    own != Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn resolve(peer: &str, values: &[&str]) -> String {
        let trusted = ["10.0.0.0/8", "::1"].map(|b| AddressBlock::parse(b).unwrap());
        client_address(peer.parse().unwrap(), values.iter().map(|v| v.as_bytes()), &trusted).to_string()
    }

    #[test]
    fn forwarded_for_is_used_only_from_trusted_peers() {
        assert_eq!(resolve("192.0.2.1", &["203.0.113.9"]), "192.0.2.1");
        assert_eq!(resolve("10.0.0.1", &["203.0.113.9"]), "203.0.113.9");
        assert_eq!(resolve("10.0.0.1", &[]), "10.0.0.1");
        assert_eq!(resolve("::ffff:10.0.0.1", &["203.0.113.9"]), "203.0.113.9");
    }

    #[test]
    fn search_stops_at_the_rightmost_untrusted_address() {
        assert_eq!(resolve("10.0.0.1", &["1.1.1.1, 203.0.113.9, 10.0.0.2"]), "203.0.113.9");
        assert_eq!(resolve("10.0.0.1", &["1.1.1.1", "203.0.113.9 ,10.0.0.2", "::1"]), "203.0.113.9");
        assert_eq!(resolve("10.0.0.1", &["10.0.0.3, 10.0.0.2"]), "10.0.0.3", "all trusted: the farthest");
    }

    #[test]
    fn invalid_entry_resolves_to_the_proxy_that_wrote_it() {
        assert_eq!(resolve("10.0.0.1", &["203.0.113.9, unknown, 10.0.0.2"]), "10.0.0.2");
        assert_eq!(resolve("10.0.0.1", &["203.0.113.9,"]), "10.0.0.1");
        assert_eq!(resolve("10.0.0.1", &["203.0.113.9:1234"]), "203.0.113.9");
        assert_eq!(resolve("10.0.0.1", &["[2001:db8::1]:1234"]), "2001:db8::1");
        assert_eq!(resolve("10.0.0.1", &["[2001:db8::1]"]), "2001:db8::1");
    }

    #[test]
    fn an_ipv6_network_counts_as_one() {
        let key = |text: &str| address_key(text.parse().unwrap()).to_string();
        assert_eq!(key("2001:db8:1:2:3:4:5:6"), key("2001:db8:1:2::"));
        assert_ne!(key("2001:db8:1:2::"), key("2001:db8:1:3::"));
        assert_eq!(key("::ffff:192.0.2.1"), "192.0.2.1");
    }

    #[test]
    fn a_foreign_origin_is_one_of_another_host_or_port() {
        for (origin, host) in [
            ("http://localhost:8080", "localhost:8080"),
            ("http://LOCALHOST:8080", "localhost:8080"),
            ("http://relay.example", "relay.example"),
            ("http://relay.example", "relay.example:80"),
            ("https://relay.example:443", "relay.example"),
            ("http://[::1]:8080", "[::1]:8080"),
        ] {
            assert!(!is_foreign(origin, host), "{origin} {host}");
        }
        for (origin, host) in [
            ("http://evil.example:8080", "localhost:8080"),
            ("http://localhost:8081", "localhost:8080"),
            ("https://relay.example", "relay.example:80"),
            ("http://localhost:8080/x", "localhost:8080"),
            ("null", "localhost:8080"),
            ("", ""),
            ("http://", ""),
            ("localhost:8080", "localhost:8080"),
        ] {
            assert!(is_foreign(origin, host), "{origin} {host}");
        }
    }

    proptest! {
        #[test]
        fn untrusted_entries_never_affect_the_result(noise in "[0-9., a-f:\\[\\]]{0,40}") {
            prop_assert_eq!(resolve("10.0.0.1", &[&noise, "203.0.113.9"]), "203.0.113.9");
            prop_assert_eq!(resolve("192.0.2.1", &[&noise]), "192.0.2.1");
        }
    }
}
