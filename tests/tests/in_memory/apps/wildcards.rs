//! Wildcard subscriptions on one node. `guards` has the rights on every transport, and the simulator has clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_tests::backend::{AUTHORIZE_SECRET, Memberships};

use super::app::{API_TOKEN, App, Socket, body};
use super::authorize::{Rig, URL};
use super::events::received;
use super::stores::{Store, on_stores};

const MOMENT: Duration = Duration::from_millis(1);

fn namespaces() -> Value {
    let device = json!([
        {"channels": ["device:{org}:*", "device:{org}:*:*"], "may": ["receive", "send"]},
        {"channels": "device:public:*", "may": "receive", "anonymous": true},
    ]);
    json!({
        "device": {"pattern": "pub-sub", "history": {"size": 2}, "closable": true, "wildcards": true, "allow": device},
        "few": {"pattern": "pub-sub", "history": {"ttl": "5s"}, "timeout": "20s", "wildcards": true, "maxSnapshot": 3},
        "live": {"pattern": "pub-sub", "wildcards": true, "sendBuffer": 4096},
        "skip": {"pattern": "pub-sub", "wildcards": true, "sendBuffer": 4096, "slow": "skip"},
        "room": {"pattern": "pub-sub"},
    })
}

fn start(settings: &[&str]) -> App {
    App::start(&namespaces(), &[&["WRS_PING_INTERVAL=1h", "WRS_MAX_CREATE_RATE=0"], settings].concat())
}

/// Runs so many iterations of the event loops.
fn run(app: &mut App, iterations: usize) {
    for _ in 0..iterations {
        app.node.advance(MOMENT);
    }
}

fn post(app: &mut App, name: &str, text: &str) -> Value {
    app.manage("POST", &format!("/channels/{name}/messages"), text)
}

/// The event, channel, code and data of each new frame.
fn lines(app: &mut App, socket: &mut Socket) -> Vec<String> {
    run(app, 40);
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = |frame: &Value| -> Vec<_> {
        ["event", "channel", "code", "data", "truncated"].iter().filter_map(|name| frame.get(name)).map(text).collect()
    };
    app.frames(socket).iter().map(|frame| fields(frame).join(" ")).filter(|line| line != "hello").collect()
}

fn call(app: &mut App, socket: &mut Socket, operation: &Value) -> Vec<String> {
    app.node.write_text(socket.conn, &operation.to_string());
    lines(app, socket)
}

fn subscribed(app: &mut App, pattern: &str) -> Socket {
    let mut socket = app.socket(&format!("/connect?channels={pattern}"), API_TOKEN);
    assert_eq!(lines(app, &mut socket), [format!("open {pattern}")]);
    socket
}

/// The lines between `open` and `synced` in the order of their names, and then `synced`.
fn snapshot(app: &mut App, pattern: &str, token: &str) -> (Socket, Vec<String>) {
    let mut socket = app.socket(&format!("/connect?channels={pattern}&since=-1"), token);
    let mut lines = lines(app, &mut socket);
    assert_eq!(lines.remove(0), format!("open {pattern}"));
    let values = lines.len() - 1;
    lines[..values].sort();
    (socket, lines)
}

