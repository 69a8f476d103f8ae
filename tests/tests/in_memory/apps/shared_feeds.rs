//! Feeds with shared sources: their definitions on all relays, and the copying of messages through failures.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::shared::Reply;
use wrs_tests::sim::random::Random;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, on_each_engine};

const FEED: &str = "/channels/feed:app";
const MOMENT: Duration = Duration::from_millis(500);
const SECOND: Duration = Duration::from_secs(1);

fn namespaces() -> Value {
    json!({
        "room": {"pattern": "pub-sub", "shared": true, "history": {"size": 1_000, "ttl": "1h", "bytes": "8MiB"}},
        "short": {"pattern": "pub-sub", "shared": true, "history": {"size": 3}},
        "device": {"pattern": "pub-sub", "shared": true, "wildcards": true},
        "other": {"pattern": "pub-sub", "shared": true},
        "local": {"pattern": "pub-sub", "history": true},
    })
}

/// As the packages send them.
fn settings(channels: &[&str]) -> String {
    json!({"pattern": "pub-sub", "durable": true, "feed": {"channels": channels}}).to_string()
}

fn with_feed(mut relays: Relays) -> Relays {
    relays.wait(2 * SECOND);
    relays.manage(0, "PUT", FEED, &settings(&["room:*", "short:*"]));
    relays
}

fn start(kind: Kind, count: usize) -> Relays {
    with_feed(Relays::start(kind, count, &namespaces(), &[]))
}

/// The status and the error code.
fn outcome(relays: &mut Relays, relay: usize, method: &str, target: &str, text: &str) -> String {
    let response = relays.request(relay, method, target, API_TOKEN, "", text);
    format!("{} {}", response.status, body(&response)["code"].as_str().unwrap_or_default()).trim().to_owned()
}

/// Returns the summary that its record must have.
fn publish(relays: &mut Relays, relay: usize, source: &str, text: &str) -> String {
    relays.manage(relay, "POST", &format!("/channels/{source}/messages"), text);
    format!("{source} {text}")
}

fn records(relays: &mut Relays, relay: usize) -> Vec<Value> {
    let mut all: Vec<Value> = Vec::new();
    loop {
        let since = all.last().map_or("all", |record| record["cursor"].as_str().unwrap());
        match relays.manage(relay, "GET", &format!("{FEED}/messages?since={since}&limit=1000"), "") {
            Value::Array(page) if !page.is_empty() => all.extend(page),
            _ => return all,
        }
    }
}

fn summaries(relays: &mut Relays, relay: usize) -> Vec<String> {
    let summary = |record: &Value| {
        format!("{} {}", record["source"]["channel"].as_str().unwrap(), record["data"].as_str().unwrap())
    };
    records(relays, relay).iter().map(summary).collect()
}

/// The first copy of each message, in the order of its source.
fn by_source(summaries: &[String]) -> BTreeMap<&str, Vec<&str>> {
    let (mut sources, mut seen) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
    for (source, text) in
        summaries.iter().filter(|summary| seen.insert(*summary)).filter_map(|summary| summary.split_once(' '))
    {
        sources.entry(source).or_default().push(text);
    }
    sources
}

#[track_caller]
fn assert_copied(relays: &mut Relays, relay: usize, published: &[String]) {
    let copies = summaries(relays, relay);
    assert!(by_source(&copies) == by_source(published), "{} copies of {} messages", copies.len(), published.len());
}

