//! Wildcards on relays. `wildcards` has the scenarios that are the same on every store.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_core::shared::Reply;
use wrs_tests::backend::AUTHORIZE_SECRET;

use super::app::{API_TOKEN, body};
use super::authorize::URL;
use super::relays::{Kind, Relays, Socket, on_each_engine};

const NAMES: &str = "wrs:{device:*}:names";
const SECOND: Duration = Duration::from_secs(1);

fn namespaces() -> Value {
    json!({
        "device": {"pattern": "pub-sub", "shared": true, "history": {"size": 2, "ttl": "1h"}, "wildcards": true},
        "few": {"pattern": "pub-sub", "shared": true, "history": {"ttl": "5s"}, "wildcards": true, "maxSnapshot": 3},
    })
}

fn start(kind: Kind) -> Relays {
    Relays::start(kind, 2, &namespaces(), &["WRS_MAX_CREATE_RATE=0"])
}

fn post(relays: &mut Relays, relay: usize, name: &str, text: &str) -> Value {
    relays.manage(relay, "POST", &format!("/channels/{name}/messages"), text)
}

fn post_to_all(relays: &mut Relays, names: &[String], text: &str) {
    for names in names.chunks(100) {
        relays.manage(0, "POST", "/messages", &json!({"messages": [{"channels": names, "data": text}]}).to_string());
    }
}

/// The new frames, after enough iterations for a small snapshot.
fn frames(relays: &mut Relays, socket: &mut Socket) -> Vec<Value> {
    for _ in 0..30 {
        relays.wait(Duration::from_millis(1));
    }
    relays.frames(socket).into_iter().filter(|frame| frame["event"] != "hello").collect()
}

fn line(frame: &Value) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = ["event", "channel", "code", "data", "truncated"].iter().filter_map(|name| frame.get(name));
    fields.map(text).collect::<Vec<_>>().join(" ")
}

fn lines(relays: &mut Relays, socket: &mut Socket) -> Vec<String> {
    frames(relays, socket).iter().map(line).collect()
}

fn until_synced(relays: &mut Relays, socket: &mut Socket) -> Vec<Value> {
    let mut all = Vec::new();
    relays.wait_until(15 * SECOND, |relays| {
        all.extend(frames(relays, socket));
        all.iter().any(|frame| frame["event"] == "synced")
    });
    all
}

fn lines_until_synced(relays: &mut Relays, socket: &mut Socket) -> Vec<String> {
    until_synced(relays, socket).iter().map(line).collect()
}

fn mirror(relays: &mut Relays, relay: usize, pattern: &str) -> Socket {
    relays.socket(relay, &format!("/connect?channels={pattern}&since=-1"), API_TOKEN)
}

/// The lines after `open`.
fn snapshot(relays: &mut Relays, pattern: &str) -> (Socket, Vec<String>) {
    let mut socket = mirror(relays, 1, pattern);
    let mut lines = lines_until_synced(relays, &mut socket);
    assert_eq!(lines.remove(0), format!("open {pattern}"));
    (socket, lines)
}

fn count(relays: &mut Relays, key: &str) -> i64 {
    let Reply::Integer(count) = relays.command(&["ZCARD", key]) else { panic!("{key} is not a sorted set") };
    count
}

#[test]
fn a_snapshot_is_followed_by_the_messages_and_removals_of_all_relays() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        post(&mut relays, 0, "device:acme:7", "old");
        let cursor = post(&mut relays, 0, "device:acme:7", "21.5")["cursor"].take();
        for name in ["device:acme", "device:acme2:7", "device:acme-x:7", "few:acme:7"] {
            post(&mut relays, 0, name, "hidden");
        }
        let mut socket = mirror(&mut relays, 1, "device:acme:*");
        let mut received = until_synced(&mut relays, &mut socket);
        assert!(received[1].as_object_mut().unwrap().remove("time").unwrap().is_u64());
        let expected = json!([
            {"event": "open", "channel": "device:acme:*", "cursor": null, "resume": "new", "lost": 0},
            {"channel": "device:acme:7", "match": "device:acme:*", "cursor": cursor, "type": "text", "data": "21.5"},
            {"event": "synced", "channel": "device:acme:*", "truncated": false},
        ]);
        assert_eq!(json!(received), expected);

        let cursor = post(&mut relays, 0, "device:acme:8:door", "open")["cursor"].take();
        post(&mut relays, 0, "device:other:7", "hidden");
        let received = frames(&mut relays, &mut socket);
        assert!(received.len() == 1 && received[0]["cursor"] == cursor, "{received:?}");
        assert_eq!(relays.manage(1, "GET", "/channels", ""), json!([]), "a wildcard creates no entry");

        // Only the history counts, and not a relay's entry.
        post(&mut relays, 1, "device:acme:7", "22");
        relays.manage(1, "DELETE", "/reset", "");
        assert_eq!(lines(&mut relays, &mut socket), ["device:acme:7 22"]);
        relays.manage(0, "DELETE", "/channels/device:acme:7", "");
        post(&mut relays, 0, "device:acme:9", "later");
        assert_eq!(lines(&mut relays, &mut socket), ["removed device:acme:7", "device:acme:9 later"]);
        assert_eq!(count(&mut relays, NAMES), 6);

        relays.disconnect(&socket);
        relays.wait(SECOND);
        assert_eq!(relays.engine().subscribers("wrs:{device:*}:changes"), 0);
    });
}

