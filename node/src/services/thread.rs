//! What the storage, bridge and engine threads have in common: all shards send to one, and wait for it when they stop.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

/// A thread whose end can be awaited for a limited time.
#[derive(Debug)]
pub(crate) struct Running {
    thread: Thread,
    /// Disconnects when the thread has ended.
    ended: Mutex<Option<Receiver<()>>>,
}

impl Running {
    pub(crate) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let (running, ended) = mpsc::channel();
        let handle = thread::Builder::new().name(name.to_owned()).spawn(move || {
            run();
            drop::<Sender<()>>(running);
        })?;
        Ok(Running { thread: handle.thread().clone(), ended: Mutex::new(Some(ended)) })
    }

    pub(crate) fn unpark(&self) {
        self.thread.unpark();
    }

    /// Later callers wait for the first, and then return at once.
    pub(crate) fn wait(&self, timeout: Duration) {
        if let Some(ended) = self.ended.lock().unwrap_or_else(PoisonError::into_inner).take() {
            let _ = ended.recv_timeout(timeout);
        }
    }
}

/// A thread that takes messages from all shards.
pub(crate) trait Service {
    type Message;

    /// Takes all messages. It never blocks.
    fn send_all(&self, messages: &mut Vec<Self::Message>);

    /// Asks the thread to finish its work, and waits for that for a limited time.
    fn stop(&self);
}

/// A shard's access to a service. The thread stops when the first shard drops its handle, which happens after all have drained.
pub(crate) struct Handle<S: Service> {
    service: Option<Arc<S>>,
    /// The messages of this iteration. Waking the thread for the first would give each its own sync or round trip.
    unsent: Vec<S::Message>,
}

impl<S: Service> Handle<S> {
    /// A node without the service produces no messages for it.
    pub(crate) fn new(service: Option<Arc<S>>) -> Self {
        Handle { service, unsent: Vec::new() }
    }

    /// Another shard's handle.
    pub(crate) fn share(&self) -> Self {
        Handle::new(self.service.clone())
    }

    pub(crate) fn push(&mut self, message: S::Message) {
        self.unsent.extend(self.service.is_some().then_some(message));
    }

    /// Passes the pushed messages to the thread.
    #[inline]
    pub(crate) fn flush(&mut self) {
        if let Some(service) = self.service.as_ref().filter(|_| !self.unsent.is_empty()) {
            service.send_all(&mut self.unsent);
        }
    }
}

impl<S: Service> Drop for Handle<S> {
    fn drop(&mut self) {
        self.flush();
        if let Some(service) = &self.service {
            service.stop();
        }
    }
}
