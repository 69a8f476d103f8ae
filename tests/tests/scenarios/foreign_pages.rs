//! While `WRS_AUTH` is unset, another site's page cannot manage the node. The requests have the headers that browsers send.

use wrs_tests::real::{Response, Server, scenario};

type Headers<'a> = &'a [(&'a str, &'a str)];

const ECHO: &str = r#"{"pattern":"echo"}"#;
const FOREIGN: Headers = &[("Origin", "https://other.example")];
const GZIP: (&str, &str) = ("Accept-Encoding", "gzip");

/// Tries every kind of management that needs no token, and returns the responses.
fn manage(server: &Server, headers: Headers) -> Vec<Response> {
    let channel = server.channel("echo").resource();
    let requests = [
        ("GET", "/channels", ""),
        ("GET", "/metrics", ""),
        ("GET", &channel, ""),
        ("POST", "/channels", ECHO),
        ("POST", "/channel", ECHO),
        ("PUT", "/channels/room:1", ECHO),
        ("DELETE", &channel, ""),
    ];
    requests.iter().map(|(method, path, body)| server.send(method, path, headers, body)).collect()
}

#[track_caller]
fn assert_allowed(server: &Server, headers: Headers) {
    for response in manage(server, headers) {
        assert!(response.status < 300, "{headers:?}: {}", response.text());
    }
}

#[track_caller]
fn assert_refused(response: &Response, remedy: &str) {
    response.problem(403);
    assert!(response.text().contains(remedy), "{}", response.text());
}

#[test]
fn only_local_origins_manage_the_node() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for origin in [
            "https://other.example",
            "http://192.168.1.7:3000",
            "http://localhost.other.example",
            "http://127.0.0.1.other.example",
            "http://notlocalhost",
            "null",
            "file://",
            "",
        ] {
            for response in manage(&server, &[("Origin", origin)]) {
                assert_refused(&response, "WRS_CORS_ORIGINS");
                assert_eq!(response.header("Access-Control-Allow-Origin"), Some("*"), "a page can read the reason");
            }
        }
        for origin in ["http://localhost:5173", "https://app.localhost", "http://127.0.0.1:3000", "http://[::1]:3000"] {
            assert_allowed(&server, &[("Origin", origin), ("Sec-Fetch-Site", "cross-site"), GZIP]);
        }
    });
}

#[test]
fn a_name_that_merely_resolves_to_loopback_is_refused() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for name in ["other.example", "other", "0.0.0.0", "[::ffff:127.0.0.1]"] {
            let (host, origin) = (("Host", name), format!("http://{name}"));
            assert_refused(&server.send("DELETE", "/reset", &[host, ("Origin", &origin)], ""), "WRS_DOMAIN");
            // A page's requests to its own origin have no `Origin` if they only read.
            for path in ["/channels", "/cluster"] {
                assert_refused(&server.send("GET", path, &[host, GZIP], ""), "WRS_DOMAIN");
            }
            for path in ["/healthz", "/readyz", "/wrs.js"] {
                assert_eq!(server.send("GET", path, &[host, GZIP], "").status, 200);
            }
            // No browser sends these requests.
            assert_allowed(&server, &[host]);
            assert_eq!(server.send("POST", "/channels", &[host, GZIP], ECHO).status, 201);
        }
    });
}

#[test]
fn an_image_or_a_prefetch_of_another_site_changes_nothing() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_BROWSER_ONLY=true"]);
        let channel = server.channel("echo");
        for path in ["/channels/create?pattern=echo".to_owned(), format!("{}/delete", channel.resource())] {
            assert_refused(&server.send("GET", &path, &[("Sec-Fetch-Site", "cross-site"), GZIP], ""), "address bar");
            let address_bar = [("Sec-Fetch-Site", "none"), ("Sec-Fetch-Mode", "navigate"), GZIP];
            let prefetch = [&address_bar[..], &[("Sec-Purpose", "prefetch")]].concat();
            assert_refused(&server.send("GET", &path, &prefetch, ""), "address bar");
            assert!(server.send("GET", &path, &address_bar, "").status < 300);
        }
    });
}

#[test]
fn any_page_can_use_a_channel_whose_token_it_has() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let (channel, other) = (server.channel("pub-sub"), server.channel("echo"));
        let socket = server.connect(&channel.path(""), FOREIGN);
        assert_eq!(server.send("POST", &channel.below("messages", ""), FOREIGN, "hello").status, 200);
        drop(socket);

        let with_token = |token: &str| format!("{}?token={token}", channel.resource());
        for method in ["GET", "DELETE"] {
            server.send(method, &with_token(&other.token), FOREIGN, "").problem(401);
            assert_eq!(server.send(method, &with_token(&channel.token), FOREIGN, "").status, 200);
        }
        for gone in [with_token(&channel.token), format!("/channels/room:gone?token={}", channel.token)] {
            server.send("GET", &gone, FOREIGN, "").problem(404);
        }
        server.send("GET", &format!("/channels?token={}", other.token), FOREIGN, "").problem(403);
    });
}

#[test]
fn settings_admit_other_origins_and_names() {
    scenario(|runtime| {
        let by_name = &[("Host", "other.example"), ("Origin", "https://other.example"), GZIP];
        assert_allowed(&runtime.start(&["WRS_CORS_ORIGINS=https://other.example"]), FOREIGN);
        let declined = runtime.start(&["WRS_AUTH=false"]);
        assert_allowed(&declined, FOREIGN);
        assert_allowed(&declined, by_name);
    });
}
