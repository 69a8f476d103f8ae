//! Converts between bytes and values: HTTP/1.1, the WebSocket handshake, frames and messages, compression, TLS, the fields of
//! request bodies, and the output queues of connections. Nothing here depends on the state of a channel.

pub(crate) mod axon;
pub mod backlog;
pub(crate) mod batch_keys;
mod chunks;
pub mod compact;
pub mod deflate;
pub(crate) mod encoding;
pub(crate) mod end;
pub(crate) mod events;
pub mod frame;
pub(crate) mod grpc;
pub(crate) mod handshake;
pub(crate) mod http;
pub(crate) mod json;
pub mod line;
pub(crate) mod lines;
pub(crate) mod members;
pub mod message;
pub(crate) mod meta;
pub(crate) mod object;
pub(crate) mod payload;
pub mod pem;
pub(crate) mod socketcluster;
pub(crate) mod sockjs;
pub(crate) mod source;
pub mod tls;
pub(crate) mod trace;
pub(crate) mod value;

/// How much of an incomplete message or request body has arrived, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    pub(crate) arrived: usize,
    /// The size of its buffer.
    pub(crate) capacity: usize,
    /// The largest size that it can reach.
    pub(crate) total: usize,
}
