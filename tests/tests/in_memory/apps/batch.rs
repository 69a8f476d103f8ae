//! `POST /messages`.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body, request_text};

fn start(settings: &[&str]) -> App {
    let namespaces = json!({
        "user": {"pattern": "pub-sub", "allow": [{"channels": "user:{sub}", "may": ["receive", "send"]}]},
        "log": {"pattern": "pub-sub", "history": {"size": 1000}, "allow": [{"channels": "log:*", "may": ["receive", "send"]}]},
        "few": {"pattern": "pub-sub", "history": true, "maxChannels": 1},
    });
    App::start(&namespaces, settings)
}

fn publish(app: &mut App, token: &str, headers: &str, messages: &Value) -> Value {
    let response = app.request("POST", "/messages", token, headers, &json!({"messages": messages}).to_string());
    assert_eq!(response.status, 200, "{}", body(&response));
    body(&response)
}

/// One member of each element.
fn column(list: &Value, member: &str) -> Value {
    list.as_array().unwrap().iter().map(|element| element[member].clone()).collect()
}

fn history(app: &mut App, channel: &str) -> Value {
    app.manage("GET", &format!("/channels/{channel}/messages?limit=1000"), "")
}

#[test]
fn each_pair_has_its_result_in_order() {
    let mut app = start(&[]);
    let ada = app.jwt("ada", &json!({}));
    let mut socket = app.socket("/channels/user:ada/connect", &ada);
    let response = publish(&mut app, &ada, "", &json!([{"channels": ["user:ada", "user:bob"], "data": "hi"}]));
    let expected = json!([
        {"channel": "user:ada", "status": 200, "cursor": null, "clients": 1},
        {"channel": "user:bob", "status": 403, "code": "may-not-send"},
    ]);
    assert_eq!((&response["data"], &response["failed"]), (&expected, &json!(1)));
    assert!(response["message"].as_str().unwrap().contains("user:bob"), "{response}");
    assert_eq!(app.texts(&mut socket), ["hi"]);

    let response =
        publish(&mut app, API_TOKEN, "", &json!([{"channels": ["user:bob", "a b:c", "other:a"], "data": 1}]));
    assert_eq!(column(&response["data"], "status"), json!([200, 400, 404]));
    assert_eq!(column(&response["data"], "code"), json!([null, "bad-name", "no-channel"]));
    assert_eq!(
        app.request("GET", "/channels/user:bob", API_TOKEN, "", "").status,
        404,
        "an offline user gets no channel"
    );
}

