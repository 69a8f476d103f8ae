//! The parameters that a seed determines before a run: the nodes, how they form a cluster, the faults and the duration.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use wrs_core::boot::Boot;
use wrs_core::config::{Config, NodeAddress, Options, Secret};
use wrs_core::unstable::control_plane::{Founders, VERSION};
use wrs_core::unstable::id::NodeId;
use wrs_core::unstable::members::Member;
use wrs_core::unstable::settings::PROTOCOL_MIN;

use super::single_node::plan::Alone;
use crate::kit::pages;
use crate::sim::{MILLI, Random};

/// The cluster port of every node.
pub const NODE_PORT: u16 = 4000;
/// The name that resolves to all nodes.
pub const DNS_NAME: &str = "wrs-headless";
/// The value of `WRS_DOMAIN` in runs that use it. It resolves to a load balancer in front of all nodes.
pub const DOMAIN: &str = "wrs.example";
/// The port of the HTTP API.
pub const API_PORT: u16 = 8080;

/// The wall-clock time at which a run with [`Plan::options`] starts, in seconds since 1970.
pub const UNIX_START: u64 = 1_700_000_000;

/// How the nodes find each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Forming {
    /// The nodes start as members of one cluster.
    Given,
    /// `WRS_SEEDS` lists the addresses.
    Seeds,
    /// `WRS_SEEDS` is one name that resolves to all.
    Dns,
    /// Each node bootstraps its own cluster, and an operator then joins it to the others.
    ByHand,
    /// `WRS_DOMAIN` names a load balancer in front of the nodes.
    Domain,
}

/// The relative weight of each kind of fault. A weight of 0 disables it.
#[derive(Clone, Debug, Default)]
pub struct Nemesis {
    /// The mean time between faults, in milliseconds, or 0 for no faults.
    pub mean_ms: u64,
    /// `kill -9` or a power cut.
    pub crash: u32,
    /// SIGTERM.
    pub drain: u32,
    /// SIGSTOP.
    pub pause: u32,
    /// A network partition, in one or both directions.
    pub partition: u32,
    /// A connection between nodes breaks at a random byte, possibly after garbage.
    pub cut: u32,
    /// A link delivers nothing for a while.
    pub stall: u32,
    /// Something other than a node connects to the cluster port.
    pub stranger: u32,
    /// A new node joins.
    pub newcomer: u32,
    /// A disk fails, hangs or fills up.
    pub disk: u32,
    /// Connection attempts between nodes are refused for a while.
    pub refuse: u32,
    /// A connection between nodes goes silent for good, while new ones work.
    pub drop: u32,
    /// A node's process or network pauses for at most the length of a lease.
    pub blip: u32,
    /// No node reaches any other, often for so long that they close their clients.
    pub outage: u32,
}

/// Options that steer a run towards races, such as messages that cross during a membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Aim {
    /// Whether each fault and membership change triggers a burst of joins, leaves and messages on one channel.
    pub rush: bool,
    /// The maximum random delay in waking a shard's thread, in microseconds.
    pub lag_us: u64,
    /// How long a shard needs for an input, and again for each 64 bytes that it reads. Without that, no load can saturate it.
    pub input_cost_ns: u64,
    /// Whether one shard's thread may stall for longer than a lease while the node's other shards keep running.
    pub hang: bool,
    /// Whether more nodes may be unavailable at once than the cluster tolerates (`WRS_SIM_HARSH`).
    pub harsh: bool,
    /// Whether a rolling upgrade is in progress. Restarted and new nodes then use the newest version of the cluster protocol, and
    /// clients also create channels with a history.
    pub upgrade: bool,
    /// Whether new nodes support only the oldest protocol version.
    pub straggler: bool,
    /// Whether the first node accepts messages that are too large for the links of the others.
    pub uneven_limits: bool,
    /// Whether all nodes have disks, and disk faults are the most frequent kind (`WRS_SIM_DISKS`).
    pub disks: bool,
}

