//! Relays remove what the engine stores beyond the limits, and nothing else.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_core::shared::Reply;
use wrs_tests::kit::node::START;
use wrs_tests::sim::shared::stored::{self, key_of};

use super::app::API_TOKEN;
use super::relays::{Kind, Relays, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const LEASES: &str = "wrs:{revocations}:nodes";
const IDLE_ROOMS: usize = 12;

fn namespaces(size: u64) -> Value {
    let history = json!({"size": size, "ttl": "1h"});
    json!({
        "room": {"pattern": "pub-sub", "shared": true, "history": history},
        "device": {"pattern": "pub-sub", "shared": true, "history": history, "wildcards": true},
    })
}

fn start(kind: Kind, count: usize, size: u64) -> Relays {
    let mut relays = Relays::start(kind, count, &namespaces(size), &[]);
    relays.wait(2 * SECOND);
    relays
}

/// The engine gets no call until the relays next run.
fn reload(relays: &mut Relays, relay: usize, size: u64) {
    relays.node(relay).reload(&Reload::namespaces(Ok(namespaces(size).to_string().as_bytes()), &Config::default()));
}

fn publish(relays: &mut Relays, channel: &str, count: usize) {
    let (target, lines) = (format!("/channels/{channel}/messages"), "x\n".repeat(count));
    assert_eq!(
        relays.request(0, "POST", &target, API_TOKEN, "Content-Type: application/x-ndjson\r\n", &lines).status,
        200
    );
}

fn readable(relays: &mut Relays, relay: usize, channel: &str) -> usize {
    relays.manage(relay, "GET", &format!("/channels/{channel}/messages?since=all"), "").as_array().unwrap().len()
}

fn stored_rows(relays: &mut Relays, channel: &str) -> usize {
    let key = relays.keys().into_iter().find(|key| key.ends_with(&format!("{{{channel}}}"))).unwrap();
    stored::rows(relays.engine(), &key).len()
}

fn keys_with(relays: &Relays, part: &str) -> Vec<String> {
    relays.keys().into_iter().filter(|key| key.contains(part)).collect()
}

/// The messages that a relay's cleanup has removed, and the tasks that it has deferred.
fn cleanup_counts(relays: &mut Relays, relay: usize) -> [u64; 2] {
    let text = String::from_utf8(relays.request(relay, "GET", "/metrics", API_TOKEN, "", "").body).unwrap();
    ["removed", "deferred"].map(|kind| {
        let name = format!("wrs_engine_cleanup_{kind}_total ");
        text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap()
    })
}

fn limit_events(relays: &mut Relays, relay: usize) -> Vec<String> {
    relays.node(relay).lines.iter().filter(|line| line.contains("engine-limits-")).cloned().collect()
}

fn leases(relays: &mut Relays) -> Vec<String> {
    let reply = relays.command(&["HVALS", LEASES]);
    let Reply::Array(values) = reply else { panic!("{reply:?}") };
    let text = |value| if let Reply::Bytes(bytes) = value { String::from_utf8(bytes.into()).ok() } else { None };
    values.into_iter().filter_map(text).filter(|value| value.contains(" v")).collect()
}

/// Lets seconds pass while another relay renews its lease, which has `middle` between its two times.
fn wait_beside_other(relays: &mut Relays, middle: &str, seconds: u64) {
    for _ in 0..seconds {
        let now = (START + relays.now().as_secs()) * 1_000;
        relays.command(&["HSET", LEASES, "00000000000000aa", &format!("{now} {middle} {now}")]);
        relays.wait(SECOND);
    }
}

/// Lets seconds pass, and returns those in which a scan has read the histories. Only that takes so many scripts.
fn seconds_with_scans(relays: &mut Relays, seconds: u64) -> Vec<u64> {
    let has_scan = |_: &u64| {
        let before = relays.engine().script_calls;
        relays.wait(SECOND);
        relays.engine().script_calls - before >= IDLE_ROOMS
    };
    (1..=seconds).filter(has_scan).collect()
}

fn fill_idle_rooms(relays: &mut Relays) {
    for number in 0..IDLE_ROOMS {
        publish(relays, &format!("room:{number}"), 3);
    }
}

fn create_feed(relays: &mut Relays, name: &str) {
    let settings = json!({"pattern": "pub-sub", "history": {"size": 1_000}, "feed": {"channels": "room:*"}});
    relays.manage(0, "PUT", &format!("/channels/{name}"), &settings.to_string());
}

/// Creates a feed that cannot store records until `denied_keys` is cleared.
fn create_blocked_feed(relays: &mut Relays, name: &str) {
    create_feed(relays, name);
    relays.engine().denied_keys.insert(key_of(name));
}

fn publish_and_delete(relays: &mut Relays, room: &str) {
    publish(relays, room, 3);
    relays.manage(0, "DELETE", &format!("/channels/{room}?everywhere=true"), "");
}

#[test]
fn publishes_alone_keep_a_history_at_each_of_its_limits() {
    for history in [json!({"size": 3}), json!({"bytes": 3_000}), json!({"ttl": "3s"})] {
        let room = json!({"pattern": "pub-sub", "shared": true, "history": history});
        let relays = &mut Relays::start(Kind::Single, 1, &json!({"room": room}), &[]);
        let stored = [(); 5].map(|()| {
            relays.wait(SECOND);
            relays.manage(0, "POST", "/channels/room:1/messages", &"x".repeat(1_000));
            stored_rows(relays, "room:1")
        });
        assert_eq!(stored, [1, 2, 3, 3, 3], "{history}");
    }
}

#[test]
fn a_full_engine_gets_lower_limits_for_channels_that_nobody_uses() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 1, 10);
        relays.engine().scan_max = 2;
        let channels = ["room:1", "room:2", "room:3", "room:4", "device:1"];
        for channel in channels {
            publish(relays, channel, 5);
        }
        // Another application has the same channel under its own prefix.
        relays.command(&["RPUSH", "other:{room:1}", "not", "a", "history"]);
        relays.fill(true);
        reload(relays, 0, 2);
        relays.wait(4 * SECOND);
        assert_eq!(format!("{:?}", relays.command(&["LLEN", "other:{room:1}"])), "Integer(3)");
        relays.command(&["DEL", "other:{room:1}"]);
        assert_eq!(channels.map(|channel| stored_rows(relays, channel)), [2; 5]);
    });
}

