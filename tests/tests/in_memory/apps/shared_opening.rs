//! The engine decides whether a shared channel exists, and a relay's entry follows its namespace.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_tests::kit::client::UPGRADE;

use super::app::{API_TOKEN, body};
use super::relays::{Kind, Relays, on_each_engine};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Everybody may receive, and users may send.
fn namespaces(fields: &Value) -> Value {
    let allow = json!([
        {"channels": "room:*", "may": ["receive"], "anonymous": true},
        {"channels": "room:*", "may": ["send"]},
    ]);
    let mut room = json!({"pattern": "pub-sub", "shared": true, "allow": allow});
    room.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!({ "room": room })
}

fn start(kind: Kind, fields: &Value, settings: &[&str]) -> Relays {
    let mut relays = Relays::start(kind, 2, &namespaces(fields), settings);
    relays.wait(SECOND);
    relays
}

fn publish(relays: &mut Relays, relay: usize, channel: &str) -> Value {
    relays.manage(relay, "POST", &format!("/channels/{channel}/messages"), "hi")
}

/// Publishes to `room:0` and the following channels in one request, and returns how many have failed.
fn publish_to_many(relays: &mut Relays, relay: usize, count: usize) -> Value {
    let channels: Vec<String> = (0..count).map(|number| format!("room:{number}")).collect();
    let batch = json!({"messages": [{"channels": channels, "data": "hi"}]}).to_string();
    body(&relays.request(relay, "POST", "/messages", API_TOKEN, "", &batch))["failed"].take()
}

/// The status and the error code.
fn outcome(relays: &mut Relays, relay: usize, method: &str, target: &str, token: &str, text: &str) -> String {
    let response = relays.request(relay, method, target, token, "", text);
    format!("{} {}", response.status, body(&response)["code"].as_str().unwrap_or_default()).trim().to_owned()
}

fn read(relays: &mut Relays, relay: usize, channel: &str, token: &str) -> String {
    outcome(relays, relay, "GET", &format!("/channels/{channel}/messages?since=all"), token, "")
}

fn drop_entries(relays: &mut Relays, relay: usize) {
    relays.manage(relay, "DELETE", "/reset", "");
}

fn has_history(relays: &Relays, channel: &str) -> bool {
    relays.keys().contains(&format!("wrs:{{{channel}}}"))
}

fn reload(relays: &mut Relays, relay: usize, fields: &Value) {
    let reload = Reload::namespaces(Ok(namespaces(fields).to_string().as_bytes()), &Config::default());
    assert!(reload.is_ok());
    relays.node(relay).reload(&reload);
    relays.wait(SECOND);
}

#[test]
fn an_anonymous_reader_finds_a_channel_on_every_transport_and_creates_none() {
    // Each has a text that shows the message or the subscription. `{}` is the channel.
    let transports = [
        ("GET", "/channels/{}/messages?since=all", "", "\"hi\""),
        ("GET", "/channels/{}/events?since=all", "", "hi"),
        ("HEAD", "/channels/{}/events", "", "200 OK"),
        ("GET", "/channels/{}/stream?since=all", "", "\"hi\""),
        ("GET", "/channels/{}/connect?since=all", UPGRADE, "101 Switching"),
        ("GET", "/connect?channels={}&since=all", UPGRADE, "\"open\""),
        ("GET", "/events?channels={}&since=all", "", "\"hi\""),
        ("GET", "/stream?channels={}&since=all", "", "\"hi\""),
        ("POST", "/channels/{}/sockjs/0/a/xhr_streaming?since=all", "", "a[\"hi\"]"),
        ("GET", "/channels/{}/presence", "", "200 OK"),
        ("GET", "/channels/{}", "", "200 OK"),
        ("GET", "/channels/{}?may=true", "", "\"may\":[\"receive\"]"),
    ];
    on_each_engine(|kind| {
        let mut relays = start(kind, &json!({"presence": true}), &["WRS_SOCKJS=true"]);
        publish(&mut relays, 0, "room:1");
        for (method, target, headers, sign) in transports {
            for (channel, exists) in [("room:absent", false), ("room:1", true)] {
                drop_entries(&mut relays, 1);
                let socket = relays.send(1, method, &target.replace("{}", channel), "", headers, "");
                relays.wait(SECOND / 2);
                let text = relays.node(1).text(socket.conn);
                assert_eq!(text.contains(sign), exists, "{target} on {channel}: {text}");
                relays.disconnect(&socket);
            }
        }
        assert!(!has_history(&relays, "room:absent"));
        assert_eq!(read(&mut relays, 1, "room:absent", ""), "404 no-channel");
    });
}

