//! Presence state on one node: the events, the rate, slow subscribers, the route, rights and limits.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::backend::BOTH;
use wrs_tests::kit::node::{Conn, Node};

use super::app::{API_TOKEN, App, Socket, body};
use super::authorize::Rig;
use super::events::received;
use super::stores::{Store, current_store, on_stores};

const ITERATION: Duration = Duration::from_millis(1);
const INTERVAL: Duration = Duration::from_millis(100);
const NOTHING: [Value; 0] = [];

fn start(settings: &[&str]) -> App {
    let allow = |channels: &str| json!({"channels": channels, "may": ["receive", "send"]});
    let anonymous = json!({"channels": "room:1", "may": ["receive", "send"], "anonymous": true});
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "presence": true, "presenceState": true, "allow": [allow("room:*"), anonymous]},
        "plain": {"pattern": "pub-sub", "presence": true, "allow": allow("plain:*")},
    });
    App::start(&namespaces, &[&["WRS_PING_INTERVAL=1h", "WRS_MAX_CLIENTS=2000"], settings].concat())
}

fn jwt(app: &App, user: &str) -> String {
    app.jwt(user, &json!({}))
}

fn read_only(app: &App, user: &str) -> String {
    app.jwt(user, &json!({"wrs": {"receive": ["room:*"]}}))
}

/// A subscriber on `/connect`.
struct Member {
    socket: Socket,
    /// The `member` of its `open`.
    id: Value,
    /// The events after `open`.
    first: Vec<Value>,
}

fn subscribe(app: &mut App, token: &str, channel: &str) -> Member {
    let mut socket = app.socket(&format!("/connect?channels={channel}"), token);
    app.wait(INTERVAL);
    let mut frames = app.frames(&mut socket);
    assert_eq!(frames[1]["event"], "open", "{frames:?}");
    Member { socket, id: frames[1]["member"].take(), first: frames.split_off(2) }
}

fn join(app: &mut App, user: &str) -> Member {
    subscribe(app, &jwt(app, user), "room:1")
}

fn operation(channel: &str, state: &Value) -> Value {
    json!({"op": "state", "channel": channel, "state": state})
}

fn set(app: &mut App, member: &Member, state: &Value) {
    app.node.write_text(member.socket.conn, &operation("room:1", state).to_string());
}

fn event(user: &str, member: &Value, state: &Value) -> Value {
    json!({"event": "state", "channel": "room:1", "user": user, "member": member, "state": state})
}

/// Lets an interval pass, and returns the values of the `state` events that have arrived.
fn states(app: &mut App, member: &mut Member) -> Vec<Value> {
    app.wait(INTERVAL);
    let events = app.frames(&mut member.socket).into_iter().filter(|frame| frame["event"] == "state");
    events.map(|mut frame| frame["state"].take()).collect()
}

fn client_id(app: &App, conn: Conn) -> String {
    app.node.text(conn).split("WRS-Client-Id: ").nth(1).unwrap()[..32].to_owned()
}

/// Returns the status and the code.
fn put(app: &mut App, client: &str, token: &str, text: &str) -> (u16, Value) {
    let response = app.request("PUT", &format!("/connections/{client}/state"), token, "", text);
    (response.status, body(&response)["code"].take())
}

fn request(channel: &str, state: &Value) -> String {
    json!({"channel": channel, "state": state}).to_string()
}

