//! Commands on named channels.

use crate::Node;

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

#[test]
fn a_name_works_wherever_an_id_does() {
    let node = Node::start(&[]);
    let create = ["create", "pub-sub", "--name", "game:a|b", "--history", "--presence", "--slow", "skip"];
    let line = node.run(&create).done();
    let (name, token) = line.trim_end().split_once(' ').unwrap();
    assert_eq!((name, node.run(&create).done().as_str()), ("game:a|b", "game:a|b\n"));
    assert!(node.run(&["create", "echo", "--name", name]).failed(1).contains("409"));
    assert!(node.run(&["create", "echo", "--name", "game"]).failed(2).contains("--name"));
    assert!(node.run(&["create", "echo", "--presence"]).failed(2).contains("--name"));
    let shown = node.get(&format!("/channels/{name}?token={token}"));
    assert_eq!((shown["data"]["presence"].as_bool(), shown["data"]["slow"].as_str()), (Some(true), Some("skip")));
    node.run(&["pub", name, token, "one"]).done();
    node.run(&["pub", &format!("{}/channels/game%3Aa%7Cb/connect?token={token}", node.url), "two"]).done();
    assert_eq!(node.run(&["history", line.trim_end()]).done(), "one\ntwo\n");
    assert!(node.run(&["token", name, token, "--may", "send"]).done().starts_with("game:a|b "));
    assert!(node.run(&["history", name]).failed(1).contains("401"));
    assert!(node.run(&["list"]).done().contains("\ngame:a|b  pub-sub"));
    node.run(&["delete", name]).done();
    assert_eq!(node.run(&["list", "--json"]).done(), "");
}

#[test]
fn the_api_token_needs_no_channel_token() {
    let node = Node::start(&[
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_NAMESPACES", r#"{"room":{"pattern":"pub-sub","history":true}}"#),
    ]);
    node.run(&["pub", "--auth", API_TOKEN, "room:1", "one", "two"]).done();
    node.run(&["pub", "--auth", API_TOKEN, "room:1", "", "0123456789"]).done();
    assert_eq!(node.run(&["history", "room:1", API_TOKEN]).done(), "one\ntwo\n0123456789\n");
}
