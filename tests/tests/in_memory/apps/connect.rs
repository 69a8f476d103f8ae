//! `GET /connect`.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, Socket, body};
use super::stores::{Store, on_stores};

pub(crate) fn namespaces() -> Value {
    let open = |name: &str| json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
    json!({
        "room": {"pattern": "pub-sub", "history": {"size": 2000, "bytes": "8MiB"}, "maxMessageRate": -1, "allow": open("room")},
        "live": {"pattern": "pub-sub", "allow": open("live")},
        "lobby": {"pattern": "pub-sub", "presence": true, "allow": open("lobby")},
        "jobs": {"pattern": "push-pull", "allow": open("jobs")},
        "rpc": {"pattern": "req-repl", "allow": open("rpc")},
        "fan": {"pattern": "fan-in-out", "allow": open("fan")},
        "echo": {"pattern": "echo", "allow": open("echo")},
        "user": {"pattern": "pub-sub", "allow": [
            {"channels": "user:{sub}", "may": ["receive"]}, {"channels": "user:*", "may": ["send"]}]},
        "news": {"pattern": "pub-sub", "allow": [{"channels": "news:top", "may": ["receive"], "anonymous": true}]},
    })
}

fn start(settings: &[&str]) -> App {
    App::start(&namespaces(), &[&["WRS_PING_INTERVAL=0"], settings].concat())
}

/// Connects a user and takes the `hello`.
pub(crate) fn login(app: &mut App, user: &str) -> Socket {
    let token = app.jwt(user, &json!({}));
    let mut socket = app.socket("/connect", &token);
    assert_eq!(app.frames(&mut socket)[0]["user"], user);
    socket
}

pub(crate) fn subscribe(app: &mut App, socket: &mut Socket, channel: &str, options: Value) -> Vec<Value> {
    let mut operation = json!({"op": "subscribe", "id": channel, "channel": channel});
    operation.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
    app.call(socket, &operation)
}

fn joined(app: &mut App, user: &str, channel: &str, options: Value) -> Socket {
    let mut socket = login(app, user);
    let frames = subscribe(app, &mut socket, channel, options);
    assert_eq!(frames[0]["event"], "open", "{frames:?}");
    socket
}

fn publish(channel: &str, data: Value) -> Value {
    json!({"op": "publish", "id": 1, "channel": channel, "data": data})
}

pub(crate) fn post(app: &mut App, channel: &str, text: &str) -> Value {
    app.manage("POST", &format!("/channels/{channel}/messages"), text)
}

/// The payloads of the messages among these frames.
fn data(frames: &[Value]) -> Vec<&str> {
    frames.iter().filter(|frame| frame.get("event").is_none()).map(|frame| frame["data"].as_str().unwrap()).collect()
}

/// The status and the code of the only frame, which is an error.
fn error(frames: &[Value]) -> (u64, &str) {
    assert!(frames.len() == 1 && frames[0]["event"] == "error", "{frames:?}");
    (frames[0]["status"].as_u64().unwrap(), frames[0]["code"].as_str().unwrap())
}

