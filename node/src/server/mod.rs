//! Starts and stops a server: the command line, the shard threads and signals.

mod check;
mod observer;
pub mod signals;
pub mod start;
mod test_directory;
mod test_server;
pub mod threads;

#[doc(hidden)]
pub use check::set_system_check;
