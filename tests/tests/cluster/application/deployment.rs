//! The servers that run the application: a cluster, or relays that share a Redis.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Kind, Redis, Runtime, Server, attempt, until};

use super::STALL_MAX;
use super::socket::{RECONNECT_DELAY, is_temporary};
use crate::catalogue::{Dirs, dir};

pub(crate) const JWT_SECRET: &str = "a secret of at least thirty-two bytes";

/// The servers of one service. Each method blocks until it is done, and keeps the [`Endpoints`] up to date.
pub(crate) trait Deployment: Send {
    const SERVERS: usize;
    const HAS_QUEUE: bool;

    /// Returns when the server is ready.
    fn start(&mut self, server: usize);

    /// Stops a server gracefully.
    fn stop(&mut self, server: usize);

    fn kill(&mut self, server: usize);

    fn restart(&mut self, server: usize) {
        self.stop(server);
        self.start(server);
    }
}

/// The ports of the servers that are ready, in round-robin order.
#[derive(Clone, Default)]
pub(crate) struct Endpoints(Arc<Mutex<VecDeque<u16>>>);

impl Endpoints {
    pub(crate) fn add(&self, port: u16) {
        self.0.lock().unwrap().push_back(port);
    }

    pub(crate) fn remove(&self, port: u16) {
        self.0.lock().unwrap().retain(|other| *other != port);
    }

    pub(crate) fn next(&self) -> u16 {
        let mut ports = self.0.lock().unwrap();
        ports.rotate_left(1);
        ports[0]
    }

    /// Sends a request with the API token, and repeats it after temporary failures. `path` ends with `?` or `&`.
    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> Value {
        let deadline = Instant::now() + STALL_MAX;
        loop {
            match attempt(self.next(), method, &format!("{path}auth={API_TOKEN}"), body) {
                Some(response) if response.status < 300 => return response.json(),
                response => {
                    let may_retry = response.as_ref().is_none_or(|response| is_temporary(response.status));
                    assert!(may_retry && Instant::now() < deadline, "{method} {path} got {response:?}");
                }
            }
            thread::sleep(RECONNECT_DELAY);
        }
    }
}

fn allow(namespace: &str, rights: &[&str]) -> Value {
    json!([{"channels": format!("{namespace}:*"), "may": rights}])
}

/// The namespaces of the rooms. A deployment adds where they keep their state, and the queue's namespace if it has one.
fn namespaces() -> Value {
    let (history, rights) = (json!({"size": 100, "ttl": "1h"}), allow("room", &["receive", "send"]));
    json!({
        "room": {"pattern": "pub-sub", "history": history, "timeout": "1h", "presence": true, "wildcards": true, "allow": rights},
        "hall": {"pattern": "pub-sub", "presence": true, "allow": allow("hall", &["receive"])},
    })
}

/// The settings that every kind of server needs.
fn settings(namespaces: &Value) -> Vec<String> {
    vec![
        "WRS_AUTH=true".to_owned(),
        format!("WRS_AUTH_TOKEN={API_TOKEN}"),
        "WRS_AUTH_RESOURCES=manage".to_owned(),
        format!("WRS_JWT_SECRET={JWT_SECRET}"),
        format!("WRS_NAMESPACES={namespaces}"),
    ]
}

/// A cluster of three nodes with data directories.
pub(crate) struct Nodes {
    cluster: Cluster,
    endpoints: Endpoints,
    _dirs: Dirs,
}

impl Nodes {
    pub(crate) fn deploy(runtime: &Runtime, shards: [u16; 3], endpoints: Endpoints) -> Nodes {
        let (mut namespaces, queue) = (namespaces(), json!({"attempts": -1, "backoff": "100ms"}));
        namespaces["jobs"] = json!({"pattern": "work-queue", "queue": queue, "allow": allow("jobs", &["send"])});
        let mut settings = settings(&namespaces);
        // A debug build on a busy machine must not lose its lease, because histories in memory survive only one failure at a time.
        settings.extend(
            ["HEARTBEAT=300", "MIN_ELECTION_TIMEOUT=8000", "MAX_ELECTION_TIMEOUT=9000"]
                .map(|setting| format!("WRS_NODE_{setting}")),
        );
        let mut cluster =
            Cluster::places(runtime, Self::SERVERS, &settings.iter().map(String::as_str).collect::<Vec<_>>());
        let dirs = Dirs((0..Self::SERVERS).map(|node| dir(runtime, "application", node)).collect());
        cluster.seed(Self::SERVERS);
        for (node, shards) in shards.into_iter().enumerate() {
            cluster.run_as(node, Runtime { shards, ..*runtime });
            cluster.set(node, &format!("WRS_DATA_DIR={}", dirs.0[node].display()));
            cluster.start(node);
        }
        cluster.ready_within(STALL_MAX);
        for node in cluster.running() {
            endpoints.add(node.port);
        }
        Nodes { cluster, endpoints, _dirs: dirs }
    }

