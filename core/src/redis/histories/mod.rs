//! Creates, writes, reads, follows and erases shared histories.
//!
//! | Modules | Contents |
//! |---|---|
//! | `openings`, `erasures` | whether a channel exists, and the removal of deleted histories |
//! | `writes`, `reads` | the appends and reads that wait or are in flight |
//! | `memory_shares` | each account's share of the engine's memory |
//! | `subscriptions`, `channel` | who follows a channel, and the order of pages and live messages |
//! | `wildcards`, `wildcard_calls` | the changes and snapshots of whole namespaces |
//! | `feed_renewals` | keeps the histories of idle feeds |

pub(super) mod channel;
pub(super) mod erasures;
pub(super) mod feed_renewals;
pub(super) mod memory_shares;
pub(super) mod openings;
pub(super) mod reads;
pub(super) mod subscriptions;
pub(super) mod wildcard_calls;
pub(super) mod wildcards;
pub(super) mod writes;
