//! The verified sender and the event name of messages.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, body};

/// One namespace for each pattern, and `log` with a history. Every user may use all of them.
fn start(settings: &[&str]) -> App {
    let namespace = |name: &str, pattern: &str| json!({"pattern": pattern, "allow": [{"channels": format!("{name}:*"), "may": ["receive", "send"]}]});
    let patterns = ["echo", "pub-sub", "push-pull", "req-repl", "fan-in-out"];
    let mut namespaces: Value = patterns.map(|name| (name.to_owned(), namespace(name, name))).into_iter().collect();
    namespaces["log"] = namespace("log", "pub-sub");
    namespaces["log"]["history"] = json!(true);
    App::start(&namespaces, settings)
}

fn user(app: &App, name: &str) -> String {
    app.jwt(name, &json!({}))
}

/// Opens a stream without chunks.
fn stream(app: &mut App, target: &str, token: &str) -> Conn {
    let conn = app.node.open([192, 0, 2, 1].into(), false);
    app.node.write(conn, format!("GET {target} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n").as_bytes());
    assert!(app.node.text(conn).starts_with("HTTP/1.1 200"), "{}", app.node.text(conn));
    conn
}

/// The `data`, `user` and `name` of message objects. A missing member is omitted.
fn summary<'a>(messages: impl IntoIterator<Item = &'a Value>) -> Value {
    let members = |message: &Value| -> Value {
        ["data", "user", "name"].into_iter().filter_map(|name| Some((name, message.get(name)?.clone()))).collect()
    };
    messages.into_iter().filter(|line| line.get("event").is_none()).map(members).collect()
}

fn lines(app: &App, conn: Conn) -> Value {
    let text = app.node.text(conn);
    let lines = text.split_once("\r\n\r\n").unwrap().1.lines();
    summary(&lines.map(|line| serde_json::from_str(line).unwrap()).collect::<Vec<_>>())
}

fn post(app: &mut App, channel: &str, token: &str, headers: &str, text: &str) -> Value {
    let response = app.request("POST", &format!("/channels/{channel}/messages"), token, headers, text);
    assert_eq!(response.status, 200, "{}", body(&response));
    body(&response)["data"].take()
}

#[test]
fn streams_show_user_and_name_and_websockets_only_the_payload() {
    for channel in ["pub-sub:a", "log:a"] {
        let mut app = start(&[]);
        let (ada, bob) = (user(&app, "ada"), user(&app, "b\"ö"));
        let streams = [0, 1].map(|_| stream(&mut app, &format!("/channels/{channel}/stream"), &ada));
        let mut sockets = [0, 1].map(|_| app.socket(&format!("/channels/{channel}/connect"), &bob));
        post(&mut app, channel, &ada, "WRS-Name: chat\r\nContent-Type: application/x-ndjson\r\n", "1\n2\n");
        app.node.write_text(sockets[0].conn, "3");
        post(&mut app, channel, API_TOKEN, "", "4");
        post(&mut app, channel, API_TOKEN, "wrs-user: eve\r\n", "5");
        post(&mut app, channel, API_TOKEN, "WRS-Name: order:paid\r\n", "6");
        let expected = json!([
            {"data": "1", "user": "ada", "name": "chat"}, {"data": "2", "user": "ada", "name": "chat"},
            {"data": "3", "user": "b\"ö"}, {"data": "4"}, {"data": "5", "user": "eve"}, {"data": "6", "name": "order:paid"},
        ]);
        for conn in streams {
            assert_eq!(lines(&app, conn), expected, "{channel}");
        }
        for socket in &mut sockets {
            assert_eq!(app.texts(socket), ["1", "2", "3", "4", "5", "6"]);
        }
    }
}

