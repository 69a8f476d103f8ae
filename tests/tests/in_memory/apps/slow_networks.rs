//! Timeouts measure silence, not size: slow uploads and downloads continue, and vanished clients are noticed behind a proxy.

use std::time::Duration;

use serde_json::json;
use wrs_core::time::Time;
use wrs_tests::kit::node::Conn;
use wrs_tests::sim::random::Random;
use wrs_tests::sim::shared::redis::{Engine, Kind};
use wrs_tests::sim::shared::server::Server;
use wrs_tests::sim::shared::uplink::Uplink;

use super::app::{API_TOKEN, App};

const SECOND: Duration = Duration::from_secs(1);
const MESSAGES: &str = "/channels/room:1/messages";
/// The least rate of an upload, in bytes per second.
const RATE_MIN: usize = 2_048;
const BODY_BYTES: usize = 100 * RATE_MIN;

#[derive(Clone, Copy, Debug)]
enum Upload {
    Length,
    Chunked,
    Http2,
    Grpc,
}

const UPLOADS: [Upload; 4] = [Upload::Length, Upload::Chunked, Upload::Http2, Upload::Grpc];

fn start() -> App {
    App::start(&json!({"room": {"pattern": "pub-sub"}}), &["WRS_GRPC=true", "WRS_SOCKJS=true"])
}

fn open_http2(app: &mut App) -> Conn {
    let conn = app.node.open([192, 0, 2, 1].into(), false);
    app.node.start_http2(conn);
    conn
}

fn open_stream(app: &mut App, conn: Conn, path: &str, content_type: &str) -> Conn {
    let head = http::Request::post(format!("http://a{path}"))
        .header("authorization", format!("Bearer {API_TOKEN}"))
        .header("content-type", content_type);
    app.node.open_stream(conn, &head.body(()).unwrap().into_parts().0, true)
}

impl Upload {
    /// Sends all that precedes a message of `BODY_BYTES`.
    fn begin(self, app: &mut App) -> Conn {
        let framing = match self {
            Upload::Length => format!("Content-Length: {BODY_BYTES}\r\n\r\n"),
            Upload::Chunked => format!("Transfer-Encoding: chunked\r\n\r\n{BODY_BYTES:x}\r\n"),
            Upload::Http2 => {
                let conn = open_http2(app);
                return open_stream(app, conn, MESSAGES, "text/plain");
            }
            Upload::Grpc => {
                let conn = open_http2(app);
                let stream = open_stream(app, conn, "/wrs.v1.Relay/Publish", "application/grpc");
                // The channel, and the tag and length of the text.
                let fields = b"\x0a\x06room:1\x12\x80\xc0\x0c";
                let length = (fields.len() + BODY_BYTES) as u32;
                app.node.write(stream, &[&[0], &length.to_be_bytes()[..], fields].concat());
                return stream;
            }
        };
        let conn = app.node.open([192, 0, 2, 1].into(), false);
        let head = format!("POST {MESSAGES} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {API_TOKEN}\r\n{framing}");
        app.node.write(conn, head.as_bytes());
        conn
    }

    fn end(self, app: &mut App, conn: Conn) {
        match self {
            Upload::Length => {}
            Upload::Chunked => app.node.write(conn, b"\r\n0\r\n\r\n"),
            Upload::Http2 | Upload::Grpc => app.node.end_input(conn),
        }
    }
}

/// Sends `bytes` after each second. Returns after how many seconds the request has timed out.
fn send_at_rate(app: &mut App, conn: Conn, bytes: usize, seconds: usize) -> Option<usize> {
    (1..=seconds).find(|_| {
        app.node.run_for(SECOND);
        app.node.write(conn, &vec![b'x'; bytes]);
        has_timed_out(app, conn)
    })
}

fn has_timed_out(app: &App, conn: Conn) -> bool {
    app.node.text(conn).contains("WRS_HANDSHAKE_TIMEOUT")
}

