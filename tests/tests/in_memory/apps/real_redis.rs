//! Real Redis servers on the simulated clock, for the scenarios of the stores. The node and its link still run in memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;

use redis::{Parser, PushKind, Value};
use wrs_core::shared::{Call, Reply};
use wrs_tests::kit::node::{Node, START};
use wrs_tests::real::{Scratch, SimulatedClock, Stream, process, until};
use wrs_tests::sim::shared::relay::start_with_engine;
use wrs_tests::sim::shared::server::{ConnectionId, Pushed, Server};

const SLOTS: usize = 16_384;
/// How often a server is started again if another process has taken its port.
const ATTEMPTS: usize = 5;

thread_local! {
    static SERVERS: RefCell<Option<Rc<Servers>>> = const { RefCell::new(None) };
}

/// Runs a test on one real server and then on a Redis Cluster, if `WRS_TEST_REDIS` names the server's binary.
pub(crate) fn on_real_servers(test: impl Fn(&str)) {
    /// Ends the servers, also if the test fails.
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            SERVERS.take();
        }
    }
    let Ok(binary) = std::env::var("WRS_TEST_REDIS") else { return };
    for (primaries, name) in [(1, "alone"), (3, "as a cluster")] {
        let _guard = Guard;
        SERVERS.set(Some(Servers::start(&binary, primaries)));
        test(&format!("{binary} {name}"));
    }
}

/// Starts a node on the real servers, if the test runs on them.
pub(crate) fn start_node(settings: &[&str]) -> Option<Node> {
    SERVERS.with_borrow(Clone::clone).map(|servers| start_with_engine(settings, Client::new(servers)))
}

struct Connection {
    stream: Stream,
    parser: Parser,
    pushes: Vec<Pushed>,
}

impl Connection {
    fn open(port: u16) -> Self {
        let mut connection = Connection { stream: Stream::plain(port), parser: Parser::new(), pushes: Vec::new() };
        connection.command("HELLO 3");
        connection
    }

    fn command(&mut self, line: &str) -> Value {
        self.stream.write_all(format!("{line}\r\n").as_bytes()).unwrap();
        self.read().extract_error().unwrap()
    }

    fn write(&mut self, calls: &[Call]) {
        let mut pipeline = redis::pipe();
        for call in calls {
            let mut command = redis::Cmd::new();
            for argument in call.arguments() {
                command.arg(&argument[..]);
            }
            pipeline.add_command(command);
        }
        self.stream.write_all(&pipeline.get_packed_pipeline()).unwrap();
    }

    /// Returns the next reply, and keeps the pushes before it.
    fn read(&mut self) -> Value {
        loop {
            let (kind, data) = match self.parser.parse_value(&mut self.stream).unwrap() {
                Value::Push { kind, data } => (kind, data),
                reply => return reply,
            };
            let bytes = |index: usize| redis::from_redis_value_ref::<Vec<u8>>(&data[index]).unwrap();
            let topic = || String::from_utf8(bytes(0)).unwrap();
            self.pushes.push(match kind {
                PushKind::SMessage => Pushed::Message(topic(), bytes(1)),
                PushKind::SSubscribe => Pushed::Subscribed(topic()),
                PushKind::SUnsubscribe => Pushed::Unsubscribed(topic()),
                PushKind::Unsubscribe => Pushed::Fence,
                _ => panic!("an unexpected push: {kind}"),
            });
        }
    }

    /// Reads everything that the server has sent so far, and returns the replies in it.
    fn catch_up(&mut self) -> Vec<Reply> {
        self.stream.write_all(b"PING\r\n").unwrap();
        let replies = std::iter::repeat_with(|| self.read());
        replies.take_while(|reply| *reply != Value::SimpleString("PONG".to_owned())).map(to_reply).collect()
    }
}

fn to_reply(value: Value) -> Reply {
    match value {
        Value::Int(number) => Reply::Integer(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes.into()),
        Value::Array(items) => Reply::Array(items.into_iter().map(to_reply).collect()),
        Value::ServerError(error) => Reply::Error(format!("{} {}", error.code(), error.details().unwrap_or_default())),
        _ => Reply::Other,
    }
}

struct Process {
    child: Child,
    port: u16,
    bus_port: u16,
    _directory: Scratch,
}

