//! The leases of relays, and the requests that reach every relay.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::shared::Reply;
use wrs_tests::backend::{AUTHORIZE_SECRET, BOTH, Memberships};

use super::app::{API_TOKEN, body};
use super::authorize::{SECOND, URL, summary};
use super::relays::{Kind, Relays, Socket, on_each_engine};

const NODES: &str = "wrs:{revocations}:nodes";
const LEASE: Duration = Duration::from_secs(8);

/// Relays whose backend responds whenever the test waits.
struct Rig {
    relays: Relays,
    backend: Memberships,
}

impl Rig {
    /// Ada may use `room:1`. The grace period of the new engine has ended.
    fn start(kind: Kind, count: usize) -> Rig {
        Rig::start_with(kind, count, &[])
    }

    fn start_with(kind: Kind, count: usize, settings: &[&str]) -> Rig {
        let namespaces = json!({
            "room": {"pattern": "pub-sub", "shared": true, "authorize": {"url": URL}},
            "open": {"pattern": "pub-sub", "shared": true, "allow": {"channels": "open:*", "may": "receive"}},
            "chat": {"pattern": "pub-sub", "shared": true, "allow": {"channels": "chat:*", "may": ["send", "receive"]}},
            "local": {"pattern": "pub-sub"},
        });
        let secret = format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}");
        let relays = Relays::start(kind, count, &namespaces, &[settings, &[&secret]].concat());
        let mut rig = Rig { relays, backend: Memberships::default() };
        rig.backend.set("ada", "room:1", BOTH);
        rig.relays.wait(LEASE + SECOND);
        rig
    }

    fn wait(&mut self, time: Duration) {
        let end = self.relays.now() + time;
        while self.relays.now() < end {
            for (relay, call) in self.relays.take_calls() {
                let response = self.backend.respond(&call.request);
                self.relays.respond(relay, &call, response.status, str::from_utf8(&response.body).unwrap());
            }
            self.relays.wait(SECOND / 10);
        }
    }

    /// Returns the socket with its client id.
    fn subscribe(&mut self, relay: usize, user: &str, channels: &str) -> (Socket, String) {
        let token = self.relays.jwt(user, &json!({}));
        let mut socket = self.relays.socket(relay, &format!("/connect?channels={channels}"), &token);
        self.wait(SECOND / 2);
        let frames = self.relays.frames(&mut socket);
        let opened = frames.iter().filter(|frame| frame["event"] == "open");
        assert_eq!(opened.count(), channels.split(',').count(), "{frames:?}");
        (socket, frames[0]["client"].as_str().unwrap().to_owned())
    }

    /// Returns the status, the body and the duration.
    fn finish(&mut self, request: &Socket) -> (u16, Value, Duration) {
        let start = self.relays.now();
        loop {
            if let Some(response) = self.relays.response(request) {
                return (response.status, body(&response), self.relays.now() - start);
            }
            assert!(self.relays.now() - start < 15 * SECOND, "no response");
            self.wait(SECOND / 10);
        }
    }

    fn request(&mut self, relay: usize, method: &str, target: &str, token: &str) -> (u16, Value, Duration) {
        let request = self.relays.send(relay, method, target, token, "", "");
        self.finish(&request)
    }

    /// Returns what the shard sends at once.
    fn request_on_shard(&mut self, relay: usize, shard: usize, line: &str) -> String {
        let node = self.relays.node(relay);
        let conn = node.open_on(shard, [192, 0, 2, 1].into());
        let head = format!("{line} HTTP/1.1\r\nHost: relay\r\nAuthorization: Bearer {API_TOKEN}\r\n\r\n");
        node.write(conn, head.as_bytes());
        node.text(conn)
    }

    fn start_recheck(&mut self, relay: usize) -> Socket {
        self.relays.send(relay, "POST", "/rechecks", API_TOKEN, "", r#"{"user":"ada"}"#)
    }

    /// Returns how many subscriptions were checked and ended, and the duration.
    fn recheck(&mut self, relay: usize) -> ([u64; 2], Duration) {
        let request = self.start_recheck(relay);
        let (status, body, time) = self.finish(&request);
        assert_eq!(status, 200, "{body}");
        (["checked", "ended"].map(|count| body["data"][count].as_u64().unwrap()), time)
    }

    fn publish(&mut self, relay: usize, channel: &str) {
        self.relays.manage(relay, "POST", &format!("/channels/{channel}/messages"), "hi");
    }

    fn count_messages(&mut self, channel: &str) -> usize {
        let messages = self.relays.manage(0, "GET", &format!("/channels/{channel}/messages?since=all&wait=0"), "");
        messages.as_array().unwrap().len()
    }

    fn events(&self, socket: &mut Socket) -> Vec<String> {
        summary(self.relays.frames(socket))
    }

    fn lost_leases(&mut self, relay: usize) -> usize {
        self.relays.node(relay).log.iter().filter(|event| **event == "engine-lease-lost").count()
    }

    /// The hash has one more field, for the grace.
    fn leases(&mut self) -> i64 {
        let Reply::Integer(fields) = self.relays.command(&["HLEN", NODES]) else { panic!("no integer") };
        fields - 1
    }
}