#[test]
fn a_retry_whose_key_expires_during_its_upload_is_not_stored_again() {
    for path in [MESSAGES, "/messages"] {
        let mut app =
            App::start(&json!({"room": {"pattern": "pub-sub", "history": {"ttl": "1h"}, "timeout": -1}}), &[]);
        let body = json!({"messages": [{"channels": ["room:1"], "data": "x".repeat(BODY_BYTES)}]}).to_string();
        let key = "Idempotency-Key: order\r\nContent-Type: application/json\r\n";
        app.request("POST", path, API_TOKEN, key, &body);
        app.wait(230 * SECOND);
        let conn = app.node.open([192, 0, 2, 1].into(), false);
        let headers = format!("Host: a\r\nAuthorization: Bearer {API_TOKEN}\r\n{key}Content-Length: {}", body.len());
        app.node.write(conn, format!("POST {path}?resent=230000 HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes());
        for part in body.as_bytes().chunks(RATE_MIN) {
            app.node.run_for(SECOND);
            app.node.write(conn, part);
        }
        app.wait(SECOND);
        assert!(app.node.text(conn).contains("outcome-unknown"), "{path}: {}", app.node.text(conn));
    }
}

#[test]
fn an_upload_at_the_minimum_rate_may_take_any_time() {
    for upload in UPLOADS {
        let mut app = start();
        app.node.responds_to_pings = true;
        let mut socket = app.socket("/channels/room:1/connect", API_TOKEN);
        let conn = upload.begin(&mut app);
        assert_eq!(send_at_rate(&mut app, conn, RATE_MIN, 100), None, "{upload:?}");
        upload.end(&mut app, conn);
        app.wait(SECOND);
        assert!(app.texts(&mut socket) == ["x".repeat(BODY_BYTES)], "{upload:?}: {}", app.node.text(conn));
    }
}

#[test]
fn an_upload_that_trickles_or_stalls_times_out() {
    for upload in UPLOADS {
        let mut app = start();
        for (head_start, rate, seconds) in [(0, 1, 11), (0, RATE_MIN / 2, 19), (BODY_BYTES / 2, 0, 10)] {
            let conn = upload.begin(&mut app);
            app.node.write(conn, &vec![b'x'; head_start]);
            assert_eq!(send_at_rate(&mut app, conn, rate, 100), Some(seconds), "{upload:?} at {rate}");
        }
    }
}

#[test]
fn an_http2_upload_may_wait_for_earlier_ones_but_not_for_later_ones() {
    let mut app = start();
    let conn = open_http2(&mut app);
    let [stalled, active, queued] = [(); 3].map(|()| {
        app.node.run_for(SECOND);
        open_stream(&mut app, conn, MESSAGES, "text/plain")
    });
    assert_eq!(send_at_rate(&mut app, active, 2 * RATE_MIN, 30), None);
    assert_eq!([stalled, queued].map(|stream| has_timed_out(&app, stream)), [true, false]);
    app.node.end_input(active);
    assert_eq!(send_at_rate(&mut app, queued, 0, 30), Some(10));
}

#[test]
fn large_http2_uploads_that_wait_need_the_minimum_rate_for_each() {
    for (rate, times_out) in [(RATE_MIN, true), (10 * RATE_MIN, false)] {
        let mut app = start();
        let conn = open_http2(&mut app);
        let active = open_stream(&mut app, conn, MESSAGES, "text/plain");
        let waiting = [(); 10].map(|()| {
            let stream = open_stream(&mut app, conn, MESSAGES, "text/plain");
            app.node.write(stream, &vec![b'x'; BODY_BYTES]);
            stream
        });
        assert_eq!(send_at_rate(&mut app, active, rate, 20), None);
        assert_eq!(waiting.map(|stream| has_timed_out(&app, stream)), [times_out; 10], "at {rate}");
    }
}

/// Connects a WebSocket that sends nothing. `network` returns the bytes that are acknowledged in a second, and those that then wait in
/// the kernel. Returns after how many seconds of the first ten minutes the client is closed.
fn seconds_until_closed_with(headers: &str, network: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
    let mut app = start();
    let socket = app.socket_with("/channels/room:1/connect", API_TOKEN, headers);
    let mut acknowledged = 0;
    let closed = (1..=600).find(|second| {
        let (bytes, unsent) = network(*second);
        acknowledged += bytes;
        // A host reports just before each ping is due.
        if second % 30 == 0 {
            app.node.acknowledge(socket.conn, acknowledged, unsent);
        }
        app.node.run_for(SECOND);
        app.node.has_ended(socket.conn)
    });
    assert_eq!(app.close_code(&socket), closed.map(|_| 1008));
    closed
}

/// The same behind a proxy.
fn seconds_until_closed(network: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
    seconds_until_closed_with("X-Forwarded-For: 192.0.2.7\r\n", network)
}

#[test]
fn a_direct_client_stays_while_it_acknowledges_messages() {
    assert_eq!(seconds_until_closed_with("", |_| (20, 0)), None);
    assert_eq!(seconds_until_closed_with("", |_| (0, 0)), Some(60));
}

#[test]
fn a_vanished_client_is_closed_although_its_proxy_acknowledges() {
    assert_eq!(seconds_until_closed(|_| (0, 0)), Some(90));
    assert_eq!(seconds_until_closed(|_| (20, 0)), Some(90), "an occasional message");
    assert_eq!(seconds_until_closed(|_| (10_000, 0)), Some(90), "a busy channel");
    let fills_the_proxy = |second| if second < 50 { (10_000, 0) } else { (0, 10_000) };
    assert_eq!(seconds_until_closed(fills_the_proxy), Some(90));
}

#[test]
fn a_client_behind_a_proxy_has_a_minute_for_each_pong_and_is_closed_within_two() {
    const PONG: [u8; 6] = [0x8A, 0x80, 0, 0, 0, 0];
    // The first ping is sent after 30 seconds.
    for delay in [0, 14, 16, 40, 59] {
        let mut app = start();
        let socket = app.socket_with("/channels/room:1/connect", API_TOKEN, "X-Forwarded-For: 192.0.2.7\r\n");
        app.node.run_for((30 + delay) * SECOND);
        assert!(!app.node.has_ended(socket.conn), "{delay}");
        app.node.write(socket.conn, &PONG);
        app.node.run_for(74 * SECOND);
        assert!(!app.node.has_ended(socket.conn), "{delay}");
        app.node.run_for(31 * SECOND);
        assert_eq!(app.close_code(&socket), Some(1008), "{delay}");
    }
}

#[test]
fn a_client_whose_ping_waits_behind_a_download_stays() {
    assert_eq!(seconds_until_closed(|_| (300, 1_000_000)), None);
    let until_the_proxy_has_all = |second| if second < 200 { (5_000, 1_000_000) } else { (0, 0) };
    assert_eq!(seconds_until_closed(until_the_proxy_has_all), Some(300));
    let fits_into_the_proxy = |second| (if second == 1 { 1_000_000 } else { 0 }, 0);
    assert_eq!(seconds_until_closed(fits_into_the_proxy), Some(90));
}

/// Opens an HTTP/2 connection whose only response has been written, and whose client does not close it.
fn idle_http2(app: &mut App) -> Conn {
    let conn = open_http2(app);
    let stream = open_stream(app, conn, MESSAGES, "text/plain");
    app.node.write(stream, b"hello");
    app.node.end_input(stream);
    app.wait(SECOND);
    assert!(app.node.is_closed(stream) && !app.node.has_ended(conn));
    app.node.keeps_clients_open = true;
    conn
}

#[test]
fn a_drain_keeps_an_idle_http2_connection_while_its_response_is_on_the_way() {
    let in_kernel: fn(&mut App, Conn) = |app, conn| app.node.acknowledge(conn, 0, 50_000);
    // The host reports a write after each frame from the client.
    let being_read: fn(&mut App, Conn) = |app, conn| app.node.resume_reading(conn);
    for report in [in_kernel, being_read] {
        let mut app = start();
        let conn = idle_http2(&mut app);
        app.node.drain();
        for _ in 0..6 {
            app.node.run_for(SECOND * 9 / 10);
            assert!(app.node.has_ended(conn) && !app.node.is_closed(conn));
            report(&mut app, conn);
        }
        app.node.run_for(SECOND);
        assert!(app.node.is_closed(conn) && !app.node.log.contains(&"drain-timed-out"));
        assert_eq!(app.node.stopped, 2);
    }
}

#[test]
fn an_http2_connection_is_not_idle_while_its_response_leaves_the_kernel() {
    let mut app = start();
    let conn = idle_http2(&mut app);
    for (acknowledged, is_closed) in [(100_000, false), (200_000, false), (200_100, true)] {
        app.node.run_for(70 * SECOND);
        app.node.acknowledge(conn, acknowledged, 50_000);
        app.node.run_for(if is_closed { 5 * SECOND } else { Duration::ZERO });
        assert_eq!(app.node.is_closed(conn), is_closed);
    }
}

#[test]
fn a_sockjs_session_waits_longer_after_a_large_response() {
    for (bytes, is_kept) in [(100, false), (100_000, true)] {
        let mut app = start();
        let poll = "/channels/room:1/sockjs/0/a/xhr";
        assert_eq!(app.request("POST", poll, API_TOKEN, "", "").body, b"o\n");
        app.manage("POST", MESSAGES, &"x".repeat(bytes));
        assert!(app.request("POST", poll, API_TOKEN, "", "").body.len() > bytes);
        app.node.run_for(30 * SECOND);
        let response = app.request("POST", &format!("{poll}_send"), API_TOKEN, "", r#"["hi"]"#);
        assert_eq!(response.status, if is_kept { 204 } else { 404 });
    }
}

#[test]
fn the_engine_is_given_up_for_silence_and_not_for_a_long_reply() {
    let mut engine = Engine::new(Kind::Single);
    let mut uplink = Uplink::new(&[&format!("WRS_ENGINE={}", engine.urls())], 1, Random::new(1));
    for _ in 0..20 {
        uplink.exchange(&mut Vec::new(), &mut engine);
    }
    let mut link = uplink.link;
    let (id, _) = link.sessions().find(|(id, _)| id.subscribes()).unwrap();
    let given_up = (1..100).find(|second| {
        let now = Time::from_millis(second * 1_000);
        // The first call never gets its reply.
        assert_eq!(link.take_calls(now, &id).is_some(), *second == 1);
        if *second <= 60 {
            link.on_traffic(now, &id);
        }
        link.tick(now);
        !link.is_current(&id)
    });
    assert_eq!(given_up, Some(65));
}
