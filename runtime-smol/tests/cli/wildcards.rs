//! `sub` with a wildcard.

use serde_json::Value;

use crate::Node;

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

fn start() -> Node {
    Node::start(&[
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_NAMESPACES", r#"{"device":{"pattern":"pub-sub","history":true,"wildcards":true},"room":{}}"#),
    ])
}

#[test]
fn a_wildcard_prints_the_latest_and_later_messages_with_their_channels() {
    let node = start();
    let run = |arguments: &[&str]| node.run(&[arguments, &["--auth", API_TOKEN]].concat());
    run(&["pub", "device:a+b:1", "old", "latest"]).done();
    run(&["pub", "device:other:1", "unmatched"]).done();

    let line = node.run(&["sub", "device:a+b:*", API_TOKEN, "--since", "-1", "--count", "1", "--json"]).done();
    let message: Value = serde_json::from_str(&line).unwrap();
    assert_eq!([&message["channel"], &message["data"]], ["device:a+b:1", "latest"]);

    let mut sub = node.start_command(&["sub", "device:a+b:*", "--since", "-1", "--auth", API_TOKEN]);
    let mut lines = sub.lines();
    assert_eq!(lines.next().unwrap(), "device:a+b:1 latest");
    run(&["pub", "device:a+b:2", "new"]).done();
    assert_eq!(lines.next().unwrap(), "device:a+b:2 new");
    run(&["delete", "device:a+b:1"]).done();
    let remark = sub.remarks().next().unwrap();
    assert!(remark.ends_with("removed: device:a+b:1"), "{remark}");
}

#[test]
fn a_wildcard_is_refused_where_it_cannot_work() {
    let node = start();
    let run = |arguments: &[&str]| node.run(&[arguments, &["--auth", API_TOKEN]].concat());
    for arguments in [&["pub", "device:*", "hello"][..], &["history", "device:*"], &["delete", "device:*"]] {
        assert!(run(arguments).failed(2).contains("only the command sub"), "{arguments:?}");
    }
    assert!(run(&["sub", "room:*"]).failed(1).contains("409"));
    assert!(run(&["sub", "device:*", "--since", "all"]).failed(1).contains("400"));
}
