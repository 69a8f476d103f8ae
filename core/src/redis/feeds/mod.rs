//! Shared feeds and webhooks: their definitions and their progress.
//!
//! | Modules | Contents |
//! |---|---|
//! | `definitions` | keeps this node's definitions equal to the engine's |
//! | `marks` | the messages that wait for the shared feeds |
//! | `positions` | how far webhooks have got |
//! | `oversized_feeds` | warnings about feeds that can fill the engine |

pub(super) mod definitions;
pub(super) mod marks;
pub(super) mod oversized_feeds;
pub(super) mod positions;
