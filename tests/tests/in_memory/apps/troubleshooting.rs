//! "Why does this user get no messages?" Each cause is staged, and must appear in the default log, the list and the metric.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::config::PusherApp;
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App, Socket, body, sign};

const ROOM: &str = "/channels/room:42/connect";

fn start(settings: &[&str]) -> App {
    let allow = |namespace: &str| json!([{"channels": format!("{namespace}:*"), "may": ["receive", "send"]}]);
    let namespaces =
        json!({"room": {"pattern": "pub-sub", "allow": allow("room")}, "fixed": {"allow": allow("fixed")}});
    let mut app = App::start(&namespaces, settings);
    app.manage("PUT", "/channels/room:42", "");
    app
}

fn ada(app: &App) -> String {
    app.jwt("ada", &json!({}))
}

fn connected(app: &mut App, target: &str, token: &str) -> Socket {
    let socket = app.socket(target, token);
    app.wait(Duration::from_millis(200));
    assert_eq!(app.node.response(socket.conn).unwrap().status, 101);
    socket
}

fn metric(app: &mut App, reason: &str) -> u64 {
    let text = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
    let series = format!("wrs_refusals_total{{reason=\"{reason}\"}} ");
    text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap()
}

/// Checks that Ada's only refusal is this one. `start` is how its log line starts after the level.
#[track_caller]
fn assert_explained(app: &mut App, start: &str, channel: &str) {
    app.wait(Duration::from_millis(200));
    let wanted = format!("info {start} channel=\"{channel}\" user=\"ada\" address=\"192.0.2.1\"");
    let lines: Vec<_> = app.node.lines.iter().filter(|line| line.contains("user=\"ada\"")).collect();
    assert!(matches!(lines[..], [line] if line.starts_with(&wanted)), "{wanted} is not in {:#?}", app.node.lines);
    assert!(!app.node.lines.iter().any(|line| line.contains("eyJ") || line.contains(API_TOKEN)));
    let reason = start.split('"').nth(1).unwrap();
    let rows = app.manage("GET", &format!("/refusals?user=ada&channel={channel}"), "");
    assert!(rows.as_array().unwrap().len() == 1 && rows[0]["reason"] == reason, "{rows}");
    assert_eq!(metric(app, reason), 1);
}

#[test]
fn an_expired_token() {
    let mut app = start(&[]);
    let now = app.node.seconds();
    app.socket(ROOM, &app.jwt("ada", &json!({"iat": now - 600, "exp": now - 60})));
    assert_explained(&mut app, "refusal reason=\"token-expired\" status=401", "room:42");
}

#[test]
fn a_token_that_expires_while_it_is_in_use() {
    let mut app = start(&["WRS_JWT_LEEWAY=0"]);
    let token = app.jwt("ada", &json!({"exp": app.node.seconds() + 2}));
    connected(&mut app, ROOM, &token);
    app.wait(Duration::from_secs(2));
    assert_explained(&mut app, "forced-close reason=\"token-expired\" code=4401", "room:42");
}

#[test]
fn a_revoked_token() {
    let mut app = start(&[]);
    let token = ada(&app);
    app.manage("POST", "/revocations", r#"{"user":"ada"}"#);
    app.request("GET", "/channels/room:42/events", &token, "", "");
    assert_explained(&mut app, "refusal reason=\"token-revoked\" status=401", "room:42");
}

#[test]
fn a_token_that_is_revoked_while_it_is_in_use() {
    let mut app = start(&[]);
    let token = ada(&app);
    connected(&mut app, ROOM, &token);
    app.manage("POST", "/revocations", r#"{"user":"ada"}"#);
    assert_explained(&mut app, "forced-close reason=\"token-revoked\" code=4401", "room:42");
}

#[test]
fn a_missing_right_to_receive() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["room:1"]}}));
    app.request("GET", "/channels/room:42/stream", &token, "", "");
    assert_explained(&mut app, "refusal reason=\"may-not-receive\" status=403", "room:42");
}

#[test]
fn a_missing_right_to_send() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["room:42"]}}));
    let socket = connected(&mut app, ROOM, &token);
    app.node.write_text(socket.conn, "hello");
    assert_explained(&mut app, "refusal reason=\"may-not-send\" status=403", "room:42");
}

