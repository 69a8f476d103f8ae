//! Starts several wrs processes, as a cluster or as independent nodes.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::driver;
use super::server::Server;
use super::service::call;
use super::tokens::API_TOKEN;

/// How long a node may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between readiness checks.
const READY_INTERVAL: Duration = Duration::from_millis(20);

/// Nodes that are ready; they are killed when this is dropped.
pub struct Cluster {
    /// The nodes. In a cluster, the first one bootstrapped it and the others joined.
    pub nodes: Vec<Server>,
}

impl Cluster {
    /// Starts `count` nodes on one core, and joins them into a cluster if `joined` is set. `environment` returns each
    /// node's additional variables.
    ///
    /// # Errors
    /// Fails if a node does not start, cannot join, or is not ready in time.
    pub fn start(
        command: &str,
        core: Option<usize>,
        count: usize,
        joined: bool,
        environment: impl Fn(usize) -> Vec<(String, String)>,
    ) -> io::Result<Self> {
        let mut nodes: Vec<Server> = Vec::new();
        let advertised =
            environment(0).into_iter().find(|(name, _)| name == "WRS_NODE_ADDRESS").map(|(_, value)| value);
        for number in 0..count.max(1) {
            let mut environment = environment(number);
            environment.push(("WRS_MAX_STARTUP_DELAY".to_owned(), "0".to_owned()));
            let node = Server::start(command, core, true, &environment)?;
            if let Some(first) = nodes.first().filter(|_| joined) {
                let token = environment.iter().find(|(name, _)| name == "WRS_AUTH_TOKEN");
                let query = token.map(|(_, token)| format!("?auth={token}")).unwrap_or_default();
                let seed = advertised.clone().unwrap_or_else(|| format!("127.0.0.1:{}", first.node_port));
                let path = format!("/cluster/join/{seed}{query}");
                call(&mut TcpStream::connect(node.address)?, node.address, "POST", &path, "")?;
            }
            nodes.push(node);
        }
        nodes.iter().try_for_each(|node| wait_until_ready(node.address))?;
        Ok(Self { nodes })
    }

    /// The API address of each node.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }
}

/// Whether this node has an open replica, and the storage has `count` voters.
///
/// # Errors
/// The node does not respond.
pub fn has_voters(address: SocketAddr, count: usize) -> io::Result<bool> {
    let path = format!("/cluster?auth={API_TOKEN}");
    let cluster: Value = serde_json::from_str(&call(&mut driver::connect(address)?, address, "GET", &path, "")?)?;
    let replicas = cluster.pointer("/data/storage/replicas").and_then(Value::as_array);
    let voters = replicas.into_iter().flatten().filter(|replica| replica.get("voter") == Some(&Value::Bool(true)));
    Ok(voters.count() == count && cluster.pointer("/data/storage/state").is_some_and(|state| state == "ready"))
}

/// Polls `/readyz`, because a node that has just joined needs a moment to become ready.
fn wait_until_ready(address: SocketAddr) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match call(&mut TcpStream::connect(address)?, address, "GET", "/readyz", "") {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() > READY_TIMEOUT => return Err(error),
            Err(_) => thread::sleep(READY_INTERVAL),
        }
    }
}
