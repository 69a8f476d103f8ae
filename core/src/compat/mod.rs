//! Converts between the engine's types and the released ones, so that programs written against a release keep working.
//!
//! Only the host boundary imports this module. To change an engine type that is released, leave its released shape here with a
//! conversion. `scripts/check-api` reports what is missing.
//!
//! # Renamed items
//!
//! These released names are re-exports of engine items that have been renamed. `front_page.rs` re-exports `Life` and `GATE`, and
//! `compat/paths.rs` the others.
//!
//! | Released | Engine | Released | Engine |
//! |---|---|---|---|
//! | `Life` | `NodeSession` | `GATE` | `FIRST_SHARD` |
//! | `Gate` | `PeerLinks` | `Roster` | `SubscriptionTable` |
//! | `Scribe` | `Encoder` | `Homes` | `Owners` |
//! | `Asks` | `Assignments` | `Way` | `FirstHop` |
//! | `WayBill` | `Addressing` | `Edition` | `LogId` |
//! | `Crowd` | `PresenceSet` | `Links` | `Windows` |
//! | `Member` | `Receiver` | `Pattern` | `Routing` |
//!
//! # Other released names
//!
//! | Name | Meaning | Name | Meaning |
//! |---|---|---|---|
//! | `Local` | a channel's entry in the subscription table | `Home` | owner |
//! | `Receiver`, `Seat` | subscriber, subscription | `Keeper`, heir | primary, replica |
//! | guest | publish-only client | `Copy` | log |
//! | `Run` | batch | kept, released | stored, committed |
//! | `Form` | encoding | `Mark` | consumer offset |
//! | `Ask`, `Turns`, stamp | assignment request, assignments, queue position | `Apart` | catching up |
//! | `Place` | shard address | abroad, elsewhere | other nodes, sibling shards |
//! | `Mail`, `Order` | peer message, command within a node | `Whisper`, `Word` | broadcast, unicast |
//! | `Survey`, `Tally` | statistics query, count | `Ticket` | request id |
//! | `Pass`, `May` | scoped token, permissions | `Rooms` | Pusher's channels |
//! | `Answer`, `Terms` | response, response options | visitor | overflow connection |
//! | `Deed` | command of the control plane | | |

pub(crate) mod action;
pub(crate) mod carrier;
pub(crate) mod catalogue;
pub(crate) mod channel_view;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod config_file;
pub(crate) mod deed;
pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod log_entry;
mod methods;
pub(crate) mod metrics;
#[cfg(feature = "mutants")]
mod mutant;
pub(crate) mod order;
pub(crate) mod paths;
mod pattern;
pub mod peer_bytes;
mod problem;
mod pusher_messages;
pub(crate) mod refusal;
pub(crate) mod router;
pub(crate) mod routes;
mod signatures;
pub(crate) mod webhook;
