//! The interface to a simulated deployment: a node, a cluster, relays, or a cluster and relays.

use std::time::Duration;

use wrs_core::access::Reload;
use wrs_core::host::{UrlRequest, UrlResponse};

use super::Check;

/// What can happen to one server. Some failures exist only for nodes, and some only for relays.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Failure {
    /// `SIGKILL` or a power cut.
    Kill,
    /// `SIGTERM`.
    Stop,
    /// `SIGSTOP`.
    Freeze,
    /// It loses the other nodes or the engine, but not its clients.
    Isolate,
    /// Only some directions between a node and the others fail.
    Partition,
    /// One of its connections to other nodes or to the engine is lost.
    BreakLink,
    /// A node's first shard, which has its links, stands still.
    HangShard,
    /// Another of its shards stands still, if it has one.
    HangSibling,
    /// A node's storage thread stands still.
    HangStorage,
    /// A node's data directory, or the engine, refuses writes.
    Fill,
    /// The engine's replicas get no further writes.
    PauseReplication,
    /// The engine's replicas take over.
    Failover,
}

/// The response to a server's outgoing request, or why there is none.
pub(crate) type Outcome = Result<UrlResponse, String>;

/// Responds to a server's outgoing request.
pub(crate) type Endpoint<'a> = dyn FnMut(&UrlRequest) -> Outcome + 'a;

/// Checks a server's outgoing request. Returns the time of its outcome, and the outcome.
pub(crate) type SlowEndpoint<'a> = dyn FnMut(&UrlRequest) -> Check<(u64, Outcome)> + 'a;

/// Among the connections with input, this number says that an outgoing request is waiting.
pub(crate) const CALLS: usize = usize::MAX;

/// Servers with a common clock. Times are in nanoseconds. Servers and connections are numbered, and a restarted server keeps its number.
pub(crate) trait Servers {
    fn count(&self) -> usize;

    fn now(&self) -> u64;

    /// Runs until `time` at the latest, and returns the connections that have received something or have ended.
    fn run_until_input(&mut self, time: u64) -> Result<Vec<usize>, String>;

    /// Connects to any shard of a server. Returns `None` if the connection is refused.
    fn connect(&mut self, server: usize) -> Option<usize>;

    /// Like [`Servers::connect`], from the address of the outbox's forwarder.
    fn connect_as_forwarder(&mut self, _node: usize) -> Option<usize> {
        panic!("only nodes have an installation's id");
    }

    fn send(&mut self, connection: usize, bytes: Vec<u8>);

    /// Takes what has arrived. Returns `None` once the connection has ended, and everything was taken.
    fn receive(&mut self, connection: usize) -> Option<Vec<u8>>;

    fn disconnect(&mut self, connection: usize);

    /// Passes the waiting outgoing requests to their endpoint.
    fn serve_calls(&mut self, endpoint: &mut Endpoint);

    /// Like [`Servers::serve_calls`]. [`Servers::run_until_input`] then reports the next request as [`CALLS`], once.
    fn serve_calls_later(&mut self, endpoint: &mut SlowEndpoint) -> Check;

    /// The bytes that the engine's scripts have returned, if all servers are relays.
    fn script_reply_bytes(&self) -> Option<usize> {
        None
    }

    fn reload(&mut self, server: usize, reload: &Reload);

    /// Freezes and hangs end after `span`, and the other failures with [`Servers::heal`].
    fn fail(&mut self, server: usize, failure: Failure, span: u64);

    /// Like [`Failure::Kill`], but never a power cut, so the other nodes see its links close.
    fn kill_process(&mut self, _node: usize) {
        panic!("only nodes have links");
    }

    /// Steps the wall clock of a running node, whose other clocks continue.
    fn set_clock(&mut self, _node: usize, _since_epoch: Duration) {
        panic!("only nodes have clocks of their own");
    }

    fn has_exited(&self, server: usize) -> bool;

    /// Starts a server if it has exited, and repairs nothing.
    fn restart(&mut self, server: usize);

    /// Repairs the network and the stores, and starts the servers that have exited. It restarts no running server.
    fn heal(&mut self);
}
