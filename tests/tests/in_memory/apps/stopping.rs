//! When a stopping node or relay gives up on the connections that do not end.

use std::time::Duration;

use serde_json::json;

use super::app::{API_TOKEN, App, request_text};
use super::relays::{Kind, Relays};

const EVENTS: &str = "/channels/room:1/events";

#[test]
fn a_slow_reader_and_a_pending_request_get_their_ends_before_the_rest_is_aborted() {
    for millis in [10_000, 1_000, 100] {
        let (timeout, setting) = (Duration::from_millis(millis), format!("WRS_DRAIN_TIMEOUT={millis}"));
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
