//! Webhooks on relays. `webhook_options` has the scenarios that are the same on every store.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;
use wrs_tests::kit::node::Call;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, on_each_engine};
use super::webhook_options::header;

const SECOND: Duration = Duration::from_secs(1);
const POSITIONS: &str = "wrs:{room:1}:positions";

fn start(kind: Kind, count: usize) -> Relays {
    let room = json!({"pattern": "pub-sub", "shared": true, "history": {"size": 50, "ttl": "1h"}, "timeout": "5s"});
    let mut relays = Relays::start(kind, count, &json!({"room": room}), &["WRS_HOOKS=true", "WRS_MAX_CREATE_RATE=0"]);
    relays.wait(4 * SECOND);
    relays
}

fn fields() -> String {
    json!({"url": "https://receiver.example/", "verify": false}).to_string()
}

/// Returns the webhook's path.
fn create(relays: &mut Relays, relay: usize, channel: &str) -> String {
    let response = relays.request(relay, "POST", &format!("/channels/{channel}/hooks"), API_TOKEN, "", &fields());
    let created = body(&response);
    assert_eq!((response.status, created.get("warnings")), (201, None), "{created}");
    format!("/channels/{channel}/hooks/{}", created["id"].as_str().unwrap())
}

fn post(relays: &mut Relays, relay: usize, text: &str) -> Value {
    relays.manage(relay, "POST", "/channels/room:1/messages", text)["cursor"].take()
}

/// A request that a relay has sent.
struct Delivery {
    relay: usize,
    call: Call,
    id: String,
    body: Value,
}

impl Delivery {
    fn text(&self) -> &str {
        self.body["data"]["data"].as_str().or(self.body["type"].as_str()).unwrap()
    }

    fn respond(&self, relays: &mut Relays, status: u16) {
        relays.respond(self.relay, &self.call, status, "");
    }
}

/// Waits for exactly one request.
#[track_caller]
fn next(relays: &mut Relays, limit: Duration) -> Delivery {
    let mut calls = Vec::new();
    relays.wait_until(limit, |relays| {
        calls = relays.take_calls();
        !calls.is_empty()
    });
    assert_eq!(calls.len(), 1, "{calls:?}");
    let (relay, call) = calls.remove(0);
    let (id, body) = (header(&call, "webhook-id").unwrap(), serde_json::from_slice(&call.request.bytes[1]).unwrap());
    Delivery { relay, call, id, body }
}

/// Accepts these requests. Returns the relay of the last one.
#[track_caller]
fn accept(relays: &mut Relays, limit: Duration, texts: &[&str]) -> usize {
    let mut relay = 0;
    for text in texts {
        let delivery = next(relays, limit);
        assert_eq!(delivery.text(), *text);
        delivery.respond(relays, 200);
        relay = delivery.relay;
    }
    relay
}

#[track_caller]
fn assert_silence(relays: &mut Relays, time: Duration) {
    relays.wait(time);
    assert_eq!(relays.take_calls().len(), 0);
}

/// Starts three relays and a webhook whose first message is accepted. Returns its path, its owner and another relay.
fn start_delivering(kind: Kind) -> (Relays, String, usize, usize) {
    let mut relays = start(kind, 3);
    let hook = create(&mut relays, 0, "room:1");
    post(&mut relays, 1, "1");
    let owner = accept(&mut relays, Duration::ZERO, &["1"]);
    (relays, hook, owner, (owner + 1) % 3)
}

#[test]
fn one_relay_delivers_in_order_and_every_relay_manages_the_webhook() {
    on_each_engine(|kind| {
        let mut relays = start(kind, 3);
        post(&mut relays, 0, "before");
        assert_eq!(relays.manage(2, "GET", "/channels/room:1/hooks", ""), json!([]));
        let user = relays.jwt("ada", &json!({"wrs": {"receive": ["room:*"], "send": ["room:*"]}}));
        assert_eq!(relays.request(1, "POST", "/channels/room:1/hooks", &user, "", &fields()).status, 403);
        let hook = create(&mut relays, 1, "room:1");
        let cursors = [0, 1, 2].map(|relay| post(&mut relays, relay, &relay.to_string()));
        accept(&mut relays, Duration::ZERO, &["0"]);
        let failed = next(&mut relays, Duration::ZERO);
        failed.respond(&mut relays, 500);
        for relay in 0..3 {
            let shown = relays.manage(relay, "GET", &hook, "");
            let status = json!([shown["state"], shown["lag"], shown["lastStatus"], shown["cursor"]]);
            assert_eq!(status, json!(["failing", 2, 500, cursors[0]]), "{shown}");
        }
        let repeated = next(&mut relays, 2 * SECOND);
        assert_eq!(repeated.id, failed.id);
        repeated.respond(&mut relays, 200);
        accept(&mut relays, Duration::ZERO, &["2"]);
        let other = (failed.relay + 1) % 3;
        let shown = relays.manage(other, "GET", &hook, "");
        assert_eq!(json!([shown["state"], shown["lag"], shown["lastStatus"]]), json!(["active", 0, 200]));

        relays.manage(other, "POST", &format!("{hook}/replay?since={}", cursors[1].as_str().unwrap()), "");
        accept(&mut relays, Duration::ZERO, &["2"]);
        assert!(relays.keys().contains(&POSITIONS.to_owned()));
        relays.manage(other, "DELETE", &hook, "");
        post(&mut relays, 0, "unwanted");
        assert_silence(&mut relays, 2 * SECOND);
        assert!(!relays.keys().contains(&POSITIONS.to_owned()));
    });
}