#[test]
fn a_session_follows_the_documented_exchange() {
    let mut app = start(&[]);
    let (token, expires) = (app.jwt("ada", &json!({})), app.node.seconds() + 3600);
    let mut ada = app.socket("/connect", &token);
    let client = app.node.response(ada.conn).unwrap().field("WRS-Client-Id").unwrap().to_owned();
    assert_eq!(app.frames(&mut ada), [json!({"event": "hello", "client": client, "user": "ada", "expires": expires})]);

    let open = subscribe(&mut app, &mut ada, "room:42", json!({})).remove(0);
    let log = open["cursor"].as_str().unwrap().strip_suffix("-0").unwrap().to_owned();
    assert_eq!(
        open,
        json!({"event": "open", "id": "room:42", "channel": "room:42", "cursor": format!("{log}-0"), "resume": "new", "lost": 0})
    );

    let mut bob = joined(&mut app, "bob", "room:42", json!({"echo": false}));
    let mut operation = publish("room:42", json!({"a": [1]}));
    operation["name"] = json!("chat");
    let cursor = format!("{log}-1");
    assert_eq!(app.call(&mut bob, &operation), [json!({"event": "ok", "id": 1, "cursor": cursor, "clients": 2})]);
    let time = app.node.seconds() * 1000;
    assert_eq!(
        app.frames(&mut ada),
        [
            json!({"channel": "room:42", "cursor": cursor, "time": time, "type": "text", "data": "{\"a\":[1]}", "user": "bob", "name": "chat"})
        ]
    );

    let unsubscribe = json!({"op": "unsubscribe", "id": "u", "channel": "room:42"});
    assert_eq!(app.call(&mut ada, &unsubscribe), [json!({"event": "ok", "id": "u"})]);
    post(&mut app, "room:42", "missed");
    assert_eq!(app.call(&mut ada, &json!({"op": "ping", "id": 5})), [json!({"event": "ok", "id": 5})]);
    assert_eq!(app.call(&mut ada, &json!({"op": "ping"})), [] as [Value; 0]);
    let frames = subscribe(&mut app, &mut ada, "room:42", json!({"since": cursor}));
    assert_eq!((&frames[0]["resume"], data(&frames)), (&json!("exact"), vec!["missed"]));
}

#[test]
fn operations_on_a_channel_keep_their_order_while_it_is_created() {
    let mut app = start(&[]);
    let _other_shard = login(&mut app, "bob");
    let mut ada = login(&mut app, "ada");
    app.node.holds_messages = true;
    for operation in [
        json!({"op": "subscribe", "id": 1, "channel": "live:new"}),
        json!({"op": "publish", "channel": "live:new", "data": "one"}),
        json!({"op": "publish", "channel": "live:new", "data": "two"}),
        json!({"op": "unsubscribe", "id": 2, "channel": "live:new"}),
        json!({"op": "publish", "channel": "live:new", "data": "three"}),
    ] {
        assert_eq!(app.call(&mut ada, &operation), [] as [Value; 0]);
    }
    assert_eq!(app.call(&mut ada, &json!({"op": "ping", "id": 3})).len(), 1, "other operations do not wait");
    app.node.holds_messages = false;
    app.wait(Duration::from_millis(100));
    let frames = app.frames(&mut ada);
    let order: Vec<&Value> = frames.iter().map(|frame| frame.get("event").unwrap_or(&frame["data"])).collect();
    assert_eq!(order, ["open", "one", "two", "ok"]);
}

#[test]
fn reading_pauses_at_256_pending_operations_and_none_is_lost() {
    let mut app = start(&[]);
    let _other_shard = login(&mut app, "bob");
    let mut ada = login(&mut app, "ada");
    app.node.holds_messages = true;
    app.call(&mut ada, &json!({"op": "subscribe", "channel": "room:1"}));
    for n in 1..=300 {
        assert_eq!(app.node.is_paused(ada.conn), n > 256, "{n}");
        app.node.write_text(ada.conn, &json!({"op": "publish", "channel": "room:1", "data": n}).to_string());
    }
    app.node.holds_messages = false;
    app.wait(Duration::from_millis(300));
    let expected: Vec<String> = (1..=300).map(|n| n.to_string()).collect();
    assert_eq!(data(&app.frames(&mut ada)), expected);
    assert!(!app.node.is_paused(ada.conn));
}

#[test]
fn mass_subscriptions_and_disconnects_are_spread_over_iterations() {
    let mut app = start(&[]);
    let channels: Vec<String> = (0..200).map(|n| format!("live:{n}")).collect();
    let target = format!("/connect?channels={}", channels.join(","));
    let mut sockets = [(); 20].map(|()| app.socket(&target, API_TOKEN));
    let opened = sockets.iter_mut().map(|socket| app.texts(socket).len() - 1).sum::<usize>();
    assert!(opened <= 1_000, "{opened} subscriptions were started in one iteration");
    let mut late = login(&mut app, "ada");
    assert_eq!(subscribe(&mut app, &mut late, "room:1", json!({})), [] as [Value; 0]);
    assert_eq!(app.call(&mut late, &json!({"op": "ping", "id": 1})).len(), 1, "other operations do not wait");
    app.wait(Duration::from_secs(1));
    assert_eq!(app.frames(&mut late)[0]["event"], "open");
    let clients = |app: &mut App| app.manage("GET", "/channels/live:7", "")["clients"].as_u64().unwrap();
    assert_eq!(clients(&mut app), 20);
    for socket in &sockets {
        app.node.disconnect(socket.conn);
    }
    assert!(clients(&mut app) > 0);
    app.wait(Duration::from_secs(1));
    assert_eq!(clients(&mut app), 0);
}

