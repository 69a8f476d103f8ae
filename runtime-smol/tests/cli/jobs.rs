//! `wrs pub` on `push-pull`: its connections, round trips and pace, and where it stops.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use crate::{Node, Running, until};

/// What a [`Proxy`] has seen, and what it does with `/connect`.
#[derive(Default)]
struct State {
    /// The request line and the client's side of each connection.
    connections: Vec<(String, TcpStream)>,
    /// The number of connections to `/connect` that have delivered a receipt, and that have ended.
    confirmed: usize,
    ended: usize,
    /// The bytes that clients have sent after their request heads.
    sent: usize,
    /// Whether the node has refused a job because it has no worker.
    has_refusal: bool,
    /// Whether that refusal becomes one of a node that is unavailable.
    feigns_outage: bool,
    /// How many further requests for `/connect` get 404.
    blocks: usize,
    /// Whether everything after a connection's first receipt is held back.
    holds: bool,
}

/// A TCP proxy between `wrs pub` and its node.
struct Proxy {
    front: Node,
    state: Arc<Mutex<State>>,
}

impl Proxy {
    fn before(node: &Node, state: State) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let front = Node { running: Running(None), url: format!("http://{}", listener.local_addr().unwrap()) };
        let (state, authority) = (Arc::new(Mutex::new(state)), node.url.strip_prefix("http://").unwrap().to_owned());
        let shared = state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map(Result::unwrap) {
                let (state, node) = (shared.clone(), TcpStream::connect(&authority).unwrap());
                std::thread::spawn(move || forward(client, node, state));
            }
        });
        Proxy { front, state }
    }

    /// The number of connections whose request starts with this text.
    fn count(&self, start: &str) -> usize {
        self.state.lock().unwrap().connections.iter().filter(|(request, _)| request.starts_with(start)).count()
    }

    /// Ends all connections in the direction of the client, which still sees what was sent before.
    fn cut(&self) {
        for (_, client) in &self.state.lock().unwrap().connections {
            let _ = client.shutdown(Shutdown::Write);
        }
    }

    fn start_pub(&self, arguments: &[&str]) -> Running {
        let mut command = self.front.command(&[&["pub"], arguments].concat());
        command.stdin(Stdio::piped());
        Running::start(command)
    }
}

