//! Starts the shards, each on a thread with its own poller.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use async_signal::Signals;
use smol::LocalExecutor;
use wrs_core::boot::Boot;
use wrs_core::config::{Config, Options};
use wrs_core::host::Machine;
use wrs_core::id::ShardId;
use wrs_node::process::failure::Failure;
use wrs_node::process::log::Log;
use wrs_node::server::signals::SignalHandler;
use wrs_node::server::start::Node;
use wrs_node::server::threads::{self, ShardSetup};
use wrs_node::server::{prepare_node, start_services};
use wrs_node::shard::envelope::Envelope;
use wrs_node::shard::mesh::{Mesh, ShardWaker};

use crate::event_loop::EventLoop;
use crate::poll::Poll;
use crate::signals;
use crate::tasks::Tasks;

/// Runs a node until it has drained.
pub(crate) fn serve(config: Config, options: &Options, warnings: &[String], log: Log) -> Result<(), Failure> {
    let (node, make_shard) = prepare_node(config, options, warnings, log)?;
    let signals = signals::register().map_err(Failure::cannot("cannot install signal handlers"))?;
    let shards = Shards::prepare(&node.boot.config).map_err(Failure::cannot("cannot poll sockets"))?;
    let handler = start_services(&node, &shards.mesh, options)?;
    node.greeting_with_options("smol", options).write();
    shards.run(node, Some((signals, handler)), make_shard)
}

/// The pollers and inboxes of shards that have not started yet.
pub(crate) struct Shards {
    polls: Vec<Poll>,
    mesh: Mesh,
    inboxes: Vec<Receiver<Envelope>>,
}

impl Shards {
    /// Creates the pollers and queues.
    pub(crate) fn prepare(config: &Config) -> io::Result<Self> {
        let polls: Vec<Poll> = (0..config.shards.max(1)).map(|_| Poll::new()).collect::<io::Result<_>>()?;
        let (mesh, inboxes) = Mesh::new(polls.iter().map(|poll| Arc::new(poll.clone()) as Arc<dyn ShardWaker>));
        Ok(Shards { polls, mesh, inboxes })
    }

    /// Runs one thread per shard until all have drained. `make` creates each shard's state machine.
    pub(crate) fn run<M: Machine>(
        self,
        node: Node,
        mut signals: Option<(Signals, SignalHandler)>,
        make: impl Fn(ShardId, Boot) -> M + Clone + Send + 'static,
    ) -> Result<(), Failure> {
        let mut running = Vec::new();
        for (start, poll) in ShardSetup::for_all_shards(node, &self.mesh, self.inboxes).into_iter().zip(self.polls) {
            // Shard 0 handles the signals.
            let (signals, make) = (signals.take(), make.clone());
            running.push(start.spawn(move |start| run(start, poll, signals, make))?);
        }
        threads::join(running)
    }
}

fn run<M: Machine>(
    start: ShardSetup,
    poll: Poll,
    signals: Option<(Signals, SignalHandler)>,
    make: impl FnOnce(ShardId, Boot) -> M,
) -> Result<(), Failure> {
    let executor = Rc::new(LocalExecutor::new());
    if let Some((signals, handler)) = signals {
        signals::spawn_handler(signals, &executor, handler);
    }
    let driver = start.driver(poll.clone(), || {}, make).map_err(Failure::cannot("cannot start a shard"))?;
    let tasks = Tasks::new(executor, &poll);
    let ended = EventLoop::new(driver, poll, tasks).run().map_err(Failure::cannot("a shard stopped"))?;
    ended.map_or(Ok(()), |why| Err(Failure::cannot_run(why)))
}

#[cfg(test)]
mod tests {
    use wrs_node::conformance::MockShards;

    use super::*;

    fn available() -> Result<(), String> {
        Ok(())
    }

    fn run(node: Node, mocks: MockShards) -> Result<(), Failure> {
        let shards = Shards::prepare(&node.boot.config).unwrap();
        mocks.attach(&shards.mesh);
        shards.run(node, None, move |here, boot| mocks.make(here, boot))
    }

    wrs_node::conformance_tests!(run, available);
}
