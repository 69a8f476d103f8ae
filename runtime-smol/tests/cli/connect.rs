//! Tests of `wrs connect`, which works like websocat, on a real channel.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::{Node, PATIENCE, Running};

#[test]
fn lines_are_published_and_messages_are_printed_until_the_input_ends() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    assert_eq!(
        node.run_with("one\r\nzwei\n\ndrei".as_bytes(), &["connect", &id, &token]).done(),
        "one\nzwei\n\ndrei\n"
    );
    let lines: String = (0..20_000).map(|n| format!("message {n}\n")).collect();
    for _ in 0..5 {
        let printed = node.run_with(lines.as_bytes(), &["connect", &id, &token, "--wait", "0"]).done();
        assert!(printed == lines, "{} of {} bytes", printed.len(), lines.len());
    }
    let piped = format!("{id} {token}\nhello\n");
    assert_eq!(
        node.run_with(piped.as_bytes(), &["connect", "-", "--json"]).done(),
        "{\"data\":\"hello\",\"type\":\"text\"}\n"
    );
    node.await_clients(&id, 0);
}

#[test]
fn a_reader_that_pauses_misses_nothing() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    // Send more data than the pipes and buffers in between can hold.
    let lines: String = (0..400).map(|n| format!("{n} {}\n", "x".repeat(1000))).collect();
    let mut command = node.command(&["connect", &id, &token, "--wait", "50ms"]);
    command.stdin(Stdio::piped());
    let mut running = Running::start(command);
    running.stdin().write_all(lines.as_bytes()).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    assert!(running.finish().done() == lines, "every message is printed");
}

#[test]
fn a_slow_reply_is_awaited() {
    let node = Node::start(&[]);
    let [id, token] = node.create("req-repl");
    let _reply = node.start_command(&["reply", &id, &token, "--data", "42"]);
    node.await_clients(&id, 1);
    let request = b"{\"type\":\"request\"}\n";
    assert!(node.run_with(request, &["connect", &id, &token]).done().contains("\"data\":42"));

    let [id, token] = node.create("pub-sub");
    let start = Instant::now();
    let counting = node.start_command(&["connect", &id, &token, "--count", "2"]);
    let staying = node.start_command(&["connect", &id, &token, "-n"]);
    node.await_clients(&id, 2);
    std::thread::sleep(Duration::from_millis(700));
    node.run(&["pub", &id, &token, "late", "later"]).done();
    assert_eq!(counting.finish().done(), "late\nlater\n");
    node.await_clients(&id, 1);
    node.run(&["delete", &id]).done();
    let stayed = staying.finish();
    assert_eq!(stayed.out, "late\nlater\n");
    assert!(stayed.failed(1).contains("4404") && start.elapsed() < PATIENCE);
}

#[test]
fn two_clients_exchange_messages() {
    let node = Node::start(&[]);
    let [id, token] = node.create("pub-sub");
    let person = || {
        let mut command = node.command(&["connect", &id, &token, "--no-echo"]);
        command.stdin(Stdio::piped());
        let mut running = Running::start(command);
        let (stdin, lines) = (running.stdin(), running.lines());
        (running, stdin, lines)
    };
    let (anna, mut anna_says, mut anna_reads) = person();
    let (bert, mut bert_says, mut bert_reads) = person();
    node.await_clients(&id, 2);
    for number in 0..3 {
        writeln!(anna_says, "question {number}").unwrap();
        assert_eq!(bert_reads.next(), Some(format!("question {number}")));
        writeln!(bert_says, "answer {number}").unwrap();
        assert_eq!(anna_reads.next(), Some(format!("answer {number}")));
    }
    drop((anna_says, bert_says));
    assert_eq!((anna_reads.next(), bert_reads.next()), (None, None));
    anna.finish().done();
    bert.finish().done();
}

#[test]
fn connect_reports_its_errors() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    assert!(node.run_with(b"\xff\n", &["connect", &id, &token]).failed(1).contains("message 1 is not UTF-8"));
    assert!(node.run(&["connect", &id, &token, "-n", "--wait", "1s"]).failed(2).contains("--no-close"));
    assert!(node.run(&["connect", &id, &token, "hello"]).failed(2).contains("too many arguments"));
}

#[cfg(unix)]
#[test]
fn ctrl_c_closes_a_connection_normally() {
    let node = Node::start(&[]);
    let [id, token] = node.create("echo");
    let mut running = node.start_command(&["connect", &id, &token, "--no-close"]);
    node.await_clients(&id, 1);
    running.signal(rustix::process::Signal::INT);
    let finished = running.finish();
    assert_eq!((finished.code, finished.err.as_str()), (Some(0), ""));
    node.await_clients(&id, 0);
}
