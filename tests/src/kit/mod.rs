//! The parts from which tests build their drivers. None of them uses a socket or a real clock.

pub mod client;
pub mod cluster;
pub mod jwt;
pub mod node;
