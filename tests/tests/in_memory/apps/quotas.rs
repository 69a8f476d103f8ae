//! The limits per user and namespace. In each test, a user at a limit does not affect another.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;

use super::app::{API_TOKEN, App, body};

const MESSAGES: &str = "/channels/room:a/messages";

/// Returns the tokens of two users. The namespace `other` sets no limits.
fn start(limits: &Value, settings: &[&str]) -> (App, [String; 2]) {
    let namespace = |name: &str, limits: &Value| {
        let allow = json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
        let mut namespace = json!({"pattern": "pub-sub", "allow": allow});
        namespace.as_object_mut().unwrap().extend(limits.as_object().unwrap().clone());
        namespace
    };
    let durable = json!({"durable": limits.get("durable").is_some()});
    let app = App::start(&json!({"room": namespace("room", limits), "other": namespace("other", &durable)}), settings);
    let users = ["ada", "bob"].map(|user| app.jwt(user, &json!({})));
    (app, users)
}

fn post(app: &mut App, target: &str, token: &str, text: &str) -> u16 {
    app.request("POST", target, token, "", text).status
}

fn times_reached(app: &mut App, limit: &str) -> u64 {
    let metrics = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    metrics.lines().find_map(|line| line.split_once(&format!("\"{limit}\"}} "))).unwrap().1.parse().unwrap()
}

#[test]
fn a_large_message_is_refused_on_every_transport_and_closes_nothing() {
    let (mut app, [ada, _]) = start(&json!({"maxMessageSize": 10, "closable": true, "history": true}), &[]);
    let large = "x".repeat(11);
    let mut raw = app.socket("/channels/room:a/connect", &ada);
    for text in ["small", &large, "after"] {
        app.node.write_text(raw.conn, text);
    }
    let texts = app.texts(&mut raw);
    assert!(texts.len() == 3 && texts[1].contains("maxMessageSize") && texts[2] == "after", "{texts:?}");
    assert!(texts[1].contains("the limit is 10 bytes"), "{texts:?}");

    let mut multiplexed = app.socket("/connect", &ada);
    app.frames(&mut multiplexed);
    let publish = json!({"op": "publish", "id": 1, "channel": "room:a", "data": large});
    assert_eq!(app.call(&mut multiplexed, &publish)[0]["code"], "too-large");
    app.call(&mut multiplexed, &json!({"op": "subscribe", "id": 2, "channel": "room:a"}));
    assert_eq!(app.call(&mut multiplexed, &publish)[0]["code"], "too-large");

    for target in [MESSAGES, "/channels/room:a/close"] {
        let response = app.request("POST", target, API_TOKEN, "", &large);
        assert_eq!(response.status, 413);
        assert!(String::from_utf8_lossy(&response.body).contains("the limit is 10 bytes"), "{response:?}");
    }
    assert_eq!(post(&mut app, "/channels/other:a/messages", &ada, &large), 200);
    assert_eq!(times_reached(&mut app, "maxMessageSize"), 5);
    assert!(app.texts(&mut raw).is_empty());
}

