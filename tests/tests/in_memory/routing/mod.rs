//! How subscriptions and messages travel between shards and nodes: what that costs, what it waits for, and in which order.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

mod batches;
mod bridge;
mod bridged;
mod clients;
mod costs;
mod departures;
mod expiry;
mod lists;
mod order;
mod receipts;
mod retries;
mod wildcards;
