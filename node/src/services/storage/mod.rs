//! The thread that runs this node's part of the partition, where durable channels are stored.

mod files;
mod room;

use crate::services::thread::Running;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use bytes::Bytes;
pub(super) use files::PartitionDirectory;
pub(crate) use room::{capacity_warning, check_migration};
use wrs_storage::partition::Partition;
use wrs_storage::protocol::{self, Input, Output};

/// The input that one step takes from the queue. It takes at least one batch.
const STEP_BYTES_MAX: usize = 4 << 20;
/// While more is queued, as when the disk hangs, messages from other nodes are dropped. Shards limit their own requests.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// How long a stop waits for the checkpoint. Without it, the next start replays the log.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// An input on its way to the thread.
pub(crate) enum QueuedInput {
    /// From another node, or from a host that gets its effects encoded.
    Encoded(Bytes),
    Value(Box<Input>),
}

impl QueuedInput {
    fn bytes(&self) -> usize {
        match self {
            QueuedInput::Encoded(encoded) => encoded.len(),
            QueuedInput::Value(input) => protocol::encoded_len(input),
        }
    }

    fn is_from_peer(&self) -> bool {
        match self {
            QueuedInput::Encoded(encoded) => matches!(protocol::decode(encoded), Some(Input::Peer { .. })),
            QueuedInput::Value(input) => matches!(**input, Input::Peer { .. }),
        }
    }
}

enum Command {
    /// With their size.
    Inputs(Vec<QueuedInput>, usize),
    Stop,
}

/// The handle of the storage thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct StorageThread {
    commands: Sender<Command>,
    queued_bytes: Arc<AtomicUsize>,
    thread: Running,
}

impl StorageThread {
    /// Starts the thread for the partition below `data_directory`. It calls `sink` with each output, which must not block.
    ///
    /// # Errors
    /// The system refuses a thread or random numbers.
    pub fn start(data_directory: &Path, sink: impl Fn(Output) + Send + 'static) -> io::Result<StorageThread> {
        let seed = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let directory = PartitionDirectory::new(data_directory);
        let (commands, queue) = mpsc::channel();

        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let queued = queued_bytes.clone();
        let thread = Running::spawn("storage", move || {
            run(Partition::new(directory, seed), &queue, &queued, &mut |output| sink(output));
        })?;
        Ok(StorageThread { commands, queued_bytes, thread })
    }

    /// Queues encoded [`Input`]s, which share one sync of the log. It never blocks, and has no effect after a stop.
    pub fn send(&self, inputs: Vec<Bytes>) {
        self.queue(inputs.into_iter().map(QueuedInput::Encoded).collect());
    }

    pub(crate) fn queue(&self, mut inputs: Vec<QueuedInput>) {
        if self.queued_bytes.load(Ordering::Relaxed) > QUEUED_BYTES_MAX {
            inputs.retain(|input| !input.is_from_peer());
        }
        if !inputs.is_empty() {
            let bytes = inputs.iter().map(QueuedInput::bytes).sum();
            self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
            let _ = self.commands.send(Command::Inputs(inputs, bytes));
        }
    }

    /// Processes the queued inputs, takes a checkpoint and closes the files. It waits for that for at most 10 s.
    pub fn stop(&self) {
        let _ = self.commands.send(Command::Stop);
        self.thread.wait(STOP_TIMEOUT);
    }
}

impl Drop for StorageThread {
    fn drop(&mut self) {
        self.stop();
    }
}

fn now_ms() -> u64 {
    crate::process::clock::now().as_nanos() / 1_000_000
}

fn run(
    mut partition: Partition,
    queue: &Receiver<Command>,
    queued_bytes: &AtomicUsize,
    output: &mut dyn FnMut(Output),
) {
    let (mut inputs, mut is_stopping) = (Vec::new(), false);
    while !is_stopping {
        let wait = partition.deadline().map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms())));
        let first = match queue.recv_timeout(wait) {
            Ok(command) => Some(command),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Command::Stop),
        };
        let mut bytes = 0;
        for command in first.into_iter().chain(queue.try_iter()) {
            let Command::Inputs(batch, batch_bytes) = command else {
                is_stopping = true;
                break;
            };
            for input in batch {
                match input {
                    QueuedInput::Value(input) => inputs.push(*input),
                    QueuedInput::Encoded(encoded) => match protocol::decode(&encoded) {
                        Some(input) => inputs.push(input),
                        None => {
                            output(Output::Undecodable(format!("an input of {} bytes is malformed", encoded.len())))
                        }
                    },
                }
            }
            bytes += batch_bytes;
            if bytes >= STEP_BYTES_MAX {
                break;
            }
        }
        queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let now = now_ms();
        partition.discount_stall(now);
        partition.step(now, inputs.drain(..), output);
    }
    partition.stop(now_ms(), output);
}

#[cfg(test)]
mod tests;
