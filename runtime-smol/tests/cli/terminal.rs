//! Invisible characters are escaped for a person, and unchanged for a program.

#![cfg(target_os = "linux")]

use std::process::{Command, Stdio};

use crate::{Node, Running};

const TEXT: &str = "invoice\u{202e}fdp.exe 👩\u{200d}👧";
const ESCAPED: &str = "invoice\\u202efdp.exe 👩\u{200d}👧";

/// Runs a command on a pseudo-terminal, which `script` of util-linux provides. No argument may contain a single quote.
fn on_terminal(node: &Node, arguments: &[&str]) -> String {
    let line = format!("'{}' '{}' --url {}", env!("CARGO_BIN_EXE_wrs"), arguments.join("' '"), node.url);
    let mut command = Command::new("/usr/bin/script");
    command.env_clear().args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Running::start(command).finish().done()
}

#[test]
fn an_override_of_the_direction_reaches_a_pipe_but_no_terminal() {
    let node = Node::start(&[]);
    let created = node.run(&["create", "pub-sub", "--history-size", "1"]).done();
    let channel = created.trim_end();
    node.run(&["pub", channel, "--http", TEXT]).done();
    for arguments in [
        &["history", channel][..],
        &["history", channel, "--json"],
        &["sub", channel, "--since", "all", "--count", "1"],
    ] {
        assert!(node.run(arguments).done().contains(TEXT), "{arguments:?}");
        let shown = on_terminal(&node, arguments);
        assert!(shown.contains(ESCAPED), "{arguments:?}: {shown}");
    }
    let why = node.run(&["backup", "--check", TEXT]).failed(1);
    assert!(why.contains(ESCAPED), "{why}");
}
