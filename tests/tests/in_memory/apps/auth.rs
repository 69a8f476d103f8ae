//! JWTs, rights, key sets and namespace rules.

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use wrs_core::access;
use wrs_core::access::Reload;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, SECRET, body, sign};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: &str = "WRS_JWT_KEYS=keys.json";

fn namespaces() -> Value {
    json!({
        "room": {"pattern": "pub-sub", "history": true, "allow": [
            {"channels": "room:{org_id}:*", "may": ["receive", "send"]},
            {"channels": "room:{https://app.example/team}", "may": ["receive"]},
            {"channels": "room:{/app/project}:*:log", "may": ["receive"]},
        ]},
        "user": {"pattern": "pub-sub", "allow": [
            {"channels": "user:{sub}", "may": ["receive"]},
            {"channels": "user:*", "may": ["send"], "if": {"/realm_access/roles": "staff", "verified": true}},
        ]},
        "news": {"pattern": "pub-sub", "history": true, "allow": [
            {"channels": ["news:top", "news:local:*"], "may": ["receive"], "anonymous": true},
        ]},
        "jobs": {"pattern": "push-pull"},
        "rpc": {"pattern": "req-repl"},
    })
}

fn start(settings: &[&str]) -> App {
    App::start(&namespaces(), &[&["WRS_PING_INTERVAL=0"], settings].concat())
}

fn all_rights() -> Value {
    let all = json!(["room:*", "jobs:*", "rpc:*"]);
    json!({"wrs": {"receive": all, "send": all}})
}

/// The status, the code if there is one, and the detail of a response.
fn summary(app: &App, conn: Conn) -> String {
    let response = app.node.response(conn).unwrap_or_else(|| panic!("no response: {}", app.node.text(conn)));
    if response.status < 400 {
        return "ok".to_owned();
    }
    let problem = body(&response);
    format!("{} {} {}", response.status, problem["code"].as_str().unwrap_or("-"), problem["detail"].as_str().unwrap())
}

/// Runs a few iterations of the event loop, until a response has begun.
fn settle(app: &mut App, conn: Conn) {
    for _ in 0..10 {
        if app.node.text(conn).is_empty() {
            app.node.advance(Duration::from_millis(1));
        }
    }
}