#[test]
fn a_history_keeps_both_for_every_kind_of_reader() {
    // The second size makes pages large enough to be cached.
    for size in [1, 9_000] {
        let mut app = start(&[]);
        let (ada, text) = (user(&app, "ada"), "x".repeat(size));
        post(&mut app, "log:a", API_TOKEN, "", "plain");
        let cursor = post(&mut app, "log:a", &ada, "WRS-Name: chat\r\n", &text)["cursor"].as_str().unwrap().to_owned();
        let expected = json!([{"data": "plain"}, {"data": text, "user": "ada", "name": "chat"}]);
        let page = app.manage("GET", "/channels/log:a/messages", "");
        assert_eq!(summary(page.as_array().unwrap()), expected);
        let conn = stream(&mut app, "/channels/log:a/stream?since=all", &ada);
        assert_eq!(lines(&app, conn), expected);
        let mut raw = app.socket("/channels/log:a/connect?since=all", &ada);
        assert_eq!(app.texts(&mut raw), ["plain", &text]);
        let mut multiplexed = app.socket("/connect?channels=log:a&since=all", &ada);
        assert_eq!(summary(&app.frames(&mut multiplexed)), expected);

        let poll = app.send("GET", &format!("/channels/log:a/messages?since={cursor}&wait=5s"), &ada, "", "");
        app.node.write_text(raw.conn, "live");
        let page = body(&app.node.response(poll).unwrap());
        assert_eq!(summary(page["data"].as_array().unwrap()), json!([{"data": "live", "user": "ada"}]));
    }
}

#[test]
fn user_and_name_count_towards_the_size_of_a_history() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1024"]);
    app.manage("PUT", "/channels/log:a", r#"{"history":{"bytes":2048}}"#);
    let headers = format!("WRS-User: {}\r\nWRS-Name: {}\r\n", "u".repeat(255), "n".repeat(64));
    for _ in 0..10 {
        post(&mut app, "log:a", API_TOKEN, &headers, "x");
    }
    let page = app.manage("GET", "/channels/log:a/messages", "");
    assert_eq!(page.as_array().unwrap().len(), 2048 / (255 + 64 + 1));
}

