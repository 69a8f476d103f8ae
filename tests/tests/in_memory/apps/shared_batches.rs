//! The opens and reads of different histories share calls and round trips, within each account's turn.

use std::ops::Range;
use std::time::Duration;

use serde_json::json;
use wrs_core::shared::Reply;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, Socket, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);

/// Two relays with the quotas of `wrs init`, under which a user's first use opens a channel twice.
fn start(kind: Kind) -> Relays {
    let room = json!({
        "pattern": "pub-sub", "shared": true, "history": {"size": 1000, "bytes": "1MiB"}, "maxChannelsPerUser": 100,
        "allow": {"channels": "room:*", "may": "receive"},
    });
    let mut relays = Relays::start_with_shards(kind, &[1, 1], &json!({"room": room}), &["WRS_MAX_CREATE_RATE=100"]);
    relays.wait(SECOND);
    relays
}

/// Holds the packets of relay 0, and asks it for the messages of these rooms.
fn request_reads(relays: &mut Relays, rooms: Range<usize>, token: &str) -> Vec<Socket> {
    relays.hold_packets(0, true);
    let target = |room| format!("/channels/room:{room}/messages?since=all&wait=0&limit=1000");
    rooms.map(|room| relays.send(0, "GET", &target(room), token, "", "")).collect()
}

/// Reads rooms at once. Returns the first message of each, or else its status.
fn read_together(relays: &mut Relays, rooms: Range<usize>) -> Vec<String> {
    let reads = request_reads(relays, rooms, API_TOKEN);
    relays.hold_packets(0, false);
    let result = |read| {
        let response = relays.response(read).unwrap();
        body(&response)["data"][0]["data"].as_str().map_or(response.status.to_string(), str::to_owned)
    };
    reads.iter().map(result).collect()
}

/// Gives each room its number as a message, through relay 1.
fn publish_numbers(relays: &mut Relays, rooms: Range<usize>) {
    for room in rooms {
        relays.manage(1, "POST", &format!("/channels/room:{room}/messages"), &room.to_string());
    }
}

fn count_histories(relays: &Relays) -> usize {
    relays.keys().iter().filter(|key| key.starts_with("wrs:{room:")).count()
}

#[test]
fn the_messages_around_an_invalid_one_keep_their_order() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let messages = ["text", "video", "text"].iter().zip(1..);
        let messages = messages.map(|(kind, data)| json!({"channels": ["room:1"], "type": kind, "data": data}));
        let text = json!({"messages": Vec::from_iter(messages)}).to_string();
        assert_eq!(relays.manage(0, "POST", "/messages?errors=each", &text)[1]["status"], 400);
        let history = relays.manage(1, "GET", "/channels/room:1/messages?since=all&wait=0", "");
        assert_eq!(Vec::from_iter(history.as_array().unwrap().iter().map(|kept| &kept["data"])), ["1", "3"]);
    });
}

#[test]
fn a_page_subscribes_to_50_new_channels_within_12_round_trips() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let mut page = relays.socket(0, "/connect", &relays.jwt("ada", &json!({})));
        relays.hold_packets(0, true);
        for room in 0..50 {
            relays.write_text(&page, &json!({"op": "subscribe", "channel": format!("room:{room}")}).to_string());
        }
        let mut opened = 0;
        let round_trips = (1..100).find(|_| {
            relays.wait(SECOND / 100);
            relays.pass_round_trip(0);
            opened += relays.frames(&mut page).iter().filter(|frame| frame["event"] == "open").count();
            opened == 50
        });
        eprintln!("{round_trips:?} round trips");
        assert!(matches!(round_trips, Some(4..=12)));
    });
}

#[test]
fn opens_and_reads_share_calls_beyond_the_size_of_one() {
    let mut relays = start(Kind::Single);
    publish_numbers(&mut relays, 0..70);
    let before = relays.engine().script_calls;
    assert_eq!(read_together(&mut relays, 0..70), Vec::from_iter((0..70).map(|room| room.to_string())));
    let calls = relays.engine().script_calls - before;
    assert!(calls <= 8, "{calls} calls");
}

