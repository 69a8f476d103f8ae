//! A node's link to the *engine*, the Redis or Valkey server that stores the histories of shared channels (`WRS_ENGINE`).
//!
//! Shards send [`Request`]s through [`Host::engine`](crate::host::Host::engine). The host passes them to the node's one [`Link`],
//! which decides what to call and what to pass back to the shards. The host only supplies a client with two connections.
//! `wrs-node` does all this on a thread.

mod channel;
mod link;
mod outbox;
mod request;
mod scripts;

pub use link::Link;
pub(crate) use outbox::CREDIT_STEP;
pub use request::Request;
pub(crate) use request::{Append, Content, History, Read};
pub use scripts::{Call, Reply};
