//! What the clients of SockJS, HTTP/2 and gRPC send, at the edges of their protocols.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::Response;

use super::app::{API_TOKEN, App, Socket, body};

const SESSION: &str = "/channels/room:1/sockjs/0/a";
const PUBLISH: &str = "/wrs.v1.Relay/Publish";

/// A node, and a WebSocket on `room:1`.
fn start(settings: &[&str]) -> (App, Socket) {
    let namespaces = json!({"room": {"pattern": "pub-sub"}, "log": {"pattern": "pub-sub", "history": true}});
    let own = ["WRS_SOCKJS=true", "WRS_GRPC=true", "WRS_SEND_BUFFER=16MiB"];
    let mut app = App::start(&namespaces, &[&own, settings].concat());
    let socket = app.socket("/channels/room:1/connect", API_TOKEN);
    (app, socket)
}

/// Opens a session that stays open, because its own messages do not end its response.
fn open_session(app: &mut App) -> wrs_tests::kit::node::Conn {
    app.send("POST", &format!("{SESSION}/xhr_streaming?echo=false"), API_TOKEN, "", "")
}

fn xhr_send(app: &mut App, frame: &str) -> Response {
    app.request("POST", &format!("{SESSION}/xhr_send?echo=false"), API_TOKEN, "", frame)
}

/// Sends a request over HTTP/2, and returns the text of the response.
fn http2(app: &mut App, path: &str, fields: &[(&str, &str)], body: &[u8]) -> String {
    let head = http::Request::post(format!("http://a{path}")).header("authorization", format!("Bearer {API_TOKEN}"));
    let head = fields.iter().fold(head, |head, (name, value)| head.header(*name, *value));
    let conn = app.node.open([192, 0, 2, 1].into(), false);
    app.node.start_http2(conn);
    let stream = app.node.open_stream(conn, &head.body(()).unwrap().into_parts().0, true);
    app.node.write(stream, body);
    app.node.end_input(stream);
    app.wait(Duration::from_millis(200));
    app.node.text(stream)
}