#[test]
fn a_state_reaches_everybody_and_ends_with_its_connection() {
    let mut app = start(&[]);
    let (mut ada, mut bob) = (join(&mut app, "ada"), join(&mut app, "bob"));
    let tab = join(&mut app, "bob");
    assert!(bob.id.as_str().unwrap().len() == 16 && bob.id != tab.id && bob.id != ada.id);
    app.frames(&mut ada.socket);

    let typing = json!({"typing": true});
    let mut frames = app.call(&mut bob.socket, &json!({"op": "state", "id": 2, "channel": "room:1", "state": typing}));
    frames.sort_by_key(|frame| frame["event"].to_string());
    assert_eq!(frames, [json!({"event": "ok", "id": 2}), event("bob", &bob.id, &typing)]);
    set(&mut app, &tab, &json!(0));
    let both = [event("bob", &bob.id, &typing), event("bob", &tab.id, &json!(0))];
    assert_eq!(app.frames(&mut ada.socket), both);
    for _each_shard in 0..2 {
        let late = subscribe(&mut app, "", "room:1").first;
        assert!(
            late[0]["event"] == "presence" && late.len() == 3 && both.iter().all(|event| late.contains(event)),
            "{late:?}"
        );
    }
    let of_bob = json!({bob.id.as_str().unwrap(): typing, tab.id.as_str().unwrap(): 0});
    let listed = app.manage("GET", "/channels/room:1/presence", "");
    assert_eq!([&listed[0]["states"], &listed[1]["states"]], [&json!({}), &of_bob]);

    app.node.disconnect(tab.socket.conn);
    app.call(&mut bob.socket, &json!({"op": "unsubscribe", "channel": "room:1"}));
    assert_eq!(app.frames(&mut ada.socket), [&tab.id, &bob.id].map(|id| event("bob", id, &Value::Null)));
    app.wait(Duration::from_secs(4));
    assert_eq!(app.frames(&mut ada.socket), [json!({"event": "leave", "channel": "room:1", "user": "bob"})]);
}

#[test]
fn subscribe_sets_a_state_after_the_join_and_ignores_one_that_cannot_be_set() {
    let mut app = start(&[]);
    let mut ada = join(&mut app, "ada");
    for (token, channel, state, seen) in [
        (jwt(&app, "bob"), "room:1", json!("away"), &["join", "state"][..]),
        (jwt(&app, "cy"), "room:1", json!("x".repeat(1_023)), &["join"]),
        (jwt(&app, "dee"), "plain:1", json!("away"), &[]),
        (String::new(), "room:1", json!("away"), &[]),
    ] {
        let mut socket = app.socket("/connect", &token);
        app.node.write_text(socket.conn, &json!({"op": "subscribe", "channel": channel, "state": state}).to_string());
        app.wait(INTERVAL);
        let own = app.frames(&mut socket);
        assert!(own[1]["event"] == "open" && own.iter().all(|frame| frame["event"] != "error"), "{own:?}");
        assert_eq!(own[1].get("member").is_some(), channel == "room:1");
        assert_eq!(app.frames(&mut ada.socket).iter().map(|frame| &frame["event"]).collect::<Vec<_>>(), seen);
    }
}

#[test]
fn a_thousand_updates_in_a_second_cause_at_most_eleven_events() {
    let mut app = start(&[]);
    let (mut ada, bob) = (join(&mut app, "ada"), join(&mut app, "bob"));
    for number in 0..1_000 {
        set(&mut app, &bob, &json!(number));
        app.node.advance(ITERATION);
    }
    let numbers: Vec<u64> = states(&mut app, &mut ada).iter().map(|state| state.as_u64().unwrap()).collect();
    assert!((10..=11).contains(&numbers.len()) && numbers.is_sorted(), "{numbers:?}");
    assert_eq!((numbers[0], numbers[numbers.len() - 1]), (0, 999));
}

