//! The state of a replica's checkpoints: the last durable one, the one that is being written, and when the next is due.

use wrs_raft::SnapshotMeta;

use crate::machine::Machine;
use crate::partition::background::POLL_MS;
use crate::partition::checkpoint::Checkpoint;
use crate::partition::context::Context;

/// How soon a checkpoint follows a large deletion, whose space returns only afterwards.
const DELETION_CHECKPOINT_MS: u64 = 1_000;

/// A checkpoint that is being written.
struct Pending {
    checkpoint: Checkpoint,
    meta: Box<SnapshotMeta>,
    stored_bytes: u64,
    live_bytes: u64,
    /// Whether rows that are no longer charged may still be waiting for their removal.
    is_purging: bool,
    poll_at: u64,
}

pub(super) struct Checkpoints {
    last: Checkpoint,
    pending: Option<Pending>,
    /// It is `None` while nothing has changed since the newest checkpoint started.
    due_at: Option<u64>,
    stored_bytes: u64,
    settled_bytes: u64,
}

impl Checkpoints {
    /// `machine` has the state of `last`.
    pub(super) fn new(last: Checkpoint, machine: &Machine) -> Self {
        let (stored_bytes, settled_bytes) = (machine.totals().bytes, machine.live_bytes());
        Checkpoints { last, pending: None, due_at: None, stored_bytes, settled_bytes }
    }

    /// The last durable checkpoint.
    pub(super) fn last(&self) -> &Checkpoint {
        &self.last
    }

    /// The last entry in the newest checkpoint, which need not be durable yet.
    pub(super) fn newest_index(&self) -> u64 {
        self.pending.as_ref().map_or(&self.last, |pending| &pending.checkpoint).position.index
    }

    /// The stored bytes at the last checkpoint.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// [`Machine::live_bytes`] at the last checkpoint without an unfinished deletion.
    pub(super) fn settled_bytes(&self) -> u64 {
        self.settled_bytes
    }

    pub(super) fn deadline(&self, can_start: bool) -> Option<u64> {
        self.pending.as_ref().map(|pending| pending.poll_at).or(self.due_at.filter(|_| can_start))
    }

    pub(super) fn is_due(&self, now: u64) -> bool {
        self.due_at.is_some_and(|at| at <= now)
    }

    /// Schedules a checkpoint after a change of the log or the rows, unless an earlier one is scheduled.
    pub(super) fn schedule(&mut self, cx: &Context<'_>) {
        self.due_at = self.due_at.into_iter().chain([cx.checkpoint_deadline()]).min();
    }

    pub(super) fn schedule_now(&mut self) {
        self.due_at = Some(0);
    }

    /// Brings the next checkpoint forward if much has been deleted.
    pub(super) fn advance_if_shrunk(&mut self, cx: &Context<'_>, machine: &Machine) {
        if self.pending.is_none() && machine.live_bytes().saturating_add(cx.sizes.changes) <= self.settled_bytes {
            self.due_at = self.due_at.map(|at| at.min(cx.now + DELETION_CHECKPOINT_MS));
        }
    }

    /// Returns whether a checkpoint is pending, and schedules its next poll.
    pub(super) fn poll_pending(&mut self, now: u64) -> bool {
        self.pending.as_mut().map(|pending| pending.poll_at = now + POLL_MS).is_some()
    }

    /// The store has started to write a checkpoint with the current state of `machine`.
    pub(super) fn on_started(&mut self, now: u64, checkpoint: Checkpoint, meta: Box<SnapshotMeta>, machine: &Machine) {
        debug_assert!(self.pending.is_none(), "two checkpoints overlap");
        debug_assert!(checkpoint.position.index >= self.last.position.index, "a checkpoint is older than the last");
        let (stored_bytes, live_bytes) = (machine.totals().bytes, machine.live_bytes());
        let is_purging = machine.has_unfinished_work() && live_bytes < self.settled_bytes;
        self.pending = Some(Pending { checkpoint, meta, stored_bytes, live_bytes, is_purging, poll_at: now });
        self.due_at = None;
    }

    /// Takes the pending checkpoint, and adopts its sizes. Pass it to [`Checkpoints::on_durable`] once the store has written it.
    pub(super) fn take_pending(&mut self) -> Option<(Checkpoint, Box<SnapshotMeta>)> {
        let Pending { checkpoint, meta, stored_bytes, live_bytes, is_purging, .. } = self.pending.take()?;
        self.stored_bytes = stored_bytes;
        if !is_purging {
            self.settled_bytes = live_bytes;
        }
        Some((checkpoint, meta))
    }

    /// Returns the previous checkpoint.
    pub(super) fn on_durable(&mut self, checkpoint: Checkpoint) -> Checkpoint {
        std::mem::replace(&mut self.last, checkpoint)
    }
}