#[test]
fn without_scan_a_read_or_a_refused_publish_trims_its_channel() {
    let relays = &mut start(Kind::Single, 1, 10);
    relays.engine().denied.insert("scan".to_owned());
    let channels = ["room:read", "room:published", "room:unused"];
    for channel in channels {
        publish(relays, channel, 5);
    }
    relays.fill(true);
    relays.wait(2 * SECOND);
    reload(relays, 0, 2);
    relays.wait(SECOND);
    assert!(relays.node(0).lines.iter().any(|line| line.contains("may not run SCAN")));
    assert_eq!(readable(relays, 0, "room:read"), 2);
    assert_eq!(relays.request(0, "POST", "/channels/room:published/messages", API_TOKEN, "", "x").status, 503);
    relays.wait(SECOND);
    assert_eq!(channels.map(|channel| stored_rows(relays, channel)), [2, 2, 5]);
}

#[test]
fn a_relay_that_awaits_its_reload_does_not_trim_by_the_old_limits() {
    let relays = &mut start(Kind::Single, 2, 2);
    reload(relays, 0, 10);
    publish(relays, "room:1", 5);
    relays.wait(2 * SECOND);
    assert_eq!(readable(relays, 1, "room:1"), 2);
    relays.wait(2 * SECOND);
    reload(relays, 1, 10);
    relays.wait(2 * SECOND);
    assert_eq!(readable(relays, 1, "room:1"), 5);
}

#[test]
fn an_undone_reload_on_one_relay_removes_nothing_and_is_logged() {
    on_each_engine(|kind| {
        let relays = &mut start(kind, 2, 10);
        publish(relays, "room:1", 5);
        relays.engine().used_memory = relays.engine().max_memory / 5 * 4;
        reload(relays, 0, 2);
        relays.wait(5 * SECOND);
        assert_eq!([0, 1].map(|relay| readable(relays, relay, "room:1")), [2, 5]);
        for (relay, here, there) in [(0, 2, 10), (1, 10, 2)] {
            let events = limit_events(relays, relay);
            let expected = format!("room has size {here} here and {there} on another relay");
            assert!(matches!(&events[..], [only] if only.contains(&expected)), "{events:?}");
        }

        reload(relays, 0, 10);
        relays.wait(3 * SECOND);
        publish(relays, "room:1", 1);
        assert_eq!([0, 1].map(|relay| readable(relays, relay, "room:1")), [6, 6]);
        assert!((0..2).all(|relay| limit_events(relays, relay)[1].contains("engine-limits-agree")));
        assert!(leases(relays).iter().all(|lease| !lease.contains("room")), "equal limits need only their digest");
    });
}

#[test]
fn relays_with_different_limits_trim_to_the_highest() {
    let relays = &mut start(Kind::Single, 2, 10);
    publish(relays, "room:1", 8);
    reload(relays, 0, 2);
    reload(relays, 1, 5);
    relays.wait(3 * SECOND);
    assert_eq!(stored_rows(relays, "room:1"), 5);
    relays.stop(1);
    relays.wait(3 * SECOND);
    assert_eq!(stored_rows(relays, "room:1"), 2);
}

