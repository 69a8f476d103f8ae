//! Many clients or channels at once: how much a node does in one iteration, and how much its readers share.
//!
//! The node's clock stands still during an iteration, so each `advance` starts a new one.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App};
use super::events::received;

const ITERATION: Duration = Duration::from_millis(1);
const SHARDS: usize = 2;
const MESSAGES: usize = 600;
const PAGE_BYTES: usize = 256 << 10;

/// The ways to subscribe to many channels.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Transport {
    WebSocket,
    Events,
    Ndjson,
    GrpcWeb,
    Tcp,
}

const TRANSPORTS: [Transport; 5] =
    [Transport::WebSocket, Transport::Events, Transport::Ndjson, Transport::GrpcWeb, Transport::Tcp];

fn start(settings: &[&str]) -> App {
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "presence": true, "allow": allow},
        "log": {"pattern": "pub-sub", "history": {"size": MESSAGES}},
        "user": {"pattern": "pub-sub", "timeout": "10s"},
    });
    let own = ["WRS_MAX_CLIENTS=2000", "WRS_GRPC=true", "WRS_LISTEN=json://127.0.0.1:9000"];
    App::start(&namespaces, &[&own, settings].concat())
}

/// Subscribes a client that does not read. `since` may be empty.
fn subscribe_stalled(app: &mut App, transport: Transport, token: &str, channel: &str, since: &str) -> Conn {
    let query = format!("channels={channel}{}{since}", if since.is_empty() { "" } else { "&since=" });
    let field = |tag: char, text: &str| format!("{tag}{}{text}", text.len() as u8 as char);
    app.node.stalls_new_clients = true;
    let conn = match transport {
        Transport::WebSocket => app.socket(&format!("/connect?{query}"), token).conn,
        Transport::Events => app.send("GET", &format!("/events?{query}"), token, "", ""),
        Transport::Ndjson => app.send("GET", &format!("/stream?{query}"), token, "", ""),
        Transport::GrpcWeb => {
            let message = field('\x0a', channel) + &if since.is_empty() { String::new() } else { field('\x12', since) };
            let body = format!("\0\0\0{}", field('\0', &message));
            app.send("POST", "/wrs.v1.Relay/Subscribe", token, "Content-Type: application/grpc-web\r\n", &body)
        }
        Transport::Tcp => {
            let conn = app.node.accept(0, [192, 0, 2, 1].into(), false);
            let mut subscribe = json!({"op": "subscribe", "channel": channel});
            if !since.is_empty() {
                subscribe["since"] = since.into();
            }
            app.node.write(conn, format!("{}\n{subscribe}\n", json!({"op": "token", "token": token})).as_bytes());
            conn
        }
    };
    app.node.stalls_new_clients = false;
    conn
}

/// The bytes that were sent since recording started, and the memory that they take.
fn sent_and_held(app: &App) -> (usize, usize) {
    let sent = app.node.sent.as_ref().unwrap();
    let distinct: BTreeSet<_> = sent.iter().map(|bytes| (bytes.as_ptr(), bytes.len())).collect();
    (sent.iter().map(|bytes| bytes.len()).sum(), distinct.iter().map(|(_, length)| length).sum())
}

/// Publishes 600 kB to `log:1`.
fn fill_history(app: &mut App) {
    for first in (0..MESSAGES).step_by(20) {
        let lines: String = (first..first + 20).map(|number| format!("<<{number}>>{}\n", "x".repeat(1_000))).collect();
        let headers = "Content-Type: application/x-ndjson\r\n";
        assert_eq!(app.request("POST", "/channels/log:1/messages", API_TOKEN, headers, &lines).status, 200);
    }
}

/// The numbers of the messages that a connection has received, in any encoding.
fn numbers(app: &App, conn: Conn) -> Vec<usize> {
    app.node.text(conn).split("<<").skip(1).map(|rest| rest.split_once(">>").unwrap().0.parse().unwrap()).collect()
}

