//! Tests of the documented API over real sockets.
//!
//! Each scenario starts its own servers on ephemeral ports, so all can run in parallel.
//!
//! `cargo test` runs them on `wrs` with two shards. `scripts/test-long` repeats them on glommio and with other numbers of shards.
//! See `wrs_tests::real::scenario` for how to write one.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "see wrs_tests::real"
)]

mod auth;
mod authorize;
mod browser_only;
mod close;
mod closed_by_default;
mod configuration;
mod connect;
mod drain;
mod foreign_pages;
mod history;
mod hooks;
mod http;
mod input;
mod limits;
mod lines;
mod patterns;
mod posting;
mod receiving;
mod rest;
mod shards;
mod start;
mod test_server;
mod times;
mod tls;
mod tokens;
