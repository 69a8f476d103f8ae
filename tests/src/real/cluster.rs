//! Runs several servers as a cluster. Each is behind a TCP proxy that can cut its links.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Channel, Links, PATIENCE, Runtime, Server, Ws, until};

/// `WRS_NODE_MIN_ELECTION_TIMEOUT`. It is short enough for a quick failover, but longer than the scheduling delays of a
/// busy machine.
pub const ELECTION_MIN: Duration = Duration::from_millis(800);
/// `WRS_NODE_MAX_ELECTION_TIMEOUT`.
pub const ELECTION_MAX: Duration = Duration::from_millis(1_200);
/// The secret of nodes that have an API token, unless their settings have another.
const CLUSTER_SECRET: &str = "WRS_CLUSTER_SECRET=a-secret-of-this-test-cluster";
/// The maximum number of clusters that one test process runs at once, regardless of its number of threads.
const AT_ONCE: usize = 4;

/// The number of running clusters, used as a semaphore.
static RUNNING: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

struct ClusterPermit;

impl ClusterPermit {
    fn take() -> ClusterPermit {
        let mut running = RUNNING.0.lock().unwrap();
        while *running >= AT_ONCE {
            running = RUNNING.1.wait(running).unwrap();
        }
        *running += 1;
        ClusterPermit
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *RUNNING.0.lock().unwrap() -= 1;
        RUNNING.1.notify_one();
    }
}

/// The nodes of a cluster, and the links between them.
pub struct Cluster {
    /// The server in each slot, or `None` if it is not running.
    pub nodes: Vec<Option<Server>>,
    /// The proxies between the nodes.
    pub links: Links,
    runtimes: Vec<Runtime>,
    settings: Vec<Vec<String>>,
    _permit: ClusterPermit,
}

/// An unparsed HTTP response.
#[derive(Clone, Debug)]
pub struct RawResponse {
    /// The status code.
    pub status: u16,
    /// The whole response, including its head.
    pub text: String,
}

impl RawResponse {
    /// The body as JSON.
    pub fn json(&self) -> Value {
        let body = self.text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }
}

/// Sends one request to a node that may be down or partitioned. Returns `None` if the connection fails or yields no
/// status line.
pub fn attempt(port: u16, method: &str, path: &str, body: &str) -> Option<RawResponse> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let status = text.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok()?;
    Some(RawResponse { status, text })
}

impl Cluster {
    /// Creates `count` slots for nodes with the given `settings`, without starting any. Even slots use the runtime's
    /// number of shards, and odd slots use one shard.
    pub fn places(runtime: &Runtime, count: usize, settings: &[&str]) -> Cluster {
        let turn = ClusterPermit::take();
        let links = Links::default();
        let mut cluster =
            Cluster { nodes: Vec::new(), links, runtimes: Vec::new(), settings: Vec::new(), _permit: turn };
        for _ in 0..count {
            cluster.add_place(runtime, settings);
        }
        cluster
    }

    /// Adds a slot for a node, and returns its index.
    pub fn add_place(&mut self, runtime: &Runtime, settings: &[&str]) -> usize {
        let index = self.nodes.len();
        let port = self.links.add();
        let mut own = vec![
            format!("WRS_NODE_ADDRESS={}", super::links::address(port)),
            "WRS_NODE_HEARTBEAT=100".to_owned(),
            format!("WRS_NODE_MIN_ELECTION_TIMEOUT={}", ELECTION_MIN.as_millis()),
            format!("WRS_NODE_MAX_ELECTION_TIMEOUT={}", ELECTION_MAX.as_millis()),
            "WRS_MAX_STARTUP_DELAY=0".to_owned(),
        ];
        if settings.iter().any(|setting| setting.starts_with("WRS_AUTH_TOKEN")) {
            own.push(CLUSTER_SECRET.to_owned());
        }
        own.extend(settings.iter().map(|setting| (*setting).to_owned()));
        self.settings.push(own);
        let shards = if index.is_multiple_of(2) { runtime.shards } else { 1 };
        self.runtimes.push(Runtime { shards, ..*runtime });
        self.nodes.push(None);
        index
    }

    /// Adds a setting for the next start of node `index`.
    pub fn set(&mut self, index: usize, setting: &str) {
        self.settings[index].push(setting.to_owned());
    }

