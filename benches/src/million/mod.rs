//! Up to a million users on one node or a cluster, without a socket.
//!
//! One thread drives the cores of all nodes. Each shard has a virtual clock, which advances by the CPU time of each of its iterations,
//! so the nodes behave as if every shard had a core. A run is a list of [`Phase`]s, each of which is measured separately.
//!
//! Each user has a JWT and one WebSocket on `/connect`, with three subscriptions: a channel of their own, a room with presence,
//! and a channel that everybody shares. All three have a history in memory. A backend POSTs to the users' own channels.
//!
//! This module must also compile against the last release, for `benches/build-baseline`.

#![allow(
    clippy::indexing_slicing,
    reason = "users, sockets and shards are identified by their indexes in tables that never shrink"
)]

mod charges;
mod clients;
mod meter;
mod phases;
mod plan;
mod queue;
pub mod report;
mod servers;
mod time;
mod usage;
mod world;

pub use charges::Charges;
pub use clients::Deliveries;
pub use meter::Clock;
pub use phases::{Measurement, run};
pub use plan::{Phase, Plan};
pub use usage::{Counts, Usage};
