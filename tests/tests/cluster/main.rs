//! Tests of the cluster's guarantees on real servers.
//!
//! Each scenario starts its own cluster. The nodes alternate between several shards and one, and their links pass
//! through proxies that can cut them. Run with `--show-output` to see measurements such as gaps and failover times.
//!
//! Most scenarios are long. `scripts/test-long` runs them on both runtimes. See `wrs_tests::real::scenario` for how to write one.
#![cfg(unix)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "see wrs_tests::real"
)]

mod application;
mod audit;
mod backup;
mod catalogue;
mod data;
mod disks;
mod durable;
mod erasure;
mod faults;
mod feeds;
mod five;
mod forming;
mod handover;
mod hooks;
mod jobs;
mod large;
mod load;
mod names;
mod native_presence;
mod operator;
mod presence;
mod presence_state;
mod procedures;
mod queue_controls;
mod rechecks;
mod replace;
mod resume;
mod schedules;
mod settings;
mod shortages;
mod task_records;
mod tasks;
mod timers;
mod upgrade;
mod upgrade_durable;
mod upgrade_records;
mod webhook_options;
mod wildcards;
mod work;