#[test]
fn a_reload_of_all_relays_is_not_logged_as_a_difference() {
    let relays = &mut start(Kind::Single, 3, 10);
    for relay in 0..3 {
        reload(relays, relay, 2);
        relays.wait(SECOND / 4);
    }
    relays.wait(5 * SECOND);
    assert!((0..3).all(|relay| limit_events(relays, relay).is_empty()));
}

#[test]
fn beside_a_relay_with_unknown_limits_even_a_full_engine_is_not_trimmed() {
    // A relay with another file omits its limits until it has seen that the digests differ.
    let middle = "v13 r1";
    let relays = &mut start(Kind::Single, 1, 10);
    // Only the deferred task can find the room again.
    relays.engine().denied.insert("scan".to_owned());
    publish(relays, "room:1", 5);
    wait_beside_other(relays, middle, 2);
    relays.fill(true);
    reload(relays, 0, 2);
    wait_beside_other(relays, middle, 1);
    assert_eq!(readable(relays, 0, "room:1"), 2);
    wait_beside_other(relays, middle, 2);
    assert_eq!((stored_rows(relays, "room:1"), cleanup_counts(relays, 0)), (5, [0, 1]));
    assert!(limit_events(relays, 0)[0].contains("another relay has unknown limits"));
    relays.wait_until(15 * SECOND, |relays| cleanup_counts(relays, 0) == [3, 1]);
    assert_eq!(stored_rows(relays, "room:1"), 2);
}

#[test]
fn the_limits_of_another_relay_are_known_by_their_digest() {
    let relays = &mut start(Kind::Single, 1, 10);
    publish(relays, "room:1", 8);
    relays.engine().denied.insert("scan".to_owned());
    reload(relays, 0, 5);
    relays.wait(SECOND / 2);
    let own = leases(relays).remove(0);
    let middle = format!("v13 {}", own.split(' ').find(|part| part.starts_with('r')).unwrap());
    wait_beside_other(relays, &middle, 2);
    reload(relays, 0, 2);
    wait_beside_other(relays, &middle, 1);
    assert_eq!(readable(relays, 0, "room:1"), 2);
    wait_beside_other(relays, &middle, 1);
    assert_eq!(stored_rows(relays, "room:1"), 5);
}

#[test]
fn scans_back_off_until_one_removes_messages_or_memory_gets_shorter() {
    let pauses = |scans: Vec<u64>| scans.windows(2).map(|pair| (pair[1] - pair[0]) / 5 * 5).collect::<Vec<_>>();
    let relays = &mut start(Kind::Single, 1, 10);
    fill_idle_rooms(relays);
    relays.engine().used_memory = relays.engine().max_memory / 5 * 4;
    assert_eq!(pauses(seconds_with_scans(relays, 100)), [10, 20, 40]);
    reload(relays, 0, 2);
    assert_eq!(pauses(seconds_with_scans(relays, 30)), [5, 10]);
    assert_eq!(cleanup_counts(relays, 0), [IDLE_ROOMS as u64, 0]);
    relays.engine().used_memory = relays.engine().max_memory / 10 * 9;
    assert_eq!(pauses(seconds_with_scans(relays, 25)), [10]);
}

#[test]
fn an_engine_that_evicts_keys_has_its_histories_read_only_for_lower_limits() {
    let relays = &mut Relays::start(Kind::Single, 0, &namespaces(10), &[]);
    relays.engine().memory_policy = "allkeys-lru";
    relays.engine().used_memory = relays.engine().max_memory;
    relays.add_relay();
    relays.wait(2 * SECOND);
    fill_idle_rooms(relays);
    assert_eq!(seconds_with_scans(relays, 70), [0; 0]);
    reload(relays, 0, 2);
    relays.wait(2 * SECOND);
    assert_eq!(stored_rows(relays, "room:1"), 2);
}

#[test]
fn lowering_a_size_and_raising_it_at_once_brings_nothing_back() {
    let relays = &mut start(Kind::Single, 1, 10);
    // The feed keeps the rows in the engine.
    create_blocked_feed(relays, "feed:app");
    publish(relays, "room:1", 8);
    reload(relays, 0, 2);
    // The engine confirms that no other relay has a higher size.
    relays.settle();
    reload(relays, 0, 10);
    assert_eq!(readable(relays, 0, "room:1"), 2);
    relays.wait(SECOND);
    publish(relays, "room:1", 3);
    assert_eq!((readable(relays, 0, "room:1"), stored_rows(relays, "room:1")), (5, 11));

    relays.engine().denied_keys.clear();
    relays.wait_until(10 * SECOND, |relays| readable(relays, 0, "feed:app") == 11);
    for size in [4, 100] {
        relays.manage(0, "PATCH", "/channels/feed:app", &json!({"history": {"size": size}}).to_string());
    }
    assert_eq!(readable(relays, 0, "feed:app"), 4);
    // A new relay knows nothing of the lower limits.
    relays.wait(SECOND);
    let new = relays.add_relay();
    relays.wait(SECOND);
    assert_eq!(["room:1", "feed:app"].map(|channel| readable(relays, new, channel)), [5, 4]);
}

