//! A retry through another node, on a channel without a history. `retry_simulation` covers the races.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::cluster::{At, Cluster, Conn};

use super::clients::{Channel, multiplexed};

const SHARDS: usize = 2;
const EVICTION: Duration = Duration::from_secs(9);

struct Rig {
    cluster: Cluster,
    channel: Channel,
    /// It is on node 0.
    subscriber: Conn,
}

impl Rig {
    fn for_each_pattern(nodes: usize, test: impl Fn(&mut Rig)) {
        for pattern in ["pub-sub", "push-pull"] {
            let mut cluster = Cluster::start(nodes, SHARDS);
            let channel = Channel::create(&mut cluster, &json!({"pattern": pattern}));
            let subscriber = channel.connect(&mut cluster, (0, 0));
            cluster.advance(Duration::from_secs(1));
            test(&mut Rig { cluster, channel, subscriber });
        }
    }

    /// Sends a number, which is also its key.
    fn send(&mut self, at: At, number: usize, is_retry: bool) -> Conn {
        let (conn, text) = (self.cluster.open(at), number.to_string());
        let target = self.channel.target("messages") + if is_retry { "&resent=5" } else { "" };
        let headers = format!("Host: a\r\nIdempotency-Key: {text}\r\nContent-Length: {}", text.len());
        self.cluster.write(conn, format!("POST {target} HTTP/1.1\r\n{headers}\r\n\r\n{text}").as_bytes());
        conn
    }

    fn status(&mut self, conn: Conn) -> Option<u16> {
        self.cluster.response(conn).map(|response| response.status)
    }

    fn post(&mut self, at: At, number: usize, is_retry: bool) {
        let conn = self.send(at, number, is_retry);
        assert_eq!(self.status(conn), Some(200));
    }

    fn received(&mut self) -> Vec<Value> {
        self.cluster.messages(self.subscriber)
    }

    fn pause(&mut self, node: usize) {
        (0..SHARDS).for_each(|shard| self.cluster.stop((node, shard)));
    }

    fn resume(&mut self, node: usize) {
        (0..SHARDS).for_each(|shard| self.cluster.resume((node, shard)));
    }
}

#[test]
fn a_retry_is_recognized_on_every_node_and_so_is_a_late_first_attempt() {
    Rig::for_each_pattern(3, |rig| {
        let shards = rig.cluster.shards();
        let pairs = shards.iter().flat_map(|first| shards.iter().map(move |second| (*first, *second)));
        for (number, (first, second)) in pairs.enumerate() {
            for (number, is_retry_first) in [(2 * number, false), (2 * number + 1, true)] {
                rig.post(first, number, is_retry_first);
                rig.post(second, number, !is_retry_first);
                assert_eq!(rig.received(), [number], "{first:?} and then {second:?}");
            }
        }
    });
}

#[test]
fn batches_and_multiplexed_connections_ask_too() {
    Rig::for_each_pattern(3, |rig| {
        let Channel { id, token } = &rig.channel;
        let message = |number: usize| json!({"data": number.to_string(), "key": format!("~{:022}.{number}.0", 1), "token": token});
        let batch = |count| {
            let mut messages: Vec<_> = (0..count).map(message).collect();
            messages.iter_mut().for_each(|message| message["channels"] = json!([id]));
            json!({"messages": messages}).to_string()
        };
        for (node, query, count) in [(1, "", 2), (2, "&resent=5", 4)] {
            let response = rig.cluster.request((node, 1), &format!("POST /messages?keys=strict{query}"), &batch(count));
            assert_eq!(response.number("failed"), Some(0));
        }
        let conn = rig.cluster.websocket((0, 1), "/connect?keys=strict");
        rig.cluster.messages(conn);
        for number in 0..5 {
            let mut operation = message(number);
            let fields = json!({"op": "publish", "id": number, "channel": id, "resent": 5, "pipeline": 1});
            operation.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            rig.cluster.write_text(conn, &operation.to_string());
            assert_eq!(rig.cluster.messages(conn)[0]["event"], "ok");
        }
        assert_eq!(rig.received(), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn a_first_attempt_asks_no_other_node() {
    let cluster = &mut Cluster::start(3, 1);
    let channel = Channel::pub_sub(cluster);
    let conn = multiplexed(cluster, (1, 0));
    let mut cost = |key: Value| {
        let before = cluster.peer_messages();
        let publish =
            json!({"op": "publish", "id": 1, "channel": channel.id, "token": channel.token, "data": "1", "key": key});
        cluster.write_text(conn, &publish.to_string());
        assert_eq!(cluster.messages(conn)[0]["event"], "ok");
        cluster.peer_messages() - before
    };
    cost("warm".into());
    assert_eq!(cost("key".into()), 0);
}

#[test]
fn a_retry_waits_for_a_paused_node() {
    Rig::for_each_pattern(3, |rig| {
        rig.post((2, 0), 1, false);
        rig.pause(2);
        let retries = [(0, 1), (1, 1), (0, 2), (1, 2)].map(|(node, number)| rig.send((node, 1), number, true));
        assert_eq!(retries.map(|conn| rig.status(conn)), [None; 4]);
        rig.resume(2);
        assert_eq!(retries.map(|conn| rig.status(conn)), [Some(200); 4]);
        assert_eq!(rig.received(), [1, 2]);
    });
}

#[test]
fn a_retry_is_published_once_if_the_node_that_it_waits_for_ends() {
    for dead in [1, 2] {
        Rig::for_each_pattern(3, |rig| {
            rig.post((dead, 0), 1, false);
            rig.pause(dead);
            let retries = [0, 3 - dead].map(|node| rig.send((node, 1), 1, true));
            rig.cluster.advance(EVICTION);
            assert_eq!(retries.map(|conn| rig.status(conn)), [Some(200); 2]);
            assert_eq!(rig.received(), [1, 1], "the first attempt, and one of the retries");
        });
    }
}

#[test]
fn the_reservations_of_a_node_end_with_it() {
    for (dead, slow) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        Rig::for_each_pattern(4, |rig| {
            rig.pause(slow);
            rig.send((dead, 0), 1, true);
            rig.pause(dead);
            rig.resume(slow);
            let retry = rig.send((0, 0), 1, true);
            rig.cluster.advance(EVICTION);
            assert_eq!((rig.status(retry), rig.received()), (Some(200), vec![json!(1)]));
        });
    }
}
