//! A node's link to the Redis or Valkey servers that store shared channels and revocations, as a state machine. Hosts know it
//! as [`shared`](crate::shared).
//!
//! | Modules | Contents |
//! |---|---|
//! | `topology`, `locator`, `slots` | which primaries exist, and which one stores a key |
//! | `primary`, `topics`, `dialer` | the two connections to one primary |
//! | `writes`, `reads`, `queue` | requests, their redirects and their timeouts |
//! | `subscriptions`, `channel` | who follows a channel, and the order of pages and live messages |
//! | `revocations`, `revocation_list` | the engine's revocations, and this node's copy |
//! | `withholding` | what waits while this node may have missed a ban |
//! | `memory_shares`, `turns` | each account's share of the engine's memory and time |
//! | `part`, `parts`, `port`, `listeners` | the interface of the following parts, with their calls and topics |
//! | `leases`, `requests`, `erasures` | which nodes are alive, their requests to each other, and deleted histories |
//! | `openings` | whether a channel exists |
//! | `wildcards`, `wildcard_calls`, `layout` | the changes and snapshots of whole namespaces, and where their keys are |
//! | `rows` | the members of shared channels, and the subscribers of shared feeds' sources |
//! | `definitions`, `definition_list` | the engine's shared feeds and webhooks, and this node's copy |
//! | `late_feeds`, `old_relays` | reports of publishes that have bypassed a feed, and of older nodes |
//! | `hash_copy` | how revocations and definitions are loaded and written back |
//! | `marks` | the messages that wait for the shared feeds |
//! | `feed_renewals` | keeps the histories of idle feeds |
//! | `cleanup`, `cleanup_queue`, `retentions` | the removal of what is stored beyond the limits, and those limits |
//! | `oversized_feeds` | warnings about feeds that can fill the engine |
//! | `positions` | how far webhooks have got |
//! | `scripts` | the calls and their replies |

mod channel;
mod check;
mod cleanup;
mod cleanup_queue;
mod context;
mod definition_list;
mod definitions;
mod deletion_fences;
mod dialer;
mod erasures;
mod feed_renewals;
#[cfg(feature = "mutants")]
pub(crate) mod fuzzing;
mod hash_copy;
mod held_rows;
mod late_feeds;
mod layout;
mod leases;
mod link;
mod listeners;
mod locator;
mod marks;
mod memory_shares;
mod old_relays;
mod openings;
mod outbox;
mod oversized_feeds;
mod part;
mod parts;
mod port;
mod positions;
mod primary;
mod queue;
mod reads;
mod reports;
mod request;
mod requests;
mod retentions;
mod revocation_list;
mod revocations;
mod rows;
mod scripts;
mod slots;
mod subscriptions;
mod topics;
mod topology;
mod turns;
mod wildcard_calls;
mod wildcards;
mod withholding;
mod writes;

pub use check::{Check, Findings};
pub use link::Link;
pub(crate) use outbox::CREDIT_STEP;
pub use request::Request;
pub(crate) use request::{
    ASKS_PER_ACCOUNT, Append, Ask, BacklogRequest, Content, Define, Erase, FeedHistory, History, Open, Read, Revoke,
    RowChange, RowsRequest,
};
pub use scripts::{Call, Push, Reply};
pub use topology::SessionId;
