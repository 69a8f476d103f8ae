//! `wrs close`, and what the other commands do with a closed stream.

use serde_json::{Value, json};

use super::hooks::receiver;
use super::{Node, PATIENCE};

fn closable(node: &Node) -> [String; 2] {
    let line = node.run(&["create", "pub-sub", "--history", "--closable"]).done();
    let (id, token) = line.trim_end().split_once(' ').unwrap();
    [id.to_owned(), token.to_owned()]
}

#[test]
fn subscribers_exit_with_0_at_the_end_and_publishers_fail() {
    let node = Node::start(&[]);
    let [id, token] = &closable(&node);
    let sender = node.run(&["token", id, token, "--may", "send"]).done();
    let live = node.start_command(&["sub", id, token]);
    node.await_clients(id, 1);
    node.run(&["pub", id, token, "one"]).done();
    let receipt = node.run(&["close", id, token, "--message", " two", "--json"]).done();
    let receipt: Value = serde_json::from_str(&receipt).unwrap();
    assert_eq!(live.finish().done(), "one\n two\n");
    for command in ["sub", "history"] {
        assert_eq!(node.run(&[command, id, token, "--since", "all"]).done(), "one\n two\n");
        assert_eq!(node.run(&[command, id, token, "--since", receipt["cursor"].as_str().unwrap()]).done(), "");
    }
    assert_eq!(node.run(&["close", id, token]).done(), "");
    for token in [token, sender.split_whitespace().last().unwrap()] {
        assert!(node.run(&["pub", id, token, "late"]).failed(1).contains("the stream is closed"));
    }
    let [id, token] = &node.create("pub-sub");
    assert!(node.run(&["close", id, token]).failed(1).contains("closable"));
}

#[test]
fn a_webhook_gets_the_end_after_the_last_batch() {
    let node = Node::start(&[("WRS_HOOKS", "true"), ("WRS_HOOKS_ALLOW", "127.0.0.1")]);
    let [id, token] = &closable(&node);
    let (url, requests) = receiver();
    let next = || requests.recv_timeout(PATIENCE).unwrap();
    node.run(&["hook", "add", id, token, &url, "--batch", "10"]).done();
    let receipt = node.run(&["close", id, token, "--message", "last", "--json"]).done();
    let end = json!({"cursor": serde_json::from_str::<Value>(&receipt).unwrap()["cursor"]});
    let (batch, closed) = (next(), next());
    assert_eq!((batch["data"].as_array().unwrap().len(), &batch["data"][0]["data"]), (1, &json!("last")));
    assert_eq!((&closed["type"], &closed["data"]), (&json!("closed"), &end));

    // The next request comes from the last of these webhooks, so the others send nothing.
    node.run(&["hook", "add", id, token, &url, "--since", end["cursor"].as_str().unwrap()]).done();
    node.run(&["hook", "add", id, token, &url, "--since", "-1"]).done();
    assert_eq!([next(), next()].map(|request| request["type"].clone()), ["message", "closed"]);
    node.run(&["hook", "add", id, token, &url, "--since", "now"]).done();
    assert_eq!(next()["type"], "closed");
}

#[test]
fn create_passes_the_queue_settings_on() {
    let node = Node::start(&[]);
    assert!(node.run(&["create", "work-queue", "--queue", "lease=13h"]).failed(1).contains("\"lease\" of \"queue\""));
    assert!(node.run(&["create", "work-queue", "--queue", "leash=1s"]).failed(2).contains("--queue"));
    assert!(node.run(&["create", "work-queue", "--queue", "lease=1m,attempts=-1"]).failed(1).contains("WRS_DATA_DIR"));
    assert!(node.run(&["create", "pub-sub", "--durable"]).failed(1).contains("WRS_DATA_DIR"));
}