impl Aim {
    /// Draws the options from separate random streams, so that a seed can be rerun with other options and the same plan.
    pub fn of(seed: u64) -> Aim {
        let random = &mut Random::new(seed).branch(4);
        let [harsh, disks] = ["WRS_SIM_HARSH", "WRS_SIM_DISKS"].map(|name| std::env::var_os(name).is_some());
        let upgrade = Random::new(seed).branch(5).below(4) == 0;
        if random.below(4) == 0 {
            return Aim { harsh, disks, upgrade, ..Aim::default() };
        }
        let lag_us = pick(random, &[0, 500, 4_000, 20_000]);
        let hang = random.below(3) == 0;
        Aim { harsh, disks, upgrade, rush: true, lag_us, hang, ..Aim::default() }
    }
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed that the plan was drawn from.
    pub seed: u64,
    /// The initial number of nodes.
    pub nodes: usize,
    /// The number of node slots, including those for nodes that join later.
    pub slots: usize,
    /// The number of shards of the node in each slot.
    pub shards: Vec<u16>,
    /// How the nodes form a cluster.
    pub forming: Forming,
    /// Settings beyond `config`, such as namespaces and JWT keys. With them, nodes also know the wall-clock time.
    pub options: Option<Options>,
    /// Whether the nodes run without a data directory.
    pub memory: bool,
    /// Parts per million by which each node's clock is off.
    pub drift_ppm: Vec<i32>,
    /// Whether the run performs only a random subset of the final probes.
    pub short: bool,
    /// The duration of the random phase, in milliseconds.
    pub span_ms: u64,
    /// The mean time between client actions, in microseconds.
    pub act_us: u64,
    /// The maximum number of concurrent channel clients.
    pub conns_max: usize,
    /// The number of existing channels at which clients stop creating more.
    pub channels_max: usize,
    /// The maximum padding of a message, in bytes.
    pub payload_max: u64,
    /// The maximum number of messages in one client action.
    pub burst: u64,
    /// Whether some channels have a short timeout.
    pub timeouts: bool,
    /// Whether channels are deleted and reset.
    pub deletes: bool,
    /// The network delay between nodes in nanoseconds: the minimum, and the mean of the random addition.
    pub delay: (u64, u64),
    /// The weights of the faults.
    pub nemesis: Nemesis,
    /// The options that steer the run towards races.
    pub aim: Aim,
    /// The configuration that all nodes share.
    pub config: Config,
    /// The window of a connection between nodes, in bytes.
    pub link_window: usize,
    /// The client behavior in a single-node run, or `None` for a cluster.
    pub alone: Option<Alone>,
}

