//! A node's link to NATS or Redis (`WRS_BRIDGE`), without I/O.
//!
//! Shards send [`Command`]s through [`Host::bridge`](crate::host::Host::bridge). The host adds them to the node's one [`Queue`],
//! and runs one [`Link`], which decides what to subscribe to, what to publish, and what to pass back to the shards. The host only
//! supplies a client for the broker. `wrs-node` does all this on a thread.

mod headers;
mod inbound;
mod link;
mod queue;
mod reports;
mod subject;
mod subscriptions;
#[cfg(test)]
mod tests;

pub use headers::Headers;
pub(crate) use headers::PAYLOAD_MAX_DEFAULT;
pub(crate) use inbound::WINDOW_BYTES;
pub(crate) use link::RECONNECT;
pub use link::{Link, Publication};
pub use queue::{Command, Commands, Outgoing, Queue};
pub(crate) use queue::{Control, Export};
pub(crate) use reports::redact;
pub use subscriptions::Changes;
