//! What relays must agree on: leases, requests between relays, and revocations.
//!
//! | Modules | Contents |
//! |---|---|
//! | `leases`, `shard_watch` | which nodes are alive, and whether this one's shards run |
//! | `relay_limits` | the history limits of the other relays |
//! | `relay_requests`, `deletion_fences` | requests between relays, and their order relative to messages |
//! | `revocations`, `revocation_list` | the engine's revocations, and this node's copy |
//! | `withholding` | what waits while this node may have missed a ban |

pub(super) mod deletion_fences;
pub(super) mod leases;
pub(super) mod relay_limits;
pub(super) mod relay_requests;
pub(super) mod revocation_list;
pub(super) mod revocations;
mod shard_watch;
pub(super) mod withholding;
