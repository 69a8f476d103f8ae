//! The parts from which tests build their drivers. None of them uses a socket or a real clock.
//!
//! Most tests need a [`node::Node`] or a [`cluster::Cluster`], which run until they are idle after each call. A test that
//! controls each iteration of the event loop uses [`shards::Shards`], on which both are built.

pub mod client;
pub mod cluster;
pub mod init;
pub mod jwt;
pub mod node;
pub mod pages;
pub mod shards;