#[test]
fn the_refusal_of_one_reader_does_not_apply_to_a_later_one() {
    let mut relays = Relays::start_with_shards(Kind::Single, &[1, 1], &namespaces(&json!({})), &[]);
    relays.wait(SECOND);
    relays.hold_packets(1, true);
    let token = relays.jwt("ada", &json!({}));
    // The second request would create the channel, and arrives while the engine has the call of the first.
    let requests =
        ["", &token].map(|token| relays.send(1, "GET", "/channels/room:1/messages?since=all", token, "", ""));
    relays.hold_packets(1, false);
    relays.wait(SECOND);
    assert_eq!(requests.map(|request| relays.response(&request).unwrap().status), [404, 200]);
}

#[test]
fn only_a_creation_counts_towards_the_quotas() {
    for (fields, setting, code) in [
        (json!({"maxChannelsPerUser": 2}), "WRS_MAX_CREATE_RATE=0", "429 too-many-channels"),
        (json!({}), "WRS_MAX_CREATE_RATE=2", "429"),
    ] {
        let mut relays = start(Kind::Single, &fields, &[setting]);
        assert_eq!(publish_to_many(&mut relays, 0, 10), 0);
        let token = relays.jwt("ada", &json!({}));
        for number in 0..10 {
            assert_eq!(read(&mut relays, 1, &format!("room:{number}"), &token), "200");
        }
        // A list of members does not touch the history, so only `open` can have created it.
        let new = ["room:a", "room:b", "room:c"];
        let list = |channel| outcome(&mut relays, 1, "GET", &format!("/channels/{channel}/presence"), &token, "");
        assert_eq!(new.map(list), ["409 needs-presence", "409 needs-presence", code]);
        assert_eq!(new.map(|channel| has_history(&relays, channel)), [true, true, false]);
    }
}

