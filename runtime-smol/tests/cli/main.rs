//! End-to-end tests of the client commands, with real processes, pipes and a real node.

// Tests report failure by panicking.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod channels;
mod closing;
mod connect;
mod history;
mod hooks;
mod jobs;
mod names;
#[allow(dead_code, reason = "these tests use only some of the helpers")]
#[path = "../../../tests/src/real/process.rs"]
#[expect(unreachable_pub, reason = "the file is a public module of wrs-tests")]
mod process;
mod queues;
mod refusals;
mod shell;
mod terminal;
mod warnings;
mod wildcards;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// The timeout for every wait in these tests.
const PATIENCE: Duration = Duration::from_secs(90);
/// The interval at which a condition is polled.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// The commands that talk to a node.
const COMMANDS: [&str; 15] = [
    "create", "list", "delete", "connect", "sub", "history", "hook", "pub", "req", "reply", "echo", "bench", "health",
    "cluster", "reset",
];

/// Polls `look` until it returns a value. Panics after `PATIENCE`.
fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "{what} did not happen");
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Builds a `wrs` command that has only the settings in `env`.
fn wrs(env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_wrs"));
    command.env_clear().envs(env.iter().copied());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// A child process, which is killed on drop.
struct Running(Option<Child>);

impl Running {
    fn start(mut command: Command) -> Running {
        Running(Some(process::spawn(&mut command).unwrap()))
    }

    fn child(&mut self) -> &mut Child {
        self.0.as_mut().unwrap()
    }

    fn stdin(&mut self) -> ChildStdin {
        self.child().stdin.take().unwrap()
    }

    fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        process::lines(self.child().stdout.take().unwrap())
    }

    /// The lines of its standard error.
    fn remarks(&mut self) -> impl Iterator<Item = String> + use<> {
        process::lines(self.child().stderr.take().unwrap())
    }

    #[cfg(unix)]
    fn signal(&mut self, signal: rustix::process::Signal) {
        let id = rustix::process::Pid::from_child(self.child());
        rustix::process::kill_process(id, signal).unwrap();
    }

    /// Waits for the process to exit, and returns its exit code and output.
    fn finish(mut self) -> Finished {
        Finished::from(process::finish(self.child()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[derive(Debug)]
struct Finished {
    code: Option<i32>,
    out: String,
    err: String,
}

impl From<Output> for Finished {
    fn from(output: Output) -> Finished {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Finished { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }
}

impl Finished {
    /// Asserts that the command succeeded, and returns its standard output.
    #[track_caller]
    fn done(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Asserts that the command exited with `code`, and returns its standard error.
    #[track_caller]
    fn failed(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.err.starts_with("wrs: ") || self.err.contains("\nwrs: "), "{self:?}");
        self.err
    }
}

/// A running node and its URL.
struct Node {
    running: Running,
    url: String,
}

impl Node {
    fn start(env: &[(&str, &str)]) -> Node {
        let mut command = wrs(env);
        command.args(["--port-api", "0", "--port-node", "0", "--shards", "2"]).stderr(Stdio::inherit());
        let mut running = Running::start(command);
        let mut log = running.child().stdout.take().unwrap();
        let url =
            process::lines(&mut log).find_map(|line| Some(line.split_once("listening on ")?.1.to_owned())).unwrap();
        // Drain the node's log, so that the pipe does not fill up.
        std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
        Node { running, url }
    }

    fn port(&self) -> &str {
        self.url.rsplit_once(':').unwrap().1
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = wrs(&[]);
        // Put `--url` directly after the command's name, because a `--` among the arguments ends the flags.
        let (name, rest) = arguments.split_first().unwrap();
        command.arg(name).args(["--url", &self.url]).args(rest);
        command
    }

    /// Runs a command to completion with this standard input.
    fn run_with(&self, input: &[u8], arguments: &[&str]) -> Finished {
        let mut command = self.command(arguments);
        command.stdin(Stdio::piped());
        let mut running = Running::start(command);
        let mut stdin = running.stdin();
        let input = input.to_vec();
        // The command may exit before it has read all input.
        let writing = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let finished = running.finish();
        process::join(writing);
        finished
    }

    fn run(&self, arguments: &[&str]) -> Finished {
        Running::start(self.command(arguments)).finish()
    }

    fn start_command(&self, arguments: &[&str]) -> Running {
        Running::start(self.command(arguments))
    }

    /// Creates a channel, and returns its id and token.
    fn create(&self, pattern: &str) -> [String; 2] {
        let line = self.run(&["create", pattern]).done();
        let (id, token) = line.trim_end().split_once(' ').unwrap();
        [id.to_owned(), token.to_owned()]
    }

    fn get(&self, path: &str) -> Value {
        let authority = self.url.strip_prefix("http://").unwrap();
        let mut stream = TcpStream::connect(authority).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {authority}\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn await_clients(&self, channel: &str, count: u64) {
        let path = format!("/channels/{channel}");
        until("the number of clients", || (self.get(&path)["data"]["clients"] == count).then_some(()));
    }
}

#[test]
fn messages_from_arguments_and_input_are_printed_line_by_line() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let sub = node.start_command(&["sub", &id, &token, "--count", "6"]);
    node.await_clients(&id, 1);
    assert_eq!(node.run(&["pub", &id, &token, "one", "two words", "--", "--three"]).done(), "");
    assert_eq!(node.run_with("vier\r\n\nfünf".as_bytes(), &["pub", &id, &token]).done(), "");
    assert_eq!(sub.finish().done(), "one\ntwo words\n--three\nvier\n\nfünf\n");
    node.await_clients(&id, 0);
}

#[test]
fn a_script_that_publishes_right_after_it_subscribes_loses_nothing() {
    let node = Node::start(&[]);
    for _ in 0..5 {
        let [id, token] = node.create("pub-sub");
        let sub = node.start_command(&["sub", &id, &token, "--count", "1"]);
        let published = node.run(&["pub", &id, &token, "hello, world"]);
        assert_eq!((published.code, published.err.as_str()), (Some(0), ""));
        assert_eq!(sub.finish().done(), "hello, world\n");
    }
    let [id, token] = node.create("pub-sub");
    let undelivered = node.run(&["pub", &id, &token, "hello?"]);
    assert!(undelivered.code == Some(0) && undelivered.err.contains("no other client is connected"), "{undelivered:?}");
}

#[test]
fn publish_subscribe_and_port_work_like_their_short_forms() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let start = |arguments: &[&str]| {
        let mut command = wrs(&[]);
        command.args(["--port", node.port()]).args(arguments);
        Running::start(command)
    };
    let subscriber = start(&["subscribe", &id, &token, "--count", "1"]);
    node.await_clients(&id, 1);
    start(&["publish", &id, &token, "hello"]).finish().done();
    assert_eq!(subscriber.finish().done(), "hello\n");
}

#[test]
fn a_message_is_printed_as_soon_as_it_arrives() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let mut sub = node.start_command(&["sub", &id, &token]);
    let mut lines = sub.lines();
    node.await_clients(&id, 1);
    let mut command = node.command(&["pub", &id, &token]);
    command.stdin(Stdio::piped());
    let mut publisher = Running::start(command);
    let mut stdin = publisher.stdin();
    for message in ["a", "b"] {
        writeln!(stdin, "{message}").unwrap();
        assert_eq!(lines.next().as_deref(), Some(message));
    }
    drop(stdin);
    publisher.finish().done();
}

#[test]
fn a_dash_takes_the_channel_from_a_pipe() {
    let node = Node::start(&[]);
    let mut create = node.start_command(&["create", "pub-sub", "--client-limit", "1", "--timeout", "-1"]);
    let mut sub = node.command(&["sub", "-", "--count", "1"]);
    sub.stdin(create.child().stdout.take().unwrap());
    let sub = Running::start(sub);
    create.finish().done();
    let channel = until("a channel", || node.get("/channels")["data"].get(0).cloned());
    assert_eq!((&channel["clientLimit"], &channel["timeout"]), (&Value::from(1), &Value::from(-1)));
    node.await_clients(channel["id"].as_str().unwrap(), 1);
    node.run(&["reset", "--yes"]).done();
    assert!(sub.finish().failed(1).contains("4404: channel deleted"));

    let [id, token] = node.create("push-pull");
    let sub = node.start_command(&["sub", &id, &token, "--count", "2"]);
    node.await_clients(&id, 1);
    node.run_with(format!("{id} {token}\na\nb\n").as_bytes(), &["pub", "-"]).done();
    assert_eq!(sub.finish().done(), "a\nb\n");
    assert!(node.run_with(b"nothing\n", &["sub", "-"]).failed(1).contains("must be a channel id and its token"));
}

#[test]
fn binary_messages_keep_their_type_and_bytes() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let forms = [
        (vec!["--binary", "raw"], "\0\n\u{7f}text\n"),
        (vec!["--binary", "base64"], "AAp/\ntext\n"),
        (vec![], "000a7f\ntext\n"),
        (vec!["--json"], "{\"data\":\"AAp/\",\"type\":\"binary\"}\n{\"data\":\"text\",\"type\":\"text\"}\n"),
    ];
    let subs: Vec<(Running, &str)> = forms
        .iter()
        .map(|(flags, expected)| {
            let arguments = [&["sub", &id, &token, "--count", "2"], &flags[..]].concat();
            (node.start_command(&arguments), *expected)
        })
        .collect();
    node.await_clients(&id, subs.len() as u64);
    node.run_with(b"\0\n\x7f", &["pub", &id, &token, "--whole", "--binary"]).done();
    assert!(node.run_with(b"\xff\n", &["pub", &id, &token]).failed(1).contains("message 1 is not UTF-8"));
    node.run(&["pub", &id, &token, "text"]).done();
    for (sub, expected) in subs {
        assert_eq!(sub.finish().done(), expected);
    }
}

#[test]
fn a_dash_among_the_messages_is_standard_input() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let sub = node.start_command(&["sub", &id, &token, "--count", "7", "--json"]);
    node.await_clients(&id, 1);
    node.run_with("\u{feff}a\r\nb".as_bytes(), &["pub", &id, &token, "first", "-", "last"]).done();
    node.run_with(b"unread", &["pub", &id, &token, "--", "-"]).done();
    node.run_with("\u{feff}{\"a\":\r\n1}".as_bytes(), &["pub", &id, &token, "-", "--whole"]).done();
    node.run(&["pub", &id, &token, "\u{feff}x"]).done();
    let printed = sub.finish().done();
    let texts: Vec<Value> =
        printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["data"].clone()).collect();
    assert_eq!(texts, ["first", "a", "b", "last", "-", "{\"a\":\r\n1}", "x"]);
    assert!(node.run(&["pub", &id, &token, "x", "--whole"]).failed(2).contains("--whole"));
}