#[test]
fn a_wrong_origin() {
    let mut app = start(&["WRS_ALLOWED_ORIGINS=https://app.example"]);
    app.request("GET", "/channels/room:42/events", &ada(&app), "Origin: https://other.example\r\n", "");
    assert_explained(&mut app, "refusal reason=\"origin-not-allowed\" status=403", "room:42");
}

#[test]
fn an_unknown_channel() {
    let mut app = start(&[]);
    app.socket("/channels/fixed:7/connect", &ada(&app));
    assert_explained(&mut app, "refusal reason=\"no-channel\" status=404", "fixed:7");
}

#[test]
fn a_client_limit() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:small", r#"{"clientLimit":1}"#);
    let bob = app.jwt("bob", &json!({}));
    connected(&mut app, "/channels/room:small/connect", &bob);
    // An EventSource gets status 200 and a retry delay, so its user sees no error at all.
    app.send("GET", "/channels/room:small/events", &ada(&app), "", "");
    assert_explained(&mut app, "refusal reason=\"client-limit\" status=429", "room:small");
}

#[test]
fn a_slow_reader() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=32KiB", "WRS_SEND_BUFFER=64KiB"]);
    let token = ada(&app);
    let socket = connected(&mut app, ROOM, &token);
    app.node.stall(socket.conn);
    for _ in 0..3 {
        app.manage("POST", "/channels/room:42/messages", &"x".repeat(30_000));
    }
    assert_explained(&mut app, "forced-close reason=\"slow-reader\" code=1013", "room:42");
}

#[test]
fn a_message_that_is_too_large() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1KiB"]);
    let token = ada(&app);
    let socket = connected(&mut app, ROOM, &token);
    app.node.write_text(socket.conn, &"x".repeat(2_000));
    assert_explained(&mut app, "forced-close reason=\"message-too-large\" code=1009", "room:42");
}

#[test]
fn a_deleted_channel() {
    let mut app = start(&[]);
    let token = ada(&app);
    connected(&mut app, ROOM, &token);
    app.manage("DELETE", "/channels/room:42", "");
    assert_explained(&mut app, "forced-close reason=\"channel-deleted\" code=4404", "room:42");
}

#[test]
fn a_deleted_channel_during_a_poll() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:log", r#"{"history":true}"#);
    app.send("GET", "/channels/room:log/messages?since=now&wait=20s", &ada(&app), "", "");
    app.wait(Duration::from_millis(200));
    app.manage("DELETE", "/channels/room:log", "");
    assert_explained(&mut app, "refusal reason=\"channel-deleted\" status=404", "room:log");
}

#[test]
fn a_publish_that_reaches_no_worker() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:jobs", r#"{"pattern":"push-pull"}"#);
    app.request("POST", "/channels/room:jobs/messages", &ada(&app), "", "job");
    assert_explained(&mut app, "refusal reason=\"no-recipient\" status=503", "room:jobs");
}

#[test]
fn a_publish_to_a_closed_stream() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:answer", r#"{"history":true,"closable":true}"#);
    app.manage("POST", "/channels/room:answer/close", "");
    app.request("POST", "/channels/room:answer/messages", &ada(&app), "", "late");
    assert_explained(&mut app, "refusal reason=\"closed\" status=409", "room:answer");
    assert!(app.node.lines.iter().any(|line| line.contains("because the stream is closed")), "{:#?}", app.node.lines);
}

#[test]
fn a_refused_subscription_on_a_shared_websocket() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["room:1"]}}));
    let mut socket = connected(&mut app, "/connect", &token);
    app.call(&mut socket, &json!({"op": "subscribe", "channel": "room:42"}));
    assert_explained(&mut app, "refusal reason=\"may-not-receive\" status=403", "room:42");
}

#[test]
fn a_refused_channel_of_a_shared_event_stream() {
    let mut app = start(&[]);
    app.send("GET", "/events?channels=room:42,fixed:7", &ada(&app), "", "");
    assert_explained(&mut app, "refusal reason=\"no-channel\" status=404", "fixed:7");
    let rows = app.manage("GET", "/connections?user=ada", "");
    assert_eq!((&rows[0]["transport"], &rows[0]["channels"]), (&json!("sse"), &json!(["room:42"])));
}

