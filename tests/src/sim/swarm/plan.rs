//! What a seed picks: the deployment, the channels with their features and users, and the faults.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::sim::cluster::beside_relays::ClusterAndRelays;
use crate::sim::cluster::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::shared::redis;
use crate::sim::stage::servers::{Failure, Servers};
use crate::sim::stage::subscription::Transport;
use crate::sim::stage::{Check, Relays};
use crate::sim::{MILLI, Random, SECOND};

const NAMESPACES: usize = 6;
const CHANNELS_PER_NAMESPACE: usize = 3;
/// One seed in this many has a fault that outlasts the servers' fixed timers of five and ten minutes.
const LONG_INTERVAL: u64 = 53;
/// The retention of every history. No run reaches it, so it excuses no loss.
pub(super) const HISTORY_SIZE: u64 = 100_000;
pub(super) const HISTORY_TTL: u64 = 30 * 60 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Deployment {
    Node,
    Cluster,
    Relays,
    /// The cluster keeps the queues, and shares the other channels with the relays.
    ClusterAndRelays,
}

/// In which state the servers are for the last checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    Healed,
    /// Some have failed for good.
    Lasting,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Feature {
    /// A `pub-sub` channel without a history.
    Live,
    Memory,
    Disk,
    Shared,
    Queue,
    Unnamed,
    Stream,
    Feed,
    Webhook,
    Presence,
    Wildcard,
    Ban,
}

impl Deployment {
    pub(super) fn has_cluster(self) -> bool {
        matches!(self, Deployment::Cluster | Deployment::ClusterAndRelays)
    }

    pub(super) fn has_engine(self) -> bool {
        matches!(self, Deployment::Relays | Deployment::ClusterAndRelays)
    }

    /// Each channel has exactly one of these.
    pub(super) fn stores(self) -> &'static [Feature] {
        match self {
            Deployment::Relays => &[Feature::Shared],
            Deployment::ClusterAndRelays => &[Feature::Shared, Feature::Queue],
            _ => &[Feature::Live, Feature::Memory, Feature::Disk, Feature::Queue],
        }
    }
}

