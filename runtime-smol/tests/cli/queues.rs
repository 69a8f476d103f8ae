//! `wrs work`, `wrs tasks`, `wrs dead`, and `wrs pub` on a work queue.

#![cfg(unix)]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::{Node, PATIENCE, Running, until, wrs};

/// A node with a data directory and one queue.
struct Jobs {
    node: Node,
    folder: PathBuf,
    id: String,
    token: String,
}

impl Jobs {
    fn start(name: &str, queue: &str) -> Jobs {
        let folder = std::env::temp_dir().join(format!("wrs-cli-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let node = Node::start(&[("WRS_DATA_DIR", folder.join("data").to_str().unwrap())]);
        until("readiness", || (node.run(&["health"]).code == Some(0)).then_some(()));
        let line = node.run(&["create", "work-queue", "--queue", queue]).done();
        let (id, token) = line.trim_end().split_once(' ').unwrap();
        Jobs { id: id.to_owned(), token: token.to_owned(), node, folder }
    }

    /// Runs a command whose words are followed by the channel and then by `rest`.
    fn run(&self, arguments: &[&str], rest: &[&str]) -> super::Finished {
        self.node.run(&[arguments, &[&self.id, &self.token], rest].concat())
    }

    /// Starts a worker that runs a shell script in the folder. It leads a process group, as in a terminal.
    fn work(&self, flags: &[&str], script: &str) -> Running {
        let mut command =
            self.node.command(&[&["work", &self.id, &self.token], flags, &["--", "sh", "-c", script]].concat());
        command.current_dir(&self.folder).env("PATH", std::env::var_os("PATH").unwrap()).process_group(0);
        Running::start(command)
    }

    /// `ready`, `delayed`, `leased` and `dead`.
    fn counts(&self) -> [Option<u64>; 4] {
        let channel = self.node.get(&format!("/channels/{}", self.id));
        ["ready", "delayed", "leased", "dead"].map(|state| channel["data"][state].as_u64())
    }

    /// Sends a request to a path below the channel.
    fn post(&self, rest: &str, body: &str) -> Value {
        self.post_with_headers(rest, "", body)
    }

    fn post_with_headers(&self, rest: &str, headers: &str, body: &str) -> Value {
        let mut stream = TcpStream::connect(self.node.url.strip_prefix("http://").unwrap()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let headers = format!("{headers}Authorization: Bearer {}\r\nContent-Length: {}", self.token, body.len());
        write!(stream, "POST /channels/{}{rest} HTTP/1.0\r\n{headers}\r\n\r\n{body}", self.id).unwrap();
        serde_json::from_str(std::io::read_to_string(stream).unwrap().split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn touch(&self, file: &str) {
        std::fs::write(self.folder.join(file), "").unwrap();
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.node.running = Running(None);
        // Scripts wait only while the folder exists.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// The next line on a worker's standard error.
fn next_remark(worker: &mut Running) -> String {
    let mut remark = String::new();
    let mut remarks =
        std::io::BufReader::with_capacity(1, crate::process::Pipe(worker.child().stderr.as_mut().unwrap()));
    std::io::BufRead::read_line(&mut remarks, &mut remark).unwrap();
    remark
}

/// Prints the task, and waits for the file `go`.
const WAITS: &str = r#"echo "started $(cat)"; while [ -d "$PWD" ] && [ ! -e go ]; do sleep 0.02; done; echo finished"#;

#[test]
fn a_command_gets_each_task_and_its_exit_code_decides() {
    let jobs = Jobs::start("exit", "attempts=2,backoff=0");
    assert_eq!(jobs.run(&["pub"], &["good", "bad\ttask", "worse"]).err, "");
    jobs.run(&["pub"], &["--delay", "1h", "later"]).done();
    jobs.node.run_with(b"\xff\n\0", &["pub", &jobs.id, &jobs.token, "--binary", "--whole"]).done();
    assert_eq!(jobs.counts(), [4, 1, 0, 0].map(Some));
    let script = r#"cat >"$TASK_ID"; echo "${TASK_ID#*-} $TASK_ATTEMPT"; ! grep -qe bad -e worse "$TASK_ID""#;
    let worked = jobs.work(&["--count", "6"], script).finish();
    assert_eq!(worked.err.matches("failed with exit status: 1").count(), 4, "{worked:?}");
    assert_eq!(worked.done(), "1 1\n2 1\n3 1\n5 1\n2 2\n3 2\n");
    assert_eq!(jobs.counts(), [0, 1, 0, 2].map(Some));

    let listed = jobs.run(&["dead", "list"], &[]).done();
    let (cursor, rest) = listed.split_once('\t').unwrap();
    assert!(rest.starts_with("nack\t2\tbad\ttask\n") && rest.ends_with("\tworse\n"), "{listed}");
    assert_eq!(std::fs::read(jobs.folder.join(cursor.replace("-2", "-5"))).unwrap(), b"\xff\n\0");
    assert_eq!(jobs.run(&["dead", "retry"], &[cursor]).done(), "1\n");
    jobs.run(&["dead", "discard"], &[cursor]).failed(1);
    let letter: Value = serde_json::from_str(&jobs.run(&["dead", "list"], &["--json"]).done()).unwrap();
    assert_eq!(letter["data"], "worse");
    assert_eq!(jobs.run(&["dead", "discard"], &["all"]).done(), "1\n");
    assert_eq!(jobs.counts(), [1, 1, 0, 0].map(Some));
}

#[test]
fn tasks_show_their_groups_and_errors_and_are_cancelled() {
    let jobs = Jobs::start("tasks", "attempts=1,groupLimit=1");
    jobs.run(&["pub"], &["--group", "a+b|c", "one", "two", "three", "four"]).done();
    let worked = jobs.work(&["--count", "1", "--send-stderr"], r#"echo "no $TASK_GROUP" >&2; exit 3"#).finish();
    assert!(worked.err.starts_with("no a+b|c\n"), "{worked:?}");
    let listed = jobs.run(&["tasks", "list"], &["--state", "dead"]).done();
    let (cursor, rest) = listed.split_once('\t').unwrap();
    assert_eq!(rest, "dead\t1\ta+b|c\texit status: 3\\nno a+b|c\tone\n");
    let shown: Value = serde_json::from_str(&jobs.run(&["tasks", "show"], &[cursor]).done()).unwrap();
    assert_eq!(shown["error"], "exit status: 3\nno a+b|c");
    assert!(jobs.run(&["tasks", "list"], &["--state", "blocked", "--limit", "1"]).done().ends_with("\t-\tthree\n"));
    assert_eq!(jobs.run(&["tasks", "cancel"], &[cursor]).done(), "1\n");
    jobs.run(&["tasks", "show"], &[cursor]).failed(1);
    assert!(jobs.run(&["tasks", "cancel"], &["all"]).failed(2).contains("--state"));
    assert_eq!(jobs.run(&["tasks", "cancel"], &["all", "--state", "blocked"]).done(), "2\n");
    assert_eq!(jobs.counts(), [1, 0, 0, 0].map(Some));
}

#[test]
fn a_group_is_selected_and_other_groups_stay() {
    let jobs = Jobs::start("groups", "attempts=1");
    for group in ["a+b", "c"] {
        jobs.run(&["pub"], &["--group", group, "one", "two", "three", "four"]).done();
    }
    jobs.work(&["--count", "2"], "exit 1").finish().done();
    assert_eq!(
        jobs.run(&["tasks", "list"], &["--group", "a+b"]).done().matches("\tready\t0\ta+b\t-\ttwo\n").count(),
        1
    );
    assert_eq!(jobs.run(&["dead", "list"], &["--group", "c"]).done().lines().count(), 1);
    assert!(
        jobs.run(&["tasks", "cancel"], &["all", "--state", "blocked", "--group", ""]).failed(2).contains("--group")
    );
    assert!(jobs.run(&["dead", "discard"], &["0a1B2c3D-1", "--group", "c"]).failed(2).contains("--group"));
    assert_eq!(jobs.run(&["tasks", "cancel"], &["all", "--state", "blocked", "--group", "a+b"]).done(), "2\n");
    assert_eq!(jobs.run(&["dead", "discard"], &["all", "--group", "a+b"]).done(), "1\n");
    assert_eq!(jobs.run(&["dead", "retry"], &["all", "--group", "c"]).done(), "1\n");
    assert_eq!(jobs.run(&["tasks", "list"], &["--state", "blocked"]).done().matches("\tc\t").count(), 3);
}

#[test]
fn the_command_of_a_cancelled_task_is_stopped() {
    let jobs = Jobs::start("cancel", "lease=3s");
    jobs.run(&["pub"], &["a"]).done();
    let mut worker = jobs.work(&["--count", "1"], WAITS);
    let mut lines = worker.lines();
    assert_eq!(lines.next().unwrap(), "started a");
    assert_eq!(jobs.run(&["tasks", "cancel"], &["all", "--state", "leased"]).done(), "1\n");
    assert!(next_remark(&mut worker).contains("was cancelled"));
    worker.finish().done();
    assert_eq!((lines.next(), jobs.counts()), (None, [Some(0); 4]));
}

#[test]
fn a_delay_without_a_unit_is_refused() {
    let jobs = Jobs::start("delay", "attempts=1");
    assert!(jobs.run(&["pub"], &["--delay", "600", "a"]).failed(2).contains(r#""600s" or "600ms""#));
    for clear in ["3600000ms", "1h", "0"] {
        let published = jobs.run(&["pub"], &["--delay", clear, "b"]);
        assert_eq!((published.code, published.err.as_str()), (Some(0), ""), "{clear}");
    }
    assert_eq!(jobs.run(&["tasks", "list"], &["--state", "delayed"]).done().lines().count(), 2);
}

/// The setting applies to this whole process, where it affects only the speed of other tests.
#[cfg(target_os = "linux")]
#[test]
fn a_command_inherits_the_operators_choice_of_huge_pages() {
    let jobs = Jobs::start("huge-pages", "attempts=1");
    let is_shown = |line: &&str| line.starts_with("THP_enabled");
    for is_banned in [true, false] {
        rustix::thread::disable_transparent_huge_pages(is_banned).unwrap();
        jobs.run(&["pub"], &["task"]).done();
        jobs.work(&["--count", "1"], "cat /proc/self/status > status").finish().done();
        let [own, inherited] = [PathBuf::from("/proc/self/status"), jobs.folder.join("status")]
            .map(|path| std::fs::read_to_string(path).unwrap().lines().find(is_shown).unwrap().to_owned());
        assert_eq!(inherited, own);
    }
}

#[test]
fn mistakes_are_explained() {
    let jobs = Jobs::start("mistakes", "attempts=-1");
    jobs.run(&["pub"], &["task"]).done();
    assert!(jobs.run(&["work"], &["cat"]).failed(2).contains("after --"));
    assert!(jobs.run(&["work"], &["--", "/no/such/program"]).failed(1).contains("cannot run /no/such/program"));
    assert!(jobs.run(&["sub"], &[]).failed(1).contains("is a work queue"));
    assert!(!jobs.run(&["dead", "retry"], &[]).failed(2).contains(&jobs.token));
    assert!(jobs.node.run(&["work", &jobs.id, "0123456789ABCDEF", "--", "cat"]).failed(1).contains("401"));
    assert!(jobs.node.run(&["create", "work-queue", "--queue", "leese=1m"]).failed(2).contains("lease"));
    assert_eq!(jobs.counts(), [1, 0, 0, 0].map(Some));
    let [id, token] = jobs.node.create("pub-sub");
    assert!(jobs.node.run(&["work", &id, &token, "--", "cat"]).failed(1).contains("not a work queue"));
    assert!(jobs.node.run(&["pub", &id, &token, "--delay", "1s", "x"]).failed(1).contains("requires a work queue"));
}

#[test]
fn the_first_signal_lets_running_commands_finish() {
    let jobs = Jobs::start("finish", "lease=1m");
    jobs.run(&["pub"], &["a", "a", "b"]).done();
    let mut worker = jobs.work(&["-c", "2"], WAITS);
    let mut lines = worker.lines();
    assert_eq!(lines.by_ref().take(2).collect::<Vec<_>>(), ["started a"; 2]);
    kill_process_group(Pid::from_child(worker.child()), Signal::INT).unwrap();
    assert!(next_remark(&mut worker).contains("stopping"));
    jobs.touch("go");
    worker.finish().done();
    assert_eq!(lines.collect::<Vec<_>>(), ["finished"; 2]);
    assert_eq!(jobs.counts(), [1, 0, 0, 0].map(Some));
}

#[test]
fn the_second_signal_terminates_the_command_and_returns_its_task() {
    let jobs = Jobs::start("abort", "lease=1h");
    jobs.run(&["pub"], &["a"]).done();
    let mut worker = jobs.work(&[], WAITS);
    let mut lines = worker.lines();
    assert_eq!(lines.next().unwrap(), "started a");
    worker.signal(Signal::TERM);
    assert!(next_remark(&mut worker).contains("stopping"));
    // A signal within half a second of the first counts as the same one.
    std::thread::sleep(std::time::Duration::from_secs(1));
    worker.signal(Signal::INT);
    assert_eq!(worker.finish().code, Some(130));
    assert_eq!(lines.next(), None);
    until("the task's return", || (jobs.counts() == [1, 0, 0, 0].map(Some)).then_some(()));
}

#[test]
fn a_time_limit_is_reported_with_standard_error_and_keeps_the_lease_while_the_command_ends() {
    let jobs = Jobs::start("limit", "attempts=1,lease=2s");
    jobs.run(&["pub"], &["a"]).done();
    assert!(jobs.run(&["work"], &["--time-limit", "0", "--", "cat"]).failed(2).contains("--time-limit"));
    let script = format!("trap '' TERM; echo why >&2; {WAITS}");
    jobs.work(&["--count", "1", "--send-stderr", "--time-limit", "1500ms"], &script).finish().done();
    let letter: Value = serde_json::from_str(&jobs.run(&["dead", "list"], &["--json"]).done()).unwrap();
    assert_eq!(letter["error"], "The handler exceeded its time limit of 1.5 seconds\nwhy");
}

#[test]
fn blank_lines_add_no_tasks() {
    let jobs = Jobs::start("blank", "lease=1m");
    for flags in [&[][..], &["--http"], &["--group", "a"], &["--key", "k"], &["-"]] {
        jobs.node
            .run_with("\u{feff}\r\none\n \t\n\n".as_bytes(), &[&["pub", &jobs.id, &jobs.token], flags].concat())
            .done();
    }
    let post = |body| jobs.post_with_headers("/messages", "Content-Type: application/x-ndjson\r\n", body);
    assert!(post(" \r\none\n\n")["data"].is_object() && post(" \n")["status"] == 400);
    assert_eq!(jobs.work(&["--count", "6"], "cat; echo").finish().done(), "one\n".repeat(6));
    assert_eq!(jobs.counts(), [0; 4].map(Some));
}

#[test]
fn input_in_utf_16_is_converted_or_refused() {
    let jobs = Jobs::start("utf16", "lease=1m");
    let publish = |text: &str, encode: fn(u16) -> [u8; 2]| {
        let input: Vec<u8> = text.encode_utf16().flat_map(encode).collect();
        jobs.node.run_with(&input, &["pub", &jobs.id, &jobs.token])
    };
    for encode in [u16::to_le_bytes, u16::to_be_bytes] {
        publish("\u{feff}one\r\n\u{10a}😀\r\n", encode).done();
        assert!(publish("one\r\ntwo\r\n", encode).failed(1).contains("UTF-16"));
    }
    assert_eq!(jobs.counts(), [4, 0, 0, 0].map(Some));
    assert_eq!(jobs.work(&["--count", "4"], "cat; echo").finish().done(), "one\n\u{10a}😀\n".repeat(2));
}

#[test]
fn a_task_that_is_leased_as_the_worker_stops_is_released() {
    let jobs = Jobs::start("stop", "attempts=1");
    jobs.run(&["pub"], &["a", "b"]).done();
    // A proxy that holds back the response with the first task.
    let proxy = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let (url, node) = (format!("http://{}", proxy.local_addr().unwrap()), jobs.node.url.replace("http://", ""));
    let ((on_held, held), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    std::thread::spawn(move || {
        for mut client in proxy.incoming().map(Result::unwrap) {
            let mut server = TcpStream::connect(&node).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let mut response = String::new();
            server.read_to_string(&mut response).unwrap();
            if response.contains("\"attempt\"") && on_held.send(()).is_ok() {
                let _ = released.recv();
            }
            let _ = client.write_all(response.as_bytes());
        }
    });
    let mut worker = jobs.work(&["--url", &url], "cat");
    held.recv_timeout(PATIENCE).unwrap();
    worker.signal(Signal::TERM);
    assert!(next_remark(&mut worker).contains("stopping"));
    drop(release);
    assert_eq!(worker.finish().done(), "");
    assert_eq!(jobs.counts(), [2, 0, 0, 0].map(Some));
}

#[test]
fn a_hangup_lets_running_commands_finish_and_nohup_ignores_it() {
    let jobs = Jobs::start("hangup", "lease=1m");
    jobs.run(&["pub"], &["a", "b", "c"]).done();
    let mut worker = jobs.work(&[], WAITS);
    let mut lines = worker.lines();
    assert_eq!(lines.next().unwrap(), "started a");
    worker.signal(Signal::HUP);
    assert!(next_remark(&mut worker).contains("stopping"));
    // The shell and the kernel each send one.
    worker.signal(Signal::HUP);
    jobs.touch("go");
    worker.finish().done();
    assert_eq!((lines.next().as_deref(), jobs.counts()), (Some("finished"), [2, 0, 0, 0].map(Some)));

    let mut nohup = Command::new("nohup");
    nohup.args([env!("CARGO_BIN_EXE_wrs"), "work", "--url", &jobs.node.url, &jobs.id, &jobs.token, "--count", "2"]);
    nohup.args(["--", "sh", "-c", "kill -HUP $PPID; cat"]).stdin(Stdio::null()).stdout(Stdio::piped());
    assert_eq!(Running::start(nohup).finish().done(), "bc");
}

#[test]
fn a_task_is_released_only_after_the_children_of_its_command_have_ended() {
    let jobs = Jobs::start("children", "attempts=-1,backoff=0");
    jobs.run(&["pub"], &["a"]).done();
    // The child ignores SIGTERM, and holds the worker's standard output open for as long as it runs.
    let child = format!("(trap '' TERM; touch ready; {WAITS}) & until [ -e ready ]; do sleep 0.02; done");
    for (ending, signals, code) in [("exit 1", &[][..], 0), ("wait", &[Signal::QUIT], 130)] {
        let mut worker = jobs.work(&["--count", "1"], &format!("rm -f ready; {child}; {ending}"));
        let mut lines = worker.lines();
        assert_eq!(lines.next().unwrap(), "started ");
        for signal in signals {
            worker.signal(*signal);
        }
        until("the worker's exit", || worker.child().try_wait().unwrap());
        jobs.touch("go");
        assert_eq!((lines.next(), worker.finish().code), (None, Some(code)), "{ending}");
        std::fs::remove_file(jobs.folder.join("go")).unwrap();
        until("the task's return", || (jobs.counts() == [1, 0, 0, 0].map(Some)).then_some(()));
    }
}

#[test]
fn a_renewed_token_file_is_read_again_and_a_refused_ack_does_not_end_the_worker() {
    let jobs = Jobs::start("renew", "lease=1h");
    jobs.run(&["pub"], &["a", "b", "c"]).done();
    let file = jobs.folder.join("token");
    let renew = || {
        let created: Value =
            serde_json::from_str(&jobs.run(&["token"], &["--may", "receive", "--json"]).done()).unwrap();
        std::fs::write(&file, created["token"].as_str().unwrap()).unwrap();
        created["data"]["id"].as_str().unwrap().to_owned()
    };
    let first = renew();
    let script = format!("{WAITS}; rm go");
    let mut command = jobs.node.command(&["work", &jobs.id, "@token", "--", "sh", "-c", &script]);
    command.current_dir(&jobs.folder).env("PATH", std::env::var_os("PATH").unwrap());
    let mut worker = Running::start(command);
    let mut lines = worker.lines();
    assert_eq!(lines.next().unwrap(), "started a");
    let second = renew();
    jobs.run(&["token"], &["--revoke", &first]).done();
    jobs.touch("go");
    assert_eq!(lines.nth(1).unwrap(), "started b");
    assert_eq!(jobs.counts(), [1, 0, 1, 0].map(Some));
    // Without a new token, the ack is refused. Only the refusal of the next lease ends the worker.
    jobs.run(&["token"], &["--revoke", &second]).done();
    jobs.touch("go");
    let remarks = worker.finish().failed(1);
    assert!(remarks.contains("(attempt 1) was refused") && remarks.matches("401").count() >= 2, "{remarks}");
}

#[test]
fn a_lease_is_extended_and_a_worker_outlasts_a_crash_of_its_node() {
    let mut jobs = Jobs::start("crash", "lease=1h");
    jobs.run(&["pub"], &["a", "b"]).done();
    let mut worker = jobs.work(&["--count", "2", "--lease", "30s"], WAITS);
    let mut lines = worker.lines();
    assert_eq!(lines.next().unwrap(), "started a");
    let port = jobs.node.port().to_owned();
    jobs.node.running = Running(None);
    // Only an extension is sent while the command runs.
    let mut remarks = std::io::BufReader::new(crate::process::Pipe(worker.child().stderr.take().unwrap()));
    let mut remark = String::new();
    while !remark.contains("(retrying)") {
        assert!(std::io::BufRead::read_line(&mut remarks, &mut remark).unwrap() > 0, "{remark}");
    }
    jobs.touch("go");
    assert_eq!(lines.next().unwrap(), "finished");
    let mut restarted = wrs(&[("WRS_DATA_DIR", jobs.folder.join("data").to_str().unwrap())]);
    restarted.args(["--port-api", &port, "--port-node", "0", "--shards", "2"]).stdout(Stdio::null());
    jobs.node.running = Running::start(restarted);
    worker.finish().done();
    assert_eq!(lines.collect::<Vec<_>>(), ["started b", "finished"]);
    assert_eq!(jobs.counts(), [0; 4].map(Some));
}

#[test]
fn leased_and_finished_tasks_show_their_workers_as_text() {
    let jobs = Jobs::start("records", "keep=1h");
    jobs.run(&["pub"], &["one", "t\two"]).done();
    let newest = |state| {
        let line = jobs.run(&["tasks", "list"], &["--state", state, "--limit", "1"]).done();
        Vec::from_iter(line.trim_end().split('\t').map(str::to_owned))
    };
    let mut worker = jobs.work(&["--count", "1"], "true");
    let row = until("a task has finished", || Some(newest("finished")).filter(|row| row.len() == 10));
    assert!(row[6].strip_suffix(&format!(":{}", worker.child().id())).is_some_and(|host| !host.is_empty()), "{row:?}");
    assert_eq!(jobs.run(&["tasks", "show"], &[&row[0]]).code, Some(1));
    assert!(jobs.run(&["tasks", "show"], &[&row[0], "--finished"]).done().contains(r#""state":"succeeded""#));

    let leased = jobs.post("/leases?worker=%1B%5B2J%09%0A", "");
    let row = newest("leased");
    assert!(row[5..7] == [r"t\two", r"\u{1b}[2J\t\n"] && row[7].ends_with('s'), "{row:?}");
    jobs.post(
        &format!("/leases/{}/ack", leased["data"][0]["lease"].as_str().unwrap()),
        "{\"result\":[\"\u{9b}\",\n18446744073709551617]}",
    );
    assert_eq!(newest("finished")[9], r#"["\u{9b}",18446744073709551617]"#);
    for (action, is_paused) in [("pause", true), ("resume", false)] {
        jobs.run(&["tasks", action], &[]).done();
        assert_eq!(jobs.node.run(&["list"]).done().ends_with("  paused\n"), is_paused);
    }
}

#[test]
fn a_command_gets_the_trace_context_of_its_task() {
    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    let jobs = Jobs::start("trace", "attempts=1");
    jobs.post_with_headers("/messages", &format!("traceparent: {PARENT}\r\ntracestate: a=1\r\n"), "traced");
    jobs.post("/messages", "plain");
    jobs.work(&["--count", "2"], r#"echo "${TRACEPARENT-none} ${TRACESTATE-none}" >>seen"#).finish().done();
    assert_eq!(std::fs::read_to_string(jobs.folder.join("seen")).unwrap(), format!("{PARENT} a=1\nnone none\n"));
}
