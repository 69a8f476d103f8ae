//! The events that a host passes to a shard.
//!
//! Pass the inputs of one connection, and those from one peer, in order. Different sources may interleave.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::base::id::{ConnId, DialId, ShardId};
use crate::peer_message::{PeerMessage, Ticket};
use crate::telemetry::metrics::{OutboxMetrics, OutboxRows, Usage};
use crate::webhook::{CallId, UrlResponse};

/// Something that has happened.
#[derive(Debug)]
#[non_exhaustive]
pub enum Input<'a> {
    /// A socket was accepted. The host chooses `conn`, and keeps it until it performs
    /// [`Effect::Close`](crate::effect::Effect::Close) or reports `Closed`.
    Opened {
        /// The socket.
        conn: ConnId,
        /// The peer's address.
        from: IpAddr,
    },
    /// Like `Opened`, for a socket that has taken one of the last
    /// [`OPEN_FILES_FOR_OVERFLOW`](crate::settings::OPEN_FILES_FOR_OVERFLOW) file descriptors. It gets one response and is
    /// closed.
    OpenedLast {
        /// The socket.
        conn: ConnId,
        /// The peer's address.
        from: IpAddr,
    },
    /// Bytes were received, and decrypted if the socket has TLS. The shard unmasks frames in place. Pass at most
    /// [`Config::read_buffer_bytes`](crate::config::Config::read_buffer_bytes) at a time.
    Received {
        /// The socket.
        conn: ConnId,
        /// The bytes.
        bytes: &'a mut [u8],
    },
    /// A write was attempted after one or more `Send`s. Report every attempt once.
    Flushed {
        /// The socket.
        conn: ConnId,
        /// The bytes that the host still holds for this socket.
        unsent: usize,
    },
    /// How many bytes the peer has acknowledged in total, according to the operating system. Report it for the sockets that
    /// [`Machine::due`](crate::host::Machine::due) lists.
    Taken {
        /// The socket.
        conn: ConnId,
        /// The count, including TLS overhead.
        bytes: u64,
    },
    /// The memory of the output that waits for slow sockets. Report it after the writes of each iteration while there is any,
    /// and once more when there is none.
    Backlog {
        /// The bytes of this shard.
        shard: usize,
        /// The bytes of the shard that has most.
        most: usize,
        /// The bytes of all shards of the node.
        node: usize,
    },
    /// The peer has shut down its sending side. It may still read.
    Ended {
        /// The socket.
        conn: ConnId,
    },
    /// The socket is gone. Do not report it after `Effect::Close`.
    Closed {
        /// The socket.
        conn: ConnId,
    },
    /// TLS has failed, and the socket is gone.
    Broken {
        /// The socket.
        conn: ConnId,
        /// The error.
        why: String,
    },
    /// The operating system accepts no connections for now, for example because file descriptors have run out.
    AcceptPaused {
        /// The error.
        why: String,
    },
    /// The host is trying to accept connections again.
    AcceptResumed,
    /// The result of [`Effect::Measure`](crate::effect::Effect::Measure).
    Measured {
        /// The request.
        ticket: Ticket,
        /// The resource usage of the process.
        usage: Usage,
    },
    /// The state of the outbox, for `GET /metrics`. Always report it to the same shard.
    Outbox(OutboxMetrics),
    /// The result of [`Effect::ListOutbox`](crate::effect::Effect::ListOutbox).
    OutboxListed {
        /// The request.
        request: u64,
        /// The rows, or why they cannot be read.
        rows: Result<OutboxRows, String>,
    },
    /// A message from another shard of the node.
    Peer {
        /// The sending shard's id.
        peer: ShardId,
        /// The message.
        message: PeerMessage,
    },
    /// A connection on the cluster port was accepted, or a dial has succeeded. Only shard 0 gets it. All other inputs and
    /// effects apply to the socket as usual. If it has TLS, the handshake follows, and its failure is `Broken`.
    Linked {
        /// The socket.
        conn: ConnId,
        /// The peer's address.
        from: SocketAddr,
        /// The dial, if this node has opened the connection.
        dial: Option<DialId>,
    },
    /// A dial has failed.
    DialFailed {
        /// The dial's id.
        dial: DialId,
        /// The error.
        why: String,
    },
    /// The result of [`Effect::Resolve`](crate::effect::Effect::Resolve).
    Resolved {
        /// The name.
        host: String,
        /// The host's addresses, or why there are none.
        addresses: Result<Vec<IpAddr>, String>,
    },
    /// The result of [`Effect::CallUrl`](crate::effect::Effect::CallUrl).
    UrlAnswered {
        /// The request.
        call: CallId,
        /// The response, or why there is none.
        answer: Result<UrlResponse, String>,
    },
    /// Everything that was stored up to this record is durable.
    Persisted {
        /// The record's number.
        record: u64,
    },
    /// A sync has failed, so the contents of the disk are unknown. Report it once. Nothing that is stored afterwards counts.
    PersistFailed {
        /// The error.
        why: String,
    },
    /// The wall-clock time. Report it before any other input, and again with the first input of each second. Without it,
    /// responses have no `Date`.
    Clock {
        /// The time since 1970-01-01T00:00:00Z.
        since_epoch: Duration,
    },
    /// A write has failed, or has used the last free space. The host retries it, and later writes wait. Report it once, until
    /// `Storing`.
    StorePaused {
        /// Whether the disk is full.
        full: bool,
        /// The error.
        why: String,
    },
    /// Writes succeed again after `StorePaused`. Also report it periodically during a long write, to show that the disk works.
    Storing,
    /// The node is stopping: finish the requests in progress, and close the clients. Pass it to every shard.
    Drain,
    /// [`Shard::deadline`](crate::shard::Shard::deadline) has passed. Early and repeated timeouts are harmless.
    Timeout,
}