    /// Waits until the node can stop safely, and removes it from the endpoints.
    fn withdraw(&self, server: usize) {
        let (node, path) = (self.cluster.node(server), format!("/cluster/can-stop?auth={API_TOKEN}"));
        until("the node can stop", || (node.get(&path).status == 200).then_some(()));
        self.endpoints.remove(node.port);
    }
}

impl Deployment for Nodes {
    const SERVERS: usize = 3;
    const HAS_QUEUE: bool = true;

    fn start(&mut self, server: usize) {
        self.cluster.start(server);
        self.cluster.ready_within(STALL_MAX);
        self.endpoints.add(self.cluster.node(server).port);
    }

    fn stop(&mut self, server: usize) {
        self.withdraw(server);
        let node = self.cluster.nodes[server].as_mut().unwrap();
        node.signal("TERM");
        assert!(node.wait().success());
        self.cluster.kill(server);
    }

    fn kill(&mut self, server: usize) {
        self.withdraw(server);
        self.cluster.kill(server);
        self.cluster.ready_within(STALL_MAX);
    }
}

const RELAY_SHARDS: [u16; 3] = [1, 4, 1];

/// Three independent relays on one Redis.
pub(crate) struct Relays {
    kind: Kind,
    settings: Vec<String>,
    servers: [Option<Server>; RELAY_SHARDS.len()],
    endpoints: Endpoints,
    _redis: Redis,
}

impl Relays {
    pub(crate) fn deploy(kind: Kind, endpoints: Endpoints) -> Relays {
        let (redis, mut namespaces) = (Redis::start(), namespaces());
        for namespace in namespaces.as_object_mut().unwrap().values_mut() {
            namespace["shared"] = true.into();
        }
        let mut settings = settings(&namespaces);
        settings.push(format!("WRS_ENGINE={}", redis.url()));
        let mut relays = Relays { kind, settings, servers: Default::default(), endpoints, _redis: redis };
        for server in 0..Self::SERVERS {
            relays.start(server);
        }
        relays
    }

    /// Removes a relay from the endpoints, and returns it.
    fn withdraw(&mut self, server: usize) -> Server {
        let relay = self.servers[server].take().unwrap();
        self.endpoints.remove(relay.port);
        relay
    }

    /// Waits until each relay counts exactly the running ones.
    fn await_leases(&self) {
        let running: Vec<&Server> = self.servers.iter().flatten().collect();
        let (path, wanted) = (format!("/metrics?auth={API_TOKEN}"), format!("wrs_engine_nodes {}", running.len()));
        let counts_all = |relay: &&Server| relay.get(&path).text().lines().any(|line| line == wanted);
        until("the relays agree on the leases", || running.iter().all(counts_all).then_some(()));
    }
}

impl Deployment for Relays {
    const SERVERS: usize = RELAY_SHARDS.len();
    const HAS_QUEUE: bool = false;

    fn start(&mut self, server: usize) {
        let settings: Vec<&str> = self.settings.iter().map(String::as_str).collect();
        let relay = Runtime { kind: self.kind, shards: RELAY_SHARDS[server] }.start(&settings);
        until("the relay is ready", || (relay.get("/readyz").status == 200).then_some(()));
        self.endpoints.add(relay.port);
        self.servers[server] = Some(relay);
        self.await_leases();
    }

    fn stop(&mut self, server: usize) {
        let mut relay = self.withdraw(server);
        relay.signal("TERM");
        assert!(relay.wait().success());
    }

    fn kill(&mut self, server: usize) {
        drop(self.withdraw(server));
        self.await_leases();
    }
}