#[test]
fn each_history_of_a_call_has_its_own_error() {
    for fault in ["WRONGTYPE", "NOPERM"] {
        // With entries, the reads meet the fault. Otherwise the opens do.
        for has_entries in [false, true] {
            let mut relays = start(Kind::Single);
            publish_numbers(&mut relays, 0..5);
            if has_entries {
                read_together(&mut relays, 0..5);
            }
            match fault {
                "WRONGTYPE" => _ = relays.command(&["SET", "wrs:{room:3}", "text"]),
                _ => relays.engine().denied_keys = ["wrs:{room:3}".to_owned()].into(),
            }
            assert_eq!(read_together(&mut relays, 0..5), ["0", "1", "2", "503", "4"], "{fault}");
            assert!(relays.node(0).lines.iter().any(|line| line.contains(fault)));

            // Publishes still share their calls.
            relays.hold_packets(0, true);
            for room in [0, 1, 2, 4] {
                relays.send(0, "POST", &format!("/channels/room:{room}/messages"), API_TOKEN, "", "x");
            }
            relays.engine().script_calls = 0;
            relays.hold_packets(0, false);
            assert!(matches!(relays.engine().script_calls, 1..=2), "{fault}");
        }
    }
}

#[test]
fn failed_reads_do_not_keep_a_damaged_history_from_expiring() {
    let mut relays = start(Kind::Single);
    publish_numbers(&mut relays, 0..3);
    assert_eq!(read_together(&mut relays, 0..3), ["0", "1", "2"]);
    let keys = ["wrs:{room:1}", "wrs:{room:2}"];
    relays.command(&["LSET", keys[1], "0", "damaged"]);
    for key in keys {
        relays.command(&["PEXPIRE", key, "60000"]);
    }
    assert_eq!(read_together(&mut relays, 0..3), ["0", "1", "503"]);
    let is_renewed = keys.map(|key| matches!(relays.command(&["PTTL", key]), Reply::Integer(60_001..)));
    assert_eq!(is_renewed, [true, false]);
}

#[test]
fn calls_for_several_histories_run_on_an_engine_that_is_full_or_refuses_writes() {
    for is_full in [true, false] {
        let mut relays = start(Kind::Single);
        publish_numbers(&mut relays, 0..3);
        relays.fill(is_full);
        relays.engine().refuses_writes = !is_full;
        relays.wait(2 * SECOND);
        assert_eq!(read_together(&mut relays, 0..5), ["0", "1", "2", "200", "200"]);
        assert_eq!(count_histories(&relays), 3);
    }
}

#[test]
fn a_call_checks_the_memory_once_unless_the_engine_is_under_half_full() {
    for (percent, checks, histories) in [(49, false, 10), (50, true, 10), (75, true, 0)] {
        let mut relays = start(Kind::Single);
        relays.engine().used_memory = relays.engine().max_memory * percent / 100;
        relays.wait(SECOND + SECOND / 2);
        (relays.engine().script_calls, relays.engine().memory_queries) = (0, 0);
        assert_eq!(read_together(&mut relays, 0..10), ["200"; 10]);
        let expected = if checks { relays.engine().script_calls } else { 0 };
        assert_eq!((relays.engine().memory_queries, count_histories(&relays)), (expected, histories), "{percent} %");
    }
}

#[test]
fn an_old_probe_does_not_replace_the_check_of_the_memory() {
    let mut relays = start(Kind::Single);
    relays.stall(0);
    relays.wait(3 * SECOND);
    relays.engine().used_memory = relays.engine().max_memory / 5 * 4;
    let put = relays.send(0, "PUT", "/channels/room:1", API_TOKEN, "", "{}");
    relays.resume(0);
    relays.wait_until(SECOND, |relays| relays.response(&put).is_some());
    assert_eq!(count_histories(&relays), 0);
}

