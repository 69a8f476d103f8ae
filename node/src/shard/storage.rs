//! The storage thread as a service, which starts with the first message.

use std::path::PathBuf;
use std::sync::OnceLock;

use wrs_core::unstable::peer_message::address_storage_output;
use wrs_storage::protocol::Output;

use crate::services::storage::{QueuedInput, StorageThread};
use crate::services::thread::Service;
use crate::shard::envelope::Envelope;
use crate::shard::mesh::Mesh;

pub(crate) struct LazyStorage {
    data_directory: Option<PathBuf>,
    mesh: Mesh,
    thread: OnceLock<Option<StorageThread>>,
}

fn deliver(mesh: &Mesh, output: &Output) {
    let (shard, message) = address_storage_output(output);
    if let Some(queue) = mesh.queue(shard) {
        queue.send(Envelope::Peer(shard, message));
    }
}

impl LazyStorage {
    pub(crate) fn new(data_directory: Option<PathBuf>, mesh: Mesh) -> Self {
        LazyStorage { data_directory, mesh, thread: OnceLock::new() }
    }

    fn start(&self) -> Option<StorageThread> {
        let sink = self.mesh.clone();
        StorageThread::start(self.data_directory.as_deref()?, move |output| deliver(&sink, &output))
            .inspect_err(|error| {
                deliver(&self.mesh, &Output::Fatal(format!("cannot start the storage thread: {error}")))
            })
            .ok()
    }
}

impl Service for LazyStorage {
    type Message = QueuedInput;

    fn send_all(&self, messages: &mut Vec<QueuedInput>) {
        let messages = std::mem::replace(messages, Vec::with_capacity(messages.len()));
        if let Some(thread) = self.thread.get_or_init(|| self.start()) {
            thread.queue(messages);
        }
    }

    fn stop(&self) {
        if let Some(Some(thread)) = self.thread.get() {
            thread.stop();
        }
    }
}
