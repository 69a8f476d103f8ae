//! A deterministic simulation of single nodes and whole clusters under faults.
//!
//! Real [`Shard`](wrs_core::shard::Shard)s, with the real Raft implementation, run in virtual time on simulated connections,
//! disks and queues. The seed determines the nodes, the clients and the faults: nodes crash, pause, stop, join and restart, links
//! break, stall or work in one direction only, and disks lose unsynced writes. A model checks the product's guarantees
//! throughout. At the end all faults are healed, and the cluster must work again. A seed replays a run byte for byte.
//!
//! Each node has a *slot*, which it keeps across restarts. *True time* is the simulator's clock, from which each node's clock
//! drifts. Times are in nanoseconds unless stated otherwise.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | The parameters that a seed determines before the run |
//! | `net`, `data_directory` | Simulated connections, and a data directory on a simulated disk |
//! | `state`, `world`, `iteration` | The simulated host, the event loop, and one iteration of a shard |
//! | `clients`, `bursts` | Random clients, and bursts of activity around faults |
//! | `nemesis` | Fault injection |
//! | `model` | The expected state of channels, clients and messages |
//! | `checks` | Checks of responses, of frames, and of each message's delivery |
//! | `flow` | The bytes that pass through a client's socket |
//! | `phases`, `membership_change`, `scenarios`, `probes` | Forming and healing a cluster, staged races, and the final checks |
//! | `single_node` | Single-node runs, with no node faults but every kind of client |
//! | `replay` | Running many seeds from a test |
//! | `histories`, `webhooks` | Histories, with readers that resume and with webhooks |
//! | `retention` | Many histories through pauses, restarts, scale-down and memory pressure, over slow links |
//! | `rechecks`, `backend` | Rights from the backend |
//! | `pusher_presence`, `presence` | Presence on Pusher's channels, and on channels in the catalogue |
//! | `durable`, `storage_thread` | Durable histories and work queues, and each node's part of the partition |
//! | `driven`, `servers` | A cluster whose clients and endpoints are those of another simulation |
//! | `version_race` | A race between the join of an older node and a change that it could not read |
//! | `group_controls` | The priorities, pauses and cancels of a queue's groups, through an upgrade and a crash |
//! | `unsendable` | A message that is too large for its link |
//! | `evictions` | Which faults lead to an eviction, and when |
//! | `races` | Staged races around the start or the eviction of a node |

mod backend;
pub(crate) mod beside_relays;
pub mod boot;
pub mod bursts;
pub mod checks;
pub mod clients;
pub mod closing;
pub mod conversions;
pub mod data_directory;
pub(crate) mod driven;
pub mod durable;
pub mod endless_load;
mod endpoint;
pub mod engine_leases;
pub mod event_reader;
pub mod evictions;
pub mod flow;
pub mod flushes;
pub mod group_controls;
pub mod handovers;
pub mod histories;
pub mod iteration;
pub mod membership_change;
pub mod model;
pub mod multicasts;
pub mod nemesis;
pub mod net;
mod phases;
pub mod plan;
pub mod presence;
pub mod probes;
pub mod punctuality;
pub mod pusher_presence;
pub mod races;
pub mod rechecks;
pub mod replay;
pub mod retention;
pub mod retries;
pub mod scenarios;
pub(crate) mod servers;
pub mod single_node;
pub mod state;
mod storage_thread;
pub mod unsendable;
pub mod version_race;
pub mod webhook_expiry;
mod webhooks;
pub mod world;

use std::collections::BTreeMap;

use plan::{Aim, Forming};
use state::Event;
use world::World;

use crate::sim::{MILLI, SECOND};

/// A run is extended until the shards have handled this many inputs.
const EVENTS_MIN: u64 = 2_000;
/// The longest such extension, in seconds. A single node may pause for a minute, and more than once.
const EXTENSION_SECONDS_MAX: u64 = 300;

/// Statistics of a successful run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The number of inputs that the shards handled.
    pub events: u64,
    /// The number of messages queued for receivers.
    pub deliveries: u64,
    /// The number of client connections.
    pub conns: usize,
    /// The number of channels created.
    pub channels: usize,
    /// How often the nodes sent each close code.
    pub codes: BTreeMap<u16, u64>,
    /// How often the nodes responded with each HTTP status.
    pub statuses: BTreeMap<u16, u64>,
    /// The duration of the run, in virtual nanoseconds.
    pub time: u64,
    /// A hash of the run's inputs and outputs, to check that a seed replays exactly.
    pub digest: u64,
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<Report, String> {
    run_with_aim(seed, Aim::of(seed))
}

/// Runs one seed with the given `aim` instead of the one that the seed selects.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run_with_aim(seed: u64, aim: Aim) -> Result<Report, String> {
    let mut world = World::new(seed, aim);
    if world.state.trace {
        eprintln!("{:#?}", world.state.plan);
    }
    world.form_cluster();
    if aim.disks && !world.has_violation() {
        // The nemesis counts a node as unavailable until it has settled, and would inject few disk faults before then.
        world.run_for(nemesis::SETTLING_TIME);
    }
    // Slow disks and threads can cost a lease, and clusters that were formed without seeds may still be merging.
    let plan = &world.state.plan;
    if plan.memory && aim.lag_us == 0 && !matches!(plan.forming, Forming::ByHand | Forming::Domain) {
        world.state.model.healthy_since = Some(world.state.now());
    }
    if !world.has_violation() {
        world.state.agenda.after(0, Event::ClientAction);
        if world.state.plan.nemesis.mean_ms > 0 {
            world.state.agenda.after(world.state.plan.nemesis.mean_ms * MILLI, Event::FaultDue);
        }
        world.run_for(world.state.plan.span_ms * MILLI);
        for _ in 0..EXTENSION_SECONDS_MAX {
            if world.state.model.now.tick < EVENTS_MIN {
                world.run_for(SECOND);
            }
        }
    }
    for phase in [World::heal, World::check_healed_cluster, |world: &mut World| world.state.model.check_deliveries()] {
        if world.has_violation() {
            break;
        }
        phase(&mut world);
    }
    world.report()
}

impl World {
    /// Returns the run's statistics, or the first violation.
    fn report(&self) -> Result<Report, String> {
        let state = &self.state;
        if let Some(violation) = &state.model.violation {
            let seed = state.plan.seed;
            let time = state.now() as f64 / 1e9;
            let tick = state.model.now.tick;
            return Err(format!("seed {seed} at {time:.6} s, event {tick}: {violation}"));
        }
        Ok(Report {
            events: state.model.now.tick,
            deliveries: state.model.deliveries,
            conns: state.model.clients.len(),
            channels: state.model.channels.len(),
            codes: state.model.codes.clone(),
            statuses: state.model.statuses.clone(),
            time: state.now(),
            digest: state.digest.value(),
        })
    }
}