#[test]
fn a_recheck_counts_and_ends_the_subscriptions_on_all_relays() {
    on_each_engine(|kind| {
        let mut rig = Rig::start(kind, 3);
        let mut sockets = [0, 1, 2].map(|relay| rig.subscribe(relay, "ada", "room:1,open:1").0);
        assert_eq!(rig.recheck(0).0, [3, 0]);
        rig.backend.set("ada", "room:1", &[]);
        let (counts, time) = rig.recheck(1);
        assert!(counts == [3, 3] && time < SECOND / 2, "{counts:?} after {time:?}");
        rig.publish(2, "room:1");
        rig.publish(2, "open:1");
        for socket in &mut sockets {
            assert_eq!(rig.events(socket), ["unsubscribed room:1 4403", "open:1"]);
        }
    });
}

#[test]
fn leases_and_requests_need_no_permission_beyond_those_of_0_4_0() {
    let mut rig = Rig::start(Kind::Single, 2);
    let denied = ["hsetnx", "hgetall", "unlink", "del", "zadd", "zrange", "zrem"];
    rig.relays.engine().denied.extend(denied.map(String::from));
    rig.subscribe(1, "ada", "room:1");
    rig.wait(2 * LEASE);
    assert_eq!(rig.recheck(0).0, [1, 0]);
    rig.publish(0, "room:1");
    assert_eq!(rig.request(0, "DELETE", "/channels/room:1?everywhere=true", API_TOKEN).0, 200);
    assert!(!rig.relays.keys().contains(&"wrs:{room:1}".to_owned()));
}

#[test]
fn a_recheck_waits_for_a_relay_that_has_just_started() {
    let mut rig = Rig::start(Kind::Single, 1);
    let new = rig.relays.add_relay();
    let token = rig.relays.jwt("ada", &json!({}));
    rig.relays.socket(new, "/connect?channels=room:1", &token);
    rig.wait(SECOND / 5);
    assert_eq!(rig.recheck(0).0, [1, 0]);
}

#[test]
fn a_recheck_waits_for_a_failed_relay_until_it_is_evicted_and_not_for_a_stopped_one() {
    let mut rig = Rig::start(Kind::Single, 3);
    rig.relays.stop(2);
    assert!(rig.recheck(0).1 < SECOND / 2);
    rig.relays.kill(1);
    let time = rig.recheck(0).1;
    assert!((LEASE - 2 * SECOND..LEASE + 2 * SECOND).contains(&time), "{time:?}");
    rig.wait(2 * SECOND);
    assert_eq!(rig.leases(), 1);
}

#[test]
fn a_request_that_a_relay_has_missed_is_repeated() {
    let mut rig = Rig::start(Kind::Single, 2);
    rig.subscribe(1, "ada", "room:1");
    rig.relays.cut_off(1);
    let request = rig.start_recheck(0);
    rig.wait(SECOND);
    rig.relays.reconnect(1);
    let (status, body, time) = rig.finish(&request);
    assert!((status, &body["data"]["checked"]) == (200, &json!(1)) && time < 5 * SECOND, "{body} after {time:?}");
}

#[test]
fn a_repeated_request_is_performed_once() {
    let mut rig = Rig::start(Kind::Single, 2);
    let (_, client) = rig.subscribe(1, "ada", "open:1");
    rig.relays.stall(1);
    let request = rig.relays.send(0, "DELETE", &format!("/connections/{client}"), API_TOKEN, "", "");
    rig.wait(2 * SECOND);
    rig.relays.resume(1);
    assert_eq!(rig.finish(&request).0, 200);

    // The backend is slow, so this one is repeated while it runs.
    rig.subscribe(1, "ada", "room:1");
    let request = rig.start_recheck(0);
    rig.relays.wait(SECOND + SECOND / 2);
    assert_eq!(rig.relays.node(1).calls.len(), 1);
    assert_eq!(rig.finish(&request).0, 200);
}