#[test]
fn errors_name_the_operation_and_leave_the_connection_open() {
    let mut app = start(&["WRS_MAX_SUBSCRIPTIONS=2", "WRS_MAX_MESSAGE_SIZE=1KiB"]);
    let mut ada = joined(&mut app, "ada", "live:1", json!({}));
    let on = |op: &str, channel: &str| json!({"op": op, "id": 7, "channel": channel, "data": "x"});
    let with = |mut operation: Value, field: &str, value: Value| {
        operation[field] = value;
        operation
    };
    for (operation, expected) in [
        (on("subscribe", "live:1"), (409, "already-subscribed")),
        (on("subscribe", "user:bob"), (403, "may-not-receive")),
        (on("publish", "news:top"), (403, "may-not-send")),
        (on("subscribe", "live:a b"), (400, "bad-name")),
        (on("subscribe", "0000-0000"), (404, "no-channel")),
        (on("dance", "live:1"), (400, "malformed")),
        (with(on("subscribe", "room:1"), "since", json!("yesterday")), (400, "malformed")),
        (with(on("subscribe", "room:1"), "echo", json!("no")), (400, "malformed")),
        (with(on("subscribe", "room:1"), "token", json!(app.jwt("ada", &json!({})))), (400, "malformed")),
        (with(on("publish", "live:1"), "name", json!("wrs.open")), (400, "malformed")),
        (with(on("publish", "live:1"), "type", json!("binary")), (400, "malformed")),
        (with(on("publish", "live:1"), "key", json!("")), (400, "malformed")),
        (with(on("publish", "live:1"), "data", json!("x".repeat(1025))), (413, "too-large")),
        (json!({"op": "publish", "id": 7, "channel": "live:1"}), (400, "malformed")),
        (json!({"op": "token", "id": 7, "token": app.jwt("bob", &json!({}))}), (403, "other-user")),
        (json!({"op": "token", "id": 7, "token": "a.b.c"}), (401, "token-invalid")),
    ] {
        let frames = app.call(&mut ada, &operation);
        assert_eq!((error(&frames), &frames[0]["id"]), (expected, &json!(7)), "{operation}");
        assert_eq!(frames[0].get("channel"), operation.get("channel"), "{operation}");
    }
    for text in ["", "[]", "{", "{\"op\":\"ping\",\"id\":{}}", "{\"op\":\"ping\",\"op\":\"ping\"}"] {
        app.node.write_text(ada.conn, text);
        assert_eq!(error(&app.frames(&mut ada)), (400, "malformed"), "{text}");
    }
    app.node.write(ada.conn, &[0x82, 0x80, 0, 0, 0, 0]);
    assert_eq!(error(&app.frames(&mut ada)), (400, "malformed"));

    subscribe(&mut app, &mut ada, "live:2", json!({}));
    let frames = subscribe(&mut app, &mut ada, "live:3", json!({}));
    assert_eq!((error(&frames), &frames[0]["retryAfter"]), ((429, "too-many-subscriptions"), &json!(1)));

    let escaped = "\"".repeat(1024);
    assert_eq!(data(&app.call(&mut ada, &publish("live:1", json!(escaped)))), [escaped]);
    app.call(&mut ada, &publish("live:1", json!("x".repeat(18 << 10))));
    assert_eq!(app.close_code(&ada), Some(1009));
}

