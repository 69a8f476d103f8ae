//! The slow work of a replica: checks, merges, erasures, checkpoints, and the pruning of the log that a checkpoint replaces.

use wrs_raft::Input;

use super::{Replica, checkpoint_record};
use crate::machine::StoreError;
use crate::partition::checkpoint::{Checkpoint, LogState, Position};
use crate::partition::context::Context;
use crate::partition::service::Service;
use crate::partition::supervisor::Supervisor;

impl Replica {
    /// Does the slow work that is due. It follows [`Replica::step`], so that responses do not wait for it.
    pub(in crate::partition) fn maintain(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        if self.election.service().is_some_and(Service::is_overloaded) {
            cx.warn("too many requests are queued, so the leadership ends".to_owned());
            return self.resign(cx);
        }

        self.store.poll_check()?;
        self.scrub.poll(cx, &self.store)?;
        // A backup keeps the tables that a full merge replaces, so the two together could double the store.
        self.store.pace_full_merge((!self.backups.is_running()).then(|| self.erasure.pace(cx)));
        self.store.merge(cx)?;
        self.backups.yield_space(cx);

        self.erasure.advance(cx, &self.machine, &mut self.store, self.applied)?;
        self.erasure.save(cx, self.wal.segment_number())?;
        if self.erasure.needs_checkpoint() && !self.is_log_needed() {
            self.checkpoints.schedule_now();
        }

        self.checkpoints.advance_if_shrunk(cx, &self.machine);
        let is_due = self.wal.is_segment_full(cx)
            || self.store.changed_bytes() >= cx.sizes.changes
            || self.store.edits() >= cx.sizes.edits
            || self.checkpoints.is_due(cx.now);
        if self.checkpoints.poll_pending(cx.now) {
            if self.store.is_writing() {
                return Ok(());
            }
            self.finish_checkpoint(cx)?;
        } else if is_due && self.store.is_checked() {
            self.start_checkpoint(cx)?;
        } else {
            return Ok(());
        }

        // The checkpoint's own sync may have committed entries that call for new ones.
        self.advance(cx)?;
        self.start_service(cx)
    }

    /// Whether a replica is catching up from this one. Without the log it would need a new copy, and could fail to catch up for good.
    pub(super) fn is_log_needed(&self) -> bool {
        self.election.supervisor().is_some_and(Supervisor::is_catching_up)
    }

    /// Takes a last checkpoint, so that the next start need not replay the log. It is skipped while the store is still being verified.
    pub(in crate::partition) fn stop(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.store.poll_check()?;
        if self.store.is_checked() { self.take_checkpoint(cx) } else { Ok(()) }
    }

    /// Makes the applied state durable, and waits for that.
    fn take_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        self.finish_checkpoint(cx)?;
        self.start_checkpoint(cx)?;
        self.finish_checkpoint(cx)
    }

    fn sync_all_entries(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        while self.wal.needs_sync() {
            self.sync(cx)?;
            self.perform_actions(cx)?;
            self.apply_and_respond(cx)?;
        }
        Ok(())
    }

    fn start_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        // The store must never be ahead of the log.
        self.sync_all_entries(cx)?;
        let Some(meta) = self.raft.snapshot_meta(self.applied) else {
            return Err(StoreError::Io(format!("entry {} is applied, but not in the log", self.applied)));
        };
        let log = LogState::Started { record: self.wal.durable().0 };
        let checkpoint = Checkpoint { position: Position::new(&meta, self.is_in_use), log, ..*self.checkpoints.last() };
        if !self.is_log_needed() {
            self.erasure.on_checkpoint_started();
        }
        self.erasure.save(cx, self.wal.segment_number())?;
        self.machine.flush(&mut self.store.rows())?;
        self.store.start_commit(&checkpoint, self.machine.time());
        self.checkpoints.on_started(cx.now, checkpoint, meta, &self.machine);
        Ok(())
    }

    /// Waits for the checkpoint in progress, and drops the log before it.
    fn finish_checkpoint(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        let Some((checkpoint, meta)) = self.checkpoints.take_pending() else { return Ok(()) };
        // The checkpoint must be durable before the log that it replaces is dropped.
        self.store.finish_commit(self.checkpoints.settled_bytes())?;

        // A new segment needs a log without unwritten entries.
        self.sync_all_entries(cx)?;
        let previous = self.checkpoints.on_durable(checkpoint).position;
        let has_changed = meta.conf != self.raft.snapshot().conf;
        // Followers that are slightly behind are served from memory.
        let upto = if previous.members.len() > 1 { previous.index } else { meta.index };
        self.step_raft(cx, Input::SnapshotTaken { meta });
        self.step_raft(cx, Input::Compact { upto });
        if self.erasure.on_checkpoint_durable() {
            self.wal.replace_files(cx, &checkpoint_record(&self.raft)?)?;
            self.store.start_full_merge();
        } else if self.wal.is_segment_full(cx) {
            self.wal.rotate(cx, &checkpoint_record(&self.raft)?)?;
        }
        self.erasure.save(cx, self.wal.segment_number())?;

        if has_changed && let Some(supervisor) = self.election.supervisor_mut() {
            supervisor.on_members_changed(self.checkpoints.last().position.index);
        }
        self.prune_log(cx)
    }

    /// Keeps the older segments that another replica may need.
    pub(super) fn prune_log(&mut self, cx: &Context<'_>) -> Result<(), StoreError> {
        let reserved = self.store.migration_reserve().unwrap_or(0);
        let limit = if cx.free_bytes.saturating_sub(reserved) < cx.sizes.low_disk { 0 } else { cx.sizes.retained_log };
        let members = &self.checkpoints.last().position.members;
        let (index, bytes_max) = match self.election.supervisor() {
            _ if members.len() == 1 => (u64::MAX, 0),
            // Producers are slowed meanwhile, so the higher limit is rarely reached.
            Some(supervisor) if supervisor.is_catching_up() => (
                supervisor.replicated_index(&self.raft),
                (4 * cx.sizes.retained_log).min(self.available_bytes(cx).saturating_sub(reserved) / 2),
            ),
            Some(supervisor) => (supervisor.replicated_index(&self.raft), limit),
            // A follower may become the leader, but does not know how far the others are.
            None if members.iter().any(|member| !member.is_voter || cx.session_of(member.node).is_none()) => (0, limit),
            None => (0, limit.min(4 * cx.sizes.segment)),
        };
        self.wal.prune(cx, index, bytes_max)
    }
}
