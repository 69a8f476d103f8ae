//! The bridge to an external broker: what crosses it, how often, and what subscribers learn about losses.

use std::time::Duration;

use serde_json::json;
use wrs_core::access::{Reload, prepare};
use wrs_core::config::{Config, HostFacts, Options};
use wrs_tests::kit::client::{frame, upgrade};

use super::bridged::{Client, MAX_PAYLOAD, SHARDS, World, namespaces, token};

const NOTHING: [&str; 0] = [];
const FIRST: (usize, (usize, usize)) = (0, (0, 0));
const SECOND: (usize, (usize, usize)) = (1, (0, 1));

fn payloads(world: &World) -> Vec<String> {
    world.published.iter().map(|message| String::from_utf8_lossy(&message.payload).into_owned()).collect()
}

fn raw_websocket(world: &mut World, channel: &str) -> Client {
    let conn = world.clusters[0].open(FIRST.1);
    world.clusters[0].write(conn, upgrade(&format!("/channels/{channel}/connect?token={}", token()), "").as_bytes());
    assert_eq!(world.wait(|world| world.clusters[0].response(conn)).status, 101);
    Client { cluster: 0, conn }
}

#[test]
fn every_subscriber_of_two_clusters_gets_every_message_once() {
    let mut world = World::start(&[3, 2], &[]);
    let places: Vec<_> =
        (0..2).flat_map(|cluster| world.clusters[cluster].shards().into_iter().map(move |at| (cluster, at))).collect();
    for (channel, subject) in [("room:a.b", "wrs.room.a%2Eb"), ("log:1", "wrs.log.1")] {
        let clients: Vec<Client> = places.iter().map(|place| world.subscribe(*place, channel)).collect();
        assert_eq!(world.subscribers(subject).iter().map(|(cluster, _)| *cluster).collect::<Vec<_>>(), [0, 1]);
        world.published.clear();
        let mut sent = Vec::new();
        for (place, client) in places.iter().zip(&clients) {
            sent.extend(["post", "frame", "receipt"].map(|how| format!("{how} {place:?}")));
            let [.., post, frame, receipt] = &sent[..] else { unreachable!() };
            assert_eq!(world.post(*place, channel, post), 200);
            client.send(&mut world, &json!({"op": "publish", "channel": channel, "data": frame}));
            client.send(&mut world, &json!({"op": "publish", "channel": channel, "data": receipt, "id": 1}));
            world.settle();
        }
        assert_eq!(payloads(&world), sent);
        world.publish(subject, b"from a backend");
        world.run(Duration::from_millis(200));
        assert_eq!(payloads(&world), sent, "imported messages are not exported again");
        sent.push("from a backend".into());
        for client in clients {
            assert_eq!(client.take(&mut world).into_iter().filter(|text| text != "ok").collect::<Vec<_>>(), sent);
        }
    }
}

