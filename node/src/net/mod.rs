//! Listening sockets, socket system calls, TLS and HTTP/2.
//!
//! A runtime implements the traits in [`watch`] to report when a socket is ready.

pub mod certificates;
pub(crate) mod descriptors;
pub(crate) mod handoff;
pub(crate) mod http2;
pub mod listen;
pub mod listeners;
mod privilege;
pub mod socket_stats;
pub mod tcp;
pub mod watch;