#[test]
fn an_outage_evicts_nobody_and_a_recheck_gets_504() {
    on_each_engine(|kind| {
        let mut rig = Rig::start(kind, 2);
        let (mut socket, _) = rig.subscribe(1, "ada", "room:1");
        rig.relays.cut_off_engine();
        let request = rig.start_recheck(0);
        assert_eq!(rig.finish(&request).0, 504);
        rig.relays.reconnect(0);
        rig.relays.wait_until(LEASE, |relays| {
            relays.request(0, "POST", "/channels/room:1/messages", API_TOKEN, "", "x").status < 300
        });
        rig.wait(2 * SECOND);
        rig.relays.reconnect(1);
        rig.wait(2 * LEASE);
        assert_eq!((rig.leases(), rig.lost_leases(0), rig.lost_leases(1)), (2, 0, 0));
        assert_eq!(rig.events(&mut socket), ["room:1"]);
    });
}

#[test]
fn a_relay_with_a_stalled_shard_is_evicted_until_the_shard_continues() {
    for stalled in [0, 1] {
        let mut rig = Rig::start(Kind::Single, 2);
        let mut sockets = [rig.subscribe(1, "ada", "room:1").0, rig.subscribe(1, "ada", "room:1").0];
        sockets.sort_by_key(|socket| socket.conn.shard() == stalled);
        let [on_running, on_stalled] = &sockets;
        assert_ne!(on_running.conn.shard(), stalled);

        rig.relays.node(1).holds_messages_to = Some(stalled);
        rig.backend.set("ada", "room:1", &[]);
        rig.wait(LEASE - 2 * SECOND);
        assert_eq!(rig.relays.close_code(on_running), None);
        rig.relays.wait_until(3 * SECOND, |relays| relays.close_code(on_running) == Some(1012));
        assert_eq!(rig.leases(), 2, "the clients are closed before the eviction");
        rig.wait(3 * SECOND);
        assert_eq!(rig.leases(), 1);
        let (counts, time) = rig.recheck(0);
        assert!(counts == [0, 0] && time < SECOND / 2, "{counts:?} after {time:?}");
        assert_eq!(rig.relays.node(1).log.iter().filter(|event| **event == "node-stalled").count(), 1);
        let text = rig.request_on_shard(1, 1 - stalled, "GET /readyz");
        assert!(text.starts_with("HTTP/1.1 503") && text.contains("has stalled"), "{text}");

        for channel in ["room:1", "chat:1"] {
            rig.relays.write_text(
                on_stalled,
                &json!({"op": "publish", "id": 1, "channel": channel, "data": "late"}).to_string(),
            );
        }
        rig.relays.node(1).holds_messages_to = None;
        rig.wait(2 * SECOND);
        assert_eq!((rig.leases(), rig.lost_leases(1), rig.relays.close_code(on_stalled)), (2, 1, None));
        assert_eq!([rig.count_messages("room:1"), rig.count_messages("chat:1")], [0, 1]);
        assert_eq!(rig.request(1, "GET", "/readyz", API_TOKEN).0, 200);
    }
}

#[test]
fn a_node_with_a_data_directory_loses_only_its_lease_while_a_shard_stalls() {
    let mut rig = Rig::start_with(Kind::Single, 2, &["WRS_DATA_DIR=data"]);
    let mut sockets = [rig.subscribe(1, "ada", "open:1").0, rig.subscribe(1, "ada", "open:1").0];
    sockets.sort_by_key(|socket| socket.conn.shard());
    rig.relays.node(1).holds_messages_to = Some(1);
    rig.wait(LEASE + 2 * SECOND);
    assert_eq!(rig.leases(), 1);
    rig.publish(0, "open:1");
    rig.wait(SECOND);
    assert_eq!(rig.events(&mut sockets[0]), ["open:1"]);
}