#[test]
fn wildcards_do_not_match_a_shared_feed() {
    let mut relays = start(Kind::Single);
    relays.manage(
        0,
        "PUT",
        "/channels/device:feed",
        &json!({"pattern": "pub-sub", "history": true, "feed": {"channels": ["few:*"], "events": ["message"]}})
            .to_string(),
    );
    let (mut socket, _) = snapshot(&mut relays, "device:*");
    let mut reader = relays.socket(1, "/connect?channels=device:feed", API_TOKEN);
    post(&mut relays, 0, "few:1", "v");
    relays.wait(3 * SECOND);
    assert_eq!(lines(&mut relays, &mut reader), ["open device:feed", "device:feed v"]);
    assert_eq!(lines(&mut relays, &mut socket), [""; 0]);
    assert_eq!(snapshot(&mut relays, "device:*").1, ["synced device:* false"]);
}

#[test]
fn only_a_redis_cluster_moves_the_histories_of_a_namespace_with_wildcards() {
    on_each_engine(|kind| {
        let mut without = namespaces();
        without["device"]["wildcards"] = false.into();
        let mut relays = Relays::start(kind, 2, &without, &[]);
        post(&mut relays, 0, "device:1", "before");
        let mut reader = relays.socket(1, "/connect?channels=device:1", API_TOKEN);
        assert_eq!(lines(&mut relays, &mut reader), ["open device:1"]);
        let reload = |relays: &mut Relays, namespaces: &Value| {
            let reload = Reload::namespaces(Ok(namespaces.to_string().as_bytes()), &Config::default());
            for relay in 0..2 {
                relays.node(relay).reload(&reload);
            }
            relays.wait(SECOND);
        };
        reload(&mut relays, &namespaces());
        let (socket, values) = snapshot(&mut relays, "device:*");
        assert_eq!(values, ["synced device:* false"]);
        post(&mut relays, 0, "device:1", "after");
        let expected =
            if kind == Kind::Cluster { &["gap device:1", "device:1 after"][..] } else { &["device:1 after"] };
        assert_eq!(lines(&mut relays, &mut reader), expected);
        assert_eq!(relays.keys().contains(&"wrs:{device:*}{device:1}".to_owned()), kind == Kind::Cluster);
        assert_eq!(snapshot(&mut relays, "device:*").1, ["device:1 after", "synced device:* false"]);

        // It would receive nothing more.
        reload(&mut relays, &without);
        assert_eq!(relays.close_code(&socket), Some(1013));
    });
}

/// The snapshot has several pages of names, and steps that end at their limit in bytes.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_large_snapshot_keeps_each_channels_order_while_it_is_written_to() {
    let mut relays = start(Kind::Cluster);
    let names: Vec<_> = (0..600).map(|number| format!("device:{number:03}")).collect();
    post_to_all(&mut relays, &names, "small");
    post_to_all(&mut relays, &names[300..320], &"x".repeat(20 << 10));
    let mut socket = mirror(&mut relays, 1, "device:*");
    let (mut offsets, mut expected, mut is_synced) = (BTreeMap::new(), BTreeMap::new(), false);
    let offset = |cursor: &Value| cursor.as_str().unwrap().rsplit('-').next().unwrap().parse::<u64>().unwrap();
    for round in 0.. {
        assert!(round < 200, "the snapshot does not end");
        // Values and messages wait for the relay together.
        relays.hold_packets(1, true);
        relays.wait(Duration::from_millis(1));
        for name in [&names[round * 37 % 300], &names[599]] {
            expected.insert(name.clone(), offset(&post(&mut relays, 0, name, "live")["cursor"]));
        }
        relays.hold_packets(1, false);
        relays.settle();
        let frames = relays.frames(&mut socket);
        assert!(frames.iter().map(|frame| frame.to_string().len()).sum::<usize>() < 128 << 10);
        for frame in frames {
            is_synced |= frame["event"] == "synced";
            assert_ne!(frame["event"], "gap");
            if frame.get("data").is_some() {
                let (name, offset) = (frame["channel"].as_str().unwrap().to_owned(), offset(&frame["cursor"]));
                assert!(offsets.insert(name, offset) <= Some(offset), "{frame} is older than the one before it");
            }
        }
        if is_synced {
            break;
        }
    }
    assert_eq!(offsets.len(), names.len());
    assert!(expected.iter().all(|(name, offset)| offsets[name] == *offset));
}

