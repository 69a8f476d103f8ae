//! The plan of the cluster for a durable run.

use wrs_core::config::{Config, Options};

use crate::sim::Random;
use crate::sim::cluster::plan::{Aim, Forming, Nemesis, Plan, pick};

pub(super) const SNAPSHOT_LENGTH: u64 = 4;

/// With an odd seed, the partitions on this thread work in small steps and pages.
pub(super) fn plan(seed: u64, root: &Random) -> Plan {
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), harsh: true, ..Aim::default() };
    let mut plan = Plan::of(seed, aim, &mut root.branch(1));
    let (nodes, slots) = pick(random, &[(3, 3), (3, 3), (3, 3), (4, 4), (3, 4), (2, 3), (1, 1)]);
    plan.nodes = nodes;
    plan.slots = slots;
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.memory = false;
    plan.forming = Forming::Seeds;
    plan.options = Some(Options::default());
    plan.nemesis =
        Nemesis { crash: 1, partition: 2, cut: 4, stall: 1, newcomer: 3, drop: 1, outage: 1, ..Nemesis::default() };
    plan.config = Config { channels_max: 1_000, snapshot_length: SNAPSHOT_LENGTH as _, ..plan.config };
    wrs_storage::steps::set_small(seed % 2 == 1);
    plan
}
