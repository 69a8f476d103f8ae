//! What readers, webhooks and feeds get when the engine's replication id changes.

use std::time::Duration;

use bytes::BufMut;
use serde_json::{Value, json};
use wrs_core::shared::Reply;
use wrs_tests::kit::client::UPGRADE;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, on_each_engine};
use super::webhook_options::header;

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "wrs:{room:1}";
const POSITIONS: &str = "wrs:{room:1}:positions";
const ROOM: &str = "/channels/room:1";
/// The length of a stored header up to the end of its replication id.
const PLAIN_HEADER_BYTES: usize = 81;

fn start(kind: Kind) -> Relays {
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "shared": true, "history": {"size": 5, "ttl": "1h"}, "closable": true},
        "device": {"pattern": "pub-sub", "shared": true, "wildcards": true},
    });
    let mut relays = Relays::start(kind, 2, &namespaces, &["WRS_HOOKS=true"]);
    relays.wait(4 * SECOND);
    relays
}

/// Returns the message's cursor.
fn publish(relays: &mut Relays, text: &str) -> String {
    relays.manage(0, "POST", &format!("{ROOM}/messages"), text)["cursor"].as_str().unwrap().to_owned()
}

/// Fails over, and waits for the longest pause before a link reconnects.
fn fail_over(relays: &mut Relays) {
    relays.fail_over(KEY);
    relays.wait(6 * SECOND);
}

fn read(relays: &mut Relays, since: &str) -> Value {
    body(&relays.request(1, "GET", &format!("{ROOM}/messages?since={since}"), API_TOKEN, "", ""))
}

fn texts(page: &Value) -> Vec<&str> {
    page["data"].as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap()).collect()
}

/// Checks that a cursor is reset, and returns the messages after its translation.
#[track_caller]
fn after_translation(relays: &mut Relays, cursor: &str) -> Option<Vec<String>> {
    let reset = read(relays, cursor);
    assert_eq!(json!([reset["resume"], reset["lost"]]), json!(["gap", null]));
    assert_eq!(reset["data"], read(relays, "all")["data"]);
    let rest = read(relays, reset.get("translated")?.as_str().unwrap());
    assert_eq!((&rest["resume"], rest.get("translated")), (&json!("exact"), None));
    Some(texts(&rest).into_iter().map(String::from).collect())
}

fn stored_header(relays: &mut Relays) -> Vec<u8> {
    let Reply::Bytes(header) = relays.command(&["LINDEX", KEY, "-1"]) else { panic!("there is no history") };
    header.into()
}

/// Returns its path.
fn add_webhook(relays: &mut Relays) -> String {
    let fields = json!({"url": "https://receiver.example/", "verify": false}).to_string();
    let created = body(&relays.request(0, "POST", &format!("{ROOM}/hooks"), API_TOKEN, "", &fields));
    format!("{ROOM}/hooks/{}", created["id"].as_str().unwrap())
}

/// Responds to the webhook's requests for three seconds. Returns the text or the type of each, and its id.
fn serve(relays: &mut Relays, status: u16) -> (Vec<String>, Vec<String>) {
    let (mut requests, end) = (Vec::new(), relays.now() + 3 * SECOND);
    while relays.now() < end {
        for (relay, call) in relays.take_calls() {
            let body: Value = serde_json::from_slice(&call.request.bytes[1]).unwrap();
            let text = body["data"]["data"].as_str().or(body["type"].as_str()).unwrap();
            requests.push((text.to_owned(), header(&call, "webhook-id").unwrap()));
            relays.respond(relay, &call, status, "");
        }
        relays.wait(SECOND / 10);
    }
    requests.into_iter().unzip()
}

#[test]
fn a_cursor_is_translated_to_the_smaller_of_its_offset_and_the_end_of_its_generation() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let [behind, _] = ["a", "b"].map(|text| publish(&mut relays, text));
        relays.pause_replication();
        let ahead = publish(&mut relays, "lost");
        fail_over(&mut relays);
        publish(&mut relays, "c");
        assert_eq!(after_translation(&mut relays, &behind).unwrap(), ["b", "c"]);
        assert_eq!(after_translation(&mut relays, &ahead).unwrap(), ["c"]);
        assert_eq!(after_translation(&mut relays, "q8Zt1LmC-1"), None);
        // An eviction beyond the translated cursor is part of the same gap.
        for text in ["d", "e", "f", "g"] {
            publish(&mut relays, text);
        }
        assert_eq!(after_translation(&mut relays, &behind).unwrap(), ["c", "d", "e", "f", "g"]);
    });
}

