//! `wrs hook`, with a receiver on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use serde_json::Value;

use super::{Node, PATIENCE};

/// Starts an endpoint that passes the challenge and accepts every message. Returns its URL and a channel with the deliveries.
pub(super) fn receiver() -> (String, Receiver<Value>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let url = format!("http://{}/messages", listener.local_addr().unwrap());
    let (sender, taken) = channel();
    let serve = move |stream: TcpStream| {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(reader.read_line(&mut head).unwrap() > 0, "{head}");
        }
        let challenge = head.split_once("challenge=").and_then(|(_, rest)| rest.split(' ').next()).unwrap_or_default();
        let length = head.split_once("Content-Length: ").map(|(_, rest)| rest.split("\r\n").next().unwrap());
        if let Some(length) = length {
            let mut body = vec![0; length.parse().unwrap()];
            reader.read_exact(&mut body).unwrap();
            sender.send(serde_json::from_slice(&body).unwrap()).unwrap();
        }
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{challenge}", challenge.len());
        reader.get_mut().write_all(response.as_bytes()).unwrap();
    };
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            serve(stream.unwrap());
        }
    });
    (url, taken)
}

#[test]
fn a_webhook_is_added_listed_replayed_and_removed() {
    let node = Node::start(&[("WRS_HOOKS", "true"), ("WRS_HOOKS_ALLOW", "127.0.0.1")]);
    let line = node.run(&["create", "pub-sub", "--history"]).done();
    let (id, token) = line.trim_end().split_once(' ').unwrap();
    let (url, taken) = receiver();
    let next = || taken.recv_timeout(PATIENCE).unwrap();
    node.run(&["pub", id, token, "one", "two"]).done();
    let added = node.run(&["hook", "add", id, token, &url, "--since", "-1"]).done();
    let (hook, secret) = added.trim_end().split_once(' ').unwrap();
    assert!(secret.starts_with("whsec_"), "{added}");
    assert_eq!(next()["data"]["data"], "two");
    let listed = node.run(&["hook", "list", id, token]).done();
    assert!(listed.contains(hook) && listed.contains(&url) && !listed.contains(secret), "{listed}");
    node.run(&["hook", "replay", id, token, hook, "--since", "all"]).done();
    assert_eq!([next(), next()].map(|message| message["data"]["data"].clone()), ["one", "two"].map(Value::from));
    assert!(node.run(&["hook", "remove", id, token, hook]).done().contains("deleted"));
    assert!(!node.run(&["hook", "list", id, token]).done().contains(hook));

    let batch = ["hook", "add", id, token, &url, "--since", "all", "--batch", "10"];
    node.run(&batch).done();
    assert_eq!(next()["data"].as_array().map(Vec::len), Some(2));
    node.run(&["hook", "replay", id, token, hook]).failed(2);
    node.run(&["hook", "add", id, token, "ftp://a"]).failed(1);
    // Loopback addresses are not public, and `WRS_HOOKS_ALLOW` does not include this one.
    if let Ok(listener) = TcpListener::bind(("::1", 0)) {
        let url = format!("http://{}/", listener.local_addr().unwrap());
        assert!(node.run(&["hook", "add", id, token, &url]).failed(1).contains("WRS_HOOKS_ALLOW"));
    }
}