#[test]
fn get_reports_the_engine_and_does_not_keep_a_channel() {
    let mut relays = start(Kind::Single, &json!({"closable": true, "history": {"size": 2}}), &[]);
    for _ in 0..3 {
        publish(&mut relays, 0, "room:1");
    }
    relays.manage(0, "POST", "/channels/room:1/close", "");
    let [here, there] = [0, 1].map(|relay| relays.manage(relay, "GET", "/channels/room:1", ""));
    assert_eq!((&there["stored"], &there["closed"]), (&json!({"messages": 2, "bytes": 4}), &json!(true)));
    assert!(there["cursor"].is_string() && there["cursor"] == here["cursor"], "{here} {there}");

    relays.command(&["PEXPIRE", "wrs:{room:1}", "3000"]);
    relays.manage(1, "GET", "/channels/room:1", "");
    relays.wait(4 * SECOND);
    // Both relays still have an entry.
    for relay in 0..2 {
        assert_eq!(outcome(&mut relays, relay, "GET", "/channels/room:1", API_TOKEN, ""), "404 no-channel");
    }
    let everywhere = "/channels/room:1?everywhere=true";
    assert_eq!(outcome(&mut relays, 0, "DELETE", everywhere, API_TOKEN, ""), "404 no-channel");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_entry_does_not_outlive_its_history() {
    let mut relays = start(Kind::Single, &json!({"timeout": "1d"}), &["WRS_HOOKS=true"]);
    publish(&mut relays, 0, "room:1");
    let list_webhooks = |relays: &mut Relays| {
        [0, 1].map(|relay| relays.request(relay, "GET", "/channels/room:1/hooks", API_TOKEN, "", "").status)
    };
    assert_eq!(list_webhooks(&mut relays), [200, 200]);
    relays.wait(6 * MINUTE);
    // The entries are gone, and the engine still has the channel.
    assert_eq!(relays.manage(0, "GET", "/channels", ""), json!([]));
    assert_eq!(relays.manage(0, "GET", "/channels/room:1", "")["name"], "room:1");
    relays.wait(6 * MINUTE);
    assert_eq!(list_webhooks(&mut relays), [404, 404]);
}

#[test]
fn put_without_settings_opens_a_channel() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    let put = |relays: &mut Relays, relay, text| outcome(relays, relay, "PUT", "/channels/room:1", API_TOKEN, text);
    assert_eq!(put(&mut relays, 0, r#"{"clientLimit":1}"#), "409 shared-channel");
    let created = relays.request(0, "PUT", "/channels/room:1", API_TOKEN, "", "{}");
    assert_eq!((created.status, body(&created).get("token")), (201, None));
    assert_eq!([put(&mut relays, 0, "{}"), put(&mut relays, 1, "{}")], ["200", "200"]);
    assert_eq!(read(&mut relays, 1, "room:1", ""), "200");

    // The entries remain.
    relays.command(&["DEL", "wrs:{room:1}"]);
    relays.fill(true);
    assert_eq!(put(&mut relays, 1, "{}"), "503 storage-full");
    relays.fill(false);
    assert_eq!(put(&mut relays, 1, "{}"), "201");
}

#[test]
fn management_does_not_depend_on_an_entry() {
    let mut relays = start(Kind::Single, &json!({}), &["WRS_HOOKS=true"]);
    publish(&mut relays, 0, "room:1");
    for (method, resource, text, expected) in [
        ("PATCH", "", r#"{"inherit":true}"#, "200"),
        ("PATCH", "", r#"{"clientLimit":1}"#, "409 shared-channel"),
        ("GET", "/hooks", "", "200"),
        ("GET", "/tokens", "", "200"),
        ("POST", "/tokens", "{}", "409 shared-channel"),
        ("GET", "/tasks", "", "409 needs-queue"),
        ("DELETE", "", "", "200"),
    ] {
        drop_entries(&mut relays, 1);
        let request =
            |channel| outcome(&mut relays, 1, method, &format!("/channels/{channel}{resource}"), API_TOKEN, text);
        assert_eq!(["room:1", "room:absent"].map(request), [expected, "404 no-channel"], "{method} {resource}");
    }
}

#[test]
fn an_unreachable_engine_is_no_absence() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    publish(&mut relays, 0, "room:1");
    relays.cut_off(1);
    assert_eq!(read(&mut relays, 1, "room:1", ""), "503 storage-unavailable");
    assert_eq!(outcome(&mut relays, 1, "GET", "/channels/room:1", API_TOKEN, ""), "503 storage-unavailable");
}

#[test]
fn a_publish_or_subscription_to_a_new_channel_costs_one_call_with_one_check_for_a_failover() {
    on_each_engine(|kind| {
        let mut relays = start(kind, &json!({}), &[]);
        let mut socket = relays.socket(0, "/connect", API_TOKEN);
        relays.frames(&mut socket);
        let mut cost = |action: &mut dyn FnMut(&mut Relays)| {
            (relays.engine().script_calls, relays.engine().replication_queries) = (0, 0);
            action(&mut relays);
            (relays.engine().script_calls, relays.engine().replication_queries)
        };
        assert_eq!(cost(&mut |relays| _ = publish(relays, 0, "room:a")), (1, 1));
        assert_eq!(cost(&mut |relays| _ = publish(relays, 0, "room:a")), (1, 1));
        assert_eq!(cost(&mut |relays| assert_eq!(publish_to_many(relays, 0, 1), 0)), (1, 1));
        let subscribe = json!({"op": "subscribe", "channel": "room:b"});
        assert_eq!(cost(&mut |relays| assert_eq!(relays.call(&mut socket, &subscribe)[0]["event"], "open")), (1, 1));
        // An anonymous reader creates nothing, so these exist for the other relay too.
        assert_eq!(["room:a", "room:0", "room:b"].map(|channel| read(&mut relays, 1, channel, "")), ["200"; 3]);
    });
}

#[test]
fn a_first_publish_that_is_too_large_creates_its_channel_as_on_one_node() {
    let mut relays = start(Kind::Single, &json!({"maxMessageSize": 1}), &[]);
    let mut socket = relays.socket(0, "/connect", API_TOKEN);
    relays.frames(&mut socket);
    assert_eq!(outcome(&mut relays, 0, "POST", "/channels/room:a/messages", API_TOKEN, "hi"), "413 too-large");
    assert_eq!(publish_to_many(&mut relays, 0, 1), 1);
    assert_eq!(
        relays.call(&mut socket, &json!({"op": "publish", "channel": "room:b", "data": "hi"}))[0]["status"],
        413
    );
    assert_eq!(["room:a", "room:0", "room:b"].map(|channel| has_history(&relays, channel)), [true; 3]);
}

#[test]
fn a_read_that_creates_no_history_checks_that_its_server_is_a_primary() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    relays.engine().used_memory = relays.engine().max_memory / 5 * 4;
    relays.wait(2 * SECOND);
    relays.engine().replication_queries = 0;
    assert_eq!(read(&mut relays, 0, "room:1", API_TOKEN), "200");
    assert_eq!((relays.engine().replication_queries, has_history(&relays, "room:1")), (1, false));
}

#[test]
fn a_history_that_starts_before_the_probe_after_a_backup_keeps_its_cursors() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    // A backup changes the id, which the relays learn only with their next probe.
    relays.engine().back_up(0);
    let first = publish(&mut relays, 0, "room:1")["cursor"].as_str().unwrap().to_owned();
    relays.wait(3 * SECOND);
    assert_eq!(publish(&mut relays, 1, "room:1")["cursor"], format!("{}2", first.strip_suffix('1').unwrap()));
}

#[test]
fn a_failover_that_loses_the_messages_of_a_new_history_does_not_repeat_their_cursors() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    publish(&mut relays, 0, "room:1");
    relays.pause_replication();
    let lost = publish(&mut relays, 0, "room:1")["cursor"].take();
    relays.fail_over("wrs:{room:1}");
    relays.wait(6 * SECOND);
    let next = publish(&mut relays, 1, "room:1")["cursor"].take();
    assert!(next != lost && next.as_str().unwrap().ends_with("-2"), "{lost} {next}");
}