#[test]
fn binary_input_loses_no_byte() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let bytes = b"\xEF\xBB\xBF\x89PNG\r\n\x1a\n\n\0\r\nend\r";
    let sub = node.start_command(&["sub", &id, &token, "--count", "5"]);
    node.await_clients(&id, 1);
    node.run_with(bytes, &["pub", &id, &token, "--binary"]).done();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(sub.finish().done().replace('\n', ""), hex);
}

#[cfg(unix)]
#[test]
fn every_command_refuses_an_argument_that_is_not_utf_8() {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    let wrong = OsStr::from_bytes(b"gr\xfcn");
    for name in std::iter::once("serve").chain(COMMANDS) {
        let mut command = wrs(&[]);
        command.arg(name).arg(wrong);
        assert_eq!(Running::start(command).finish().failed(2), "wrs: argument 2 is not UTF-8 text\n", "{name}");
        let mut command = wrs(&[]);
        command.arg(name).env("WRS_AUTH", wrong);
        assert_eq!(Running::start(command).finish().failed(2), "wrs: WRS_AUTH is not UTF-8 text\n", "{name}");
    }
}

#[test]
fn many_messages_pass_through_a_pipe_intact_and_in_order() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let sub = node.start_command(&["sub", &id, &token, "--count", "20000"]);
    node.await_clients(&id, 1);
    let lines: String = (0..20_000).map(|n| format!("message {n}\n")).collect();
    node.run_with(lines.as_bytes(), &["pub", &id, &token]).done();
    assert_eq!(sub.finish().done(), lines);
}