#[test]
fn a_bad_or_missing_token_is_reported_after_the_handshake() {
    let mut app = start(&["WRS_HANDSHAKE_TIMEOUT=2s"]);
    let expired = app.jwt("ada", &json!({"iat": app.node.seconds() - 99, "exp": app.node.seconds() - 60}));
    let mut late = app.socket("/connect", &expired);
    assert_eq!((error(&app.frames(&mut late)), app.close_code(&late)), ((401, "token-expired"), Some(4401)));

    let [mut silent, mut anonymous, mut user] = [(); 3].map(|()| app.socket("/connect", ""));
    assert!(app.frames(&mut silent)[0]["user"].is_null());
    assert_eq!(subscribe(&mut app, &mut anonymous, "news:top", json!({}))[1]["event"], "open");
    assert_eq!(error(&subscribe(&mut app, &mut anonymous, "room:1", json!({}))), (401, "token-missing"));
    let token = json!({"op": "token", "id": 1, "token": app.jwt("ada", &json!({}))});
    assert_eq!(app.call(&mut user, &token)[1], json!({"event": "ok", "id": 1, "user": "ada"}));
    assert_eq!(subscribe(&mut app, &mut user, "user:ada", json!({}))[0]["event"], "open");
    app.wait(Duration::from_secs(3));
    assert_eq!(error(&app.frames(&mut silent)), (401, "token-missing"));
    assert_eq!([&silent, &anonymous, &user].map(|socket| app.close_code(socket)), [Some(4401), None, None]);
}

#[test]
fn a_refresh_extends_the_connection_and_checks_its_subscriptions_again() {
    let mut app = start(&[]);
    let now = app.node.seconds();
    let token = |app: &App, exp: u64, receive: Value| app.jwt("ada", &json!({"exp": exp, "wrs": {"receive": receive}}));
    let first = token(&app, now + 20, json!(["live:*"]));
    let [mut ada, mut idle] = [(); 2].map(|()| app.socket("/connect?channels=live:1,live:2", &first));
    assert_eq!((app.frames(&mut ada).len(), app.frames(&mut idle).len()), (3, 3));
    app.wait(Duration::from_millis(9_900));
    assert_eq!(app.frames(&mut ada), [] as [Value; 0]);
    app.wait(Duration::from_millis(200));
    assert_eq!(app.frames(&mut ada), [json!({"event": "expiring", "expires": now + 20})]);

    let refresh = json!({"op": "token", "id": 1, "token": token(&app, now + 200, json!(["live:1"]))});
    assert_eq!(
        app.call(&mut ada, &refresh),
        [json!({"event": "unsubscribed", "channel": "live:2", "code": 4403}), json!({"event": "ok", "id": 1})]
    );
    app.wait(Duration::from_secs(20));
    assert_eq!((app.close_code(&ada), app.close_code(&idle)), (None, Some(4401)));
    for channel in ["live:1", "live:2"] {
        post(&mut app, channel, channel);
    }
    assert_eq!(data(&app.frames(&mut ada)), ["live:1"]);
    app.node.advance(Duration::from_secs(110));
    assert_eq!(app.frames(&mut ada), [json!({"event": "expiring", "expires": now + 200})], "60 s before");
}

#[test]
fn a_wrong_channel_token_does_not_protect_a_subscription_from_a_refresh() {
    let mut app = start(&[]);
    let mut ada = joined(&mut app, "ada", "live:1", json!({"token": "wrong"}));
    let token = app.jwt("ada", &json!({"wrs": {"receive": []}}));
    assert_eq!(app.call(&mut ada, &json!({"op": "token", "token": token}))[0]["code"], 4403);
}

#[test]
fn a_subscription_that_is_pending_during_a_refresh_needs_the_new_rights() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/live:1", "{}");
    let mut ada = login(&mut app, "ada");
    app.node.holds_messages = true;
    subscribe(&mut app, &mut ada, "live:1", json!({}));
    let token = app.jwt("ada", &json!({"wrs": {"receive": []}}));
    assert_eq!(app.call(&mut ada, &json!({"op": "token", "token": token})), [] as [Value; 0]);
    app.node.holds_messages = false;
    app.wait(Duration::from_millis(100));
    assert_eq!(error(&app.frames(&mut ada)), (403, "may-not-receive"));
}