#[test]
fn a_snapshot_is_followed_by_messages_and_removals() {
    let mut app = start(&[]);
    post(&mut app, "device:acme:7", "old");
    let cursor = post(&mut app, "device:acme:7", "21.5")["cursor"].take();
    post(&mut app, "device:other:7", "hidden");
    app.manage("PUT", "/channels/device:acme:empty", "");
    let mut socket = app.socket("/connect", &app.jwt("ada", &json!({"org": "acme"})));
    app.call(&mut socket, &json!({"op": "subscribe", "id": 1, "channel": "device:acme:*", "since": -1}));
    run(&mut app, 20);
    let mut frames = app.frames(&mut socket);
    assert!(frames[1].as_object_mut().unwrap().remove("time").unwrap().is_u64());
    let expected = json!([
        {"event": "open", "id": 1, "channel": "device:acme:*", "cursor": null, "resume": "new", "lost": 0},
        {"channel": "device:acme:7", "match": "device:acme:*", "cursor": cursor, "type": "text", "data": "21.5"},
        {"event": "synced", "channel": "device:acme:*", "truncated": false},
    ]);
    assert_eq!(json!(frames), expected);

    assert_eq!(post(&mut app, "device:acme:8:door", "open")["clients"], 0);
    post(&mut app, "device:other:7", "hidden");
    assert_eq!(lines(&mut app, &mut socket), ["device:acme:8:door open"]);
    app.manage("DELETE", "/channels/device:acme:7", "");
    assert_eq!(
        app.frames(&mut socket),
        [json!({"event": "removed", "channel": "device:acme:7", "match": "device:acme:*"})]
    );
    assert_eq!(app.metric("wrs_wildcard_subscriptions"), 1);
    app.manage("DELETE", "/reset", "");
    let removed: BTreeSet<_> = lines(&mut app, &mut socket).into_iter().collect();
    assert_eq!(removed, ["removed device:acme:8:door", "removed device:acme:empty"].map(String::from).into());

    assert_eq!(call(&mut app, &mut socket, &json!({"op": "unsubscribe", "id": 2, "channel": "device:acme:*"})), ["ok"]);
    post(&mut app, "device:acme:7", "late");
    assert_eq!((lines(&mut app, &mut socket).len(), app.metric("wrs_wildcard_subscriptions")), (0, 0));
}

