//! What a relay's link connects to in a test: the model of Redis, or a real server.

use wrs_core::shared::{Call, Reply};

/// Stands for both connections of a session.
pub type ConnectionId = u64;

/// An owned [`Push`](wrs_core::shared::Push).
pub enum Pushed {
    Message(String, Vec<u8>),
    Subscribed(String),
    Unsubscribed(String),
    Fence,
}

/// An engine that responds at once.
pub trait Server {
    /// The value of `WRS_ENGINE`.
    fn urls(&self) -> String;
    fn set_time(&mut self, unix_millis: u64);
    fn connect(&mut self, port: u16) -> ConnectionId;
    fn close(&mut self, id: ConnectionId);
    fn is_open(&self, id: ConnectionId) -> bool;
    /// Runs a pipeline on the first connection.
    fn run(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply>;
    /// Runs a pipeline on the second connection, and returns its errors. Pushes confirm the other commands.
    fn subscribe(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply>;
    fn take_pushes(&mut self, id: ConnectionId) -> Vec<Pushed>;
}