pub(crate) fn attempt(app: &mut App, method: &str, target: &str, token: &str) -> String {
    let conn = app.send(method, target, token, "", if method == "POST" { r#"{"may":["send"]}"# } else { "" });
    settle(app, conn);
    summary(app, conn)
}

fn read(app: &mut App, token: &str) -> String {
    attempt(app, "GET", "/channels/room:1/messages", token)
}

/// What a token may do on a channel: `r` for receive, `s` for send.
fn rights(app: &mut App, name: &str, token: &str) -> String {
    let results = [("GET", "events", "r"), ("POST", "messages", "s")].map(|(method, route, letter)| {
        let conn = app.send(method, &format!("/channels/{name}/{route}"), token, "", "");
        settle(app, conn);
        let status: u16 = app.node.text(conn)[9..12].parse().unwrap();
        assert!(status == 200 || status == if token.is_empty() { 401 } else { 403 }, "{method} {name}: {status}");
        if status == 200 { letter } else { "" }
    });
    results.concat()
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text:?} lacks one of {parts:?}");
}

#[test]
fn rules_match_claims_segment_by_segment() {
    let mut app = start(&[]);
    let staff = json!({"realm_access": {"roles": ["a", "staff"]}, "verified": true});
    for (claims, name, expected) in [
        (json!({"org_id": "acme"}), "room:acme:1", "rs"),
        (json!({"org_id": "acme"}), "room:acme:1:thread:7", ""),
        (json!({"org_id": "acme"}), "room:acme", ""),
        (json!({"org_id": "acme"}), "room:Acme:1", ""),
        (json!({"org_id": ["x", "acme"]}), "room:acme:1", "rs"),
        (json!({"org_id": 7}), "room:7:1", "rs"),
        (json!({"org_id": "*"}), "room:acme:1", ""),
        (json!({"org_id": "a:b"}), "room:a:b:1", ""),
        (json!({"org_id": null}), "room:null:1", ""),
        (json!({}), "room:acme:1", ""),
        (json!({"https://app.example/team": "red"}), "room:red", "r"),
        (json!({"https://app.example/team": "red"}), "room:red:1", ""),
        (json!({"app": {"project": "p"}}), "room:p:a:log", "r"),
        (json!({"app": {"project": "p"}}), "room:p:a:b:log", ""),
        (json!({}), "user:ada", "r"),
        (json!({}), "user:bob", ""),
        (staff.clone(), "user:bob", "s"),
        (staff, "user:ada", "rs"),
        (json!({"realm_access": {"roles": "staff"}}), "user:bob", ""),
        (json!({"realm_access": {"roles": "not-staff"}, "verified": true}), "user:bob", ""),
        (json!({}), "news:top", "r"),
        // Rights in the token replace the rules, apart from the anonymous ones.
        (json!({"wrs": {"send": ["room:1"]}}), "user:ada", ""),
        (json!({"wrs": {"receive": null}}), "user:ada", ""),
        (json!({"wrs": {"send": ["room:1"]}}), "room:1", "s"),
        (json!({"wrs": {"send": ["news:*"]}}), "news:top", "rs"),
        (json!({"wrs": {"info": 1}}), "user:ada", "r"),
    ] {
        let token = app.jwt("ada", &claims);
        assert_eq!(rights(&mut app, name, &token), expected, "{claims} on {name}");
    }
    assert_eq!(rights(&mut app, "news:top", ""), "r");
    assert_eq!(rights(&mut app, "user:ada", ""), "");
    assert_eq!(rights(&mut app, "user:ada", API_TOKEN), "rs");
}

#[test]
fn a_client_without_rights_cannot_tell_whether_a_channel_exists() {
    let mut app = start(&[]);
    let id = app.manage("PUT", "/channels/room:there", "{}")["id"].as_str().unwrap().to_owned();
    let stranger = app.jwt("eve", &json!({}));
    for (token, expected) in
        [("", "401 token-missing"), ("ABCD", "401 token-invalid"), ("x", "401 token-invalid"), (&stranger, "403")]
    {
        for (method, route) in [("GET", ""), ("GET", "/messages"), ("POST", "/messages"), ("GET", "/tokens")] {
            let [there, absent, by_id] = ["room:there", "room:absent", &id]
                .map(|channel| attempt(&mut app, method, &format!("/channels/{channel}{route}"), token));
            assert!(there.starts_with(expected), "{method} {route}: {there}");
            assert_eq!(there, absent, "{method} {route}");
            // An id cannot be guessed, so its description needs no right.
            assert!(by_id == there || route.is_empty(), "{method} {route}: {by_id}");
        }
    }
    let member = app.jwt("ada", &json!({"wrs": {"receive": ["room:*", "other:*"]}}));
    assert_has(&attempt(&mut app, "GET", "/channels/other:1/messages", &member), &["404 no-channel"]);
    assert_eq!(attempt(&mut app, "GET", &format!("/channels/{id}/messages"), &member), "ok");
}

#[test]
fn anonymous_clients_create_only_listed_names_and_never_pass_with_a_bad_token() {
    let mut app = start(&[]);
    assert_eq!(attempt(&mut app, "GET", "/channels/news:top/messages", ""), "ok");
    assert_has(&attempt(&mut app, "GET", "/channels/news:local:1/messages", ""), &["404 no-channel"]);
    let user = app.jwt("ada", &json!({}));
    assert_eq!(attempt(&mut app, "GET", "/channels/news:local:1/messages", &user), "ok");
    assert_eq!(attempt(&mut app, "GET", "/channels/news:local:1/messages", ""), "ok");
    for token in ["undefined", "ABCD", &user[..user.len() - 4]] {
        assert_has(&attempt(&mut app, "GET", "/channels/news:top/messages", token), &["401 token-invalid"]);
    }
    assert_has(&attempt(&mut app, "GET", "/channels/news:top/messages?auth=wrong", ""), &["401", "API token"]);
}

#[test]
fn a_jwt_neither_manages_nor_opens_unnamed_channels_and_the_api_token_opens_only_named_ones() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &all_rights());
    let id = app.manage("POST", "/channels", r#"{"pattern":"pub-sub","history":true}"#)["id"].take();
    for token in [&token, API_TOKEN] {
        let target = format!("/channels/{}/messages", id.as_str().unwrap());
        assert_has(&attempt(&mut app, "GET", &target, token), &["401 - The token is not valid for this channel"]);
    }
    assert_eq!(read(&mut app, &token), "ok");
    for (method, target, expected) in [
        ("PUT", "/channels/room:2", "401"),
        ("DELETE", "/channels/room:1", "401"),
        ("POST", "/channels/room:1/tokens", "403"),
        ("GET", "/channels/room:1/tokens", "403"),
    ] {
        assert_has(&attempt(&mut app, method, target, &token), &[expected]);
    }
    let scoped = app.request("POST", "/channels/room:1/tokens", API_TOKEN, "", r#"{"may":["receive"],"ttl":"1s"}"#);
    let scoped = body(&scoped)["token"].as_str().unwrap().to_owned();
    assert_eq!(rights(&mut app, "room:1", &scoped), "r");
    app.wait(2 * SECOND);
    assert_has(&read(&mut app, &scoped), &["401 token-expired"]);
}

#[test]
fn an_expired_scoped_token_is_reported_as_expired() {
    let mut app = start(&[]);
    let id = app.manage("POST", "/channels", r#"{"pattern":"pub-sub","history":true}"#)["id"].take();
    let channel = format!("/channels/{}", id.as_str().unwrap());
    let scoped = app.request("POST", &format!("{channel}/tokens"), API_TOKEN, "", r#"{"may":["receive"],"ttl":"1s"}"#);
    let scoped = body(&scoped)["token"].as_str().unwrap().to_owned();
    let messages = format!("{channel}/messages");
    assert_eq!(attempt(&mut app, "GET", &messages, &scoped), "ok");
    app.wait(2 * SECOND);
    assert_has(&attempt(&mut app, "GET", &messages, &scoped), &["401 token-expired"]);
    assert_has(&attempt(&mut app, "GET", &messages, "ABCD"), &["401 - The token is not valid for this channel"]);
}

#[test]
fn miscased_rights_are_refused_in_a_request_and_on_an_open_connection() {
    let mut app = start(&[]);
    let unrestricted = app.jwt("ada", &json!({"org_id": "acme", "WRS": {"level": 3}}));
    assert_eq!(rights(&mut app, "room:acme:1", &unrestricted), "rs");
    let restricted = app.jwt("ada", &json!({"org_id": "acme", "wrs": {"Receive": ["room:acme:mine"]}}));
    let refusal = attempt(&mut app, "GET", "/channels/room:acme:1/messages", &restricted);
    assert_has(&refusal, &["401 token-invalid", "\"wrs.Receive\" must be written \"wrs.receive\""]);

    let mut socket = app.socket("/connect", &unrestricted);
    let responses = app.call(&mut socket, &json!({"op": "token", "id": 1, "token": restricted}));
    assert_has(&json!(responses).to_string(), &["token-invalid", "wrs.Receive"]);
}

#[test]
fn a_misspelled_or_misplaced_list_is_refused_in_a_request_and_in_a_refresh() {
    let mut app = start(&[]);
    for (claims, expected) in [
        (json!({"wrs": {}}), "\"wrs\" is empty"),
        (json!({"wrs": {"recieve": ["room:1"]}}), "unknown key \"recieve\""),
        (json!({"wrs": {"info": 1, "Info": 1}}), "unknown key \"Info\""),
        (json!({"wrs.send": []}), "\"wrs.send\" is outside \"wrs\""),
        (json!({"wrs": {"info": 1}, "Receive": ["room:1"]}), "\"Receive\" is outside \"wrs\""),
    ] {
        let token = app.jwt("ada", &claims);
        for target in ["/channels/news:top/messages", "/events?channels=user:ada"] {
            assert_has(&attempt(&mut app, "GET", target, &token), &["401 token-invalid", expected]);
        }
        let mut socket = app.socket("/connect", &app.jwt("ada", &json!({})));
        let responses = app.call(&mut socket, &json!({"op": "token", "id": 1, "token": token}));
        assert_eq!(responses.last().unwrap()["code"], "token-invalid", "{claims}");
    }
    for claims in [
        json!({"wrs": {"info": 1}, "WRS": {"a": 1}, "send": true, "roles": ["a"]}),
        json!({"wrs": {"receive": ["user:ada"], "plan": "pro"}, "send": ["room:*"]}),
    ] {
        let token = app.jwt("ada", &claims);
        assert_eq!(rights(&mut app, "user:ada", &token), "r", "{claims}");
    }
}

#[test]
fn a_claim_that_a_setting_names_is_not_stray() {
    let room =
        json!({"room": {"pattern": "pub-sub", "history": true, "allow": {"channels": "room:*", "may": "receive"}}});
    let mut app = App::start(&room, &["WRS_JWT_INFO=/wrs/name"]);
    let token = app.jwt("ada", &json!({"wrs": {"name": "Ada"}}));
    assert_eq!(read(&mut app, &token), "ok");
}

#[test]
fn a_stray_claim_is_accepted_while_a_rule_names_it() {
    let room = |allow: Value| json!({"room": {"pattern": "pub-sub", "history": true, "allow": allow}});
    let naming = room(json!({"channels": "room:{/wrs/org/id}", "may": "receive", "if": {"send": "mail"}}));
    let claims = json!({"wrs": {"org": {"id": 1}}, "send": ["mail"]});
    let mut app = App::start(&naming, &[]);
    let (token, misspelled) = (app.jwt("ada", &claims), app.jwt("ada", &json!({"wrs": {"org": 1, "sub": []}})));
    assert_eq!(read(&mut app, &token), "ok");
    assert_has(&read(&mut app, &misspelled), &["401 token-invalid", "unknown key \"sub\""]);

    // Neither the cache of tokens nor an open connection keeps the exemption.
    let mut socket = app.socket("/connect", &token);
    let open = room(json!({"channels": "room:*", "may": "receive"}));
    app.node.reload(&Reload::namespaces(Ok(open.to_string().as_bytes()), &Config::default()));
    assert_has(&read(&mut app, &token), &["401 token-invalid"]);
    let responses = app.call(&mut socket, &json!({"op": "subscribe", "id": 1, "channel": "room:2"}));
    assert_eq!(responses.last().unwrap()["code"], "token-invalid");

    for (namespaces, is_signed) in [(naming, true), (open, false)] {
        let variables = [("WRS_JWT_SECRET", SECRET.to_owned()), ("WRS_NAMESPACES", namespaces.to_string())];
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let (_, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let sign = |claims: &Value| access::sign(&options, "ada", 3_600 * SECOND, SECOND, &claims.to_string());
        assert_eq!(sign(&claims).is_ok(), is_signed);
        assert_has(&sign(&json!({"wrs": {}})).unwrap_err(), &["is empty"]);
    }
}

#[test]
fn a_name_below_a_users_own_is_refused_with_the_pattern_to_add() {
    let stream = |channels: Value| json!({"pattern": "pub-sub", "allow": {"channels": channels, "may": "receive"}});
    let namespaces =
        json!({"one": stream(json!("one:{sub}:*")), "all": stream(json!(["all:{sub}:*", "all:{sub}:*:*"]))});
    let mut app = App::start(&namespaces, &[]);
    let acme = app.jwt("acme", &json!({}));
    let names = ["one:acme:1", "one:acme:ada:1", "all:acme:1", "all:acme:a:b:1"];
    assert_eq!(names.map(|name| rights(&mut app, name, &acme)), ["r", "", "r", "r"]);
    let refusal = attempt(&mut app, "GET", "/channels/one:acme:ada:1/events", &acme);
    assert_has(&refusal, &["403 may-not-receive", "add the pattern \"one:{sub}:*:*\""]);
    for (method, target) in [("GET", "/channels/one:bob:a:1/events"), ("POST", "/channels/one:acme:a:1/messages")] {
        let refusal = attempt(&mut app, method, target, &acme);
        assert!(refusal.starts_with("403") && !refusal.contains("add the pattern"), "{refusal}");
    }
}

#[test]
fn a_refusal_names_the_failed_check() {
    let mut app = start(&["WRS_JWT_ISSUER=me", "WRS_JWT_AUDIENCE=wrs", "WRS_JWT_MAX_TTL=1h"]);
    let now = app.node.seconds();
    let valid =
        json!({"sub": "ada", "iat": now, "exp": now + 60, "iss": "me", "aud": "wrs", "wrs": all_rights()["wrs"]});
    let with = |name: &str, value: Value| {
        let mut claims = valid.clone();
        claims[name] = value;
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        sign(&claims)
    };
    for (name, value) in [
        ("aud", json!(["other", "wrs"])),
        ("sub", json!(42)),
        ("sub", json!("ü".repeat(127))),
        ("iat", json!(now + 5)),
        ("iat", json!(now as f64 - 0.5)),
        ("nbf", json!(now + 5)),
        ("exp", json!(now - 4)),
        ("exp", json!(now + 3600)),
    ] {
        assert_eq!(read(&mut app, &with(name, value.clone())), "ok", "{name}: {value}");
    }
    for (name, value, check) in [
        ("iss", json!(null), "\"iss\" is missing"),
        ("iss", json!("you"), "\"iss\" does not equal"),
        ("iss", json!(["me"]), "\"iss\" does not equal"),
        ("aud", json!(null), "\"aud\" is missing"),
        ("aud", json!(["other"]), "\"aud\" does not contain"),
        ("aud", json!([]), "\"aud\" does not contain"),
        ("exp", json!(null), "\"exp\" is missing"),
        ("exp", json!("tomorrow"), "\"exp\""),
        ("exp", json!(now + 3601), "WRS_JWT_MAX_TTL"),
        ("exp", json!(u64::MAX - 4096), "WRS_JWT_MAX_TTL"),
        ("iat", json!(null), "\"iat\" is missing"),
        ("iat", json!(now + 6), "\"iat\" is in the future"),
        ("nbf", json!(now + 6), "\"nbf\" is in the future"),
        ("nbf", json!("now"), "\"nbf\" is not a number"),
        ("sub", json!(null), "names no user"),
        ("sub", json!(""), "1 to 255 bytes"),
        ("sub", json!("a\nb"), "control characters"),
        ("sub", json!("a".repeat(256)), "1 to 255 bytes"),
        ("sub", json!(1.5), "integer"),
        ("wrs", json!("room:*"), "\"wrs\" is not an object"),
        ("wrs", json!({"receive": ["*"]}), "patterns"),
        ("wrs", json!({"receive": ["*:1"]}), "patterns"),
        ("wrs", json!({"receive": ["room:4*"]}), "patterns"),
        ("wrs", json!({"receive": ["user:{sub}"]}), "patterns"),
        ("wrs", json!({"receive": vec!["room:1"; 100], "send": vec!["room:1"; 29]}), "128 patterns"),
        ("padding", json!("x".repeat(6_200)), "8 KiB"),
    ] {
        assert_has(&read(&mut app, &with(name, value)), &["401 token-invalid", check]);
    }
    assert_has(&read(&mut app, &with("exp", json!(now - 5))), &["401 token-expired", "\"exp\""]);

    let token = sign(&valid);
    let (signed, _) = token.rsplit_once('.').unwrap();
    let other = with("sub", json!("eve"));
    assert_has(&read(&mut app, &format!("{signed}.{}", other.rsplit_once('.').unwrap().1)), &["401", "signature"]);
    assert_has(&read(&mut app, &format!("{signed}.")), &["401", "signature"]);
    assert_has(&read(&mut app, &Key::new(1).sign(&valid, true)), &["401", "WRS_JWT_KEYS is not set"]);
    assert_has(&attempt(&mut app, "GET", &format!("/channels/room:1/messages?token={other}"), &token), &["one JWT"]);
    assert_eq!(attempt(&mut app, "GET", &format!("/channels/room:1/messages?token={token}"), &token), "ok");
}

#[test]
fn the_old_secret_and_another_user_claim_work_and_an_unexpected_audience_does_not() {
    let old = format!("WRS_JWT_SECRET_OLD={SECRET}");
    let settings = ["WRS_JWT_SECRET=the new secret, which is also long enough", &old, "WRS_JWT_USER=/u/id"];
    let mut app = App::start(&json!({"room": {"pattern": "pub-sub", "history": true}}), &settings);
    let token = app.jwt("ignored", &json!({"u": {"id": 7}, "wrs": all_rights()["wrs"]}));
    assert_eq!(attempt(&mut app, "POST", "/channels/room:1/messages", &token), "ok");
    assert_eq!(app.manage("GET", "/channels/room:1/messages", "")[0]["user"], "7");
    let token = app.jwt("ada", &json!({"u": {"id": 7}, "aud": "other"}));
    assert_has(&read(&mut app, &token), &["401 token-invalid", "WRS_JWT_AUDIENCE is not set"]);
}

/// Opens a client of each single-channel transport on both shards, lets `end` end their token, and checks how they notice.
fn check_all_transports_end(end: impl FnOnce(&mut App), code: &str) {
    let mut app = start(&["WRS_JWT_LEEWAY=2s"]);
    let mut claims = all_rights();
    let bystander = app.jwt("bob", &claims);
    claims["exp"] = json!(app.node.seconds() + 10);
    let token = app.jwt("ada", &claims);
    for name in ["room:1", "jobs:1", "rpc:1"] {
        app.manage("PUT", &format!("/channels/{name}"), "{}");
    }
    let worker = app.socket("/channels/rpc:1/connect", &bystander);
    let sockets = [(); 2].map(|()| app.socket("/channels/room:1/connect", &token));
    let mut twice = |method, target| [(); 2].map(|()| app.send(method, target, &token, "", ""));
    let streams = [twice("GET", "/channels/room:1/events"), twice("GET", "/channels/room:1/stream")].concat();
    let requests = [
        twice("GET", "/channels/room:1/messages?since=now&wait=50s"),
        twice("GET", "/channels/jobs:1/messages?wait=50s"),
        twice("POST", "/channels/rpc:1/requests?wait=50s"),
    ]
    .concat();
    app.wait(9 * SECOND);
    assert!(sockets.iter().all(|socket| app.close_code(socket).is_none()));
    assert!(streams.iter().all(|conn| !app.node.has_ended(*conn)));
    assert!(requests.iter().all(|conn| app.node.text(*conn).is_empty()));
    end(&mut app);
    assert_eq!(sockets.map(|socket| app.close_code(&socket)), [Some(4401); 2]);
    for conn in streams {
        assert!(app.node.has_ended(conn) && app.node.text(conn).contains("4401"), "{}", app.node.text(conn));
    }
    for conn in requests {
        assert_has(&summary(&app, conn), &["401", code]);
    }
    assert_has(&read(&mut app, &token), &["401", code]);
    assert_eq!(app.close_code(&worker), None);
}

#[test]
fn every_transport_ends_at_exp_plus_leeway() {
    let expire = |app: &mut App| {
        let token = app.jwt("ada", &json!({"exp": app.node.seconds() + 1, "wrs": all_rights()["wrs"]}));
        let socket = app.socket("/channels/room:1/connect", &token);
        app.wait(Duration::from_millis(2_900));
        assert_eq!(app.close_code(&socket), None, "the leeway applies");
        app.wait(Duration::from_millis(100));
    };
    check_all_transports_end(expire, "token-expired");
}

#[test]
fn every_transport_has_ended_when_a_revocation_is_confirmed() {
    check_all_transports_end(|app| drop(app.manage("POST", "/revocations", r#"{"user":"ada"}"#)), "token-revoked");
}

#[test]
fn a_token_that_expires_during_the_handshake_gets_no_message() {
    let mut app = start(&["WRS_JWT_LEEWAY=0"]);
    app.manage("POST", "/channels/room:1/messages", "secret");
    // Shard 0 has to wait only if shard 1 has a subscriber.
    app.send("GET", "/channels/room:1/events", API_TOKEN, "", "");
    let token = app.jwt("ada", &json!({"exp": app.node.seconds() + 1, "wrs": all_rights()["wrs"]}));
    app.node.holds_messages = true;
    let conns = [(); 2].map(|()| app.send("GET", "/channels/room:1/events?since=all", &token, "", ""));
    app.wait(SECOND);
    app.node.holds_messages = false;
    app.node.advance(Duration::ZERO);
    for conn in conns {
        assert_has(&summary(&app, conn), &["401 token-expired"]);
    }
}

#[test]
fn a_refresh_extends_a_connection_and_checks_its_rights_again() {
    let mut app = start(&[]);
    let token = |app: &App, user, ttl: u64, receive: &[&str], send: &[&str]| {
        app.jwt(user, &json!({"exp": app.node.seconds() + ttl, "wrs": {"receive": receive, "send": send}}))
    };
    let room = &["room:1"][..];
    let first = token(&app, "ada", 1, room, room);
    let mut socket = app.socket("/channels/room:1/connect", &first);
    let stream = app.send("GET", "/channels/room:1/events", &first, "", "");
    app.wait(SECOND);
    let targets = [socket.conn, stream].map(|conn| {
        let text = app.node.text(conn);
        format!("/connections/{}/token", &text.split("WRS-Client-Id: ").nth(1).unwrap()[..32])
    });
    let refresh =
        |app: &mut App, token: &str| targets.clone().map(|target| app.request("PUT", &target, token, "", "").status);

    let (other, receiving) = (token(&app, "bob", 60, room, room), token(&app, "ada", 60, room, &[]));
    assert_eq!(refresh(&mut app, &other), [404; 2]);
    assert_eq!(refresh(&mut app, &receiving[1..]), [401; 2]);
    app.node.write_text(socket.conn, "one");
    assert_eq!(app.texts(&mut socket), ["one"], "a failed refresh changes nothing");

    assert_eq!(refresh(&mut app, &receiving), [200; 2]);
    app.wait(10 * SECOND);
    app.node.write_text(socket.conn, "two");
    assert_has(&app.texts(&mut socket).concat(), &["may-not-send"]);
    let both = token(&app, "ada", 60, room, room);
    assert_eq!(refresh(&mut app, &both), [200; 2]);
    app.node.write_text(socket.conn, "three");
    assert_eq!(app.texts(&mut socket), ["three"]);

    let sending = token(&app, "ada", 60, &[], room);
    assert_eq!(refresh(&mut app, &sending), [200; 2]);
    assert_eq!(app.close_code(&socket), Some(4403));
    assert_has(&app.node.text(stream), &["three", "4403"]);
    assert_eq!(refresh(&mut app, &both), [404; 2]);
}

#[test]
fn reloaded_namespaces_apply_to_later_checks() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({}));
    let socket = app.socket("/channels/user:ada/connect", &token);
    let reload =
        |app: &mut App, json: &str| app.node.reload(&Reload::namespaces(Ok(json.as_bytes()), &Config::default()));
    reload(&mut app, r#"{"user":{"alow":[]}}"#);
    assert_eq!(rights(&mut app, "user:ada", &token), "r");
    reload(&mut app, r#"{"user":{"allow":[{"channels":"user:{sub}","may":["send"]}]}}"#);
    assert_eq!([(); 2].map(|()| rights(&mut app, "user:ada", &token)), ["s", "s"]);
    assert_eq!(app.close_code(&socket), None);
}

struct Key {
    id: u8,
    pair: Ed25519KeyPair,
}

impl Key {
    fn new(id: u8) -> Key {
        Key { id, pair: Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap() }
    }

    fn jwk(&self) -> Value {
        let x = URL_SAFE_NO_PAD.encode(self.pair.public_key());
        json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id.to_string(), "x": x})
    }

    fn sign(&self, claims: &Value, has_id: bool) -> String {
        // Both names of the algorithm must work.
        let algorithm = if self.id == 2 { "Ed25519" } else { "EdDSA" };
        let header = json!({"alg": algorithm, "kid": has_id.then(|| self.id.to_string()), "jwk": self.jwk()});
        let signed = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(self.pair.sign(signed.as_bytes())))
    }

    fn token(&self, app: &App, has_id: bool) -> String {
        let now = app.node.seconds();
        self.sign(&json!({"sub": "ada", "iat": now, "exp": now + 200_000, "wrs": all_rights()["wrs"]}), has_id)
    }
}

fn load(app: &mut App, keys: &[Value], was_requested: bool) {
    app.node.reload(&Reload::keys(Ok(json!({"keys": keys}).to_string().as_bytes()), was_requested));
    app.node.advance(Duration::from_millis(1));
}

#[test]
fn an_unknown_key_waits_for_one_load_in_ten_seconds() {
    let mut app = start(&[KEYS]);
    let keys = [1, 2, 3].map(Key::new);
    let [first, second, third] = keys.each_ref().map(|key| key.token(&app, true));
    let send =
        |app: &mut App, token: &str| [(); 2].map(|()| app.send("GET", "/channels/room:1/messages", token, "", ""));

    let early = send(&mut app, &first);
    load(&mut app, &[keys[0].jwk()], false);
    assert_eq!(early.map(|conn| summary(&app, conn)), ["ok", "ok"]);
    assert_eq!(app.node.key_requests, 0, "the host loads the first set by itself");

    let waiting = [send(&mut app, &second), send(&mut app, &third)];
    app.wait(4 * SECOND);
    assert_eq!(app.node.key_requests, 2, "one per shard");
    assert_eq!(read(&mut app, &first), "ok");
    load(&mut app, &[keys[1].jwk()], true);
    assert_eq!(waiting[0].map(|conn| summary(&app, conn)), ["ok", "ok"]);
    for conn in waiting[1] {
        assert_has(&summary(&app, conn), &["401 token-invalid", "\"kid\""]);
    }

    app.wait(9 * SECOND);
    for conn in send(&mut app, &first) {
        assert_has(&summary(&app, conn), &["401", "\"kid\""]);
    }
    assert_eq!(app.node.key_requests, 2);

    app.wait(SECOND);
    let unanswered = send(&mut app, &third);
    app.wait(Duration::from_millis(4_900));
    assert!(unanswered.iter().all(|conn| app.node.text(*conn).is_empty()) && app.node.key_requests == 4);
    app.wait(Duration::from_millis(200));
    for conn in unanswered {
        assert_has(&summary(&app, conn), &["401", "\"kid\""]);
    }
}

#[test]
fn a_load_for_one_token_does_not_make_another_one_invalid() {
    let mut app = start(&[KEYS]);
    let [old, junk, new] = [1, 2, 3].map(Key::new);
    let send =
        |app: &mut App, token: &str| [(); 2].map(|()| app.send("GET", "/channels/room:1/messages", token, "", ""));
    let expect = |app: &App, conns: [Conn; 2], text| conns.map(|conn| assert_has(&summary(app, conn), &[text]));
    load(&mut app, &[old.jwk()], false);
    let (junk_token, token) = (junk.token(&app, true), new.token(&app, true));
    // The junk can even have the id of the next key.
    let guessed = format!("{}.e30.AA", token.split('.').next().unwrap());
    let first = [send(&mut app, &junk_token), send(&mut app, &guessed)];
    app.wait(SECOND);
    let during_load = send(&mut app, &token);
    load(&mut app, &[old.jwk()], true);
    for conns in first {
        expect(&app, conns, "401 token-invalid");
    }
    expect(&app, during_load, "503 keys-unavailable");
    let after_load = send(&mut app, &token);
    expect(&app, after_load, "503 keys-unavailable");

    // Neither a load that hangs nor one that fails says anything about the key.
    app.wait(10 * SECOND);
    let unanswered = send(&mut app, &token);
    app.wait(6 * SECOND);
    expect(&app, unanswered, "503 keys-unavailable");
    app.node.reload(&Reload::keys(Err("down".to_owned()), true));
    assert_has(&read(&mut app, &token), &["503 keys-unavailable"]);

    app.wait(10 * SECOND);
    let retried = send(&mut app, &token);
    load(&mut app, &[old.jwk(), new.jwk()], true);
    expect(&app, retried, "ok");
}

#[test]
fn a_key_set_outlives_failures_for_a_day_and_its_end_closes_no_connection() {
    let mut app = start(&[KEYS]);
    let (key, failure) = (Key::new(1), Reload::keys(Err("down".to_owned()), true));
    let token = key.token(&app, true);
    app.node.reload(&failure);
    assert_has(&read(&mut app, &token), &["503 keys-unavailable"]);
    load(&mut app, &[key.jwk()], false);
    app.manage("PUT", "/channels/room:1", r#"{"timeout":-1}"#);
    let socket = app.socket("/channels/room:1/connect", &token);
    for (hours, expected) in [(0, "ok"), (23, "ok"), (1, "503 keys-unavailable")] {
        app.node.advance(hours * 3_600 * SECOND);
        app.node.reload(&failure);
        assert_has(&read(&mut app, &token), &[expected]);
    }
    load(&mut app, &[], true);
    assert_has(&read(&mut app, &token), &["401", "\"kid\""]);
    assert_eq!((app.node.response(socket.conn).unwrap().status, app.close_code(&socket)), (101, None));
}

#[test]
fn only_signing_keys_count_and_a_token_without_kid_needs_exactly_one() {
    let mut app = start(&[KEYS]);
    let (key, other) = (Key::new(1), Key::new(2));
    let token = key.token(&app, false);
    let with = |name: &str, value: Value| {
        let mut jwk = other.jwk();
        jwk[name] = value;
        jwk
    };
    let short_rsa = json!({"kty": "RSA", "n": URL_SAFE_NO_PAD.encode([0x7F; 256]), "e": "AQAB"});
    let skipped = [with("use", json!("enc")), with("key_ops", json!(["sign"])), with("crv", json!("Ed448")), short_rsa];
    let reload = Reload::keys(Ok(json!({"keys": skipped}).to_string().as_bytes()), true);
    assert_eq!(reload.event().text(4).to_string(), "info jwt-keys-loaded keys=0");
    load(&mut app, &[&skipped[..], &[key.jwk()]].concat(), true);
    assert_eq!(read(&mut app, &token), "ok");
    load(&mut app, &[key.jwk(), other.jwk()], true);
    assert_has(&read(&mut app, &token), &["401", "exactly one key"]);
    load(&mut app, &[other.jwk()], true);
    assert_has(&read(&mut app, &token), &["401", "signature"]);
    assert!(!Reload::keys(Ok(json!({"keys": vec![key.jwk(); 65]}).to_string().as_bytes()), false).is_ok());
}

/// The error or the warnings at start-up. The file `empty.json` exists.
fn prepare(settings: &[&str]) -> Result<Vec<String>, String> {
    let pairs = settings
        .iter()
        .map(|setting| setting.split_once('=').unwrap())
        .map(|(name, value)| (name.into(), value.into()));
    let (parsed, mut options) =
        Options::parse_os([], pairs, &HostFacts::default()).map_err(|error| error.to_string())?;
    let read =
        |path: &Path, _| (path == "empty.json").then(|| br#"{"keys":[]}"#.to_vec()).ok_or("no such file".to_owned());
    access::prepare(&mut options, &parsed.config, read)
}

#[test]
fn unsafe_settings_stop_the_start() {
    let secret = format!("WRS_JWT_SECRET={SECRET}");
    let guarded =
        |more: &[&str]| prepare(&[&["WRS_AUTH=1", "WRS_AUTH_TOKEN=t", "WRS_AUTH_RESOURCES=manage"], more].concat());
    assert_eq!((prepare(&[]), guarded(&[&secret])), (Ok(vec![]), Ok(vec![])));
    for setting in [&secret, "WRS_NAMESPACES={}", KEYS] {
        assert_has(&prepare(&[setting]).unwrap_err(), &["requires WRS_AUTH=true"]);
    }
    for (settings, expected) in [
        (&[&secret, "WRS_AUTH_RESOURCES=POST:/channels"][..], "GET /channels is not protected"),
        (&["WRS_JWT_SECRET=short"], "WRS_JWT_SECRET: must be at least 32 bytes"),
        (&[&secret.replace("SECRET", "SECRET_OLD")], "requires WRS_JWT_SECRET"),
        (&["WRS_JWT_KEYS=https://idp.example/jwks", "WRS_JWT_ISSUER=a"], "WRS_JWT_AUDIENCE"),
        (&["WRS_JWT_KEYS=ftp://idp.example/jwks"], "http or https"),
        (&[KEYS], "\"keys.json\": no such file"),
        (&["WRS_JWT_KEYS=empty.json"], "no signing key"),
        (&["WRS_NAMESPACES=absent.json"], "\"absent.json\": no such file"),
    ] {
        assert_has(&guarded(settings).unwrap_err(), &[expected]);
    }
    assert_has(&guarded(&[&secret, "WRS_AUTH_RESOURCES=*:*"]).unwrap().concat(), &["users cannot connect"]);
    assert_has(&guarded(&[&format!("WRS_NAMESPACES={}", namespaces())]).unwrap().concat(), &["rules for users"]);

    let rule = |fields: &str| format!(r#"{{"a":{{"allow":[{{"channels":"a:1","may":["send"]}},{{{fields}}}]}}}}"#);
    for (json, expected) in [
        (r#"{"a":{},}"#.to_owned(), "line 1 column 9; remove the comma"),
        ("{\n  // rooms\n}".to_owned(), "line 2 column 3; comments are not allowed"),
        (r#"{"a":{"maxChannels":NaN}}"#.to_owned(), "found \"NaN}}\""),
        (r#"{"a":{}"#.to_owned(), "closing bracket"),
        (rule(r#""channels":"a:1","may":["send"],"if":{}"#), "every user would match"),
        (rule(r#""channels":"a:1","may":["send"],"if":{"role":"staff "}"#), "spaces around it"),
        ("[]".to_owned(), "expected an object"),
        (r#"{"a:b":{}}"#.to_owned(), "invalid namespace \"a:b\""),
        (r#"{"a":{},"a":{}}"#.to_owned(), "\"a\" appears more than once"),
        (r#"{"a":{"histroy":true}}"#.to_owned(), "a: unknown field \"histroy\""),
        (r#"{"a":{"history":{"sise":1}}}"#.to_owned(), "a.history: unknown field \"sise\""),
        (r#"{"a":{"pattern":"echo","history":true}}"#.to_owned(), "does not support \"history\""),
        (r#"{"a":{"maxChannels":0}}"#.to_owned(), "a.maxChannels: expected a whole number"),
        (rule(r#""channels":"a:1""#), "a.allow[1]: the field \"may\" is missing"),
        (rule(r#""channels":"b:1","may":["send"]"#), "it must start with \"a:\""),
        (rule(r#""channels":"a:x{sub}","may":["send"]"#), "whole segment"),
        (rule(r#""channels":"a:1","may":["write"]"#), "a.allow[1].may[0]: expected \"receive\" or \"send\""),
        (rule(r#""channels":"a:1","may":["send"],"iff":{}"#), "unknown field \"iff\""),
        (rule(r#""channels":"a:1","may":["send"],"if":null"#), "a.allow[1].if: expected an object"),
        (rule(r#""channels":"a:1","may":["send"],"if":{"role":["a"]}"#), "a.allow[1].if.role: expected a string"),
        (rule(r#""channels":"a:{sub}","may":["send"],"anonymous":true"#), "has no claims"),
    ] {
        assert_has(&guarded(&[&format!("WRS_NAMESPACES={json}")]).unwrap_err(), &["WRS_NAMESPACES: ", expected]);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_large_ban_closes_in_steps_and_is_confirmed_after_the_last() {
    let mut app = start(&["WRS_MAX_CLIENTS=10000"]);
    let token = app.jwt("ada", &all_rights());
    app.manage("PUT", "/channels/room:1", r#"{"history":false}"#);
    let streams: Vec<Conn> = (0..4_120).map(|_| app.send("GET", "/channels/room:1/stream", &token, "", "")).collect();
    let request = app.send("POST", "/revocations", API_TOKEN, "", r#"{"user":"ada","ban":-1}"#);
    let open = |app: &App| streams.iter().filter(|conn| !app.node.has_ended(**conn)).count();
    assert!((1..100).contains(&open(&app)), "each shard closes 2,048 per iteration, and {} are left", open(&app));
    // The revocation's own response also waits for the next second, so a later change shows when it is confirmed.
    let later = app.send("PUT", "/channels/room:2", API_TOKEN, "", "{}");
    assert_eq!(app.node.text(later), "");
    app.node.advance(Duration::from_millis(1));
    assert_eq!((open(&app), summary(&app, later)), (0, "ok".to_owned()));
    app.wait(SECOND);
    assert_eq!(summary(&app, request), "ok");
}
