//! Conformance tests for a runtime's event loop.
//!
//! They use real sockets and files, but replace each shard with a mock that reports its inputs to the test and performs
//! the test's actions. A runtime invokes [`conformance_tests!`](crate::conformance_tests) once, so every runtime runs
//! every scenario.
// A scenario fails by panicking with what it has observed.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::VecDeque;
use std::fs;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use wrs_core::action::{Actions, Effect, FileName, Over, Store};
use wrs_core::boot::Boot;
use wrs_core::config::{Config, NodeAddress, Secret, TlsPaths};
use wrs_core::host::{Machine, Ticket, Usage};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::time::Time;

use crate::net::certificates::Certificates;
use crate::process::failure::Failure;
use crate::process::log::Log;
use crate::server::start::Node;
use crate::shard::envelope::Envelope;
use crate::shard::mesh::Mesh;

/// The timeout for anything that should happen immediately. It is long because tests share the machine.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How often a mock checks for actions.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The shards per node. The tests use shard 0, and the other one is its sibling.
const SHARDS: u16 = 2;
/// More than the socket buffers of a connection hold.
const LARGE_BYTES: usize = 16 << 20;

/// Runs a node with mock shards until they have stopped.
pub type Serve = fn(Node, MockShards) -> Result<(), Failure>;

/// Defines one test per scenario.
///
/// `serve` runs a node (see [`Serve`](crate::conformance::Serve)). `available` returns a `Result` whose error
/// implements `Display` and explains why the runtime cannot run on this machine. Such an error fails the tests. An
/// attribute before `serve`, such as `#[ignore]`, applies to each test.
#[macro_export]
macro_rules! conformance_tests {
    (#[$mark:meta] $serve:path, $available:path) => {
        $crate::conformance_tests! { #[$mark] $serve, $available,
            nodes_exchange_data_over_a_link
            paused_connection_loses_no_data
            half_close_differs_from_close
            nodes_with_the_same_certificate_connect_over_tls
            node_with_a_different_certificate_is_rejected
            plaintext_link_is_rejected_if_links_use_tls
            reloaded_certificate_applies_only_to_new_links
            api_port_is_dialed_over_http_and_https
            failed_dial_reports_the_reason
            host_names_are_resolved
            cluster_port_binds_to_loopback_without_a_secret
            links_are_accepted_after_the_client_port_closes
            records_are_acknowledged_in_order_and_survive_a_restart
            failed_write_is_reported_once_and_retried
            node_reports_its_resource_usage
            failure_is_returned_after_all_shards_stop
        }
    };
    (#[$mark:meta] $serve:path, $available:path, $($name:ident)*) => {
        $(#[test]
        #[$mark]
        fn $name() {
            if let ::core::result::Result::Err(error) = $available() {
                panic!("the server cannot run on this machine: {error}");
            }
            $crate::conformance::$name($serve);
        })*
    };
    ($serve:path, $($rest:tt)*) => {
        $crate::conformance_tests! { #[cfg(test)] $serve, $($rest)* }
    };
}

/// An input that a mock shard has received.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the same as in `Input`")]
pub enum Observed {
    Made { node_port: u16, port: u16, stored: Option<Vec<(FileName, Bytes)>> },
    Opened { conn: ConnId },
    Linked { conn: ConnId, from: SocketAddr, dial: Option<DialId> },
    DialFailed { dial: DialId, why: String },
    Resolved { host: String, addresses: Result<Vec<IpAddr>, String> },
    Received { conn: ConnId, bytes: Vec<u8> },
    Flushed { conn: ConnId, unsent: usize },
    Ended { conn: ConnId },
    Closed { conn: ConnId },
    Broken { conn: ConnId },
    Persisted { record: u64 },
    PersistFailed { why: String },
    StorePaused { why: String },
    Storing,
    Drained,
    Measured { ticket: Ticket, usage: Usage },
}

/// A state machine that replaces a shard in the tests.
#[derive(Debug)]
pub struct MockShard {
    observed: Sender<Observed>,
    actions: Receiver<Effect>,
    next: Time,
}

impl Machine for MockShard {
    fn handle(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        let observed = match input {
            Input::Opened { conn, .. } | Input::OpenedLast { conn, .. } => Observed::Opened { conn },
            Input::Linked { conn, from, dial } => Observed::Linked { conn, from, dial },
            Input::DialFailed { dial, why } => Observed::DialFailed { dial, why },
            Input::Resolved { host, addresses } => Observed::Resolved { host, addresses },
            Input::Received { conn, bytes } => Observed::Received { conn, bytes: bytes.to_vec() },
            Input::Flushed { conn, unsent } => Observed::Flushed { conn, unsent },
            Input::Ended { conn } => Observed::Ended { conn },
            Input::Closed { conn } => Observed::Closed { conn },
            Input::Broken { conn, .. } => Observed::Broken { conn },
            Input::Persisted { record } => Observed::Persisted { record },
            Input::PersistFailed { why } => Observed::PersistFailed { why },
            Input::StorePaused { why, .. } => Observed::StorePaused { why },
            Input::Storing => Observed::Storing,
            Input::Drain => Observed::Drained,
            Input::Measured { ticket, usage } => Observed::Measured { ticket, usage },
            Input::Timeout => {
                self.next = now + POLL_INTERVAL;
                for action in self.actions.try_iter() {
                    out.emit(action);
                }
                return;
            }
            _ => return,
        };
        // The test may have ended.
        let _ = self.observed.send(observed);
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.next)
    }
}