#[test]
fn a_history_lists_eight_generations() {
    let mut relays = start(Kind::Single);
    let mut cursors = Vec::new();
    for number in 0..9 {
        cursors.push(publish(&mut relays, &number.to_string()));
        fail_over(&mut relays);
    }
    assert_eq!(after_translation(&mut relays, &cursors[0]), None);
    assert!(after_translation(&mut relays, &cursors[1]).is_some());
    assert_eq!(after_translation(&mut relays, &cursors[7]).unwrap(), ["8"]);
}

#[test]
fn every_transport_reports_the_translated_cursor() {
    let mut relays = start(Kind::Single);
    let cursor = publish(&mut relays, "a");
    let subscribe = |relays: &mut Relays| {
        let paths = ["/stream?", "/events?", "/messages?wait=30s&"].map(|path| format!("{ROOM}{path}"));
        let paths = paths.into_iter().chain(["/stream?channels=room:1&", "/events?channels=room:1&"].map(String::from));
        let mut sockets: Vec<_> =
            paths.map(|path| relays.send(1, "GET", &format!("{path}since={cursor}"), API_TOKEN, "", "")).collect();
        let upgrade = format!("{UPGRADE}Sec-WebSocket-Protocol: wrs.cursor\r\n");
        sockets.push(relays.send(1, "GET", &format!("{ROOM}/connect?since={cursor}"), API_TOKEN, &upgrade, ""));
        let mut multiplexed = relays.socket(1, "/connect", API_TOKEN);
        relays.call(&mut multiplexed, &json!({"op": "subscribe", "channel": "room:1", "since": cursor}));
        sockets.push(multiplexed);
        sockets
    };
    let connected = subscribe(&mut relays);
    fail_over(&mut relays);
    let resumed = subscribe(&mut relays);
    let field = format!(r#""translated":{}"#, read(&mut relays, "all")["cursor"]);
    for socket in connected.iter().chain(&resumed) {
        let received = relays.node(socket.relay).text(socket.conn);
        assert_eq!(received.matches(&field).count(), 1, "{received}");
    }
}

#[test]
fn a_webhook_gets_the_surviving_messages_under_their_ids_and_then_one_gap() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let webhook = add_webhook(&mut relays);
        publish(&mut relays, "a");
        assert_eq!(serve(&mut relays, 200).0, ["a"]);
        let cursor = ["b", "c"].map(|text| publish(&mut relays, text));
        let (_, failed) = serve(&mut relays, 500);
        relays.pause_replication();
        publish(&mut relays, "lost");
        relays.fail_over(KEY);
        serve(&mut relays, 500);
        // A generation without a message adds no gap of its own.
        relays.fail_over(KEY);
        serve(&mut relays, 500);
        publish(&mut relays, "d");
        assert_eq!(relays.manage(0, "GET", &webhook, "")["lag"], 3);
        relays.wait(8 * SECOND);
        let (texts, ids) = serve(&mut relays, 200);
        assert_eq!(texts, ["b", "c", "gap", "d"]);
        assert_eq!(ids[0], failed[0]);
        assert!(ids[1].ends_with(&format!("{}_{}", cursor[0], cursor[1])), "{ids:?}");
        relays.manage(0, "POST", &format!("{webhook}/replay?since={}", cursor[0]), "");
        assert_eq!(serve(&mut relays, 200).0, ["c", "gap", "d"]);
    });
}

#[test]
fn a_webhook_continues_after_the_engine_has_lost_its_generation() {
    let mut relays = start(Kind::Single);
    add_webhook(&mut relays);
    publish(&mut relays, "a");
    assert_eq!(serve(&mut relays, 200).0, ["a"]);
    relays.engine().save(0);
    fail_over(&mut relays);
    publish(&mut relays, "lost");
    assert_eq!(serve(&mut relays, 200).0, ["gap", "lost"]);
    relays.engine().restart_from_file(0);
    relays.wait(3 * SECOND);
    publish(&mut relays, "b");
    assert_eq!(serve(&mut relays, 200).0, ["gap", "b"]);
}

