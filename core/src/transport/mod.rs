//! The transport layer: connections, framing and deadlines.

pub mod session;
