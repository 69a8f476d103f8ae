//! The test support library: deterministic simulators, a kit of in-memory nodes and clients, and a harness for real servers.
// This is test code, in which a panic is the right way to report a failure.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, clippy::print_stdout)]

pub mod backend;
pub mod cluster_sim;
pub mod dropped;
pub mod kit;
pub mod memory_disk;
pub mod mutants;
#[path = "../mutants/core_names.rs"]
pub mod mutation;
pub mod patterns;
#[path = "../mutants/raft_names.rs"]
pub mod raft_mutation;
pub mod raft_sim;
pub mod real;
pub mod reconnect_sim;
pub mod recovery_sim;
#[expect(missing_docs, reason = "only the tests of this package use it")]
pub mod shared_sim;
pub mod sim;
mod stage;
pub mod stopping_sim;
pub mod swarm_sim;
pub mod waiting_sim;