#[test]
fn namespaces_choose_the_directions() {
    let mut world = World::start(&[1], &[]);
    // A channel with another pattern is not bridged.
    assert_eq!(world.clusters[0].request(FIRST.1, "PUT /channels/room:echo", r#"{"pattern":"push-pull"}"#).status, 201);
    for (channel, is_in, is_out) in
        [("feed:1", true, false), ("audit:1", false, true), ("local:1", false, false), ("room:echo", false, false)]
    {
        let client = world.subscribe(FIRST, channel);
        assert_eq!(world.post(FIRST, channel, "own"), 200);
        world.publish(&format!("wrs.{}", channel.replace(':', ".")), b"other");
        assert_eq!(client.take(&mut world), ["own", "other"][..=usize::from(is_in)], "{channel}");
        assert_eq!(std::mem::take(&mut world.published).len(), usize::from(is_out), "{channel}");
    }
}

#[test]
fn messages_for_an_absent_channel_are_exported_with_their_metadata() {
    let mut world = World::start(&[1, 1], &[]);
    let subscriber = world.subscribe(SECOND, "room:1");
    assert_eq!(world.request(FIRST, "POST /channels/room:1/messages", "WRS-Name: chat\r\n", "a").status, 200);
    let batch = json!({"messages": [{"channels": ["room:1"], "data": "b", "name": "chat"}]});
    assert_eq!(world.request(FIRST, "POST /messages", "", &batch.to_string()).status, 200);
    let publish = json!({"op": "publish", "channel": "room:1", "data": "Yw==", "type": "binary", "name": "chat"});
    world.connect(FIRST).send(&mut world, &publish);
    let frames = subscriber.frames(&mut world);
    let seen: Vec<_> =
        frames.iter().map(|frame| ["type", "data", "user", "name"].map(|at| frame[at].as_str().unwrap())).collect();
    assert_eq!(seen, [["text", "a", "ada", "chat"], ["text", "b", "ada", "chat"], ["binary", "Yw==", "ada", "chat"]]);
    assert_eq!(world.metric(FIRST, "wrs_channels"), 0);
    assert_eq!(
        (world.metric(FIRST, "wrs_bridge_sent_total"), world.metric(SECOND, "wrs_bridge_received_total")),
        (3, 3)
    );
}

#[test]
fn the_message_rate_applies_to_an_absent_channel() {
    let mut world = World::start(&[1], &[("WRS_MAX_MESSAGE_RATE", "2")]);
    let conn = world.clusters[0].open(FIRST.1);
    let request =
        format!("POST /channels/room:1/messages?token={} HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", token());
    world.clusters[0].write(conn, request.repeat(6).as_bytes());
    world.run(Duration::from_millis(100));
    assert!((1..6).contains(&world.published.len()), "{:?}", world.published);
    world.wait(|world| (world.published.len() == 6).then_some(()));
}

#[test]
fn a_retried_publish_is_stored_once_in_both_clusters_and_a_refused_one_in_neither() {
    let mut world = World::start(&[1, 1], &[]);
    let clients = [FIRST, SECOND].map(|place| world.subscribe(place, "log:1"));
    let headers = "Idempotency-Key: k\r\nContent-Type: application/x-ndjson\r\n";
    for _ in 0..2 {
        assert_eq!(world.request(FIRST, "POST /channels/log:1/messages", headers, "1\n2\n").status, 200);
    }
    assert_eq!(clients.map(|client| client.take(&mut world)), [["1", "2"], ["1", "2"]]);
    assert_eq!(world.request(FIRST, "POST /channels/log:1/close", "", "last").status, 200);
    assert_eq!(world.post(FIRST, "log:1", "too late"), 409);
    assert_eq!(world.post(SECOND, "log:1", "still open"), 200);
    assert_eq!(clients.map(|client| client.take(&mut world)), [["last", "unsubscribed"], ["last", "still open"]]);
}

#[test]
fn the_first_open_waits_for_the_subscription_but_at_most_two_seconds() {
    let mut world = World::start(&[2], &[]);
    world.is_up = false;
    let (early, late) = (world.connect(FIRST), world.connect((0, (1, 1))));
    early.send(&mut world, &json!({"op": "subscribe", "channel": "room:early"}));
    world.run(Duration::from_millis(1500));
    late.send(&mut world, &json!({"op": "subscribe", "channel": "room:late"}));
    world.run(Duration::from_millis(400));
    assert_eq!(early.take(&mut world), NOTHING);
    world.run(Duration::from_millis(200));
    assert_eq!((early.take(&mut world), late.take(&mut world)), (vec!["open".to_owned()], vec![]));
    // The link has been down for too long to wait again.
    let other = world.connect((0, (1, 0)));
    other.send(&mut world, &json!({"op": "subscribe", "channel": "room:early"}));
    assert_eq!(other.take(&mut world), ["open"]);
    world.is_up = true;
    assert_eq!([early, other, late].map(|client| client.take(&mut world)), [["gap"], ["gap"], ["open"]]);
}

#[test]
fn a_lost_link_causes_a_gap_and_local_traffic_continues() {
    let mut world = World::start(&[2], &[]);
    let places = world.clusters[0].shards();
    let clients: Vec<_> = places
        .iter()
        .zip(["room:1", "log:1"].repeat(2))
        .map(|(at, channel)| world.subscribe((0, *at), channel))
        .collect();
    let raw = raw_websocket(&mut world, "room:1");
    world.is_up = false;
    assert_eq!((world.post(FIRST, "room:1", "1"), world.post(FIRST, "log:1", "1")), (200, 200));
    assert_eq!((world.metric(FIRST, "wrs_bridge_connected"), world.published.len()), (0, 0));
    for client in &clients {
        assert_eq!(client.take(&mut world), ["1"]);
    }
    world.is_up = true;
    for client in &clients {
        let frames = client.frames(&mut world);
        assert_eq!(frames, [json!({"event": "gap", "channel": frames[0]["channel"], "cursor": null, "lost": null})]);
    }
    assert_eq!((world.metric(FIRST, "wrs_bridge_connected"), payloads(&world)), (1, vec!["1".to_owned(); 2]));
    world.publish("wrs.room.1", b"2");
    assert_eq!(raw.frames(&mut world), [1, 2], "a raw WebSocket cannot be notified, and stays connected");
}

#[test]
fn a_moved_owner_causes_a_gap_and_no_duplicate() {
    for (channel, subject) in [("room:1", "wrs.room.1"), ("log:1", "wrs.log.1")] {
        let mut world = World::start(&[3], &[]);
        let clients = [0, 1, 2].map(|node| world.subscribe((0, (node, 1)), channel));
        let [(_, owner)] = world.subscribers(subject)[..] else { panic!("there is not exactly one subscriber") };
        let survivors = [1, 2].map(|distance| clients[(owner + distance) % 3]);
        for shard in 0..SHARDS {
            world.clusters[0].stop((owner, shard));
        }
        world.publish(subject, b"lost");
        world.wait(|world| (world.subscribers(subject).len() == 2).then_some(()));
        world.publish(subject, b"to both owners");
        assert_eq!(survivors.map(|client| client.take(&mut world)), [["gap", "to both owners"]; 2]);
        // The old owner handles its backlog, learns of its eviction, and joins again.
        for shard in 0..SHARDS {
            world.clusters[0].resume((owner, shard));
        }
        world.run(Duration::from_secs(3));
        assert_eq!(world.subscribers(subject).len(), 1);
        world.publish(subject, b"last");
        for client in survivors {
            assert_eq!(client.take(&mut world).into_iter().filter(|text| text != "gap").collect::<Vec<_>>(), ["last"]);
        }
    }
}

#[test]
fn the_queue_drops_and_counts_beyond_its_limit() {
    let mut world = World::start(&[1], &[]);
    world.is_up = false;
    for _ in 0..50 {
        assert_eq!(world.post(FIRST, "audit:1", &"x".repeat(199_000)), 200);
    }
    let fitting = (8 << 20) / 199_300;
    assert_eq!(world.metric(FIRST, "wrs_bridge_dropped_total"), 50 - fitting);
    world.is_up = true;
    assert_eq!(world.metric(FIRST, "wrs_bridge_sent_total"), fitting);
    assert_eq!(world.log.iter().filter(|line| line.contains("queue-full")).count(), 1, "{:?}", world.log);
}

#[test]
fn a_message_that_the_broker_would_not_take_is_refused_before_anybody_gets_it() {
    let mut world = World::start(&[1], &[]);
    let (largest, oversized) = ("x".repeat(MAX_PAYLOAD - 512), "x".repeat(MAX_PAYLOAD - 511));
    assert_eq!(world.post(FIRST, "room:absent", &oversized), 413);
    for channel in ["room:1", "log:1"] {
        let client = world.subscribe(FIRST, channel);
        let response = world.request(FIRST, &format!("POST /channels/{channel}/messages"), "", &oversized);
        assert_eq!((response.status, response.text("code")), (413, Some("too-large".into())));
        assert!(response.text("detail").unwrap().contains(&format!("the limit is {} bytes", largest.len())));
        client.send(&mut world, &json!({"op": "publish", "channel": channel, "data": oversized}));
        client.send(&mut world, &json!({"op": "publish", "channel": channel, "data": oversized, "id": 1}));
        assert_eq!(client.take(&mut world), ["too-large"; 2]);
        let (raw, mut bytes) = (raw_websocket(&mut world, channel), Vec::new());
        for text in ["1", &oversized, "2"] {
            frame(&mut bytes, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        }
        world.clusters[0].write(raw.conn, &bytes);
        assert_eq!(raw.frames(&mut world).iter().filter(|frame| frame["code"] == "too-large").count(), 1);
        assert_eq!(
            (client.take(&mut world), payloads(&world)),
            (vec!["1".into(), "2".into()], vec!["1".into(), "2".into()])
        );
        world.published.clear();
    }
    assert_eq!(world.request(FIRST, "POST /channels/log:1/close", "", &oversized).status, 413);
    assert_eq!((world.post(FIRST, "local:1", &oversized), world.post(FIRST, "room:1", &largest)), (200, 200));
    assert_eq!(payloads(&world), [largest]);
}

#[test]
fn a_stalled_shard_limits_incoming_messages() {
    let mut world = World::start(&[1], &[]);
    // One of the two is the owner. While the other stands still, the owner's window to it fills.
    for stalled in 0..SHARDS {
        let client = world.subscribe((0, (0, stalled)), "room:1");
        let before = world.metric(FIRST, "wrs_bridge_received_total");
        world.clusters[0].stop((0, stalled));
        for _ in 0..14 {
            world.publish("wrs.room.1", &[b'x'; 1_000_000]);
        }
        world.clusters[0].resume((0, stalled));
        let received = world.metric(FIRST, "wrs_bridge_received_total") - before;
        assert!((5..=10).contains(&received), "{received}");
        world.publish("wrs.room.1", b"next");
        assert_eq!(client.take(&mut world)[received as usize..], ["gap", "next"]);
        world.clusters[0].close(client.conn);
    }
}

#[test]
fn a_channel_is_subscribed_while_it_exists_and_its_namespace_is_bridged() {
    let mut world = World::start(&[1], &[]);
    let (feed, local) = (world.subscribe(FIRST, "feed:1"), world.subscribe(FIRST, "local:1"));
    world.subscribe(FIRST, "room:1");
    world.clusters[0].close(feed.conn);
    // Incoming messages do not keep a channel from expiring.
    world.wait(|world| {
        world.publish("wrs.feed.1", b"x");
        world.subscribers("wrs.feed.1").is_empty().then_some(())
    });
    let mut swapped = namespaces();
    swapped["local"]["bridge"] = "both".into();
    swapped["room"]["bridge"] = json!(null);
    world.clusters[0].reload(&Reload::namespaces(Ok(swapped.to_string().as_bytes()), &Config::default()));
    assert_eq!(local.take(&mut world), ["gap"]);
    assert_eq!((world.subscribers("wrs.local.1").len(), world.subscribers("wrs.room.1").len()), (1, 0));
    assert_eq!((world.post(FIRST, "local:1", "out"), world.post(FIRST, "room:1", "stays")), (200, 200));
    assert_eq!(payloads(&world), ["out"]);
}

#[test]
fn readers_on_any_node_keep_a_stream_from_expiring_only_if_a_bridge_writes_to_it() {
    let mut world = World::start(&[3], &[]);
    let mut streams = namespaces();
    streams["log"]["timeout"] = "2s".into();
    streams["local"] = json!({"pattern": "pub-sub", "history": true, "closable": true, "timeout": "2s"});
    world.clusters[0].reload(&Reload::namespaces(Ok(streams.to_string().as_bytes()), &Config::default()));
    let readers = [(1, 1), (2, 0)].map(|at| ["local:1", "log:1"].map(|name| world.subscribe((0, at), name)));
    for _ in 0..4 {
        assert_eq!(world.post(FIRST, "local:1", "alive"), 200);
        world.run(Duration::from_secs(1));
    }
    for [local, _] in &readers {
        assert_eq!(local.take(&mut world), ["alive"; 4]);
    }
    world.run(Duration::from_secs(2));
    world.publish("wrs.log.1", b"imported");
    world.run(Duration::from_secs(1));
    for [local, log] in &readers {
        assert_eq!(local.frames(&mut world).pop().unwrap()["code"], 4408);
        assert_eq!(log.take(&mut world), ["imported"]);
    }
}

#[test]
fn settings_that_cannot_work_are_reported() {
    let check = |bridge: &str, namespaces: &str| {
        let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", &*"t".repeat(32)), ("WRS_AUTH_RESOURCES", "manage")]
            .map(|(name, value)| (name, value.to_owned()));
        let own = [("WRS_BRIDGE", bridge.to_owned()), ("WRS_NAMESPACES", namespaces.to_owned())];
        let variables = auth.into_iter().chain(own).map(|(name, value)| (name.into(), value.into()));
        let (parsed, mut options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        prepare(&mut options, &parsed.config, |_, _| unreachable!()).map(|warnings| warnings.concat())
    };
    let both = r#"{"a":{"pattern":"pub-sub","bridge":"both"}}"#;
    assert_eq!(check("nats://a", both), Ok(String::new()));
    assert!(check("", both).unwrap().contains("ignored without WRS_BRIDGE"));
    assert!(check("nats://a", "{}").unwrap().contains("no namespace"));
    for (bridge, namespaces, error) in [
        ("nats://a", "", "requires WRS_NAMESPACES"),
        ("redis://a", both, "requires NATS"),
        ("nats://a", r#"{"a":{"pattern":"pub-sub","bridge":true}}"#, "a.bridge: expected"),
        ("nats://a", r#"{"a":{"pattern":"work-queue","bridge":"in"}}"#, "a.bridge: requires"),
        ("nats://a", r#"{"a":{"bridge":"in"}}"#, "a.bridge: requires"),
    ] {
        assert!(check(bridge, namespaces).unwrap_err().contains(error), "{namespaces}");
    }
}
