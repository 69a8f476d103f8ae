//! Starts and stops a server: the command line, the shard threads and signals.

mod check;
mod observer;
mod serve;
pub mod signals;
pub mod start;
mod test_directory;
mod test_server;
pub mod threads;

// These are hidden, because only this project's two servers need them.
#[doc(hidden)]
pub use check::set_system_check;
#[doc(hidden)]
pub use serve::{prepare_node, start_services};
