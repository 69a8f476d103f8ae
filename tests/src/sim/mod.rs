//! The deterministic simulators, and their building blocks. `tests/SIMULATORS.md` says what each simulator covers.
//!
//! The simulators are `cluster`, `raft`, `reconnect`, `recovery`, `shared`, `stopping`, `swarm` and `waiting`. `stage` runs scenarios
//! that are written as asynchronous functions.
//!
//! The building blocks below do not depend on the simulated system. A *world* owns the state machines under test, an [`Agenda`] of future
//! events, one [`Network`], and a [`Disk`] and a [`Clock`] per node. Every decision comes from a [`Random`] that is
//! derived from the seed, so a [`Spec`], which is one line of text, replays a run exactly.
//!
//! | Module | Contents |
//! |---|---|
//! | `random` | A seeded random number generator with independent branches |
//! | `agenda` | The event queue |
//! | `clock` | A monotonic clock with drift and forward jumps |
//! | `network` | Directed links with loss, duplication, delay, reordering and partitions |
//! | `disk` | Files with lost or torn writes, slow or failed syncs, and corruption |
//! | `model` | Sequential specifications of services |
//! | `oracle` | Linearizability checkers |
//! | `spec` | The line of text that identifies a run |
//! | `runner` | Runs many seeds in parallel, and reports a replay command for each failure |
//! | `shrink` | Reduces a failing spec to a smaller one that still fails |

pub mod agenda;
pub mod clock;
pub mod disk;
pub mod model;
pub mod network;
pub mod oracle;
pub mod random;
pub mod runner;
pub mod shrink;
pub mod spec;

pub mod cluster;
pub mod raft;
pub mod reconnect;
pub mod recovery;
#[expect(missing_docs, reason = "only the tests of this package use it")]
pub mod shared;
mod stage;
pub mod stopping;
pub mod swarm;
pub mod waiting;

pub use agenda::Agenda;
pub use clock::Clock;
pub use disk::{Crash, Disk, DiskFaults, FileId, SyncResult};
pub use network::{LinkFaults, Network, Partition};
pub use random::{Digest, Random};
pub use runner::{Coverage, Outcome, Scenario, Violation};
pub use spec::Spec;

/// One microsecond in the simulator's unit of time, the nanosecond.
pub const MICRO: u64 = 1_000;
/// One millisecond.
pub const MILLI: u64 = 1_000_000;
/// One second.
pub const SECOND: u64 = 1_000_000_000;