#[test]
fn a_subscription_whose_scoped_token_ends() {
    for (ttl, reason) in [("1s", "token-expired"), ("1h", "token-revoked")] {
        let mut app = start(&[]);
        let wanted = json!({"may": ["receive"], "ttl": ttl}).to_string();
        let (scoped, token) = (app.request("POST", "/channels/room:42/tokens", API_TOKEN, "", &wanted), ada(&app));
        let mut socket = connected(&mut app, "/connect", &token);
        app.call(&mut socket, &json!({"op": "subscribe", "channel": "room:42", "token": scoped.text("token")}));
        app.wait(Duration::from_secs(1));
        app.request("DELETE", scoped.field("Location").unwrap(), API_TOKEN, "", "");
        assert_explained(&mut app, &format!("forced-close reason=\"{reason}\" code=4401"), "room:42");
    }
}

#[test]
fn a_shutdown_has_the_same_reason_with_either_close_code() {
    for code in [1001, 1012] {
        let mut app = start(&[&format!("WRS_DRAIN_CLOSE_CODE={code}")]);
        let token = ada(&app);
        let socket = connected(&mut app, ROOM, &token);
        app.node.drain();
        assert_eq!(app.close_code(&socket), Some(code));
        let line = format!("forced-close reason=\"shutting-down\" code={code}");
        assert!(app.node.lines.iter().any(|logged| logged.contains(&line)), "{:?}", app.node.lines);
    }
}