#[test]
fn a_closed_output_pipe_is_not_an_error() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let mut sub = node.start_command(&["sub", &id, &token]);
    node.await_clients(&id, 1);
    let mut lines = sub.lines();
    node.run(&["pub", &id, &token, "one"]).done();
    assert_eq!(lines.next().as_deref(), Some("one"));
    drop(lines);
    // The first write after the pipe is closed may still succeed, so publish until `sub` exits.
    until("the end of sub", || {
        node.run(&["pub", &id, &token, "more"]).done();
        sub.child().try_wait().unwrap()
    });
    let finished = sub.finish();
    assert_eq!((finished.code, finished.err.as_str()), (Some(0), ""));
}

#[cfg(unix)]
#[test]
fn ctrl_c_ends_an_endless_command_normally_and_interrupts_a_finite_one() {
    use rustix::process::Signal;
    let node = Node::start(&[]);
    let [id, token] = node.create("req-repl");
    for command in ["sub", "reply"] {
        let mut running = node.start_command(&[command, &id, &token]);
        node.await_clients(&id, 1);
        running.signal(Signal::INT);
        let finished = running.finish();
        assert_eq!((finished.code, finished.err.as_str()), (Some(0), ""), "{command}");
        node.await_clients(&id, 0);
    }
    // This subscriber never replies, so the request keeps waiting.
    let _silent = node.start_command(&["sub", &id, &token]);
    node.await_clients(&id, 1);
    let mut request = node.start_command(&["req", &id, &token, "1"]);
    node.await_clients(&id, 2);
    request.signal(Signal::INT);
    assert_eq!(request.finish().code, Some(130));

    let mut echo = node.start_command(&["echo", "--count", "0", "--interval", "1"]);
    let mut lines = echo.lines();
    assert!(lines.next().unwrap().starts_with("64 bytes: seq=1 time="));
    echo.signal(Signal::INT);
    let rest: Vec<String> = lines.collect();
    assert!(rest.iter().any(|line| line.contains("0.0 % lost")), "{rest:?}");
    assert!(rest.last().unwrap().starts_with("round trip min "), "{rest:?}");
    assert_eq!(echo.finish().code, Some(0));
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 1, "echo deletes its channel");
}