#[test]
fn more_snapshots_than_a_link_reads_at_once_all_finish() {
    let mut relays = Relays::start_with_shards(Kind::Single, &[1, 4], &namespaces(), &[]);
    post(&mut relays, 0, "device:1", "v");
    let _watching = [(); 4].map(|()| snapshot(&mut relays, "device:*"));
    relays.hold_packets(1, true);
    let sockets = [(); 24].map(|()| mirror(&mut relays, 1, "device:*"));
    relays.wait(SECOND / 2);
    relays.hold_packets(1, false);
    for mut socket in sockets {
        assert_eq!(
            lines_until_synced(&mut relays, &mut socket),
            ["open device:*", "device:1 v", "synced device:* false"]
        );
    }
}

#[test]
fn expired_names_are_removed_by_snapshots_and_by_new_channels() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        let sizes =
            |relays: &mut Relays| ["names", "expiries"].map(|set| count(relays, &format!("wrs:{{few:*}}:{set}")));
        let names: Vec<_> =
            ["a:1", "a:2", "b:1", "b:2", "b:3", "b:4", "b:5"].map(|suffix| format!("few:{suffix}")).into();
        post_to_all(&mut relays, &names, "v");
        assert_eq!(snapshot(&mut relays, "few:*:1").1, ["few:a:1 v", "few:b:1 v", "synced few:*:1 true"]);
        relays.wait(4 * SECOND);
        post(&mut relays, 0, "few:b:1", "renewed");
        relays.wait(2 * SECOND);
        assert_eq!(snapshot(&mut relays, "few:a:*").1, ["synced few:a:* false"]);
        assert_eq!(sizes(&mut relays), [5, 5]);
        post_to_all(&mut relays, &["few:c:1", "few:c:2", "few:c:3"].map(String::from), "v");
        assert_eq!(sizes(&mut relays), [4, 4]);
        assert_eq!(snapshot(&mut relays, "few:b:*").1, ["few:b:1 renewed", "synced few:b:* false"]);
    });
}

#[test]
fn a_lost_connection_a_failover_and_a_moved_slot_are_gaps() {
    on_each_engine(|kind| {
        let mut relays = start(kind);
        post(&mut relays, 0, "device:1", "first");
        let (mut socket, _) = snapshot(&mut relays, "device:*");
        let after_gap =
            |text: &str| ["gap device:*".to_owned(), format!("device:1 {text}"), "synced device:* false".into()];

        relays.cut_off(1);
        post(&mut relays, 0, "device:1", "missed");
        let mut waiting = relays.socket(1, "/connect?channels=device:*", API_TOKEN);
        relays.wait(2 * SECOND);
        assert_eq!([&mut socket, &mut waiting].map(|socket| lines(&mut relays, socket).len()), [0, 0]);
        relays.reconnect(1);
        assert_eq!(lines_until_synced(&mut relays, &mut socket), after_gap("missed"));

        relays.pause_replication();
        post(&mut relays, 0, "device:1", "lost");
        assert_eq!(lines(&mut relays, &mut socket), ["device:1 lost"]);
        relays.fail_over(NAMES);
        let received = until_synced(&mut relays, &mut socket);
        assert_eq!(received.iter().map(line).collect::<Vec<_>>(), after_gap("missed"));
        // The value's cursor is valid under the new replication id.
        let target = format!("/connect?channels=device:1&since={}", received[1]["cursor"].as_str().unwrap());
        let mut reader = relays.socket(1, &target, API_TOKEN);
        assert_eq!(frames(&mut relays, &mut reader)[0]["resume"], "exact");

        if kind == Kind::Cluster {
            relays.wait(3 * SECOND);
            relays.start_moving_slot(NAMES);
            while relays.move_one_key() {}
            post(&mut relays, 0, "device:1", "imported");
            let mut late = mirror(&mut relays, 1, "device:*");
            relays.wait(7 * SECOND);
            assert_eq!(lines(&mut relays, &mut late), ["open device:*"]);
            relays.finish_moving_slot();
            assert_eq!(lines_until_synced(&mut relays, &mut socket), after_gap("imported"));
            // The interrupted step is read again, in addition to the new pass.
            let mut received = lines_until_synced(&mut relays, &mut late);
            received.dedup();
            assert_eq!(received, after_gap("imported"));
        }
    });
}