#[test]
fn another_relay_repeats_the_request_of_one_that_stops_or_is_killed() {
    on_each_engine(|kind| {
        let (mut relays, _, owner, other) = start_delivering(kind);
        post(&mut relays, other, "2");
        post(&mut relays, other, "3");
        let first = next(&mut relays, Duration::ZERO);
        relays.stop(owner);
        let second = next(&mut relays, 2 * SECOND);
        relays.kill(second.relay);
        let third = next(&mut relays, 15 * SECOND);
        assert_eq!([&second.id, &third.id], [&first.id; 2]);
        third.respond(&mut relays, 200);
        accept(&mut relays, Duration::ZERO, &["3"]);
    });
}

#[test]
fn a_wait_that_the_endpoint_has_asked_for_survives_the_relay() {
    let (mut relays, _, owner, other) = start_delivering(Kind::Single);
    post(&mut relays, other, "2");
    let first = next(&mut relays, Duration::ZERO);
    let response = UrlResponse { status: 429, retry_after: Some("20".into()), ..UrlResponse::default() };
    relays.node(owner).respond(&first.call, Ok(response));
    relays.settle();
    relays.kill(owner);
    assert_silence(&mut relays, 19 * SECOND);
    assert_eq!(next(&mut relays, 2 * SECOND).id, first.id);
}

#[test]
fn a_stalled_relay_sends_nothing_old_when_it_returns() {
    let (mut relays, _, owner, other) = start_delivering(Kind::Single);
    post(&mut relays, other, "2");
    next(&mut relays, Duration::ZERO).respond(&mut relays, 500);
    relays.stall(owner);
    post(&mut relays, other, "3");
    assert_ne!(accept(&mut relays, 15 * SECOND, &["2", "3"]), owner);
    relays.resume(owner);
    assert_silence(&mut relays, 5 * SECOND);
    post(&mut relays, other, "4");
    assert_eq!(accept(&mut relays, Duration::ZERO, &["4"]), owner);
}

#[test]
fn a_relay_without_a_lease_does_not_send_the_page_that_it_has_read() {
    let (mut relays, _, owner, other) = start_delivering(Kind::Single);
    post(&mut relays, other, "2");
    next(&mut relays, Duration::ZERO).respond(&mut relays, 500);
    // Later retries store no position.
    next(&mut relays, 2 * SECOND).respond(&mut relays, 500);
    // It can still read, but cannot renew its lease.
    relays.engine().refuses_writes = true;
    let start = relays.now();
    while relays.now() - start < 8 * SECOND {
        relays.wait(SECOND / 10);
        for (relay, call) in relays.take_calls() {
            relays.respond(relay, &call, 500, "");
        }
    }
    assert_silence(&mut relays, 12 * SECOND);
    relays.engine().refuses_writes = false;
    assert_eq!(accept(&mut relays, 5 * SECOND, &["2"]), owner);
}

#[test]
fn a_new_relay_takes_over_only_after_the_old_one_has_stopped() {
    let mut relays = start(Kind::Single, 1);
    let names: Vec<_> = (0..12).map(|number| format!("room:{number}")).collect();
    for name in &names {
        create(&mut relays, 0, name);
    }
    relays.manage(0, "POST", "/messages", &json!({"messages": [{"channels": names, "data": "x"}]}).to_string());
    assert_eq!(relays.take_calls().len(), names.len());
    let delivered = |relays: &mut Relays, relay| {
        let metrics = relays.request(relay, "GET", "/metrics", API_TOKEN, "", "").body;
        let value = str::from_utf8(&metrics).unwrap().lines().find_map(|line| line.strip_prefix("wrs_hooks "));
        value.unwrap().parse::<usize>().unwrap()
    };
    relays.hold_packets(0, true);
    relays.add_relay();
    for step in 0..40 {
        // The old relay learns of the new one late.
        relays.hold_packets(0, step < 17);
        assert!(delivered(&mut relays, 0) + delivered(&mut relays, 1) <= names.len());
        relays.wait(SECOND / 10);
    }
    let (old, new) = (delivered(&mut relays, 0), delivered(&mut relays, 1));
    assert!(old > 0 && new > 0 && old + new == names.len(), "{old} and {new}");
    assert_eq!(relays.take_calls().len(), new);
}

