//! Coordinates the parts of the broker when the catalogue, the set of live nodes or this node's lease changes.
//!
//! An event has the same method name in every part that handles it:
//!
//! | Event | Method of a part | Called from |
//! |---|---|---|
//! | A channel was created or updated | `on_channel_created`, `on_channel_updated` | `catalogue` |
//! | A channel was deleted or has expired | `on_channel_removed` | `removals` |
//! | The live nodes have changed | `on_epoch_ended` | `epochs` |
//! | Other nodes have left | `on_nodes_ended` | `epochs` |
//! | The owners of the new epoch may decide | `on_epoch_opened` | `epochs` |
//! | Primaries serve again, after an opening or a lapse of the lease | `resume` | `epochs` |
//! | This node has lost its lease | `on_lease_lost` | `lease` |
//! | This node was evicted | `successor` in `SessionParts`, otherwise `reset` | `lease` |
//!
//! A method that also serves a reload or a timer keeps the name of what it does, such as `rights.clear` and `imports.review`.
//!
//! An eviction replaces `SessionParts`, and each epoch replaces `EpochParts`, so no part of those groups can be forgotten. The functions
//! for an eviction, the end of an epoch and the removal of a channel destructure without `..` what could otherwise keep stale state. A
//! new part then does not compile until they have decided about it, so do not add the `..` that the compiler suggests.

mod bridge;
mod catalogue;
mod conversions;
mod epochs;
mod expiry;
mod feeds;
mod fences;
mod lease;
mod removals;
pub(super) mod restoration;
mod status;
mod steps;