/// Creates the mock shards of a node.
#[derive(Clone)]
pub struct MockShards(Arc<Shared>);

struct Shared {
    shards: Mutex<Vec<Option<MockShard>>>,
    mesh: Mutex<Option<Mesh>>,
}

impl MockShards {
    /// Gives the test the node's mesh, so that it can send to the shards as a signal handler does.
    pub fn attach(&self, mesh: &Mesh) {
        *self.0.mesh.lock().unwrap() = Some(mesh.clone());
    }

    /// Returns the mock for shard `here`.
    pub fn make(&self, here: ShardId, boot: Boot) -> MockShard {
        let mock = self.0.shards.lock().unwrap()[usize::from(here.0)].take().unwrap();
        if here.0 > 0 {
            assert!(boot.stored.is_none(), "only shard 0 gets the stored files");
        }
        let (node_port, port) = (boot.node_port, boot.public_port);
        // The test observes only shard 0.
        let _ = mock.observed.send(Observed::Made { node_port, port, stored: boot.stored });
        mock
    }
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates an empty directory.
    pub fn new() -> Self {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("wrs-trial-{}-{number}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Scratch(path)
    }

    /// Returns its path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes a new self-signed certificate and its key into the directory.
    pub fn certificate(&self) -> TlsPaths {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let paths = TlsPaths { cert: self.0.join("cert.pem"), key: self.0.join("key.pem") };
        fs::write(&paths.cert, made.cert.pem()).unwrap();
        fs::write(&paths.key, made.signing_key.serialize_pem()).unwrap();
        paths
    }
}

impl Default for Scratch {
    fn default() -> Self {
        Scratch::new()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the files only remain in the system's temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A running node, and the channels to its mock shards.
struct TestNode {
    actions: Vec<Sender<Effect>>,
    observed: Receiver<Observed>,
    /// Inputs that no expectation has matched yet.
    unmatched: VecDeque<Observed>,
    mocks: MockShards,
    thread: Option<JoinHandle<Result<(), Failure>>>,
    port: u16,
    node_port: u16,
    stored: Option<Vec<(FileName, Bytes)>>,
}

impl TestNode {
    fn open(serve: Serve, config: Config) -> TestNode {
        let (observer, observed) = channel();
        let mut actions = Vec::new();
        let mut shards = Vec::new();
        for shard in 0..SHARDS {
            let (action, receiver) = channel();
            actions.push(action);
            // The other shards only have to exist, so their inputs are discarded.
            let observer = if shard == 0 { observer.clone() } else { channel().0 };
            shards.push(Some(MockShard { observed: observer, actions: receiver, next: Time::ZERO }));
        }
        let shared = Shared { shards: Mutex::new(shards), mesh: Mutex::default() };
        let mocks = MockShards(Arc::new(shared));
        let node = prepare(config);
        let node_mocks = mocks.clone();
        let thread = Some(thread::spawn(move || serve(node, node_mocks)));
        let unmatched = VecDeque::new();
        let mut test_node =
            TestNode { actions, observed, unmatched, mocks, thread, port: 0, node_port: 0, stored: None };
        let (port, node_port, stored) = test_node.expect("the start", |observed| match observed {
            Observed::Made { node_port, port, stored } => Some((*port, *node_port, stored.clone())),
            _ => None,
        });
        test_node.port = port;
        test_node.node_port = node_port;
        test_node.stored = stored;
        test_node
    }

    fn perform(&self, action: Effect) {
        self.actions[0].send(action).unwrap();
    }

    /// Waits for the first input that `select` matches, and returns its result. Other inputs are kept for later calls.
    #[track_caller]
    fn expect<T>(&mut self, what: &str, select: impl Fn(&Observed) -> Option<T>) -> T {
        let start = Instant::now();
        let mut index = 0;
        loop {
            while let Some(observed) = self.unmatched.get(index) {
                if let Some(found) = select(observed) {
                    self.unmatched.remove(index);
                    return found;
                }
                index += 1;
            }
            match self.observed.recv_timeout(TIMEOUT.saturating_sub(start.elapsed())) {
                Ok(observed) => self.unmatched.push_back(observed),
                Err(_) => panic!("timed out waiting for {what}: {:?}", self.unmatched),
            }
        }
    }

    /// Waits for an input that equals `expected`.
    #[track_caller]
    fn expect_exactly(&mut self, expected: Observed) {
        self.expect(&format!("{expected:?}"), |observed| (*observed == expected).then_some(()));
    }

    /// Waits for at least `count` bytes on a connection.
    #[track_caller]
    fn read_bytes(&mut self, conn: ConnId, count: usize) -> Vec<u8> {
        let mut read = Vec::new();
        while read.len() < count {
            read.extend(self.expect("bytes", |observed| match observed {
                Observed::Received { conn: on, bytes } if *on == conn => Some(bytes.clone()),
                _ => None,
            }));
        }
        read
    }

    /// Makes the node reload its certificate files.
    fn reload(&self, config: &Config) {
        let certificates = Certificates::read(config).unwrap();
        let mesh = self.mocks.0.mesh.lock().unwrap();
        mesh.as_ref().unwrap().broadcast(|| Envelope::Certificates(certificates.clone()));
    }

    fn send(&self, conn: ConnId, bytes: impl Into<Bytes>) {
        self.perform(Effect::Send { conn, bytes: bytes.into() });
    }

    #[track_caller]
    fn dialed(&mut self, id: u64, port: u16, over: Over) -> ConnId {
        let address = NodeAddress { host: "localhost".to_owned(), port: Some(port) };
        self.perform(Effect::Dial { dial: DialId(id), address, over });
        self.expect("a connection", |observed| match observed {
            Observed::Linked { conn, dial: Some(DialId(dial)), from } if *dial == id => {
                assert_eq!(from.port(), port);
                Some(*conn)
            }
            Observed::DialFailed { why, .. } => panic!("{why}"),
            _ => None,
        })
    }

    #[track_caller]
    fn linked(&mut self) -> ConnId {
        self.expect("a link", |observed| match observed {
            Observed::Linked { conn, dial: None, from } => {
                assert!(from.ip().is_loopback());
                Some(*conn)
            }
            _ => None,
        })
    }

    #[track_caller]
    fn expect_closed(&mut self, conn: ConnId) {
        self.expect("the end of a connection", |observed| match observed {
            Observed::Closed { conn: gone } | Observed::Broken { conn: gone } | Observed::Ended { conn: gone } => {
                (*gone == conn).then_some(())
            }
            _ => None,
        });
    }

    /// Stops all shards and returns the node's result.
    fn close(mut self) -> Result<(), Failure> {
        for actions in &self.actions {
            actions.send(Effect::Stop).unwrap();
        }
        join(self.thread.take().unwrap()).unwrap()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            for actions in &self.actions {
                drop(actions.send(Effect::Stop));
            }
            let ended = join(thread);
            assert!(thread::panicking() || matches!(ended, Some(Ok(()))), "{ended:?}");
        }
    }
}

/// Returns a thread's result, or `None` if it has panicked or has not ended in time.
fn join<T>(thread: JoinHandle<T>) -> Option<T> {
    let start = Instant::now();
    while !thread.is_finished() && start.elapsed() < TIMEOUT {
        thread::sleep(POLL_INTERVAL);
    }
    thread.is_finished().then(|| thread.join().ok())?
}

fn prepare(config: Config) -> Node {
    let log = Log::new(Arc::new(config.clone())).unwrap();
    Node::prepare(config, &[], log).unwrap()
}

fn config() -> Config {
    Config { api_port: 0, node_port: 0, shards: SHARDS, ..Config::default() }
}

fn start_pair(serve: Serve, config: &Config) -> (TestNode, TestNode) {
    (TestNode::open(serve, config.clone()), TestNode::open(serve, config.clone()))
}

/// Opens a link between two nodes, and returns the connection at each end.
#[track_caller]
fn link(from: &mut TestNode, to: &mut TestNode) -> (ConnId, ConnId) {
    let dialed = from.dialed(1, to.node_port, Over::Link);
    (dialed, to.linked())
}

/// Returns bytes that vary with their position.
fn pattern(count: usize) -> Vec<u8> {
    (0..count).map(|at| (at % 251) as u8).collect()
}

#[track_caller]
fn exchange_data(serve: Serve, config: &Config) {
    let (mut one, mut two) = start_pair(serve, config);
    let (conn_one, conn_two) = link(&mut one, &mut two);
    one.send(conn_one, "from one");
    assert_eq!(two.read_bytes(conn_two, 8), b"from one");
    two.send(conn_two, "from two");
    assert_eq!(one.read_bytes(conn_one, 8), b"from two");
    two.expect_exactly(Observed::Flushed { conn: conn_two, unsent: 0 });
    let large = pattern(LARGE_BYTES);
    one.send(conn_one, large.clone());
    assert!(two.read_bytes(conn_two, LARGE_BYTES) == large);
    // Open a second link while the first is open.
    let again = one.dialed(2, two.node_port, Over::Link);
    let accepted_again = two.linked();
    one.send(again, "and again");
    assert_eq!(two.read_bytes(accepted_again, 9), b"and again");
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn nodes_exchange_data_over_a_link(serve: Serve) {
    exchange_data(serve, &config());
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn nodes_with_the_same_certificate_connect_over_tls(serve: Serve) {
    let scratch = Scratch::new();
    exchange_data(serve, &Config { node_tls: Some(scratch.certificate()), ..config() });
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn paused_connection_loses_no_data(serve: Serve) {
    let (mut one, mut two) = start_pair(serve, &config());
    let (conn_one, conn_two) = link(&mut one, &mut two);
    two.perform(Effect::Pause { conn: conn_two });
    // Actions are performed in order, so receiving this proves that the pause is in effect.
    two.send(conn_two, "paused");
    one.read_bytes(conn_one, 6);
    let large = pattern(LARGE_BYTES);
    one.send(conn_one, large.clone());
    let unsent = one.expect("a write", |observed| match observed {
        Observed::Flushed { conn, unsent } if *conn == conn_one && *unsent > 0 => Some(*unsent),
        _ => None,
    });
    assert!(unsent < LARGE_BYTES, "the socket buffers hold some of the bytes");
    two.perform(Effect::Resume { conn: conn_two });
    assert!(two.read_bytes(conn_two, LARGE_BYTES) == large);
    one.expect_exactly(Observed::Flushed { conn: conn_one, unsent: 0 });
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn half_close_differs_from_close(serve: Serve) {
    let (mut one, mut two) = start_pair(serve, &config());
    let (conn_one, conn_two) = link(&mut one, &mut two);
    one.send(conn_one, "the last");
    one.perform(Effect::Finish { conn: conn_one });
    assert_eq!(two.read_bytes(conn_two, 8), b"the last");
    two.expect_exactly(Observed::Ended { conn: conn_two });
    two.send(conn_two, "still heard");
    assert_eq!(one.read_bytes(conn_one, 11), b"still heard");
    two.perform(Effect::Close { conn: conn_two });
    one.expect_closed(conn_one);
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn node_with_a_different_certificate_is_rejected(serve: Serve) {
    let (scratch, other) = (Scratch::new(), Scratch::new());
    let mut one = TestNode::open(serve, Config { node_tls: Some(scratch.certificate()), ..config() });
    let mut two = TestNode::open(serve, Config { node_tls: Some(other.certificate()), ..config() });
    let (conn_one, conn_two) = link(&mut one, &mut two);
    one.send(conn_one, "a secret");
    one.expect_exactly(Observed::Broken { conn: conn_one });
    two.expect_closed(conn_two);
    assert!(!two.unmatched.iter().any(|observed| matches!(observed, Observed::Received { .. })), "{:?}", two.unmatched);
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn plaintext_link_is_rejected_if_links_use_tls(serve: Serve) {
    let scratch = Scratch::new();
    let mut one = TestNode::open(serve, config());
    let mut two = TestNode::open(serve, Config { node_tls: Some(scratch.certificate()), ..config() });
    let (conn_one, conn_two) = link(&mut one, &mut two);
    one.send(conn_one, "this is not TLS");
    two.expect_exactly(Observed::Broken { conn: conn_two });
    one.expect_closed(conn_one);
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn reloaded_certificate_applies_only_to_new_links(serve: Serve) {
    let scratch = Scratch::new();
    let config = Config { node_tls: Some(scratch.certificate()), ..config() };
    let (mut one, mut two) = start_pair(serve, &config);
    let (conn_one, conn_two) = link(&mut one, &mut two);
    one.send(conn_one, "before");
    assert_eq!(two.read_bytes(conn_two, 6), b"before");
    scratch.certificate();
    one.reload(&config);
    let refused = one.dialed(2, two.node_port, Over::Link);
    one.expect_exactly(Observed::Broken { conn: refused });
    let refused = two.linked();
    two.expect_closed(refused);
    two.reload(&config);
    let renewed = one.dialed(3, two.node_port, Over::Link);
    let accepted_renewed = two.linked();
    one.send(renewed, "after");
    assert_eq!(two.read_bytes(accepted_renewed, 5), b"after");
    two.send(conn_two, "the old one is open");
    assert_eq!(one.read_bytes(conn_one, 19), b"the old one is open");
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn api_port_is_dialed_over_http_and_https(serve: Serve) {
    let scratch = Scratch::new();
    for tls in [None, Some(scratch.certificate())] {
        let config = Config { public_ssl: tls.is_some(), tls, ..config() };
        // The first client is assigned to shard 0.
        let (mut one, mut two) = start_pair(serve, &config);
        let client = one.dialed(5, two.port, Over::Api);
        let server = two.expect("a client", |observed| match observed {
            Observed::Opened { conn } => Some(*conn),
            _ => None,
        });
        one.send(client, "GET /cluster HTTP/1.1\r\n\r\n");
        assert_eq!(two.read_bytes(server, 25), b"GET /cluster HTTP/1.1\r\n\r\n");
        two.send(server, "HTTP/1.1 200 OK\r\n\r\n");
        assert_eq!(one.read_bytes(client, 19), b"HTTP/1.1 200 OK\r\n\r\n");
    }
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn failed_dial_reports_the_reason(serve: Serve) {
    let mut one = TestNode::open(serve, config());
    let closed_port = TcpListener::bind(("127.0.0.1", 0)).unwrap().local_addr().unwrap().port();
    for (id, host, port, expected_text) in [
        (1, "127.0.0.1", Some(closed_port), "127.0.0.1"),
        (2, "no-such-host.invalid", Some(1), "no-such-host.invalid"),
        (3, "127.0.0.1", None, "port"),
    ] {
        let address = NodeAddress { host: host.to_owned(), port };
        one.perform(Effect::Dial { dial: DialId(id), address, over: Over::Link });
        let reason = one.expect("a failure", |observed| match observed {
            Observed::DialFailed { dial, why } if *dial == DialId(id) => Some(why.clone()),
            _ => None,
        });
        assert!(reason.contains(expected_text), "{reason}");
    }
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn host_names_are_resolved(serve: Serve) {
    let mut one = TestNode::open(serve, config());
    let mut resolve = |host: &str| {
        one.perform(Effect::Resolve { host: host.to_owned() });
        one.expect("a lookup result", |observed| match observed {
            Observed::Resolved { host: name, addresses } if name == host => Some(addresses.clone()),
            _ => None,
        })
    };
    assert!(resolve("localhost").unwrap().iter().all(IpAddr::is_loopback));
    assert_eq!(resolve("192.0.2.7").unwrap(), [IpAddr::from([192, 0, 2, 7])]);
    assert!(resolve("no-such-host.invalid").is_err());
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn cluster_port_binds_to_loopback_without_a_secret(serve: Serve) {
    let everywhere = Config { bind: IpAddr::from([0, 0, 0, 0]), ..config() };
    let secret = Config { cluster_secret: Some(Secret::new("known to all nodes".to_owned())), ..everywhere.clone() };
    for (config, expected) in [(everywhere, "127.0.0.1"), (secret, "0.0.0.0")] {
        let node = prepare(config);
        let address = node.control.links.as_ref().unwrap().local_addr().unwrap().as_socket().unwrap();
        assert_eq!(address.ip().to_string(), expected);
        let (control, boot) = (node.control, node.boot);
        drop(control);
        // Bind the same port again, as a restarted node would.
        let again = Config { node_port: boot.node_port, ..boot.config.as_ref().clone() };
        drop(TestNode::open(serve, again));
    }
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn links_are_accepted_after_the_client_port_closes(serve: Serve) {
    let mut one = TestNode::open(serve, config());
    one.perform(Effect::StopListening);
    let start = Instant::now();
    while TcpStream::connect(("127.0.0.1", one.port)).is_ok() {
        assert!(start.elapsed() < TIMEOUT, "clients are still accepted");
        thread::sleep(POLL_INTERVAL);
    }
    let mut socket = TcpStream::connect(("127.0.0.1", one.node_port)).unwrap();
    let conn = one.linked();
    socket.write_all(b"a word").unwrap();
    assert_eq!(one.read_bytes(conn, 6), b"a word");
    one.send(conn, "an answer");
    let mut response = [0; 9];
    socket.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"an answer");
    drop(socket);
    one.expect_exactly(Observed::Ended { conn });
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn records_are_acknowledged_in_order_and_survive_a_restart(serve: Serve) {
    const RECORDS: u64 = 200;
    let scratch = Scratch::new();
    let config = Config { data_dir: Some(scratch.path().join("deep/data")), ..config() };
    let (log, node) = (FileName::Segment(1), FileName::Identity);
    let mut one = TestNode::open(serve, config.clone());
    assert_eq!(one.stored, Some(Vec::new()));
    let identity = Store::Replace { file: node, bytes: Bytes::from_static(b"who it is"), record: Some(1) };
    one.perform(Effect::Store(identity));
    for record in 2..=RECORDS {
        let bytes = Bytes::copy_from_slice(&record.to_le_bytes());
        one.perform(Effect::Store(Store::Append { file: log, bytes, record: Some(record) }));
    }
    let mut last = 0;
    while last < RECORDS {
        let next = one.expect("a record", |observed| match observed {
            Observed::Persisted { record } => Some(*record),
            _ => None,
        });
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    // Writes without a record are also completed before the node exits.
    one.perform(Effect::Store(Store::Truncate { file: log, length: 16 }));
    one.perform(Effect::Store(Store::Append { file: log, bytes: Bytes::from_static(b"end"), record: None }));
    one.close().unwrap();
    let two = TestNode::open(serve, config);
    let expected = [&2u64.to_le_bytes()[..], &3u64.to_le_bytes(), b"end"].concat();
    assert_eq!(two.stored, Some(vec![(node, Bytes::from_static(b"who it is")), (log, expected.into())]));
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn failed_write_is_reported_once_and_retried(serve: Serve) {
    let scratch = Scratch::new();
    let mut one = TestNode::open(serve, Config { data_dir: Some(scratch.path().to_owned()), ..config() });
    let blocked_file = FileName::Segment(2);
    let blocked_path = scratch.path().join(blocked_file.to_string());
    fs::create_dir(&blocked_path).unwrap();
    for record in 1..=5 {
        let file = if record == 3 { blocked_file } else { FileName::Segment(1) };
        let bytes = Bytes::from_static(b"x");
        one.perform(Effect::Store(Store::Append { file, bytes, record: Some(record) }));
    }
    let why = one.expect("a refusal", |observed| match observed {
        Observed::StorePaused { why } => Some(why.clone()),
        Observed::Persisted { record } => {
            assert!(*record < 3);
            None
        }
        _ => None,
    });
    assert!(why.contains(&blocked_file.to_string()), "{why}");
    one.perform(Effect::Resolve { host: "127.0.0.1".to_owned() });
    one.expect("a lookup result", |observed| matches!(observed, Observed::Resolved { .. }).then_some(()));
    let is_late =
        |observed: &Observed| matches!(observed, Observed::StorePaused { .. } | Observed::Persisted { record: 3.. });
    assert!(!one.unmatched.iter().any(is_late), "{:?}", one.unmatched);
    fs::remove_dir(&blocked_path).unwrap();
    one.expect("the end of the pause", |observed| matches!(observed, Observed::Storing).then_some(()));
    one.expect("the last record", |observed| matches!(observed, Observed::Persisted { record: 5 }).then_some(()));
    one.close().unwrap();
    assert_eq!(fs::read(scratch.path().join(FileName::Segment(1).to_string())).unwrap(), b"xxxx");
    assert_eq!(fs::read(blocked_path).unwrap(), b"x");
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn node_reports_its_resource_usage(serve: Serve) {
    let mut one = TestNode::open(serve, config());
    one.perform(Effect::Measure { ticket: Ticket(7) });
    let usage = one.expect("a measurement", |observed| match observed {
        Observed::Measured { ticket: Ticket(7), usage } => Some(*usage),
        _ => None,
    });
    if cfg!(target_os = "linux") {
        assert!(usage.memory > Some(1 << 20) && usage.cpu > Some(Duration::ZERO), "{usage:?}");
        // The standard streams and two listening sockets, whatever else a runtime or another test has open.
        assert!(usage.open_files >= Some(5) && usage.open_files < usage.open_files_max, "{usage:?}");
    }
}

#[allow(missing_docs, reason = "the name describes the test")]
pub fn failure_is_returned_after_all_shards_stop(serve: Serve) {
    let mut one = TestNode::open(serve, config());
    one.perform(Effect::Fail { why: "the disk is gone".to_owned() });
    one.perform(Effect::Fail { why: "and so is all else".to_owned() });
    // The node still performs actions after the failure.
    one.perform(Effect::Resolve { host: "127.0.0.1".to_owned() });
    one.expect("a lookup result", |observed| matches!(observed, Observed::Resolved { .. }).then_some(()));
    assert_eq!(one.close().unwrap_err().why(), "the disk is gone");
}
