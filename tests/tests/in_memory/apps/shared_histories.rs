//! Shared histories on several relays, through failures of relays and of the engine.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::API_TOKEN;
use super::relays::{Kind, Relays, Socket, on_each_engine};

const KEY: &str = "wrs:{room:1}";
const MESSAGES: &str = "/channels/room:1/messages";

/// Relays of 1, 2 and 3 shards, with a subscriber on the last.
fn start(kind: Kind) -> (Relays, Socket) {
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true}});
    let mut relays = Relays::start_with_shards(kind, &[1, 2, 3], &namespaces, &[]);
    let mut socket = relays.socket(2, "/connect", &relays.jwt("ada", &json!({"wrs": {"receive": ["room:*"]}})));
    let frames = relays.call(&mut socket, &json!({"op": "subscribe", "channel": "room:1"}));
    assert_eq!(frames.last().unwrap()["event"], "open");
    (relays, socket)
}

/// The messages and the names of the events that arrive within 10 seconds.
fn received(relays: &mut Relays, socket: &mut Socket) -> Vec<Value> {
    relays.wait(Duration::from_secs(10));
    relays.frames(socket).iter().map(|frame| frame.get("event").unwrap_or(&frame["data"]).clone()).collect()
}

#[test]
fn messages_outlive_their_relays_and_reach_one_that_was_stalled() {
    on_each_engine(|kind| {
        let (mut relays, mut socket) = start(kind);
        relays.stall(2);
        relays.manage(0, "POST", MESSAGES, "a");
        relays.kill(0);
        relays.manage(1, "POST", MESSAGES, "b");
        relays.stop(1);
        assert!(received(&mut relays, &mut socket).is_empty());
        relays.resume(2);
        let new = relays.add_relay();
        relays.manage(new, "POST", MESSAGES, "c");
        assert_eq!(received(&mut relays, &mut socket), ["a", "b", "c"]);
    });
}

#[test]
fn a_failover_that_loses_messages_is_a_gap() {
    on_each_engine(|kind| {
        let (mut relays, mut socket) = start(kind);
        relays.manage(0, "POST", MESSAGES, "kept");
        relays.pause_replication();
        relays.manage(0, "POST", MESSAGES, "lost");
        relays.fail_over(KEY);
        assert_eq!(received(&mut relays, &mut socket), ["kept", "lost", "gap", "kept"]);
    });
}

#[test]
fn publishes_get_503_while_the_engine_is_full_or_unreachable() {
    on_each_engine(|kind| {
        let (mut relays, mut socket) = start(kind);
        relays.fill(true);
        assert_eq!(relays.request(0, "POST", MESSAGES, API_TOKEN, "", "a").status, 503);
        relays.fill(false);
        relays.cut_off_engine();
        assert_eq!(relays.request(0, "POST", MESSAGES, API_TOKEN, "", "b").status, 503);
        relays.reconnect_engine();
        assert!(received(&mut relays, &mut socket).is_empty());
        relays.manage(0, "POST", MESSAGES, "c");
        assert_eq!(received(&mut relays, &mut socket), ["c"]);
    });
}

#[test]
fn a_moved_slot_resets_a_history_and_keeps_its_messages() {
    let (mut relays, mut socket) = start(Kind::Cluster);
    relays.start_moving_slot(KEY);
    relays.manage(0, "POST", MESSAGES, "a");
    assert!(relays.move_one_key());
    relays.manage(1, "POST", MESSAGES, "b");
    relays.finish_moving_slot();
    relays.manage(0, "POST", MESSAGES, "c");
    assert_eq!(received(&mut relays, &mut socket), ["a", "gap", "a", "b", "c"]);
}

#[test]
fn a_publish_in_flight_fails_as_soon_as_its_entry_is_deleted() {
    let (mut relays, _subscriber) = start(Kind::Single);
    let mut publisher = relays.socket(0, "/connect", API_TOKEN);
    relays.manage(0, "POST", MESSAGES, "a");
    relays.frames(&mut publisher);
    relays.hold_packets(0, true);
    assert!(
        relays.call(&mut publisher, &json!({"op": "publish", "id": 1, "channel": "room:1", "data": "b"})).is_empty()
    );
    let post = relays.send(0, "POST", MESSAGES, API_TOKEN, "", "c");
    relays.manage(0, "DELETE", "/reset", "");
    assert_eq!(relays.response(&post).map(|response| response.status), Some(404));
    let frames = relays.frames(&mut publisher);
    assert!(matches!(&frames[..], [error] if error["id"] == 1 && error["status"] == 404), "{frames:?}");
}

