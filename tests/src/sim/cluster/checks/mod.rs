//! Checks of a node's output against the model: each HTTP response, each WebSocket frame, and the delivery of each message.

pub mod delivery;
pub mod frames;
pub mod responses;
