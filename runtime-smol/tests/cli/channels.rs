//! Tests of listing channels, and of the ways to specify a channel on the command line.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;

use serde_json::Value;

use crate::{Node, Running, wrs};

/// Enough channels to fill more than two pages of a list.
const MANY: usize = 2_500;

/// Creates a file that is private to this test.
fn file(name: &str, content: &[u8]) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("cli-{}-{name}", std::process::id()));
    std::fs::write(&path, content).unwrap();
    path
}

fn create_many(node: &Node, count: usize) {
    let authority = node.url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(authority).unwrap();
    stream.set_write_timeout(Some(crate::PATIENCE)).unwrap();
    let mut responses = BufReader::new(stream.try_clone().unwrap());
    let reading = std::thread::spawn(move || {
        let mut text = String::new();
        responses.read_to_string(&mut text).unwrap();
        text.matches("HTTP/1.1 201").count()
    });
    for number in 1..=count {
        let connection = if number == count { "close" } else { "keep-alive" };
        let fields = format!("Host: {authority}\r\nConnection: {connection}\r\nContent-Length: 18");
        write!(stream, "POST /channels HTTP/1.1\r\n{fields}\r\n\r\n{{\"pattern\":\"echo\"}}").unwrap();
    }
    assert_eq!(crate::process::join(reading), count);
}

#[test]
fn thousands_of_channels_are_listed_as_a_table_and_as_json() {
    let node = Node::start(&[]);
    assert_eq!(node.run(&["list"]).done().lines().count(), 1, "the titles");
    assert_eq!(node.run(&["list", "--json"]).done(), "");
    create_many(&node, MANY);
    let [limited, token] = [node.run(&["create", "fan-in-out", "--client-limit", "7", "--timeout", "-1"]).done()]
        .map(|line| line.trim().split_once(' ').map(|(id, token)| [id.to_owned(), token.to_owned()]).unwrap())
        .concat()
        .try_into()
        .unwrap();
    let _sub = node.start_command(&["sub", &limited, &token]);
    node.await_clients(&limited, 1);

    let table = node.run(&["list"]).done();
    let ids: BTreeSet<&str> = table.lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(
        (table.lines().count(), ids.len()),
        (MANY + 2, MANY + 1),
        "each channel is listed once across all pages"
    );
    let row = table.lines().find(|line| line.starts_with(&limited)).unwrap();
    assert!(row.split_whitespace().skip(1).eq(["fan-in-out", "1", "7", "no", "end"]), "{row}");
    let titles = table.lines().next().unwrap();
    assert_eq!(titles.find("time left"), row.find("no end"), "{titles}\n{row}");

    let lines = node.run(&["list", "--json"]).done();
    let channels: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(channels.len(), MANY + 1);
    assert!(channels.iter().all(|channel| ids.contains(channel["id"].as_str().unwrap())));
}

#[test]
fn list_needs_the_api_token_if_the_node_requires_authentication() {
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "0pen-api")]);
    assert!(node.run(&["list"]).failed(1).contains("401"));
    node.run(&["list", "--auth", "0pen-api"]).done();
    let path = file("api-token", b"\xEF\xBB\xBF0pen-api\r\n");
    node.run(&["list", "--auth", &format!("@{}", path.display())]).done();
    // A token may start with `@`, like a reference to a file.
    let why = node.run(&["list", "--auth", "@s3cret"]).failed(1);
    assert!(
        why.contains("using the value itself as the token") && why.contains("401") && !why.contains("s3cret"),
        "{why}"
    );
}