#[test]
fn an_unchanged_value_sends_nothing_and_clearing_does_not_restart_the_interval() {
    let mut app = start(&[]);
    let mut ada = join(&mut app, "ada");
    for state in [json!(null), json!(1), json!(null), json!(2), json!(1)] {
        set(&mut app, &ada, &state);
    }
    assert_eq!(states(&mut app, &mut ada), [1]);
    set(&mut app, &ada, &json!(1));
    assert_eq!(states(&mut app, &mut ada), NOTHING);
    app.node.write_text(ada.socket.conn, r#"{"op":"state","channel":"room:1"}"#);
    assert_eq!(states(&mut app, &mut ada), [Value::Null]);
}

#[test]
fn a_slow_subscriber_stays_and_then_gets_the_list_and_the_current_states() {
    let mut app = start(&["WRS_SEND_BUFFER=64KiB", "WRS_MAX_MESSAGE_SIZE=8KiB"]);
    let members: Vec<Member> = (0..10).map(|number| join(&mut app, &format!("u{number}"))).collect();
    let mut slow = join(&mut app, "slow");
    app.node.stall(slow.socket.conn);
    let state = |round: usize| json!([round, "x".repeat(1_000)]);
    for round in 0..30 {
        for member in &members {
            set(&mut app, member, &state(round));
        }
        app.wait(INTERVAL);
    }
    // The states that wait for it leave the send buffer to messages.
    assert_eq!(app.request("POST", "/channels/room:1/messages", API_TOKEN, "", "hello").status, 200);
    app.node.disconnect(members[0].socket.conn);
    let before = app.frames(&mut slow.socket);
    assert!((55..70).contains(&before.len()) && before[before.len() - 1]["data"] == "hello", "{}", before.len());

    app.node.resume_reading(slow.socket.conn);
    app.wait(INTERVAL);
    let after = app.frames(&mut slow.socket);
    assert_eq!((&after[0]["event"], after.len()), (&json!("presence"), 10));
    assert!(after[1..].iter().all(|frame| frame["state"] == state(29)));
    set(&mut app, &members[1], &json!("live"));
    assert_eq!((states(&mut app, &mut slow), app.close_code(&slow.socket)), (vec![json!("live")], None));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_thousand_members_that_all_update_cause_bounded_work_per_step() {
    const MEMBERS: usize = 1_000;
    const SHARDS: usize = 2;
    let mut app = start(&[]);
    let sockets: Vec<Socket> =
        (1..MEMBERS).map(|number| app.socket("/connect?channels=room:1", &jwt(&app, &format!("u{number}")))).collect();
    for _ in 0..200 {
        app.node.advance(ITERATION);
    }
    app.node.forget_received();
    let mut last = join(&mut app, "last");
    let mut refused = app.socket("/connect?channels=room:1", &jwt(&app, "late"));
    app.wait(INTERVAL);
    assert_eq!(app.frames(&mut refused)[1]["code"], "presence-full");

    // All update at once, and then again within the interval, which is a second for so many.
    app.node.sent = Some(Vec::new());
    let mut steps = Vec::new();
    for step in 0..2_000 {
        if matches!(step, 0 | 200 | 400) {
            let text = operation("room:1", &json!(step)).to_string();
            for socket in &sockets {
                app.node.write_text(socket.conn, &text);
            }
        }
        let sent = app.node.sent.replace(Vec::new()).unwrap();
        steps.push((sent.len(), sent.iter().map(|bytes| bytes.len()).sum::<usize>()));
        app.node.advance(ITERATION);
    }
    let (most_writes, most_bytes) = steps.iter().fold((0, 0), |most, step| (most.0.max(step.0), most.1.max(step.1)));
    let writes: usize = steps.iter().map(|(writes, _)| writes).sum();
    println!("{writes} writes, and at most {most_writes} writes and {most_bytes} bytes in a step");
    assert!(most_writes <= MEMBERS && most_bytes <= SHARDS * (8 << 20), "{most_writes} writes, {most_bytes} bytes");
    assert!(writes <= 30 * MEMBERS, "{writes} writes");
    let seen = states(&mut app, &mut last);
    let count = |step: u64| seen.iter().filter(|state| **state == step).count();
    assert_eq!([0, 200, 400].map(count), [MEMBERS - 1, 0, MEMBERS - 1]);
}

#[test]
fn a_user_is_listed_with_at_most_sixteen_states_and_a_new_shard_gets_all() {
    let mut app = start(&[]);
    // Each request moves the next connection back to the same shard, which then has more members than fit a page.
    for number in 0..70 {
        let socket = app.socket("/channels/room:1/connect", &jwt(&app, "ada"));
        let (client, token) = (client_id(&app, socket.conn), jwt(&app, "ada"));
        assert_eq!(put(&mut app, &client, &token, &request("room:1", &json!(number))).0, 200);
    }
    for _each_shard in 0..2 {
        assert_eq!(subscribe(&mut app, "", "room:1").first.len(), 1 + 70);
    }
    let listed = app.manage("GET", "/channels/room:1/presence", "");
    assert_eq!((&listed[0]["connections"], listed[0]["states"].as_object().unwrap().len()), (&json!(70), 16));
}

#[test]
fn every_transport_with_presence_sets_and_shows_states() {
    let mut app = start(&["WRS_GRPC=true", "WRS_LISTEN=json://127.0.0.1:9000"]);
    let (mut ada, token) = (join(&mut app, "ada"), jwt(&app, "bob"));
    let grpc_web = "Content-Type: application/grpc-web\r\n";
    let conns = [
        app.send("GET", "/events?channels=room:1", &token, "", ""),
        app.send("GET", "/stream?channels=room:1", &token, "", ""),
        app.send("POST", "/wrs.v1.Relay/Subscribe", &token, grpc_web, "\0\0\0\0\x08\x0a\x06room:1"),
        app.socket("/connect?channels=room:1", &token).conn,
        app.socket("/channels/room:1/connect", &token).conn,
        app.send("GET", "/channels/room:1/events", &token, "", ""),
        app.send("GET", "/channels/room:1/stream", &token, "", ""),
    ];
    let tcp = app.node.accept(0, [192, 0, 2, 1].into(), false);
    let subscribe = json!({"op": "subscribe", "channel": "room:1", "state": "tcp"});
    app.node.write(tcp, format!("{}\n{subscribe}\n", json!({"op": "token", "token": token})).as_bytes());
    assert_eq!(states(&mut app, &mut ada), ["tcp"]);
    for (number, conn) in conns.into_iter().enumerate() {
        // Line breaks must not reach a protocol of lines.
        let (client, text) = (client_id(&app, conn), format!("{{\"channel\":\"room:1\",\"state\":[\n{number}]}}"));
        assert_eq!(put(&mut app, &client, &token, &text), (200, Value::Null), "{number}");
        assert_eq!(states(&mut app, &mut ada), [json!([number])]);
    }
    for conn in conns[..4].iter().chain([&tcp]) {
        let text = app.node.text(*conn);
        assert!(text.contains(r#""state":"tcp"}"#) && text.contains(r#""state":[ 6]}"#), "{text}");
    }
    let stream = received(&app, conns[0]);
    let data = |name: &str| stream.split(&format!("event: wrs.{name}\ndata: ")).skip(1).collect::<Vec<_>>();
    let json = |text: &str| serde_json::from_str::<Value>(text.lines().next().unwrap()).unwrap();
    let member = json(data("open")[0])["channels"][0]["member"].take();
    assert_eq!(json(data("state")[1]), json!({"channel": "room:1", "user": "bob", "member": member, "state": [0]}));
}

#[test]
fn the_operation_and_the_route_refuse_with_the_same_errors() {
    let mut app = start(&[]);
    let (ada, reader) = (jwt(&app, "ada"), read_only(&app, "ada"));
    for name in ["room:2", "plain:1"] {
        app.manage("GET", &format!("/channels/{name}/presence"), "");
    }
    let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
    for (token, subscribed, channel, state, status, code) in [
        (ada.as_str(), "room:1", "room:1", text(1_024).as_str(), 200, None),
        (&ada, "room:1", "room:1", &text(1_025), 413, Some("too-large")),
        (&ada, "room:1", "room:1", r#""\ud800""#, 400, Some("malformed")),
        (&ada, "room:1", "room:1", &format!("{}{}", "[".repeat(125), "]".repeat(125)), 400, Some("malformed")),
        (&ada, "room:1", "no name", "1", 400, Some("bad-name")),
        ("", "room:1", "room:1", "1", 401, Some("token-missing")),
        (API_TOKEN, "room:1", "room:1", "1", 401, Some("token-missing")),
        (&reader, "room:2", "room:2", "1", 403, Some("may-not-send")),
        (&reader, "room:2", "plain:1", "1", 403, Some("may-not-send")),
        (&ada, "plain:1", "plain:1", "1", 409, Some("needs-presence")),
        (&ada, "room:1", "room:2", "1", 409, Some("not-subscribed")),
        (&ada, "room:1", "room:absent", "1", 409, Some("not-subscribed")),
    ] {
        let (mut member, fields) =
            (subscribe(&mut app, token, subscribed), format!(r#""channel":"{channel}","state":{state}"#));
        app.node.write_text(member.socket.conn, &format!(r#"{{"op":"state","id":7,{fields}}}"#));
        let response = app.frames(&mut member.socket).into_iter().find(|frame| frame["id"] == 7).unwrap();
        assert_eq!((response["status"].as_u64().unwrap_or(200), &response["code"]), (status.into(), &json!(code)));
        let client = client_id(&app, member.socket.conn);
        assert_eq!(put(&mut app, &client, token, &format!("{{{fields}}}")), (status, json!(code)), "{fields}");
    }
}

#[test]
fn the_route_finds_only_an_open_connection_of_the_same_user() {
    let mut app = start(&[]);
    let (mut ada, text) = (join(&mut app, "ada"), request("room:1", &json!(1)));
    let (client, own, other) = (client_id(&app, ada.socket.conn), jwt(&app, "ada"), jwt(&app, "eve"));
    assert_eq!(put(&mut app, &client, &other, &text).0, 404);
    assert_eq!(put(&mut app, &"0".repeat(32), &own, &text).0, 404);
    for text in ["", "[\"room:1\",1]", "{\"state\":1}", "{\"channel\":1}", "{"] {
        assert_eq!(put(&mut app, &client, &own, text), (400, json!("malformed")), "{text}");
    }
    assert_eq!(states(&mut app, &mut ada), NOTHING);
    let id = app.manage("GET", "/channels/room:1", "")["id"].take();
    assert_eq!(put(&mut app, &client, &own, &request(id.as_str().unwrap(), &json!(2))).0, 200);
    assert_eq!(states(&mut app, &mut ada), [2]);
    let misspelled =
        app.request("PUT", &format!("/connections/{client}/state"), &own, "", r#"{"channel":"room:1","stat":1}"#);
    assert!(format!("{}{}", misspelled.head, body(&misspelled)).contains("stat\\\""), "{misspelled:?}");
    app.node.disconnect(ada.socket.conn);
    assert_eq!(put(&mut app, &client, &own, &text).0, 404);
}

#[test]
fn a_rule_for_publishing_to_one_channel_covers_its_states() {
    let mut app = start(&["WRS_AUTH_RESOURCES=manage,POST:/channels/room:1/messages"]);
    let token = jwt(&app, "ada");
    for (channel, status) in [("room:1", 401), ("room:2", 200)] {
        let mut member = subscribe(&mut app, &token, channel);
        let client = client_id(&app, member.socket.conn);
        let id = app.manage("GET", &format!("/channels/{channel}"), "")["id"].take();
        for channel in [channel, id.as_str().unwrap()] {
            assert_eq!(put(&mut app, &client, &token, &request(channel, &json!(1))).0, status, "{channel}");
            let frames = app.call(&mut member.socket, &operation(channel, &json!(1)));
            assert_eq!(frames.iter().any(|frame| frame["status"] == 401), status == 401, "{frames:?}");
        }
        let mut other = app.socket("/connect", &token);
        app.call(&mut other, &json!({"op": "subscribe", "channel": channel, "state": 2}));
        assert_eq!(states(&mut app, &mut member).contains(&json!(2)), status == 200);
        let target = format!("/connections/{client}/state?auth={API_TOKEN}");
        assert_eq!(app.request("PUT", &target, &token, "", &request(channel, &json!(3))).status, 200);
        assert_eq!(states(&mut app, &mut member), [3]);
    }
}

#[test]
fn a_server_without_authentication_has_no_users_and_so_no_states() {
    let mut app = App { node: Node::start(&[]) };
    let settings = r#"{"pattern":"pub-sub","presence":true,"presenceState":true}"#;
    let token = app.request("PUT", "/channels/room:1", "", "", settings).text("token").unwrap();
    let mut member = subscribe(&mut app, &token, "room:1");
    assert_eq!(app.call(&mut member.socket, &operation("room:1", &json!(1)))[0]["code"], "token-missing");
    let client = client_id(&app, member.socket.conn);
    for token in [String::new(), token, jwt(&app, "ada")] {
        assert_eq!(put(&mut app, &client, &token, &request("room:1", &json!(1))).0, 401, "{token}");
    }
    assert_eq!(states(&mut app, &mut member), NOTHING);
}

#[test]
fn a_new_token_without_send_clears_the_state() {
    let mut app = start(&[]);
    let mut watcher = subscribe(&mut app, API_TOKEN, "room:2");
    let (writer, reader) = (jwt(&app, "ada"), read_only(&app, "ada"));
    let conns = [
        subscribe(&mut app, &writer, "room:2").socket.conn,
        app.socket("/channels/room:2/connect", &writer).conn,
        app.send("GET", "/channels/room:2/events", &writer, "", ""),
    ];
    for conn in conns {
        let client = client_id(&app, conn);
        assert_eq!(put(&mut app, &client, &writer, &request("room:2", &json!(1))).0, 200);
        for (token, expected) in [(&writer, json!(1)), (&reader, Value::Null)] {
            assert_eq!(app.request("PUT", &format!("/connections/{client}/token"), token, "", "").status, 200);
            assert_eq!(states(&mut app, &mut watcher), [expected]);
        }
    }
}

#[test]
fn a_state_that_the_backend_allows_survives_a_refresh_and_ends_with_a_recheck() {
    // On `news:1`, a rule allows receiving, so only the state needs the backend.
    for (channel, target) in [
        ("room:1", "/connect?channels=room:1"),
        ("news:1", "/connect?channels=news:1"),
        ("room:1", "/channels/room:1/events"),
        ("news:1", "/channels/news:1/events"),
    ] {
        let mut rig = Rig::start(&[channel], &[]);
        rig.app.manage("PUT", &format!("/channels/{channel}"), r#"{"presence":true,"presenceState":true}"#);
        let (mut watcher, token) = (subscribe(&mut rig.app, API_TOKEN, channel), rig.jwt("ada"));
        let is_socket = target.starts_with("/connect");
        let conn =
            if is_socket { rig.app.socket(target, &token).conn } else { rig.app.send("GET", target, &token, "", "") };
        rig.respond();
        let path = format!("/connections/{}", client_id(&rig.app, conn));
        let mut call = |rig: &mut Rig, method: &str, target: &str, token: &str, text: &str| {
            let conn = rig.app.send(method, target, token, "", text);
            rig.respond();
            (rig.response(conn).status, states(&mut rig.app, &mut watcher))
        };
        if is_socket {
            rig.app.node.write_text(conn, &operation(channel, &json!(1)).to_string());
            rig.respond();
        }
        let (route, text) = (format!("{path}/state"), request(channel, &json!(1)));
        assert_eq!(call(&mut rig, "PUT", &route, &token, &text), (200, vec![json!(1)]), "{target}");
        let token = rig.app.jwt("ada", &json!({"jti": "second"}));
        assert_eq!(call(&mut rig, "PUT", &format!("{path}/token"), &token, ""), (200, vec![]), "{target}");
        for (rights, events, status) in [(BOTH, vec![], 200), (&["receive"], vec![Value::Null], 403)] {
            rig.backend.set("ada", channel, rights);
            assert_eq!(call(&mut rig, "POST", "/rechecks", API_TOKEN, r#"{"user":"ada"}"#), (200, events), "{target}");
            assert_eq!(call(&mut rig, "PUT", &route, &token, &text), (status, vec![]), "{target}");
        }
    }
}

#[test]
fn a_state_that_does_not_fit_the_memory_leaves_the_previous_one() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_CLIENT_MEMORY=1MiB"]);
    let (mut ada, token) = (join(&mut app, "ada"), jwt(&app, "bob"));
    set(&mut app, &ada, &json!(1));
    let large = json!("x".repeat(1_000));
    let mut sockets = Vec::new();
    loop {
        let socket = app.socket("/channels/room:1/connect", &token);
        let client = app.node.text(socket.conn).contains("WRS-Client-Id: ").then(|| client_id(&app, socket.conn));
        if client.is_none_or(|client| put(&mut app, &client, &token, &request("room:1", &large)).0 == 503) {
            break;
        }
        sockets.push(socket);
        // The link to Redis has two more copies of each state, which are charged when it has got them.
        if current_store() == Store::Redis {
            app.wait(2 * INTERVAL);
        }
    }
    let expected = if current_store() == Store::Redis { 80..110 } else { 200..260 };
    assert!(expected.contains(&sockets.len()), "{}", sockets.len());
    app.wait(10 * INTERVAL);
    states(&mut app, &mut ada);
    assert_eq!(app.call(&mut ada.socket, &operation("room:1", &json!("x".repeat(1_020))))[0]["status"], 503);
    let listed = app.manage("GET", "/channels/room:1/presence", "");
    assert_eq!(listed[0]["states"], json!({ada.id.as_str().unwrap(): 1}));
    set(&mut app, &ada, &json!(2));
    assert_eq!(states(&mut app, &mut ada), [2], "a value of the same size needs no room");
    // A relay charges the link's copies after it has admitted a member, and keeps them until the member has stopped lingering.
    let (leaving, wait) =
        if current_store() == Store::Redis { (2, Duration::from_secs(5)) } else { (1, Duration::ZERO) };
    for socket in &sockets[..leaving] {
        app.node.disconnect(socket.conn);
    }
    app.wait(wait);
    set(&mut app, &ada, &large);
    app.wait(3 * INTERVAL);
    assert_eq!(states(&mut app, &mut ada), [vec![Value::Null; leaving], vec![large]].concat());
}

#[test]
fn the_setting_needs_presence() {
    let mut app = start(&[]);
    assert_eq!(app.manage("PUT", "/channels/room:1", "")["presenceState"], true);
    assert_eq!(app.manage("PUT", "/channels/room:2", r#"{"presenceState":false}"#).get("presenceState"), None);
    assert_eq!(app.manage("PUT", "/channels/plain:1", r#"{"presenceState":true}"#)["presenceState"], true);
    for text in [r#"{"clientLimit":5}"#, r#"{"inherit":true}"#] {
        assert_eq!(app.manage("PATCH", "/channels/plain:1", text)["presenceState"], true, "{text}");
    }
    for (method, name, text, status) in [
        ("PUT", "room:3", r#"{"presence":false}"#, 400),
        ("PUT", "other:1", r#"{"pattern":"pub-sub","presenceState":true}"#, 400),
        ("PUT", "room:3", r#"{"presenceState":"often"}"#, 400),
        ("PUT", "room:1", r#"{"presenceState":false}"#, 409),
        ("PATCH", "room:2", r#"{"presence":false,"presenceState":true}"#, 400),
    ] {
        let response = app.request(method, &format!("/channels/{name}"), API_TOKEN, "", text);
        assert!(
            response.status == status && body(&response).to_string().contains("presenceState"),
            "{}",
            body(&response)
        );
    }
    let namespaces = app.manage("GET", "/namespaces", "");
    assert_eq!([namespaces[0].get("presenceState"), namespaces[1].get("presenceState")], [None, Some(&json!(true))]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_same_holds_on_shared_channels() {
    on_stores(
        &[Store::Redis],
        &[
            a_state_reaches_everybody_and_ends_with_its_connection,
            subscribe_sets_a_state_after_the_join_and_ignores_one_that_cannot_be_set,
            a_thousand_updates_in_a_second_cause_at_most_eleven_events,
            an_unchanged_value_sends_nothing_and_clearing_does_not_restart_the_interval,
            a_slow_subscriber_stays_and_then_gets_the_list_and_the_current_states,
            a_user_is_listed_with_at_most_sixteen_states_and_a_new_shard_gets_all,
            every_transport_with_presence_sets_and_shows_states,
            the_operation_and_the_route_refuse_with_the_same_errors,
            the_route_finds_only_an_open_connection_of_the_same_user,
            a_rule_for_publishing_to_one_channel_covers_its_states,
            a_new_token_without_send_clears_the_state,
            a_state_that_does_not_fit_the_memory_leaves_the_previous_one,
        ],
    );
}
