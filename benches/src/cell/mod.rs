//! The workloads, called cells. Each opens its own clients against a running server, and reports what it measured.

pub mod echo;
pub mod fanout;
pub mod handshake;
pub mod idle;
mod ledger;
pub mod list;
pub mod push_pull;
pub mod readers;
pub mod rest;
pub mod span;

use crate::load::histogram::Histogram;
use crate::load::server::Process;
use crate::load::service::Service;
use crate::load::wire::Wire;
use span::Span;
use std::io;
use std::time::Duration;

/// A workload and its parameters.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// One publisher per channel, with many WebSocket subscribers.
    Fanout(fanout::Fanout),
    /// One publisher, with many subscribers on a given transport.
    Readers(readers::Readers),
    /// Each client receives its own messages.
    Echo(echo::Echo),
    /// One producer, whose messages are distributed among workers.
    PushPull(push_pull::PushPull),
    /// The memory of idle connections.
    Idle(idle::Idle),
    /// Connections that open and close.
    Handshake(handshake::Handshake),
    /// Requests to the HTTP API.
    Rest(rest::Rest),
}

/// How long a run takes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time under load before the measurement starts.
    pub warm_up: Duration,
    /// The duration of the measurement.
    pub length: Duration,
}

impl Work {
    /// Runs the workload once against a listening server. CPU time and memory are read from `process`.
    ///
    /// # Errors
    /// Fails if the server refuses a client, exits, or does not support the workload.
    pub fn run(&self, service: Service, process: Option<Process>, timing: Timing) -> io::Result<Outcome> {
        let span = Span::new(process, timing.warm_up, timing.length);
        match self {
            Self::Fanout(work) => work.run(service, span),
            Self::Readers(work) => work.run(service, span),
            Self::Echo(work) => work.run(service, span),
            Self::PushPull(work) => work.run(service, span),
            Self::Idle(work) => work.run(service, process),
            Self::Handshake(work) => work.run(service, span),
            Self::Rest(work) => work.run(service, span),
        }
    }

    /// The unit of the result.
    pub fn unit(&self) -> &'static str {
        match self {
            Self::Fanout(_) | Self::Readers(_) | Self::PushPull(_) => "deliveries per CPU-s",
            Self::Echo(_) => "echoes per CPU-s",
            Self::Idle(_) => "bytes per connection",
            Self::Handshake(handshake::Handshake { missed: 1.., .. }) => "resumes per CPU-s",
            Self::Handshake(_) => "connections per CPU-s",
            Self::Rest(_) => "requests per CPU-s",
        }
    }

    /// Whether this kind of server supports the workload. Only wrs has the HTTP API and push-pull.
    pub fn is_for(&self, service: Service) -> bool {
        let echoes = matches!(self, Self::Echo(_) | Self::Handshake(handshake::Handshake { missed: 0, .. }));
        let publishes = matches!(self, Self::Fanout(_) | Self::Idle(_));
        let is_simple = self.wire() == Wire::Plain && !matches!(self, Self::Fanout(work) if work.channels > 1);
        match service {
            Service::Relay(_) => true,
            Service::Peer(_) => is_simple && (echoes || publishes),
        }
    }

    /// Whether the server must use TLS or compression.
    pub fn wire(&self) -> Wire {
        match self {
            Self::Fanout(work) => work.wire,
            Self::Echo(work) => work.wire,
            Self::Idle(work) => work.wire,
            _ => Wire::Plain,
        }
    }
}

/// The results of one run of a cell.
pub struct Outcome {
    /// The main result: operations per CPU-second of the server, or bytes per connection.
    pub score: f64,
    /// Bytes on the wire per operation, or 0 if they were not counted.
    pub bytes: f64,
    /// Operations per second of wall-clock time, or 0 for a memory cell.
    pub per_second: f64,
    /// The fraction of a core that the server used, or 0 if it was not measured.
    pub server_share: f64,
    /// The number of lost, duplicated or reordered messages, or of failed requests.
    pub lost: u64,
    /// The latencies, as each workload defines them.
    pub times: Histogram,
    /// Remarks for the report.
    pub notes: Vec<String>,
}