#[test]
fn a_relay_whose_claim_was_replaced_resumes_from_the_stored_position() {
    let (mut relays, _, _, other) = start_delivering(Kind::Single);
    relays.command(&["HSET", POSITIONS, "owner", "another"]);
    post(&mut relays, other, "2");
    assert_eq!(relays.take_calls().len(), 0);
    accept(&mut relays, 2 * SECOND, &["2"]);
}

#[test]
fn webhooks_wait_for_the_engine_and_get_a_gap_after_its_failures() {
    on_each_engine(|kind| {
        let (mut relays, hook, _, other) = start_delivering(kind);
        post(&mut relays, other, "2");
        post(&mut relays, other, "3");
        let second = next(&mut relays, Duration::ZERO);
        relays.cut_off_engine();
        second.respond(&mut relays, 200);
        assert_silence(&mut relays, 3 * SECOND);
        for method in ["GET", "DELETE"] {
            assert_eq!(relays.request(other, method, &hook, API_TOKEN, "", "").status, 503);
        }
        relays.reconnect_engine();
        accept(&mut relays, 15 * SECOND, &["3"]);

        // A full engine still stores positions.
        post(&mut relays, other, "4");
        post(&mut relays, other, "5");
        relays.fill(true);
        accept(&mut relays, 2 * SECOND, &["4", "5"]);
        relays.fill(false);

        relays.pause_replication();
        post(&mut relays, other, "lost");
        accept(&mut relays, 2 * SECOND, &["lost"]);
        relays.fail_over(POSITIONS);
        accept(&mut relays, 15 * SECOND, &["gap"]);

        relays.flush();
        relays.wait(5 * SECOND);
        post(&mut relays, other, "6");
        accept(&mut relays, 15 * SECOND, &["gap", "6"]);
        let new = relays.add_relay();
        assert_eq!(relays.manage(new, "GET", &hook, "")["lag"], 0);
    });
}

#[test]
fn a_moved_slot_keeps_the_webhook() {
    let (mut relays, _, _, other) = start_delivering(Kind::Cluster);
    relays.move_slot(POSITIONS);
    post(&mut relays, other, "2");
    accept(&mut relays, 5 * SECOND, &["gap", "2"]);
}

#[test]
fn a_channel_expires_only_without_webhooks_and_takes_them_with_it() {
    let (mut relays, hook, _, other) = start_delivering(Kind::Single);
    let id = relays.manage(other, "GET", "/channels/room:1", "")["id"].take();
    relays.wait(12 * SECOND);
    assert_eq!(relays.manage(other, "GET", "/channels/room:1", "")["id"], id);
    relays.manage(other, "DELETE", &hook, "");
    relays.wait(12 * SECOND);
    assert_eq!(relays.manage(other, "GET", "/channels", ""), json!([]));

    create(&mut relays, other, "room:1");
    relays.manage(other, "DELETE", "/channels/room:1?everywhere=true", "");
    post(&mut relays, other, "unwanted");
    assert_silence(&mut relays, 2 * SECOND);
    assert!(!relays.keys().contains(&POSITIONS.to_owned()));
}

