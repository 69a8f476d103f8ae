//! What a [`Forwarder`](crate::Forwarder) and its driver exchange.

use std::time::Duration;

use crate::ownership::Standing;
use crate::statement::{Counts, Failure, Reply, Statement};

/// Monotonic time, since any origin.
pub type Time = Duration;

/// How long a lease lasts after its renewal, by the database's clock.
pub const LEASE: Duration = Duration::from_secs(6);
/// How often the lease is renewed or tried, and the node's readiness checked.
pub(crate) const TICK: Duration = Duration::from_secs(1);
/// How long a slow channel can delay the rows that share a request with it.
pub(crate) const PATIENCE: Duration = Duration::from_millis(400);

/// A sequence of rounds. Each has its own connection to the node, and at most one request in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stream {
    /// The rows that have not been tried.
    New,
    /// The waiting rows.
    Retry,
    /// The waiting rows whose channel has not responded to a retry in time.
    Slow,
}

impl Stream {
    /// In the order of their discriminants.
    pub const ALL: [Stream; 3] = [Stream::New, Stream::Retry, Stream::Slow];
}

/// What has happened.
#[derive(Debug)]
pub enum Input {
    /// Only time has passed.
    Wake,
    /// The result of [`Action::Execute`].
    Executed(Result<Reply, Failure>),
    /// The result of [`Action::Probe`]. It is `None` unless the node is ready.
    Probed(Option<Standing>),
    /// The status and the body for an [`Action::Send`], or why its connection has failed.
    Responded(Stream, Result<(u16, Vec<u8>), String>),
    /// The node has stopped. The forwarder releases the lease, and takes it no more.
    Stop,
}

/// A `POST /messages`. The node publishes nothing of a channel after its first failure, and gives those messages 424. A full group
/// ends only itself.
#[derive(Debug)]
pub struct Request {
    /// The JSON text.
    pub body: Vec<u8>,
    /// The node must publish nothing of it from this time on.
    pub deadline: Time,
    /// The node responds after this long at the latest, with 503 or 504 for the messages without a result. It starts none in the
    /// second half of its time.
    pub patience: Duration,
}

/// What the driver must do.
#[derive(Debug)]
pub enum Action {
    /// Runs a statement. No other follows before its result.
    Execute(Statement),
    /// Asks the node whether it is ready. No other follows before its result.
    Probe,
    /// Sends a request to the node.
    Send(Stream, Request),
    /// Resets a stream's connection, which cancels its request.
    Cancel(Stream),
    /// Writes to the log.
    Log(Event),
    /// Passes the metrics to the node.
    Report(Metrics),
}

/// Rows that an operator should hear of.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Note {
    /// Their number.
    pub count: u64,
    /// The channel of the last.
    pub channel: String,
    /// The reason of the last.
    pub reason: String,
}

/// An event for the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The tables are usable.
    Connected,
    /// They are not, for another reason than the last time.
    Unavailable(String),
    /// The node leaves the table alone, for this reason.
    Foreign(String),
    /// The node now forwards.
    LeaseAcquired,
    /// It no longer does, for this reason.
    LeaseEnded(String),
    /// Rows were refused for good.
    Refused(Note),
    /// Rows have to wait.
    Waiting(Note),
    /// Rows were published, and may have been published before.
    OutcomeUnknown(Note),
    /// A cancel has deleted waiting rows.
    Cancelled(Note),
}

/// The state of the outbox, as this node last saw it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Metrics {
    /// Whether the tables are usable.
    pub is_connected: bool,
    /// Whether this node has the lease.
    pub is_forwarding: bool,
    /// Whether it may not take the lease.
    pub is_foreign: bool,
    /// Whether rows wait, and nobody has the lease.
    pub is_stranded: bool,
    /// What the last holder has counted.
    pub counts: Counts,
    /// The rows that this process has published.
    pub published: u64,
}