fn metric(relays: &mut Relays, relay: usize, name: &str) -> u64 {
    let text = String::from_utf8(relays.request(relay, "GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("{name}{{feed=\"feed:app\"}} ")));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

/// Publishes the first message on two relays. Returns the feed's owner, the other relay, and that message.
fn find_owner(relays: &mut Relays) -> (usize, usize, Vec<String>) {
    let published = vec![publish(relays, 0, "room:1", "first")];
    relays.wait(MOMENT);
    let owner = usize::from(metric(relays, 0, "wrs_feed_records_total") == 0);
    assert_eq!([owner, 1 - owner].map(|relay| metric(relays, relay, "wrs_feed_records_total")), [1, 0]);
    (owner, 1 - owner, published)
}

fn marks(relays: &Relays) -> Vec<String> {
    relays.keys().into_iter().filter(|key| key.contains(":marks:")).collect()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_feed_that_one_relay_creates_collects_from_all_and_is_read_on_all() {
    on_each_engine(|kind| {
        let mut relays = Relays::start_with_shards(kind, &[1, 2, 4], &namespaces(), &[]);
        publish(&mut relays, 0, "room:0", "before the feed");
        let response = relays.request(1, "PUT", FEED, API_TOKEN, "", &settings(&["room:*", "device:*"]));
        let created = body(&response);
        assert_eq!((response.status, created.get("token"), &created["data"]["shared"]), (201, None, &json!(true)));
        assert!(created["warnings"][0].as_str().unwrap().contains("only as safe"), "{created}");
        assert_eq!(created["data"]["history"]["bytes"], 256 << 20);

        let mut published = Vec::new();
        for relay in [0, 1, 2, 0] {
            published.push(publish(&mut relays, relay, &format!("room:{relay}"), &format!("m{}", published.len())));
            assert_eq!(outcome(&mut relays, relay, "PUT", FEED, &settings(&["room:*", "device:*"])), "200");
        }
        // In Redis Cluster, its key is in the slot of its namespace.
        published.push(publish(&mut relays, 2, "device:1", "hi"));
        publish(&mut relays, 0, "short:1", "no source");
        publish(&mut relays, 0, "local:1", "no source");
        relays.wait(3 * SECOND);
        for relay in 0..3 {
            assert_copied(&mut relays, relay, &published);
        }
        let message = relays.manage(0, "GET", "/channels/room:2/messages?since=all", "")[0].take();
        let source = json!({"channel": "room:2", "cursor": message["cursor"], "time": message["time"]});
        assert!(records(&mut relays, 0).iter().any(|record| record["source"] == source));
        assert_eq!(marks(&relays), [""; 0]);
    });
}

#[test]
fn a_change_and_a_deletion_apply_to_all_relays() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, _) = find_owner(&mut relays);
    relays.manage(other, "PATCH", FEED, r#"{"durable":true,"history":{"size":2}}"#);
    assert_eq!(relays.manage(owner, "GET", FEED, "")["history"]["size"], 2);
    let published = ["a", "b"].map(|text| publish(&mut relays, other, "room:1", text));
    relays.wait(MOMENT);
    assert_eq!(summaries(&mut relays, other), published);

    let subscriber = relays.socket(other, &format!("{FEED}/connect"), API_TOKEN);
    relays.kill(owner);
    publish(&mut relays, other, "room:1", "never copied");
    assert_eq!(marks(&relays).len(), 1);
    assert_eq!(outcome(&mut relays, other, "DELETE", FEED, ""), "200");
    relays.wait(2 * SECOND);
    assert_eq!(relays.close_code(&subscriber), Some(4404));
    assert!(relays.keys_of("feed:app").is_empty() && marks(&relays).is_empty(), "{:?}", relays.keys());
    let new = relays.add_relay();
    relays.wait(2 * SECOND);
    assert_eq!(outcome(&mut relays, new, "GET", FEED, ""), "404 no-channel");
    relays.manage(new, "PUT", FEED, &settings(&["room:*"]));
    let published = publish(&mut relays, other, "room:1", "new");
    relays.wait(2 * SECOND);
    assert_eq!(summaries(&mut relays, other), [published]);
}

#[test]
fn a_deletion_that_leaves_the_records_gets_504_and_can_be_repeated_on_a_new_feed() {
    let mut relays = start(Kind::Single, 2);
    let (_, other, published) = find_owner(&mut relays);
    relays.engine().denied_keys = relays.keys_of("feed:app");
    assert_eq!(outcome(&mut relays, other, "DELETE", FEED, ""), "504 not-confirmed");
    relays.engine().denied_keys.clear();
    relays.manage(other, "PUT", FEED, &settings(&["room:*"]));
    assert_eq!(summaries(&mut relays, other), published);
    assert_eq!(outcome(&mut relays, other, "DELETE", FEED, ""), "200");
    assert_eq!(relays.keys_of("feed:app"), BTreeSet::new());
    relays.wait(7 * 60 * SECOND);
    assert!(relays.keys().iter().all(|key| !key.contains("feed:app")), "{:?}", relays.keys());
}

#[test]
fn a_feed_is_checked_when_it_is_created() {
    let mut relays = Relays::start(Kind::Single, 2, &namespaces(), &[]);
    for refused in [
        json!({"pattern": "pub-sub", "history": true, "feed": {"channels": ["room:*", "local:*"]}}),
        json!({"pattern": "pub-sub", "history": true, "feed": {"channels": ["room:*", "unknown:*"]}}),
        json!({"pattern": "work-queue", "feed": {"channels": "room:*"}}),
        json!({"pattern": "pub-sub", "history": true, "timeout": "1h", "feed": {"channels": "room:*"}}),
    ] {
        assert_eq!(outcome(&mut relays, 0, "PUT", FEED, &refused.to_string()), "409 shared-channel", "{refused}");
    }
    let valid = settings(&["room:*"]);
    relays.engine().denied.insert("hsetnx".to_owned());
    assert_eq!(outcome(&mut relays, 0, "PUT", FEED, &valid), "503 storage-unavailable");
    relays.engine().denied.clear();
    for number in 0..16 {
        assert_eq!(outcome(&mut relays, number % 2, "PUT", &format!("/channels/feed:{number}"), &valid), "201");
    }
    assert_eq!(outcome(&mut relays, 0, "PUT", FEED, &valid), "503 too-many-feeds");
    // Local feeds have their own limit.
    let local = r#"{"pattern":"pub-sub","history":true,"feed":{"channels":"local:*"}}"#;
    assert_eq!(outcome(&mut relays, 0, "PUT", "/channels/feed:local", local), "201");
    assert_eq!(outcome(&mut relays, 0, "PATCH", "/channels/feed:0", r#"{"timeout":"1h"}"#), "409 shared-channel");
    assert_eq!(outcome(&mut relays, 0, "PUT", "/channels/feed:0", &settings(&["short:*"])), "409 settings-differ");

    publish(&mut relays, 1, "room:1", "to all");
    relays.wait(2 * SECOND);
    for number in 0..16 {
        let copies = relays.manage(0, "GET", &format!("/channels/feed:{number}/messages?since=all"), "");
        assert_eq!(copies.as_array().unwrap().iter().map(|record| &record["data"]).collect::<Vec<_>>(), ["to all"]);
    }
    relays.cut_off_engine();
    assert_eq!(outcome(&mut relays, 0, "DELETE", "/channels/feed:0", ""), "503 storage-unavailable");
}

#[test]
fn a_feed_in_a_shared_namespace_needs_a_name_without_a_history_and_is_no_source() {
    let mut relays = Relays::start(Kind::Single, 2, &namespaces(), &[]);
    relays.wait(2 * SECOND);
    let early = relays.socket(1, "/channels/other:feed/connect", API_TOKEN);
    for relay in 0..2 {
        let refused = outcome(&mut relays, relay, "PUT", "/channels/other:feed", &settings(&["room:*"]));
        assert_eq!(refused, "409 settings-differ");
    }
    // An entry without a history is replaced.
    relays.command(&["DEL", "wrs:{other:feed}"]);
    relays.manage(1, "PUT", "/channels/other:feed", &settings(&["room:*"]));
    assert_eq!(relays.close_code(&early), Some(4404));
    relays.manage(0, "PUT", FEED, &settings(&["other:*"]));
    publish(&mut relays, 1, "room:1", "hi");
    let published = publish(&mut relays, 1, "other:1", "hi");
    relays.wait(SECOND);
    assert_eq!(
        relays.manage(1, "GET", "/channels/other:feed/messages?since=all", "")[0]["source"]["channel"],
        "room:1"
    );
    assert_eq!(summaries(&mut relays, 1), [published]);
}

#[test]
fn a_creation_responds_once_every_relay_has_the_feed() {
    let mut relays = Relays::start(Kind::Single, 2, &namespaces(), &[]);
    relays.wait(2 * SECOND);
    relays.hold_packets(1, true);
    let request = relays.send(0, "PUT", FEED, API_TOKEN, "", &settings(&["room:*"]));
    relays.wait(2 * SECOND);
    assert!(relays.response(&request).is_none());
    relays.hold_packets(1, false);
    relays.wait_until(2 * SECOND, |relays| relays.response(&request).is_some());
    assert_eq!(outcome(&mut relays, 1, "GET", FEED, ""), "200");
}

#[test]
fn of_two_concurrent_creations_one_wins() {
    let mut relays = Relays::start(Kind::Single, 2, &namespaces(), &[]);
    relays.wait(2 * SECOND + MOMENT);
    relays.hold_packets(1, true);
    let requests = [(1, "short:*"), (0, "room:*")];
    let requests = requests.map(|(relay, source)| relays.send(relay, "PUT", FEED, API_TOKEN, "", &settings(&[source])));
    relays.hold_packets(1, false);
    relays.wait(2 * SECOND);
    assert_eq!(requests.map(|request| relays.response(&request).unwrap().status), [409, 201]);
    assert_eq!(relays.manage(1, "GET", FEED, "")["feed"]["channels"], json!(["room:*"]));
}

#[test]
fn a_new_relay_neither_publishes_nor_denies_a_feed_before_it_has_the_definitions() {
    let mut relays = start(Kind::Single, 1);
    relays.engine().denied.insert("hscan".to_owned());
    let new = relays.add_relay();
    let request = relays.send(new, "POST", "/channels/room:1/messages", API_TOKEN, "", "early");
    relays.wait(SECOND);
    assert_eq!(outcome(&mut relays, new, "GET", &format!("{FEED}/messages"), ""), "503 storage-unavailable");
    relays.engine().denied.clear();
    relays.wait(4 * SECOND);
    assert_eq!(relays.response(&request).unwrap().status, 200);
    assert_copied(&mut relays, new, &["room:1 early".to_owned()]);
    assert_eq!(outcome(&mut relays, new, "GET", "/readyz", ""), "200");
}

#[test]
fn a_reset_of_one_relay_does_not_end_a_feed() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, mut published) = find_owner(&mut relays);
    relays.manage(owner, "DELETE", "/reset", "");
    published.push(publish(&mut relays, other, "room:1", "after"));
    relays.wait(SECOND);
    assert_copied(&mut relays, owner, &published);
}

#[test]
fn a_durable_channel_with_the_name_of_a_feed_is_kept_until_it_is_deleted() {
    let mut relays = Relays::start(Kind::Single, 2, &namespaces(), &["WRS_DATA_DIR=data"]);
    relays.wait(2 * SECOND);
    relays.manage(1, "PUT", FEED, r#"{"pattern":"pub-sub","durable":true}"#);
    assert_eq!(outcome(&mut relays, 1, "PUT", FEED, &settings(&["room:*"])), "409 settings-differ");
    assert!(outcome(&mut relays, 0, "PUT", FEED, &settings(&["room:*"])).starts_with("504"));
    assert_eq!(relays.node(1).lines.iter().filter(|line| line.contains("definition-blocked")).count(), 1);
    assert_eq!(relays.manage(1, "GET", FEED, "")["durable"], true);
    let published = publish(&mut relays, 1, "room:1", "hi");
    relays.manage(1, "DELETE", FEED, "");
    relays.wait(2 * SECOND);
    assert_eq!(summaries(&mut relays, 1), [published]);
}

#[test]
fn running_relays_write_lost_feeds_back_but_not_deleted_ones() {
    let mut relays = with_feed(Relays::start_with_small_limits(Kind::Single, &[2, 2], &namespaces(), &[]));
    let targets = [0, 1, 2, 3, 4].map(|number| format!("/channels/feed:{number}"));
    for target in &targets {
        relays.manage(0, "PUT", target, &settings(&["short:*"]));
        relays.manage(0, "DELETE", target, "");
    }
    relays.manage(0, "PUT", "/channels/feed:missed", &settings(&["short:*"]));
    relays.cut_off(1);
    relays.wait(10 * SECOND);
    relays.manage(0, "DELETE", "/channels/feed:missed", "");
    // The relay that has missed the deletion writes the feed back first.
    relays.cut_off(0);
    relays.flush();
    relays.reconnect(1);
    relays.wait(6 * SECOND);
    relays.reconnect(0);
    relays.wait(6 * SECOND);
    let stored = relays.command(&["HLEN", "wrs:{revocations}:definitions"]);
    assert_eq!(format!("{stored:?}"), "Integer(4)", "a feed and the last three deletions");

    relays.flush();
    relays.wait(3 * SECOND);
    let new = relays.add_relay();
    relays.wait(SECOND);
    let published = [0, 1, new].map(|relay| publish(&mut relays, relay, "room:1", &relay.to_string()));
    relays.wait(10 * SECOND);
    for relay in [0, 1, new] {
        assert_eq!(outcome(&mut relays, relay, "GET", "/channels/feed:missed", ""), "404 no-channel");
        assert_copied(&mut relays, relay, &published);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn another_relay_copies_what_waits_for_a_killed_owner() {
    on_each_engine(|kind| {
        let mut relays = start(kind, 2);
        let (owner, other, mut published) = find_owner(&mut relays);
        relays.kill(owner);
        // More sources than a scan or a read takes at once, and more bytes than a read, a batch and the window.
        for number in 0..300 {
            published.push(publish(&mut relays, other, &format!("room:{number}"), "small"));
        }
        for number in 0..40 {
            published.push(publish(&mut relays, other, "room:large", &format!("{number}{}", "x".repeat(30 << 10))));
        }
        relays.wait_until(15 * SECOND, |relays| marks(relays).is_empty());
        assert_copied(&mut relays, other, &published);
    });
}

#[test]
fn another_relay_continues_within_two_seconds_of_a_stop() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, mut published) = find_owner(&mut relays);
    relays.stop(owner);
    published.push(publish(&mut relays, other, "room:1", "after"));
    relays.wait(2 * SECOND);
    assert_eq!(summaries(&mut relays, other), published);
}

#[test]
fn a_relay_that_joins_and_takes_over_repeats_no_message() {
    let mut relays = start(Kind::Single, 1);
    let mut published = Vec::new();
    for number in 0..80 {
        if number % 20 == 0 {
            relays.add_relay();
        }
        published.push(publish(&mut relays, 0, "room:1", &number.to_string()));
        relays.wait(SECOND / 5);
    }
    relays.wait(SECOND);
    assert_eq!(summaries(&mut relays, 0), published);
    assert!(metric(&mut relays, 0, "wrs_feed_records_total") < 80, "no other relay has taken over");
}

#[test]
fn an_owner_that_knows_too_many_marks_finds_the_others_later() {
    let mut relays = with_feed(Relays::start_with_small_limits(Kind::Single, &[2, 2], &namespaces(), &[]));
    let (owner, other, mut published) = find_owner(&mut relays);
    relays.hold_packets(owner, true);
    for number in 0..60 {
        published.push(publish(&mut relays, other, &format!("room:{}", number % 20), &number.to_string()));
    }
    relays.hold_packets(owner, false);
    relays.wait(10 * SECOND);
    assert_copied(&mut relays, other, &published);
}

/// Makes the owner read some messages whose records the engine then refuses. Returns the owner, the other relay and all messages.
fn block_copying(relays: &mut Relays) -> (usize, usize, Vec<String>) {
    let (owner, other, mut published) = find_owner(relays);
    relays.hold_packets(owner, true);
    published.push(publish(relays, other, "room:1", "replicated"));
    relays.pause_replication();
    published.extend(["a", "b", "c"].map(|text| publish(relays, other, "room:1", text)));
    relays.fill(true);
    relays.hold_packets(owner, false);
    relays.wait(2 * SECOND);
    (owner, other, published)
}

#[test]
fn messages_wait_while_the_engine_is_full_or_unreachable() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, published) = block_copying(&mut relays);
    assert_eq!([owner, other].map(|relay| metric(&mut relays, relay, "wrs_feed_lag_messages")), [4, 0]);
    relays.kill(owner);
    relays.cut_off_engine();
    relays.wait(20 * SECOND);
    relays.fill(false);
    relays.reconnect_engine();
    relays.wait(20 * SECOND);
    assert_eq!(summaries(&mut relays, other), published);
    assert_eq!(metric(&mut relays, other, "wrs_feed_lag_messages"), 0);
}

#[test]
fn a_lost_response_of_the_engine_repeats_no_record() {
    // The connection breaks at each step of a copy in turn, and one more message arrives before the retry.
    for steps in 0..12 {
        let mut relays = start(Kind::Single, 2);
        let (owner, other, mut published) = find_owner(&mut relays);
        relays.faults(owner).latency = 50;
        published.extend(["a", "b", "c"].map(|text| publish(&mut relays, other, "room:1", text)));
        for _ in 0..steps {
            relays.wait(Duration::from_millis(25));
        }
        relays.cut_off(owner);
        published.push(publish(&mut relays, other, "room:2", "d"));
        relays.wait(MOMENT);
        relays.reconnect(owner);
        relays.wait(5 * SECOND);
        assert_eq!(summaries(&mut relays, other), published, "after {steps} steps");
    }
}

#[test]
fn what_was_read_before_a_failover_does_not_skip_the_messages_that_reuse_its_offsets() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, _) = block_copying(&mut relays);
    relays.cut_off(owner);
    relays.fill(false);
    relays.fail_over("wrs:{room:1}");
    relays.wait(SECOND);
    let published = ["d", "e"].map(|text| publish(&mut relays, other, "room:1", text));
    relays.reconnect(owner);
    relays.wait(10 * SECOND);
    let copies = summaries(&mut relays, other);
    assert!(copies.ends_with(&published), "{copies:?}");
}