#[test]
fn reply_sends_the_requests_data_or_fixed_data() {
    let node = Node::start(&[]);
    for pattern in ["req-repl", "fan-in-out"] {
        let [id, token] = node.create(pattern);
        let same = node.start_command(&["reply", &id, &token, "--count", "4"]);
        node.await_clients(&id, 1);
        assert_eq!(node.run(&["req", &id, &token, r#"{"b":1.0,"a":[]}"#]).done(), "{\"b\":1.0,\"a\":[]}\n");
        assert_eq!(node.run_with(b"5\nhello\n", &["req", &id, &token]).done(), "5\n\"hello\"\n");
        let whole = node.run(&["req", &id, &token, r#"{"type":"request","data":7}"#, "--json"]).done();
        let whole: Value = serde_json::from_str(&whole).unwrap();
        assert_eq!((&whole["type"], &whole["data"]), (&Value::from("reply"), &Value::from(7)));
        same.finish().done();
        node.await_clients(&id, 0);

        let fixed = node.start_command(&["reply", &id, &token, "--data", "no", "--count", "1"]);
        node.await_clients(&id, 1);
        assert_eq!(node.run(&["req", &id, &token, "really?"]).done(), "\"no\"\n");
        fixed.finish().done();
    }
}

#[test]
fn several_replies_are_awaited_and_missing_ones_are_reported() {
    let node = Node::start(&[]);
    let [id, token] = node.create("req-repl");
    assert!(node.run(&["req", &id, &token, "1"]).failed(1).contains("no-recipient"));
    let _replies: Vec<Running> =
        ["a", "b"].iter().map(|data| node.start_command(&["reply", &id, &token, "--data", data])).collect();
    node.await_clients(&id, 2);
    let both = node.run(&["req", &id, &token, "1", "--replies", "2"]).done();
    let mut both: Vec<&str> = both.lines().collect();
    both.sort_unstable();
    assert_eq!(both, ["\"a\"", "\"b\""]);
    let late = node.run(&["req", &id, &token, "1", "--replies", "3", "--timeout", "300"]);
    assert!(late.failed(1).contains("reply 3 of 3 did not arrive within 300 ms"));
    assert!(node.run(&["pub", &id, &token, "no JSON"]).failed(1).contains("malformed"));
}

#[test]
fn replies_are_read_from_a_pipe() {
    let node = Node::start(&[]);
    let [id, token] = node.create("req-repl");
    let mut command = node.command(&["reply", &id, &token, "--pipe"]);
    command.stdin(Stdio::piped());
    let mut reply = Running::start(command);
    let (mut replies, mut requests) = (reply.stdin(), reply.lines());
    node.await_clients(&id, 1);
    // The second request arrives while the first one waits for its reply.
    let first = node.start_command(&[
        "req",
        &id,
        &token,
        r#"{"n":
        1}"#,
    ]);
    assert_eq!(requests.next().as_deref(), Some(r#"{"n":1}"#));
    let second = node.start_command(&["req", &id, &token, "two"]);
    node.await_clients(&id, 3);
    writeln!(replies, "{{\"one\":1}}").unwrap();
    assert_eq!(first.finish().done(), "{\"one\":1}\n");
    assert_eq!(requests.next().as_deref(), Some("\"two\""));
    writeln!(replies, "zwei").unwrap();
    assert_eq!(second.finish().done(), "\"zwei\"\n");
    drop(replies);
    node.run(&["req", &id, &token, "three", "--timeout", "100"]).failed(1);
    assert_eq!(requests.next().as_deref(), Some("\"three\""));
    reply.finish().done();
}

#[test]
fn echo_measures_round_trips_on_a_channel_of_its_own_or_on_a_given_one() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    for channel in [vec![], vec![&id[..], &token]] {
        let flags = ["--count", "5", "--interval", "1", "--size", "1000", "--json"];
        let summary = node.run(&[&["echo"], &channel[..], &flags].concat()).done();
        let summary: Value = serde_json::from_str(&summary).unwrap();
        assert_eq!((&summary["sent"], &summary["received"]), (&Value::from(5), &Value::from(5)));
        let (min, max) = (summary["roundTripMs"]["min"].as_f64(), summary["roundTripMs"]["max"].as_f64());
        assert!(min > Some(0.0) && min <= max, "{summary}");
    }
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 1);
    // A req-repl channel does not echo, so the message never comes back.
    let [id, token] = node.create("req-repl");
    let lost = node.run(&["echo", &id, &token, "--count", "1", "--timeout", "50"]).failed(1);
    assert!(lost.contains("1 of 1 messages did not come back"), "{lost}");
}

#[test]
fn bench_counts_every_delivery_and_leaves_nothing_behind() {
    let node = Node::start(&[]);
    for (arguments, receivers) in [
        (&["--publishers", "2", "--subscribers", "3"][..], 4),
        (&["--pattern", "push-pull", "--subscribers", "3", "--rate", "500"], 1),
        (&["--pattern", "echo", "--publishers", "3", "--window", "2", "--size", "2000"], 1),
    ] {
        let run = node.run(&[&["bench", "--seconds", "1", "--json"], arguments].concat());
        assert!(run.err.contains("are connected\n") && run.err.contains("/s   p99 "), "{run:?}");
        let result: Value = serde_json::from_str(&run.done()).unwrap();
        let (sent, delivered) = (result["sent"].as_u64().unwrap(), result["delivered"].as_u64().unwrap());
        assert!(sent > 0 && delivered == sent * receivers, "{result}");
        assert_eq!((&result["lost"], &result["outOfOrder"]), (&Value::from(0), &Value::from(0)));
        assert!(result["latencyMs"]["p50"].as_f64() <= result["latencyMs"]["p99.9"].as_f64(), "{result}");
        assert_ne!(result["deliveredPerSecond"], 0.0);
        if arguments.contains(&"--rate") {
            assert!(result["sentPerSecond"].as_f64() < Some(502.0), "{result}");
        }
    }
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 0);
    let table = node.run(&["bench", "--seconds", "1"]).done();
    assert!(table.starts_with("pub-sub: 1 publishers, 10 subscribers, 64 bytes, window 32"), "{table}");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn operator_commands_work_without_a_shell() {
    let mut node = Node::start(&[]);
    assert!(node.run(&["health"]).done().ends_with(" is ready\n"));
    assert!(node.run(&["health", "--live"]).done().ends_with(" is alive\n"));
    let encrypted = node.url.replace("http://", "https://");
    assert!(node.run(&["health", "--url", &encrypted]).failed(1).contains("does not use TLS"));
    // A command that has the node's configuration needs no URL.
    let mut own = wrs(&[("WRS_API_PORT", node.port())]);
    own.arg("health");
    Running::start(own).finish().done();

    let text = node.run(&["cluster"]).done();
    assert!(text.starts_with("node "), "the nodes come first: {text}");
    let json: Value = serde_json::from_str(&node.run(&["cluster", "--json"]).done()).unwrap();
    assert_eq!(json["data"]["role"], "leader");
    let leader = json["data"]["leader"].as_str().unwrap();
    assert!(text.lines().any(|line| line.split_whitespace().eq(["leader", leader])), "{text}");
    assert!(node.run(&["cluster", "remove", "ff"]).failed(1).contains("404"));
    // A port that is bound but not listening refuses connections.
    let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    closed.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = closed.local_addr().unwrap().as_socket().unwrap().to_string();
    assert!(node.run(&["cluster", "join", &address]).failed(1).contains("502"));
    assert!(node.run(&["cluster", "dance"]).failed(2).contains("join HOST:PORT"));

    node.create("echo");
    assert!(node.run(&["reset"]).failed(2).contains("--yes"));
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 1);
    node.run(&["reset", "--yes"]).done();
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 0);

    node.running.child().kill().unwrap();
    node.running.child().wait().unwrap();
    assert!(node.run(&["health"]).failed(1).contains("cannot reach http://127.0.0.1:"));
}

#[test]
fn delete_takes_what_create_prints() {
    let node = Node::start(&[]);
    let [one, _] = node.create("pub-sub");
    let [two, token] = node.create("echo");
    let piped = node.run(&["create", "echo"]).done();
    let sub = node.start_command(&["sub", &two, &token]);
    node.await_clients(&two, 1);
    assert!(node.run(&["delete", &one]).done().contains("deleted"));
    node.run(&["delete", &two, &token]).done();
    assert!(sub.finish().failed(1).contains("4404"));
    node.run_with(piped.as_bytes(), &["delete", "-"]).done();
    assert_eq!(node.get("/channels")["data"].as_array().unwrap().len(), 0);
    assert!(node.run(&["delete", &one]).failed(1).contains("404"));
    assert!(node.run_with(b"../reset\n", &["delete", "-"]).failed(1).contains("standard input is not a valid channel"));
    assert!(node.run_with(piped.as_bytes(), &["delete", "-", "x"]).failed(2).contains("too many arguments"));
}

#[test]
fn a_scoped_token_can_subscribe_only_until_it_is_revoked() {
    let node = Node::start(&[]);
    let own = node.create("pub-sub");
    let on = |more: &[&str]| node.run(&[&["token", &own[0], &own[1]][..], more].concat());
    let given = on(&["--may", "receive", "--ttl", "1h"]).done();
    let [id, listener] = given.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{given}") };
    assert_eq!(id, own[0]);
    let sub = node.start_command(&["sub", id, listener]);
    node.await_clients(id, 1);
    assert!(node.run(&["pub", id, listener, "no"]).failed(1).contains("receive-only"));
    let sender = on(&["--may", "send"]).done();
    node.run_with(sender.as_bytes(), &["pub", "-", "yes"]).done();
    let listed = on(&[]).done();
    assert!(!listed.contains(listener) && listed.lines().count() == 2, "{listed}");
    let row = listed.lines().find(|row| row.contains("receive")).unwrap();
    assert!(row.ends_with("s left"), "{row}");
    on(&["--revoke", row.split_whitespace().next().unwrap()]).done();
    let ended = sub.finish();
    assert_eq!(ended.out, "yes\n");
    assert!(ended.failed(1).contains("revoked"));
    on(&["--revoke", "x y"]).failed(2);
    on(&["--revoke", ""]).failed(2);
    on(&["--ttl", "1h"]).failed(2);
    on(&["--may", "read"]).failed(1);
}

#[test]
fn an_invalid_argument_is_named_without_its_value_and_exits_with_2() {
    for (arguments, part) in [
        (&["health", "--url", "s3cret"][..], "--url must be"),
        (&["health", "--url", "http://user:s3cret@host"], "--url must be"),
        (&["health", "--auht", "s3cret"], "unknown flag"),
        (&["health", "--auth", "s3cret\nx"], "API token"),
        (&["health", "s3cret"], "too many arguments"),
        (&["sub", "D679-05F5"], "TOKEN is missing"),
        (&["sub", "s3cret!", "s3cret"], "CHANNEL"),
        (&["sub", "D679-05F5", "s3cret\nx"], "TOKEN"),
        (&["sub", "D679-05F5", "s3cret", "--binary", "s3cret"], "--binary"),
        (&["reply", "D679-05F5", "s3cret", "--pipe", "--data", "s3cret"], "--pipe"),
        (&["delete", "../s3cret"], "CHANNEL"),
        (&["create"], "missing argument"),
        (&["health", "--url", "https://localhost", "--ca", "/nowhere"], "--ca /nowhere"),
    ] {
        let mut command = wrs(&[]);
        command.args(arguments);
        let why = Running::start(command).finish().failed(2);
        assert!(why.contains(part) && !why.contains("s3cret") && why.lines().count() == 1, "{arguments:?}: {why}");
    }
    // A value that is not a secret is quoted, so that the user can find the mistake.
    let mut command = wrs(&[]);
    command.args(["create", "echo", "--timeout", "soon"]);
    let why = Running::start(command).finish().failed(2);
    assert!(why.contains("invalid value \"soon\" for --timeout"), "{why}");
}

#[test]
fn help_of_a_command_needs_no_node() {
    for name in COMMANDS {
        for arguments in [[name, "--help"], ["help", name]] {
            // Help works even with an invalid configuration.
            let mut command = wrs(&[("WRS_API_PORT", "rubbish")]);
            command.args(arguments);
            let text = Running::start(command).finish().done();
            assert!(text.starts_with(&format!("usage: wrs {name} ")), "{arguments:?}: {text}");
        }
    }
    let mut command = wrs(&[]);
    command.args(["help", "sud"]);
    assert!(Running::start(command).finish().failed(2).contains(r#"Unknown command "sud". Did you mean "sub"?"#));
}

#[test]
fn a_feature_without_a_command_is_answered_with_its_route() {
    for (arguments, route) in [
        (&["ban", "ada"][..], "POST /revocations"),
        (&["help", "ban"], "POST /revocations"),
        (&["unban", "ada"], "DELETE /revocations?user="),
        (&["--port", "1", "revoke", "ada"], "POST /revocations"),
        (&["kick"], "DELETE /connections/"),
    ] {
        let mut command = wrs(&[]);
        command.args(arguments);
        let why = Running::start(command).finish().failed(2);
        assert!(why.contains(route) && !why.contains("Did you mean"), "{why}");
    }
}

#[test]
fn no_refusal_shows_a_token() {
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "0pen-api")]);
    assert!(node.run(&["create", "echo"]).failed(1).contains("401"));
    let wrong = node.run(&["create", "echo", "--auth", "s3cret"]).failed(1);
    assert!(wrong.contains("401") && !wrong.contains("s3cret"), "{wrong}");
    let line = node.run(&["create", "echo", "--auth", "0pen-api"]).done();
    let (id, token) = line.trim_end().split_once(' ').unwrap();
    let mut command = node.command(&["echo", id, token, "--count", "1"]);
    command.env("WRS_AUTH_TOKEN", "0pen-api");
    Running::start(command).finish().done();
    for (id, token) in [(id, "s3cret"), ("0000-0000", token)] {
        let why = node.run(&["sub", id, token, "--auth", "0pen-api"]).failed(1);
        assert!(why.contains("40") && ![token, "0pen-api"].iter().any(|secret| why.contains(secret)), "{why}");
    }
}

#[test]
fn an_error_that_a_missing_configuration_file_causes_names_the_flag() {
    let node = Node::start(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "0pen-api")]);
    for arguments in [&["list"][..], &["sub", "room:1"], &["pub", "room:1", "hello"], &["backup", "-"]] {
        let why = node.run(arguments).failed(1);
        assert!(why.contains("401") && why.contains("--config") && !why.contains("Bearer"), "{arguments:?}: {why}");
    }
    assert!(!node.run(&["list", "--auth", "wrong"]).failed(1).contains("--config"));
    // Nothing can listen on port 0.
    for (arguments, code) in [(&["jwt", "ada"][..], 2), (&["--port", "0", "list"], 1)] {
        let mut command = wrs(&[]);
        command.args(arguments);
        let why = Running::start(command).finish().failed(code);
        assert!(why.contains("--config"), "{arguments:?}: {why}");
    }
}

