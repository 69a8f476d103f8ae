//! Tests the shell completions and the man page with the programs that consume them.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::{Running, process, wrs};

fn printed(arguments: &[&str]) -> String {
    // No configuration is needed.
    let mut command = wrs(&[("WRS_API_PORT", "rubbish")]);
    command.args(arguments);
    Running::start(command).finish().done()
}

/// Pipes `script` into `program`, and returns its output.
fn read_by(program: &[&str], script: &str) -> String {
    let (name, arguments) = program.split_first().unwrap();
    let mut command = Command::new(name);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = process::spawn(&mut command).map_err(|error| format!("this test needs {name}: {error}")).unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let script = script.to_owned();
    let writing = std::thread::spawn(move || stdin.write_all(script.as_bytes()));
    let output = process::finish(&mut child);
    process::join(writing).unwrap();
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && complaints.is_empty(), "{program:?}: {complaints}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[cfg(unix)]
fn bash_completes_commands_flags_and_values() {
    let script = printed(&["completions", "bash"]);
    let try_all = r#"
        complete -p wrs | grep -o -- '-F .*'
        compopt() { :; } # It works only in an interactive completion.
        try() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _wrs wrs "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[*]}"; }
        try wrs cr
        try wrs create pu
        try wrs --port-api 80 sub --co
        try wrs sub x --binary ""
        try wrs bench --pattern ""
        try wrs cluster j
        try wrs sub --ca Cargo.t
        try wrs subscribe --co
        try wrs create pub-sub --na
        try wrs serve --data-d
        try wrs help cl
    "#;
    let out = read_by(&["bash", "--norc"], &format!("{script}\n{try_all}"));
    let expected = [
        "-F _wrs wrs",
        "create",
        "pub-sub push-pull",
        "--count --config",
        "hex base64 raw",
        "pub-sub push-pull echo",
        "join",
        "Cargo.toml",
        "--count --config",
        "--name",
        "--data-dir",
        "close cluster",
    ];
    assert_eq!(out.lines().collect::<Vec<_>>(), expected);
}

#[test]
#[ignore = "needs zsh: scripts/test-long"]
fn zsh_loads_its_completions() {
    let script = printed(&["completions", "/usr/bin/zsh"]);
    let loaded = "autoload -U compinit && compinit -D -u\n";
    let out = read_by(&["zsh", "-f"], &format!("{loaded}{script}\necho $_comps[wrs]\n"));
    assert_eq!(out, "_wrs\n");
}

#[test]
#[ignore = "needs fish: scripts/test-long"]
fn fish_completes_commands_and_values() {
    let script = printed(&["completions", "fish"]);
    let tries = "complete -C 'wrs cr'\ncomplete -C 'wrs --port-api 80 sub --binary '\ncomplete -C 'wrs cluster j'\n";
    let out = read_by(&["fish", "--no-config"], &format!("{script}\n{tries}"));
    let words: Vec<&str> = out.lines().filter_map(|line| line.split('\t').next()).collect();
    assert_eq!(words, ["create", "base64", "hex", "raw", "join"], "{out}");
}

#[test]
fn an_unknown_shell_is_refused() {
    let mut command = wrs(&[]);
    command.args(["completions", "tcsh"]);
    assert!(Running::start(command).finish().failed(2).contains("bash, zsh and fish"));
}

#[test]
#[ignore = "needs groff: scripts/test-long"]
fn groff_renders_the_manual_page() {
    renders_the_manual_page(&["groff", "-man", "-Tascii", "-ww", "-P-c"]);
}

#[test]
#[ignore = "needs mandoc: scripts/test-long"]
fn mandoc_renders_the_manual_page() {
    renders_the_manual_page(&["mandoc", "-Tascii", "-Werror"]);
}

fn renders_the_manual_page(reader: &[&str]) {
    let text = without_overstriking(&read_by(reader, &printed(&["man"])));
    for part in ["wrs create PATTERN", "--client-limit N", "WRS_API_PORT", "130", "wrs sub @channel &"] {
        assert!(text.contains(part), "{reader:?}: {part}\n{text}");
    }
}

/// Removes the overstrike sequences that mark bold text in a formatted man page.
fn without_overstriking(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        if c == '\u{8}' {
            out.pop();
        } else {
            out.push(c);
        }
    }
    out
}
