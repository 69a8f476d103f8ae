//! Durations without a unit, and warnings. Those go to standard error, and change neither the output nor the exit code.

use crate::Node;

#[test]
fn a_lifetime_needs_a_unit() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    for command in [
        &["create", "pub-sub", "--timeout"][..],
        &["update", &id, &token, "--timeout"],
        &["create", "pub-sub", "--history-ttl"],
        &["token", &id, &token, "--may", "send", "--ttl"],
    ] {
        assert!(node.run(&[command, &["3600"]].concat()).failed(2).contains(r#""3600s" or "3600ms""#));
        for clear in ["3600s", "1h30m", "PT1H"] {
            assert_eq!(node.run(&[command, &[clear]].concat()).err, "", "{command:?} {clear}");
        }
    }
}

#[test]
fn history_reports_evicted_messages_and_a_position_without_a_unit() {
    let node = Node::start(&[]);
    let created = node.run(&["create", "pub-sub", "--history-size", "2"]).done();
    let (id, token) = created.trim_end().split_once(' ').unwrap();
    node.run(&["pub", id, token, "1", "2", "3", "4", "5"]).done();
    crate::until("all are stored", || (node.run(&["history", id, token]).done() == "4\n5\n").then_some(()));
    let all = node.run(&["history", id, token, "--since", "all"]);
    assert_eq!((&*all.out, &*all.err), ("4\n5\n", "wrs: older messages that were already evicted: 3\n"));
    let followed = node.run(&["sub", id, token, "--since", "all", "--count", "2"]);
    assert_eq!((followed.out, followed.err), (all.out, all.err));
    assert_eq!(node.run(&["history", id, token]).err, "");
    assert!(node.run(&["history", id, token, "--since", "30"]).failed(2).contains(r#""30s" or "30ms""#));
}
