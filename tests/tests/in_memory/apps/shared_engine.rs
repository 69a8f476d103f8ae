//! How a relay finds a usable primary, and what its metrics say about the engine.

use std::time::Duration;

use serde_json::json;
use wrs_tests::sim::shared::redis::SENTINEL_PORT;

use super::app::API_TOKEN;
use super::relays::{Kind, Relays, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const KEY: &str = "wrs:{room:1}";
const UNAVAILABLE: &str = "wrs_engine_unavailable";
const MEMORY: &str = "wrs_engine_memory_percent";
const FULL: &str = r#"wrs_engine_refusals_total{reason="full"}"#;
const READ_ONLY: &str = r#"wrs_engine_refusals_total{reason="read_only"}"#;

/// Starts one relay. With Sentinels, it knows three of them.
fn start(kind: Kind) -> Relays {
    let mut relays = Relays::start(kind, 0, &json!({"room": {"pattern": "pub-sub", "shared": true}}), &[]);
    relays.engine().sentinels = 3;
    relays.add_relay();
    relays.wait(SECOND);
    assert!(can_publish(&mut relays));
    relays
}

fn can_publish(relays: &mut Relays) -> bool {
    relays.request(0, "POST", "/channels/room:1/messages", API_TOKEN, "", "hello").status == 200
}

fn metric(relays: &mut Relays, series: &str) -> u64 {
    let text = String::from_utf8(relays.request(0, "GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')).expect(series).parse().unwrap()
}

#[test]
fn a_dead_sentinel_delays_a_failover_by_two_seconds() {
    let mut relays = start(Kind::Sentinel);
    relays.faults(0).connect_time = Some(|port| if port == SENTINEL_PORT + 1 { u64::MAX } else { 0 });
    relays.fail_over(KEY);
    let outage = relays.wait_until(20 * SECOND, can_publish);
    assert!((2 * SECOND..5 * SECOND).contains(&outage), "{outage:?}");
}

#[test]
fn servers_that_all_connect_slowly_are_used() {
    for kind in [Kind::Sentinel, Kind::Cluster] {
        let mut relays = start(kind);
        relays.faults(0).connect_time = Some(|_| 3_000);
        relays.cut_off(0);
        relays.reconnect(0);
        relays.wait_until(30 * SECOND, can_publish);
    }
}

#[test]
fn a_relay_leaves_a_deposed_primary_that_its_sentinel_still_names() {
    let mut relays = start(Kind::Sentinel);
    relays.engine().isolates_deposed = true;
    relays.engine().split(0);
    assert!(!can_publish(&mut relays));
    relays.wait_until(5 * SECOND, can_publish);
    for _ in 0..20 {
        relays.wait(SECOND);
        assert!(can_publish(&mut relays));
    }
}

#[test]
fn one_stale_sentinel_does_not_lead_away_from_a_primary_without_replicas() {
    let mut relays = start(Kind::Sentinel);
    relays.engine().isolates_deposed = true;
    relays.engine().split(0);
    relays.wait_until(5 * SECOND, can_publish);
    relays.node(0).log.clear();
    relays.engine().refuses_writes = true;
    relays.wait(20 * SECOND);
    assert!(!relays.node(0).log.contains(&"engine-connected"));
    assert_eq!(relays.node(0).log.iter().filter(|event| **event == "engine-sentinel-disregarded").count(), 1);
    assert_eq!(metric(&mut relays, UNAVAILABLE), 0);
}

#[test]
fn an_engine_that_is_cut_off_or_paused_is_unavailable_at_every_scrape() {
    on_each_engine(|kind| {
        for is_paused in [false, true] {
            let mut relays = start(kind);
            assert_eq!(metric(&mut relays, UNAVAILABLE), 0);
            relays.faults(0).is_cut_off = !is_paused;
            relays.faults(0).paused_keys = is_paused.then_some("wrs:");
            relays.wait(7 * SECOND);
            for _ in 0..30 {
                relays.wait(SECOND);
                assert_eq!(metric(&mut relays, UNAVAILABLE), 1);
            }
            *relays.faults(0) = Default::default();
            relays.wait_until(20 * SECOND, |relays| metric(relays, UNAVAILABLE) == 0);
        }
    });
}

#[test]
fn refusals_are_counted_by_their_cause() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        assert_eq!([MEMORY, FULL, READ_ONLY].map(|series| metric(&mut relays, series)), [0; 3]);
        relays.fill(true);
        assert!(!can_publish(&mut relays));
        relays.wait(2 * SECOND);
        let [memory, full, read_only] = [MEMORY, FULL, READ_ONLY].map(|series| metric(&mut relays, series));
        assert_eq!((memory, full > 0, read_only), (100, true, 0));

        // The renewals of its lease reveal this even to an idle relay.
        relays.fill(false);
        relays.engine().refuses_writes = true;
        relays.wait(5 * SECOND);
        assert_eq!(metric(&mut relays, MEMORY), 0);
        assert!(metric(&mut relays, READ_ONLY) >= 4);
    });
}

#[test]
fn a_replica_that_accepts_writes_confirms_and_stores_nothing() {
    for (method, target, body) in [
        ("POST", "/channels/room:1/messages", "hello"),
        ("POST", "/channels/room:new/messages", "hello"),
        ("GET", "/channels/room:new/messages", ""),
        ("DELETE", "/channels/room:1", ""),
        ("POST", "/revocations", r#"{"user":"ada"}"#),
        ("PUT", "/channels/feed:app", r#"{"pattern":"pub-sub","durable":true,"feed":{"channels":["room:*"]}}"#),
    ] {
        on_each_engine(|kind| {
            let mut relays = start(kind);
            let keys = relays.keys();
            relays.engine().is_writable_replica = true;
            let request = relays.send(0, method, target, API_TOKEN, "", body);
            relays.wait_until(30 * SECOND, |relays| relays.response(&request).is_some());
            let status = relays.response(&request).unwrap().status;
            assert!(matches!(status, 503 | 504), "{method} {target}: {status}");
            assert_eq!(relays.keys(), keys, "{method} {target}");
        });
    }
}
