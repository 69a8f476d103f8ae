//! The parameters that a seed draws: sizes, timeouts, and the kinds and rates of faults.

use core::time::Duration;

use wrs_raft::{Config, ReadMode};

use crate::sim::{DiskFaults, LinkFaults, MICRO, MILLI, Random, Spec};

/// The number of node slots, including nodes that have not joined yet.
pub(crate) const NODES: usize = 9;
/// The maximum number of voters in a configuration.
pub(crate) const VOTERS_MAX: usize = 7;

/// The kinds of faults that a spec can disable.
pub const FAULTS: &[&str] = &[
    "loss",
    "duplicate",
    "late",
    "partition",
    "clog",
    "crash",
    "pause",
    "clock",
    "slow-disk",
    "sync-fail",
    "rot",
    "wipe",
    "members",
    "transfer",
    "campaign",
    "compact",
    "burst",
    "batch",
    "flip",
    "bridge",
    "reads",
    "rejoin",
    "report",
    "lease",
    "codec",
    "memory",
    "chunks",
    "chunk-damage",
];

/// The parameters of one run. Durations are in nanoseconds.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of initial voters. Their ids start at 1.
    pub initial_voters: usize,
    /// The election timeout.
    pub election_timeout: u64,
    /// The configuration that every node starts with, apart from its id, seed, incarnation and `in_memory`.
    pub config: Config,
    /// The network's faults.
    pub link: LinkFaults,
    /// The disks' faults.
    pub disk: DiskFaults,
    /// Whether leaders serve lease reads. Clocks then stay within the drift bound that leases assume.
    pub lease: bool,
    /// The maximum clock drift, in parts per million.
    pub drift_ppm: i32,
    /// Whether clocks jump forward.
    pub jumps: bool,
    /// The mean time between fault actions.
    pub nemesis_mean: u64,
    /// The relative probability of each kind of fault action, in the order of `nemesis::KINDS`.
    pub weights: Vec<u32>,
    /// The mean time until a crashed node restarts.
    pub downtime_mean: u64,
    /// The mean time between a client's requests.
    pub think_mean: u64,
    /// The number of clients.
    pub clients: usize,
    /// The share of requests that are reads, in parts per million.
    pub read_ppm: u32,
    /// The maximum size to which a payload is padded, in bytes.
    pub payload_max: u64,
    /// The mean time to apply a batch of committed entries. With 0, they are applied immediately.
    pub apply_mean: u64,
    /// The number of entries between periodic snapshots. With 0, snapshots are taken only on request.
    pub snapshot_every: u64,
    /// The probability that the flush after an input is delayed, so that inputs are batched, in parts per million.
    pub batch_ppm: u32,
    /// Whether `pre_vote` and `check_quorum` may change when a node restarts.
    pub changes_election_options: bool,
    /// The share of membership changes whose joint configuration the operator must leave explicitly, in parts per
    /// million.
    pub explicit_joint_ppm: u32,
    /// Whether each durable record is reported separately, instead of only the last one of a sync.
    pub report_each: bool,
    /// Whether membership changes specify the incarnation of each node.
    pub specifies_incarnations: bool,
    /// Whether messages are encoded and decoded in transit.
    pub codec: bool,
    /// The share of encoded messages that are corrupted and therefore dropped, in parts per million.
    pub damage_ppm: u32,
    /// For each slot, whether the node keeps its state only in memory. Such a node always restarts as a new
    /// incarnation.
    pub in_memory: [bool; NODES],
    /// The size of a snapshot chunk in bytes. With 0, a snapshot is sent as one message.
    pub chunk_bytes: u64,
    /// The time after which an unacknowledged chunk is sent again.
    pub chunk_retry: u64,
    /// The share of chunks in which a bit is flipped in transit, in parts per million.
    pub chunk_damage_ppm: u32,
    /// The number of padding bytes after the application's state in a snapshot.
    pub snapshot_padding: usize,
    /// Whether a leader aborts its snapshot transfers when it steps down.
    pub aborts_on_step_down: bool,
}

