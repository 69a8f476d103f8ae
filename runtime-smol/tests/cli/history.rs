//! Tests of histories on the command line, and of commands behind a proxy that blocks WebSockets.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::{Node, Running, until};

/// The maximum size of a request head that the proxy inspects.
const HEAD_BYTES_MAX: usize = 4096;
const UNAVAILABLE: &str = "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 46\r\n\r\n\
                           {\"detail\":\"No leader.\",\"message\":\"No leader.\"}";

/// A TCP proxy between a client and its node, which injects faults.
struct Proxy {
    url: String,
    /// Whether the proxy currently forwards connections.
    is_open: Arc<AtomicBool>,
    /// The client side of each proxied connection.
    connections: Arc<Mutex<Vec<TcpStream>>>,
    /// How many of the next responses to a POST are dropped.
    losing: Arc<AtomicUsize>,
    /// How many of the next requests get the response of a node without a leader.
    refusing: Arc<AtomicUsize>,
}

impl Proxy {
    /// Starts a proxy in front of `node`. If `to_upgrades` is set, the proxy sends it as the response to every WebSocket handshake.
    fn before(node: &Node, to_upgrades: Option<&'static str>) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (is_open, connections) = (Arc::new(AtomicBool::new(true)), Arc::new(Mutex::new(Vec::new())));
        let (losing, refusing) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let proxy = Proxy {
            url,
            is_open: is_open.clone(),
            connections: connections.clone(),
            losing: losing.clone(),
            refusing: refusing.clone(),
        };
        let authority = node.url.strip_prefix("http://").unwrap().to_owned();
        std::thread::spawn(move || {
            for client in listener.incoming().map(Result::unwrap) {
                if !is_open.load(Ordering::SeqCst) {
                    continue;
                }
                connections.lock().unwrap().push(client.try_clone().unwrap());
                let (authority, losing, refusing) = (authority.clone(), losing.clone(), refusing.clone());
                std::thread::spawn(move || forward(client, &authority, to_upgrades, &losing, &refusing));
            }
        });
        proxy
    }

    /// Closes all connections, and refuses new ones until the proxy is reopened.
    fn close(&self) {
        self.is_open.store(false, Ordering::SeqCst);
        for connection in self.connections.lock().unwrap().drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
    }

    fn command(&self, node: &Node, arguments: &[&str]) -> Running {
        let through = Node { running: Running(None), url: self.url.clone() };
        assert_ne!(node.url, self.url);
        through.start_command(arguments)
    }
}

fn forward(
    mut client: TcpStream,
    authority: &str,
    to_upgrades: Option<&str>,
    losing: &AtomicUsize,
    refusing: &AtomicUsize,
) {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX && client.read(&mut byte).unwrap_or(0) > 0 {
        head.push(byte[0]);
    }
    let wants_upgrade = String::from_utf8_lossy(&head).to_ascii_lowercase().contains("upgrade: websocket");
    let one_less = |left: usize| left.checked_sub(1);
    let is_refused = refusing.try_update(Ordering::SeqCst, Ordering::SeqCst, one_less).is_ok();
    if let Some(response) = is_refused.then_some(UNAVAILABLE).or(to_upgrades.filter(|_| wants_upgrade)) {
        client.write_all(response.as_bytes()).unwrap();
        return client.shutdown(Shutdown::Both).unwrap();
    }
    let mut node = TcpStream::connect(authority).unwrap();
    node.write_all(&head).unwrap();
    let (mut to_client, mut from_node) = (client.try_clone().unwrap(), node.try_clone().unwrap());

    let is_lost = head.starts_with(b"POST") && losing.try_update(Ordering::SeqCst, Ordering::SeqCst, one_less).is_ok();
    std::thread::spawn(move || {
        if is_lost {
            // Wait for the first byte of the response, which shows that the node has processed the request.
            let _ = from_node.read(&mut [0]);
            return drop(to_client.shutdown(Shutdown::Both));
        }
        let _ = std::io::copy(&mut from_node, &mut to_client);
        let _ = to_client.shutdown(Shutdown::Both);
    });
    let _ = std::io::copy(&mut client, &mut node);
    let _ = node.shutdown(Shutdown::Both);
}

/// Creates a channel with a history of `size` messages, and returns its id and token.
fn keeping(node: &Node, size: &str) -> [String; 2] {
    let line = node.run(&["create", "pub-sub", "--history-size", size]).done();
    let (id, token) = line.trim_end().split_once(' ').unwrap();
    [id.to_owned(), token.to_owned()]
}