#[test]
fn a_pusher_subscription_without_a_signature() {
    let mut app = start(&["WRS_PUSHER_APP=3:key:secret"]);
    let mut socket = connected(&mut app, "/app/key?protocol=7", "");
    let established: Value = serde_json::from_str(app.frames(&mut socket)[0]["data"].as_str().unwrap()).unwrap();
    let (user, id) = (r#"{"id":"ada"}"#, established["socket_id"].as_str().unwrap());
    let signature =
        wrs_core::unstable::pusher::sign(&PusherApp::parse("3:key:secret").unwrap(), &[id, "::user::", user]);
    app.call(
        &mut socket,
        &json!({"event": "pusher:signin", "data": {"auth": format!("key:{signature}"), "user_data": user}}),
    );
    app.call(&mut socket, &json!({"event": "pusher:subscribe", "data": {"channel": "private-room", "auth": "key:00"}}));
    assert_explained(&mut app, "refusal reason=\"may-not-receive\" status=401", "private-room");
    assert_eq!(app.manage("GET", "/connections?user=ada", "")[0]["transport"], "pusher");
}

#[test]
fn scoped_tokens_are_reported_as_expired_or_revoked() {
    let mut app = start(&[]);
    let tokens = [r#"{"may":["receive"],"ttl":"1s"}"#, r#"{"may":["receive"]}"#]
        .map(|wanted| app.request("POST", "/channels/room:42/tokens", API_TOKEN, "", wanted));
    for token in &tokens {
        connected(&mut app, ROOM, &token.text("token").unwrap());
    }
    app.wait(Duration::from_secs(1));
    app.manage("DELETE", &format!("/channels/room:42/tokens/{}", tokens[1].text("id").unwrap()), "");
    app.wait(Duration::from_millis(100));
    app.socket(ROOM, &tokens[0].text("token").unwrap());
    let rows = app.manage("GET", "/refusals", "");
    let found: Vec<_> = rows.as_array().unwrap().iter().map(|row| json!([row["reason"], row["closeCode"]])).collect();
    assert_eq!(found, [json!(["token-expired", null]), json!(["token-revoked", 4401]), json!(["token-expired", 4401])]);
}

#[test]
fn only_a_valid_signature_names_a_user_and_the_name_stays_text() {
    let mut app = start(&[]);
    let forged = ada(&app) + "AAAA";
    app.socket(ROOM, &forged);
    let user = "a\" reason=\"x\u{2028}<b>";
    app.socket(ROOM, &sign(&json!({"sub": user, "iat": 1, "exp": 2})));
    let lines: Vec<_> = app.node.lines.iter().filter(|line| line.starts_with("info refusal ")).collect();
    assert!(lines[0].contains("token-invalid") && !lines[0].contains("user="), "{lines:?}");
    assert!(lines[1].contains(r#" user="a\" reason=\"x\u{2028}<b>" address="#), "{lines:?}");
    let rows = app.manage("GET", "/refusals?reason=token-expired", "");
    assert_eq!(rows[0]["user"], user);
}

#[test]
fn a_token_in_the_wrong_place_is_not_recorded() {
    let mut app = start(&[]);
    let (token, secret) = (ada(&app), "85E997E815B3C6DA");
    for target in [
        format!("/channels/{secret}/events"),
        format!("/channels/{token}/events"),
        format!("/channels/room:42/events?echo={secret}"),
        format!("/{secret}?token={secret}"),
    ] {
        assert!(app.request("GET", &target, &token, "", "").status >= 400, "{target}");
    }
    let recorded = format!("{} {:?}", app.manage("GET", "/refusals", ""), app.node.lines);
    assert!(recorded.contains("bad-request") && !recorded.contains(secret) && !recorded.contains("eyJ"), "{recorded}");
}

#[test]
fn the_address_is_the_one_that_a_trusted_proxy_reports() {
    let mut app = start(&["WRS_TRUSTED_PROXIES=192.0.2.1", "WRS_MAX_CLIENTS_PER_ADDRESS=1"]);
    let (token, header) = (ada(&app), "X-Forwarded-For: 203.0.113.7\r\n");
    app.send("GET", "/channels/room:42/events", "", header, "");
    for _ in 0..2 {
        app.send("GET", "/channels/room:42/events", &token, header, "");
    }
    app.wait(Duration::from_millis(200));
    assert_eq!(app.manage("GET", "/refusals?address=203.0.113.7", "").as_array().unwrap().len(), 2);
    assert_eq!(app.manage("GET", "/connections", "")[0]["address"], "203.0.113.7");
}

#[test]
fn a_flood_is_counted_in_full_and_hides_no_other_reason() {
    let mut app = start(&[]);
    app.socket("/channels/fixed:7/connect", &ada(&app));
    let conn = app.node.open([198, 51, 100, 1].into(), false);
    for number in 0..1_500 {
        let request = format!("GET /channels/room:{}/events HTTP/1.1\r\nHost: a\r\n\r\n", number.min(1_200));
        app.node.write(conn, request.as_bytes());
    }
    let conn = app.node.open([198, 51, 100, 1].into(), false);
    for number in 0..1_200 {
        app.node.write(conn, format!("GET /channels/room:x{number}/events HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes())
    }
    app.wait(Duration::from_secs(10));
    let lines = app.node.lines.iter().filter(|line| line.contains("token-missing"));
    let (summaries, own): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("info refusals-suppressed "));
    let suppressed: usize =
        summaries.iter().map(|line| line.rsplit('=').next().unwrap().parse::<usize>().unwrap()).sum();
    assert_eq!((own.len(), suppressed), (20, 2_680), "each of two shards logs ten");
    assert_eq!(metric(&mut app, "token-missing"), 2_700);
    assert_eq!(app.manage("GET", "/refusals?channel=room:1200", "")[0]["times"], 300);
    assert_eq!(app.manage("GET", "/refusals?channel=room:0", ""), json!([]), "the oldest are evicted");
    assert_eq!(app.manage("GET", "/refusals?limit=5000", "").as_array().unwrap().len(), 1_000);
    assert_explained(&mut app, "refusal reason=\"no-channel\" status=404", "fixed:7");
}

#[test]
fn a_normal_close_and_a_failed_readiness_check_are_no_refusals() {
    let mut app = start(&["WRS_DRAIN_DELAY=5s"]);
    let token = ada(&app);
    let socket = connected(&mut app, ROOM, &token);
    app.node.write(socket.conn, &[0x88, 0x82, 0, 0, 0, 0, 0x03, 0xE9]);
    assert_eq!(app.close_code(&socket), Some(1001));
    app.node.drain();
    assert_eq!(app.request("GET", "/readyz", "", "", "").status, 503);
    assert_eq!(app.manage("GET", "/refusals", ""), json!([]));
}

#[test]
fn the_discovery_of_other_nodes_is_no_refusal_but_a_wrong_api_token_is() {
    let mut app = start(&[]);
    assert_eq!(app.request("GET", "/cluster", "", "", "").status, 401);
    assert_eq!(app.manage("GET", "/refusals", ""), json!([]));
    assert_eq!(app.request("GET", "/cluster", "wrong", "", "").status, 401);
    assert_eq!(app.manage("GET", "/refusals", "")[0]["reason"], "api-token");
}

#[test]
fn a_lookup_of_a_channel_before_its_first_use_is_no_refusal() {
    let mut app = start(&[]);
    let token = ada(&app);
    for (target, token) in [("/channels/room:new", API_TOKEN), ("/channels/room%3Anew", &token)] {
        assert_eq!(app.request("GET", target, token, "", "").status, 404);
    }
    assert_eq!(app.manage("GET", "/refusals", ""), json!([]));
    assert_eq!(metric(&mut app, "no-channel"), 0);

    // No use creates the first two channels, and the other requests are not permitted lookups.
    for (method, channel, rest, token, status) in [
        ("GET", "fixed:7", "", API_TOKEN, 404),
        ("GET", "unknown:7", "", API_TOKEN, 404),
        ("GET", "room:a", "/hooks", API_TOKEN, 404),
        ("PATCH", "room:b", "", API_TOKEN, 404),
        ("GET", "room:c", "", "", 401),
    ] {
        let text = if method == "PATCH" { r#"{"clientLimit":7}"# } else { "" };
        assert_eq!(app.request(method, &format!("/channels/{channel}{rest}"), token, "", text).status, status);
        assert_eq!(app.manage("GET", &format!("/refusals?channel={channel}"), "")[0]["status"], status, "{channel}");
    }
}

#[test]
fn a_wrong_api_token_is_not_called_missing() {
    const WRONG: &str = "ffff456789abcdef0123456789abcdef";
    let detail = |app: &mut App, request: &str, token: &str, text: &str| {
        let (method, target) = request.split_once(' ').unwrap();
        let conn = app.send(method, target, token, "", text);
        app.wait(Duration::from_millis(200));
        app.node.text(conn)
    };
    let mut app = start(&[]);
    let batch = json!({"messages": [{"channels": ["room:42"], "data": "x"}]}).to_string();
    for (request, text) in
        [("POST /channels/room:42/messages", "x"), ("POST /messages", &batch), ("GET /events?channels=room:42", "")]
    {
        let detail = detail(&mut app, request, WRONG, text);
        assert!(detail.contains("The token is not a JWT, the API token"), "{request}: {detail}");
    }
    let mut socket = connected(&mut app, "/connect", WRONG);
    app.frames(&mut socket);
    for op in ["subscribe", "publish"] {
        let error =
            app.call(&mut socket, &json!({"op": op, "id": 1, "channel": "room:42", "data": "x"})).pop().unwrap();
        assert_eq!((&error["status"], &error["code"]), (&json!(401), &json!("token-missing")));
        assert!(error["message"].as_str().unwrap().starts_with("The token is not"), "{error}");
    }
    assert!(detail(&mut app, "POST /messages", "wrong", &batch).contains("not the API token"));
    assert!(detail(&mut app, "POST /messages", "", &batch).contains("A token is required"));
    assert!(detail(&mut app, &format!("GET /channels?token={WRONG}"), "", "").contains("does not read ?token="));
}

#[test]
fn the_api_token_in_the_wrong_parameter_gets_the_name_of_the_right_one() {
    let mut app = start(&[]);
    let batch = json!({"messages": [{"channels": ["room:42"], "data": "x"}]}).to_string();
    for (method, path, text) in [
        ("POST", "/channels/room:42/messages?", "x"),
        ("POST", "/messages?", &batch),
        ("GET", "/events?channels=room:42&", ""),
        ("GET", "/channels?", ""),
    ] {
        let conn = app.send(method, &format!("{path}token={API_TOKEN}"), "", "", text);
        app.wait(Duration::from_millis(200));
        let response = app.node.text(conn);
        assert!(response.contains("401") && response.contains("?auth="), "{path}: {response}");
    }
}

#[test]
fn a_refusal_names_the_claim_that_the_token_lacks() {
    let allow = json!([
        {"channels": "org:{org}:*", "may": "receive"},
        {"channels": "org:{org}:*", "may": "send", "if": {"/realm/role": "editor"}},
    ]);
    let mut app = App::start(&json!({"org": {"pattern": "pub-sub", "wildcards": true, "allow": allow}}), &[]);
    for (claims, op, channel, missing) in [
        (json!({}), "subscribe", "org:7:news", Some("org")),
        (json!({"org": null}), "subscribe", "org:7:*", Some("org")),
        (json!({"org": 7}), "publish", "org:7:news", Some("/realm/role")),
        // In these, adding a claim would not help.
        (json!({"org": 8}), "publish", "org:7:news", None),
        (json!({"realm": {"role": "guest"}}), "publish", "org:7:news", None),
        (json!({}), "subscribe", "org:7", None),
        (json!({}), "subscribe", "org:*:news", None),
        (json!({"wrs": {"receive": ["org:8:*"]}}), "subscribe", "org:7:news", None),
    ] {
        let token = app.jwt("ada", &claims);
        let mut socket = connected(&mut app, "/connect", &token);
        let error = app.call(&mut socket, &json!({"op": op, "id": 1, "channel": channel, "data": "x"})).pop().unwrap();
        let code = if op == "publish" { "may-not-send" } else { "may-not-receive" };
        assert_eq!((&error["status"], &error["code"]), (&json!(403), &json!(code)), "{claims} {channel}");
        let named = error["message"].as_str().unwrap().split_once("lacks the claim \"");
        assert_eq!(named.and_then(|(_, rest)| rest.split('"').next()), missing, "{claims} {channel}");
    }
    assert!(app.node.lines.iter().any(|line| line.contains("lacks the claim")), "{:#?}", app.node.lines);
}

#[test]
fn the_log_has_the_cause_of_a_refused_message_whatever_its_status() {
    let namespaces = json!({
        "stream": {"pattern": "pub-sub", "history": true, "closable": true},
        "rpc": {"pattern": "req-repl"},
    });
    let mut app = App::start(&namespaces, &[]);
    app.manage("POST", "/channels/stream:1/close", "");
    assert_eq!(app.request("POST", "/channels/stream:1/messages", API_TOKEN, "", "late").status, 409);
    let worker = connected(&mut app, "/channels/rpc:1/connect", API_TOKEN);
    app.node.write_text(worker.conn, r#"{"type":"reply","origin":"gone","id":1}"#);
    app.node.write_text(worker.conn, "no JSON");
    for (status, cause) in [(409, "the stream is closed"), (410, "has disconnected"), (400, "JSON")] {
        let is_logged = |line: &String| line.contains(&format!("status={status}")) && line.contains(cause);
        assert!(app.node.lines.iter().any(is_logged), "{status}: {:#?}", app.node.lines);
    }
}

#[test]
fn a_server_without_namespaces_says_how_to_get_a_named_channel() {
    let mut app = App { node: Node::start(&[]) };
    let refusal = |app: &mut App| {
        let response = app.request("POST", "/channels/room:lobby/messages", "", "", "hello");
        assert_eq!(response.status, 401);
        body(&response)
    };
    let absent = refusal(&mut app);
    assert_eq!(absent["code"], "token-missing");
    assert!(absent["detail"].as_str().unwrap().contains("PUT /channels/NAME creates"), "{absent}");

    let created = body(&app.request("PUT", "/channels/room:lobby", "", "", r#"{"pattern":"pub-sub"}"#));
    let target = format!("/channels/room:lobby/messages?token={}", created["token"].as_str().unwrap());
    assert_eq!(app.request("POST", &target, "", "", "hello").status, 200);
    assert_eq!(refusal(&mut app), absent, "a client without a token cannot tell whether the channel exists");
}
