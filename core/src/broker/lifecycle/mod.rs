//! Coordinates the parts of the broker when the catalogue, the set of live nodes or this node's lease changes.

mod bridge;
mod catalogue;
mod epochs;
mod expiry;
mod feeds;
mod fences;
mod lease;
mod removals;
pub(super) mod restoration;
mod status;
mod steps;