impl Feature {
    /// The features that a channel with this store can have.
    pub(super) fn options(self) -> &'static [Feature] {
        use Feature::*;
        match self {
            Live => &[Unnamed, Feed, Presence, Wildcard, Ban],
            Queue => &[Unnamed, Webhook],
            Shared => &[Stream, Feed, Webhook, Presence, Wildcard, Ban],
            _ => &[Unnamed, Stream, Feed, Webhook, Presence, Wildcard, Ban],
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Usage {
    /// It gets several messages per timeout.
    Busy,
    /// Only its subscribers or workers keep it.
    Occupied,
    /// Each of its messages arrives just as it expires, or soon after.
    Expiring,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    One(Failure),
    All(Failure),
    /// One server after another, each once the previous one has recovered. With `Stop`, that is a rolling restart.
    Each(Failure),
    /// A node is restarted although `can-stop` objects, because others have failed for good.
    OneTooMany(Failure),
    /// One server is killed again whenever it has started.
    CrashLoop,
    /// Any failures of any servers, without time to recover.
    Storm,
    /// A shard of each node stalls, while those of the previous nodes still do.
    Stalls,
    /// A node is stopped while one of its shards stalls.
    StopInStall,
    /// The engine fails over to replicas that lack the newest writes.
    LossyFailover,
    /// The servers load edited namespaces.
    Reload,
    /// The webhooks' endpoint is down.
    Endpoint,
}

impl Fault {
    pub(super) fn all_of(deployment: Deployment) -> Vec<Fault> {
        use Failure::*;
        use Fault::*;
        let common = [All(Kill), All(Stop), All(Freeze), One(Fill), CrashLoop, Storm, Reload, Endpoint];
        let nodes = [One(HangShard), One(HangSibling), One(HangStorage)];
        let several = [One(Kill), One(Freeze), One(Isolate), One(BreakLink), All(Isolate), Each(Isolate), Each(Stop)];
        match deployment {
            Deployment::Node => [&common[..], &nodes].concat(),
            Deployment::Cluster => [&common[..], &nodes, &several, &[One(Partition), Stalls, StopInStall]].concat(),
            Deployment::Relays => [&common[..], &several, &[One(Failover), LossyFailover]].concat(),
            Deployment::ClusterAndRelays => {
                [Fault::all_of(Deployment::Cluster), vec![One(Failover), LossyFailover]].concat()
            }
        }
    }

    pub(super) fn needs_node(self) -> bool {
        use Failure::*;
        matches!(self, Fault::One(Partition | HangShard | HangSibling | HangStorage) | Fault::StopInStall)
    }

    /// Whether it affects a node's disk, or a cluster without disks would lose its channels in it.
    pub(super) fn needs_data_dir(self) -> bool {
        use Failure::*;
        matches!(self, Fault::All(Kill | Stop) | Fault::One(Fill | HangStorage) | Fault::Storm)
    }
}

const TRANSPORTS: [Transport; 5] =
    [Transport::Multiplexed, Transport::Socket, Transport::Events, Transport::Lines, Transport::Poll];

/// Replaces a transport that needs a history, if the channel has none.
fn transport_for(spec: &Spec, transport: Transport) -> Transport {
    match transport {
        Transport::Poll | Transport::Socket if spec.has(Feature::Live) => Transport::Lines,
        other => other,
    }
}

#[derive(Clone, Debug)]
pub(super) struct Spec {
    /// For a channel without a name, this is only a label.
    pub(super) name: String,
    pub(super) store: Feature,
    pub(super) options: Vec<Feature>,
    pub(super) timeout: u64,
    pub(super) usage: Usage,
    /// The transport of each subscriber or worker.
    pub(super) consumers: Vec<Transport>,
    /// The only server that its clients use, even while that is down.
    pub(super) home: Option<usize>,
    /// Whether its regular publisher uses a WebSocket with a send-only token, which gets no receipts.
    pub(super) has_send_only_socket: bool,
}

impl Spec {
    pub(super) fn has(&self, feature: Feature) -> bool {
        self.store == feature || self.options.contains(&feature)
    }

    pub(super) fn has_history(&self) -> bool {
        !matches!(self.store, Feature::Live | Feature::Queue)
    }

    pub(super) fn namespace(&self) -> &str {
        self.name.split(':').next().unwrap()
    }

    pub(super) fn is_kept_by_consumers(&self) -> bool {
        // Permitted by docs/expiry.md#when-channels-expire: clients keep neither a channel without a name, nor a stream.
        !self.has(Feature::Unnamed) && !self.has(Feature::Stream)
    }

    /// The engine keeps a shared channel, which its relays' entries do not show.
    pub(super) fn is_kept_by_webhooks(&self) -> bool {
        self.has(Feature::Webhook)
            && self.is_kept_by_consumers()
            && !self.has(Feature::Queue)
            && !self.has(Feature::Shared)
    }

    pub(super) fn settings(&self, history_size: u64) -> Value {
        let mut settings = json!({"pattern": "pub-sub", "timeout": format!("{}ms", self.timeout / MILLI)});
        if self.has_history() {
            settings["history"] =
                json!({"size": history_size, "ttl": format!("{}ms", HISTORY_TTL / MILLI), "bytes": "16MiB"});
        } else if self.has(Feature::Queue) {
            settings["pattern"] = "work-queue".into();
            settings["queue"] = json!({"lease": "3s", "attempts": -1});
        }
        let switches = [
            (Feature::Disk, "durable"),
            (Feature::Stream, "closable"),
            (Feature::Presence, "presence"),
            (Feature::Wildcard, "wildcards"),
        ];
        for (_, field) in switches.into_iter().filter(|(feature, _)| self.has(*feature)) {
            settings[field] = true.into();
        }
        settings
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) deployment: Deployment,
    pub(super) servers: usize,
    /// How many of the servers are not relays. They have the first numbers.
    pub(super) nodes: usize,
    pub(super) has_data_dir: bool,
    pub(super) is_long: bool,
    pub(super) ending: Ending,
    pub(super) channels: Vec<Spec>,
    pub(super) faults: Vec<Fault>,
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).unwrap()
}

/// Keeps each choice with a probability of one half, but at least one.
fn some<T: Copy>(random: &mut Random, choices: &[T]) -> Vec<T> {
    let kept: Vec<T> = choices.iter().copied().filter(|_| random.coin()).collect();
    if kept.is_empty() { vec![pick(random, choices)] } else { kept }
}

impl Plan {
    pub(super) fn of(seed: u64, ending: Ending) -> Plan {
        let random = &mut Random::new(seed).branch(20);
        let (deployment, nodes, relays) = match seed % 8 {
            0 if ending == Ending::Healed => (Deployment::Node, 1, 0),
            1 | 5 => (Deployment::Relays, 0, 3),
            0 | 4 => (Deployment::ClusterAndRelays, 3, 2),
            _ => (Deployment::Cluster, pick(random, &[3, 3, 3, 3, 3, 3, 4, 5]), 0),
        };
        let stores = match deployment {
            Deployment::ClusterAndRelays => deployment.stores().to_vec(),
            _ => some(random, deployment.stores()),
        };
        let kinds = some(random, &Fault::all_of(deployment));
        let count = if ending == Ending::Healed { random.between(1, 4) } else { random.between(0, 1) };
        let faults: Vec<_> = (0..count).map(|_| pick(random, &kinds)).collect();
        let needs_data_dir = deployment == Deployment::Node
            || stores.iter().any(|store| matches!(store, Feature::Disk | Feature::Queue))
            || faults.iter().any(|fault| fault.needs_data_dir());
        let has_data_dir = deployment != Deployment::Relays && (needs_data_dir || random.coin());
        let is_long = ending == Ending::Healed && seed % LONG_INTERVAL == LONG_INTERVAL - 1;
        let mut plan = Plan {
            deployment,
            servers: nodes + relays,
            nodes,
            has_data_dir,
            is_long,
            ending,
            channels: Vec::new(),
            faults,
        };
        let enabled = some(random, Feature::Memory.options());
        let transports = some(random, &TRANSPORTS);
        let timeouts = some(random, &[4 * SECOND, 10 * SECOND, 20 * SECOND]);
        for namespace in 0..NAMESPACES {
            let store = pick(random, &stores);
            let mut options = store.options().to_vec();
            options.retain(|option| enabled.contains(option) && random.coin());
            if options.contains(&Feature::Unnamed) {
                options.retain(|option| matches!(option, Feature::Unnamed | Feature::Stream | Feature::Webhook));
            }
            let timeout = pick(random, &timeouts);
            for number in 0..CHANNELS_PER_NAMESPACE {
                let name = format!("n{namespace}:{number}");
                let usage = pick(random, &[Usage::Busy, Usage::Occupied, Usage::Expiring]);
                let home = (random.below(3) == 0).then(|| random.below(plan.servers_with(store) as u64) as usize);
                let (consumers, has_send_only_socket) = Default::default();
                let options = options.clone();
                let spec = Spec { name, store, options, timeout, usage, consumers, home, has_send_only_socket };
                plan.channels.push(with_users(spec, &transports, random));
            }
        }
        plan
    }

