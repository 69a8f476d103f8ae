//! The replicated store behind durable histories and work queues.
//!
//! This crate is internal to wrs, and has no stable API.
//!
//! All durable channels live in one Raft group, the *partition*. Each node runs its part of it on one thread, and exchanges
//! `protocol` messages with its shards.
#![forbid(unsafe_code)]

#[cfg(test)]
#[doc(hidden)]
#[path = "../../tests/mutants/storage_names.rs"]
pub mod mutants;

#[doc(hidden)]
pub mod protocol;

#[cfg(feature = "partition")]
mod leader;
#[cfg(feature = "partition")]
mod machine;
#[cfg(feature = "partition")]
#[doc(hidden)]
pub mod partition;
#[cfg(feature = "partition")]
#[cfg(test)]
mod simulation;
#[cfg(feature = "partition")]
#[doc(hidden)]
pub mod steps;
