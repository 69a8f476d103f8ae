//! Converts between the internal types and the released ones, so that programs written against a release keep working.
//!
//! Only the host boundary imports this module. Add nothing to it: `tests/COMPATIBILITY.md` says which names a release promises.
//!
//! # Renamed items
//!
//! A renamed type, constant or function keeps its released name as a re-export, `New as Old`. `paths.rs` and `codecs.rs` have them,
//! apart from `Life` and `GATE` in `reexports.rs`, and `UrlAnswer` in `host.rs`.
//!
//! # Released names that remain
//!
//! A field, method or variant cannot have two names, so the core still uses these:
//!
//! | Name | Meaning | Name | Meaning |
//! |---|---|---|---|
//! | `life`, `lives` | node session | `home`, `homes` | owner or primary; in a request, where to reply |
//! | `Seat`, `seats` | subscription request | `Seated`, `seated` | admitted |
//! | `keepers`, `heir` | primaries, replica | `Copy`, `copies`, `edition` | log, logs, log id |
//! | `abroad`, `elsewhere` | on other nodes, on sibling shards | `guests` | publish-only clients |
//! | `Mail`, `Order` | link message, node command | `Whisper`, `Word` | ephemeral broadcast, unicast |
//! | `Mark`, `mark` | consumer offset | `parcel`, `handed` | assigned batch, assigned messages |
//! | `Ask`, `Turns`, `stamp` | assignment request, assignments, queue position | `wish` | assignment rule |
//! | `Run` | batch | `Kept`, `released` | stored, committed |
//! | `Place`, `place` | shard address | `way` | first hop |
//! | `Survey`, `Tally` | statistics query, count | `Ticket` | request id |
//! | `form` | encoding | `apart` | catching up |
//! | `pass`, `may` | scoped token, permissions | `Rooms` | Pusher's channels |
//! | `answer` | response | `told`, `tell`, `heard` | notified, notify, received |
//! | `hands` | host | visitor | overflow connection |
//!
//! In `redis/`, a *mark* is something else: the entry that says that a source has messages for a feed. The stored keys have that name.

pub(crate) mod action;
pub(crate) mod carrier;
pub(crate) mod catalogue;
pub(crate) mod channel_view;
pub(crate) mod codecs;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod config_file;
pub(crate) mod deed;
pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod log_entry;
mod methods;
pub(crate) mod metrics;
mod mutants;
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
