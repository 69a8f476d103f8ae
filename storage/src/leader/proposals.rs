//! Batches the storage leader's commands into Raft log entries. `offer` encodes the next entry without dequeuing its commands, and
//! `on_proposed` dequeues them once Raft has accepted the entry.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use crate::machine::{Command, Entry};
use crate::protocol::{self, Lease, Operation, Write};

/// The most bytes in an entry, unless its first command alone is larger.
const ENTRY_BYTES: usize = 256 << 10;
/// The most bytes that may wait.
pub(super) const QUEUE_BYTES_MAX: usize = 256 << 20;
/// No entry is offered that would raise the bytes of unapplied entries above this. Raft would refuse the entry, and encoding it again and
/// again would keep the leader busy while its links are slow.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The bytes counted for a command, and for each item in its lists. Each is an upper bound for the encoded size.
const COMMAND_BYTES: usize = size_of::<Command>();
const ITEM_BYTES: usize = 64;

/// A command leaves the queue only when Raft has taken it, so the writes of a shard enter the log in order.
#[derive(Default)]
pub(super) struct Proposals {
    queue: VecDeque<Command>,
    bytes: usize,
    /// How many commands have been added since the last call of [`Proposals::new_commands`].
    new_commands: usize,
    /// How many entries are needed even without commands.
    needed_entries: usize,
    /// The number of commands and bytes in the entry that was offered last.
    offered: (usize, usize),
    /// The time of the entry that was offered last, and its limit for the stored bytes.
    offered_with: (u64, u64),
    /// The entries that Raft has taken and that are not applied yet, each with its size, and the sum of those.
    in_flight: VecDeque<(Entry, usize)>,
    in_flight_bytes: usize,
}

fn bytes(command: &Command) -> usize {
    match command {
        Command::Write { write, .. } => write_bytes(write),
        Command::Lease { acks, details, .. } => {
            COMMAND_BYTES + acks.as_ref().map_or(0, Vec::len) * ITEM_BYTES + protocol::encoded_len(details)
        }
        _ => COMMAND_BYTES,
    }
}

pub(super) fn write_bytes(write: &Write) -> usize {
    let content = match &write.operation {
        Operation::Append(append) => append.estimated_bytes(),
        Operation::Nack(nack) => protocol::encoded_len(&(&nack.error, &nack.failure)),
        Operation::Schedule(change) => protocol::encoded_len(change),
        Operation::Import(import) => protocol::encoded_len(import),
        Operation::Ack(_, Some(result)) => result.bytes(),
        Operation::Reported(tasks) => tasks.len() * ITEM_BYTES,
        Operation::Copied(sources) => sources.len() * ITEM_BYTES,
        Operation::Disconnect(leases) => leases.len() * (ITEM_BYTES + size_of::<Lease>()),
        Operation::SetOffset { offset: Some(offset), .. } => offset.0.len(),
        operation => operation.group().map_or(0, str::len),
    };
    COMMAND_BYTES + content
}

/// The first commands of a queue, encoded like a `Vec`.
struct Head<'a>(&'a VecDeque<Command>, usize);

impl Serialize for Head<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.range(..self.1))
    }
}

impl Proposals {
    pub(super) fn push(&mut self, command: Command) {
        self.bytes += bytes(&command);
        self.new_commands += 1;
        self.queue.push_back(command);
    }

    /// Puts a command that sets the clock before all that wait, in place of an earlier one.
    pub(super) fn set_clock(&mut self, command: Command) {
        let is_clock = |first: &mut Command| matches!(first, Command::SetClock(_) | Command::SetClockOffset(_));
        self.bytes -= self.queue.pop_front_if(is_clock).as_ref().map_or(0, bytes);
        self.bytes += bytes(&command);
        self.queue.push_front(command);
    }

    pub(super) fn queued(&self) -> impl Iterator<Item = &Command> {
        self.queue.iter()
    }

    /// Returns the commands that have been added since the last call. Changes must not affect their size.
    pub(super) fn new_commands(&mut self) -> impl Iterator<Item = &mut Command> {
        self.queue.iter_mut().rev().take(std::mem::take(&mut self.new_commands))
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes > QUEUE_BYTES_MAX
    }

    /// Returns whether no entry waits for Raft or for its commit.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.needed_entries == 0 && self.in_flight.is_empty()
    }

    pub(super) fn require_entries(&mut self, count: usize) {
        self.needed_entries = self.needed_entries.max(count);
    }

    /// Returns the next entry. Each offer has the current time, so that waiting for Raft shortens no lease or delay.
    pub(super) fn offer(&mut self, time: u64, bytes_max: u64) -> Option<Bytes> {
        let mut count = 0;
        let mut total = 0;
        for size in self.queue.iter().map(bytes) {
            if count > 0 && total + size > ENTRY_BYTES {
                break;
            }
            count += 1;
            total += size;
        }
        if self.in_flight_bytes > 0 && self.in_flight_bytes + total > IN_FLIGHT_BYTES_MAX {
            return None;
        }
        self.offered = (count, total);
        self.offered_with = (time, bytes_max);
        let entry = Entry::Commands { time, bytes_max, commands: Head(&self.queue, count) };
        (count > 0 || self.needed_entries > 0).then(|| protocol::encode(&entry))
    }

    pub(super) fn on_proposed(&mut self) {
        let (count, bytes) = std::mem::take(&mut self.offered);
        let ((time, bytes_max), commands) = (self.offered_with, self.queue.drain(..count).collect());
        self.bytes -= bytes;
        self.needed_entries = self.needed_entries.saturating_sub(1);
        self.in_flight.push_back((Entry::Commands { time, bytes_max, commands }, bytes));
        self.in_flight_bytes += bytes;
    }

    /// Returns the oldest entry that Raft has taken, so that the leader need not decode it.
    pub(super) fn take_committed(&mut self) -> Option<Entry> {
        let (entry, bytes) = self.in_flight.pop_front()?;
        self.in_flight_bytes -= bytes;
        Some(entry)
    }

    /// The size of the commands that wait here or in the log.
    pub(super) fn unapplied_bytes(&self) -> usize {
        self.bytes + self.in_flight_bytes
    }
}