#[test]
fn deletion_and_revocation_end_only_their_subscription() {
    let mut app = start(&[]);
    let created = body(&app.request("POST", "/channels", API_TOKEN, "", r#"{"pattern":"pub-sub"}"#));
    let (id, own) = (created["data"]["id"].as_str().unwrap(), created["token"].as_str().unwrap());
    let scoped = body(&app.request(
        "POST",
        &format!("/channels/{id}/tokens?token={own}"),
        "",
        "",
        r#"{"may":["receive","send"]}"#,
    ));
    let mut ada = joined(&mut app, "ada", "live:stays", json!({}));
    subscribe(&mut app, &mut ada, "live:goes", json!({}));
    assert_eq!(error(&subscribe(&mut app, &mut ada, id, json!({}))).0, 401, "a JWT is for named channels only");
    assert_eq!(subscribe(&mut app, &mut ada, id, json!({"token": scoped["token"]}))[0]["channel"], id);
    let frames = app.call(&mut ada, &publish(id, json!("by its token")));
    assert_eq!((data(&frames), frames[0].get("user")), (vec!["by its token"], None));

    app.manage("DELETE", &format!("/channels/{id}/tokens/{}?token={own}", scoped["data"]["id"].as_str().unwrap()), "");
    app.manage("DELETE", "/channels/live:goes", "");
    let ended = |channel: &str, code: u16| json!({"event": "unsubscribed", "channel": channel, "code": code});
    assert_eq!(app.frames(&mut ada), [ended(id, 4401), ended("live:goes", 4404)]);
    assert_eq!(error(&app.call(&mut ada, &publish(id, json!("revoked")))).0, 401);
    post(&mut app, "live:stays", "still here");
    assert_eq!(data(&app.frames(&mut ada)), ["still here"]);
}

#[test]
fn the_connection_is_one_client_of_the_node_and_of_each_channel() {
    let mut app = start(&["WRS_MAX_CLIENTS=2"]);
    app.manage("PUT", "/channels/live:small", r#"{"clientLimit":1}"#);
    let [mut ada, mut bob] = ["ada", "bob"].map(|user| joined(&mut app, user, "live:1", json!({})));
    assert_eq!(subscribe(&mut app, &mut ada, "live:small", json!({}))[0]["event"], "open");
    assert_eq!(error(&subscribe(&mut app, &mut bob, "live:small", json!({}))).0, 429);
    let third = app.socket("/connect", API_TOKEN);
    assert_eq!(app.node.response(third.conn).unwrap().status, 503);
    assert_eq!((app.metric("wrs_clients"), &post(&mut app, "live:1", "x")["clients"]), (2, &json!(2)));

    app.node.disconnect(ada.conn);
    app.frames(&mut bob);
    assert_eq!(subscribe(&mut app, &mut bob, "live:small", json!({}))[0]["event"], "open");
    assert_eq!((app.metric("wrs_clients"), &post(&mut app, "live:1", "x")["clients"]), (1, &json!(1)));
    login(&mut app, "eve");
}

#[test]
fn every_pattern_works() {
    let mut app = start(&[]);
    let mut ada = joined(&mut app, "ada", "echo:1", json!({}));
    assert_eq!(data(&app.call(&mut ada, &publish("echo:1", json!("back")))), ["back"]);

    let mut workers = ["w1", "w2"].map(|user| joined(&mut app, user, "jobs:1", json!({})));
    for job in ["a", "b", "c", "d"] {
        assert_eq!(app.call(&mut ada, &publish("jobs:1", json!(job)))[0]["event"], "ok");
    }
    assert_eq!(workers.each_mut().map(|worker| data(&app.frames(worker)).concat()), ["ac", "bd"]);

    for channel in ["rpc:1", "fan:1"] {
        // A client that may only send subscribes to get its replies.
        let token = app.jwt("asker", &json!({"wrs": {"send": [channel]}}));
        let mut asker = app.socket(&format!("/connect?channels={channel}"), &token);
        assert_eq!(app.frames(&mut asker)[1]["event"], "open");
        let request = publish(channel, json!({"type": "request", "data": "2+2"}));
        assert_eq!(error(&app.call(&mut asker, &request)), (503, "no-recipient"));
        assert_eq!(error(&app.call(&mut asker, &publish(channel, json!("no envelope")))), (400, "malformed"));

        let mut worker = joined(&mut app, "worker", channel, json!({}));
        assert_eq!(app.call(&mut asker, &request)[0]["event"], "ok");
        let received = app.frames(&mut worker).remove(0);
        let origin = serde_json::from_str::<Value>(received["data"].as_str().unwrap()).unwrap()["origin"].take();
        assert_eq!(received["user"], "asker");
        assert_eq!(
            app.call(&mut worker, &publish(channel, json!({"type": "reply", "origin": origin, "data": 4})))[0]["event"],
            "ok"
        );
        let reply = app.frames(&mut asker).remove(0);
        assert!(reply["channel"] == channel && reply["data"].as_str().unwrap().contains("\"data\":4"), "{reply}");
    }
}

#[test]
fn a_key_makes_a_retry_safe_and_binary_data_survives() {
    let mut app = start(&[]);
    let mut ada = joined(&mut app, "ada", "room:1", json!({}));
    let operation =
        json!({"op": "publish", "id": 1, "channel": "room:1", "type": "binary", "data": "AP8=", "key": "k"});
    let first = app.call(&mut ada, &operation);
    let (message, receipt): (Vec<&Value>, Vec<&Value>) = first.iter().partition(|frame| frame.get("event").is_none());
    assert_eq!((&message[0]["type"], &message[0]["data"]), (&json!("binary"), &json!("AP8=")));
    let mut again = login(&mut app, "ada");
    assert_eq!(app.call(&mut again, &operation)[0]["cursor"], receipt[0]["cursor"]);
    assert_eq!(app.frames(&mut ada), [] as [Value; 0]);
    let mut bob = login(&mut app, "bob");
    assert_ne!(app.call(&mut bob, &operation)[0]["cursor"], receipt[0]["cursor"], "each user has their own keys");
}

#[test]
fn a_receipt_has_the_cursor_of_its_own_message() {
    let mut app = start(&[]);
    // One of the two is not on the primary's shard.
    for mut ada in [(); 2].map(|()| joined(&mut app, "ada", "room:1", json!({"echo": false}))) {
        app.node.holds_messages = true;
        app.node.write_text(ada.conn, &json!({"op": "publish", "channel": "room:1", "data": "first"}).to_string());
        app.node.write_text(ada.conn, &publish("room:1", json!("second")).to_string());
        app.node.holds_messages = false;
        app.wait(Duration::from_millis(100));
        let last = app.manage("GET", "/channels/room:1/messages?since=-1", "").as_array().unwrap()[0].clone();
        assert_eq!(
            (&app.frames(&mut ada).pop().unwrap()["cursor"], &last["data"]),
            (&last["cursor"], &json!("second"))
        );
    }
}

#[test]
fn publishing_to_an_offline_user_creates_no_channel() {
    let mut app = start(&[]);
    let mut ada = login(&mut app, "ada");
    let frames = app.call(&mut ada, &publish("user:bob", json!("hi")));
    assert_eq!(frames, [json!({"event": "ok", "id": 1, "cursor": null, "clients": 0})]);
    assert_eq!(app.request("GET", "/channels/user:bob", API_TOKEN, "", "").status, 404);
}

#[test]
fn replay_takes_turns_and_does_not_count_as_slow() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=16KiB", "WRS_SEND_BUFFER=32KiB"]);
    let rooms = ["room:a", "room:b", "room:c", "room:d"];
    let payload = |n: usize| format!("{n:04}{}", "x".repeat(8_000));
    for room in rooms {
        for n in 0..120 {
            post(&mut app, room, &payload(n));
        }
    }
    let mut ada = joined(&mut app, "ada", "live:1", json!({}));
    app.node.stall(ada.conn);
    for room in rooms {
        app.node.write_text(ada.conn, &json!({"op": "subscribe", "channel": room, "since": "all"}).to_string());
    }
    post(&mut app, "live:1", "live");
    let mut frames = app.frames(&mut ada);
    assert_eq!((app.close_code(&ada), data(&frames).len()), (None, 4 * 16 + 1), "only first pages were sent");
    app.node.resume_reading(ada.conn);
    frames.extend(app.frames(&mut ada));
    let expected: Vec<String> = (0..120).map(payload).collect();
    for room in rooms {
        let own: Vec<Value> = frames.iter().filter(|frame| frame["channel"] == room).cloned().collect();
        assert!(data(&own) == expected, "{room}");
    }
    let position =
        |room: &str, n| frames.iter().position(|frame| frame["channel"] == room && frame["data"] == payload(n));
    let (last_to_begin, first_to_end) = (rooms.map(|room| position(room, 16)), rooms.map(|room| position(room, 119)));
    assert!(last_to_begin.iter().max() < first_to_end.iter().min());
}

/// Replays histories that have 16 short messages and then those of these sizes, to a client that reads in rounds. Returns how many
/// channels each round has messages of, after their first pages.
fn replay_in_rounds(channels: usize, later_sizes: &[usize]) -> Vec<usize> {
    /// Two pages may be requested while 64 KiB are unsent.
    const ROUND_BYTES_MAX: usize = (64 + 2 * 256) << 10;
    let mut app = start(&[]);
    let rooms: Vec<_> = (0..channels).map(|number| format!("room:{number}")).collect();
    let sizes = [&[4; 16], later_sizes].concat();
    let expected: Vec<_> =
        sizes.iter().enumerate().map(|(n, size)| format!("{n:04}{}", "x".repeat(size - 4))).collect();
    for text in &expected {
        app.manage("POST", "/messages", &json!({"messages": [{"channels": rooms, "data": text}]}).to_string());
    }
    let mut ada = joined(&mut app, "ada", "live:1", json!({}));
    app.node.stall(ada.conn);
    post(&mut app, "live:1", &"x".repeat(64 << 10));
    for room in &rooms {
        app.node.write_text(ada.conn, &json!({"op": "subscribe", "channel": room, "since": "all"}).to_string());
    }
    app.wait(Duration::from_secs(1));
    let (mut frames, mut rounds) = (app.frames(&mut ada), Vec::new());
    while data(&frames).len() <= channels * expected.len() {
        // The client reads what was sent so far, which the server learns with its next write.
        app.node.stall(ada.conn);
        app.node.write_text(ada.conn, r#"{"op":"ping","id":1}"#);
        app.wait(Duration::from_secs(1));
        let round = app.frames(&mut ada);
        let bytes = data(&round).concat().len();
        assert!((1..=ROUND_BYTES_MAX).contains(&bytes), "{bytes} bytes after {rounds:?}");
        rounds.push(rooms.iter().filter(|room| round.iter().any(|frame| frame["channel"] == **room)).count());
        frames.extend(round);
    }
    for room in rooms {
        let own: Vec<Value> = frames.iter().filter(|frame| frame["channel"] == room).cloned().collect();
        assert!(data(&own) == expected, "{room}");
    }
    rounds
}

#[test]
fn short_histories_share_two_pages_even_if_their_later_messages_are_larger() {
    on_stores(
        &[Store::Memory, Store::Disk, Store::Redis],
        &[
            || assert!(replay_in_rounds(40, &[16_000])[0] >= 32),
            || assert!(replay_in_rounds(9, &[15_000, 90_000])[0] > 2),
            || assert_eq!(replay_in_rounds(9, &[90_000]).iter().max(), Some(&2)),
        ],
    );
}

#[test]
fn a_slow_reader_catches_up_from_histories_or_is_closed() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=32KiB", "WRS_SEND_BUFFER=96KiB"]);
    app.manage("PUT", "/channels/room:short", r#"{"history":{"size":2}}"#);
    let [mut ada, mut bob] = ["ada", "bob"].map(|user| joined(&mut app, user, "room:1", json!({})));
    subscribe(&mut app, &mut ada, "room:short", json!({}));
    subscribe(&mut app, &mut bob, "live:1", json!({}));
    for socket in [&ada, &bob] {
        app.node.stall(socket.conn);
    }
    for _ in 0..10 {
        post(&mut app, "room:1", &"x".repeat(30_000));
    }
    for n in 0..5 {
        post(&mut app, "room:short", &n.to_string());
    }
    assert_eq!((app.close_code(&ada), app.close_code(&bob)), (None, Some(1013)));
    assert_eq!(app.frames(&mut ada).len(), 4);
    app.node.resume_reading(ada.conn);
    let (long, short): (Vec<Value>, Vec<Value>) =
        app.frames(&mut ada).into_iter().partition(|frame| frame["channel"] == "room:1");
    assert_eq!(
        (long.len(), &short[0]["event"], &short[0]["lost"], data(&short)),
        (6, &json!("gap"), &json!(3), vec!["3", "4"])
    );
}

#[test]
fn a_client_that_reads_no_responses_is_not_read() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1KiB", "WRS_SEND_BUFFER=4KiB"]);
    let mut ada = login(&mut app, "ada");
    app.node.stall(ada.conn);
    for id in 0..300 {
        app.node.write_text(ada.conn, &json!({"op": "ping", "id": id}).to_string());
    }
    let responses = app.frames(&mut ada).len();
    assert!(app.node.is_paused(ada.conn) && responses < 200, "{responses}");
    app.node.resume_reading(ada.conn);
    app.wait(Duration::from_millis(100));
    assert_eq!(responses + app.frames(&mut ada).len(), 300);
}

#[test]
fn presence_follows_open() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["lobby:1"], "info": {"name": "Ada\u{2028}"}}}));
    let mut ada = app.socket("/connect?channels=lobby:1", &token);
    app.wait(Duration::from_millis(500));
    let users = json!([{"user": "ada", "info": {"name": "Ada\u{2028}"}}]);
    assert_eq!(
        app.frames(&mut ada)[2..],
        [json!({"event": "presence", "channel": "lobby:1", "users": users, "more": false})]
    );
    let mut bob = joined(&mut app, "bob", "lobby:1", json!({}));
    app.wait(Duration::from_millis(500));
    assert_eq!(app.frames(&mut ada), [json!({"event": "join", "channel": "lobby:1", "user": "bob", "info": null})]);
    app.call(&mut bob, &json!({"op": "unsubscribe", "channel": "lobby:1"}));
    app.wait(Duration::from_secs(4));
    assert_eq!(app.frames(&mut ada), [json!({"event": "leave", "channel": "lobby:1", "user": "bob"})]);
    assert_eq!(app.frames(&mut bob), [] as [Value; 0]);
}