/// A full engine does not store the generation that a read starts, but it stores the webhook's position in that generation.
#[test]
fn a_new_owner_continues_a_webhook_whose_generation_is_lost() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        add_webhook(&mut relays);
        publish(&mut relays, "a");
        assert_eq!(serve(&mut relays, 200).0, ["a"]);
        relays.fill(true);
        fail_over(&mut relays);
        assert_eq!(serve(&mut relays, 200).0, ["gap"]);
        relays.kill(0);
        relays.kill(1);
        relays.fail_over(KEY);
        relays.fill(false);
        let relay = relays.add_relay();
        relays.wait(12 * SECOND);
        relays.manage(relay, "POST", &format!("{ROOM}/messages"), "b");
        assert_eq!(serve(&mut relays, 200).0, ["gap", "b"]);
    });
}

#[test]
fn a_malformed_ancestry_is_logged_and_the_position_is_kept() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        add_webhook(&mut relays);
        publish(&mut relays, "a");
        assert_eq!(serve(&mut relays, 200).0, ["a"]);
        relays.kill(0);
        relays.kill(1);
        relays.command(&["HSET", POSITIONS, "ancestry", "malformed"]);
        let relay = relays.add_relay();
        relays.wait(12 * SECOND);
        relays.manage(relay, "POST", &format!("{ROOM}/messages"), "b");
        assert_eq!(serve(&mut relays, 200).0, ["b"]);
        assert!(relays.node(relay).log.contains(&"engine-error"));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_feed_gets_the_surviving_messages_under_their_cursors_and_a_gap_between_the_generations() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": "room:*"}});
        relays.manage(0, "PUT", "/channels/feed:app", &feed.to_string());
        let copied = publish(&mut relays, "copied");
        relays.wait(3 * SECOND);
        relays.engine().denied_keys.insert("wrs:{feed:app}".to_owned());
        let waiting = ["a", "b"].map(|text| publish(&mut relays, text));
        fail_over(&mut relays);
        let new = publish(&mut relays, "c");
        relays.engine().denied_keys.clear();
        relays.wait(10 * SECOND);
        let records = relays.manage(1, "GET", "/channels/feed:app/messages?since=all", "");
        let mut copies: Vec<Value> = Vec::new();
        for record in records.as_array().unwrap() {
            let copy = json!([record["data"], record["source"]["cursor"]]);
            // The copy that was in flight is repeated.
            if !copies.contains(&copy) {
                copies.push(copy);
            }
        }
        let gap = json!([r#"{"lost":null}"#, new.replace("-4", "-3")]);
        assert_eq!(json!(copies), json!([["copied", copied], ["a", waiting[0]], ["b", waiting[1]], gap, ["c", new]]));
        assert_eq!(records.as_array().unwrap().len(), copies.len() + 1);
        assert!(relays.keys().iter().all(|key| !key.contains(":marks:")));
    });
}

#[test]
fn a_webhook_gets_no_gap_after_the_end_of_a_stream() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        add_webhook(&mut relays);
        publish(&mut relays, "a");
        relays.manage(0, "POST", &format!("{ROOM}/close"), "");
        serve(&mut relays, 500);
        fail_over(&mut relays);
        assert_eq!(serve(&mut relays, 200).0, ["a", "closed"]);
        fail_over(&mut relays);
        assert_eq!(serve(&mut relays, 200).0, [""; 0]);
    });
}

#[test]
fn a_webhook_gets_a_gap_if_a_failover_has_replaced_the_end_of_a_stream() {
    let mut relays = start(Kind::Single);
    add_webhook(&mut relays);
    publish(&mut relays, "a");
    assert_eq!(serve(&mut relays, 200).0, ["a"]);
    relays.pause_replication();
    publish(&mut relays, "lost");
    fail_over(&mut relays);
    relays.manage(0, "POST", &format!("{ROOM}/close"), "");
    let (texts, _) = serve(&mut relays, 200);
    assert_eq!(texts[texts.len() - 2..], ["gap", "closed"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_feed_gets_no_gap_after_the_end_of_a_stream() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": "room:*"}});
        relays.manage(0, "PUT", "/channels/feed:app", &feed.to_string());
        relays.wait(3 * SECOND);
        relays.engine().denied_keys.insert("wrs:{feed:app}".to_owned());
        publish(&mut relays, "a");
        relays.manage(0, "POST", &format!("{ROOM}/close"), "");
        fail_over(&mut relays);
        relays.engine().denied_keys.clear();
        relays.wait(10 * SECOND);
        let records = relays.manage(1, "GET", "/channels/feed:app/messages?since=all", "");
        let names: Vec<_> = records.as_array().unwrap().iter().filter_map(|record| record["name"].as_str()).collect();
        assert!(!names.is_empty() && names.iter().all(|name| *name == "wrs.feed.closed"), "{records}");
        assert!(relays.keys().iter().all(|key| !key.contains(":marks:")));
    });
}