#[test]
fn the_reason_for_a_close_is_reported() {
    let node = Node::start(&[("WRS_MAX_MESSAGE_SIZE", "1KiB")]);
    let [id, token] = node.create("pub-sub");
    let long = "x".repeat(1025);
    assert!(node.run(&["pub", &id, &token, "fits", &long]).failed(1).contains("1009: message too large"));
    let [id, token] = node.create("pub-sub");
    let sub = node.start_command(&["sub", &id, &token]);
    node.await_clients(&id, 1);
    // The channel may expire before the response, so only the subscriber's result counts.
    node.run(&["update", &id, &token, "--timeout", "300ms"]);
    assert!(sub.finish().failed(1).contains("4408: channel timed out"));
}

#[cfg(unix)]
#[test]
fn a_shutdown_is_distinguished_from_a_crash() {
    use rustix::process::Signal;
    for (signal, part) in [(Signal::TERM, "1001: the node is shutting down"), (Signal::KILL, "connection lost")] {
        let mut node = Node::start(&[]);
        let [id, token] = node.create("pub-sub");
        let sub = node.start_command(&["sub", &id, &token]);
        let mut command = node.command(&["pub", &id, &token]);
        // Keep standard input open, so that only the closed connection can end the command.
        command.stdin(Stdio::piped());
        let mut publisher = Running::start(command);
        let _stdin = publisher.stdin();
        node.await_clients(&id, 2);
        node.running.signal(signal);
        for running in [sub, publisher] {
            let why = running.finish().failed(1);
            assert!(why.contains(part), "{why}");
        }
    }
}

