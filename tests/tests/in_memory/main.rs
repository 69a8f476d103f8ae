//! Tests that drive shards in memory, without sockets or a real clock.
//!
//! They share one binary, because each binary links the whole core. Select a module by name: `--test in_memory transcripts::`.

mod apps;
mod client_memory;
mod guards;
mod pages;
mod patterns;
mod routing;
mod transcripts;
mod webhooks;
