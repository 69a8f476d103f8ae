//! A node's link to the Redis or Valkey servers that store shared channels and revocations, as a state machine. Hosts know it as
//! [`shared`](crate::shared).
//!
//! These servers are the *engine*, and the nodes that share them are *relays*. `docs/design/relays.md` defines the other terms.
//!
//! | Modules | Contents |
//! |---|---|
//! | `link`, `part_table` | The entry point, and the parts to which it passes its inputs |
//! | `shard_request` | What a shard asks of the link |
//! | `reports`, `health` | The link's log events, and its metrics |
//! | `check` | The test of an engine for `wrs check` |
//! | `fuzzing` | Entry points for the fuzz targets |
//! | `wire/` | The calls to the engine, the decoding of its replies, and the names of its keys |
//! | `connections/` | Finds the engine's primaries, and keeps the connections to them |
//! | `state/` | The state that all parts of the link share |
//! | `scheduling/` | Queues and retries calls, and defines the interface through which the link runs its parts |
//! | `coordination/` | What relays must agree on: leases, requests between relays, and revocations |
//! | `feeds/` | Shared feeds and webhooks: their definitions and their progress |
//! | `histories/` | Creates, writes, reads, follows and erases shared histories |
//! | `rows/` | The members of shared channels, and the subscribers of shared feeds' sources |
//! | `cleanup/` | Removes what the engine stores beyond the limits |
//! | `lua/` | The Lua scripts, which describe the stored format. Those of marks, row sets and the cleanup are beside their modules |
//!
//! The Rust code of a folder imports only the folders above it in the table.

mod check;
mod cleanup;
mod connections;
mod coordination;
mod feeds;
#[cfg(feature = "instrumented")]
pub(crate) mod fuzzing;
mod health;
mod histories;
mod link;
mod part_table;
mod reports;
mod rows;
mod scheduling;
mod shard_request;
mod state;
mod wire;

pub use check::{Check, Findings};
pub use connections::topology::SessionId;
pub use link::Link;
pub use shard_request::Request;
pub(crate) use shard_request::{
    ASKS_PER_ACCOUNT, Append, Ask, BacklogRequest, Content, Define, Erase, FeedHistory, History, Open, Read, Revoke,
    RowChange, RowsRequest,
};
pub(crate) use state::shard_queue::CREDIT_STEP;
pub use wire::scripts::{Call, Push, Reply};
