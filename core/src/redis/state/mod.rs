//! The state that all parts of the link share.
//!
//! | Modules | Contents |
//! |---|---|
//! | `context` | the struct that holds this state |
//! | `shard_queue` | the messages for the shards |
//! | `definition_list` | this node's copy of the shared feeds and webhooks |
//! | `late_feeds` | reports of publishes that have bypassed a feed |
//! | `cleanup_queue` | the work that waits for the cleanup |

pub(super) mod cleanup_queue;
pub(super) mod context;
pub(super) mod definition_list;
pub(super) mod late_feeds;
pub(super) mod shard_queue;