#[test]
fn no_command_takes_an_empty_200_for_a_success() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Node { running: Running(None), url: format!("http://{}", listener.local_addr().unwrap()) };
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            std::thread::spawn(move || {
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
                // Closing with unread input would reset the connection.
                std::io::copy(&mut stream, &mut std::io::sink())
            });
        }
    });
    for arguments in [
        &["pub", "room:1", "--", ""][..],
        &["req", "room:1", "1"],
        &["close", "room:1"],
        &["connect", "room:1"],
        &["sub", "room:1"],
        &["sub", "room:1", "--since", "all"],
        &["work", "jobs:1", "--", "true"],
        &["tasks", "pause", "jobs:1"],
        &["backup", "-"],
        &["health", "--live"],
    ] {
        let why = proxy.run(arguments).failed(1);
        assert!(why.contains(&format!("the response 200 for {}/", proxy.url)), "{arguments:?}: {why}");
    }
}

#[test]
fn an_echo_channel_confirms_a_message_with_itself() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    node.run(&["pub", &id, &token, "--http", "", "a", "b"]).done();
    node.run_with(b"\xff\n", &["pub", &id, &token, "--http", "--binary"]).done();
}

#[test]
fn a_server_that_is_not_a_node_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let responses = [(&b""[..], "cannot reach"), (b"SSH-2.0-x\r\n\r\n", "invalid HTTP response")];
    std::thread::spawn(move || {
        for (response, _) in responses {
            let (mut stream, _) = listener.accept().unwrap();
            let mut head = [0; 1024];
            assert!(stream.read(&mut head).unwrap() > 0);
            stream.write_all(response).unwrap();
        }
    });
    for (_, part) in responses {
        let mut command = wrs(&[]);
        command.args(["health", "--url", &url]);
        let why = Running::start(command).finish().failed(1);
        assert!(why.contains(part), "{why}");
    }
}

