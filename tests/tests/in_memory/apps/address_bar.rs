//! The routes of `WRS_BROWSER_ONLY` on a node without an API token. The requests have the headers that browsers send.

use std::time::Duration;

use wrs_tests::kit::node::Node;

use super::app::{App, body};

const DOMAIN: &str = "relay.example";
const LOOPBACK: &str = "127.0.0.1:8080";

/// Returns the status and the body.
fn get(app: &mut App, target: &str, host: &str, headers: &[&str]) -> String {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let conn = app.node.open([127, 0, 0, 1].into(), false);
    app.node.write(conn, format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n").as_bytes());
    app.wait(Duration::from_secs(1));
    let response = app.node.response(conn).unwrap();
    format!("{} {}", response.status, body(&response))
}

#[test]
fn a_get_changes_a_channel_only_if_no_other_site_can_have_caused_it() {
    let mut app = App { node: Node::start(&["WRS_BROWSER_ONLY=true", &format!("WRS_DOMAIN={DOMAIN}")]) };
    let (gzip, navigation, no_site) = ("Accept-Encoding: gzip", "Sec-Fetch-Mode: navigate", "Sec-Fetch-Site: none");
    let requests: [(&str, &[&str], Option<&str>); 12] = [
        (LOOPBACK, &[gzip, "Sec-Fetch-Site: cross-site", navigation], Some("address bar")),
        (LOOPBACK, &[gzip, no_site, navigation, "Sec-Purpose: prefetch;prerender"], Some("address bar")),
        (LOOPBACK, &[gzip, no_site, "Sec-Fetch-Mode: no-cors"], Some("address bar")),
        (DOMAIN, &[gzip, "Sec-Fetch-Site: same-site", navigation], Some("address bar")),
        (DOMAIN, &[gzip, "Accept: image/*"], Some("HTTPS")),
        (DOMAIN, &[gzip, "Accept: text/html"], Some("HTTPS")),
        (LOOPBACK, &[gzip, no_site, navigation], None),
        (LOOPBACK, &[gzip, "Sec-Fetch-Site: same-site"], None),
        (DOMAIN, &[gzip, no_site, navigation], None),
        (DOMAIN, &[gzip, "Sec-Fetch-Site: same-origin", navigation], None),
        // No browser sends these.
        (LOOPBACK, &[gzip], None),
        (DOMAIN, &[], None),
    ];
    for (host, headers, remedy) in requests {
        let channel = body(&app.request("POST", "/channels", "", "", r#"{"pattern":"echo"}"#))["data"]["id"].take();
        let resource = format!("/channels/{}", channel.as_str().unwrap());
        for target in ["/channels/create?pattern=echo", &format!("{resource}/delete")] {
            let response = get(&mut app, target, host, headers);
            let is_refused = |remedy| response.starts_with("403") && response.contains(remedy);
            assert!(remedy.map_or(response.starts_with("20"), is_refused), "{host} {headers:?}: {response}");
        }
        assert_eq!(app.request("GET", &resource, "", "", "").status, if remedy.is_some() { 200 } else { 404 });
    }
    // The console reads under that name, and another site's page cannot see the response.
    assert!(get(&mut app, "/channels", DOMAIN, &[gzip]).starts_with("200"));
}