    /// Selects the server that node `index` runs from its next start.
    pub fn run_as(&mut self, index: usize, runtime: Runtime) {
        self.runtimes[index] = runtime;
    }

    /// Makes the first `count` nodes the seeds of all nodes.
    pub fn seed(&mut self, count: usize) {
        let seeds: Vec<_> = (0..count).map(|index| self.address(index)).collect();
        let setting = format!("WRS_SEEDS={}", seeds.join(" "));
        for index in 0..self.nodes.len() {
            self.set(index, &setting);
        }
    }

    /// Starts a cluster of `count` nodes, all of which are seeds, and waits until it is ready.
    pub fn of(runtime: &Runtime, count: usize, settings: &[&str]) -> Cluster {
        let mut cluster = Cluster::places(runtime, count, settings);
        cluster.seed(count);
        for index in 0..count {
            cluster.start(index);
        }
        cluster.ready();
        cluster
    }

    /// The address at which other nodes reach node `index`, which is that of its proxy.
    pub fn address(&self, index: usize) -> String {
        super::links::address(self.links.port(index))
    }

    /// Starts a node without waiting for it to become ready.
    pub fn start(&mut self, index: usize) {
        let settings: Vec<&str> = self.settings[index].iter().map(String::as_str).collect();
        let server = self.runtimes[index].start(&settings);
        self.links.place(index, Some(server.node_port));
        self.nodes[index] = Some(server);
    }

    /// Kills a node as `kill -9` does.
    pub fn kill(&mut self, index: usize) {
        let server = self.nodes[index].take();
        self.links.place(index, None);
        drop(server);
    }

    /// Removes a node from its slot without killing it, so that a test can observe how it exits.
    pub fn take(&mut self, index: usize) -> Server {
        self.links.place(index, None);
        self.nodes[index].take().unwrap()
    }

    /// Returns node `index`, which must be running.
    #[track_caller]
    pub fn node(&self, index: usize) -> &Server {
        self.nodes[index].as_ref().expect("the node runs")
    }

    /// The running nodes.
    pub fn running(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().flatten()
    }

    /// The indexes of the running nodes.
    pub fn up(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some()).collect()
    }

    /// Waits until all running nodes are ready, and agree on the cluster, its leader and the number of live nodes.
    #[track_caller]
    pub fn ready(&self) {
        self.ready_within(PATIENCE);
    }

    /// Like `ready`, with the given timeout.
    #[track_caller]
    pub fn ready_within(&self, patience: Duration) {
        let count = self.running().count();
        let start = Instant::now();
        loop {
            let views: Vec<Value> = self.running().map(view).collect();
            let agrees = |view: &Value| {
                let nodes = view["nodes"].as_array().unwrap();
                let live = nodes.iter().filter(|node| node["live"] == true).count();
                live == count && view["cluster"] == views[0]["cluster"] && view["leader"] == views[0]["leader"]
            };
            if views.iter().all(agrees) && self.running().all(|server| server.get("/readyz").status == 200) {
                return;
            }
            assert!(start.elapsed() < patience, "the nodes do not agree: {views:#?}\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The logs of all running nodes.
    pub fn logs(&self) -> String {
        let logs = self
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(index, node)| Some(format!("-- {index}\n{}", node.as_ref()?.log().join("\n"))));
        logs.collect::<Vec<_>>().join("\n")
    }

    /// Waits for a leader, and returns its index.
    pub fn leader(&self) -> usize {
        until("there is a leader", || self.up().into_iter().find(|index| view(self.node(*index))["role"] == "leader"))
    }

    /// The index of a running node that is not the leader.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        self.up().into_iter().find(|index| *index != leader).unwrap()
    }

    /// Connects `count` clients to a channel, round-robin over the running nodes. `more` is appended to the query.
    #[track_caller]
    pub fn spread(&self, channel: &Channel, count: usize, more: &str) -> Vec<Ws> {
        let up = self.up();
        (0..count).map(|number| self.node(up[number % up.len()]).join_as(channel, more)).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        self.nodes.clear();
        self.links.end();
    }
}

/// The `WRS_AUTH_TOKEN` to use in a cluster that requires authentication for `GET /cluster`.
pub const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Returns the `data` of a node's response to `GET /cluster`.
pub fn view(server: &Server) -> Value {
    let response = server.get(&format!("/cluster?auth={API_TOKEN}"));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["data"].clone()
}