/// A self-signed certificate for `localhost` and its key, in files.
fn self_signed(authority: bool) -> [PathBuf; 2] {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    if authority {
        // `openssl req -x509` marks its certificates as CAs.
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    }
    let cert = params.self_signed(&key).unwrap();
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
    let names = [("cert", cert.pem()), ("key", key.serialize_pem())];
    names.map(|(what, pem)| {
        let path = folder.join(format!("cli-{}-{authority}-{what}.pem", std::process::id()));
        std::fs::write(&path, pem).unwrap();
        path
    })
}

#[test]
fn a_certificate_is_verified_unless_that_is_disabled() {
    let certificates = [self_signed(false), self_signed(true)];
    for [cert, key] in &certificates {
        let (cert, key) = (cert.to_str().unwrap(), key.to_str().unwrap());
        let tls = [("WRS_SSL", "true"), ("WRS_SSL_CERT_PATH", cert), ("WRS_SSL_KEY_PATH", key)];
        let mut node = Node::start(&tls);
        assert!(node.url.starts_with("https://127.0.0.1:"));
        node.url = format!("https://localhost:{}", node.port());
        assert!(node.run(&["health"]).failed(1).contains("certificate"));
        // The built-in roots do not replace a file that the user has chosen.
        let mut without_roots = node.command(&["health"]);
        without_roots.env("SSL_CERT_FILE", key);
        let errors = Running::start(without_roots).finish().failed(1);
        assert!(errors.contains("warning: SSL_CERT_FILE=") && errors.contains("no trusted certificates"), "{errors}");
        node.run(&["health", "--ca", cert]).done();
        node.run(&["health", "--insecure"]).done();
        let summary = node.run(&["echo", "--ca", cert, "--count", "3", "--interval", "1", "--size", "100000"]).done();
        assert!(summary.contains("3 sent, 3 received"), "{summary}");
        // A command that has the node's configuration trusts its certificate, regardless of the names in it.
        let mut own = wrs(&tls);
        own.args(["--port-api", node.port(), "health"]);
        assert!(Running::start(own).finish().done().starts_with("https://127.0.0.1:"));
    }
    // The node presents a certificate other than the trusted one.
    let [[trusted, _], [cert, key]] = &certificates;
    let node = Node::start(&[
        ("WRS_SSL", "true"),
        ("WRS_SSL_CERT_PATH", cert.to_str().unwrap()),
        ("WRS_SSL_KEY_PATH", key.to_str().unwrap()),
    ]);
    assert!(node.run(&["health", "--ca", trusted.to_str().unwrap()]).failed(1).contains("certificate"));
}

/// Runs the test for SIGHUP again, in a process that ignores that signal as under `nohup`.
#[cfg(unix)]
#[test]
fn children_do_not_inherit_ignored_signals() {
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' HUP INT QUIT; exec \"$0\" a_hangup_lets_running_commands_finish"]);
    let out = Finished::from(process::output(shell.arg(std::env::current_exe().unwrap())).unwrap()).done();
    assert!(out.contains("1 passed"), "{out}");
}