fn read_to_the_end(app: &mut App, conn: Conn) {
    app.node.resume_reading(conn);
    for _ in 0..5 {
        app.node.advance(ITERATION);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn watchers_that_arrive_together_share_the_list_and_take_turns() {
    const MEMBERS: usize = 400;
    const WATCHERS: usize = 160;
    const LIST_BYTES: usize = MEMBERS * 500;
    let mut app = start(&[]);
    for user in 0..MEMBERS {
        let token = app.jwt(&format!("u{user}"), &json!({"wrs": {"info": "x".repeat(470)}}));
        app.socket("/channels/room:1/connect", &token);
    }
    for transport in TRANSPORTS {
        app.wait(Duration::from_millis(100));
        app.node.sent = Some(Vec::new());
        let watchers: Vec<_> =
            (0..WATCHERS).map(|_| subscribe_stalled(&mut app, transport, API_TOKEN, "room:1", "")).collect();
        let mut before = 0;
        for _ in 0..5 {
            let (sent, _) = sent_and_held(&app);
            assert!(sent - before < SHARDS * (9 << 20), "{transport:?}: {} bytes in one iteration", sent - before);
            before = sent;
            app.node.advance(ITERATION);
        }
        let (sent, held) = sent_and_held(&app);
        assert!(
            sent > WATCHERS * LIST_BYTES * 9 / 10 && held < (SHARDS + 1) * LIST_BYTES,
            "{transport:?}: {held} of {sent}"
        );
        for conn in watchers {
            assert!(app.node.text(conn).rfind(r#""more":false"#).is_some(), "{transport:?}");
            app.node.disconnect(conn);
        }
    }
}

#[test]
fn users_that_join_together_learn_of_each_other_exactly_once() {
    const USERS: usize = 300;
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:1", "");
    let mut sockets: Vec<_> = (0..USERS)
        .map(|user| {
            let token = app.jwt(&format!("u{user}"), &json!({"wrs": {"info": "x".repeat(300)}}));
            app.socket("/connect?channels=room:1", &token)
        })
        .collect();
    for _ in 0..100 {
        app.node.advance(ITERATION);
    }
    for socket in sockets.iter_mut().step_by(7) {
        let frames = app.frames(socket);
        let listed = frames.iter().filter_map(|frame| frame["users"].as_array()).flatten();
        let joined = frames.iter().filter(|frame| frame["event"] == "join");
        let users: Vec<_> = listed.chain(joined).map(|entry| entry["user"].as_str().unwrap()).collect();
        assert_eq!((users.len(), BTreeSet::from_iter(&users).len()), (USERS, USERS));
    }
}

#[test]
fn a_room_that_would_exceed_the_memory_limit_is_refused_for_watchers_too() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=32KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    let mut socket = app.socket("/connect", API_TOKEN);
    assert_eq!(app.frames(&mut socket)[0]["event"], "hello");
    let outcomes: Vec<Value> = (0..200)
        .map(|room| {
            app.node.advance(ITERATION);
            app.call(&mut socket, &json!({"op": "subscribe", "channel": format!("room:{room}")})).remove(0)
        })
        .collect();
    let opened = outcomes.iter().take_while(|outcome| outcome["event"] == "open").count();
    assert!((180..195).contains(&opened), "{opened} rooms fit into 384 KiB");
    assert_eq!(outcomes[opened]["status"], 503);
    app.node.disconnect(socket.conn);
    app.wait(Duration::from_secs(1));
    assert_eq!(app.node.memory.used(), 0);
}

#[test]
fn stalled_readers_of_a_history_share_its_pages() {
    const READERS: usize = 20;
    let mut app = start(&[]);
    fill_history(&mut app);
    for transport in TRANSPORTS {
        app.node.advance(ITERATION);
        app.node.sent = Some(Vec::new());
        let readers: Vec<_> =
            (0..READERS).map(|_| subscribe_stalled(&mut app, transport, API_TOKEN, "log:1", "all")).collect();
        let (sent, held) = sent_and_held(&app);
        assert!(sent > READERS * PAGE_BYTES && held < (SHARDS + 1) * PAGE_BYTES, "{transport:?}: {held} of {sent}");
        for conn in readers.into_iter().rev().take(SHARDS) {
            read_to_the_end(&mut app, conn);
            assert!(numbers(&app, conn).into_iter().eq(0..MESSAGES), "{transport:?}");
        }
    }
}

#[test]
fn a_shared_page_has_the_cursors_of_its_own_event_stream() {
    let mut app = start(&[]);
    fill_history(&mut app);
    let ends = ["log:2", "log:3"].map(|channel| {
        app.manage("POST", &format!("/channels/{channel}/messages"), "hello")["cursor"].as_str().unwrap().to_owned()
    });
    // Each shard gets two readers of each list.
    for (channels, index, other) in [("log:1,log:2", 0, 0), ("log:1,log:3", 0, 1), ("log:3,log:1", 1, 1)] {
        let since = if index == 0 { format!("all,{}", ends[other]) } else { format!("{},all", ends[other]) };
        for _ in 0..2 * SHARDS {
            let conn = app.send("GET", &format!("/events?channels={channels}&since={since}"), API_TOKEN, "", "");
            app.node.advance(ITERATION);
            let text = received(&app, conn);
            let messages: Vec<_> = text.split("\n\n").filter_map(|event| event.strip_prefix("id: ")).collect();
            assert_eq!(messages.len(), MESSAGES);
            for message in messages {
                let (id, data) = message.split_once("\ndata: ").unwrap();
                let (cursors, data) = (Vec::from_iter(id.split(',')), serde_json::from_str::<Value>(data).unwrap());
                assert_eq!((cursors[index], cursors[1 - index]), (data["cursor"].as_str().unwrap(), &*ends[other]));
            }
        }
    }
}

#[test]
fn stalled_readers_at_different_cursors_get_small_pages_instead_of_being_closed() {
    const READERS: usize = 100;
    let mut app = start(&["WRS_MAX_UNSENT=8MiB"]);
    fill_history(&mut app);
    app.node.sent = Some(Vec::new());
    let readers: Vec<_> = (0..READERS)
        .zip(TRANSPORTS.into_iter().cycle())
        .map(|(first, transport)| {
            let conn = subscribe_stalled(&mut app, transport, API_TOKEN, "log:1", &format!("-{}", MESSAGES - first));
            app.node.report_backlogs();
            app.node.advance(ITERATION);
            conn
        })
        .collect();
    let (sent, _) = sent_and_held(&app);
    assert!(sent < 3 << 20, "{sent} bytes are unsent");
    // The others stay stalled, so these catch up in small pages.
    for (first, conn) in readers.iter().enumerate().rev().take(TRANSPORTS.len()) {
        read_to_the_end(&mut app, *conn);
        assert!(numbers(&app, *conn).into_iter().eq(first..MESSAGES), "reader {first}");
    }
    app.manage("POST", "/channels/log:1/messages", &format!("<<{MESSAGES}>>"));
    assert_eq!(numbers(&app, readers[READERS - 1]).last(), Some(&MESSAGES));
    assert_eq!(app.manage("GET", "/channels/log:1", "")["clients"], READERS);
}

#[test]
fn sockjs_sessions_get_small_pages_before_they_use_up_the_client_memory() {
    const SESSIONS: usize = 60;
    let mut app = start(&["WRS_SOCKJS=true", "WRS_CLIENT_MEMORY=16MiB"]);
    fill_history(&mut app);
    for session in 0..SESSIONS {
        app.send("POST", &format!("/sockjs/0/{session}/xhr?channels=log:1&since=all&auth={API_TOKEN}"), "", "", "");
        app.node.advance(ITERATION);
    }
    assert!(app.node.memory.used() > 6 << 20, "{} bytes are used", app.node.memory.used());
    assert_eq!(app.manage("GET", "/channels/log:1", "")["clients"], SESSIONS);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn channels_that_time_out_together_are_deleted_in_steps() {
    const CHANNELS: usize = 1_500;
    let mut app = start(&[]);
    for number in 0..CHANNELS {
        app.manage("PUT", &format!("/channels/user:{number}"), "");
    }
    let deleted = |app: &App| app.node.log.iter().filter(|event| **event == "channel-deleted").count();
    app.node.advance(Duration::from_secs(10));
    let mut before = deleted(&app);
    assert!((1..=512).contains(&before), "{before} in the first iteration");

    // A channel that is used while it waits for its turn stays.
    let waiting = app.manage("GET", "/channels?limit=1", "")[0]["name"].as_str().unwrap().to_owned();
    let socket = app.socket(&format!("/channels/{waiting}/connect"), API_TOKEN);
    for _ in 0..5 {
        app.node.advance(ITERATION);
        assert!(deleted(&app) - before <= 512);
        before = deleted(&app);
    }
    assert_eq!((before, app.close_code(&socket)), (CHANNELS - 1, None));
}