#[test]
fn access_rules_see_each_operation_as_its_single_channel_request() {
    let mut app =
        start(&["WRS_AUTH_RESOURCES=manage,GET:/channels/live:secret/connect,POST:/channels/live:quiet/messages"]);
    let id = app.manage("PUT", "/channels/live:secret", "{}")["id"].as_str().unwrap().to_owned();
    let mut ada = joined(&mut app, "ada", "live:quiet", json!({}));
    for channel in ["live:secret", &id] {
        assert_eq!(error(&subscribe(&mut app, &mut ada, channel, json!({}))).0, 401, "{channel}");
    }
    assert_eq!(error(&app.call(&mut ada, &publish("live:quiet", json!("x")))).0, 401);
    let mut backend = app.socket("/connect?channels=live:secret", API_TOKEN);
    assert_eq!(app.frames(&mut backend)[1]["event"], "open");
}

#[test]
fn heartbeats_are_visible_on_request() {
    let mut app = start(&["WRS_PING_INTERVAL=1s"]);
    let [mut plain, mut beating] = ["/connect", "/connect?beat=true"].map(|target| app.socket(target, API_TOKEN));
    app.wait(Duration::from_millis(1_100));
    assert_eq!((app.frames(&mut plain).len(), &app.frames(&mut beating)[1..]), (1, &[json!({"event": "beat"})][..]));
}

#[test]
fn hello_announces_the_interval_of_visible_heartbeats() {
    for (interval, target, expected) in [
        ("1500ms", "/connect?beat=true", Some(json!(1_500))),
        ("1500ms", "/connect", None),
        ("0", "/connect?beat=true", None),
    ] {
        let mut app = start(&[&format!("WRS_PING_INTERVAL={interval}")]);
        let mut socket = app.socket(target, API_TOKEN);
        assert_eq!(app.frames(&mut socket)[0].get("heartbeat"), expected.as_ref(), "{interval} {target}");
    }
}
