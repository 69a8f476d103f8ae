//! The fuzz targets, written as plain functions so that tests can replay their inputs.
//!
//! `scripts/fuzz` runs them with libFuzzer, and `cargo test -p wrs-fuzz -- --ignored` replays `corpus/`. Each module states its invariants.

// Targets report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod access;
mod axon;
mod backup;
mod batch;
mod bridge;
mod frame;
mod gateway;
mod grpc;
mod http;
mod input;
mod json_lines;
mod line;
mod lines;
mod link;
mod log;
mod multiplex;
mod node;
mod pusher;
mod queue;
mod raft;
mod reach;
mod redis;
mod relay;
mod session;
mod shard;
mod socketcluster;
mod sockjs;
mod store;

/// A function that takes arbitrary bytes, and panics if an invariant is violated.
pub type Target = fn(&[u8]);

/// Each target with its name, which is also that of its folder in `corpus/`.
pub const TARGETS: &[(&str, Target)] = &[
    ("access", access::run),
    ("axon", axon::run),
    ("backup", backup::run),
    ("batch", batch::run),
    ("block", store::block),
    ("bridge", bridge::run),
    ("frame", frame::run),
    ("grpc", grpc::run),
    ("http", http::run),
    ("json_lines", json_lines::run),
    ("line", line::run),
    ("lines", lines::run),
    ("link", link::run),
    ("log", log::run),
    ("manifest", store::manifest),
    ("multiplex", multiplex::run),
    ("pusher", pusher::run),
    ("queue", queue::run),
    ("raft", raft::run),
    ("reach", reach::run),
    ("redis", redis::run),
    ("relay", relay::run),
    ("session", session::run),
    ("shard", shard::run),
    ("socketcluster", socketcluster::run),
    ("sockjs", sockjs::run),
    ("table", store::table),
];