#[test]
fn a_shared_feed_has_webhooks() {
    let mut relays = start(Kind::Single, 2);
    let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": ["room:*"], "events": ["message"]}});
    relays.manage(0, "PUT", "/channels/feed:app", &feed.to_string());
    create(&mut relays, 1, "feed:app");
    post(&mut relays, 0, "1");
    post(&mut relays, 1, "2");
    // The feed has recorded its own progress by then, so it repeats nothing.
    relays.wait(3 * SECOND);
    accept(&mut relays, Duration::ZERO, &["1"]);
    let first = next(&mut relays, Duration::ZERO);
    relays.kill(first.relay);
    let second = next(&mut relays, 15 * SECOND);
    assert_eq!((&second.id, second.text()), (&first.id, "2"));
    second.respond(&mut relays, 200);
    assert_silence(&mut relays, 3 * SECOND);
    assert!(relays.keys().contains(&"wrs:{feed:app}:positions".to_owned()));
    relays.manage(second.relay, "DELETE", "/channels/feed:app", "");
    assert!(relays.keys_of("feed:app").is_empty(), "{:?}", relays.keys());
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_thousand_channels_can_have_webhooks() {
    let mut relays = start(Kind::Single, 2);
    let hooks: Vec<_> = (0..1_000).map(|number| create(&mut relays, number % 2, &format!("room:{number}"))).collect();
    let response = relays.request(0, "POST", "/channels/room:more/hooks", API_TOKEN, "", &fields());
    assert_eq!((response.status, body(&response)["code"].take()), (409, json!("shared-channel")));
    relays.manage(1, "DELETE", &hooks[0], "");
    create(&mut relays, 0, "room:more");
    create(&mut relays, 0, "room:1");
    let names: Vec<_> = (1..1_000).map(|number| format!("room:{number}")).collect();
    relays.kill(1);
    relays.wait(15 * SECOND);
    for names in names.chunks(100) {
        relays.manage(0, "POST", "/messages", &json!({"messages": [{"channels": names, "data": "x"}]}).to_string());
    }
    let mut ids = std::collections::BTreeSet::new();
    relays.wait_until(30 * SECOND, |relays| {
        for (relay, call) in relays.take_calls() {
            assert!(ids.insert(header(&call, "webhook-id")));
            relays.respond(relay, &call, 200, "");
        }
        ids.len() == 1_000
    });
}

#[test]
fn a_relay_that_has_missed_changes_or_lost_its_entry_keeps_the_position() {
    let (mut relays, hook, owner, other) = start_delivering(Kind::Single);
    // It keeps the channel's claim while the first one is replaced.
    let second = create(&mut relays, other, "room:1");
    relays.cut_off(owner);
    for _ in 0..2 {
        relays.send(other, "PUT", &hook, API_TOKEN, "", &json!({"rotate": true}).to_string());
    }
    relays.reconnect(owner);
    assert_silence(&mut relays, 5 * SECOND);
    relays.manage(other, "DELETE", &second, "");
    relays.manage(owner, "DELETE", "/reset", "");
    assert_silence(&mut relays, 3 * SECOND);
    post(&mut relays, other, "2");
    accept(&mut relays, 2 * SECOND, &["2"]);
}

#[test]
fn a_relay_without_webhooks_owns_none_and_logs_if_no_other_delivers() {
    let mut relays = start(Kind::Single, 1);
    let names: Vec<_> = (0..12).map(|number| format!("room:{number}")).collect();
    for name in &names {
        create(&mut relays, 0, name);
    }
    let other = relays.add_relay_with(&json!({"room": {"pattern": "pub-sub", "shared": true}}), &[]);
    relays.wait(4 * SECOND);
    relays.manage(other, "POST", "/messages", &json!({"messages": [{"channels": names, "data": "x"}]}).to_string());
    relays.wait(SECOND);
    let calls = relays.take_calls();
    assert_eq!(calls.len(), names.len());
    for (relay, call) in calls {
        relays.respond(relay, &call, 200, "");
    }
    assert!(!relays.node(other).lines.iter().any(|line| line.contains("lacks WRS_HOOKS")));
    relays.stop(0);
    relays
        .wait_until(5 * SECOND, |relays| relays.node(other).lines.iter().any(|line| line.contains("lacks WRS_HOOKS")));
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation, OF_SHARED_WEBHOOKS, switch_on};
    for (mutant, _) in OF_SHARED_WEBHOOKS {
        let test: fn() = match mutant {
            Mutation::EveryRelayDelivers | Mutation::TakesOverWebhooksAtOnce => {
                a_new_relay_takes_over_only_after_the_old_one_has_stopped
            }
            Mutation::CallsWithoutRelayLease => a_relay_without_a_lease_does_not_send_the_page_that_it_has_read,
            Mutation::IgnoresLostClaim | Mutation::NeverClaimsAgain => {
                a_relay_whose_claim_was_replaced_resumes_from_the_stored_position
            }
            Mutation::ForgetsSharedPosition => another_relay_repeats_the_request_of_one_that_stops_or_is_killed,
            Mutation::RestartsReplacedWebhook => a_relay_that_has_missed_changes_or_lost_its_entry_keeps_the_position,
            Mutation::ExpiresChannelWithWebhooks => a_channel_expires_only_without_webhooks_and_takes_them_with_it,
            _ => panic!("{mutant:?} has no test"),
        };
        switch_on(Some(*mutant));
        let result = std::panic::catch_unwind(test);
        switch_on(None);
        assert!(result.is_err(), "{mutant:?} was not noticed");
    }
}
