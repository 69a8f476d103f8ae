//! What is measured: each cell opens its own clients against a running server, and says what it counted.

pub mod crossing;
pub mod echo;
pub mod fanout;
pub mod handshake;
pub mod hop;
pub mod idle;
pub mod latency;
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

/// One kind of load.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// One publisher to many.
    Fanout(fanout::Fanout),
    /// One sender to many, whatever way they read.
    Readers(readers::Readers),
    /// Each client its own messages.
    Echo(echo::Echo),
    /// One distributor to workers.
    PushPull(push_pull::PushPull),
    /// A steady rate.
    Latency(latency::Latency),
    /// Connections that do nothing.
    Idle(idle::Idle),
    /// Connections that come and go.
    Handshake(handshake::Handshake),
    /// Requests.
    Rest(rest::Rest),
}

/// How long a run takes.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Load that does not count.
    pub warm_up: Duration,
    /// Load that counts.
    pub length: Duration,
}

impl Work {
    /// Runs it once against a server that is listening, whose CPU time is that of `process`.
    ///
    /// # Errors
    /// The server refuses, ends, or cannot do it.
    pub fn run(&self, service: Service, process: Option<Process>, timing: Timing) -> io::Result<Outcome> {
        let span = Span::new(process, timing.warm_up, timing.length);
        match self {
            Self::Fanout(work) => work.run(service, span),
            Self::Readers(work) => work.run(service, span),
            Self::Echo(work) => work.run(service, span),
            Self::PushPull(work) => work.run(service, span),
            Self::Latency(work) => work.run(service, span),
            Self::Idle(work) => work.run(service, process),
            Self::Handshake(work) => work.run(service, span),
            Self::Rest(work) => work.run(service, span),
        }
    }

    /// What the figure counts.
    pub fn unit(&self) -> &'static str {
        match self {
            Self::Fanout(_) | Self::Readers(_) | Self::PushPull(_) | Self::Latency(_) => "deliveries per CPU-s",
            Self::Echo(_) => "echoes per CPU-s",
            Self::Idle(_) => "bytes per connection",
            Self::Handshake(handshake::Handshake { missed: 1.., .. }) => "resumes per CPU-s",
            Self::Handshake(_) => "connections per CPU-s",
            Self::Rest(_) => "requests per CPU-s",
        }
    }

    /// Whether this kind of server can do it. No peer has REST, histories or push-pull.
    pub fn is_for(&self, service: Service) -> bool {
        let echoes = matches!(self, Self::Echo(_) | Self::Handshake(handshake::Handshake { missed: 0, .. }));
        let publishes = matches!(self, Self::Fanout(_) | Self::Latency(_) | Self::Idle(_));
        let is_simple = self.wire() == Wire::Plain && !matches!(self, Self::Fanout(work) if work.channels > 1);
        match service {
            Service::Relay(_) => true,
            Service::Nchan(_) => matches!(self, Self::Readers(work) if work.history && work.by != readers::By::Socket),
            Service::FullPeer(_) => echoes || publishes,
            Service::Peer(_) => is_simple && (echoes || publishes),
            Service::EchoPeer(_) => is_simple && echoes,
        }
    }

    /// Whether the server is to speak TLS, or to compress.
    pub fn wire(&self) -> Wire {
        match self {
            Self::Fanout(work) => work.wire,
            Self::Echo(work) => work.wire,
            Self::Idle(work) => work.wire,
            _ => Wire::Plain,
        }
    }
}

/// What one run of a cell has shown.
pub struct Outcome {
    /// The cell's figure: a count per CPU-second of the server, or bytes per connection.
    pub figure: f64,
    /// Bytes that each of what is counted took on the wire; 0 where nobody counted them.
    pub bytes: f64,
    /// The same count per second of the clock; 0 for memory.
    pub per_second: f64,
    /// The share of a core that the server used; 0 where it was not measured.
    pub server_share: f64,
    /// Messages that did not arrive, arrived twice or out of order; answers that were errors.
    pub lost: u64,
    /// Times, as the cell defines them.
    pub times: Histogram,
    /// What else there is to say, in words.
    pub notes: Vec<String>,
}