#[test]
fn the_link_limits_the_channels_that_wait_to_be_opened() {
    let mut relays = Relays::start_with_small_limits(Kind::Single, &[1], &namespaces(&json!({})), &[]);
    relays.wait(SECOND);
    relays.hold_packets(0, true);
    let get = |number| relays.send(0, "GET", &format!("/channels/room:{number}"), API_TOKEN, "", "");
    let requests: Vec<_> = (0..260).map(get).collect();
    relays.hold_packets(0, false);
    relays.wait(SECOND);
    let count = |status| requests.iter().filter(|request| relays.response(request).unwrap().status == status).count();
    assert_eq!([count(404), count(503)], [256, 4]);
    assert_eq!(read(&mut relays, 0, "room:1", API_TOKEN), "200");
}

#[test]
fn a_reload_applies_to_existing_channels() {
    let mut relays = start(Kind::Single, &json!({"history": {"size": 2}}), &[]);
    // They take more than one step.
    assert_eq!(publish_to_many(&mut relays, 0, 300), 0);
    let socket = relays.socket(0, "/channels/room:1/connect", API_TOKEN);
    reload(&mut relays, 0, &json!({"history": {"size": 20}}));
    let entries = relays.manage(0, "GET", "/channels", "");
    let sizes: Vec<&Value> = entries.as_array().unwrap().iter().map(|entry| &entry["history"]["size"]).collect();
    assert_eq!(sizes, [&json!(20); 300]);
    assert!(!relays.node(0).lines.iter().any(|line| line.contains("namespace-channels-differ")));
    assert_eq!(outcome(&mut relays, 0, "PATCH", "/channels/room:1", API_TOKEN, r#"{"inherit":true}"#), "200");
    assert_eq!(relays.close_code(&socket), None);

    // As after a PATCH on one node.
    reload(&mut relays, 0, &json!({"history": {"size": 20}, "presence": true}));
    assert_eq!(relays.close_code(&socket), Some(1012));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_subscriber_renews_a_history_with_the_reloaded_limits() {
    let mut relays = Relays::start(Kind::Single, 1, &namespaces(&json!({"history": {"size": 2, "ttl": "1m"}})), &[]);
    let _subscriber = relays.socket(0, "/channels/room:1/connect", API_TOKEN);
    reload(&mut relays, 0, &json!({"history": {"size": 20, "ttl": "1h"}}));
    for _ in 0..5 {
        publish(&mut relays, 0, "room:1");
    }
    relays.wait(4 * MINUTE);
    assert_eq!(relays.manage(0, "GET", "/channels/room:1", "")["stored"]["messages"], 5);
}

#[test]
fn the_history_of_an_idle_feed_does_not_expire() {
    let mut relays = start(Kind::Single, &json!({}), &[]);
    relays.wait(2 * SECOND);
    let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": "room:*"}});
    relays.manage(0, "PUT", "/channels/feed:app", &feed.to_string());
    publish(&mut relays, 0, "room:1");
    relays.wait(2 * SECOND);
    let cursor = |relays: &mut Relays| relays.manage(1, "GET", "/channels/feed:app", "")["cursor"].take();
    let before = cursor(&mut relays);
    // This saves waiting for ten minutes.
    relays.command(&["PEXPIRE", "wrs:{feed:app}", "70000"]);
    relays.wait(80 * SECOND);
    assert_eq!(cursor(&mut relays), before);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation, OF_OPENING, switch_on};
    for (mutant, _) in OF_OPENING {
        let test: fn() = match mutant {
            Mutation::OpensWithoutEngine => only_a_creation_counts_towards_the_quotas,
            Mutation::KeepsSettingsAfterReload => a_reload_applies_to_existing_channels,
            Mutation::NeverRenewsFeed => the_history_of_an_idle_feed_does_not_expire,
            _ => panic!("{mutant:?} has no test"),
        };
        switch_on(Some(*mutant));
        let result = std::panic::catch_unwind(test);
        switch_on(None);
        assert!(result.is_err(), "{mutant:?} was not noticed");
    }
}

#[test]
fn an_entry_does_not_expire_under_a_request_that_waits_for_the_engine() {
    let webhook = r#"{"url":"http://backend.example/","verify":false}"#;
    for (method, route, text, status) in
        [("GET", "", "", 200), ("GET", "/presence", "", 200), ("POST", "/hooks", webhook, 201)]
    {
        let mut relays = start(Kind::Single, &json!({"timeout": "3s", "presence": true}), &["WRS_HOOKS=true"]);
        publish(&mut relays, 0, "room:1");
        relays.wait(5 * SECOND / 2);
        relays.hold_packets(0, true);
        let request = relays.send(0, method, &format!("/channels/room:1{route}"), API_TOKEN, "", text);
        relays.wait(SECOND);
        relays.hold_packets(0, false);
        relays.wait(2 * SECOND);
        assert_eq!(relays.response(&request).map(|response| response.status), Some(status), "{method} {route}");
    }
}
