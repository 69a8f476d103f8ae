//! The building blocks of the load generator: server processes, connections, framing, polling and histograms.

pub mod cluster;
pub mod conn;
pub mod driver;
pub mod frame;
pub mod histogram;
pub mod http;
pub mod poll;
pub mod pusher;
pub mod resp;
pub mod scratch;
pub mod server;
pub mod service;
pub mod shipped;
pub mod tokens;
pub mod wire;
