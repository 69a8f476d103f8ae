//! Keeps other sites' pages from managing a node that has no API token.
//!
//! Such a node listens on loopback, but the browser on the same machine runs any site's scripts. A page can reach the node in four ways:
//!
//! - A script or a form sends a cross-origin request, which has an `Origin` header.
//! - An image or a link causes a `GET` without `Origin`. Browsers mark it with `Sec-Fetch-Site`, but only if its host is a loopback
//!   address or `localhost`. Therefore other spellings that reach loopback, such as `0.0.0.0`, are not known hosts.
//! - A `GET` has no such mark: browsers send `Sec-Fetch-Site: none` with a prefetch, and no `Sec-Fetch-Site` to a plain HTTP domain. The
//!   page cannot read the response. So this matters only for a `GET` that changes something, which must show that it has another source.
//! - The site makes its own name resolve to loopback (DNS rebinding). Only `Host` reveals that.

use std::net::IpAddr;

use http::Method;

use super::problem::Problem;
use super::reason::Reason;
use super::route::{ChannelCall, Route};
use crate::codec::http::{FieldName, Fields, RequestHead, ascii};
use crate::settings::{Config, NodeAddress, Origins};

const UNKNOWN_HOST: &str = "The server has no API token, so it cannot be managed under this host name. Use 127.0.0.1, set \
    WRS_DOMAIN to the name, or set WRS_AUTH_TOKEN.";
const UNKNOWN_ORIGIN: &str = "The server has no API token, so only local pages can manage it. List this origin in \
    WRS_CORS_ORIGINS, or set WRS_AUTH_TOKEN.";
const OTHER_SITE: &str = "The server has no API token, so another site's link cannot manage it. Enter the URL in the address \
    bar, or set WRS_AUTH_TOKEN.";
const UNKNOWN_SOURCE: &str = "The server has no API token, and over plain HTTP this request looks like one from another site. \
    Use 127.0.0.1 or HTTPS, or set WRS_AUTH_TOKEN.";

/// Refuses a request that another site's page may have caused.
pub(crate) fn refuse_foreign_page(config: &Config, head: &RequestHead, route: &Route) -> Result<(), Problem> {
    let refuse = |detail| Err(Problem::forbidden(detail).because(Reason::OriginNotAllowed));
    let has_origin = head.headers.has(FieldName::Origin);
    // Browsers add `Origin` to every other method, and `Accept-Encoding` to every request. A page cannot remove either.
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    let may_be_browser = has_origin || (is_read && !head.headers.lacks("accept-encoding"));
    if !may_be_browser {
        return Ok(());
    }
    if !is_known_host(config, head.host()) {
        return refuse(UNKNOWN_HOST);
    }
    if !head
        .headers
        .all(FieldName::Origin)
        .all(|origin| ascii(origin).is_some_and(|origin| is_known_origin(config, origin)))
    {
        return refuse(UNKNOWN_ORIGIN);
    }
    if has_origin {
        return Ok(());
    }
    let is_change = matches!(route, Route::CreateChannelByGet | Route::Channel(_, ChannelCall::DeleteByGet));
    match head.headers.text("sec-fetch-site").as_deref() {
        Some("cross-site") => refuse(OTHER_SITE),
        _ if !is_change => Ok(()),
        Some("same-origin") => Ok(()),
        Some("none") if is_from_address_bar(head) => Ok(()),
        // The same site as loopback is loopback, and a request to it without the header is not from a browser.
        Some("same-site") | None if is_loopback(head.host()) => Ok(()),
        Some(_) => refuse(OTHER_SITE),
        None => refuse(UNKNOWN_SOURCE),
    }
}

/// `Sec-Fetch-Site: none` also marks what the browser loads by itself, which includes the URLs that a page suggests to it.
fn is_from_address_bar(head: &RequestHead) -> bool {
    head.headers.text("sec-fetch-mode").is_some_and(|mode| mode == "navigate") && head.headers.lacks("sec-purpose")
}

/// `WRS_CORS_ORIGINS=*` lists no origin, because it is the default.
fn is_known_origin(config: &Config, origin: &str) -> bool {
    let is_listed = config.cors_origins != Origins::Any && config.cors_origins.allows(origin);
    is_listed || origin.split_once("://").is_some_and(|(_, authority)| is_known_host(config, authority))
}

/// Whether a host, with any port, is loopback or `WRS_DOMAIN`.
fn is_known_host(config: &Config, authority: &str) -> bool {
    let domain = config.domain.trim_matches(['[', ']']);
    is_loopback(authority)
        || NodeAddress::parse(authority).is_some_and(|address| address.host.eq_ignore_ascii_case(domain))
}

/// Browsers resolve `localhost` and its subdomains without DNS.
fn is_loopback(authority: &str) -> bool {
    NodeAddress::parse(authority).is_some_and(|NodeAddress { host, .. }| {
        host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
            || host.rsplit('.').next().is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_domain_is_a_known_host_and_origin_but_its_subdomains_are_not() {
        for (domain, other) in [("relay.example", "a.relay.example"), ("[2001:db8::1]", "[2001:db8::2]")] {
            let config = Config { domain: domain.to_owned(), ..Config::default() };
            assert!(is_known_host(&config, &format!("{}:8080", domain.to_uppercase())));
            assert!(is_known_origin(&config, &format!("https://{domain}")));
            assert!(!is_known_host(&config, other) && !is_known_origin(&config, &format!("https://{other}")));
        }
    }
}