#[test]
fn a_shard_that_falls_behind_the_engine_gets_a_gap() {
    let mut relays = start(Kind::Single);
    let (mut socket, _) = snapshot(&mut relays, "device:a:*");
    relays.stall(1);
    for _ in 0..8 {
        post(&mut relays, 0, "device:b:1", &"x".repeat(700 << 10));
    }
    post(&mut relays, 0, "device:a:1", "last");
    relays.resume(1);
    let expected = ["gap device:a:*", "device:a:1 last", "synced device:a:* false"];
    assert_eq!(lines_until_synced(&mut relays, &mut socket), expected);
}

#[test]
fn snapshots_work_without_writes_and_missing_permissions_refuse_a_publish() {
    let mut relays = start(Kind::Single);
    post(&mut relays, 0, "device:1", "v");
    post(&mut relays, 0, "few:1", "v");
    relays.wait(6 * SECOND);
    relays.engine().refuses_writes = true;
    assert_eq!(snapshot(&mut relays, "device:*").1, ["device:1 v", "synced device:* false"]);
    assert_eq!(snapshot(&mut relays, "few:*").1, ["synced few:* false"]);
    relays.engine().refuses_writes = false;

    relays.engine().denied.insert("zrange".to_owned());
    let response = relays.request(0, "POST", "/channels/device:1/messages", API_TOKEN, "", "refused");
    assert_eq!((response.status, body(&response)["code"].take()), (503, json!("storage-unavailable")));
    let mut socket = mirror(&mut relays, 1, "device:*");
    relays.wait(2 * SECOND);
    assert_eq!(lines(&mut relays, &mut socket), ["open device:*"], "unknown is not empty");
    relays.engine().denied.clear();
    assert_eq!(lines_until_synced(&mut relays, &mut socket), ["device:1 v", "synced device:* false"]);
}

#[test]
fn a_relay_without_a_lease_delivers_nothing_that_needs_authorize() {
    let mut namespaces = namespaces();
    namespaces["device"]["authorize"] = json!({"url": URL});
    let mut relays =
        Relays::start(Kind::Single, 2, &namespaces, &[&format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}")]);
    let (mut socket, _) = snapshot(&mut relays, "device:*");
    let (mut other, _) = snapshot(&mut relays, "few:*");
    // Only leases need this command.
    relays.engine().denied.insert("hset".to_owned());
    relays.wait(9 * SECOND);
    post(&mut relays, 0, "device:1", "secret");
    post(&mut relays, 0, "few:1", "public");
    assert_eq!([&mut socket, &mut other].map(|socket| lines(&mut relays, socket).join(",")), ["", "few:1 public"]);
    relays.engine().denied.clear();
    assert_eq!(
        lines_until_synced(&mut relays, &mut socket),
        ["gap device:*", "device:1 secret", "synced device:* false"]
    );
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation, OF_SHARED_WILDCARDS, switch_on};
    for (mutant, _) in OF_SHARED_WILDCARDS {
        let test: fn() = match mutant {
            Mutation::SpreadsWildcardNamespace => {
                only_a_redis_cluster_moves_the_histories_of_a_namespace_with_wildcards
            }
            Mutation::OpensBeforeWatching | Mutation::HidesInterruptedWatch => {
                a_lost_connection_a_failover_and_a_moved_slot_are_gaps
            }
            Mutation::DropsRestOfSnapshotStep => a_large_snapshot_keeps_each_channels_order_while_it_is_written_to,
            Mutation::WatchesWithoutLease => a_relay_without_a_lease_delivers_nothing_that_needs_authorize,
            Mutation::FloodsSlowWatcher => a_shard_that_falls_behind_the_engine_gets_a_gap,
            _ => panic!("{mutant:?} has no test"),
        };
        switch_on(Some(*mutant));
        let result = std::panic::catch_unwind(test);
        switch_on(None);
        assert!(result.is_err(), "{mutant:?} was not noticed");
    }
}

#[test]
fn a_snapshot_on_a_relay_with_a_shorter_ttl_keeps_the_names_for_the_others() {
    let relays = &mut start(Kind::Single);
    let mut shorter = namespaces();
    shorter["device"]["history"]["ttl"] = json!("1s");
    let short = relays.add_relay_with(&shorter, &[]);
    post(relays, 0, "device:1", "on");
    relays.wait(3 * SECOND);
    let mut socket = mirror(relays, short, "device:*");
    assert_eq!(lines_until_synced(relays, &mut socket).len(), 2, "the value has expired on this relay");
    assert_eq!(count(relays, NAMES), 1);
    assert_eq!(snapshot(relays, "device:*").1.len(), 2);
}