#[test]
fn rows_are_removed_once_the_last_feed_has_copied_them() {
    let relays = &mut start(Kind::Single, 1, 1);
    create_feed(relays, "feed:fast");
    create_blocked_feed(relays, "feed:slow");
    // The slow feed reads this message, and then no further ones.
    publish(relays, "room:1", 1);
    relays.wait(SECOND);
    publish(relays, "room:1", 5);
    relays.wait(SECOND);
    assert_eq!((readable(relays, 0, "feed:fast"), stored_rows(relays, "room:1")), (6, 6));
    relays.engine().denied_keys.clear();
    relays.wait_until(10 * SECOND, |relays| keys_with(relays, ":marks:").is_empty());
    assert_eq!((readable(relays, 0, "feed:slow"), stored_rows(relays, "room:1")), (6, 1));
}

#[test]
fn deleted_rooms_are_removed_with_the_last_feed_that_needs_them() {
    let relays = &mut start(Kind::Single, 1, 1);
    create_blocked_feed(relays, "feed:a");
    create_blocked_feed(relays, "feed:b");
    publish(relays, "room:kept", 3);
    // Their marks take more than one call.
    for number in 0..40 {
        publish_and_delete(relays, &format!("room:{number}"));
    }
    for (feed, left) in [("feed:a", [40, 1, 3]), ("feed:b", [0, 0, 1])] {
        relays.engine().denied_keys.remove(&key_of(feed));
        relays.manage(0, "DELETE", &format!("/channels/{feed}"), "");
        relays.wait(2 * SECOND);
        let [deleted, marks] = [":deleted:", ":marks:"].map(|part| keys_with(relays, part).len());
        assert_eq!([deleted, marks, stored_rows(relays, "room:kept")], left, "after {feed}");
    }
}

#[test]
fn a_scan_removes_what_an_older_or_a_killed_relay_has_left_of_a_feed() {
    let relays = &mut start(Kind::Single, 1, 1);
    relays.use_small_limits();
    create_blocked_feed(relays, "feed:app");
    publish_and_delete(relays, "room:1");
    // A relay of 0.5.0 deletes only the marks.
    relays.command(&["UNLINK", &keys_with(relays, ":marks:")[0]]);
    publish_and_delete(relays, "room:2");
    relays.wait(8 * SECOND);
    assert_eq!(["{room:1}:deleted:", "{room:2}:deleted:"].map(|part| keys_with(relays, part).len()), [0, 1]);

    relays.engine().denied_keys.clear();
    relays.manage(0, "DELETE", "/channels/feed:app", "");
    relays.kill(0);
    relays.add_relay();
    relays.use_small_limits();
    relays.wait(20 * SECOND);
    assert_eq!(keys_with(relays, ":marks:").len(), 1, "the definition may only have been lost");
    relays.wait_until(30 * SECOND, |relays| keys_with(relays, ":marks:").is_empty());
    assert_eq!(keys_with(relays, ":deleted:"), [""; 0]);
}

#[test]
fn a_backlog_becomes_a_gap_only_if_the_engine_stays_full() {
    for (seconds, expected) in [(20, &["x"; 7][..]), (40, &["x", r#"{"lost":2}"#, "x", r#"{"lost":3}"#])] {
        let relays = &mut start(Kind::Single, 1, 1);
        create_blocked_feed(relays, "feed:app");
        publish(relays, "room:0", 1);
        relays.wait(SECOND);
        publish(relays, "room:1", 3);
        publish_and_delete(relays, "room:2");
        relays.fill(true);
        relays.engine().denied_keys.clear();
        relays.wait(seconds * SECOND);
        relays.fill(false);
        relays.wait_until(20 * SECOND, |relays| keys_with(relays, ":marks:").is_empty());
        let records = relays.manage(0, "GET", "/channels/feed:app/messages?since=all", "");
        assert_eq!(
            records.as_array().unwrap().iter().map(|record| record["data"].as_str().unwrap()).collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn a_feed_that_can_fill_the_engine_is_logged_once() {
    let relays = &mut start(Kind::Single, 1, 1);
    create_feed(relays, "feed:app");
    relays.engine().max_memory = 8 << 20;
    for (bytes, warnings) in [("4MiB", 0), ("16MiB", 1)] {
        relays.manage(0, "PATCH", "/channels/feed:app", &json!({"history": {"bytes": bytes}}).to_string());
        relays.wait(3 * SECOND);
        assert_eq!(relays.node(0).log.iter().filter(|event| **event == "feed-exceeds-engine").count(), warnings);
    }
}
