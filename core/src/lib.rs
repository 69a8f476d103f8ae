//! The sans-IO core of wrs, a WebSocket relay.
//!
//! This crate contains all protocol and routing logic, and no threads, locks, clocks or I/O. The program that embeds it,
//! called the *host*, supplies sockets, the time, 32 random bytes and an event loop. The same inputs always produce the
//! same effects, byte for byte, so a test can run a whole node in simulated time.
//!
//! A node consists of one or more [`Shard`](shard::Shard)s, usually one per thread. The host passes each
//! [`Input`](input::Input) and the current [`Time`](time::Time) to [`Shard::handle`](shard::Shard::handle), which never
//! fails or blocks. It appends each [`Effect`](action::Effect) to a list of [`Actions`](action::Actions). Match on them
//! yourself, or let [`perform`](host::perform) call one method of your [`Host`](host::Host) for each. A
//! [`Line`](wire::line::Line) per socket queues the output and handles TLS.
//!
//! In the repository, `examples/hosts` has complete hosts for smol and glommio. Its README describes the event loop and
//! lists what a host must guarantee. The web pages are in the crate `wrs-pages`.
//!
//! # Guarantees
//!
//! - No input causes a panic.
//! - Every buffer, queue and wait has a limit, set in [`Config`](config::Config) or [`Options`](config::Options).
//! - A message is encoded once, and its subscribers share the bytes.
//! - Every refusal is reported to the client and counted in `GET /metrics`. Those that concern an operator also produce a
//!   [`LogEvent`](event::LogEvent).
//!
//! # Example
//!
//! This host has no sockets. It creates a channel, connects two clients and relays a message:
//!
//! ```
//! use std::{collections::BTreeMap, net::IpAddr, sync::Arc};
//! use wrs_core::{
//!     action::{Actions, Effect},
//!     boot::Boot,
//!     config::Config,
//!     id::{ConnId, ShardId},
//!     input::Input,
//!     shard::Shard,
//!     time::Time,
//! };
//!
//! /// A shard, and the bytes that it has sent to each connection.
//! struct TestHost {
//!     shard: Shard,
//!     sent: BTreeMap<ConnId, Vec<u8>>,
//! }
//!
//! impl TestHost {
//!     fn handle(&mut self, at_ms: u64, input: Input<'_>) {
//!         let mut actions = Actions::new();
//!         self.shard.handle(Time::from_millis(at_ms), input, &mut actions);
//!         for effect in actions.drain_effects() {
//!             match effect {
//!                 Effect::Send { conn, bytes } => self.sent.entry(conn).or_default().extend_from_slice(&bytes),
//!                 Effect::Log(event) => println!("{}", event.text(4)),
//!                 // A host with sockets also closes and pauses them, and so on.
//!                 other => unimplemented!("{other:?}"),
//!             }
//!         }
//!     }
//!
//!     /// Opens a connection, sends a request and returns the response.
//!     fn request(&mut self, at_ms: u64, index: u32, request: &str) -> String {
//!         let conn = ConnId { index, generation: 0 };
//!         self.handle(at_ms, Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
//!         self.handle(at_ms, Input::Received { conn, bytes: &mut request.as_bytes().to_vec() });
//!         String::from_utf8(self.sent.remove(&conn).unwrap_or_default()).unwrap()
//!     }
//! }
//!
//! // The key is the only source of randomness. Outside tests, get it from the operating system.
//! let boot = Boot::new(Arc::new(Config::default()), [7; 32], 8080, None);
//! let mut host = TestHost { shard: Shard::new(ShardId(0), boot), sent: BTreeMap::new() };
//!
//! // Create a channel.
//! let body = r#"{"pattern":"pub-sub"}"#;
//! let created = host.request(
//!     0, 0, &format!("POST /channels HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
//! );
//! assert!(created.starts_with("HTTP/1.1 201 Created\r\n"));
//! let text = |name: &str| created.split(&format!("\"{name}\":\"")).nth(1).unwrap().split('"').next().unwrap();
//! let (id, token) = (text("id"), text("token"));
//!
//! // Connect two clients.
//! let join = format!(
//!     "GET /channels/{id}/connect?token={token} HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
//!      Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
//! );
//! for client in [1, 2] {
//!     assert!(host.request(10, client, &join).starts_with("HTTP/1.1 101 Switching Protocols\r\n"));
//! }
//!
//! // One client sends a masked text frame. Both receive it unmasked.
//! let conn = ConnId { index: 1, generation: 0 };
//! host.handle(20, Input::Received { conn, bytes: &mut b"\x81\x82\0\0\0\0hi".to_vec() });
//! for index in [1, 2] {
//!     assert_eq!(host.sent[&ConnId { index, generation: 0 }], b"\x81\x02hi");
//! }
//!
//! // The shard now has a deadline, at the latest for pinging the idle clients.
//! assert!(host.shard.deadline().is_some_and(|at| at <= Time::from_millis(30_010)));
//! ```
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_fields, reason = "the list applies only to the broker and the adapters")]

// The interface to a host.
pub mod boot;
pub mod config;
pub mod host;
mod reexports;
#[doc(hidden)]
pub mod unstable;

pub use reexports::{access, action, event, id, shared, time, wire};

// The internal modules.
mod api;
mod auth;
mod backup;
mod base;
pub mod bridge;
#[warn(clippy::disallowed_fields)]
mod broker;
pub mod client_memory;
mod codec;
mod context;
mod control_plane;
#[cfg(test)]
mod documents;
mod effect;
pub mod input;
mod link;
mod model;
mod peer_message;
#[warn(clippy::disallowed_fields)]
mod protocol;
mod record;
mod redis;
mod settings;
pub mod shard;
mod telemetry;
mod transport;
mod users;
mod web;
mod webhook;
