//! When a stopping node or relay closes its clients, and when it gives up on the connections that do not end.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, App, request_text};
use super::relays::{Kind, Relays};

const EVENTS: &str = "/channels/room:1/events";

#[test]
fn a_slow_reader_and_a_pending_request_get_their_ends_before_the_rest_is_aborted() {
    for millis in [10_000, 1_000, 100] {
        let (timeout, setting) = (Duration::from_millis(millis), format!("WRS_DRAIN_TIMEOUT={millis}ms"));
        let mut app = App::start(&json!({"room": {"pattern": "pub-sub"}}), &[&setting, "WRS_HANDSHAKE_TIMEOUT=60s"]);
        let [slow, vanished] = [(); 2].map(|()| app.send("GET", EVENTS, API_TOKEN, "", ""));
        let upload = app.node.open([192, 0, 2, 1].into(), false);
        app.node.write(upload, request_text("POST", "/messages", API_TOKEN, "", "{}").trim_end_matches('}').as_bytes());
        app.node.stall(slow);
        app.node.stall(vanished);
        app.manage("POST", "/channels/room:1/messages", "unread");
        // This change gets no outcome, and its client does not close the connection after the error.
        app.node.holds_messages = true;
        app.node.keeps_clients_open = true;
        let pending = app.node.open_on(1, [192, 0, 2, 1].into());
        app.node.write(pending, request_text("POST", "/channels", API_TOKEN, "", r#"{"pattern":"echo"}"#).as_bytes());

        app.node.drain();
        let last_call = timeout - (timeout / 4).min(Duration::from_secs(1));
        app.node.run_for(last_call);
        assert!(app.node.response(pending).is_some_and(|response| response.status >= 503));
        assert!([slow, vanished, upload, pending].iter().all(|conn| !app.node.is_closed(*conn)));
        app.node.holds_messages = false;
        app.node.resume_reading(slow);
        app.node.run_for((timeout - last_call) / 2);
        assert!([slow, vanished, upload, pending].iter().all(|conn| app.node.is_closed(*conn)));
        assert_eq!(app.node.stopped, 2);
    }
}

#[test]
fn a_relay_with_a_vanished_client_releases_its_lease_within_the_drain_timeout() {
    let namespaces = json!({"room": {"pattern": "pub-sub", "history": {"size": 10}, "shared": true}});
    let mut relays = Relays::start(Kind::Single, 2, &namespaces, &[]);
    let vanished = relays.send(1, "GET", EVENTS, API_TOKEN, "", "");
    relays.wait(Duration::from_secs(1));
    relays.node(1).stall(vanished.conn);
    relays.manage(0, "POST", "/channels/room:1/messages", "unread");
    let start = relays.now();
    relays.stop(1);
    let took = relays.now() - start;
    assert!(Duration::from_secs(9) < took && took < Duration::from_secs(10), "{took:?}");
    relays.wait_until(Duration::from_secs(3), |relays| {
        String::from_utf8_lossy(&relays.request(0, "GET", "/metrics", API_TOKEN, "", "").body)
            .contains("\nwrs_engine_nodes 1\n")
    });
}

#[test]
fn a_pipeline_gets_its_receipts_before_the_close_or_is_closed_at_the_last_call() {
    // With the owner on either shard, one of the two publishers waits for a peer message.
    for is_released in [true, false] {
        let mut app = App::start(&json!({"room": {"pattern": "pub-sub", "history": true}}), &[]);
        app.manage("POST", "/channels/room:1/messages", "0");
        let mut publishers = [(); 2].map(|()| app.socket("/connect", API_TOKEN));
        assert_ne!(publishers[0].conn.shard(), publishers[1].conn.shard());
        app.node.holds_messages = true;
        app.node.keeps_clients_open = true;
        let publish =
            |id| json!({"op": "publish", "id": id, "channel": "room:1", "data": "a", "pipeline": 1}).to_string();
        for (publisher, id) in publishers.iter().flat_map(|publisher| [(publisher, 1), (publisher, 2)]) {
            app.node.write_text(publisher.conn, &publish(id));
        }
        let waiting =
            publishers.iter_mut().find(|publisher| !app.node.text(publisher.conn).contains(r#""ok""#)).unwrap();
        app.frames(waiting);

        app.node.drain();
        assert_eq!(app.close_code(waiting), None);
        app.node.holds_messages = !is_released;
        app.node.run_for(Duration::from_millis(if is_released { 100 } else { 9_100 }));
        assert_eq!(app.close_code(waiting), Some(1001));
        let responses: Vec<_> =
            app.frames(waiting).iter().map(|frame| (frame["id"].as_u64(), frame["status"].as_u64())).collect();
        let expected: &[_] = if is_released { &[(Some(1), None), (Some(2), Some(503))] } else { &[] };
        assert_eq!(responses, expected);
        assert_eq!(app.node.text(waiting.conn).contains("operations without a response had no effect"), is_released);
    }
}

#[test]
fn the_clients_of_later_batches_are_served_until_they_are_closed() {
    let queue = json!({"pattern": "work-queue"});
    let namespaces = json!({"room": {"pattern": "pub-sub"}, "jobs": queue});
    let gateways = ["WRS_HTTP2=true", "WRS_SOCKJS=true", "WRS_PUSHER_APP=one:key:secret"];
    let settings = [&gateways[..], &["WRS_DATA_DIR=data", "WRS_HOOKS=true", "WRS_MAX_CLIENTS=2000"]].concat();
    let mut relays = Relays::start(Kind::Single, 2, &namespaces, &settings);
    relays.manage(0, "POST", "/channels/jobs:pushed/messages", "early");
    let webhook = json!({"url": "https://receiver.example/tasks", "verify": false, "concurrency": 2});
    relays.manage(0, "POST", "/channels/jobs:pushed/hooks", &webhook.to_string());
    // The first connections are in the first batch.
    let mut worker = relays.socket(0, "/channels/jobs:leased/connect", API_TOKEN);
    let pusher = relays.socket(0, "/app/key", "");
    let sockjs = relays.send(0, "POST", "/channels/room:1/sockjs/0/a/xhr_streaming", API_TOKEN, "", "").conn;
    let http2 = relays.node(0).open([192, 0, 2, 1].into(), false);
    relays.node(0).start_http2(http2);
    let request = http::Request::get("http://a/channels/room:1/stream");
    let request = request.header("authorization", format!("Bearer {API_TOKEN}"));
    let stream = relays.node(0).open_stream(http2, &request.body(()).unwrap().into_parts().0, false);
    let mut crowd: Vec<_> = (0..1_200).map(|_| relays.socket(0, "/connect", API_TOKEN)).collect();
    relays.wait(Duration::from_secs(3));
    let (_, pushed) = relays.take_calls().remove(0);
    relays.respond(0, &pushed, 200, "");

    relays.start_stopping(0);
    assert!(relays.close_code(&pusher).is_some());
    let node = relays.node(0);
    assert!(node.text(sockjs).contains("c[1001,"), "{}", node.text(sockjs));
    assert!(node.text(stream).contains("1001"), "{}", node.text(stream));
    assert!(node.has_ended(http2), "the client could reconnect on the same connection");
    let closed = crowd.iter().filter(|socket| relays.close_code(socket) == Some(1001)).count();
    assert!((490..500).contains(&closed), "each of the two shards closes a batch, but {closed} clients are closed");

    for target in ["/channels/room:1/stream", "/stream?channels=room:1"] {
        let refused = relays.send(0, "GET", target, API_TOKEN, "", "").conn;
        assert!(relays.node(0).text(refused).starts_with("HTTP/1.1 503") && relays.node(0).has_ended(refused));
    }
    // A proxy retries after a close without a response, but would send an `EventSource` its own error.
    for (target, accept, start) in
        [("/stream?channels=room:1", "*/*", None), (EVENTS, "text/event-stream", Some("HTTP/1.1 200"))]
    {
        let headers = format!("X-Forwarded-For: 192.0.2.7\r\nAccept: {accept}\r\n");
        let refused = relays.send(0, "GET", target, API_TOKEN, &headers, "").conn;
        assert_eq!(relays.node(0).text(refused).get(..12), start);
        assert!(relays.node(0).has_ended(refused));
    }
    assert_eq!(relays.request(0, "POST", "/channels/jobs:polled/leases", API_TOKEN, "", "").status, 200);

    let last = crowd.last_mut().unwrap();
    relays.call(last, &json!({"op": "subscribe", "channel": "room:2"}));
    relays.wait(Duration::from_millis(100));
    for channel in ["room:2", "jobs:leased", "jobs:pushed"] {
        relays.manage(0, "POST", &format!("/channels/{channel}/messages"), "late");
    }
    for socket in [last, &mut worker] {
        assert!(relays.frames(socket).iter().any(|frame| frame["data"] == "late"));
    }
    assert!(relays.take_calls().is_empty(), "the stop could cut off a task that is pushed now");

    relays.wait(Duration::from_millis(500));
    assert!(crowd.iter().chain([&worker]).all(|socket| relays.close_code(socket) == Some(1001)));
    relays.wait(Duration::from_secs(3));
    let log = &relays.node(0).log;
    assert!(log.contains(&"drained") && !log.contains(&"drain-timed-out"), "{log:?}");
}

#[test]
fn a_shard_with_few_clients_accepts_requests_until_its_sibling_has_closed_its_crowd() {
    for crowded in 0..2 {
        let mut relays =
            Relays::start(Kind::Single, 2, &json!({"room": {"pattern": "pub-sub"}}), &["WRS_MAX_CLIENTS=2000"]);
        // Connections alternate between the shards.
        let mut crowd = Vec::new();
        for index in 0..1_500 {
            match index % 2 == crowded {
                true => crowd.push(relays.socket(0, "/connect", API_TOKEN)),
                false => _ = relays.request(0, "GET", "/healthz", "", "", ""),
            }
        }
        relays.wait(Duration::from_secs(3));

        relays.start_stopping(0);
        for left in [500, 250] {
            assert_eq!(crowd.iter().filter(|socket| relays.close_code(socket).is_none()).count(), left);
            assert!(relays.node(0).is_listening);
            for _ in 0..2 {
                relays.manage(0, "POST", "/channels/room:1/messages", "late");
            }
            relays.wait(Duration::from_millis(260));
        }
        assert!(!relays.node(0).is_listening && crowd.iter().all(|socket| relays.close_code(socket) == Some(1001)));
    }
}

/// The simulator's shards have about the same number of clients.
#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutant_that_closes_its_last_batch_alone_is_noticed() {
    wrs_tests::mutation::switch_on(Some(wrs_tests::mutation::Mutation::ClosesLastBatchAlone));
    let scenario = a_shard_with_few_clients_accepts_requests_until_its_sibling_has_closed_its_crowd;
    assert!(std::panic::catch_unwind(scenario).is_err());
}