#[test]
fn messages_published_without_subscribers_are_read_later() {
    let node = Node::start(&[]);
    let [id, token] = keeping(&node, "3000");
    let published = node.run(&["pub", &id, &token, "one", "two\nlines", ""]);
    assert_eq!((published.code, published.err.as_str()), (Some(0), ""), "no subscriber is needed");
    assert_eq!(node.run(&["history", &id, &token]).done(), "one\ntwo\nlines\n\n");
    assert_eq!(node.run(&["sub", &id, &token, "--since", "all", "--count", "2"]).done(), "one\ntwo\nlines\n");
    let url = format!("{}/channels/{id}/connect?token={token}&since=-3", node.url);
    assert_eq!(node.run(&["sub", &url, "--count", "1"]).done(), "one\n", "a URL can also set the start position");
    let last = node.run(&["history", &id, &token, "--since", "10m", "--limit", "1", "--json"]).done();
    let last: Value = serde_json::from_str(&last).unwrap();
    assert_eq!((&last["type"], &last["data"]), (&Value::from("text"), &Value::from("")));
    assert!(last["cursor"].as_str().unwrap().ends_with("-3") && last["time"].is_u64(), "{last}");

    // Publish more messages than the history retains. Reading the retained ones takes several pages.
    let lines: String = (0..4000).map(|n| format!("{n}\n")).collect();
    node.run_with(lines.as_bytes(), &["pub", &id, &token]).done();
    let kept: String = (1000..4000).map(|n| format!("{n}\n")).collect();
    assert!(node.run(&["history", &id, &token]).done() == kept);
    let behind = node.run(&["history", &id, &token, "--since", last["cursor"].as_str().unwrap(), "--limit", "2"]);
    assert_eq!(behind.out, "3998\n3999\n");
    assert!(behind.err.contains("gap: 1000 messages"), "{behind:?}");
}

#[test]
fn only_a_channel_with_a_history_can_be_read() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    assert!(node.run(&["history", &id, &token]).failed(1).contains("has no history"));
    assert!(node.run(&["history", &id, &token, "--since", "yesterday"]).failed(2).contains("--since must be a cursor"));
    assert!(node.run(&["create", "push-pull", "--history"]).failed(1).contains("push-pull"));
    let response = node.run(&["create", "pub-sub", "--history-ttl", "1m", "--history-bytes", "64K", "--json"]).done();
    let response: Value = serde_json::from_str(&response).unwrap();
    assert_eq!(response["data"]["history"], serde_json::json!({"size": 100, "ttl": 60_000, "bytes": 65_536}));
}

#[test]
fn a_disconnected_subscriber_resumes_from_its_cursor() {
    let node = Node::start(&[]);
    let [id, token] = keeping(&node, "3");
    let proxy = Proxy::before(&node, None);
    let mut sub = proxy.command(&node, &["sub", &id, &token, "--since", "now"]);
    let mut lines = sub.lines();
    let mut remarks = sub.remarks();
    node.await_clients(&id, 1);
    node.run(&["pub", &id, &token, "1"]).done();
    assert_eq!(lines.next().as_deref(), Some("1"));

    proxy.close();
    assert!(remarks.next().unwrap().contains("reconnecting"));
    node.run(&["pub", &id, &token, "2", "3"]).done();
    proxy.open();
    assert_eq!([lines.next(), lines.next()].map(Option::unwrap), ["2", "3"]);

    proxy.close();
    assert!(remarks.next().unwrap().contains("reconnecting"), "no gap is reported if nothing is missing");
    node.run(&["pub", &id, &token, "4", "5", "6", "7", "8"]).done();
    proxy.open();
    assert_eq!([lines.next(), lines.next(), lines.next()].map(Option::unwrap), ["6", "7", "8"]);
    assert!(remarks.next().unwrap().contains("gap: 2 messages"));

    node.run(&["delete", &id]).done();
    let finished = sub_end(sub);
    assert_eq!(finished, Some(1), "sub does not wait for a deleted channel");
    assert!(remarks.next().unwrap().contains("4404: channel deleted"));
}

fn sub_end(mut sub: Running) -> Option<i32> {
    until("the end of sub", || sub.child().try_wait().unwrap()).code()
}

#[test]
fn commands_wait_for_a_node_that_is_starting() {
    let node = Node::start(&[]);
    let proxy = Proxy::before(&node, None);
    let created = node.run(&["create", "pub-sub", "--name", "room:1", "--history-size", "9"]).done();
    let (name, token) = created.trim_end().split_once(' ').unwrap();
    // After a name, the command first checks whether the argument is a token.
    for (arguments, out) in [
        (&["pub", name, token, "a"][..], ""),
        (&["pub", created.trim_end(), "b"], ""),
        (&["connect", name, token, "--wait", "0"], ""),
        (&["history", name, token], "a\nb\n"),
    ] {
        proxy.refusing.store(2, Ordering::SeqCst);
        let ran = proxy.command(&node, arguments).finish();
        assert_eq!((ran.code, ran.out.as_str(), ran.err.as_str()), (Some(0), out, ""), "{arguments:?}");
    }
    proxy.refusing.store(usize::MAX, Ordering::SeqCst);
    assert!(proxy.command(&node, &["connect", name, token]).finish().failed(1).contains("503: No leader."));
}