#[test]
fn a_backup_causes_no_gap() {
    let mut relays = start(Kind::Single);
    add_webhook(&mut relays);
    // The second round is in a generation that a failover has started.
    for gaps in [0, 1] {
        let mut socket = relays.socket(1, "/connect", API_TOKEN);
        for channel in ["room:1", "device:*"] {
            relays.call(&mut socket, &json!({"op": "subscribe", "channel": channel}));
        }
        relays.wait(SECOND);
        relays.frames(&mut socket);
        let cursor = publish(&mut relays, "before");
        relays.engine().back_up(0);
        relays.wait(3 * SECOND);
        publish(&mut relays, "after");
        assert_eq!(serve(&mut relays, 200).0, [&["gap"][..gaps], &["before", "after"]].concat());
        let frames = relays.frames(&mut socket);
        assert_eq!(frames.iter().map(|frame| &frame["data"]).collect::<Vec<_>>(), ["before", "after"], "{frames:?}");
        assert_eq!(read(&mut relays, &cursor)["resume"], "exact");
        // Older relays reset a history whose header is any longer.
        assert_eq!(stored_header(&mut relays).len() == PLAIN_HEADER_BYTES, gaps == 0);
        fail_over(&mut relays);
    }
}

#[test]
fn a_backup_does_not_hide_a_failback_or_a_restart() {
    for fault in [
        |relays: &mut Relays| relays.engine().fail_over(0, true),
        |relays: &mut Relays| relays.engine().restart_from_file(0),
    ] {
        let mut relays = start(Kind::Single);
        let cursor = publish(&mut relays, "a");
        relays.engine().save(0);
        relays.pause_replication();
        publish(&mut relays, "lost");
        fault(&mut relays);
        relays.engine().back_up(0);
        relays.wait(3 * SECOND);
        assert_eq!(after_translation(&mut relays, &cursor), Some(Vec::new()));
    }
}

#[test]
fn a_header_of_an_older_relay_is_read_and_gets_generations() {
    let mut relays = start(Kind::Single);
    let forgotten = publish(&mut relays, "a");
    fail_over(&mut relays);
    publish(&mut relays, "b");
    // An older relay replaces the log id, and drops the list.
    let stored = stored_header(&mut relays);
    let mut plain = stored[..8].to_vec();
    plain.put_f64(7.0);
    plain.extend(&stored[16..PLAIN_HEADER_BYTES]);
    relays.engine().command(&[&b"LSET"[..], KEY.as_bytes(), b"-1", &plain]);
    assert_eq!(after_translation(&mut relays, &forgotten), None);
    assert_eq!(publish(&mut relays, "c"), "00000007-3");
    assert_eq!(stored_header(&mut relays).len(), PLAIN_HEADER_BYTES);
    // Nothing proves which process has started this log.
    relays.engine().back_up(0);
    assert_eq!(after_translation(&mut relays, "00000007-2").unwrap(), ["c"]);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation::*, OF_GENERATIONS, switch_on};
    for (fault, what) in OF_GENERATIONS {
        let scenario: fn() = match fault {
            RenamesOldMessages => a_webhook_gets_the_surviving_messages_under_their_ids_and_then_one_gap,
            ForgetsLostGeneration => a_webhook_continues_after_the_engine_has_lost_its_generation,
            IgnoresStoredAncestry => a_new_owner_continues_a_webhook_whose_generation_is_lost,
            IgnoresSameProcess => a_backup_causes_no_gap,
            _ => a_cursor_is_translated_to_the_smaller_of_its_offset_and_the_end_of_its_generation,
        };
        switch_on(Some(*fault));
        let result = std::panic::catch_unwind(scenario);
        switch_on(None);
        assert!(result.is_err(), "no scenario fails if {what}");
    }
}
