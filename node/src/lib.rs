//! What the wrs servers have in common, whichever runtime drives their shards.
//!
//! [`start`] reads the command line and makes a [`Node`](start::Node): configuration, listening sockets, certificates, log
//! and data directory. [`outside`] is what shard 0 can do beyond its sockets: reach other nodes, look up names, keep
//! files. Whatever of that waits does so on threads of its own, and what came of it is told as [`News`](news::News), which
//! is put into the inbox of shard 0.
//!
//! [`threads`] starts the shards. Each has a [`Driver`](driver::Driver), which tells it what has happened and does what it wants with
//! its [`Hands`](hands::Hands): sockets ([`conn`]), listening sockets ([`doors`]) and the queues to its siblings ([`mesh`]).
//! A server brings what watches the sockets ([`watch`]), and the loop that waits for them, reads them and has them written.
//!
//! Nothing here knows a runtime, or decides what a connection or a message means: the first is the servers' own, the
//! second the core's.

#[cfg(target_os = "linux")]
pub mod alarm;
pub mod backlogs;
#[cfg(target_os = "linux")]
pub mod bell;
mod bridge;
pub mod calls;
pub mod certificates;
pub mod clock;
pub mod conn;
mod connector;
pub mod conns;
pub mod deal;
pub mod disk;
pub mod doors;
pub mod driver;
pub mod failure;
pub mod hands;
mod http2;
pub mod listen;
mod listeners;
pub mod log;
pub mod memory;
pub mod mesh;
pub mod news;
pub mod outbox;
pub mod output;
pub mod outside;
pub mod parcel;
mod privilege;
pub mod pulse;
pub mod reach;
mod reload;
pub mod signals;
pub mod start;
pub mod storage;
pub mod tcp;
pub mod threads;
#[cfg(any(test, feature = "trial"))]
pub mod trial;
pub mod usage;
pub mod watch;
mod write_queue;