#[test]
fn an_owner_that_returns_from_a_stall_causes_only_duplicates() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, mut published) = block_copying(&mut relays);
    relays.stall(owner);
    relays.fill(false);
    published.push(publish(&mut relays, other, "room:1", "during"));
    relays.wait(15 * SECOND);
    assert_eq!(summaries(&mut relays, other), published);
    relays.resume(owner);
    relays.wait(3 * SECOND);
    published.push(publish(&mut relays, owner, "room:1", "after"));
    relays.wait(3 * SECOND);
    assert_copied(&mut relays, other, &published);
}

/// Runs some steps on the other relay while the feed's owner gets nothing from the engine. Returns the texts of each source's records.
fn copy_late(relays: &mut Relays, steps: impl FnOnce(&mut Relays, usize)) -> BTreeMap<String, Vec<String>> {
    let (owner, other, _) = find_owner(relays);
    relays.hold_packets(owner, true);
    steps(relays, other);
    relays.hold_packets(owner, false);
    relays.wait_until(30 * SECOND, |relays| marks(relays).is_empty());
    assert!(relays.keys().iter().all(|key| !key.contains(":deleted:")));
    let mut sources = BTreeMap::<_, Vec<_>>::new();
    for summary in summaries(relays, other) {
        let (source, text) = summary.split_once(' ').unwrap();
        sources.entry(source.to_owned()).or_default().push(text.to_owned());
    }
    sources
}

