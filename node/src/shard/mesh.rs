//! The inboxes of the shards, which siblings and the other threads of the process send to.
//!
//! A queue has no limit of its own. The core counts the bytes in flight between two shards and pauses their sources
//! (`Config::peer_window_bytes`). Connections that are handed over are bounded by the limit on open files.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use wrs_core::access::Reload;
use wrs_core::config::{Config, Options};
use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::unstable::batch::OWN_CLIENT;
use wrs_core::wire::backlog::Held;

use crate::process::log::Log;
use crate::services::bridge::BridgeThread;
use crate::services::bridge::driver::Sink;
use crate::services::completion::{Completion, Notifier};
use crate::services::engine::EngineThread;
use crate::services::outbox;
use crate::services::reload::Reloader;
use crate::shard::balance::Load;
use crate::shard::envelope::Envelope;

/// Wakes a shard that is waiting for its sockets.
pub trait ShardWaker: Send + Sync {
    /// Ends the shard's current wait, or its next one if it is not waiting.
    fn ring(&self);
}

/// The reloads that a shard has not taken yet. [`Envelope`] is exhaustive, so they have a queue of their own.
#[derive(Default)]
struct Reloads {
    is_waiting: AtomicBool,
    queue: Mutex<Vec<Reload>>,
}

/// The sending end of one shard's inbox, and the counters that the shard shares.
#[derive(Clone)]
pub struct ShardQueue {
    sender: Sender<Envelope>,
    load: Load,
    held: Held,
    waker: Arc<dyn ShardWaker>,
    reloads: Arc<Reloads>,
}

impl ShardQueue {
    /// Returns the shard's connection count.
    pub fn load(&self) -> &Load {
        &self.load
    }

    /// Returns the size of the shard's backlog.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Queues an envelope without waking the shard: see [`ShardQueue::wake`]. It is dropped if the shard has stopped.
    pub fn push(&self, envelope: Envelope) {
        // An error means that the shard has stopped and the process is about to exit.
        let _ = self.sender.send(envelope);
    }

    /// Wakes the shard, so that it checks its inbox.
    pub fn wake(&self) {
        self.waker.ring();
    }

    /// Queues an envelope and wakes the shard.
    pub fn send(&self, envelope: Envelope) {
        self.push(envelope);
        self.wake();
    }

    fn send_reload(&self, reload: Reload) {
        self.reloads.queue.lock().unwrap_or_else(PoisonError::into_inner).push(reload);
        self.reloads.is_waiting.store(true, Ordering::SeqCst);
        self.wake();
    }

