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
    assert!(node.run(&["create", "echo", "--presence-state"]).failed(2).contains("--presence-state requires --name"));
    let room = node.run(&["create", "pub-sub", "--name", "room:1", "--presence-state", "--json"]).done();
    assert!(room.contains(r#""presence":true"#) && room.contains(r#""presenceState":true"#), "{room}");
    node.run(&["delete", "room:1"]).done();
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
fn a_feed_is_created_with_its_patterns_and_events() {
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")]);
    let run = |arguments: &[&str]| node.run(&[arguments, &["--auth", API_TOKEN]].concat());
    let create = ["create", "pub-sub", "--history", "--feed", "room:*, user:*", "--feed-events", "message,occupancy"];
    assert!(run(&create).failed(2).contains("--name"));
    run(&[&create[..], &["--name", "feed:app"]].concat()).done();
    let feed = node.get(&format!("/channels/feed:app?auth={API_TOKEN}"))["data"]["feed"].take();
    assert_eq!(feed, serde_json::json!({"channels": ["room:*", "user:*"], "events": ["message", "occupancy"]}));
    assert!(run(&["pub", "feed:app", "hi"]).failed(1).contains("is a feed"));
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

#[test]
fn a_message_that_looks_like_a_token_is_never_dropped() {
    let namespaces = ("WRS_NAMESPACES", r#"{"room":{"pattern":"pub-sub","history":true}}"#);
    let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), namespaces];
    // With the second setting, a channel token cannot be checked without the API token.
    for guarded in ["manage", "*:/"] {
        let node = Node::start(&[&auth[..], &[("WRS_AUTH_RESOURCES", guarded)]].concat());
        let run = |command, rest: &[&str]| node.run(&[&[command, "--auth", API_TOKEN], rest].concat());
        let line = run("create", &["pub-sub", "--name", "room:1", "--history"]).done();
        let (_, token) = line.trim_end().split_once(' ').unwrap();
        for word in ["10023456", "1002345610023456", "3f2b8c1e-7a4d-4e9b-8c55-0d1e2f3a4b5c", "send_welcome_email"] {
            for (command, rest) in
                [("pub", &["room:1", word][..]), ("pub", &["room:1", word, "x"]), ("req", &["room:1", word])]
            {
                let why = run(command, rest).failed(1);
                assert!(why.contains("put -- before it") && !why.contains(word), "{guarded}: {why}");
            }
        }
        run("pub", &["room:1", "--", "10023456", "@ada"]).done();
        run("pub", &["room:1", token, "--", "10023457"]).done();
        assert_eq!(run("history", &["room:1"]).done(), "10023456\n@ada\n10023457\n", "{guarded}");
    }
}

#[test]
fn a_webhook_id_is_not_taken_for_a_token_nor_a_bare_word_for_a_channel() {
    let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")];
    let node = Node::start(&[&auth[..], &[("WRS_HOOKS", "true"), ("WRS_HOOKS_ALLOW", "127.0.0.1")]].concat());
    let run = |arguments: &[&str]| node.run(&[arguments, &["--auth", API_TOKEN]].concat());
    run(&["create", "pub-sub", "--name", "room:1", "--history"]).done();
    let added = run(&["hook", "add", "room:1", &crate::hooks::receiver().0]).done();
    assert!(run(&["hook", "remove", "room:1", added.split(' ').next().unwrap()]).done().contains("deleted"));
    assert!(run(&["sub", "lobby"]).failed(2).contains("a name such as room:42"));
    assert!(run(&["pub", "lobby", "hello"]).failed(1).contains("such as room:lobby"));
}

#[test]
fn recheck_needs_a_scope_and_the_api_token_and_prints_its_counts() {
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")]);
    let run = |arguments: &[&str]| node.run(&[&["recheck", "--auth", API_TOKEN], arguments].concat());
    assert_eq!(run(&["--user", "ada", "--channel", "room:1"]).done(), "checked 0, ended 0\n");
    assert_eq!(run(&["--channel", "room:1", "--json"]).done(), "{\"checked\":0,\"ended\":0}\n");
    assert!(run(&[]).failed(2).contains("--user or --channel"));
    assert!(run(&["--user", "", "--channel", "room:1"]).failed(2).contains("--user"));
    assert!(run(&["--channel", "lobby"]).failed(1).contains("400"));
    assert!(node.run(&["recheck", "--user", "ada"]).failed(1).contains("401"));
}