/// A gRPC frame with short text fields.
fn frame(fields: &[(u8, &str)]) -> Vec<u8> {
    let field = |(number, text): &(u8, &str)| [&[number << 3 | 2, text.len() as u8], text.as_bytes()].concat();
    let message: Vec<u8> = fields.iter().flat_map(field).collect();
    [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn sockjs_delivers_consecutive_bursts_in_order() {
    let (mut app, mut socket) = start(&[]);
    let stream = open_session(&mut app);
    let sent: Vec<String> = (0..5_000).map(|number| format!("{number:01000}")).collect();
    for burst in sent.chunks(2_500) {
        assert_eq!(xhr_send(&mut app, &json!(burst).to_string()).status, 204);
    }
    app.wait(Duration::from_secs(10));
    assert!(app.texts(&mut socket) == sent, "{}", app.node.text(stream).trim_start_matches('h'));
    let refused = xhr_send(&mut app, &json!(vec![""; (1 << 16) + 1]).to_string());
    assert!(refused.status == 413 && body(&refused).to_string().contains("65536 messages"), "{refused:?}");
}

#[test]
fn a_sockjs_burst_waits_for_the_rate_limit_only_in_spare_memory() {
    for (memory, is_closed) in [("WRS_CLIENT_MEMORY=256MiB", false), ("WRS_CLIENT_MEMORY=8MiB", true)] {
        let (mut app, mut socket) = start(&["WRS_MAX_MESSAGE_RATE=100", memory]);
        let stream = open_session(&mut app);
        for _ in 0..3 {
            xhr_send(&mut app, &json!(vec!["x".repeat(10_000); 120]).to_string());
        }
        app.wait(Duration::from_secs(5));
        assert_eq!(app.node.text(stream).contains("c[1013,"), is_closed, "{memory}");
        assert_eq!(app.texts(&mut socket).len() == 360, !is_closed, "{memory}");
    }
}

#[test]
fn sockjs_applies_the_message_size_to_the_unescaped_text() {
    let (mut app, mut socket) = start(&["WRS_MAX_MESSAGE_SIZE=65536"]);
    open_session(&mut app);
    let websocket = app.socket("/channels/room:1/sockjs/0/b/websocket?echo=false", API_TOKEN);
    for (escaped, text, times) in
        [("\\ud83d\\ude00", "😀", 16_384), ("\\u0000", "\0", 65_536), ("hi \\ud83d", "hi \u{fffd}", 1)]
    {
        let frame = format!("[\"{}\"]", escaped.repeat(times));
        assert_eq!(xhr_send(&mut app, &frame).status, 204);
        app.node.write_text(websocket.conn, &frame);
        app.wait(Duration::from_millis(200));
        assert!(app.texts(&mut socket) == vec![text.repeat(times); 2], "{escaped}");
    }
    assert_eq!(xhr_send(&mut app, &json!(["x".repeat(65_537)]).to_string()).status, 413);
}

#[test]
fn only_sockjs_allows_credentials_to_the_null_origin_and_only_if_that_is_allowed() {
    for (origins, is_allowed) in [("*", true), ("null", true), ("https://app.example", false)] {
        let (mut app, _) = start(&[&format!("WRS_CORS_ORIGINS={origins}")]);
        let mut credentials = |method, target: &str| {
            let response = app.request(method, target, API_TOKEN, "Origin: null\r\n", "");
            response.head.matches("Access-Control-Allow-Credentials: true").count()
        };
        assert_eq!(credentials("GET", "/sockjs/info"), usize::from(is_allowed));
        assert_eq!(credentials("POST", "/sockjs/0/a/xhr_send"), usize::from(is_allowed));
        assert_eq!(credentials("GET", "/channels"), 0);
    }
}

#[test]
fn a_draining_node_lets_an_http2_client_close_after_its_last_stream() {
    for client_closes in [true, false] {
        let namespaces = json!({"room": {"pattern": "pub-sub"}});
        let mut app = App::start(&namespaces, &["WRS_HTTP2=true"]);
        let conn = app.node.open([192, 0, 2, 1].into(), false);
        app.node.start_http2(conn);
        let request = http::Request::get("http://a/channels/room:1/stream");
        let request = request.header("authorization", format!("Bearer {API_TOKEN}"));
        let stream = app.node.open_stream(conn, &request.body(()).unwrap().into_parts().0, false);
        app.wait(Duration::from_millis(200));
        // Otherwise the client would close at the first GOAWAY.
        app.node.stall(conn);
        app.node.drain();
        app.wait(Duration::from_millis(200));
        assert!(app.node.text(stream).contains("1001") && app.node.has_ended(conn), "{}", app.node.text(stream));
        // Closing the socket now would answer the client's next frame with a reset.
        assert!(!app.node.log.contains(&"drained"));
        if client_closes {
            app.node.end_input(conn);
        }
        app.wait(Duration::from_millis(if client_closes { 200 } else { 2_000 }));
        assert!(app.node.log.contains(&"drained") && !app.node.log.contains(&"drain-timed-out"), "{:?}", app.node.log);
    }
}

#[test]
fn the_cookies_of_an_http2_request_are_one_header() {
    let (mut app, mut socket) = start(&[]);
    let post = |app: &mut App, field| http2(app, "/channels/room:1/messages", &[field; 180], b"hi");
    assert!(post(&mut app, ("cookie", "name=value")).starts_with("HTTP/1.1 200"));
    assert_eq!(app.texts(&mut socket), ["hi"]);
    assert!(post(&mut app, ("other", "name=value")).starts_with("HTTP/1.1 431"));
    assert!(post(&mut app, ("cookie", &"x".repeat(100))).starts_with("HTTP/1.1 431"));
}

#[test]
fn grpc_and_http2_keep_the_spaces_around_a_user_and_a_key() {
    let (mut app, _) = start(&[]);
    let grpc = [("content-type", "application/grpc")];
    for (user, key) in [("admin", "k"), ("admin ", "k "), (" ", " k")] {
        http2(&mut app, PUBLISH, &grpc, &frame(&[(1, "log:grpc"), (2, "hi"), (5, key), (8, user)]));
        http2(&mut app, "/channels/log:http2/messages", &[("wrs-user", user), ("idempotency-key", key)], b"hi");
    }
    for channel in ["log:grpc", "log:http2"] {
        let stored = app.manage("GET", &format!("/channels/{channel}/messages?since=all"), "");
        let users: Vec<&Value> = stored.as_array().unwrap().iter().map(|message| &message["user"]).collect();
        assert_eq!(users, ["admin", "admin ", " "], "{channel}");
    }
    let refused = http2(&mut app, PUBLISH, &grpc, &frame(&[(1, "log:grpc"), (2, "hi"), (4, "chat ")]));
    assert!(refused.contains("grpc-status: 3\r\n"), "{refused}");
}

#[test]
fn every_grpc_refusal_has_a_status_and_the_accepted_encoding() {
    let (mut app, _) = start(&[]);
    let (grpc, message) = (("content-type", "application/grpc"), frame(&[(1, "room:1"), (2, "hi")]));
    let compressed = [&[1], &message[1..]].concat();
    let over_http1 = app.request("POST", PUBLISH, API_TOKEN, "Content-Type: application/grpc\r\n", "").head;
    for (status, text) in [
        (12, http2(&mut app, PUBLISH, &[grpc, ("grpc-encoding", "gzip")], &compressed)),
        (12, http2(&mut app, "/wrs.v1.Relay/Join", &[grpc, ("wrs-channel", "room:1")], &compressed)),
        (12, http2(&mut app, PUBLISH, &[("content-type", "application/grpc+json")], &message)),
        (12, over_http1),
        (8, http2(&mut app, PUBLISH, &[grpc, ("large", &"x".repeat(20_000))], &message)),
        (8, http2(&mut app, PUBLISH, &[&[grpc][..], &[("many", "x"); 100]].concat(), &message)),
    ] {
        assert!(text.starts_with("HTTP/1.1 200") && text.contains("grpc-accept-encoding: identity\r\n"), "{text}");
        assert!(text.contains(&format!("grpc-status: {status}\r\n")), "{text}");
    }
}
