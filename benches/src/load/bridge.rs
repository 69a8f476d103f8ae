//! Relays that share the namespace `bench`, either as a cluster or through a bridge.

use std::io;

use super::cluster::Cluster;
use super::server::Server;

const API_TOKEN: &str = "the-api-token-of-the-bridge-benchmark";

/// What carries messages between the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Carrier {
    /// The nodes form a cluster.
    Cluster,
    /// The nodes are independent, and bridge both directions over `nats-server`.
    Nats,
    /// The first publishes to `redis-server`, and the others subscribe.
    Redis,
}

impl Carrier {
    /// Parses the name of a broker.
    pub fn parse(name: &str) -> Option<Self> {
        [Carrier::Nats, Carrier::Redis].into_iter().find(|carrier| carrier.name() == name)
    }

    /// The carrier's name in tables, and the URL scheme of a broker.
    pub fn name(self) -> &'static str {
        match self {
            Carrier::Cluster => "cluster",
            Carrier::Nats => "nats",
            Carrier::Redis => "redis",
        }
    }

    /// Starts the nodes and their broker on one core.
    ///
    /// # Errors
    /// One of them does not start.
    pub fn start(self, command: &str, core: usize, nodes: usize) -> io::Result<Cluster> {
        let broker = match self {
            Carrier::Cluster => None,
            Carrier::Nats => Some("nats-server --addr 127.0.0.1 --port {port} --log /dev/null"),
            Carrier::Redis => Some("redis-server --bind 127.0.0.1 --port {port} --save ''"),
        };
        let broker = broker.map(|command| Server::start(command, Some(core), false, &[])).transpose()?;
        let environment = |node: usize| {
            let bridge = match (self, node) {
                (Carrier::Cluster, _) => "null",
                (Carrier::Nats, _) => r#""both""#,
                (Carrier::Redis, 0) => r#""out""#,
                (Carrier::Redis, _) => r#""in""#,
            };
            let url = broker.as_ref().map(|broker| format!("{}://{}", self.name(), broker.address));
            let variables = [
                ("WRS_AUTH", "true".to_owned()),
                ("WRS_AUTH_TOKEN", API_TOKEN.to_owned()),
                ("WRS_AUTH_RESOURCES", "manage".to_owned()),
                ("WRS_NAMESPACES", format!(r#"{{"bench":{{"pattern":"pub-sub","bridge":{bridge}}}}}"#)),
                ("WRS_BRIDGE", url.unwrap_or_default()),
            ];
            variables.map(|(name, value)| (name.to_owned(), value)).into()
        };
        Ok(Cluster::start(command, Some(core), nodes, self == Carrier::Cluster, environment)?.with_broker(broker))
    }
}

/// The WebSocket path of a channel in the namespace. Its first client creates it.
pub fn path(channel: usize) -> String {
    format!("/channels/bench:{channel}/connect?auth={API_TOKEN}")
}
