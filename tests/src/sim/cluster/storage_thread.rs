//! The storage thread of a simulated node: the real [`Partition`] on a disk in memory.
//!
//! The disk keeps every write when its node is killed. Power loss is covered by the simulator in `wrs-storage`.

use wrs_core::unstable::peer_message::address_storage_output;
use wrs_storage::partition::Partition;
use wrs_storage::protocol::{self, Input, Output, Status};

use super::state::{Event, State};
use crate::memory_disk::MemoryDisk;
use crate::sim::{MICRO, MILLI};

/// The mean time for which inputs wait, as if the thread were busy with a sync.
const STEP_DELAY: u64 = 400 * MICRO;

/// A node's storage thread. Like the real one, it starts with its first input.
#[derive(Default)]
pub(super) struct StorageThread {
    disk: MemoryDisk,
    partition: Option<Partition>,
    inputs: Vec<Input>,
    step_at: Option<u64>,
    hangs_until: u64,
    status: Status,
    /// How many [`Input::Writes`] have come from other nodes.
    remote_write_batches: u64,
}

impl StorageThread {
    /// The partition's latest status.
    pub(super) fn status(&self) -> &Status {
        &self.status
    }

    pub(super) fn hang_until(&mut self, until: u64) {
        self.hangs_until = until;
    }

    pub(super) fn kill(&mut self) {
        *self = StorageThread {
            disk: self.disk.clone(),
            remote_write_batches: self.remote_write_batches,
            ..StorageThread::default()
        };
    }
}

impl State {
    pub(super) fn send_to_storage(&mut self, slot: usize, input: &[u8]) {
        let thread = &mut self.storage[slot];
        thread.partition.get_or_insert_with(|| Partition::new(thread.disk.clone(), self.random.bits()));
        let input = protocol::decode(input).expect("shards send valid inputs");
        if let Input::Writes { from, leadership, writes } = &input {
            assert!(writes.is_sorted_by_key(|write| write.number), "a batch of writes is out of order");
            thread.remote_write_batches += u64::from(from.session != leadership.session);
        }
        thread.inputs.push(input);
        let at = self.now() + self.random.exponential(STEP_DELAY);
        self.wake_storage_at(slot, at);
    }

    pub(super) fn remote_write_batches(&self) -> u64 {
        self.storage.iter().map(|thread| thread.remote_write_batches).sum()
    }

    fn wake_storage_at(&mut self, slot: usize, at: u64) {
        if self.storage[slot].step_at.is_none_or(|scheduled| at < scheduled) {
            self.storage[slot].step_at = Some(at);
            self.agenda.at(at, Event::Storage { slot });
        }
    }

    pub(super) fn step_storage(&mut self, slot: usize) {
        let now = self.now();
        let local_ms = self.local_time(slot).as_nanos() / MILLI;
        let thread = &mut self.storage[slot];
        if thread.step_at.take_if(|at| *at == now).is_none() {
            return;
        }
        let resumes_at = thread.hangs_until.max(self.nodes[slot].paused_until.unwrap_or(0));
        if resumes_at > now {
            return self.wake_storage_at(slot, resumes_at);
        }
        let partition = thread.partition.as_mut().expect("the first input starts the partition");
        let mut outputs = Vec::new();
        partition.step(local_ms, thread.inputs.drain(..), &mut |output| outputs.push(output));
        if let Some(deadline) = partition.deadline() {
            let at = self.nodes[slot].clock.true_at(deadline * MILLI);
            self.wake_storage_at(slot, at.max(now + 20 * MICRO));
        }
        for output in outputs {
            self.deliver_storage_output(slot, output);
        }
    }

    fn deliver_storage_output(&mut self, slot: usize, output: Output) {
        self.print_trace(|| format!("storage {slot}: {output:?}").chars().take(400).collect());
        let (shard, message) = address_storage_output(&output);
        let shard = usize::from(shard.0);
        self.nodes[slot].workers[shard].peer_queues[shard].push_back(message);
        self.wake(slot, shard);
        if let Output::Status(status) = output {
            self.storage[slot].status = status;
        }
    }

    /// The node has drained, so its partition takes a last checkpoint.
    pub(super) fn stop_storage(&mut self, slot: usize) {
        if let Some(partition) = self.storage[slot].partition.take() {
            partition.stop(self.local_time(slot).as_nanos() / MILLI, &mut drop);
        }
    }
}