fn publish_each(app: &mut App, messages: &str) -> Value {
    app.manage("POST", "/messages?errors=each", &format!(r#"{{"messages":[{messages}]}}"#))
}

#[test]
fn with_errors_each_an_invalid_message_fails_alone() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1KiB"]);
    let (valid, long) = (r#"{"channels":["log:a"],"data":"x"}"#, "x".repeat(2_000));
    let cases: [(&str, u16, &[&str]); _] = [
        (r#"{"channels":["log:a","log:b"]}"#, 400, &["log:a", "log:b"]),
        (r#"{"channels":["log:a"],"data":"\ud800"}"#, 400, &["log:a"]),
        (r#"{"id":"k","channels":["log:a"],"data":1}"#, 400, &["log:a"]),
        (&format!(r#"{{"channels":["log:a"],"data":"{long}"}}"#), 413, &["log:a"]),
        (&format!(r#"{{"channels":[7,"log:a","{long}"],"data":1}}"#), 400, &["", "log:a", ""]),
        (r#"{"channels":[],"data":1}"#, 400, &[""]),
        (r#"{"channels":["log:a","log:b"],"id":"k","data":1,"data":2}"#, 400, &[""]),
        ("7", 400, &[""]),
    ];
    for (invalid, status, channels) in cases {
        // The second one shows that a mistake is not only reported once.
        let messages = [invalid, valid, invalid, valid].join(",");
        let results = publish_each(&mut app, &messages);
        let statuses = [vec![status; channels.len()], vec![200]].concat().repeat(2);
        assert_eq!(column(&results, "status"), json!(statuses), "{invalid}");
        assert_eq!(column(&results, "channel"), json!([channels, &["log:a"]].concat().repeat(2)));
        assert_eq!(publish_each(&mut app, invalid)[0], results[0]);

        let whole = app.request("POST", "/messages", API_TOKEN, "", &format!(r#"{{"messages":[{messages}]}}"#));
        assert_eq!(whole.status, status);
        assert_eq!(body(&whole)["detail"], format!("messages[0]: {}", results[0]["detail"].as_str().unwrap()));
    }
    assert_eq!(column(&history(&mut app, "log:a"), "data"), json!(vec!["x"; 2 * cases.len()]));
}

#[test]
fn errors_each_still_refuses_what_concerns_the_whole_request() {
    let mut app = start(&[]);
    let to = |count| json!({"channels": vec!["log:a"; count]});
    for (value, messages, status) in [
        ("each", json!([]), 400),
        ("each", json!([to(1_001)]), 413),
        ("each", json!([to(600), to(600)]), 413),
        ("all", json!([{"channels": ["log:a"], "data": 1}]), 400),
    ] {
        let text = json!({"messages": messages}).to_string();
        assert_eq!(app.request("POST", &format!("/messages?errors={value}"), API_TOKEN, "", &text).status, status);
    }
}

#[test]
fn an_invalid_message_keeps_its_position_so_that_a_corrected_batch_adds_only_it() {
    let mut app = start(&[]);
    for first in [json!({"channels": ["log:a"]}), json!({"channels": ["log:a"], "data": "1"})] {
        let text = json!({"messages": [first, {"channels": ["log:a"], "data": "2"}]}).to_string();
        app.request("POST", "/messages?errors=each", API_TOKEN, "Idempotency-Key: k\r\n", &text);
    }
    assert_eq!(column(&history(&mut app, "log:a"), "data"), json!(["2", "1"]));
}

#[test]
fn order_holds_per_channel_also_while_it_is_created() {
    let mut app = start(&[]);
    // The two batches arrive on different shards.
    for channels in [["log:a", "log:b"], ["log:c", "log:d"]] {
        let messages: Value = (0..500).map(|number| json!({"channels": channels, "data": number})).collect();
        let response = publish(&mut app, API_TOKEN, "", &messages);
        assert_eq!(response["failed"], 0, "{}", response["message"]);
        for (at, channel) in channels.into_iter().enumerate() {
            let stored = history(&mut app, channel);
            assert_eq!(column(&stored, "data"), (0..500).map(|number| number.to_string()).collect::<Value>());
            let cursors: Value =
                column(&response["data"], "cursor").as_array().unwrap().iter().skip(at).step_by(2).cloned().collect();
            assert_eq!(column(&stored, "cursor"), cursors);
        }
    }
}

#[test]
fn a_failed_creation_fails_only_the_pairs_of_its_channel() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/few:a", "{}");
    let entry = json!({"channels": ["few:b", "few:a"], "data": "x"});
    let response = publish(&mut app, API_TOKEN, "", &json!([entry, entry]));
    assert_eq!(column(&response["data"], "status"), json!([503, 200, 503, 200]));
    assert_eq!(response["data"][2]["code"], "too-many-channels");
    assert!(response["data"][2]["retryAfter"].is_u64(), "{response}");
}

#[test]
fn entries_take_a_type_a_name_a_user_and_a_key() {
    let mut app = start(&[]);
    let messages = json!([
        {"channels": ["log:a"], "data": {"a": [1]}, "name": "json", "user": "ada", "key": "one"},
        {"channels": ["log:a"], "data": "/w==", "type": "binary", "user": 7},
        {"channels": ["log:a"], "data": "", "name": null},
    ]);
    let headers = "WRS-Name: default\r\nIdempotency-Key: batch\r\n";
    let first = publish(&mut app, API_TOKEN, headers, &messages);
    assert_eq!(publish(&mut app, API_TOKEN, headers, &messages), first, "a retry gets the same receipts");
    let stored = history(&mut app, "log:a");
    assert_eq!(column(&stored, "data"), json!([r#"{"a":[1]}"#, "/w==", ""]));
    assert_eq!(column(&stored, "type"), json!(["text", "binary", "text"]));
    assert_eq!(column(&stored, "name"), json!(["json", "default", "default"]));
    assert_eq!(column(&stored, "user"), json!(["ada", "7", null]));

    let bob = app.jwt("bob", &json!({}));
    let messages = json!([{"channels": ["log:b"], "data": "1", "user": "ada"}, {"channels": ["log:b"], "data": "2"}]);
    assert_eq!(column(&publish(&mut app, &bob, "", &messages)["data"], "status"), json!([403, 200]));
    assert_eq!(column(&history(&mut app, "log:b"), "user"), json!(["bob"]));
}

#[test]
fn channels_with_ids_need_their_own_tokens_and_follow_their_patterns() {
    let mut app = start(&[]);
    let mut create = |pattern: &str| {
        let created = body(&app.request("POST", "/channels", API_TOKEN, "", &json!({"pattern": pattern}).to_string()));
        json!({"id": created["data"]["id"], "token": created["token"]})
    };
    let channels = ["pub-sub", "push-pull", "push-pull", "req-repl", "echo"].map(&mut create);
    let token = channels[1]["token"].as_str().unwrap();
    let mut worker = app.socket(&format!("/channels/{}/connect", channels[1]["id"].as_str().unwrap()), token);
    let entry = |channel: &Value| json!({"channels": [channel["id"]], "token": channel["token"], "data": "job"});
    let mut messages = channels.each_ref().map(entry).to_vec();
    messages.push(json!({"channels": [channels[0]["id"]], "data": "x"}));
    let response = publish(&mut app, API_TOKEN, "", &messages.into());
    assert_eq!(column(&response["data"], "status"), json!([200, 200, 503, 400, 200, 401]));
    assert_eq!(response["data"][2]["code"], "no-recipient");
    assert_eq!(app.texts(&mut worker), ["job"]);
}

#[test]
fn an_invalid_request_publishes_nothing() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1024"]);
    app.manage("PUT", "/channels/log:a", "{}");
    let good = json!({"channels": ["log:a"], "data": "x"});
    let with = |second: Value| json!({"messages": [good, second]}).to_string();
    for (text, status, hint) in [
        (String::new(), 400, "not a JSON object"),
        (json!([good]).to_string(), 400, "not a JSON object"),
        (r#"{"messages":[]}"#.to_owned(), 400, "\"messages\""),
        (r#"{"messages":[{"channels":["log:a"],"data":1,"data":2}]}"#.to_owned(), 400, "more than once"),
        (with(json!("x")), 400, "messages[1]"),
        (with(json!([["log:a"], "x"])), 400, "messages[1]"),
        (format!(r#"{{"messages":[{good}],"messages":[{good}]}}"#), 400, "more than once"),
        (format!(r#"{{"messages":[{good}]}}}}"#), 400, "malformed"),
        (json!({"messages": vec![json!({}); 1001]}).to_string(), 413, "1000"),
        (with(json!({"channel": "log:a", "data": "x"})), 400, "\"channels\""),
        (with(json!({"channels": [1], "data": "x"})), 400, "\"channels\""),
        (with(json!({"channels": ["log:a"]})), 400, "\"data\""),
        (with(json!({"channels": ["log:a"], "data": "!", "type": "binary"})), 400, "Base64"),
        (with(json!({"channels": ["log:a"], "data": "x", "name": "error"})), 400, "event name"),
        (with(json!({"channels": ["log:a"], "data": "x", "user": ""})), 400, "user"),
        (with(json!({"channels": ["log:a"], "data": "x".repeat(1025)})), 413, "WRS_MAX_MESSAGE_SIZE"),
        (with(json!({"channels": vec!["log:a"; 1000], "data": ""})), 413, "1000"),
        (with(json!({"channels": vec!["log:a"; 16], "data": "x".repeat(1024)})), 413, "16 times"),
        (with(json!({"channels": ["log:a"], "data": "x", "other": " ".repeat(19_000)})), 413, "WRS_MAX_MESSAGE_SIZE"),
    ] {
        let response = app.request("POST", "/messages", API_TOKEN, "", &text);
        assert_eq!(response.status, status, "{text}");
        assert!(body(&response)["detail"].as_str().unwrap().contains(hint), "{}", body(&response));
    }
    let expired = app.jwt("ada", &json!({"iat": app.node.seconds() - 120, "exp": app.node.seconds() - 60}));
    assert_eq!(app.request("POST", "/messages", &expired, "", &with(good.clone())).status, 401);
    assert_eq!(history(&mut app, "log:a"), json!([]));
}

#[test]
fn a_request_may_have_1000_messages_with_or_without_unknown_fields() {
    let mut app = start(&[]);
    let messages = vec![json!({"channels": ["user:ada"], "data": "x"}); 1_000];
    for request in [json!({"messages": messages}), json!({"messages": messages, "other": 1})] {
        let response = body(&app.request("POST", "/messages", API_TOKEN, "", &request.to_string()));
        assert_eq!(column(&response["data"], "status"), json!(vec![200; 1_000]));
        assert_eq!(response.get("warnings").is_some(), request.get("other").is_some(), "{}", response["warnings"]);
    }
}

#[test]
fn a_rule_for_the_batch_route_guards_it() {
    let mut app = start(&["WRS_AUTH_RESOURCES=manage POST:/messages"]);
    let ada = app.jwt("ada", &json!({}));
    let request = json!({"messages": [{"channels": ["user:ada"], "data": "x"}]}).to_string();
    let statuses = [&ada, API_TOKEN].map(|token| app.request("POST", "/messages", token, "", &request).status);
    assert_eq!(statuses, [401, 200]);
}

#[test]
fn a_rule_for_single_publishes_also_guards_each_pair() {
    let mut app = start(&["WRS_AUTH_RESOURCES=manage POST:/channels/log:secret/messages"]);
    let (ada, messages) = (app.jwt("ada", &json!({})), json!([{"channels": ["log:secret", "log:open"], "data": "x"}]));
    assert_eq!(column(&publish(&mut app, &ada, "", &messages)["data"], "status"), json!([401, 200]));
    assert_eq!(publish(&mut app, API_TOKEN, "", &messages)["failed"], 0);
}

#[test]
fn each_pair_counts_towards_the_rate_limit_and_a_delayed_batch_needs_a_valid_token() {
    let mut app = start(&["WRS_MAX_MESSAGE_RATE=10", "WRS_JWT_LEEWAY=0"]);
    app.manage("PUT", "/channels/log:a", "{}");
    let ada = app.jwt("ada", &json!({"exp": app.node.seconds() + 2}));
    let text = json!({"messages": [{"channels": vec!["log:a"; 50], "data": "x"}]}).to_string();
    let conn = app.send("POST", "/messages", &ada, "", &text);
    let head = format!("POST /messages?token={ada} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", text.len());
    app.node.write(conn, format!("{head}{text}").as_bytes());
    app.wait(Duration::from_secs(1));
    assert_eq!(app.node.pieces(conn).len(), 1, "the second batch is delayed");
    app.wait(Duration::from_secs(5));
    let response = body(&app.node.response(conn).unwrap());
    assert_eq!((&response["failed"], &response["data"][0]["code"]), (&json!(50), &json!("token-expired")));
    assert_eq!(history(&mut app, "log:a").as_array().unwrap().len(), 50);
}

#[test]
fn a_timeout_distinguishes_unconfirmed_pairs_from_unsent_ones() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/log:a", "{}");
    app.node.holds_messages = true;
    let text = json!({"messages": [{"channels": ["log:a", "log:new", "user:offline"], "data": "x"}]}).to_string();
    // One of the two is not on the shard that has the history.
    let conns = [0, 1].map(|_| app.send("POST", "/messages", API_TOKEN, "", &text));
    app.wait(Duration::from_secs(11));
    let statuses = conns.map(|conn| column(&body(&app.node.response(conn).unwrap())["data"], "status"));
    assert!(statuses.contains(&json!([504, 503, 200])), "{statuses:?}");
}

#[test]
fn an_oversized_body_counts_towards_the_limit_that_refused_it() {
    let settings = ["WRS_MAX_BODY_SIZE=1024", "WRS_MAX_MESSAGE_SIZE=4096", "WRS_SOCKJS=true"];
    let mut app = App::start(&json!({"room": {"pattern": "pub-sub"}}), &settings);
    for (target, limit, count) in [
        ("/channels/room:1/messages", "WRS_MAX_MESSAGE_SIZE", 1),
        ("/messages", "WRS_MAX_MESSAGE_SIZE", 2),
        ("/sockjs/000/session/xhr_send", "WRS_MAX_MESSAGE_SIZE", 3),
        ("/channels", "WRS_MAX_BODY_SIZE", 1),
    ] {
        app.request("POST", target, API_TOKEN, "", &"x".repeat(9 << 20));
        assert_eq!(app.metric(&format!("wrs_limits_reached_total{{limit=\"{limit}\"}}")), count, "{target}");
    }
}

/// The limits that a batch can reach midway.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The channels of the namespace `few`.
    channels: usize,
    /// A user's messages in the namespace `log`.
    messages: usize,
}

/// A message, with its channels and perhaps one of a few idempotency keys.
type Entry = (Vec<String>, Option<u8>);

/// Publishes the messages in one request or pair by pair. Returns each pair's result without the random log id, and each history.
fn results_and_histories(messages: &[Entry], limits: Limits, is_batch: bool) -> (Vec<Value>, Vec<Value>) {
    let namespace = |name: &str, limit: &str, value: usize| {
        let allow = json!({"channels": format!("{name}:*"), "may": ["receive", "send"]});
        json!({"pattern": "pub-sub", "history": {"size": 1000}, "allow": allow, "maxMessageRate": -1, limit: value})
    };
    let namespaces = json!({
        "log": namespace("log", "maxMessageRate", limits.messages),
        "few": namespace("few", "maxChannels", limits.channels),
    });
    let mut app = App::start(&namespaces, &[]);
    // Pairs that wait for their channel count towards a rate after the others.
    for name in ["a", "b", "c", "d", "e", "f"] {
        app.manage("PUT", &format!("/channels/log:{name}"), "{}");
    }
    let entry = |data: usize, channels: &[String], key: Option<u8>| json!({"channels": channels, "data": data, "key": key.map(|key| format!("key-{key}"))});
    let numbered = || messages.iter().enumerate();
    let entries = numbered().map(|(data, (channels, key))| entry(data, channels, *key));
    let pairs = numbered()
        .flat_map(|(data, (channels, key))| channels.chunks(1).map(move |channel| json!([entry(data, channel, *key)])));
    let requests: Vec<Value> = if is_batch { vec![entries.collect()] } else { pairs.collect() };
    // One connection, so that one shard measures the rate.
    let (conn, ada) = (app.node.open([127, 0, 0, 1].into(), false), app.jwt("ada", &json!({})));
    let mut results = Vec::new();
    for request in requests {
        app.node.forget_received();
        let text = request_text("POST", "/messages", &ada, "", &json!({"messages": request}).to_string());
        app.node.write(conn, text.as_bytes());
        while app.node.response(conn).is_none() {
            app.wait(Duration::from_micros(1));
        }
        for result in body(&app.node.response(conn).unwrap())["data"].as_array().unwrap() {
            let offset = result["cursor"].as_str().and_then(|cursor| cursor.rsplit('-').next());
            results.push(json!([result["channel"], result["status"], result["code"], offset]));
        }
    }
    let published = results.iter().filter(|result| result[1] == 200).filter_map(|result| result[0].as_str());
    let names: std::collections::BTreeSet<&str> = published.collect();
    let stored = |name| {
        let messages = history(&mut app, name);
        json!([column(&messages, "data"), column(&messages, "user")])
    };
    let histories = names.into_iter().map(stored).collect();
    (results, histories)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_batch_equals_its_pairs_in_sequence(
        messages in vec((vec("(log|log|few|few|absent):[a-f]", 1..6), proptest::option::of(0..3u8)), 1..5),
        channels in 1usize..5,
        rate in 1usize..10,
    ) {
        let limits = Limits { channels, messages: rate };
        prop_assert_eq!(results_and_histories(&messages, limits, true), results_and_histories(&messages, limits, false));
    }
}

/// More names than a shard proposes at once, in the reverse of their alphabetical order.
#[test]
fn the_first_names_of_a_large_batch_get_the_last_places_of_a_namespace() {
    let names: Vec<String> = (100..700).rev().map(|number| format!("few:{number}")).collect();
    let (results, _) = results_and_histories(&[(names, None)], Limits { channels: 400, messages: 1 }, true);
    let statuses: Vec<_> = results.iter().map(|result| result[1].as_u64().unwrap()).collect();
    assert_eq!(statuses, [[200; 400].as_slice(), &[503; 200]].concat());
}