#[test]
fn the_only_relay_keeps_serving_while_a_shard_stalls() {
    let mut rig = Rig::start(Kind::Single, 1);
    let (mut socket, _) = rig.subscribe(0, "ada", "room:1");
    let running = socket.conn.shard();
    rig.relays.node(0).holds_messages_to = Some(1 - running);
    rig.wait(2 * LEASE);
    rig.relays.write_text(&socket, r#"{"op":"publish","channel":"room:1","data":"hi"}"#);
    rig.wait(SECOND);
    assert_eq!(rig.events(&mut socket), ["room:1"]);
}

#[test]
fn a_draining_relay_keeps_its_lease_after_one_of_its_shards_has_stopped() {
    let mut rig = Rig::start_with(Kind::Single, 2, &["WRS_DRAIN_TIMEOUT=30000"]);
    // Only shard 0 has a request that delays its drain.
    let node = rig.relays.node(1);
    let upload = node.open_on(0, [192, 0, 2, 1].into());
    let head = format!("POST /channels/open:1/messages HTTP/1.1\r\nHost: relay\r\nAuthorization: Bearer {API_TOKEN}");
    node.write(upload, format!("{head}\r\nContent-Length: 60000\r\n\r\n").as_bytes());
    rig.relays.start_stopping(1);
    rig.wait(SECOND);
    assert_eq!(rig.relays.node(1).stopped, 1);

    rig.relays.node(1).holds_messages_to = Some(1);
    for _ in 0..LEASE.as_secs() + 2 {
        rig.relays.node(1).write(upload, &[b'x'; 4_000]);
        rig.wait(SECOND);
    }
    assert_eq!((rig.relays.node(1).stopped, rig.leases()), (1, 2));
}

/// Relay 1 misses a recheck that withdraws Ada's right, and returns after `fault`.
fn miss_a_recheck(kind: Kind, fault: impl FnOnce(&mut Rig)) {
    let mut rig = Rig::start(kind, 2);
    rig.backend.set("bob", "room:1", BOTH);
    let [mut ada, mut bob] = ["ada", "bob"].map(|user| rig.subscribe(1, user, "room:1,open:1").0);
    rig.relays.pause_replication();
    rig.relays.cut_off(1);
    rig.backend.set("ada", "room:1", &[]);
    assert_eq!(rig.recheck(0).0, [0, 0]);
    fault(&mut rig);
    rig.publish(0, "room:1");
    rig.publish(0, "open:1");
    rig.relays.reconnect(1);

    // The backend has not responded yet.
    rig.relays.wait_until(LEASE, |relays| !relays.node(1).calls.is_empty());
    rig.relays.wait(SECOND / 2);
    let mut events = |rig: &Rig| {
        [&mut ada, &mut bob]
            .map(|socket| rig.events(socket).into_iter().filter(|event| !event.starts_with("gap")).collect::<Vec<_>>())
    };
    assert_eq!(events(&rig), [["open:1"], ["open:1"]]);
    rig.wait(SECOND);
    assert_eq!(events(&rig), [["unsubscribed room:1 4403"], ["room:1"]]);
    assert_eq!(rig.lost_leases(1), 1);
}

#[test]
fn an_evicted_relay_rechecks_before_it_delivers() {
    on_each_engine(|kind| miss_a_recheck(kind, |_| {}));
}

#[test]
fn an_evicted_relay_refuses_users_publishes_until_it_has_rechecked() {
    on_each_engine(|kind| {
        let mut rig = Rig::start(kind, 2);
        rig.backend.set("bob", "room:1", BOTH);
        let [mut ada, mut bob] = ["ada", "bob"].map(|user| rig.subscribe(1, user, "room:1").0);
        rig.relays.cut_off(1);
        rig.backend.set("ada", "room:1", &[]);
        assert_eq!(rig.recheck(0).0, [0, 0]);
        rig.relays.reconnect(1);

        // The backend has not responded yet.
        rig.relays.wait_until(LEASE, |relays| !relays.node(1).calls.is_empty());
        let publish = json!({"op": "publish", "id": 1, "channel": "room:1", "data": "hi"});
        let refusal = rig.relays.call(&mut ada, &publish).remove(0);
        assert!(refusal["status"] == 503 && refusal.to_string().contains("This relay has no lease"), "{refusal}");
        rig.publish(1, "room:1");
        assert_eq!(rig.count_messages("room:1"), 1, "the API token can still publish");

        rig.wait(SECOND);
        rig.relays.call(&mut bob, &publish);
        assert_eq!(rig.count_messages("room:1"), 2);
    });
}

#[test]
fn a_relay_rechecks_if_a_failover_has_undone_its_eviction() {
    miss_a_recheck(Kind::Single, |rig| {
        rig.relays.fail_over(NODES);
        rig.wait(SECOND);
    });
}

#[test]
fn a_relay_without_a_lease_delivers_nothing_that_needs_authorize() {
    let mut rig = Rig::start(Kind::Cluster, 2);
    let engine = rig.relays.engine();
    let remote_channel = |namespace: &str| {
        let mut names = (1..).map(|number| format!("{namespace}:{number}"));
        names.find(|name| engine.primary_of(&format!("wrs:{{{name}}}")) != engine.primary_of(NODES)).unwrap()
    };
    let (room, open) = (remote_channel("room"), remote_channel("open"));
    rig.backend.set("ada", &room, BOTH);
    let (mut socket, _) = rig.subscribe(1, "ada", &format!("{room},{open}"));
    rig.relays.engine().denied.insert("hscan".to_owned());
    rig.wait(LEASE + SECOND);
    rig.publish(0, &room);
    rig.publish(0, &open);
    assert_eq!(rig.events(&mut socket), [open]);
    let (status, body, _) = rig.request(1, "GET", &format!("/channels/{room}/messages?since=all"), API_TOKEN);
    assert!(status == 503 && body.to_string().contains("This relay has no lease"), "{status}: {body}");
    rig.relays.engine().denied.clear();
    rig.wait(2 * SECOND);
    assert_eq!(rig.events(&mut socket), [room]);
}

#[test]
fn after_a_reset_a_recheck_waits_for_the_relays_whose_leases_were_lost() {
    let mut rig = Rig::start(Kind::Single, 2);
    rig.subscribe(1, "ada", "room:1");
    rig.relays.hold_packets(1, true);
    rig.relays.flush();
    let request = rig.start_recheck(0);
    rig.wait(3 * SECOND);
    assert!(rig.relays.response(&request).is_none());
    rig.relays.hold_packets(1, false);
    assert_eq!(rig.finish(&request).1["data"]["checked"], 1);
    assert_eq!((rig.lost_leases(0), rig.lost_leases(1)), (1, 1));
}

#[test]
fn leases_and_requests_follow_their_slot_and_continue_on_a_full_engine() {
    let mut rig = Rig::start(Kind::Cluster, 2);
    rig.subscribe(1, "ada", "room:1");
    rig.relays.move_slot(NODES);
    assert_eq!(rig.recheck(0).0, [1, 0]);
    rig.relays.fill(true);
    rig.wait(2 * LEASE);
    assert_eq!(rig.recheck(0).0, [1, 0]);
    assert_eq!((rig.lost_leases(0), rig.lost_leases(1)), (0, 0));
}

#[test]
fn the_routes_of_a_connection_work_on_any_relay() {
    on_each_engine(|kind| {
        let mut rig = Rig::start(kind, 3);
        let ((mut socket, client), (_, of_killed)) =
            (rig.subscribe(1, "ada", "room:1"), rig.subscribe(2, "ada", "open:1"));
        let (path, [ada, bob]) =
            (format!("/connections/{client}"), ["ada", "bob"].map(|user| rig.relays.jwt(user, &json!({"jti": "new"}))));
        assert_eq!(rig.request(0, "PUT", &format!("{path}/token"), &bob).0, 404);
        let state = r#"{"channel":"room:1","state":1}"#;
        let [there, here] = [0, 1].map(|relay| {
            let request = rig.relays.send(relay, "PUT", &format!("{path}/state"), &ada, "", state);
            let (status, body, _) = rig.finish(&request);
            (status, body["code"].clone(), body["detail"].clone())
        });
        assert!(there == here && here.1 == "needs-presence", "{there:?} {here:?}");

        rig.backend.set("ada", "room:1", &[]);
        let ada = rig.relays.jwt("ada", &json!({"jti": "newer"}));
        assert_eq!(rig.request(0, "PUT", &format!("{path}/token"), &ada).0, 200);
        assert_eq!(rig.events(&mut socket), ["unsubscribed room:1 4403"]);
        assert_eq!(rig.request(2, "DELETE", &format!("{path}?reconnect=false"), API_TOKEN).0, 200);
        assert_eq!(rig.relays.close_code(&socket), Some(4403));
        assert_eq!(rig.request(0, "DELETE", &path, API_TOKEN).0, 404);

        let no_shard = format!("/connections/{}7fff{}", &client[..16], &client[20..]);
        for unknown in [no_shard, format!("/connections/{}", "1".repeat(32))] {
            let (status, _, time) = rig.request(0, "DELETE", &unknown, API_TOKEN);
            assert!(status == 404 && time < 2 * SECOND, "{status} after {time:?}");
        }
        rig.relays.kill(2);
        assert_eq!(rig.request(0, "PUT", &format!("/connections/{of_killed}/token"), &ada).0, 404);
    });
}

#[test]
fn a_deletion_erases_the_history_and_closes_all_subscribers() {
    on_each_engine(|kind| {
        let mut rig = Rig::start(kind, 3);
        let mut sockets = [0, 1].map(|relay| rig.subscribe(relay, "ada", "open:1").0);
        rig.publish(0, "open:1");

        // Relay 2 has never used the channel.
        let everywhere = "/channels/open:1?everywhere=true";
        let ada = rig.relays.jwt("ada", &json!({}));
        assert_eq!(rig.request(2, "DELETE", "/channels/open:1", &ada).0, 401);
        for value in ["maybe", "false"] {
            assert_eq!(rig.request(0, "DELETE", &format!("/channels/open:1?everywhere={value}"), API_TOKEN).0, 400);
        }
        let (status, body, _) = rig.request(2, "DELETE", "/channels/open:1", API_TOKEN);
        assert_eq!((status, body.get("warnings")), (200, None));
        for socket in &mut sockets {
            assert_eq!(rig.events(socket), ["open:1", "unsubscribed open:1 4404"]);
        }
        let (status, body, _) = rig.request(2, "DELETE", everywhere, API_TOKEN);
        assert_eq!((status, &body["code"]), (404, &json!("no-channel")));
        assert_eq!(rig.relays.manage(1, "GET", "/channels/open:1/messages?since=all&wait=0", ""), json!([]));

        rig.relays.manage(0, "PUT", "/channels/local:1", "{}");
        let (status, body, _) = rig.request(0, "DELETE", "/channels/local:1?everywhere=true", API_TOKEN);
        assert_eq!((status, body.get("warnings")), (200, None));
        rig.relays.cut_off_engine();
        assert_eq!(rig.request(0, "DELETE", everywhere, API_TOKEN).0, 503);
    });
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant() {
    use wrs_tests::mutation::{Mutation, OF_RELAYS, switch_on};
    for (mutant, _) in OF_RELAYS {
        let test: fn() = match mutant {
            Mutation::TrustsLeaseAfterFailover => a_relay_rechecks_if_a_failover_has_undone_its_eviction,
            Mutation::ForgetsNodesAfterReset => after_a_reset_a_recheck_waits_for_the_relays_whose_leases_were_lost,
            Mutation::DeliversWithoutLease => a_relay_without_a_lease_delivers_nothing_that_needs_authorize,
            Mutation::DeliversBeforeRecheck => an_evicted_relay_rechecks_before_it_delivers,
            Mutation::AsksKnownRelaysOnly => a_recheck_waits_for_a_relay_that_has_just_started,
            Mutation::NeverRepeatsRequest => a_request_that_a_relay_has_missed_is_repeated,
            Mutation::PerformsRepeatedRequest => a_repeated_request_is_performed_once,
            Mutation::EvictsOnlyRelay => the_only_relay_keeps_serving_while_a_shard_stalls,
            Mutation::PublishesWithoutLease => an_evicted_relay_refuses_users_publishes_until_it_has_rechecked,
            Mutation::ShedsClientsOfQueues => a_node_with_a_data_directory_loses_only_its_lease_while_a_shard_stalls,
            Mutation::KeepsStalledRelay | Mutation::ClosesStalledShard => {
                a_relay_with_a_stalled_shard_is_evicted_until_the_shard_continues
            }
            Mutation::AwaitsStoppedShard => a_draining_relay_keeps_its_lease_after_one_of_its_shards_has_stopped,
            _ => panic!("{mutant:?} has no test"),
        };
        switch_on(Some(*mutant));
        let result = std::panic::catch_unwind(test);
        switch_on(None);
        assert!(result.is_err(), "{mutant:?} was not noticed");
    }
}