/// Publishes to `room:1` to `room:4` at once, and returns the statuses. All but the first wait for the same pipeline.
fn publish_together(relays: &mut Relays) -> Vec<u16> {
    relays.hold_packets(0, true);
    let post = |number| relays.send(0, "POST", &format!("/channels/room:{number}/messages"), API_TOKEN, "", "a");
    let posts: Vec<Socket> = (1..=4).map(post).collect();
    relays.hold_packets(0, false);
    relays.wait(Duration::from_secs(2));
    posts.iter().map(|post| relays.response(post).unwrap().status).collect()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_refused_call_for_several_histories_is_split_and_logged_once() {
    for (code, statuses) in [("CROSSSLOT", [200; 4]), ("NOPERM", [200, 200, 503, 200])] {
        let (mut relays, _subscriber) = start(Kind::Single);
        assert_eq!(publish_together(&mut relays), [200; 4]);
        match code {
            "CROSSSLOT" => relays.engine().refuses_mixed_slots = true,
            _ => relays.engine().denied_keys = ["wrs:{room:3}".to_owned()].into(),
        }
        for _ in 0..2 {
            assert_eq!(publish_together(&mut relays), statuses, "{code}");
        }
        let history = relays.manage(1, "GET", "/channels/room:4/messages?since=all", "");
        assert_eq!(history.as_array().map(Vec::len), Some(3), "{history}");
        relays.wait(Duration::from_secs(60));
        let lines = &relays.node(0).lines;
        let notices: Vec<_> = lines.iter().filter(|line| line.contains("engine-calls-split")).collect();
        assert!(matches!(notices[..], [line] if line.contains(code)), "{lines:#?}");
    }
}

fn subscribe(relays: &mut Relays, since: &str) -> Socket {
    let token = relays.jwt("bob", &json!({"wrs": {"receive": ["room:*"]}}));
    relays.socket(2, &format!("/connect?channels=room:1&since={since}"), &token)
}

#[test]
#[ignore = "long: scripts/test-long"]
fn following_a_followed_channel_from_now_costs_the_engine_nothing() {
    on_each_engine(|kind| {
        let (mut relays, _subscriber) = start(kind);
        relays.manage(0, "POST", MESSAGES, "before");
        let calls = relays.engine().script_calls;
        let sockets: Vec<Socket> = (0..20).map(|_| subscribe(&mut relays, "now")).collect();
        assert_eq!(relays.engine().script_calls, calls);
        relays.manage(0, "POST", MESSAGES, "after");
        for mut socket in sockets {
            assert_eq!(received(&mut relays, &mut socket)[..3], ["hello", "open", "after"]);
        }
    });
}

#[test]
fn the_engine_sends_a_history_of_several_pages_once_for_many_readers() {
    let history = json!({"size": 100, "bytes": "1MiB"});
    let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true, "history": history}});
    let mut relays = Relays::start_with_shards(Kind::Single, &[1, 2, 3], &namespaces, &[]);
    let message = |number: usize| format!("{number:06000}");
    for number in 0..100 {
        relays.manage(0, "POST", MESSAGES, &message(number));
    }
    let before = relays.engine().script_reply_bytes;
    let read = |relays: &mut Relays| {
        let mut socket = subscribe(relays, "all");
        relays.wait(Duration::from_millis(50));
        let frames = relays.frames(&mut socket);
        relays.disconnect(&socket);
        frames.iter().filter_map(|frame| Some(frame["data"].as_str()?.to_owned())).collect::<Vec<_>>()
    };
    for oldest in 0..20 {
        assert!(read(&mut relays) == Vec::from_iter((oldest..oldest + 100).map(message)), "from {oldest}");
        relays.manage(0, "POST", MESSAGES, &message(oldest + 100));
    }
    let sent = relays.engine().script_reply_bytes - before;
    assert!((600_000..800_000).contains(&sent), "{sent} bytes");
    relays.flush();
    relays.manage(0, "POST", MESSAGES, "new");
    assert_eq!(read(&mut relays), ["new"]);
}