fn forward(mut client: TcpStream, mut node: TcpStream, state: Arc<Mutex<State>>) {
    let (mut head, mut buffer) = (Vec::new(), [0; 4096]);
    while !head.ends_with(b"\r\n\r\n") && client.read(&mut buffer[..1]).unwrap_or(0) > 0 {
        head.push(buffer[0]);
    }
    let request = String::from_utf8_lossy(&head).lines().next().unwrap_or_default().to_owned();
    state.lock().unwrap().connections.push((request.clone(), client.try_clone().unwrap()));
    if request.starts_with("GET /connect") && state.lock().unwrap().blocks > 0 {
        state.lock().unwrap().blocks -= 1;
        return client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").unwrap();
    }
    node.write_all(&head).unwrap();
    let (mut from_client, mut to_node) = (client.try_clone().unwrap(), node.try_clone().unwrap());
    let shared = state.clone();
    std::thread::spawn(move || {
        while let Ok(count @ 1..) = from_client.read(&mut buffer) {
            let _ = to_node.write_all(&buffer[..count]);
            shared.lock().unwrap().sent += count;
        }
        let _ = to_node.shutdown(Shutdown::Both);
    });
    let mut has_receipt = false;
    while let Ok(count @ 1..) = node.read(&mut buffer) {
        let code = br#""no-recipient""#;
        if let Some(start) = buffer[..count].windows(code.len()).position(|bytes| bytes == code) {
            let mut state = state.lock().unwrap();
            state.has_refusal = true;
            if state.feigns_outage {
                buffer[start..][..code.len()].copy_from_slice(br#""unavailable" "#);
            }
        }
        until("the release", || (!has_receipt || !state.lock().unwrap().holds).then_some(()));
        let _ = client.write_all(&buffer[..count]);
        if !has_receipt && String::from_utf8_lossy(&buffer[..count]).contains(r#""event":"ok""#) {
            has_receipt = true;
            state.lock().unwrap().confirmed += 1;
        }
    }
    state.lock().unwrap().ended += usize::from(has_receipt);
    let _ = client.shutdown(Shutdown::Both);
}

/// Creates a channel with a worker that exits after `count` jobs.
fn with_worker(node: &Node, count: usize) -> ([String; 2], Running) {
    let [id, token] = node.create("push-pull");
    let worker = node.start_command(&["sub", &id, &token, "--count", &count.to_string(), "--binary", "raw"]);
    node.await_clients(&id, 1);
    ([id, token], worker)
}

#[test]
fn jobs_share_a_connection_and_a_round_trip() {
    let node = Node::start(&[]);
    let proxy = Proxy::before(&node, State { holds: true, ..State::default() });
    let ([id, token], worker) = with_worker(&node, 500);
    let jobs: String = (0..500).map(|number| format!("{number:03}\n")).collect();
    let mut producer = proxy.start_pub(&[&id, &token, "--binary"]);
    producer.stdin().write_all(jobs.as_bytes()).unwrap();
    assert_eq!(worker.finish().done(), jobs, "only the first job waits for its receipt");
    assert!(producer.child().try_wait().unwrap().is_none(), "it exits only with all receipts");
    proxy.state.lock().unwrap().holds = false;
    producer.finish().done();
    assert_eq!((proxy.count("GET /connect"), proxy.count("POST")), (1, 0));
}

#[test]
fn max_message_rate_paces_the_jobs() {
    let node = Node::start(&[("WRS_MAX_MESSAGE_RATE", "10")]);
    let ([id, token], worker) = with_worker(&node, 25);
    node.run_with("job\n".repeat(25).as_bytes(), &["pub", &id, &token]).done();
    assert_eq!(worker.finish().done(), "job\n".repeat(25));
    let mut stream = TcpStream::connect(node.url.strip_prefix("http://").unwrap()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let metrics = std::io::read_to_string(stream).unwrap();
    let pauses = metrics.lines().find_map(|line| line.strip_prefix(r#"wrs_pauses_total{reason="message_rate"} "#));
    assert!(pauses.unwrap().parse::<u64>().unwrap() > 0);
}

#[test]
fn jobs_after_a_refused_one_are_published_only_after_its_retry() {
    for (feigns_outage, code, published) in [(false, 1, "end\n"), (true, 0, "b\nc\nend\n")] {
        let node = Node::start(&[]);
        let proxy = Proxy::before(&node, State { holds: true, feigns_outage, ..State::default() });
        let ([id, token], worker) = with_worker(&node, 1);
        let mut producer = proxy.start_pub(&[&id, &token]);
        let mut stdin = producer.stdin();
        stdin.write_all(b"a\n").unwrap();
        worker.finish().done();
        node.await_clients(&id, 0);
        stdin.write_all(b"b\n").unwrap();
        until("the refusal", || proxy.state.lock().unwrap().has_refusal.then_some(()));

        // A new worker could take the next job, which the producer sends before it learns of the refusal.
        let worker = node.start_command(&["sub", &id, &token, "--count", &published.lines().count().to_string()]);
        node.await_clients(&id, 1);
        let sent = proxy.state.lock().unwrap().sent;
        stdin.write_all(b"c\n").unwrap();
        drop(stdin);
        until("the next job", || (proxy.state.lock().unwrap().sent > sent).then_some(()));
        proxy.state.lock().unwrap().holds = false;
        assert_eq!(producer.finish().code, Some(code));
        node.run(&["pub", &id, &token, "end"]).done();
        assert_eq!(worker.finish().done(), published);
    }
}

#[test]
fn no_job_follows_one_that_is_too_large() {
    let node = Node::start(&[("WRS_MAX_MESSAGE_SIZE", "1KiB")]);
    // The node refuses the first size, and closes the connection for the second.
    for (size, code) in [(1025, "413"), (100_000, "1009")] {
        let ([id, token], worker) = with_worker(&node, 51);
        let jobs = format!("{0}{1}\n{0}", "job\n".repeat(50), "x".repeat(size));
        let why = node.run_with(jobs.as_bytes(), &["pub", &id, &token]).failed(1);
        assert!(why.contains(code), "{why}");
        node.run(&["pub", &id, &token, "end"]).done();
        assert_eq!(worker.finish().done(), "job\n".repeat(50) + "end\n");
    }
}

#[test]
fn the_jobs_before_an_invalid_line_are_published() {
    let node = Node::start(&[]);
    let ([id, token], worker) = with_worker(&node, 4);
    assert!(node.run_with(b"a\n\nb\n\xff\nc\n", &["pub", &id, &token]).failed(1).contains("message 4 is not UTF-8"));
    node.run(&["pub", &id, &token, "end"]).done();
    assert_eq!(worker.finish().done(), "a\n\nb\nend\n");
}

#[test]
fn jobs_use_http_if_connect_is_blocked_or_their_frame_would_be_too_large() {
    let node = Node::start(&[("WRS_MAX_MESSAGE_SIZE", "8KiB")]);
    for (blocks, job) in [(1, "b".to_owned()), (0, "\u{1}".repeat(8 << 10))] {
        let proxy = Proxy::before(&node, State { blocks, ..State::default() });
        let ([id, token], worker) = with_worker(&node, 3);
        proxy.front.run(&["pub", &id, &token, "a", &job, "c"]).done();
        assert_eq!(worker.finish().done(), format!("a\n{job}\nc\n"));
        assert!(proxy.count("POST") > 0);
    }
}

#[test]
fn a_lost_connection_ends_the_command_only_if_a_receipt_is_missing() {
    let node = Node::start(&[]);
    let proxy = Proxy::before(&node, State::default());
    let ([id, token], mut worker) = with_worker(&node, 3);
    let (mut jobs, mut producer) = (worker.lines(), proxy.start_pub(&[&id, &token]));
    let mut stdin = producer.stdin();
    stdin.write_all(b"a\n").unwrap();
    until("the first receipt", || (proxy.state.lock().unwrap().confirmed == 1).then_some(()));
    proxy.cut();
    until("the close", || (proxy.state.lock().unwrap().ended == 1).then_some(()));
    proxy.state.lock().unwrap().holds = true;
    proxy.state.lock().unwrap().blocks = 2;
    stdin.write_all(b"b\nc\n").unwrap();
    assert_eq!([(); 3].map(|()| jobs.next().unwrap()), ["a", "b", "c"]);
    proxy.cut();
    let why = producer.finish().failed(1);
    assert!(why.contains("may not have been published: 1"), "{why}");
    assert_eq!((proxy.count("GET /connect"), proxy.count("POST")), (4, 0), "a failed reconnect is retried");
}

#[cfg(unix)]
#[test]
#[ignore = "long: scripts/test-long"]
fn a_stopping_node_leaves_no_job_uncertain() {
    // At this rate the node still has unread jobs when it stops.
    let mut node = Node::start(&[("WRS_MAX_MESSAGE_RATE", "2"), ("WRS_DRAIN_TIMEOUT", "1s")]);
    let ([id, token], mut worker) = with_worker(&node, 1_000);
    let mut command = node.command(&["pub", &id, &token]);
    command.stdin(Stdio::piped());
    let mut producer = Running::start(command);
    producer.stdin().write_all("job\n".repeat(1_000).as_bytes()).unwrap();
    let mut jobs = worker.lines();
    assert_eq!([(); 3].map(|()| jobs.next().unwrap()), ["job"; 3]);
    node.running.signal(rustix::process::Signal::TERM);
    // There is no other node, so it fails only when it sends the remaining jobs again.
    let why = producer.finish().failed(1);
    assert!(why.contains("cannot reach") && !why.contains("may not have been published"), "{why}");
}

#[test]
fn a_quota_paces_the_jobs_and_a_first_use_reports_an_ignored_delay() {
    let rules = r#""allow":[{"channels":"jobs:*","may":["send"]}]"#;
    let namespaces =
        format!(r#"{{"jobs":{{"pattern":"push-pull","maxMessageRate":20,{rules}}},"room":{{"pattern":"pub-sub"}}}}"#);
    let api_token = "0123456789abcdef0123456789abcdef";
    let settings = [
        ("WRS_NAMESPACES", &*namespaces),
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", api_token),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_JWT_SECRET", "a secret of at least thirty-two bytes"),
    ];
    let node = Node::start(&settings);
    let jwt = Running::start({
        let mut command = crate::wrs(&settings);
        command.args(["jwt", "ada"]);
        command
    })
    .finish()
    .done();
    let worker = node.start_command(&["sub", "jobs:a", "--auth", api_token, "--count", "61"]);
    until("the worker", || (node.run(&["pub", "jobs:a", "--auth", api_token, "0"]).code == Some(0)).then_some(()));
    let jobs: String = (1..=60).map(|number| format!("{number}\n")).collect();
    node.run_with(jobs.as_bytes(), &["pub", "jobs:a", jwt.trim()]).done();
    assert_eq!(worker.finish().done(), format!("0\n{jobs}"));

    let why = node.run(&["pub", "room:new", "--auth", api_token, "--delay", "10m", "a"]).failed(1);
    assert!(why.contains("only to work queues"), "{why}");
}
