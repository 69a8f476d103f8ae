//! Starts and stops a server: the command line, the shard threads and signals.

mod check;
pub mod signals;
pub mod start;
pub mod threads;