/// Picks a random element.
pub(super) fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl Plan {
    /// Draws the plan for a seed.
    pub fn of(seed: u64, aim: Aim, random: &mut Random) -> Plan {
        let nodes = pick(random, &[1, 2, 2, 3, 3, 3, 3, 4, 5, 5]);
        let slots = nodes + pick(random, &[0, 0, 1, 2]);
        let shards = (0..slots).map(|_| pick(random, &[1, 1, 1, 2, 2, 3, 4])).collect();
        let memory = random.below(3) > 0;
        // Heartbeats cost events even in an idle cluster, so few runs use fast ones.
        let slow_timings = [(300, 2_000, 3_000), (300, 1_000, 1_500), (300, 1_000, 1_500), (100, 600, 900)];
        let (heartbeat, election_min, election_max) =
            if random.below(8) == 0 { (50, 300, 600) } else { pick(random, &slow_timings) };
        let message_bytes_max = pick(random, &[600, 2_000]);
        let config = Config {
            message_bytes_max,
            send_buffer_bytes_max: pick(random, &[4, 16, 64]) * message_bytes_max,
            body_bytes_max: 1_000,
            header_bytes_max: 2_000,
            read_buffer_bytes: pick(random, &[500, 4_096, 65_536]),
            peer_window_bytes: pick(random, &[1_000, 4_000, 30_000, 1 << 20]),
            pending_assignments_max: pick(random, &[8, 100, 16_384]),
            // It also sets the size of a step after a membership change: 16, 4 or 1.
            list_chunk: pick(&mut Random::new(seed).branch(9), &[4, 4, 2, 1]),
            ping_interval: None,
            handshake_timeout: ms(10_000),
            keepalive_timeout: ms(75_000),
            drain_timeout: ms(pick(random, &[6_000, 10_000])),
            heartbeat: ms(heartbeat),
            election_timeout_min: ms(election_min),
            election_timeout_max: ms(election_max),
            snapshot_length: pick(random, &[4, 20, 10_000]),
            startup_delay_max: ms(pick(random, &[100, 1_000])),
            cluster_secret: Some(Secret::new("a secret of the simulation")),
            bind: std::net::IpAddr::from([0, 0, 0, 0]),
            channels_max: pick(random, &[6, 1_000, 1_000]),
            ..Config::default()
        };
        let forming = pick(
            random,
            &[
                Forming::Given,
                Forming::Given,
                Forming::Given,
                Forming::Seeds,
                Forming::Dns,
                Forming::ByHand,
                Forming::Domain,
            ],
        );
        // A data directory starts with the cluster's bootstrap, which a preformed cluster skips.
        let memory = memory || forming == Forming::Given;
        let (memory, forming) = match forming {
            _ if !aim.disks => (memory, forming),
            Forming::Given => (false, Forming::Seeds),
            other => (false, other),
        };
        let has_no_faults = random.below(6) == 0;
        let weight = |random: &mut Random, value: u32| if random.below(3) > 0 { value } else { 0 };
        let network_random = &mut Random::new(seed).branch(10);
        let nemesis = Nemesis {
            mean_ms: if has_no_faults { 0 } else { pick(random, &[300, 1_000, 3_000]) },
            crash: weight(random, 3),
            drain: weight(random, 2),
            pause: weight(random, 3),
            partition: weight(random, 4),
            cut: weight(random, 4),
            stall: weight(random, 2),
            stranger: weight(random, 1),
            newcomer: weight(random, 2),
            disk: if memory { 0 } else { weight(random, 1) + if aim.disks { 12 } else { 0 } },
            refuse: weight(random, 1),
            drop: weight(network_random, 3),
            blip: weight(network_random, 3),
            outage: weight(network_random, 1),
        };
        // With one initial node, allow only one new node. Two would be a majority of the addresses that the name resolves to.
        let slots = if forming == Forming::Dns && nodes == 1 { slots.min(2) } else { slots };
        // Most runs are short, so that many seeds can be tried. The long ones cover slow processes.
        let long = random.below(8) == 0 || aim.disks;
        let (span_ms, speedup) =
            if long { (pick(random, &[4_000, 8_000, 15_000]), 1) } else { (pick(random, &[300, 700, 1_500]), 4) };
        let nemesis = Nemesis { mean_ms: nemesis.mean_ms / speedup, ..nemesis };
        Plan {
            options: None,
            seed,
            nodes,
            slots,
            shards,
            forming,
            memory,
            drift_ppm: (0..slots).map(|_| random.below(20_001) as i32 - 10_000).collect(),
            short: !long,
            span_ms,
            act_us: pick(random, &[2_000, 5_000, 20_000]),
            conns_max: pick(random, &[8, 16, 30]),
            channels_max: pick(random, &[2, 3, 6]),
            payload_max: pick(random, &[8, 60, 400]),
            burst: pick(random, &[1, 4, 20]),
            timeouts: random.below(4) == 0,
            deletes: random.below(2) == 0,
            delay: pick(random, &[(20_000, 20_000), (200_000, 300_000), (1_000_000, 5_000_000)]),
            nemesis,
            aim,
            link_window: pick(random, &[4_000, 100_000, 1 << 20]),
            alone: None,
            // A long timeout exposes a subscription that would otherwise wait forever.
            config: Config { admission_timeout: ms(pick(random, &[10_000, 300_000])), ..config },
        }
    }

    /// The length of a lease, in nanoseconds.
    pub fn lease(&self) -> u64 {
        (self.config.election_timeout_min * 3 / 4).as_nanos() as u64
    }

    /// The approximate time from a killed node's last message until the leader evicts it, in nanoseconds.
    pub fn eviction_delay_after_kill(&self) -> u64 {
        self.lease() + self.lease() / 10 + 100 * MILLI
    }

    /// The same for a silent node, whose link must first time out and then gets time to reconnect.
    pub fn eviction_delay(&self) -> u64 {
        let reconnect = self.eviction_delay_after_kill() - self.config.heartbeat.as_nanos() as u64;
        self.config.election_timeout_min.as_nanos() as u64 + reconnect.min(1_500 * MILLI) + 50 * MILLI
    }

    /// The address of the node in a slot.
    pub fn address(slot: usize) -> NodeAddress {
        NodeAddress { host: format!("10.0.0.{}", slot + 1), port: Some(NODE_PORT) }
    }

    /// Whether the process `pid` in a slot uses the newest version of the cluster protocol.
    pub fn is_upgraded(&self, slot: usize, pid: u64) -> bool {
        self.aim.upgrade && (pid > 1 || slot >= self.nodes)
    }

    /// The configuration of the node in a slot.
    pub fn config_of(&self, slot: usize) -> Config {
        let mut config = self.config.clone();
        config.shards = self.shards[slot];
        if self.aim.uneven_limits && slot == 0 {
            config.message_bytes_max = super::unsendable::LARGE_BYTES;
        }
        config.node_port = NODE_PORT;
        config.node_address = Some(Plan::address(slot));
        config.data_dir = (!self.memory).then(|| PathBuf::from("data"));
        match self.forming {
            Forming::Given | Forming::Seeds => config.seeds = (0..self.nodes).map(Plan::address).collect(),
            Forming::Dns => {
                config.seeds = vec![NodeAddress { host: DNS_NAME.to_owned(), port: Some(NODE_PORT) }];
                config.cluster_size = Some(self.nodes as u16);
            }
            Forming::ByHand => {}
            Forming::Domain => {
                config.domain = DOMAIN.to_owned();
                config.public_api_port = Some(API_PORT);
            }
        }
        config
    }

    /// The initial membership of a preformed cluster, as seen by the node in a slot.
    fn founders(&self, slot: usize) -> Founders {
        let id = |slot: usize| NodeId(1 + slot as u64);
        let member = |slot: usize| Member {
            incarnation: 1 + slot as u64,
            address: Plan::address(slot),
            shards: self.shards[slot],
            version: if self.aim.upgrade { PROTOCOL_MIN } else { VERSION },
            session: None,
        };
        let members = (0..self.nodes).map(|slot| (id(slot), member(slot))).collect();
        Founders { cluster: 1 + self.seed, own: id(slot), members }
    }

    /// The boot parameters of the node in a slot.
    pub fn boot(&self, slot: usize, pid: u64) -> Boot {
        let mut key = [9; 32];
        key[..8].copy_from_slice(&self.seed.to_le_bytes());
        key[8..16].copy_from_slice(&(slot as u64).to_le_bytes());
        key[16..24].copy_from_slice(&pid.to_le_bytes());
        let config = self.config_of(slot);
        let older = self.aim.upgrade && !self.is_upgraded(slot, pid) || self.aim.straggler && slot >= self.nodes;
        let protocol = if older { PROTOCOL_MIN } else { config.protocol };
        Boot {
            config: Arc::new(Config { protocol, ..config }),
            pages: Some(pages::fixed()),
            key,
            public_port: API_PORT,
            node_port: NODE_PORT,
            stored: None,
            founders: (self.forming == Forming::Given && pid == 1 && slot < self.nodes).then(|| self.founders(slot)),
        }
    }
}
