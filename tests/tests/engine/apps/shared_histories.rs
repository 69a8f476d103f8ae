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
