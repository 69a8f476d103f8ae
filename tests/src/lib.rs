//! The test support library: deterministic simulators, a kit of in-memory nodes and clients, and a harness for real servers.
// This is test code, in which a panic is the right way to report a failure.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, clippy::print_stdout)]

pub mod backend;
pub mod dropped;
pub mod kit;
pub mod memory_disk;
pub mod mutants;
#[path = "../mutants/core_names.rs"]
pub mod mutation;
pub mod patterns;
#[path = "../mutants/raft_names.rs"]
pub mod raft_mutation;
pub mod real;
pub mod sim;