impl Process {
    /// Returns `None` if the server ends before it is ready.
    fn start(binary: &str, is_cluster: bool, clock: &SimulatedClock) -> Option<Self> {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [port, bus_port] = listeners.map(|listener| listener.local_addr().unwrap().port());
        let mut arguments = format!("--bind 127.0.0.1 --port {port} --logfile log");
        if is_cluster {
            // A jump of the clock must not look like the failure of a primary.
            arguments +=
                &format!(" --cluster-enabled yes --cluster-port {bus_port} --cluster-node-timeout 10000000000");
        }
        let (directory, mut command) = (Scratch::new(), Command::new(binary));
        command.args(arguments.split(' ')).args(["--save", ""]).current_dir(directory.path()).stdin(Stdio::null());
        let child = process::spawn(clock.attach(&mut command)).unwrap_or_else(|error| panic!("{binary}: {error}"));
        let log = directory.path().join("log");
        let mut server = Process { child, port, bus_port, _directory: directory };
        let is_ready = until("Redis is ready", || match server.child.try_wait().unwrap() {
            Some(_) => Some(false),
            None => std::fs::read_to_string(&log).ok()?.contains("Ready to accept connections").then_some(true),
        });
        is_ready.then_some(server)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// One primary, or a Redis Cluster of several.
struct Servers {
    processes: Vec<Process>,
    clock: SimulatedClock,
    clients: Cell<usize>,
}

impl Servers {
    fn start(binary: &str, primaries: usize) -> Rc<Self> {
        let clock = SimulatedClock::new(START * 1_000);
        let start = |_| (0..ATTEMPTS).find_map(|_| Process::start(binary, primaries > 1, &clock));
        let processes = (0..primaries).map(start).collect::<Option<_>>().expect("Redis ends at once");
        let servers = Servers { processes, clock, clients: Cell::new(0) };
        let time = Connection::open(servers.processes[0].port).command("TIME");
        assert_eq!(redis::from_redis_value_ref::<(u64, u64)>(&time).unwrap().0, START, "{binary} has another clock");
        if primaries > 1 {
            servers.form_cluster();
        }
        Rc::new(servers)
    }

    fn form_cluster(&self) {
        let mut connections: Vec<_> = self.processes.iter().map(|process| Connection::open(process.port)).collect();
        let first_slot = |index: usize| index * SLOTS / self.processes.len();
        for (index, connection) in connections.iter_mut().enumerate() {
            connection.command(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
            connection.command(&format!("CLUSTER ADDSLOTSRANGE {} {}", first_slot(index), first_slot(index + 1) - 1));
            for Process { port, bus_port, .. } in &self.processes[..index] {
                connection.command(&format!("CLUSTER MEET 127.0.0.1 {port} {bus_port}"));
            }
        }
        let mut millis = START * 1_000;
        until("the cluster has formed", || {
            // A primary waits some seconds before it accepts writes.
            millis += 1_000;
            self.clock.set(millis);
            let mut infos = connections.iter_mut().map(|connection| connection.command("CLUSTER INFO"));
            infos
                .all(|info| redis::from_redis_value_ref::<String>(&info).unwrap().contains("cluster_state:ok"))
                .then_some(())
        });
    }
}

struct Session {
    calls: Connection,
    subscriptions: Connection,
    /// Whether a call has run since its pushes were read.
    is_behind: bool,
}

/// The connections of one test, which has a key prefix of its own.
struct Client {
    servers: Rc<Servers>,
    prefix: usize,
    sessions: BTreeMap<ConnectionId, Session>,
    last_id: ConnectionId,
}

impl Client {
    fn new(servers: Rc<Servers>) -> Self {
        let prefix = servers.clients.replace(servers.clients.get() + 1);
        Client { servers, prefix, sessions: BTreeMap::new(), last_id: 0 }
    }

    fn session(&mut self, id: ConnectionId) -> &mut Session {
        self.sessions.get_mut(&id).unwrap()
    }
}

impl Server for Client {
    fn urls(&self) -> String {
        format!("redis://127.0.0.1:{}?prefix=test{}", self.servers.processes[0].port, self.prefix)
    }

    fn set_time(&mut self, unix_millis: u64) {
        self.servers.clock.set(unix_millis);
    }

    fn connect(&mut self, port: u16) -> ConnectionId {
        assert!(self.servers.processes.iter().any(|process| process.port == port), "no server has the port {port}");
        let session =
            Session { calls: Connection::open(port), subscriptions: Connection::open(port), is_behind: false };
        self.last_id += 1;
        self.sessions.insert(self.last_id, session);
        self.last_id
    }

    fn close(&mut self, id: ConnectionId) {
        self.sessions.remove(&id);
    }

    fn is_open(&self, id: ConnectionId) -> bool {
        self.sessions.contains_key(&id)
    }

    fn run(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        for session in self.sessions.values_mut() {
            session.is_behind = true;
        }
        let connection = &mut self.session(id).calls;
        connection.write(calls);
        calls.iter().map(|_| to_reply(connection.read())).collect()
    }

    fn subscribe(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        let connection = &mut self.session(id).subscriptions;
        connection.write(calls);
        connection.catch_up()
    }

    fn take_pushes(&mut self, id: ConnectionId) -> Vec<Pushed> {
        let session = self.session(id);
        if std::mem::take(&mut session.is_behind) {
            session.subscriptions.catch_up();
        }
        std::mem::take(&mut session.subscriptions.pushes)
    }
}
