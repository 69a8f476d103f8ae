//! A command does not hide that the node has refused one of its messages.

use std::io::Write;
use std::process::Stdio;

use crate::{Node, Running};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn with_namespaces(namespaces: &str) -> Node {
    Node::start(&[
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_NAMESPACES", namespaces),
    ])
}

#[test]
fn pub_fails_if_the_worker_has_left_before_the_last_job() {
    let node = Node::start(&[]);
    let [id, token] = node.create("push-pull");
    let worker = node.start_command(&["sub", &id, &token, "--count", "1"]);
    node.await_clients(&id, 1);
    let mut command = node.command(&["pub", &id, &token]);
    command.stdin(Stdio::piped());
    let mut producer = Running::start(command);
    let mut stdin = producer.stdin();
    stdin.write_all(b"first\n").unwrap();
    assert_eq!(worker.finish().done(), "first\n");
    node.await_clients(&id, 0);
    stdin.write_all(b"last\n").unwrap();
    drop(stdin);
    let why = producer.finish().failed(1);
    assert!(why.contains("503") && why.contains("worker"), "{why}");
}

#[test]
fn pub_without_a_receiver_succeeds_only_on_pub_sub() {
    let node = Node::start(&[]);
    // With several channels, some are owned by another shard than that of the publisher.
    let patterns = [("pub-sub", 0), ("push-pull", 1), ("req-repl", 1)].into_iter().chain([("fan-in-out", 1); 6]);
    let publishers: Vec<_> = patterns
        .map(|(pattern, code)| {
            let [id, token] = node.create(pattern);
            (pattern, code, node.start_command(&["pub", &id, &token, r#"{"type":"request"}"#]))
        })
        .collect();
    for (pattern, code, publisher) in publishers {
        let finished = publisher.finish();
        assert_eq!(finished.code, Some(code), "{pattern}: {finished:?}");
    }
}

#[test]
fn pub_fails_if_a_quota_refuses_a_message() {
    let node = with_namespaces(r#"{"room":{"pattern":"pub-sub","history":true,"maxMessageSize":10}}"#);
    let published = node.run(&["pub", "--auth", API_TOKEN, "room:1", "fits", "is much too large", "follows"]);
    assert_eq!(published.code, Some(1), "{published:?}");
    assert!(published.err.contains("maxMessageSize") && published.err.contains("refused 1 of"), "{published:?}");
    assert_eq!(node.run(&["history", "--auth", API_TOKEN, "room:1"]).done(), "fits\nfollows\n");
}

#[test]
fn pub_warns_if_it_cannot_tell_whether_it_needs_receipts() {
    let guarded = ("WRS_AUTH_RESOURCES", "GET:/channels/[^/]+$");
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), guarded]);
    let [id, token] = node.create("push-pull");
    let published = node.run(&["pub", &id, &token, "job"]);
    assert!(published.err.contains("use --http"), "{published:?}");
    assert!(node.run(&["pub", &id, &token, "--http", "job"]).failed(1).contains("503"));
}

#[test]
fn reply_reports_that_its_last_reply_was_refused() {
    let node = with_namespaces(r#"{"rpc":{"pattern":"fan-in-out","maxMessageSize":200}}"#);
    let large = "x".repeat(200);
    let responder = node.start_command(&["reply", "--auth", API_TOKEN, "rpc:a", "--data", &large, "--count", "1"]);
    let path = format!("/channels/rpc:a?auth={API_TOKEN}");
    crate::until("the responder has connected", || (node.get(&path)["data"]["clients"] == 1).then_some(()));
    node.run(&["req", "--auth", API_TOKEN, "rpc:a", "1", "--timeout", "300"]).failed(1);
    let finished = responder.finish();
    assert!(finished.err.contains("too-large"), "{finished:?}");
}
