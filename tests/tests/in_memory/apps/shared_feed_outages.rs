//! Shared feeds without leases, without their definitions, and beside older relays.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::START;

use super::relays::{Kind, Relays, on_each_engine};

const FEED: &str = "/channels/feed:app";
const SECOND: Duration = Duration::from_secs(1);
const LEASES: &str = "wrs:{revocations}:nodes";

fn start(kind: Kind, count: usize) -> Relays {
    let shared = json!({"pattern": "pub-sub", "shared": true});
    let mut relays = Relays::start(kind, count, &json!({"room": shared, "other": shared}), &["WRS_HOOKS=true"]);
    relays.wait(9 * SECOND);
    relays
}

fn create_feed(relays: &mut Relays, target: &str) {
    let settings = json!({"pattern": "pub-sub", "durable": true, "feed": {"channels": ["room:*"]}});
    relays.manage(0, "PUT", target, &settings.to_string());
    relays.wait(SECOND);
}

fn publish(relays: &mut Relays, relay: usize, source: &str, text: &str) {
    relays.manage(relay, "POST", &format!("/channels/{source}/messages"), text);
}

/// The source and the data of each record.
fn records(relays: &mut Relays, feed: &str) -> Vec<String> {
    let page = relays.manage(0, "GET", &format!("{feed}/messages?since=all"), "");
    let summary = |record: &Value| {
        format!("{} {}", record["source"]["channel"].as_str().unwrap(), record["data"].as_str().unwrap())
    };
    page.as_array().unwrap().iter().map(summary).collect()
}

fn logged(relays: &mut Relays, relay: usize, event: &str) -> usize {
    relays.node(relay).log.iter().filter(|name| **name == event).count()
}

/// Accepts the webhook requests of some seconds, and returns their messages.
fn deliveries(relays: &mut Relays, seconds: u32) -> Vec<Value> {
    let mut messages = Vec::new();
    for _ in 0..2 * seconds {
        relays.wait(SECOND / 2);
        for (relay, call) in relays.take_calls() {
            let mut body: Value = serde_json::from_slice(&call.request.bytes[1]).unwrap();
            messages.push(body["data"]["data"].take());
            relays.respond(relay, &call, 200, "");
        }
    }
    messages
}

#[test]
#[ignore = "long: scripts/test-long"]
fn feeds_and_webhooks_continue_while_the_primary_with_the_leases_is_down() {
    let relays = &mut start(Kind::Cluster, 2);
    let primary = relays.engine().primary_of(LEASES);
    let mut names = (0..10).map(|number| format!("feed:{number}"));
    let name = names.find(|name| relays.engine().primary_of(&format!("wrs:{{{name}}}")) != primary).unwrap();
    assert_ne!(relays.engine().primary_of("wrs:{room:1}"), primary);
    let feed = format!("/channels/{name}");
    create_feed(relays, &feed);
    let hook = json!({"url": "https://receiver.example/", "verify": false});
    relays.manage(0, "POST", &format!("{feed}/hooks"), &hook.to_string());
    publish(relays, 0, "room:1", "before");
    publish(relays, 1, "room:1", "before");
    assert_eq!(deliveries(relays, 2), ["before"; 2]);

    relays.engine().set_down(primary, true);
    relays.wait(12 * SECOND);
    publish(relays, 0, "room:1", "during");
    publish(relays, 1, "room:1", "during");
    assert_eq!(deliveries(relays, 2), ["during"; 2]);

    relays.engine().set_down(primary, false);
    relays.wait(6 * SECOND);
    publish(relays, 1, "room:1", "after");
    assert_eq!(deliveries(relays, 4), ["after"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_owner_that_has_lost_all_primaries_does_not_resume_without_a_lease() {
    let relays = &mut start(Kind::Cluster, 1);
    create_feed(relays, FEED);
    relays.cut_off(0);
    relays.wait(9 * SECOND);
    relays.engine().denied_keys.insert(LEASES.to_owned());
    relays.reconnect(0);
    relays.wait(6 * SECOND);
    publish(relays, 0, "room:1", "waits");
    relays.wait(2 * SECOND);
    assert_eq!(records(relays, FEED), [""; 0]);
    relays.engine().denied_keys.clear();
    relays.wait(3 * SECOND);
    assert_eq!(records(relays, FEED), ["room:1 waits"]);
}

/// Starts a relay while the engine lacks the feed, which relay 0 writes back once it has reconnected.
fn start_after_data_loss(kind: Kind) -> (Relays, usize) {
    let mut relays = start(kind, 1);
    create_feed(&mut relays, FEED);
    relays.cut_off(0);
    relays.flush();
    let new = relays.add_relay();
    relays.wait(SECOND);
    (relays, new)
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_relay_that_has_published_before_a_lost_feed_was_restored_reports_a_gap_for_each_source() {
    on_each_engine(|kind| {
        let (mut relays, new) = start_after_data_loss(kind);
        for source in ["room:1", "room:1", "other:1", "room:2"] {
            publish(&mut relays, new, source, "unmarked");
        }
        relays.reconnect(0);
        relays.wait(8 * SECOND);
        publish(&mut relays, new, "room:3", "marked");
        relays.wait(2 * SECOND);
        assert_eq!(records(&mut relays, FEED), [r#"room:1 {"lost":null}"#, r#"room:2 {"lost":null}"#, "room:3 marked"]);
        assert_eq!([0, new].map(|relay| logged(&mut relays, relay, "feed-bypassed")), [0, 1]);

        // A feed covers only what happens after its creation.
        create_feed(&mut relays, "/channels/feed:later");
        assert_eq!(records(&mut relays, "/channels/feed:later"), [""; 0]);
    });
}

#[test]
fn a_gap_names_the_feed_if_the_relay_has_published_for_too_long_or_to_too_many_channels() {
    for (channels, pause) in [(2, 30 * SECOND), (4, Duration::ZERO)] {
        let (mut relays, new) = start_after_data_loss(Kind::Single);
        relays.use_small_limits();
        for number in 0..channels {
            publish(&mut relays, new, &format!("room:{number}"), "unmarked");
            relays.wait(if number == 0 { pause } else { Duration::ZERO });
        }
        relays.reconnect(0);
        relays.wait(8 * SECOND);
        assert_eq!(records(&mut relays, FEED), [r#"feed:app {"lost":null}"#]);
    }
}

#[test]
fn every_relay_warns_once_about_a_relay_that_is_too_old() {
    let relays = &mut start(Kind::Single, 2);
    // The last lease is from before there were versions.
    for (version, expected) in [(" v14", 0), (" v13", 1), (" v14", 1), ("", 2)] {
        let now = START * 1_000 + relays.now().as_millis() as u64;
        relays.command(&["HSET", LEASES, "00000000000000aa", &format!("{now}{version} {now}")]);
        relays.wait(4 * SECOND);
        assert_eq!([0, 1].map(|relay| logged(relays, relay, "engine-old-relay")), [expected; 2], "{version}");
    }
}