#[test]
fn commands_accept_a_channel_in_every_notation() {
    let node = Node::start(&[]);
    let json = node.run(&["create", "echo", "--json"]).done();
    let response: Value = serde_json::from_str(&json).unwrap();
    let (id, token) = (response["data"]["id"].as_str().unwrap(), response["token"].as_str().unwrap());
    let line = format!("{id} {token}\n");
    // PowerShell writes UTF-16 with a byte order mark.
    let utf_16: Vec<u8> = format!("\u{feff}{line}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let files =
        [("line", line.as_bytes()), ("json", json.as_bytes()), ("utf-16", &utf_16), ("token", token.as_bytes())];
    let [of_line, of_json, of_utf_16, of_token] =
        files.map(|(name, content)| format!("@{}", file(name, content).display()));
    for named in [
        &[id, token][..],
        &[&id.to_lowercase(), token],
        &[line.trim()],
        &[&json],
        &[&of_line],
        &[&of_json],
        &[&of_utf_16],
        &[id, &of_token],
        &[&format!("{}/channels/{id}/connect?token={token}", node.url)],
        &[&format!("{}/channels/{id}", node.url), token],
        &[&format!("{}/client#id={id}&token={token}", node.url)],
    ] {
        let arguments = [&["echo"], named, &["--count", "1"]].concat();
        assert!(node.run(&arguments).done().contains("1 received"), "{arguments:?}");
    }
    let laid_out = serde_json::to_string_pretty(&response).unwrap();
    for piped in [&line, &json, &laid_out] {
        assert!(
            node.run_with(piped.as_bytes(), &["echo", "-", "--count", "1"]).done().contains("1 received"),
            "{piped}"
        );
    }
    let listed = node.run(&["list", "--json"]).done();
    node.run_with(listed.as_bytes(), &["delete", "-"]).done();
    assert_eq!(node.run(&["list", "--json"]).done(), "");
}

#[test]
fn a_channel_url_selects_its_node_which_does_not_get_the_configured_token() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    let mut command = wrs(&[]);
    let url = format!("{}/channels/{id}/connect?token={token}", node.url.replace("http://", "ws://"));
    command.args(["echo", &url, "--count", "1"]);
    assert!(Running::start(command).finish().done().contains("1 received"), "without --url");

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let foreign = format!("http://{}/relay/channels/{id}/connect?token=1&echo=no", listener.local_addr().unwrap());
    let received = std::thread::spawn(move || {
        [(); 2].map(|()| {
            let lines = BufReader::new(listener.accept().unwrap().0).lines().map(Result::unwrap);
            lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
        })
    });
    let mut command = wrs(&[("WRS_AUTH_TOKEN", "0pen-api")]);
    command.args(["sub", &foreign]);
    Running::start(command).finish().failed(1);
    let [lookup, head] = crate::process::join(received);
    assert!(
        lookup.starts_with(&format!("GET /relay/channels/{id} HTTP/1.1")) && !lookup.contains("0pen-api"),
        "{lookup}"
    );
    assert!(head.starts_with(&format!("GET /relay/channels/{id}/connect?echo=no HTTP/1.1")), "{head}");
    assert!(!head.contains("0pen-api"), "{head}");
}

#[test]
fn an_invalid_channel_is_refused_without_showing_its_token() {
    let empty = format!("@{}", file("empty", b"").display());
    for (arguments, part) in [
        (&["sub", "@/nowhere"][..], "from /nowhere"),
        (&["sub", &empty], "CHANNEL"),
        (&["sub", "http://h/x?token=s3cret"], "http(s)://HOST/channels/ID"),
        (&["sub", "{\"token\":\"s3cret\"}"], "the JSON has no"),
        (&["sub", "{\"token\":", "\"s3cret\"}"], "shell quoting"),
        (&["pub", "D679-05F5 s3cret hello"], "expected only ID TOKEN"),
        (&["sub", "D679-05F5", "@/nowhere"], "TOKEN"),
        (&["list", "--url", "http://h/channels/1?token=s3cret"], "--url must be"),
    ] {
        let mut command = wrs(&[]);
        command.args(arguments);
        let why = Running::start(command).finish().failed(2);
        assert!(why.contains(part) && !why.contains("s3cret") && why.lines().count() == 1, "{arguments:?}: {why}");
    }
}

/// Reads the first line of a command's standard error.
fn remark(command: &mut Running) -> String {
    let mut warning = String::new();
    BufReader::new(crate::process::Pipe(command.child().stderr.take().unwrap())).read_line(&mut warning).unwrap();
    warning
}

#[test]
fn req_and_reply_warn_and_continue_on_a_pattern_without_requests() {
    let node = Node::start(&[]);
    for pattern in ["echo", "pub-sub", "push-pull"] {
        let [id, token] = node.create(pattern);
        for command in [&["reply", &id, &token][..], &["req", &id, &token, "1", "--timeout", "1h"]] {
            let mut running = node.start_command(command);
            let warning = remark(&mut running);
            assert!(
                warning.contains(&format!("uses the {pattern} pattern, which does not support requests")),
                "{warning}"
            );
            assert!(warning.contains("connect") && warning.contains("req-repl or fan-in-out"), "{warning}");
            if pattern == "pub-sub" {
                assert!(running.child().try_wait().unwrap().is_none());
            }
        }
    }
}
