//! Simulates clusters of real [`wrs_raft::Raft`] state machines with faulty networks, disks and clocks.
//!
//! The state machines are the production code. Only their environment is simulated. Each seed draws its own mix of
//! faults (swarm testing). A run starts with a *safety phase*, in which any fault may occur. In the *liveness phase*
//! that follows, a random quorum (the *core*) is healed and must elect a leader, commit and converge.
//!
//! Invariants are checked after every event against a history that is kept outside the state machines. At the end of a
//! run, the operations of all clients are checked for linearizability.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | The parameters that a seed draws: sizes, timeouts and fault rates |
//! | `world` | The cluster and its event loop, which turns events into inputs |
//! | `actions` | Performs the actions that the state machines return |
//! | `restarts` | Bootstrap, crashes, restarts and disk loss |
//! | `node` | The state of one node: state machine, disk, clock and application |
//! | `wal` | The write-ahead log on the faulty disk, and its recovery |
//! | `app` | The replicated application: registers with client sessions |
//! | `client` | The workload, and the checks of its responses |
//! | `transfer` | Chunked snapshot transfers |
//! | `linearizability` | The linearizability check |
//! | `nemesis` | Fault injection and membership changes |
//! | `history` | The record of writes, commits and elections that the checks use |
//! | `check` | The safety invariants |
//! | `liveness` | The liveness phase |
//! | `memory` | Nodes that keep their state only in memory |
//! | `exhaust` | An exhaustive search of the states of a three-node cluster |

/// Whether the given mutant of the driver or the application is enabled. See `crate::raft_mutation`.
macro_rules! fault {
    ($name:ident) => {
        crate::raft_mutation::is_on(crate::raft_mutation::Mutant::$name)
    };
}

mod actions;
pub mod app;
mod check;
mod client;
pub mod exhaust;
mod history;
mod linearizability;
mod liveness;
mod memory;
mod nemesis;
mod node;
mod plan;
mod restarts;
mod transfer;
mod wal;
mod world;

use crate::sim::{Coverage, Outcome, Scenario, Spec};

pub use plan::{FAULTS, Plan};
pub use world::World;

/// Coverage counters that a run of many seeds must hit. Passing proves little if these states were never reached.
const REQUIRED_COVERAGE: &[&str] = &[
    "elections while joint",
    "commits while joint",
    "snapshots installed",
    "truncations",
    "rot found",
    "reads",
    "voters again after losing all",
    "transfers done",
    "transfers resumed",
    "transfers interrupted",
    "transfers of nothing new",
    "chunks refused",
];

/// Returns the required coverage counters that were never hit, plus `UNDECIDED` if a linearizability check gave up. The
/// list is empty if the coverage is sufficient.
#[must_use]
pub fn missing_coverage(coverage: &Coverage) -> Vec<&'static str> {
    let mut missing_coverage: Vec<&str> =
        REQUIRED_COVERAGE.iter().copied().filter(|counter| coverage.count(counter) == 0).collect();
    missing_coverage.extend((coverage.count(UNDECIDED) > 0).then_some(UNDECIDED));
    missing_coverage
}

/// The coverage counter of histories for which the linearizability check ran out of steps.
const UNDECIDED: &str = "histories undecided";

/// The scenario that simulates one Raft cluster per seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftCluster;

impl Scenario for RaftCluster {
    fn faults(&self) -> &'static [&'static str] {
        FAULTS
    }

    fn run(&self, spec: &Spec, trace: bool) -> Outcome {
        World::new(spec, trace).run()
    }
}