#[test]
fn only_the_named_format_turns_names_into_event_types() {
    let mut app = start(&[]);
    let ada = user(&app, "ada");
    let [named, plain, json] = ["named", "plain", "json"]
        .map(|format| stream(&mut app, &format!("/channels/pub-sub:a/events?format={format}"), &ada));
    post(&mut app, "pub-sub:a", &ada, "WRS-Name: chat\r\n", "a\nb");
    post(&mut app, "pub-sub:a", &ada, "", "c");
    post(&mut app, "pub-sub:a", &ada, "WRS-Name: chat\r\nContent-Type: application/octet-stream\r\n", "d");
    post(&mut app, "pub-sub:a", &ada, "WRS-Name: chat\r\n", "e\r");
    let events = |conn| app.node.text(conn).split_once("\n\n").unwrap().1.to_owned();
    let time = app.node.seconds() * 1000;
    let object =
        |data| format!(r#"{{"cursor":null,"time":{time},"type":"text","data":"{data}","user":"ada","name":"chat"}}"#);
    let unnamed = format!(
        "data: a\ndata: b\n\ndata: c\n\nevent: wrs.binary\ndata: ZA==\n\nevent: wrs.json\ndata: {}\n\n",
        object("e\\r")
    );
    assert_eq!(events(plain), unnamed);
    assert_eq!(events(named), format!("event: chat\n{unnamed}"));
    assert!(events(json).starts_with(&format!("event: wrs.json\ndata: {}\n\n", object("a\\nb"))), "{}", events(json));
    assert!(app.node.text(named).contains("Content-Type: text/event-stream"));

    let chunked = app.send("GET", "/channels/pub-sub:a/events?format=named", &ada, "", "");
    post(&mut app, "pub-sub:a", &ada, "WRS-Name: chat\r\n", "f");
    assert!(app.node.text(chunked).ends_with("00000015\r\nevent: chat\ndata: f\n\n\r\n"), "{}", app.node.text(chunked));
}

#[test]
fn jobs_keep_their_sender_for_every_kind_of_worker() {
    let mut app = start(&[]);
    let ada = user(&app, "ada");
    let streams = [0, 1].map(|_| stream(&mut app, "/channels/push-pull:a/stream", &ada));
    let mut sockets = [0, 1].map(|_| app.socket("/channels/push-pull:a/connect", &ada));
    let poll = app.send("GET", "/channels/push-pull:a/messages?wait=5s", &ada, "", "");
    post(&mut app, "push-pull:a", &ada, "WRS-Name: job\r\nContent-Type: application/x-ndjson\r\n", &"x\n".repeat(9));
    let job = json!({"data": "x", "user": "ada", "name": "job"});
    for conn in streams {
        assert_eq!(lines(&app, conn), json!([job, job]));
    }
    for socket in &mut sockets {
        assert_eq!(app.texts(socket), ["x", "x"]);
    }
    assert_eq!(summary(body(&app.node.response(poll).unwrap())["data"].as_array().unwrap()), json!([job]));
}

#[test]
fn requests_and_replies_keep_their_senders() {
    for channel in ["req-repl:a", "fan-in-out:a"] {
        let mut app = start(&[]);
        let (ada, bob) = (user(&app, "ada"), user(&app, "bob"));
        let mut worker = app.socket(&format!("/connect?channels={channel}"), &bob);
        app.frames(&mut worker);
        let mut respond = |app: &mut App, name: Option<&str>| {
            let [request] = &app.frames(&mut worker)[..] else { panic!("{channel}: not one request") };
            assert_eq!((&request["user"], &request["name"]), (&json!("ada"), &json!(name)), "{channel}");
            let origin = &serde_json::from_str::<Value>(request["data"].as_str().unwrap()).unwrap()["origin"];
            let reply = json!({"type": "reply", "origin": origin}).to_string();
            post(app, channel, &bob, "WRS-Name: done\r\n", &reply);
            reply
        };

        let asked = app.send("POST", &format!("/channels/{channel}/requests"), &ada, "WRS-Name: ask\r\n", "{}");
        let reply = respond(&mut app, Some("ask"));
        assert_eq!(app.node.response(asked).unwrap().body, reply.as_bytes());

        let mut raw = app.socket(&format!("/channels/{channel}/connect?pull=false"), &ada);
        app.node.write_text(raw.conn, r#"{"type":"request"}"#);
        let reply = respond(&mut app, None);
        assert_eq!(app.texts(&mut raw), [reply]);
        app.node.disconnect(raw.conn);

        let mut multiplexed = app.socket(&format!("/connect?channels={channel}"), &ada);
        app.call(&mut multiplexed, &json!({"op": "publish", "channel": channel, "data": {"type": "request"}}));
        let reply = respond(&mut app, None);
        assert_eq!(summary(&app.frames(&mut multiplexed)), json!([{"data": reply, "user": "bob", "name": "done"}]));
    }
}

#[test]
fn an_echo_returns_the_payload_and_on_a_multiplexed_connection_also_the_sender() {
    let mut app = start(&[]);
    let ada = user(&app, "ada");
    let mut raw = app.socket("/channels/echo:a/connect", &ada);
    app.node.write_text(raw.conn, "one");
    assert_eq!(app.texts(&mut raw), ["one"]);
    let mut multiplexed = app.socket("/connect?channels=echo:a", &ada);
    let frames = app.call(&mut multiplexed, &json!({"op": "publish", "channel": "echo:a", "data": "two", "name": "n"}));
    assert_eq!(summary(&frames), json!([{"data": "two", "user": "ada", "name": "n"}]));
    assert_eq!(frames.last().unwrap()["channel"], "echo:a");
}

#[test]
fn only_the_api_token_sets_the_user_and_names_are_checked() {
    let mut app = start(&[]);
    let ada = user(&app, "ada");
    let own = body(&app.request("PUT", "/channels/log:a", API_TOKEN, "", "{}"))["token"].as_str().unwrap().to_owned();
    let long = format!("WRS-User: {}\r\n", "u".repeat(256));
    for (token, headers, status, code) in [
        (&*ada, "WRS-User: bob\r\n", 403, "other-user"),
        (&ada, "WRS-User: ada\r\n", 403, "other-user"),
        (&own, "WRS-User: bob\r\n", 403, "other-user"),
        (API_TOKEN, "WRS-User:\r\n", 400, "malformed"),
        (API_TOKEN, "WRS-User: a\tb\r\n", 400, "malformed"),
        (API_TOKEN, &long, 400, "malformed"),
        (&ada, "WRS-Name: open\r\n", 400, "malformed"),
        (&ada, "WRS-Name: wrs.gap\r\n", 400, "malformed"),
        (&ada, "WRS-Name: a b\r\n", 400, "malformed"),
        (&ada, "WRS-Name: a\r\nWRS-Name: b\r\n", 400, "malformed"),
    ] {
        // The other two channels do not exist, and nobody listens on the first.
        for path in ["log:a/messages", "pub-sub:a/messages", "req-repl:a/requests"] {
            if token != own || path.starts_with("log") {
                let response = app.request("POST", &format!("/channels/{path}"), token, headers, "x");
                assert_eq!((response.status, &body(&response)["code"]), (status, &json!(code)), "{path} {headers}");
            }
        }
    }
    assert_eq!(app.manage("GET", "/channels/log:a/messages", ""), json!([]));
}

#[test]
fn an_idempotency_key_belongs_to_the_user_whatever_the_token() {
    let mut app = start(&[]);
    let (first, bob) = (user(&app, "ada"), user(&app, "bob"));
    let stored = post(&mut app, "log:a", &first, "Idempotency-Key: k\r\n", "1");
    app.wait(Duration::from_secs(1));
    let second = user(&app, "ada");
    assert_ne!(first, second);
    assert_eq!(post(&mut app, "log:a", &second, "Idempotency-Key: k\r\n", "1"), stored);
    let batch = json!({"messages": [{"channels": ["log:a"], "data": "1", "key": "k"}]}).to_string();
    assert_eq!(body(&app.request("POST", "/messages", &second, "", &batch))["data"][0]["cursor"], stored["cursor"]);
    post(&mut app, "log:a", &bob, "Idempotency-Key: k\r\n", "2");
    post(&mut app, "log:a", API_TOKEN, "Idempotency-Key: k\r\n", "3");
    let page = app.manage("GET", "/channels/log:a/messages", "");
    let expected = json!([{"data": "1", "user": "ada"}, {"data": "2", "user": "bob"}, {"data": "3"}]);
    assert_eq!(summary(page.as_array().unwrap()), expected);
}

#[test]
fn the_sender_is_the_current_user_also_on_a_subscription_with_a_scoped_token() {
    let mut app = start(&["WRS_SOCKETCLUSTER=log,log"]);
    app.manage("PUT", "/channels/log:1", "{}");
    let scoped = app.request("POST", "/channels/log:1/tokens", API_TOKEN, "", r#"{"may":["receive","send"]}"#);
    let scoped = body(&scoped)["token"].as_str().unwrap().to_owned();
    let [ada, bob, cy] = ["ada", "bob", "cy"].map(|name| user(&app, name));
    let publish = |data: &str| json!({"event": "#publish", "data": {"channel": "1", "data": data}});

    let mut socket = app.socket("/socketcluster/", &scoped);
    app.call(&mut socket, &json!({"event": "#handshake", "cid": 1, "data": {"authToken": ada}}));
    app.call(&mut socket, &json!({"event": "#subscribe", "cid": 2, "data": {"channel": "1"}}));
    app.call(&mut socket, &publish("logged in"));
    app.manage("POST", "/revocations", r#"{"user":"ada","ban":-1}"#);
    app.call(&mut socket, &publish("banned"));
    app.call(&mut socket, &json!({"event": "#authenticate", "cid": 3, "data": bob}));
    app.call(&mut socket, &publish("another user"));
    app.call(&mut socket, &json!({"event": "#removeAuthToken"}));
    app.call(&mut socket, &publish("logged out"));

    let mut late = app.socket("/connect", "");
    app.call(&mut late, &json!({"op": "subscribe", "channel": "log:1", "token": scoped}));
    app.call(&mut late, &json!({"op": "token", "token": cy}));
    app.call(&mut late, &json!({"op": "publish", "channel": "log:1", "data": "late login"}));

    let messages = app.manage("GET", "/channels/log:1/messages", "");
    let users: Vec<_> = messages.as_array().unwrap().iter().map(|message| message["user"].as_str()).collect();
    assert_eq!(users, [Some("ada"), None, Some("bob"), None, Some("cy")]);
}

#[test]
fn an_anonymous_idempotency_key_does_not_suppress_the_message_of_the_backend() {
    let allow = json!([{"channels": "log:1", "may": "send", "anonymous": true}]);
    let mut app = App::start(&json!({"log": {"pattern": "pub-sub", "history": true, "allow": allow}}), &[]);
    let mut socket = app.socket("/connect", "");
    for data in ["anonymous", "its retry"] {
        post(&mut app, "log:1", "", "Idempotency-Key: a\r\n", data);
        let batch = json!({"messages": [{"channels": ["log:1"], "key": "b", "data": data}]});
        app.request("POST", "/messages", "", "", &batch.to_string());
        app.call(&mut socket, &json!({"op": "publish", "channel": "log:1", "key": "c", "data": data}));
    }
    for key in ["a", "b", "c"] {
        post(&mut app, "log:1", API_TOKEN, &format!("Idempotency-Key: {key}\r\n"), "backend");
    }
    let messages = app.manage("GET", "/channels/log:1/messages", "");
    let texts: Vec<_> = messages.as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap()).collect();
    assert_eq!(texts, [["anonymous"; 3], ["backend"; 3]].concat());
}
