//! The I/O code that the wrs servers share, whichever runtime drives their shards.
//!
//! | Module | Contents |
//! |---|---|
//! | [`server`] | Startup, the shard threads and signals |
//! | [`shard`] | A shard's connections, the driver that an event loop calls, and the queues between shards |
//! | [`services`] | Background threads for blocking work: dialing, DNS, disk, durable storage, HTTP requests and the bridge |
//! | [`net`] | Listening sockets, socket system calls, TLS and HTTP/2 |
//! | [`process`] | Exit codes, resource limits, the log and the clocks |
//!
//! Each module imports only those below it.
//!
//! [`server::start`] parses the command line and prepares a [`Node`](server::start::Node) with its configuration, listening
//! sockets, certificates, log and data directory. [`server::threads`] then starts one thread per shard, each with a
//! [`Driver`](shard::driver::Driver).
//!
//! A runtime supplies a [`Watcher`](net::watch::Watcher), which monitors sockets, and an event loop, which waits for them, reads
//! them and decides when they are written. The `trial` feature adds `conformance`, the tests that every runtime must pass.
//!
//! This crate is independent of the runtime, and leaves the meaning of connections and messages to `wrs-core`.

#[cfg(any(test, feature = "trial"))]
pub mod conformance;
pub mod net;
pub mod process;
pub mod server;
pub mod services;
pub mod shard;