    pub(crate) fn take_reloads(&self) -> Vec<Reload> {
        if !self.reloads.is_waiting.load(Ordering::SeqCst) {
            return Vec::new();
        }
        self.reloads.is_waiting.store(false, Ordering::SeqCst);
        std::mem::take(&mut self.reloads.queue.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The queues to all shards of a node.
#[derive(Clone)]
pub struct Mesh(
    Arc<[ShardQueue]>,
    Arc<OnceLock<Reloader>>,
    Arc<OnceLock<Arc<BridgeThread>>>,
    Arc<OnceLock<Arc<EngineThread>>>,
);

impl Mesh {
    /// Creates one queue per waker, in order. Returns the mesh and the receiving ends.
    pub fn new(wakers: impl IntoIterator<Item = Arc<dyn ShardWaker>>) -> (Self, Vec<Receiver<Envelope>>) {
        let queue = |waker| {
            let (sender, inbox) = channel();
            (ShardQueue { sender, load: Load::default(), held: Held::default(), waker, reloads: Arc::default() }, inbox)
        };
        let (queues, inboxes): (Vec<_>, _) = wakers.into_iter().map(queue).unzip();
        (Mesh(queues.into(), Arc::default(), Arc::default(), Arc::default()), inboxes)
    }

    /// Keeps the shards' key set and namespaces current: see `WRS_JWT_KEYS` and `WRS_NAMESPACES`. Call it once.
    ///
    /// # Errors
    /// The thread that loads keys cannot be started.
    pub fn start_reloading(&self, config: Arc<Config>, options: &Options, log: Log) -> io::Result<()> {
        let queues = self.0.clone();
        let publish = move |reload: &Reload| {
            for queue in queues.iter() {
                queue.send_reload(reload.clone());
            }
        };
        let reloader = Reloader::start(config, options, log, Arc::new(publish))?;
        self.1.get_or_init(|| reloader);
        Ok(())
    }

    /// Connects the node to `WRS_BRIDGE`, if it is set. Call it once, before the shards start.
    ///
    /// # Errors
    /// The bridge's thread cannot be started.
    pub fn start_bridge(&self, config: &Config, options: &Options, log: Log) -> io::Result<()> {
        let Some(settings) = options.bridge() else { return Ok(()) };
        let thread = BridgeThread::start(settings, config, log, self.sink())?;
        self.2.get_or_init(|| Arc::new(thread));
        Ok(())
    }

    /// Connects the node to `WRS_ENGINE`, if it is set. Call it once, before the shards start.
    ///
    /// # Errors
    /// The link's thread cannot be started.
    pub fn start_engine(&self, options: &Options, log: Log) -> io::Result<()> {
        let Some(settings) = options.engine() else { return Ok(()) };
        let thread = EngineThread::start(settings, u16::try_from(self.0.len()).unwrap_or(u16::MAX), log, self.sink())?;
        self.3.get_or_init(|| Arc::new(thread));
        Ok(())
    }

    /// Starts the forwarder of `WRS_OUTBOX`, if it is set. It is a client of the last shard, because the first also runs the cluster.
    pub(crate) fn start_outbox(&self, config: &Config, options: &Options, log: Log) -> io::Result<()> {
        let Some((for_sockets, for_metrics)) = self.0.last().cloned().zip(self.0.last().cloned()) else {
            return Ok(());
        };
        let node = outbox::Node {
            adopt: Box::new(move |socket| for_sockets.send(Envelope::Connection(socket, (OWN_CLIENT, 0).into()))),
            report: Box::new(move |metrics| for_metrics.send(Envelope::News(Completion::Fact(Input::Outbox(metrics))))),
            log,
        };
        outbox::start(config, options, node)
    }

    fn sink(&self) -> Sink {
        let queues = self.0.clone();
        Box::new(move |messages: Vec<(ShardId, PeerMessage)>| {
            let queue = |shard: ShardId| queues.get(usize::from(shard.0));
            let shards: BTreeSet<ShardId> = messages.iter().map(|(shard, _)| *shard).collect();
            for (shard, message) in messages {
                if let Some(queue) = queue(shard) {
                    queue.push(Envelope::Peer(shard, message));
                }
            }
            for queue in shards.into_iter().filter_map(queue) {
                queue.wake();
            }
        })
    }

    pub(crate) fn engine(&self) -> Option<Arc<EngineThread>> {
        self.3.get().cloned()
    }

    pub(crate) fn bridge(&self) -> Option<Arc<BridgeThread>> {
        self.2.get().cloned()
    }

    pub(crate) fn reloader(&self) -> Option<&Reloader> {
        self.1.get()
    }

    /// Returns all queues, in the order of the shards.
    pub fn queues(&self) -> &[ShardQueue] {
        &self.0
    }

    /// Returns the queue to one shard.
    pub fn queue(&self, shard: ShardId) -> Option<&ShardQueue> {
        self.0.get(usize::from(shard.0))
    }

    /// Sends an envelope to every shard.
    ///
    /// Shard 0 gets it last, because it acts for the whole node: it logs the drain and stops listening. By then every
    /// sibling has the envelope in its inbox, and handles it before any reaction of a client.
    pub fn broadcast(&self, envelope: impl Fn() -> Envelope) {
        for queue in self.0.iter().rev() {
            queue.send(envelope());
        }
    }

    /// Returns a notifier that delivers completions to a shard.
    pub fn notifier(&self, shard: ShardId) -> Notifier {
        let queue = self.queue(shard).cloned();
        Notifier::new(move |completion| {
            if let Some(queue) = &queue {
                queue.send(Envelope::News(completion));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoWaker;

    impl ShardWaker for NoWaker {
        fn ring(&self) {}
    }

    #[test]
    fn a_broadcast_reaches_the_first_shard_last() {
        let (mesh, inboxes) = Mesh::new((0..4).map(|_| Arc::new(NoWaker) as Arc<dyn ShardWaker>));
        mesh.broadcast(|| {
            assert!(inboxes[0].try_recv().is_err(), "shard 0 has the envelope before one of its siblings");
            Envelope::Drain
        });
        for inbox in &inboxes {
            assert!(matches!(inbox.try_iter().collect::<Vec<_>>()[..], [Envelope::Drain]));
        }
    }
}