    /// How many servers have the channels of this store.
    pub(super) fn servers_with(&self, store: Feature) -> usize {
        if store == Feature::Shared { self.servers } else { self.nodes }
    }

    pub(super) fn longest_timeout(&self) -> u64 {
        self.channels.iter().map(|spec| spec.timeout).max().unwrap()
    }

    pub(super) fn namespaces_with(&self, feature: Feature) -> BTreeSet<&str> {
        self.channels.iter().filter(|spec| spec.has(feature)).map(Spec::namespace).collect()
    }

    pub(super) fn namespaces(&self, server: usize, history_size: u64) -> Value {
        let served = self.channels.iter().filter(|spec| server < self.servers_with(spec.store));
        served.map(|spec| (spec.namespace(), spec.settings(history_size))).collect()
    }

    fn settings(&self, server: usize) -> Vec<String> {
        let mut settings = settings::variables(&self.namespaces(server, HISTORY_SIZE), self.deployment.has_engine());
        if self.has_data_dir && server < self.nodes {
            settings.push("WRS_DATA_DIR=data".to_owned());
        }
        settings
    }

    pub(super) fn start_servers(&self, seed: u64, mut random: Random) -> Check<Box<dyn Servers>> {
        if !self.deployment.has_engine() {
            return Ok(Box::new(start_nodes(self.nodes, &self.settings(0), seed)?));
        }
        let engine = pick(&mut random, &[redis::Kind::Single, redis::Kind::Sentinel, redis::Kind::Cluster]);
        let latency = pick(&mut random, &[0, 1, 20]);
        let relays = Relays::start(self.servers - self.nodes, engine, latency, self.settings(self.nodes), random);
        if self.deployment == Deployment::Relays {
            return Ok(Box::new(relays));
        }
        Ok(Box::new(ClusterAndRelays::start(self.nodes, self.settings(0), relays, seed)?))
    }
}

fn with_users(mut spec: Spec, transports: &[Transport], random: &mut Random) -> Spec {
    if spec.usage == Usage::Occupied && !spec.is_kept_by_consumers() {
        spec.usage = Usage::Busy;
    }
    let count = match spec.usage {
        Usage::Busy => random.between(0, 2),
        Usage::Occupied => random.between(1, 2),
        Usage::Expiring => 0,
    };
    spec.consumers = (0..count).map(|_| transport_for(&spec, pick(random, transports))).collect();
    // A connected publisher keeps a named channel from expiring, and a WebSocket on a queue is a worker.
    let can_use_socket = (spec.usage == Usage::Busy || spec.has(Feature::Unnamed)) && !spec.has(Feature::Queue);
    spec.has_send_only_socket = can_use_socket && random.below(3) == 0;
    // Only this transport has the events of presence.
    if spec.has(Feature::Presence) && count > 0 {
        spec.consumers.push(Transport::Multiplexed);
    }
    spec
}
