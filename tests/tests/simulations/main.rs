//! The deterministic simulations of nodes, clusters and Raft. Select one by name: `--test simulations history_simulation`.

mod accounts_simulation;
mod burst_simulation;
mod capacity_simulation;
mod closing_simulation;
mod cluster_simulation;
mod conversion_simulation;
mod crowd_simulation;
mod differential_simulation;
mod durable_simulation;
mod feed_simulation;
mod history_simulation;
mod limits_simulation;
mod node_simulation;
mod presence_simulation;
mod raft_exhaustive;
mod raft_simulation;
mod recheck_simulation;
mod reconnect_simulation;
mod recovery_simulation;
mod retention_simulation;
mod retry_simulation;
mod shared_simulation;
mod stopping_simulation;
mod swarm_simulation;
mod waiting_simulation;
mod wildcard_simulation;