#[test]
fn commands_fall_back_to_http_if_websockets_are_blocked() {
    let node = Node::start(&[]);
    let refusals =
        ["HTTP/1.1 403 Forbidden\r\nContent-Length: 6\r\n\r\n<html>", "HTTP/1.1 502 Bad Gateway\r\n\r\n", ""];
    for refusal in refusals {
        let proxy = Proxy::before(&node, Some(refusal));
        let [id, token] = node.create("pub-sub");
        let sub = proxy.command(&node, &["sub", &id, &token, "--count", "2", "--json"]);
        node.await_clients(&id, 1);
        proxy.command(&node, &["pub", &id, &token, "a\r", "b"]).finish().done();
        let printed = sub.finish().done();
        assert_eq!(printed, "{\"data\":\"a\\r\",\"type\":\"text\"}\n{\"data\":\"b\",\"type\":\"text\"}\n", "as ever");

        let [id, token] = node.create("req-repl");
        assert!(proxy.command(&node, &["req", &id, &token, "1"]).finish().failed(1).contains("503"));
        let workers = ["a", "b"].map(|data| node.start_command(&["reply", &id, &token, "--data", data]));
        node.await_clients(&id, 2);
        let replies = proxy.command(&node, &["req", &id, &token, "1", "--replies", "2"]).finish().done();
        let mut replies: Vec<&str> = replies.lines().collect();
        replies.sort_unstable();
        assert_eq!(replies, ["\"a\"", "\"b\""]);
        let few = proxy.command(&node, &["req", &id, &token, "1", "--replies", "3", "--timeout", "300"]).finish();
        assert_eq!(few.out.lines().count(), 2, "{few:?}");
        assert!(few.failed(1).contains("reply 3 of 3 did not arrive within 300 ms"));
        drop(workers);
        let why = proxy.command(&node, &["connect", &id, &token]).finish().failed(1);
        assert!(why.contains("also work without WebSockets"), "{why}");
    }
    // A refusal from the node itself is reported as such, because it does not depend on the transport.
    let proxy = Proxy::before(&node, None);
    let [id, _] = node.create("pub-sub");
    assert!(proxy.command(&node, &["pub", &id, "wrong", "a"]).finish().failed(1).contains("401"));
}

#[test]
fn a_message_whose_receipt_is_lost_is_retried_only_if_it_is_deduplicated() {
    let node = Node::start(&[]);
    let proxy = Proxy::before(&node, None);
    let [id, token] = keeping(&node, "100");
    proxy.losing.store(3, Ordering::SeqCst);
    let receipts = proxy.command(&node, &["pub", &id, &token, "--json", "a", "b"]).finish().done();
    let numbers: Vec<bool> = receipts.lines().zip(["-1\"", "-2\""]).map(|(line, end)| line.contains(end)).collect();
    assert_eq!(numbers, [true, true], "{receipts}");
    assert_eq!(proxy.losing.load(Ordering::SeqCst), 0);
    assert_eq!(node.run(&["history", &id, &token]).done(), "a\nb\n");

    let [id, token] = node.create("pub-sub");
    let sub = node.start_command(&["sub", &id, &token, "--count", "2"]);
    node.await_clients(&id, 1);
    proxy.losing.store(1, Ordering::SeqCst);
    proxy.command(&node, &["pub", &id, &token, "--http", "once"]).finish().failed(1);
    node.run(&["pub", &id, &token, "end"]).done();
    assert_eq!(sub.finish().done(), "once\nend\n");
}

#[test]
fn requests_carry_every_message_whole_and_in_order() {
    let node = Node::start(&[("WRS_MAX_MESSAGE_SIZE", "1KiB")]);
    let [id, token] = keeping(&node, "10000");
    let lines: String =
        (0..3000).map(|n| if n % 100 == 7 { "\n".to_owned() } else { format!("message {n}\n") }).collect();
    node.run_with(lines.as_bytes(), &["pub", &id, &token, "--http"]).done();
    assert!(node.run(&["history", &id, &token]).done() == lines);
    let bytes = node.run_with(b"\xff\n\0", &["pub", &id, &token, "--http", "--binary", "--whole", "--json"]).done();
    let receipt: Value = serde_json::from_str(&bytes).unwrap();
    assert!(receipt["cursor"].as_str().unwrap().ends_with("-3001") && receipt["clients"] == 0, "{receipt}");
    assert_eq!(node.run(&["history", &id, &token, "--limit", "1"]).done(), "ff0a00\n");
    let why = node.run(&["pub", &id, &token, "--http", "fits", &"x".repeat(1025)]).failed(1);
    assert!(why.contains("413") && node.run(&["history", &id, &token, "--limit", "1"]).done() == "fits\n", "{why}");
}