fn publish_numbers(relays: &mut Relays, relay: usize, source: &str, numbers: Range<u32>) {
    for number in numbers {
        publish(relays, relay, source, &number.to_string());
    }
}

/// The response would wait for the owner, but the history is erased first.
fn erase(relays: &mut Relays, relay: usize, source: &str) {
    relays.send(relay, "DELETE", &format!("/channels/{source}?everywhere=true"), API_TOKEN, "", "");
    assert!(!relays.keys().contains(&format!("wrs:{{{source}}}")));
}

/// The rows of a history, including those beyond its retention.
fn stored_rows(relays: &mut Relays, source: &str) -> i64 {
    let Reply::Integer(length) = relays.command(&["LLEN", &format!("wrs:{{{source}}}")]) else { panic!() };
    length - 1
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_mark_holds_its_messages_beyond_the_retention_where_readers_do_not_see_them() {
    on_each_engine(|kind| {
        let mut relays = start(kind, 2);
        let copies = copy_late(&mut relays, |relays, other| {
            publish_numbers(relays, other, "short:1", 0..8);
            let read = relays.manage(other, "GET", "/channels/short:1/messages?since=all", "");
            assert_eq!((read.as_array().unwrap().len(), stored_rows(relays, "short:1")), (3, 8));
        });
        assert_eq!(copies["short:1"], ["0", "1", "2", "3", "4", "5", "6", "7"]);
        assert_eq!(stored_rows(&mut relays, "short:1"), 3);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_renewal_removes_the_expired_messages_that_no_mark_holds() {
    let brief = json!({"pattern": "pub-sub", "shared": true, "history": {"ttl": "10s"}});
    let mut relays = with_feed(Relays::start(Kind::Single, 1, &json!({"room": brief, "short": brief}), &[]));
    relays.engine().denied.insert("scan".to_owned());
    publish_numbers(&mut relays, 0, "room:1", 0..2);
    relays.wait(SECOND);
    let _subscriber = relays.socket(0, "/channels/room:1/connect", API_TOKEN);
    // The feed cannot store the next record.
    relays.engine().denied_keys.insert("wrs:{feed:app}".to_owned());
    publish(&mut relays, 0, "room:1", "waits");
    relays.wait(11 * SECOND);
    assert_eq!(stored_rows(&mut relays, "room:1"), 3);
    relays.wait(190 * SECOND);
    assert_eq!(stored_rows(&mut relays, "room:1"), 1);
}

#[test]
fn a_source_holds_at_most_16_mib_and_nothing_in_an_engine_that_is_nearly_full() {
    const SIZE: usize = 1_000_000;
    let mut relays = with_feed(Relays::start(Kind::Single, 2, &namespaces(), &["WRS_MAX_MESSAGE_SIZE=1MiB"]));
    let (owner, other, _) = find_owner(&mut relays);
    relays.kill(owner);
    for _ in 0..18 {
        publish(&mut relays, other, "short:large", &"x".repeat(SIZE));
    }
    // The retention keeps one of them.
    assert_eq!(stored_rows(&mut relays, "short:large"), 1 + 16);
    // The deleted history counts towards the same limit.
    erase(&mut relays, other, "short:large");
    let deleted = relays.keys().into_iter().find(|key| key.contains(":deleted:")).unwrap();
    assert!(matches!(relays.command(&["LLEN", &deleted]), Reply::Integer(17)));
    for _ in 0..2 {
        publish(&mut relays, other, "short:large", &"x".repeat(SIZE));
    }
    assert_eq!(stored_rows(&mut relays, "short:large"), 1);

    let mut relays = start(Kind::Single, 2);
    relays.engine().used_memory = relays.engine().max_memory / 8 * 7 + 1;
    relays.wait(2 * SECOND);
    let copies = copy_late(&mut relays, |relays, other| publish_numbers(relays, other, "short:1", 0..5));
    assert_eq!(copies["short:1"], [r#"{"lost":2}"#, "2", "3", "4"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_messages_of_deleted_sources_reach_every_feed_once_and_in_order() {
    on_each_engine(|kind| {
        let mut relays = start(kind, 2);
        relays.manage(0, "PUT", "/channels/feed:second", &settings(&["short:*"]));
        let copies = copy_late(&mut relays, |relays, other| {
            for numbers in [0..5, 5..6] {
                publish_numbers(relays, other, "short:1", numbers);
                erase(relays, other, "short:1");
            }
            assert_eq!(relays.manage(other, "GET", "/channels/short:1/messages?since=all", ""), json!([]));
            publish_numbers(relays, other, "short:1", 6..10);
        });
        let all = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
        assert_eq!(copies["short:1"], all);
        let second = relays.manage(0, "GET", "/channels/feed:second/messages?since=all", "");
        assert_eq!(second.as_array().unwrap().iter().map(|record| &record["data"]).collect::<Vec<_>>(), all);
    });
}

#[test]
fn a_deletion_during_a_copy_causes_neither_a_repeat_nor_a_gap() {
    for denied in [None, Some("rename")] {
        let mut relays = start(Kind::Single, 2);
        relays.engine().denied.extend(denied.map(String::from));
        let (_, other, published) = block_copying(&mut relays);
        erase(&mut relays, other, "room:1");
        relays.fill(false);
        relays.wait(10 * SECOND);
        assert_eq!(summaries(&mut relays, other), published);
        assert!(relays.keys().iter().all(|key| !key.contains("room:1") && !key.contains(":marks:")));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_mark_lists_100_deletions_and_counts_the_messages_of_further_ones() {
    let mut relays = with_feed(Relays::start(Kind::Single, 2, &namespaces(), &["WRS_MAX_CREATE_RATE=0"]));
    let copies = copy_late(&mut relays, |relays, other| {
        for number in 0..103 {
            publish(relays, other, "short:1", &number.to_string());
            erase(relays, other, "short:1");
        }
    });
    let expected = (0..100).map(|number| number.to_string()).chain([r#"{"lost":3}"#.to_owned()]);
    assert_eq!(copies["short:1"], expected.collect::<Vec<_>>());
}

#[test]
fn messages_that_their_source_no_longer_stores_become_a_gap() {
    let mut relays = start(Kind::Single, 2);
    relays.engine().denied.insert("rename".to_owned());
    let copies = copy_late(&mut relays, |relays, other| {
        publish_numbers(relays, other, "short:erased", 0..2);
        erase(relays, other, "short:erased");
        for source in ["short:gone", "short:new"] {
            publish(relays, other, source, "lost");
            relays.command(&["DEL", &format!("wrs:{{{source}}}")]);
        }
        publish(relays, other, "short:new", "again");
    });
    assert_eq!(copies["short:erased"], [r#"{"lost":2}"#]);
    assert_eq!(copies["short:gone"], [r#"{"lost":null}"#]);
    assert_eq!(copies["short:new"], [r#"{"lost":null}"#, "again"]);
    assert_eq!([0, 1].map(|relay| metric(&mut relays, relay, "wrs_feed_lost_total")).iter().sum::<u64>(), 4);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_marks_of_a_slot_move_with_it() {
    let mut relays = start(Kind::Cluster, 2);
    let (owner, other, mut published) = find_owner(&mut relays);
    relays.hold_packets(owner, true);
    published.push(publish(&mut relays, other, "room:1", "waits"));
    relays.start_moving_slot("wrs:{room:1}");
    relays.move_one_key();
    relays.hold_packets(owner, false);
    assert_eq!(outcome(&mut relays, other, "POST", "/channels/room:1/messages", "x"), "503 storage-unavailable");
    published.push(publish(&mut relays, other, "room:2", "another slot"));
    relays.wait(MOMENT);
    assert_eq!(summaries(&mut relays, other), ["room:1 first", "room:2 another slot"]);
    relays.finish_moving_slot();
    published.push(r#"room:1 {"lost":null}"#.to_owned());
    published.push(publish(&mut relays, other, "room:1", "moved"));
    relays.wait(3 * SECOND);
    published.push(publish(&mut relays, other, "room:1", "later"));
    relays.wait(MOMENT);
    assert_copied(&mut relays, other, &published);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_confirmed_message_is_copied_on_a_network_with_delays() {
    for seed in 0..2 {
        let mut relays = with_feed(Relays::start_with_small_limits(Kind::Single, &[1, 2, 2], &namespaces(), &[]));
        let mut random = Random::new(seed);
        let (mut running, mut confirmed, mut refused) = (vec![0, 1, 2], BTreeSet::new(), Vec::new());
        for number in 0..150 {
            let at = random.below(3) as usize;
            if number % 50 == 49 {
                relays.kill(running[at]);
                running[at] = relays.add_relay();
            }
            relays.faults(running[at]).delays = true;
            let source = format!("room:{}", random.below(if number < 100 { 4 } else { 40 }));
            let target = format!("/channels/{source}/messages");
            match &outcome(&mut relays, running[at], "POST", &target, &number.to_string())[..3] {
                "200" => _ = confirmed.insert(format!("{source} {number}")),
                // Permitted by docs/errors.md#status-codes: 503 for a message that is never stored, and 504 for one that may be.
                "503" => refused.push(format!("{source} {number}")),
                "504" => {}
                status => panic!("seed {seed}: a publish gets {status}"),
            }
        }
        for relay in &running {
            relays.faults(*relay).delays = false;
        }
        relays.wait(30 * SECOND);
        let copies = summaries(&mut relays, running[0]);
        assert!(confirmed.len() > 100 && confirmed.iter().all(|summary| copies.contains(summary)), "seed {seed}");
        assert!(!refused.iter().any(|summary| copies.contains(summary)), "seed {seed}: a refused message is stored");
        let copies: Vec<_> = copies.into_iter().filter(|summary| confirmed.contains(summary)).collect();
        assert!(by_source(&copies).values().all(|texts| texts.is_sorted_by_key(|text| text.parse::<u32>().unwrap())));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_new_mark_is_noticed_although_its_notification_overtakes_a_reply() {
    let mut relays = start(Kind::Single, 2);
    let (owner, other, mut published) = find_owner(&mut relays);
    relays.faults(owner).delays = true;
    // The pauses let marks be removed, and some messages arrive just then.
    let mut random = Random::new(0);
    for number in 0..1_000 {
        if random.below(4) == 0 {
            published.push(publish(&mut relays, other, &format!("room:{}", random.below(3)), &number.to_string()));
        }
        relays.wait(Duration::from_millis(15));
    }
    relays.faults(owner).delays = false;
    relays.wait(5 * SECOND);
    assert_copied(&mut relays, other, &published);
}

#[test]
fn a_publish_and_its_copy_stay_within_their_cost_in_the_engine() {
    let mut relays = start(Kind::Single, 1);
    const COUNT: u32 = 20;
    let mut cost = |source: Option<&str>| {
        let before = (relays.engine().script_calls, relays.engine().script_commands);
        for _ in 0..COUNT {
            if let Some(source) = source {
                publish(&mut relays, 0, source, "x");
            }
            relays.wait(MOMENT);
        }
        [relays.engine().script_calls - before.0, relays.engine().script_commands - before.1]
    };
    cost(Some("other:1"));
    cost(Some("room:1"));
    let idle = cost(None);
    let [plain, copied] = ["other:1", "room:1"].map(|channel| cost(Some(channel)));
    let [plain, copied] = [plain, copied]
        .map(|counts| [0, 1].map(|at| ((counts[at] - idle[at]) as f64 / f64::from(COUNT)).round() as u32));
    eprintln!("scripts and commands of a publish: {plain:?}; with its copy: {copied:?}");
    assert!(plain[0] == 1 && plain[1] <= 10, "{plain:?}");
    // The batch of records is one more publish, with a key.
    assert!(copied[0] == 4 && copied[1] - plain[1] <= 29, "{copied:?}");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation::*, OF_SHARED_FEEDS, switch_on};
    for (fault, what) in OF_SHARED_FEEDS {
        let scenario: fn() = match fault {
            PublishesBeforeDefinitions => a_new_relay_neither_publishes_nor_denies_a_feed_before_it_has_the_definitions,
            RespondsBeforeDefined => a_creation_responds_once_every_relay_has_the_feed,
            RestoresNoDefinitions | AppliesOlderDefinition => running_relays_write_lost_feeds_back_but_not_deleted_ones,
            IgnoresConcurrentDefinition => of_two_concurrent_creations_one_wins,
            KeepsFeedDeletedLocally => a_reset_of_one_relay_does_not_end_a_feed,
            ScansNoMarks | ScansFirstMarksOnly | ForgetsRestOfSource => {
                another_relay_copies_what_waits_for_a_killed_owner
            }
            DropsMarksAtLimit => an_owner_that_knows_too_many_marks_finds_the_others_later,
            AdvancesMarksBeforeStored => messages_wait_while_the_engine_is_full_or_unreachable,
            RepeatsStoredRecords => a_lost_response_of_the_engine_repeats_no_record,
            TrimsMarkedRows => a_mark_holds_its_messages_beyond_the_retention_where_readers_do_not_see_them,
            _ => a_new_mark_is_noticed_although_its_notification_overtakes_a_reply,
        };
        switch_on(Some(*fault));
        let result = std::panic::catch_unwind(scenario);
        switch_on(None);
        assert!(result.is_err(), "no scenario fails if {what}");
    }
}
