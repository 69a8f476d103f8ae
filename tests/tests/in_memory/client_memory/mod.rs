//! Memory and work for many clients at once, as counts: bytes charged, distinct bytes sent, and clients served per iteration.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod endings;
mod inbound;
mod outbound;
mod rig;
mod simulation;