#[test]
fn with_cursors_a_refusal_for_a_quota_is_a_warning_and_not_a_message() {
    let (mut app, [ada, _]) = start(&json!({"maxMessageSize": 10, "maxMessageRate": 1}), &[]);
    let mut socket =
        app.socket_with("/channels/room:a/connect?echo=false", &ada, "Sec-WebSocket-Protocol: wrs.cursor\r\n");
    app.texts(&mut socket);
    for text in ["x".repeat(11).as_str(), "m", "m", "m", "m"] {
        app.node.write_text(socket.conn, text);
    }
    let texts = app.texts(&mut socket);
    let code =
        |text: &String| serde_json::from_str::<Value>(text.strip_prefix("!warning ").unwrap()).unwrap()["code"].take();
    assert_eq!([code(&texts[0]), code(texts.last().unwrap())], ["too-large", "rate-limit"]);
    assert!(!texts.concat().contains(r#""type""#), "a bundled join() throws on that field: {texts:?}");
}

#[test]
fn a_message_rate_applies_to_a_user_across_connections_and_not_to_the_backend() {
    let (mut app, [ada, bob]) = start(&json!({"maxMessageRate": 10, "history": true}), &[]);
    let accepted = |app: &mut App, token: &str| (0..40).filter(|_| post(app, MESSAGES, token, "m") == 200).count();
    // The requests alternate between the shards, each of which may be ahead of its report by its share.
    assert!((10..=15).contains(&accepted(&mut app, &ada)));
    let refused = app.request("POST", MESSAGES, &ada, "", "m");
    assert_eq!((refused.status, &body(&refused)["code"]), (429, &json!("rate-limit")));
    let mut socket = app.socket("/channels/room:a/connect", &ada);
    app.node.write_text(socket.conn, "m");
    assert_eq!(app.frames(&mut socket)[0]["code"], "rate-limit");

    assert_eq!(post(&mut app, MESSAGES, &bob, "m"), 200);
    assert_eq!(post(&mut app, "/channels/other:a/messages", &ada, "m"), 200);
    assert_eq!(accepted(&mut app, API_TOKEN), 40);
    app.wait(Duration::from_secs(2));
    assert!(accepted(&mut app, &ada) >= 10);
    assert!(times_reached(&mut app, "maxMessageRate") >= 50);
}

#[test]
fn a_user_can_create_only_so_many_channels_and_still_use_those_of_others() {
    let (mut app, [ada, bob]) = start(&json!({"maxChannelsPerUser": 2, "history": true}), &[]);
    let publish =
        |app: &mut App, name: &str, token: &str| post(app, &format!("/channels/room:{name}/messages"), token, "m");
    assert_eq!(["a", "b", "c"].map(|name| publish(&mut app, name, &ada)), [200, 200, 429]);
    assert_eq!([publish(&mut app, "c", &bob), publish(&mut app, "c", &ada)], [200, 200]);
    assert_eq!(["d", "e", "f"].map(|name| publish(&mut app, name, API_TOKEN)), [200; 3]);
    app.manage("DELETE", "/channels/room:a", "");
    assert_eq!(["g", "h"].map(|name| publish(&mut app, name, &ada)), [200, 429]);
    assert_eq!(times_reached(&mut app, "maxChannelsPerUser"), 2);
}

#[test]
fn a_full_namespace_leaves_the_storage_to_the_others() {
    let (mut app, [ada, bob]) = start(&json!({"maxStorage": "100KiB", "durable": true}), &["WRS_DATA_DIR=data"]);
    let large = "x".repeat(60_000);
    assert_eq!(post(&mut app, MESSAGES, &ada, &large), 200);
    let refused = body(&app.request("POST", "/channels/room:b/messages", &ada, "", &large));
    assert!(refused["code"] == "storage-full" && refused.to_string().contains("maxStorage"), "{refused}");
    assert_eq!([(); 3].map(|()| post(&mut app, "/channels/other:a/messages", &bob, &large)), [200; 3]);
    app.manage("DELETE", "/channels/room:a", "");
    assert_eq!(post(&mut app, "/channels/room:b/messages", &ada, &large), 200);
    assert_eq!(times_reached(&mut app, "maxStorage"), 1);
}

#[test]
fn a_stream_in_a_full_namespace_can_end_with_a_message_of_up_to_1_kib() {
    let limits = json!({"maxStorage": "16KiB", "maxMessageRate": -1, "durable": true, "closable": true});
    let (mut app, [ada, _]) = start(&limits, &["WRS_DATA_DIR=data"]);
    for text in ["x".repeat(4_000), "x".to_owned()] {
        assert!((0..100).any(|_| post(&mut app, MESSAGES, &ada, &text) == 503));
    }
    // The second stream has no message yet.
    for channel in ["/channels/room:a", "/channels/room:b"] {
        let (close, last) = (format!("{channel}/close"), "x".repeat(1_024));
        assert_eq!(post(&mut app, &close, &ada, &"x".repeat(1_025)), 503);
        let lines = app.request("POST", &close, &ada, "Content-Type: application/x-ndjson\r\n", "1\n2\n");
        assert_eq!(lines.status, 503, "only one message is exempt");
        assert_eq!(app.request("POST", &close, &ada, "Idempotency-Key: end\r\n", &last).status, 200);
        let page = body(&app.request("GET", &format!("{channel}/messages?since=-1"), &ada, "", ""));
        assert_eq!((&page["data"][0]["data"], &page["closed"]), (&json!(last), &json!(true)));
    }
    assert_eq!(post(&mut app, "/channels/room:c/messages", &ada, "x"), 503);
}

#[test]
fn a_users_connections_and_streams_count_together_on_all_shards() {
    let (mut app, [ada, bob]) = start(&json!({}), &["WRS_MAX_CLIENTS_PER_USER=3"]);
    app.manage("PUT", "/channels/room:a", "");
    let kept = [app.socket("/channels/room:a/connect", &ada), app.socket("/connect", &ada)];
    let stream = app.send("GET", "/channels/room:a/events", &ada, "", "");
    for target in ["/channels/room:a/connect", "/connect"] {
        let extra = app.socket(target, &ada);
        assert_eq!(app.close_code(&extra), Some(1013), "{target}");
        assert!(app.node.text(extra.conn).contains("WRS_MAX_CLIENTS_PER_USER"));
    }
    let extra = app.send("GET", "/channels/room:a/events", &ada, "", "");
    assert!(app.node.has_ended(extra) && !app.node.has_ended(stream));
    let mut late = app.socket("/connect", "");
    app.call(&mut late, &json!({"op": "token", "id": 1, "token": ada}));
    assert_eq!(app.close_code(&late), Some(1013));

    assert_eq!(post(&mut app, MESSAGES, &ada, "requests do not count"), 200);
    let other = app.socket("/connect", &bob);
    app.node.disconnect(stream);
    let replacement = app.socket("/connect", &ada);
    assert!(kept.iter().chain([&other, &replacement]).all(|socket| app.close_code(socket).is_none()));
    assert_eq!(times_reached(&mut app, "WRS_MAX_CLIENTS_PER_USER"), 4);
}

const SIZE: usize = 64 << 10;

/// Everyone may use `room:a`, which exists. Returns the tokens of a user, of the channel and a scoped one.
fn start_open(limits: &Value, settings: &[&str]) -> (App, [String; 3]) {
    let mut room =
        json!({"pattern": "pub-sub", "allow": {"channels": "room:*", "may": ["receive", "send"], "anonymous": true}});
    room.as_object_mut().unwrap().extend(limits.as_object().unwrap().clone());
    let mut app = App::start(&json!({"room": room}), settings);
    let mut token = |method, target, text| app.request(method, target, API_TOKEN, "", text).text("token").unwrap();
    let own = token("PUT", "/channels/room:a", "");
    let scoped = token("POST", "/channels/room:a/tokens", r#"{"may":["receive","send"]}"#);
    let ada = app.jwt("ada", &json!({}));
    (app, [ada, own, scoped])
}

/// Whether a size and a rate bind a publisher, which must be the same on each path that a message can take.
fn binds(app: &mut App, query: &str) -> (bool, bool) {
    let texts = |count, size| vec!["x".repeat(size); count];
    let cases = [[texts(1, 1), texts(1, SIZE)].concat(), [texts(1, 1), texts(1, SIZE + 1)].concat(), texts(120, 1)];
    let refusals = cases.map(|texts| {
        app.wait(Duration::from_secs(3));
        let mut all = vec![texts.iter().any(|text| post(app, &format!("{MESSAGES}?{query}"), "", text) != 200)];
        for (path, id) in
            [("/channels/room:a/connect?", None), ("/connect?", Some(1)), ("/connect?channels=room:a&", None)]
        {
            app.wait(Duration::from_secs(3));
            let mut socket = app.socket(&format!("{path}{query}"), "");
            let operation = |text: &String| match id {
                _ if path.starts_with("/channels") => text.clone(),
                Some(id) => json!({"op": "publish", "id": id, "channel": "room:a", "data": text}).to_string(),
                None => json!({"op": "publish", "channel": "room:a", "data": text}).to_string(),
            };
            // In one read, a channel's own WebSocket publishes all but the first message as a run.
            let mut frames = Vec::new();
            texts.iter().for_each(|text| frame(&mut frames, 0x81, operation(text).as_bytes(), [1, 2, 3, 4]));
            app.node.write(socket.conn, &frames);
            app.wait(Duration::from_millis(10));
            all.push(app.texts(&mut socket).iter().any(|text| text.contains("maxMessage")));
            assert_eq!(app.close_code(&socket), None);
            app.node.disconnect(socket.conn);
        }
        assert!(all.iter().all(|is_refused| *is_refused == all[0]), "{query}: {all:?}");
        all[0]
    });
    assert!(!refusals[0], "{query}");
    (refusals[1], refusals[2])
}

#[test]
fn the_defaults_bind_users_and_the_size_of_anonymous_clients_but_no_other_token() {
    let (mut app, [ada, own, scoped]) = start_open(&json!({}), &[]);
    assert_eq!(binds(&mut app, &format!("token={ada}")), (true, true));
    assert_eq!(binds(&mut app, "a=1"), (true, false));
    for query in [
        format!("auth={API_TOKEN}"),
        format!("auth={API_TOKEN}&token={ada}"),
        format!("token={own}"),
        format!("token={scoped}"),
        format!("token={scoped}&token={ada}"),
    ] {
        assert_eq!(binds(&mut app, &query), (false, false), "{query}");
    }
}

#[test]
fn each_default_is_replaced_or_lifted_on_its_own() {
    for (limits, settings, expected) in [
        (json!({"maxMessageSize": -1, "maxStorage": -1, "maxChannelsPerUser": -1}), &[][..], (false, true)),
        (json!({"maxMessageSize": "1MiB"}), &[], (false, true)),
        (json!({}), &["WRS_MAX_MESSAGE_SIZE=1MiB"], (false, true)),
        (json!({"maxMessageRate": -1}), &[], (true, false)),
        (json!({"maxMessageRate": 1_000_000}), &[], (true, false)),
    ] {
        let (mut app, [ada, ..]) = start_open(&limits, settings);
        assert_eq!(binds(&mut app, &format!("token={ada}")), expected, "{limits} {settings:?}");
    }
}

#[test]
fn the_defaults_apply_in_no_namespace_and_to_names_without_a_channel() {
    let (mut app, _) = start_open(&json!({}), &[]);
    app.manage("PUT", "/channels/loose:a", r#"{"pattern":"pub-sub"}"#);
    let ada = app.jwt("ada", &json!({"wrs": {"send": ["loose:*", "room:*"]}}));
    for target in ["/channels/loose:a/messages", "/channels/room:absent/messages"] {
        let large = "x".repeat(SIZE + 1);
        assert_eq!([&ada, API_TOKEN].map(|token| post(&mut app, target, token, &large)), [413, 200]);
        assert!((50..=75).contains(&(0..200).filter(|_| post(&mut app, target, &ada, "m") == 200).count()), "{target}");
    }
    assert_eq!(app.request("GET", "/channels/room:absent", API_TOKEN, "", "").status, 404);
}

#[test]
fn a_refused_batch_costs_about_the_same_with_a_long_claim() {
    let patterns = ["team:{teams}:*", "team:{teams}:a:*", "team:{teams}:b:*", "team:{teams}:c:*"];
    let team = json!({"pattern": "pub-sub", "allow": [{"channels": patterns, "may": "send"}]});
    let mut app = App::start(&json!({ "team": team }), &[]);
    let channels = Vec::from_iter((0..1_000).map(|number| format!("team:{0}:{0}:{number}", "z".repeat(60))));
    let batch = json!({"messages": [{"channels": channels, "data": "x"}]}).to_string();
    // The fastest of several runs does not depend on the machine's load.
    let mut cost = |teams: Value| {
        let token = app.jwt("ada", &json!({ "teams": teams }));
        let run = |_| {
            let started = std::time::Instant::now();
            let conn = app.send("POST", "/messages", &token, "", &batch);
            app.wait(Duration::from_secs(2));
            let elapsed = started.elapsed();
            assert_eq!(body(&app.node.response(conn).unwrap())["data"][999]["status"], 403);
            elapsed
        };
        (0..5).map(run).min().unwrap()
    };
    let short = cost(json!(["a"]));
    for teams in [json!(Vec::from_iter(0..1_200)), json!(vec!["z"; 1_200])] {
        let long = cost(teams);
        assert!(long < 10 * short, "{long:?} instead of {short:?}");
    }
}