impl Plan {
    /// Draws the plan for the seed of `spec`, without the faults that `spec` disables.
    #[must_use]
    pub fn draw(spec: &Spec) -> Plan {
        let mut random = Random::new(spec.seed).branch(1);
        let random = &mut random;
        let enabled = |name: &str, chance: bool| chance && !spec.is_off(name);
        let initial_voters = *random.pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 7]).unwrap_or(&3);
        let election_timeout = *random.pick(&[100 * MILLI, 200 * MILLI, 300 * MILLI]).unwrap_or(&MILLI);
        let lease = random.below(5) == 0;
        let config = Plan::draw_config(random, election_timeout, lease);
        let optional_rate = |random: &mut Random, max: u64| if random.coin() { random.below(max) as u32 } else { 0 };

        let delay = *random.pick(&[50 * MICRO, 500 * MICRO, 2 * MILLI, 8 * MILLI]).unwrap_or(&MICRO);
        let mut link = LinkFaults {
            loss_ppm: optional_rate(random, 200_000),
            duplicate_ppm: optional_rate(random, 300_000),
            delay_min: delay / 2,
            delay_mean: delay,
            late_ppm: optional_rate(random, 60_000),
            late_max: election_timeout * (1 + random.below(8)),
            ordered: random.below(4) == 0,
        };
        let sync = *random.pick(&[20 * MICRO, 500 * MICRO, 3 * MILLI, 10 * MILLI]).unwrap_or(&MICRO);
        let mut disk = DiskFaults {
            sector_bytes: *random.pick(&[64, 512, 4096]).unwrap_or(&512),
            sync_min: sync / 2,
            sync_mean: sync,
            slow_ppm: optional_rate(random, 50_000),
            slow_max: election_timeout * (1 + random.below(5)),
            fail_ppm: if random.below(4) == 0 { random.below(1_500) as u32 } else { 0 },
            torn_ppm: optional_rate(random, 300_000),
        };
        for (name, rate) in [
            ("loss", &mut link.loss_ppm),
            ("duplicate", &mut link.duplicate_ppm),
            ("late", &mut link.late_ppm),
            ("slow-disk", &mut disk.slow_ppm),
            ("sync-fail", &mut disk.fail_ppm),
        ] {
            *rate = if spec.is_off(name) { 0 } else { *rate };
        }
        let mut has_churn = false;
        let weights = crate::sim::raft::nemesis::KINDS
            .iter()
            .map(|(name, max)| {
                let weight = if random.below(3) == 0 { 0 } else { 1 + random.below(*max) as u32 };
                if spec.is_off(name) || *name == "lease" { 0 } else { weight }
            })
            .collect();
        let mut weights: Vec<u32> = weights;
        let initial_voters = if random.below(4) == 0 {
            // This seed has heavy membership churn: disks are lost, and nodes rejoin with their old ids within one
            // term.
            for (weight, (name, _)) in weights.iter_mut().zip(crate::sim::raft::nemesis::KINDS) {
                *weight = match *name {
                    "lease" => 0,
                    "members" => 60,
                    "rejoin" => 20,
                    "wipe" | "crash" | "compact" | "transfer" => (*weight).max(3),
                    _ => *weight / 3,
                };
                *weight = if spec.is_off(name) { 0 } else { *weight };
            }
            link.late_ppm = if spec.is_off("late") { 0 } else { link.late_ppm.max(30_000) };
            has_churn = true;
            1 + random.below(4) as usize
        } else {
            initial_voters
        };
        let bound = if lease { 400 } else { 100_000 };
        let mut plan = Plan {
            initial_voters,
            election_timeout,
            config,
            link,
            disk,
            lease,
            drift_ppm: if enabled("clock", random.coin()) { 1 + random.below(bound) as i32 } else { 0 },
            jumps: enabled("clock", random.coin()) && !lease,
            nemesis_mean: if has_churn { election_timeout / 3 } else { election_timeout * (1 + random.below(12)) / 4 },
            weights,
            downtime_mean: election_timeout * (1 + random.below(10)) / 2,
            think_mean: *random.pick(&[delay, 5 * MILLI, 20 * MILLI, election_timeout / 2]).unwrap_or(&MILLI),
            clients: 1 + random.below(super::app::CLIENTS as u64) as usize,
            read_ppm: if enabled("reads", random.below(4) > 0) { random.below(700_000) as u32 } else { 0 },
            payload_max: *random.pick(&[16, 64, 64, 2_000]).unwrap_or(&16),
            apply_mean: if random.coin() {
                0
            } else {
                *random.pick(&[MICRO, MILLI, election_timeout / 4]).unwrap_or(&MICRO)
            },
            snapshot_every: *random.pick(&[0, 5, 20, 100]).unwrap_or(&0),
            batch_ppm: if enabled("batch", random.below(3) == 0) { random.below(600_000) as u32 } else { 0 },
            changes_election_options: enabled("flip", random.below(4) == 0) && !lease,
            explicit_joint_ppm: optional_rate(random, 1_000_000),
            report_each: random.coin(),
            specifies_incarnations: random.below(3) > 0,
            codec: enabled("codec", random.below(4) == 0),
            damage_ppm: optional_rate(random, 50_000),
            in_memory: [false; NODES],
            chunk_bytes: 0,
            chunk_retry: 0,
            chunk_damage_ppm: 0,
            snapshot_padding: 0,
            aborts_on_step_down: false,
        };
        if let (true, Some(weight)) = (lease && !spec.is_off("lease"), plan.weights.last_mut()) {
            *weight = 6;
        }
        plan.config.apply_at_once = plan.apply_mean == 0 && random.coin();
        plan.draw_memory(spec);
        plan.draw_chunks(spec);
        plan
    }

    /// One seed in four sends snapshots in chunks. It also compacts its logs often, so that many snapshots are needed.
    fn draw_chunks(&mut self, spec: &Spec) {
        let random = &mut Random::new(spec.seed).branch(8);
        if random.below(4) > 0 || spec.is_off("chunks") {
            return;
        }
        self.chunk_bytes = *random.pick(&[5, 16, 40, 400]).unwrap_or(&16);
        self.snapshot_padding = if random.coin() { random.below(self.chunk_bytes * 24) as usize } else { 0 };
        self.chunk_retry = (self.link.delay_mean * 4).max(self.election_timeout / (1 + random.below(10)));
        let damage = if random.coin() { random.below(150_000) as u32 } else { 0 };
        self.chunk_damage_ppm = if spec.is_off("chunk-damage") { 0 } else { damage };
        self.aborts_on_step_down = random.coin();
        self.snapshot_every = if self.snapshot_every == 0 { 20 } else { self.snapshot_every.min(20) };
        self.config.log_tail_entries = self.config.log_tail_entries.min(3);
    }

    /// One seed in six has in-memory nodes: either all nodes, or a random subset. After each crash, such a node must be
    /// removed, added again and promoted, so these seeds change the membership often.
    fn draw_memory(&mut self, spec: &Spec) {
        let random = &mut Random::new(spec.seed).branch(7);
        let all = random.coin();
        if random.below(6) > 0 || spec.is_off("memory") {
            return;
        }
        for is_in_memory in &mut self.in_memory {
            *is_in_memory = all || random.coin();
        }
        self.initial_voters = if random.below(4) == 0 { self.initial_voters } else { self.initial_voters.max(3) };
        self.nemesis_mean = self.nemesis_mean.min(self.election_timeout / 2);
        for (weight, (name, _)) in self.weights.iter_mut().zip(crate::sim::raft::nemesis::KINDS) {
            *weight = match *name {
                _ if spec.is_off(name) => 0,
                "members" => 60,
                "crash" => (*weight).max(8),
                "compact" | "transfer" => (*weight).max(3),
                _ => *weight,
            };
        }
    }

    fn draw_config(random: &mut Random, election_timeout: u64, lease: bool) -> Config {
        let mut config = Config::new(wrs_raft::NodeId(1));
        config.election_timeout = Duration::from_nanos(election_timeout);
        config.heartbeat_interval = Duration::from_nanos(election_timeout / random.between(3, 10));
        config.pre_vote = random.below(5) > 0;
        config.check_quorum = lease || random.below(5) > 0;
        config.reads = if lease { ReadMode::Lease { drift_ppm_max: 1_000 } } else { ReadMode::Quorum };
        config.forward_proposals = random.below(4) == 0;
        config.apply_before_persisted = random.below(6) == 0;
        config.append_bytes_max = *random.pick(&[1, 100, 1_000, 1 << 20]).unwrap_or(&1);
        config.inflight_messages_max = *random.pick(&[1, 2, 4, 256]).unwrap_or(&256);
        config.inflight_bytes_max = config.append_bytes_max.max(*random.pick(&[1, 2_000, 1 << 24]).unwrap_or(&1));
        config.uncommitted_bytes_max = *random.pick(&[100, 5_000, 1 << 26]).unwrap_or(&1);
        config.proposals_max = *random.pick(&[4, 65_536]).unwrap_or(&4);
        config.applying_bytes_max = *random.pick(&[1, 300, 1 << 24]).unwrap_or(&1);
        config.reads_max = *random.pick(&[3, 65_536]).unwrap_or(&3);
        config.log_tail_entries = *random.pick(&[0, 0, 3, 30, u64::MAX]).unwrap_or(&0);
        config
    }
}
