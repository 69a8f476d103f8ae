//! Acknowledged messages stay readable through ordinary operations: pauses, restarts, scale-down and memory pressure.
//!
//! A run has many channels with histories and links of limited bandwidth, so that copying histories takes time. The seed selects
//! one scenario. The operator in it waits for nothing but `/readyz` and the exit of a process.

mod faults;
mod memory;
mod workload;

use std::time::Duration;

use wrs_core::config::Config;

use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::world::World;
use crate::sim::Random;
use workload::Workload;

/// `WRS_HISTORY_MEMORY` in the scenarios about memory.
const SMALL_MEMORY: usize = 64 << 10;

/// What happens in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// A node, or one of its shards, stops running for up to 10 s. Or its network does.
    Pause,
    /// No node reaches another for up to two minutes.
    Outage,
    /// Two nodes get SIGTERM at about the same time.
    ScaleDown,
    /// Each node is restarted as soon as the previous one is ready.
    RollingRestart,
    /// A node crashes while another one is stopping.
    CrashDuringStop,
    /// A node crashes and returns. Another one crashes as soon as all are ready.
    CrashAfterReady,
    /// Idempotency keys alone would exceed the memory limit.
    ManyKeys,
    /// One history needs most of the memory of a node that has many shards.
    LargeHistory,
}

impl Scenario {
    /// The scenario of a seed. Pauses have the most variants, so they get the most seeds.
    pub fn of(seed: u64) -> Scenario {
        match seed % 10 {
            0 => Scenario::ScaleDown,
            1 => Scenario::RollingRestart,
            2 => Scenario::CrashDuringStop,
            3 => Scenario::CrashAfterReady,
            4 => Scenario::ManyKeys,
            5 => Scenario::LargeHistory,
            6 => Scenario::Outage,
            _ => Scenario::Pause,
        }
    }
}

/// Runs one seed. Returns the number of acknowledged messages that were read back.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let root = Random::new(seed);
    let scenario = Scenario::of(seed);
    let mut world = World::with_plan(plan(seed, scenario, &root), &root);
    world.form_cluster();
    let mut load = Workload::new(world);
    let result = match scenario {
        Scenario::Pause => faults::pause(&mut load),
        Scenario::Outage => faults::outage(&mut load),
        Scenario::ScaleDown => faults::scale_down(&mut load),
        Scenario::RollingRestart => faults::rolling_restart(&mut load),
        Scenario::CrashDuringStop => faults::crash_during_stop(&mut load),
        Scenario::CrashAfterReady => faults::crash_after_ready(&mut load),
        Scenario::ManyKeys => memory::many_keys(&mut load),
        Scenario::LargeHistory => memory::large_history(&mut load),
    };
    let state = &load.world.state;
    let result = state.model.violation.clone().map_or(result, Err);
    result.map_err(|reason| format!("seed {seed} ({scenario:?}) at {:.3} s: {reason}", state.now() as f64 / 1e9))
}

fn plan(seed: u64, scenario: Scenario, root: &Random) -> Plan {
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), ..Aim::default() };
    let mut plan = Plan::of(seed, aim, &mut root.branch(1));
    plan.nodes = match scenario {
        Scenario::Pause | Scenario::RollingRestart | Scenario::CrashAfterReady => pick(random, &[3, 3, 4, 5]),
        Scenario::ScaleDown => pick(random, &[3, 4, 5, 5]),
        Scenario::CrashDuringStop => 5,
        Scenario::Outage => pick(random, &[2, 3, 4, 5, 5]),
        Scenario::ManyKeys | Scenario::LargeHistory => pick(random, &[1, 3]),
    };
    plan.slots = plan.nodes;
    let shards: &[u16] = if scenario == Scenario::LargeHistory { &[4, 8, 16] } else { &[1, 2, 2, 3] };
    plan.shards = (0..plan.slots).map(|_| pick(random, shards)).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    // A stopped node with a data directory remains a voter, so fewer than five cannot do without two.
    plan.memory = random.coin() || scenario == Scenario::ScaleDown && plan.nodes < 5;
    plan.forming = Forming::Seeds;
    plan.nemesis = Nemesis::default();
    plan.link_window = 4_000;
    let defaults = Config::default();
    let is_about_memory = matches!(scenario, Scenario::ManyKeys | Scenario::LargeHistory);
    plan.config = Config {
        message_bytes_max: 2_000,
        send_buffer_bytes_max: 1 << 20,
        peer_window_bytes: pick(random, &[4_000, 10_000]),
        channels_max: 1_000,
        list_chunk: 4,
        history_bytes_max: if is_about_memory { SMALL_MEMORY } else { defaults.history_bytes_max },
        heartbeat: defaults.heartbeat,
        election_timeout_min: defaults.election_timeout_min,
        election_timeout_max: defaults.election_timeout_max,
        drain_delay: Duration::from_millis(pick(random, &[0, 0, 500])),
        drain_timeout: Duration::from_secs(20),
        ..plan.config
    };
    plan
}
