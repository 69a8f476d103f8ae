//! What runs on a shard's thread, and the queues between shards.
//!
//! A runtime's event loop calls the [`driver`], which passes inputs to the shard's state machine and
//! performs its actions through [`io`]. Other threads reach a shard through the [`mesh`].

pub mod backlogs;
pub mod balance;
pub mod coalescer;
pub mod conn;
mod connector;
pub mod conns;
pub mod driver;
pub mod envelope;
pub mod io;
pub mod mesh;
pub(crate) mod storage;
#[cfg(target_os = "linux")]
pub mod timer;
#[cfg(target_os = "linux")]
pub mod waker;
mod write_queue;