/// Runs `act` and then iterations until the subscribers get nothing more. Returns the most bytes that one iteration has sent, and the
/// number of writes and of distinct buffers.
fn measure_output(app: &mut App, act: impl FnOnce(&mut App)) -> (usize, usize, usize) {
    let (mut bytes_max, mut all) = (0, Vec::new());
    app.node.advance(MOMENT);
    app.node.sent = Some(Vec::new());
    act(app);
    for _ in 0..200 {
        let sent = app.node.sent.replace(Vec::new()).unwrap();
        bytes_max = bytes_max.max(sent.iter().map(|bytes| bytes.len()).sum());
        all.extend(sent);
        app.node.advance(MOMENT);
    }
    app.node.sent = None;
    (bytes_max, all.len(), all.iter().map(|bytes| bytes.as_ptr()).collect::<BTreeSet<_>>().len())
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_burst_a_reset_and_an_expiry_reach_many_subscribers_in_bounded_steps() {
    const CHANNELS: usize = 1_000;
    const SUBSCRIBERS: usize = 300;
    let names: Vec<_> = (0..CHANNELS).map(|number| format!("few:{}:{number}", "x".repeat(60))).collect();
    let burst = json!({"messages": [{"channels": names, "data": "1"}]}).to_string();
    let mut app = start(&[]);
    let mut sockets: Vec<_> = (0..SUBSCRIBERS).map(|_| app.socket("/connect?channels=few:*", API_TOKEN)).collect();
    let mut last = sockets.pop().unwrap();
    let ends: [&dyn Fn(&mut App); 2] =
        [&|app| _ = app.send("DELETE", "/reset", API_TOKEN, "", ""), &|app| app.node.advance(Duration::from_secs(21))];
    for end in ends {
        for name in &names {
            app.manage("PUT", &format!("/channels/{name}"), "");
        }
        let publish = |app: &mut App| _ = app.send("POST", "/messages", API_TOKEN, "", &burst);
        for (act, expected) in [(&publish as &dyn Fn(&mut App), "few:"), (end, "removed few:")] {
            lines(&mut app, &mut last);
            let (bytes_max, writes, buffers) = measure_output(&mut app, act);
            // Each of the two shards may write about 8 MiB. All at once would be over 35 MB, in one write per delivery.
            assert!(bytes_max < 17 << 20 && writes < CHANNELS * SUBSCRIBERS / 4, "{bytes_max} bytes, {writes} writes");
            assert!(buffers < CHANNELS, "{buffers} buffers");
            let received: BTreeSet<_> = lines(&mut app, &mut last).into_iter().collect();
            assert!(received.len() == CHANNELS && received.iter().all(|line| line.starts_with(expected)));
            for socket in &sockets {
                app.node.take_received(socket.conn);
            }
        }
    }
}

/// Uses up the allowance of both shards for the current iteration, with subscribers of `live:big:*`.
fn fill_iteration(app: &mut App) {
    for _ in 0..20 {
        subscribed(app, "live:big:*");
    }
    post(app, "live:big:1", &"x".repeat(900 << 10));
}

#[test]
fn a_backlog_keeps_the_order_and_leaves_out_a_publishers_own_messages() {
    let mut app = start(&[]);
    let [mut publisher, mut other] = [(); 2].map(|()| app.socket("/connect", API_TOKEN));
    call(&mut app, &mut publisher, &json!({"op": "subscribe", "channel": "device:*", "echo": false}));
    call(&mut app, &mut other, &json!({"op": "subscribe", "channel": "device:*"}));
    app.manage("PUT", "/channels/device:a", "");
    fill_iteration(&mut app);
    post(&mut app, "device:a", "first");
    app.node.write_text(publisher.conn, &json!({"op": "publish", "channel": "device:a", "data": "own"}).to_string());
    app.manage("DELETE", "/channels/device:a", "");
    post(&mut app, "device:a", "again");
    assert_eq!(app.frames(&mut other), [Value::Null; 0], "the deliveries wait");
    assert_eq!(lines(&mut app, &mut other), ["device:a first", "device:a own", "removed device:a", "device:a again"]);
    assert_eq!(lines(&mut app, &mut publisher), ["device:a first", "removed device:a", "device:a again"]);
}

#[test]
fn a_long_backlog_pauses_publishers_and_one_that_overflows_becomes_a_gap() {
    let mut app = start(&[]);
    let (mut socket, publisher) = (subscribed(&mut app, "live:small:*"), app.socket("/connect", API_TOKEN));
    let text = "x".repeat(500 << 10);
    let publish = json!({"op": "publish", "channel": "live:small:1", "data": text}).to_string();
    fill_iteration(&mut app);
    let sent = (1..40).find(|_| {
        app.node.write_text(publisher.conn, &publish);
        app.node.is_paused(publisher.conn)
    });
    assert_eq!((Some(lines(&mut app, &mut socket).len()), app.node.is_paused(publisher.conn)), (sent, false));

    // Each of these is only paused after its message.
    fill_iteration(&mut app);
    for _ in 0..40 {
        app.send("POST", "/channels/live:small:1/messages", API_TOKEN, "", &text);
    }
    let mut received = lines(&mut app, &mut socket);
    assert_eq!(received.pop().unwrap(), "gap live:small:*");
    assert_eq!(received.len() + app.metric("wrs_wildcard_messages_dropped_total"), 40);
    post(&mut app, "live:small:1", "later");
    assert_eq!(lines(&mut app, &mut socket), ["live:small:1 later"]);
}

#[test]
fn a_closed_stream_keeps_its_last_message() {
    let mut app = start(&[]);
    post(&mut app, "device:a:1", "first");
    let mut live = subscribed(&mut app, "device:*");
    app.manage("POST", "/channels/device:a:1/close", "");
    app.manage("POST", "/channels/device:a:2/close", "last");
    assert_eq!(lines(&mut app, &mut live), ["device:a:2 last"]);
    assert_eq!(
        snapshot(&mut app, "device:*", API_TOKEN).1,
        ["device:a:1 first", "device:a:2 last", "synced device:* false"]
    );
}

#[test]
fn a_snapshot_is_truncated_and_leaves_out_what_has_expired() {
    let mut app = start(&[]);
    for name in ["few:a:1", "few:a:2:x", "few:a:3:x", "few:b:1"] {
        post(&mut app, name, "v");
    }
    assert_eq!(snapshot(&mut app, "few:*:1", API_TOKEN).1, ["few:a:1 v", "synced few:*:1 true"]);
    let (mut socket, values) = snapshot(&mut app, "few:a:*:x", API_TOKEN);
    assert_eq!(values, ["few:a:2:x v", "few:a:3:x v", "synced few:a:*:x false"]);
    app.wait(Duration::from_secs(7));
    assert_eq!(lines(&mut app, &mut socket), [""; 0]);
    assert_eq!(snapshot(&mut app, "few:a:*", API_TOKEN).1, ["synced few:a:* false"]);
    // Neither wildcards nor snapshots keep a channel alive.
    app.wait(Duration::from_secs(15));
    assert_eq!(lines(&mut app, &mut socket).iter().filter(|line| line.starts_with("removed")).count(), 2);
}

#[test]
fn echo_applies_to_the_connections_own_messages() {
    let mut app = start(&[]);
    post(&mut app, "device:a:1", "first");
    app.manage("PUT", "/channels/live:exists", "");
    let mut sockets = [true, false, false].map(|echo| {
        let mut socket = app.socket(&format!("/connect?channels=device:*,live:*&echo={echo}"), API_TOKEN);
        assert_eq!(lines(&mut app, &mut socket).len(), 2);
        socket
    });
    for (name, publisher) in
        ["device:a:1", "live:exists", "live:absent"].into_iter().flat_map(|name| [0, 1, 2].map(|at| (name, at)))
    {
        app.node
            .write_text(sockets[publisher].conn, &json!({"op": "publish", "channel": name, "data": "x"}).to_string());
        let counts = sockets.each_mut().map(|socket| lines(&mut app, socket).len());
        assert_eq!(counts, [1, usize::from(publisher != 1), usize::from(publisher != 2)], "{name}");
    }
}

#[test]
fn durable_channels_behave_the_same() {
    on_stores(
        &[Store::Disk],
        &[
            a_snapshot_is_followed_by_messages_and_removals,
            a_closed_stream_keeps_its_last_message,
            echo_applies_to_the_connections_own_messages,
            a_slow_mirror_gets_a_gap_and_another_snapshot,
        ],
    );
}

#[test]
fn shared_channels_behave_the_same() {
    on_stores(
        &[Store::Redis],
        &[
            a_closed_stream_keeps_its_last_message,
            echo_applies_to_the_connections_own_messages,
            an_event_stream_resumes_with_a_snapshot,
            a_refresh_checks_the_right_again,
            a_slow_mirror_gets_a_gap_and_another_snapshot,
        ],
    );
}

#[test]
fn the_first_durable_channel_causes_a_gap() {
    let mut app = start(&["WRS_DATA_DIR=data"]);
    let (mut socket, _) = snapshot(&mut app, "device:*", API_TOKEN);
    let mut other = subscribed(&mut app, "live:*");
    app.manage("PUT", "/channels/device:a:1", r#"{"durable": true}"#);
    post(&mut app, "device:a:1", "first");
    let events = lines(&mut app, &mut socket);
    assert!(
        events.ends_with(&["gap device:*", "device:a:1 first", "synced device:* false"].map(String::from)),
        "{events:?}"
    );
    post(&mut app, "device:a:1", "second");
    assert_eq!([&mut socket, &mut other].map(|socket| lines(&mut app, socket).join(",")), ["device:a:1 second", ""]);
}

#[test]
fn messages_to_absent_channels_arrive_once_per_subscription_and_create_nothing() {
    let mut app = start(&[]);
    let mut socket = subscribed(&mut app, "live:*");
    assert_eq!(call(&mut app, &mut socket, &json!({"op": "subscribe", "channel": "live:*:b"})), ["open live:*:b"]);
    for name in ["live:a:b", "live:b:b", "live:c:b", "live:d:b"] {
        assert_eq!(post(&mut app, name, "x"), json!({"cursor": null, "clients": 0}));
        app.manage("POST", "/messages", &json!({"messages": [{"channels": [name], "data": "y"}]}).to_string());
        let frames = app.frames(&mut socket);
        let matches: BTreeSet<_> = frames.iter().map(|frame| format!("{} {}", frame["match"], frame["data"])).collect();
        assert!(
            matches.len() == 4 && frames.len() == 4 && frames.iter().all(|frame| frame["channel"] == name),
            "{frames:?}"
        );
    }
    assert_eq!(app.manage("GET", "/channels", ""), json!([]));
    // Other patterns and channels without a history cause nothing.
    app.manage("PUT", "/channels/live:jobs", r#"{"pattern": "push-pull"}"#);
    app.manage("PUT", "/channels/live:plain", "");
    let mut worker = app.socket("/channels/live:jobs/connect", API_TOKEN);
    post(&mut app, "live:jobs", "job");
    app.manage("DELETE", "/channels/live:plain", "");
    assert_eq!((app.texts(&mut worker).len(), lines(&mut app, &mut socket).len()), (1, 0));
}

#[test]
fn refusals_name_their_cause() {
    let mut app = start(&[]);
    let mut socket = subscribed(&mut app, "live:*");
    for (operation, code) in [
        (json!({"op": "subscribe", "channel": "*:a"}), "bad-name"),
        (json!({"op": "subscribe", "channel": "live:a*"}), "bad-name"),
        (json!({"op": "subscribe", "channel": "live:{sub}:*"}), "bad-name"),
        (json!({"op": "subscribe", "channel": "live::*"}), "bad-name"),
        (json!({"op": "publish", "channel": "live:*", "data": "x"}), "bad-name"),
        (json!({"op": "subscribe", "channel": "device:*", "since": "all"}), "malformed"),
        (json!({"op": "subscribe", "channel": "room:*"}), "needs-wildcards"),
        (json!({"op": "subscribe", "channel": "unknown:*"}), "needs-wildcards"),
        (json!({"op": "subscribe", "channel": "skip:*", "since": -1}), "needs-history"),
        (json!({"op": "subscribe", "channel": "live:*"}), "already-subscribed"),
    ] {
        let expected = format!("error {} {code}", operation["channel"].as_str().unwrap());
        assert_eq!(call(&mut app, &mut socket, &operation), [expected]);
    }
    assert_eq!(body(&app.request("GET", "/channels/live:*/events", API_TOKEN, "", ""))["code"], "bad-name");
    let subscribe = |number| json!({"op": "subscribe", "channel": format!("live:{number}:*")});
    for number in 1..16 {
        app.node.write_text(socket.conn, &subscribe(number).to_string());
    }
    assert_eq!(lines(&mut app, &mut socket).iter().filter(|line| line.starts_with("open")).count(), 15);
    assert_eq!(call(&mut app, &mut socket, &subscribe(16)), ["error live:16:* too-many-subscriptions"]);

    // Rights come before the namespace's settings.
    let mut user = app.socket("/connect?channels=room:*", &app.jwt("ada", &json!({})));
    assert_eq!(lines(&mut app, &mut user), ["error room:* may-not-receive"]);
    let mut anonymous = app.socket("/connect?channels=device:*,device:public:*", "");
    assert_eq!(lines(&mut app, &mut anonymous), ["error device:* token-missing", "open device:public:*"]);

    let mut app = start(&["WRS_MAX_SUBSCRIPTIONS=1"]);
    let mut socket = subscribed(&mut app, "live:*");
    for name in ["room:1", "skip:*"] {
        let lines = call(&mut app, &mut socket, &json!({"op": "subscribe", "channel": name}));
        assert_eq!(lines, [format!("error {name} too-many-subscriptions")]);
    }
}

#[test]
fn settings_are_checked_and_a_reload_keeps_subscriptions() {
    for (namespace, error) in [
        (json!({"pattern": "push-pull", "wildcards": true}), "pub-sub"),
        (json!({"maxSnapshot": 5}), "\"wildcards\":true"),
        (json!({"wildcards": true, "maxSnapshot": 1_000_001}), "from 1 to 1000000"),
    ] {
        let reload = Reload::namespaces(Ok(json!({"a": namespace}).to_string().as_bytes()), &Config::default());
        assert!(format!("{reload:?}").replace('\\', "").contains(error), "{reload:?}");
    }
    let mut app = start(&[]);
    let mut socket = subscribed(&mut app, "live:*");
    let reload = Reload::namespaces(Ok(br#"{"live": {"pattern": "pub-sub"}}"#), &Config::default());
    app.node.reload(&reload);
    post(&mut app, "live:1", "x");
    let lines = call(&mut app, &mut socket, &json!({"op": "subscribe", "channel": "live:a:*"}));
    assert_eq!(lines, ["live:1 x", "error live:a:* needs-wildcards"]);
}

#[test]
fn a_subscription_that_is_not_confirmed_in_time_leaves_nothing() {
    let mut app = start(&[]);
    let mut socket = app.socket("/connect", API_TOKEN);
    app.node.holds_messages = true;
    assert_eq!(call(&mut app, &mut socket, &json!({"op": "subscribe", "channel": "live:*"})), [""; 0]);
    app.wait(Config::default().admission_timeout + Duration::from_secs(1));
    app.node.holds_messages = false;
    assert_eq!(lines(&mut app, &mut socket), ["error live:* unavailable"]);
    assert_eq!(app.metric("wrs_wildcard_subscriptions"), 0);
    assert_eq!(call(&mut app, &mut socket, &json!({"op": "subscribe", "channel": "live:*"})), ["open live:*"]);
}

#[test]
fn an_event_stream_resumes_with_a_snapshot() {
    let mut app = start(&[]);
    post(&mut app, "device:a:1", "v");
    let cursor = post(&mut app, "device:b:1", "w")["cursor"].as_str().unwrap().to_owned();
    let id = format!("-1,,{cursor}");
    for (query, headers) in [("&since=-1,now,now", String::new()), ("", format!("Last-Event-ID: {id}\r\n"))] {
        let conn =
            app.send("GET", &format!("/events?channels=device:a:*,live:*,device:b:1{query}"), API_TOKEN, &headers, "");
        run(&mut app, 40);
        let text = received(&app, conn);
        assert!(
            text.contains(&format!("id: {id}\ndata: {{\"channel\":\"device:a:1\",\"match\":\"device:a:*\",")),
            "{text}"
        );
        assert!(
            text.ends_with("event: wrs.synced\ndata: {\"channel\":\"device:a:*\",\"truncated\":false}\n\n"),
            "{text}"
        );
    }
}

#[test]
fn a_snapshot_hides_a_channel_that_a_rule_protects_by_name_or_id() {
    let setup = |rule: &str| {
        let mut app = start(&[&format!("WRS_AUTH_RESOURCES=manage {rule}")]);
        for name in ["device:a:1", "device:a:2"] {
            post(&mut app, name, "v");
        }
        app
    };
    // A node's ids are the same each time, because its key is.
    let id = setup("").manage("GET", "/channels/device:a:1", "")["id"].take();
    for channel in ["device:a:1", id.as_str().unwrap()] {
        let mut app = setup(&format!("GET:/channels/{channel}/"));
        let token = app.jwt("ada", &json!({"org": "a"}));
        let (mut socket, values) = snapshot(&mut app, "device:a:*", &token);
        assert_eq!(values, ["device:a:2 v", "synced device:a:* false"]);
        assert_eq!(snapshot(&mut app, "device:a:*", API_TOKEN).1.len(), 3);
        post(&mut app, "device:a:1", "w");
        app.manage("DELETE", "/channels/device:a:1", "");
        assert_eq!(lines(&mut app, &mut socket), [""; 0]);
    }
}

#[test]
fn a_refresh_checks_the_right_again() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({"org": ["a", "b"]}));
    let mut socket = app.socket("/connect?channels=device:a:*,device:b:*", &token);
    assert_eq!(lines(&mut app, &mut socket).len(), 2);
    let refresh = json!({"op": "token", "token": app.jwt("ada", &json!({"org": "b"}))});
    assert_eq!(call(&mut app, &mut socket, &refresh), ["unsubscribed device:a:* 4403"]);
    for name in ["device:a:1", "device:b:1"] {
        post(&mut app, name, "v");
    }
    assert_eq!(lines(&mut app, &mut socket), ["device:b:1 v"]);
}

#[test]
fn the_backend_grants_a_pattern_until_a_recheck_or_a_refresh() {
    let namespaces = json!({"room": {"pattern": "pub-sub", "wildcards": true, "authorize": {"url": URL}}});
    for scope in [json!({"channel": "room:7"}), json!({"user": "ada"}), Value::Null] {
        let app = App::start(&namespaces, &[&format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}")]);
        let mut rig = Rig { app, backend: Memberships::default() };
        rig.backend.set("ada", "room:*", &["receive"]);
        let mut socket = rig.app.socket("/connect?channels=room:*", &rig.jwt("ada"));
        assert_eq!(rig.respond(), [json!(["room:*"])]);
        assert_eq!(lines(&mut rig.app, &mut socket), ["open room:*"]);
        rig.backend.set("ada", "room:*", &[]);
        if scope.is_null() {
            let refresh = json!({"op": "token", "token": rig.app.jwt("ada", &json!({"new": true}))});
            rig.app.node.write_text(socket.conn, &refresh.to_string());
        } else {
            rig.app.send("POST", "/rechecks", API_TOKEN, "", &scope.to_string());
        }
        rig.respond();
        assert_eq!(lines(&mut rig.app, &mut socket), ["unsubscribed room:* 4403"], "{scope}");
        let (events, _) = rig.call(&mut socket, &json!({"op": "subscribe", "channel": "room:*"}));
        assert_eq!(events, ["error room:* may-not-receive"], "{scope}");
    }
}

#[test]
fn a_slow_subscriber_is_closed_or_gets_a_gap() {
    let mut app = start(&[]);
    let [closed, mut skipped] = ["live:*", "skip:*"].map(|pattern| subscribed(&mut app, pattern));
    for socket in [&closed, &skipped] {
        app.node.stall(socket.conn);
    }
    for name in ["live:1", "skip:1"].repeat(20) {
        post(&mut app, name, &"x".repeat(1_000));
    }
    assert_eq!((app.close_code(&closed), lines(&mut app, &mut skipped).len()), (Some(1013), 4));
    assert_eq!(app.metric("wrs_wildcard_messages_dropped_total"), 16);
    app.node.resume_reading(skipped.conn);
    post(&mut app, "skip:1", "next");
    assert_eq!(lines(&mut app, &mut skipped), ["gap skip:*", "skip:1 next"]);
}

#[test]
fn a_slow_mirror_gets_a_gap_and_another_snapshot() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=2KiB", "WRS_SEND_BUFFER=8KiB"]);
    for name in ["device:a:1", "device:a:2"] {
        post(&mut app, name, "old");
    }
    let (mut socket, _) = snapshot(&mut app, "device:*", API_TOKEN);
    app.node.stall(socket.conn);
    for _ in 0..30 {
        post(&mut app, "device:a:1", &"x".repeat(1_000));
    }
    post(&mut app, "device:a:1", "new");
    app.manage("DELETE", "/channels/device:a:2?everywhere=true", "");
    assert_eq!(lines(&mut app, &mut socket).len(), 8);
    app.node.resume_reading(socket.conn);
    assert_eq!(lines(&mut app, &mut socket), ["gap device:*", "device:a:1 new", "synced device:* false"]);
}

#[test]
fn a_large_snapshot_takes_bounded_steps_and_waits_for_its_reader() {
    const CHANNELS: usize = 1_000;
    let mut app = start(&[]);
    for chunk in 0..CHANNELS / 100 {
        let names: Vec<_> = (0..100).map(|number| format!("device:{chunk}:{number}")).collect();
        let batch = json!({"messages": [{"channels": names, "data": "x".repeat(500)}]});
        app.manage("POST", "/messages", &batch.to_string());
    }
    let (history_bytes, client_bytes) = (app.metric("wrs_history_bytes"), app.node.memory.used());
    let stalled = app.socket("/connect?channels=device:*&since=-1", API_TOKEN);
    app.node.stall(stalled.conn);
    let mut socket = app.socket("/connect?channels=device:*&since=-1", API_TOKEN);
    for _ in 0..60 {
        let before = app.node.text(socket.conn).len();
        run(&mut app, 1);
        assert!(app.node.text(socket.conn).len() - before < 100 << 10);
    }
    let names: BTreeSet<_> = lines(&mut app, &mut socket).into_iter().collect();
    assert!(names.len() == CHANNELS + 2 && names.contains("synced device:* false"), "{} lines", names.len());
    let (unsent, held) = (app.node.text(stalled.conn).len(), app.node.memory.used() - client_bytes);
    assert!(unsent < 160 << 10 && held < 32 << 10, "{unsent} bytes are unsent, and {held} are held");
    assert_eq!(app.metric("wrs_history_bytes"), history_bytes);
}

fn own_devices(channels: &Value) -> Value {
    let of_org = ["device:{org}:*", "device:{org}:*:*"];
    let allow = json!([{"channels": channels, "may": "receive"}, {"channels": of_org, "may": "receive"}]);
    json!({"device": {"pattern": "pub-sub", "history": {"size": 1}, "wildcards": true, "allow": allow}})
}

/// Publishes to three depths below `device:ada`, and returns the messages that arrive.
fn depths(app: &mut App, socket: &mut Socket) -> String {
    for (name, text) in [("device:ada:1", "a"), ("device:ada:1:temp", "b"), ("device:ada:bob:1:2", "c")] {
        post(app, name, text);
    }
    let mut texts: Vec<_> = lines(app, socket).iter().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect();
    texts.sort();
    texts.concat()
}

#[test]
fn a_users_own_wildcard_delivers_only_what_the_current_token_and_rules_cover() {
    let mut app = App::start(&own_devices(&json!("device:{sub}:*")), &["WRS_PING_INTERVAL=1h"]);
    let (ada, of_org) = (app.jwt("ada", &json!({})), app.jwt("ada", &json!({"org": "ada"})));
    let mut all = subscribed(&mut app, "device:ada:*");
    assert_eq!(depths(&mut app, &mut all), "abc");
    let (mut socket, values) = snapshot(&mut app, "device:ada:*", &ada);
    assert_eq!(values, ["device:ada:1 a", "synced device:ada:* false"]);
    assert_eq!(depths(&mut app, &mut socket), "a");
    assert_eq!(lines(&mut app, &mut all).len(), 3);
    let refusal = app.call(&mut socket, &json!({"op": "subscribe", "id": 1, "channel": "device:ada:*:temp"}));
    assert!(json!(refusal).to_string().contains("device:{sub}:*:*"), "{refusal:?}");

    for (token, expected) in [(&of_org, "abc"), (&ada, "a")] {
        call(&mut app, &mut socket, &json!({"op": "token", "id": 2, "token": token}));
        assert_eq!(depths(&mut app, &mut socket), expected);
    }
    for (channels, expected) in [
        (json!(["device:{sub}:*", "device:{sub}:*:temp"]), "ab"),
        (json!(["device:{sub}:*", "device:{sub}:*:*"]), "abc"),
        (json!("device:{sub}:*"), "a"),
        // The subscription outlives its rule.
        (json!("device:none"), "a"),
    ] {
        app.node.reload(&Reload::namespaces(Ok(own_devices(&channels).to_string().as_bytes()), &Config::default()));
        run(&mut app, 10);
        assert_eq!(depths(&mut app, &mut socket), expected, "{channels}");
    }
}

#[test]
fn a_reload_narrows_a_wildcard_that_was_covered_whole() {
    let mut app = App::start(&own_devices(&json!(["device:{sub}:*", "device:{sub}:*:*"])), &["WRS_PING_INTERVAL=1h"]);
    let ada = app.jwt("ada", &json!({}));
    let (mut socket, _) = snapshot(&mut app, "device:ada:*", &ada);
    assert_eq!(depths(&mut app, &mut socket), "abc");
    let narrow = own_devices(&json!("device:{sub}:*")).to_string();
    app.node.reload(&Reload::namespaces(Ok(narrow.as_bytes()), &Config::default()));
    run(&mut app, 10);
    assert_eq!(depths(&mut app, &mut socket), "a");
}

#[test]
fn a_message_that_is_too_deep_for_a_tenants_rule_is_withheld_and_logged_once() {
    let namespaces = own_devices(&json!("device:{tenant}:*"));
    let mut app = App::start(&namespaces, &["WRS_PING_INTERVAL=1h"]);
    let warnings = |app: &App| -> Vec<String> {
        app.node.lines.iter().filter(|line| line.contains("wildcard-withheld")).cloned().collect()
    };
    let bob = app.jwt("bob", &json!({"tenant": "ada"}));
    let mut sockets = [(); 4].map(|()| snapshot(&mut app, "device:ada:*", &bob).0);
    post(&mut app, "device:ada:1", "a");
    assert!(sockets.iter_mut().all(|socket| lines(&mut app, socket).len() == 1) && warnings(&app).is_empty());
    for _ in 0..2 {
        assert_eq!(depths(&mut app, &mut sockets[0]), "a");
    }
    let [warning] = &warnings(&app)[..] else { panic!("{:?}", warnings(&app)) };
    assert!(
        warning.contains("device:ada:1:temp") && warning.contains("add the pattern device:{tenant}:*:*"),
        "{warning}"
    );

    // A snapshot withholds them too.
    app.node.reload(&Reload::namespaces(Ok(namespaces.to_string().as_bytes()), &Config::default()));
    assert_eq!(snapshot(&mut app, "device:ada:*", &bob).1, ["device:ada:1 a", "synced device:ada:* false"]);
    assert_eq!(warnings(&app).len(), 2);
}