#[test]
fn a_user_gets_four_pages_or_many_small_reads_in_a_round_trip() {
    // The messages of each room, their size, the rooms, and the most reads that end together.
    for (count, size, rooms, expected) in [(2, 125_000, 7, 4), (1_000, 1, 6, 4), (1, 60_000, 24, 16), (2, 200, 51, 50)]
    {
        let mut relays = start(Kind::Single);
        let lines = format!("\"{}\"\n", "x".repeat(size)).repeat(count);
        for room in 0..rooms {
            let target = format!("/channels/room:{room}/messages");
            relays.request(0, "POST", &target, API_TOKEN, "Content-Type: application/x-ndjson\r\n", &lines);
        }
        let token = relays.jwt("eve", &json!({}));
        // The second time, the relay has the rows in its cache.
        for _ in 0..2 {
            let mut reads = request_reads(&mut relays, 0..rooms, &token);
            let mut ended = Vec::new();
            for _ in 0..6 {
                relays.pass_round_trip(0);
                let done: Vec<_> = reads.extract_if(.., |read| relays.response(read).is_some()).collect();
                for read in &done {
                    assert_eq!(body(&relays.response(read).unwrap())["data"].as_array().unwrap().len(), count);
                }
                ended.push(done.len());
            }
            assert_eq!((reads.len(), ended.iter().max()), (0, Some(&expected)), "{count} of {size} bytes: {ended:?}");
            relays.hold_packets(0, false);
        }
    }
}

#[test]
fn subscriptions_whose_first_read_was_too_large_get_every_message_once() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let large = "x".repeat(200_000);
        relays.manage(1, "POST", "/channels/room:5/messages", &large);
        let channels = Vec::from_iter((0..30).map(|room| format!("room:{room}"))).join(",");
        let target = format!("/connect?channels={channels}&since=all");
        let mut page = relays.socket(0, &target, &relays.jwt("ada", &json!({})));
        relays.wait(2 * SECOND);
        publish_numbers(&mut relays, 5..6);
        let frames = relays.frames(&mut page);
        assert!(frames.iter().filter_map(|frame| frame["data"].as_str()).eq([large.as_str(), "5"]));
    });
}

#[test]
fn large_messages_use_up_a_turn_even_if_none_is_returned() {
    // Earlier small messages hide the large one from the estimate. The second target only opens the history.
    for (small, target) in [(0, "/messages?since=now&wait=0"), (0, ""), (100, "/messages?since=now&wait=0")] {
        let allow = json!({"channels": "room:*", "may": "receive"});
        let room =
            json!({"pattern": "pub-sub", "shared": true, "history": {"size": 1, "bytes": "1MiB"}, "allow": allow});
        let mut relays = Relays::start_with_shards(Kind::Single, &[1], &json!({"room": room}), &[]);
        relays.wait(SECOND);
        for room in 0..9 {
            for text in std::iter::repeat_n("x".to_owned(), small).chain(["x".repeat(900_000)]) {
                relays.manage(0, "POST", &format!("/channels/room:{room}/messages"), &text);
            }
        }
        let token = relays.jwt("eve", &json!({}));
        relays.hold_packets(0, true);
        let request = |room| relays.send(0, "GET", &format!("/channels/room:{room}{target}"), &token, "", "");
        let mut waiting: Vec<_> = (0..9).map(request).collect();
        for _ in 0..12 {
            relays.pass_round_trip(0);
            let is_done = |socket: &mut Socket| relays.response(socket).is_some_and(|response| response.status == 200);
            let ended = waiting.extract_if(.., is_done).count();
            assert!(ended <= 5, "{ended} of {target:?} after {small} small messages");
        }
        assert!(waiting.is_empty());
    }
}
