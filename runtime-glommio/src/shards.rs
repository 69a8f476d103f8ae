//! Starts the shards, each on a thread with its own glommio executor and ring.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use glommio::{GlommioError, LocalExecutor, LocalExecutorBuilder, Placement};
use wrs_core::boot::Boot;
use wrs_core::config::{Config, Options};
use wrs_core::host::Machine;
use wrs_core::id::ShardId;
use wrs_node::process::failure::Failure;
use wrs_node::process::log::Log;
use wrs_node::server::start::Node;
use wrs_node::server::threads::{self, ShardSetup};
use wrs_node::server::{prepare_node, start_services};
use wrs_node::shard::envelope::Envelope;
use wrs_node::shard::mesh::{self, Mesh};
use wrs_node::shard::waker::EventFdWaker;

use crate::event_loop::EventLoop;
use crate::probe;
use crate::ring::Ring;
use crate::signals;

/// The memory that glommio's rings reserve for file I/O. It is the minimum, because no files are used.
const RING_MEMORY: usize = 64 << 10;
/// The depth of glommio's rings. It is small, because no socket uses them.
const RING_DEPTH: usize = 32;
/// How long a task may run before glommio preempts it. A year disables preemption, which the only task does not need.
///
/// If the interval expires before the executor has run anything, it overlooks its ready task and sleeps with nothing to
/// wake it (ADR 10). With the default of 100 ms, that happened whenever a thread had to wait that long for a core.
const PREEMPT_INTERVAL: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Runs a node until it has drained.
pub(crate) fn serve(config: Config, options: &Options, warnings: &[String], log: Log) -> Result<(), Failure> {
    probe::check().map_err(Failure::bad_configuration)?;
    let (node, make_shard) = prepare_node(config, options, warnings, log)?;
    let signals = signals::register().map_err(Failure::cannot("cannot install signal handlers"))?;
    let shards = Shards::prepare(&node.boot.config).map_err(Failure::cannot("cannot wake shards"))?;
    let handler = start_services(&node, &shards.mesh, options)?;
    let greeting = node.greeting_with_options("glommio", options);
    let running = shards.start(node, make_shard)?;
    signals::spawn_handler(signals, handler).map_err(Failure::cannot("cannot install signal handlers"))?;
    greeting.write();
    running.join()
}

/// The wakers and inboxes of shards that have not started yet.
pub(crate) struct Shards {
    wakers: Vec<Arc<EventFdWaker>>,
    mesh: Mesh,
    inboxes: Vec<Receiver<Envelope>>,
}

impl Shards {
    /// Creates the wakers and queues.
    pub(crate) fn prepare(config: &Config) -> io::Result<Self> {
        let wakers: Vec<Arc<EventFdWaker>> =
            (0..config.shards.max(1)).map(|_| EventFdWaker::new()).collect::<io::Result<_>>()?;
        let (mesh, inboxes) = Mesh::new(wakers.iter().map(|waker| waker.clone() as Arc<dyn mesh::ShardWaker>));
        Ok(Shards { wakers, mesh, inboxes })
    }

    /// Starts one thread per shard. Returns when all have acquired their system resources, or with the first error.
    /// `make` creates each shard's state machine.
    pub(crate) fn start<M: Machine>(
        self,
        node: Node,
        make: impl Fn(ShardId, Boot) -> M + Clone + Send + 'static,
    ) -> Result<Running, Failure> {
        let mut running = Running { threads: Vec::new(), release: Vec::new() };
        let (ready, readiness) = channel();
        for (start, waker) in ShardSetup::for_all_shards(node, &self.mesh, self.inboxes).into_iter().zip(self.wakers) {
            let (releaser, release) = channel();
            running.release.push(releaser);
            let (barrier, make) = (StartBarrier { ready: ready.clone(), release }, make.clone());
            running.threads.push(start.spawn(move |start| run(start, waker, barrier, make))?);
        }
        drop(ready);
        for _ in &running.threads {
            let reason = match readiness.recv() {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => probe::start_error(running.threads.len(), &error),
                Err(_) => "a shard panicked".to_owned(),
            };
            return Err(Failure::bad_configuration(reason));
        }
        Ok(running)
    }
}

/// Shards that have acquired their resources and wait for [`Running::join`].
pub(crate) struct Running {
    threads: Vec<JoinHandle<Result<(), Failure>>>,
    /// Dropping these releases the shards. They wait so that the startup message precedes their log lines.
    release: Vec<Sender<Infallible>>,
}

impl Running {
    /// Releases the shards, and waits until all have drained.
    pub(crate) fn join(self) -> Result<(), Failure> {
        drop(self.release);
        threads::join(self.threads)
    }
}

/// Makes a shard wait until all shards have acquired their resources.
struct StartBarrier {
    /// Reports whether this shard has acquired them.
    ready: Sender<io::Result<()>>,
    /// Disconnects when the shard may start.
    release: Receiver<Infallible>,
}

impl StartBarrier {
    fn wait(&self) {
        // An error means that another shard has failed and the process is about to exit.
        let _ = self.ready.send(Ok(()));
        let Err(RecvError) = self.release.recv();
    }

    /// Reports that this shard could not start. Its thread is then never joined.
    fn fail(&self, error: io::Error) -> Result<(), Failure> {
        let _ = self.ready.send(Err(error));
        Ok(())
    }
}

fn run<M: Machine>(
    start: ShardSetup,
    waker: Arc<EventFdWaker>,
    barrier: StartBarrier,
    make: impl FnOnce(ShardId, Boot) -> M,
) -> Result<(), Failure> {
    let executor = match executor(start.here) {
        Ok(executor) => executor,
        Err(error) => return barrier.fail(error),
    };
    // The only task never yields, because the executor might not resume it (ADR 10).
    executor.run(async {
        let made = Ring::new(waker).and_then(|(ring, buffers)| {
            let driver = start.driver(ring.clone(), || barrier.wait(), make)?;
            Ok(EventLoop::new(driver, ring, buffers))
        });
        match made {
            Ok(event_loop) => {
                let failure = event_loop.run().map_err(Failure::cannot("a shard stopped"))?;
                failure.map_or(Ok(()), |why| Err(Failure::cannot_run(why)))
            }
            Err(error) => barrier.fail(error),
        }
    })
}

/// Creates a shard's executor.
fn executor(here: ShardId) -> io::Result<LocalExecutor> {
    let builder = LocalExecutorBuilder::new(Placement::Unbound)
        .name(&format!("shard-{}", here.0))
        .io_memory(RING_MEMORY)
        .ring_depth(RING_DEPTH)
        .preempt_timer(PREEMPT_INTERVAL);
    builder.make().map_err(|error: GlommioError<()>| io::Error::from(error))
}

#[cfg(test)]
mod tests {
    use std::thread;

    use wrs_node::conformance::MockShards;

    use super::*;

    fn run(node: Node, mocks: MockShards) -> Result<(), Failure> {
        let shards = Shards::prepare(&node.boot.config).unwrap();
        mocks.attach(&shards.mesh);
        shards.start(node, move |here, boot| mocks.make(here, boot))?.join()
    }

    /// The stall is several times as long as glommio's default preemption interval.
    #[test]
    #[ignore = "needs io_uring: scripts/test-long"]
    fn stalled_executor_does_not_preempt_its_task() {
        probe::check().unwrap();
        executor(ShardId(0)).unwrap().run(async {
            thread::sleep(Duration::from_millis(500));
            assert!(!glommio::executor().need_preempt());
        });
    }

    wrs_node::conformance_tests! { #[ignore = "needs io_uring: scripts/test-long"] run, probe::check }
}
