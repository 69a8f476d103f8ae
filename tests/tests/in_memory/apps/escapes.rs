//! Escapes in names and groups: every id has its own channel, and an escape in a channel's name needs the setting.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::mutation::{Mutation, OF_ESCAPES, switch_on};

use super::app::{API_TOKEN, App, body};
use super::auth::{assert_has, attempt};
use super::relays::{Kind, Relays, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const ESCAPES: &str = "WRS_ESCAPES=true";

fn namespaces() -> Value {
    let allow = |channels: &str| json!({"channels": channels, "may": ["receive", "send"]});
    json!({
        "u": {"pattern": "pub-sub", "history": true, "allow": allow("u:{id}")},
        "user": {"pattern": "pub-sub", "history": true, "allow": allow("user:{sub}")},
        "device": {"pattern": "pub-sub", "wildcards": true, "allow": allow("device:{sub}:*")},
        "jobs": {"pattern": "work-queue", "allow": allow("jobs:a")},
    })
}

fn start() -> App {
    App::start(&namespaces(), &["WRS_DATA_DIR=data", "WRS_MAX_CREATE_RATE=0", ESCAPES])
}

fn read(app: &mut App, name: &str, token: &str) -> String {
    attempt(app, "GET", &format!("/channels/{name}/messages"), token)
}

/// The status and the body.
fn call(app: &mut App, method: &str, target: &str, token: &str, text: &str) -> String {
    let response = app.request(method, target, token, "", text);
    format!("{} {}", response.status, body(&response))
}

#[test]
fn a_placeholder_matches_only_the_segment_of_its_claim() {
    let shared: Value = serde_json::from_str(include_str!("../../../../clients/segments.json")).unwrap();
    let cases = shared["cases"].as_array().unwrap();
    let ids = cases.iter().map(|case| (&case[0], &case[1]));
    let mut app = start();
    for (id, own) in ids.chain([json!(""), json!(null), json!(42.0)].iter().map(|id| (id, &Value::Null))) {
        let token = app.jwt("ada", &json!({"id": id}));
        for segment in cases.iter().map(|case| &case[1]) {
            let result = read(&mut app, &format!("u:{}", segment.as_str().unwrap()), &token);
            assert!(result.starts_with(if segment == own { "ok" } else { "403" }), "{id} on {segment}: {result}");
        }
    }
}

#[test]
fn a_refusal_shows_the_escaped_spelling() {
    let mut app = start();
    for (user, name, expected) in [
        ("acme:ada", "user:acme:ada", ["403 may-not-receive", "\"acme!3Aada\""]),
        ("acme!3Aada", "user:acme!3Aada", ["403 may-not-receive", "\"acme!213Aada\""]),
        ("acme:ada", "user:bob", ["403 may-not-receive", "Check the token's claim"]),
        ("acme:ada", "user:acme!3aada", ["400 bad-name", "capital digits"]),
        ("ada", "user:!61da", ["400 bad-name", "only for bytes that are not allowed"]),
        ("josé", "user:jos%C3%A9", ["400 bad-name", "jos!C3!A9"]),
    ] {
        let token = app.jwt(user, &json!({}));
        assert_has(&read(&mut app, name, &token), &expected);
    }
    let task = r#"{"messages":[{"channels":["jobs:a"],"data":"x","group":"o'brien"}]}"#;
    assert_has(&call(&mut app, "POST", "/messages", API_TOKEN, task), &["400", "o!27brien"]);
    let token = app.jwt("josé", &json!({"wrs": {"receive": ["user:josé"]}}));
    assert_has(&read(&mut app, "user:ada", &token), &["401", "segment()"]);
}

#[test]
fn a_percent_encoded_name_reaches_the_same_channel_and_wildcard() {
    let mut app = start();
    let token = app.jwt("a:b", &json!({}));
    let mut socket = app.socket("/connect", &token);
    for (id, channel) in ["user:a!3Ab", "device:a!3Ab:*"].into_iter().enumerate() {
        app.call(&mut socket, &json!({"op": "subscribe", "id": id, "channel": channel}));
    }
    app.wait(SECOND);
    app.frames(&mut socket);
    for name in ["user:a!3Ab", "user%3Aa%213Ab", "device:a%213Ab:!2A", "device:a:b:1", "user:a:b"] {
        app.manage("POST", &format!("/channels/{name}/messages"), "x");
        app.wait(SECOND);
    }
    let channels: Vec<_> = app.frames(&mut socket).iter().map(|frame| frame["channel"].clone()).collect();
    assert_eq!(channels, ["user:a!3Ab", "user:a!3Ab", "device:a!3Ab:!2A"]);

    let mut socket = app.socket("/connect", &app.jwt("*", &json!({})));
    let frames = app.call(&mut socket, &json!({"op": "subscribe", "id": 1, "channel": "device:*:*"}));
    assert_has(&json!(frames).to_string(), &["may-not-receive"]);
}

#[test]
fn a_user_gets_only_the_group_of_their_own_id() {
    let mut app = start();
    for (user, group, expected) in [
        ("a:b", "a!3Ab", ["200", "a!3Ab"]),
        ("a:b", "a:b", ["200", "a:b"]),
        ("a:b", "a", ["403", "a!3Ab"]),
        ("a!3Ab", "a!3Ab", ["403", "a!213Ab"]),
        ("a!3Ab", "a%21213Ab", ["200", "a!213Ab"]),
        ("a: b", "a:!20b", ["403", "a!3A!20b"]),
    ] {
        let token = app.jwt(user, &json!({}));
        assert_has(
            &call(&mut app, "POST", &format!("/channels/jobs:a/messages?group={group}"), &token, "x"),
            &expected,
        );
    }
    assert_eq!(app.manage("GET", "/channels/jobs:a/tasks?group=a!3Ab", "").as_array().unwrap().len(), 1);
}

/// Uses an id with and without an escape in every place that takes one. Only a channel's name needs the setting.
fn assert_only_escapes_are_refused(app: &mut App) {
    let reason = "escapes = true";
    app.manage("POST", "/channels/jobs:a/messages", "x");
    for (id, is_refused) in [("a!3Ab", true), ("ab", false)] {
        for (method, target, text) in [
            ("PUT", "/channels/other:ID", r#"{"pattern":"pub-sub"}"#),
            ("POST", "/channels/user:ID/messages", "x"),
            ("POST", "/channels/device:ID:1/messages", "x"),
            ("PUT", "/channels/jobs:b", r#"{"queue":{"deadLetters":"user:ID"}}"#),
            ("PATCH", "/channels/jobs:a", r#"{"queue":{"deadLetters":"user:ID"}}"#),
            ("PUT", "/channels/feed:a", r#"{"pattern":"pub-sub","history":true,"feed":{"channels":["user:ID"]}}"#),
            ("POST", "/rechecks", r#"{"channel":"user:ID"}"#),
        ] {
            let result = call(app, method, &target.replace("ID", id), API_TOKEN, &text.replace("ID", id));
            let is_expected = if is_refused {
                result.starts_with("400") && result.contains(reason)
            } else {
                result.starts_with("20")
            };
            assert!(is_expected, "{method} {target} for {id}: {result}");
        }
        for (method, target, text) in [
            ("POST", "/channels/jobs:a/messages?group=ID", "x"),
            ("GET", "/channels/jobs:a/tasks?group=ID", ""),
            ("POST", "/channels/jobs:a/tasks/all/cancel", r#"{"state":"ready","group":"ID"}"#),
            ("POST", "/messages", r#"{"messages":[{"channels":["jobs:a"],"data":"x","group":"ID","name":"ID"}]}"#),
            ("POST", "/channels/jobs:a/pause?group=ID", ""),
            ("PUT", "/schedules/ID", r#"{"queue":"jobs:a","cron":"@daily"}"#),
        ] {
            let result = call(app, method, &target.replace("ID", id), API_TOKEN, &text.replace("ID", id));
            assert!(result.starts_with("20") && !result.contains(reason), "{method} {target} for {id}: {result}");
        }
        let mut socket = app.socket("/connect", API_TOKEN);
        for (op, channel) in [("subscribe", "device:ID:*"), ("subscribe", "u:ID"), ("publish", "device:ID:2")] {
            let mut frame = json!({"op": op, "id": 1, "channel": channel.replace("ID", id)});
            if op == "publish" {
                frame["data"] = json!("x");
            }
            let frames = json!(app.call(&mut socket, &frame));
            assert_eq!(frames.to_string().contains(reason), is_refused, "{frame}: {frames}");
        }
    }
}

#[test]
fn without_the_setting_only_what_has_an_escape_is_refused() {
    let mut app = App::start(&namespaces(), &["WRS_DATA_DIR=data"]);
    assert_only_escapes_are_refused(&mut app);
    let token = app.jwt("sam 24", &json!({}));
    assert_has(&read(&mut app, "user:sam!2024", &token), &["400 bad-name", "segment()"]);
}

#[test]
fn a_relay_without_the_setting_does_not_reach_the_channel_of_another() {
    let mut relays = start_relays(Kind::Single);
    relays.add_relay_with(&shared_namespaces(), &[]);
    relays.wait(10 * SECOND);
    relays.manage(0, "POST", "/channels/user:a!3Ab/messages", "x");
    for (method, path) in [("GET", "/messages"), ("DELETE", "")] {
        let response = relays.request(2, method, &format!("/channels/user:a!3Ab{path}"), API_TOKEN, "", "");
        assert_eq!(response.status, 400, "{method}");
    }
}

fn shared_namespaces() -> Value {
    let user = json!({"pattern": "pub-sub", "shared": true, "history": true, "presence": true, "wildcards": true,
        "allow": {"channels": "user:{sub}", "may": ["receive", "send"]}});
    json!({"user": user})
}

fn start_relays(kind: Kind) -> Relays {
    let mut relays = Relays::start(kind, 2, &shared_namespaces(), &[ESCAPES]);
    relays.wait(10 * SECOND);
    relays
}

const FEED: &str =
    r#"{"pattern":"pub-sub","history":true,"feed":{"channels":["user:!7Ba!7D"],"events":["message","presence"]}}"#;

#[test]
fn relays_share_the_history_presence_feed_and_snapshot_of_an_escaped_name() {
    on_each_engine(|kind| {
        let mut relays = start_relays(kind);
        relays.manage(0, "PUT", "/channels/feed:!20", FEED);
        // Braces would choose the slot of a key.
        let token = relays.jwt("{a}", &json!({}));
        let mut own = relays.socket(1, "/channels/user:!7Ba!7D/connect", &token);
        relays.wait(SECOND);
        relays.manage(0, "POST", "/channels/user:!7Ba!7D/messages", "hello");
        let mut all = relays.socket(0, "/connect", API_TOKEN);
        relays.write_text(&all, r#"{"op":"subscribe","id":1,"channel":"user:*","since":-1}"#);
        relays.wait(5 * SECOND);
        assert_eq!(relays.texts(&mut own), ["hello"]);
        assert_has(&relays.texts(&mut all).concat(), &["user:!7Ba!7D", "hello"]);
        assert_has(&relays.manage(0, "GET", "/channels/user:!7Ba!7D/presence", "").to_string(), &["{a}"]);
        let records = relays.manage(1, "GET", "/channels/feed:!20/messages?since=all", "");
        assert_has(&records.to_string(), &["user:!7Ba!7D", "wrs.feed.join", "hello"]);
    });
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    for (fault, what) in OF_ESCAPES {
        let scenario: fn() = match fault {
            Mutation::MatchesUnescapedClaim | Mutation::MatchesEscapedPrefix => {
                a_placeholder_matches_only_the_segment_of_its_claim
            }
            Mutation::AcceptsAnyEscape => a_refusal_shows_the_escaped_spelling,
            Mutation::AllowsUnescapedGroup => a_user_gets_only_the_group_of_their_own_id,
            Mutation::AcceptsEscapesWithoutSetting => without_the_setting_only_what_has_an_escape_is_refused,
            other => panic!("{other:?} has no scenario"),
        };
        switch_on(Some(*fault));
        assert!(std::panic::catch_unwind(scenario).is_err(), "not noticed: {what}");
    }
}
