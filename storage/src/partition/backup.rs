//! Reads a consistent copy of the store for a backup, while the replica continues to work.
//!
//! A Raft read index covers every write that was confirmed before the backup began, on a follower too. The rows are those of the
//! first checkpoint that includes this index.

use wrs_raft::{Input, Raft, ReadToken};

use super::context::Context;
use super::store::{Snapshot, Store};
use crate::machine::{Export, StoreError};
use crate::protocol::{self, BackupError, BackupEvent, Blob, Output};

/// How often the read index is requested until one arrives.
const READ_INTERVAL_MS: u64 = 250;
/// A backup is abandoned when no rows are requested for this long, because it keeps replaced files on the disk.
const IDLE_MS: u64 = 60_000;
/// The disk space that a backup leaves above the reserve, in multiples of `Sizes::changes`. It covers the checkpoints
/// and merges that run until its files are deleted.
const HEADROOM_CHECKPOINTS: u64 = 4;

enum Stage {
    Confirming {
        token: ReadToken,
        request_at: u64,
    },
    /// Waiting for a checkpoint with this index.
    Confirmed(u64),
    Reading {
        rows: Box<Snapshot>,
    },
    Ended,
}

pub(super) struct Backup {
    ticket: u64,
    stage: Stage,
    export: Export,
    active_at: u64,
}

impl Backup {
    pub(super) fn start(cx: &mut Context<'_>, ticket: u64) -> Backup {
        let stage = Stage::Confirming { token: ReadToken(cx.random.draw()), request_at: cx.now };
        Backup { ticket, stage, export: Export::default(), active_at: cx.now }
    }

    pub(super) fn ticket(&self) -> u64 {
        self.ticket
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    pub(super) fn deadline(&self) -> u64 {
        match self.stage {
            Stage::Confirming { request_at, .. } => request_at,
            _ => self.active_at + IDLE_MS,
        }
    }

    pub(super) fn on_read_index(&mut self, read: ReadToken, index: u64) {
        if matches!(self.stage, Stage::Confirming { token, .. } if token == read) {
            self.stage = Stage::Confirmed(index);
        }
    }

    /// Requests the read index if that is due, and ends an idle backup.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, raft: &mut Raft) {
        if cx.now >= self.active_at + IDLE_MS {
            self.fail(cx, BackupError::Idle);
        } else if let Stage::Confirming { token, request_at } = &mut self.stage
            && cx.now >= *request_at
        {
            *request_at = cx.now + READ_INTERVAL_MS;
            let _ = raft.step(cx.raft_time(), Input::Read { token: *token });
        }
    }

    /// The index that it waits for, if the checkpoint with this `index` is too old.
    pub(super) fn needs_checkpoint_after(&self, index: u64) -> Option<u64> {
        if let Stage::Confirmed(needed) = self.stage { Some(needed).filter(|needed| *needed > index) } else { None }
    }

    /// Starts to read if the store's last checkpoint, which has this `index`, is recent enough.
    pub(super) fn try_read(&mut self, cx: &mut Context<'_>, store: &Store, index: u64, bytes: u64) {
        if matches!(self.stage, Stage::Confirmed(needed) if needed <= index) && store.is_checked() {
            self.stage = Stage::Reading { rows: Box::new(store.snapshot().without(Export::OMITTED)) };
            self.emit(cx, BackupEvent::Started { bytes: Some(bytes) });
        }
    }

    /// Fails the backup if it keeps replaced files on a disk that will soon be nearly full, however slowly the client reads.
    pub(super) fn yield_space(&mut self, cx: &mut Context<'_>) {
        let Stage::Reading { rows, .. } = &self.stage else { return };
        let is_short = cx.free_bytes < cx.sizes.low_disk + HEADROOM_CHECKPOINTS * cx.sizes.changes;
        if is_short && rows.retained_bytes() >= cx.sizes.table {
            self.fail(cx, BackupError::DiskLow);
        }
    }

    pub(super) fn send_rows(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        let Stage::Reading { rows, .. } = &mut self.stage else { return Ok(()) };
        let (rows, is_last) = rows.next_rows(cx.sizes.backup_part)?;
        let rows = self.export.convert(rows)?;
        if is_last {
            self.stage = Stage::Ended;
        }
        self.emit(cx, BackupEvent::Rows { rows: Blob(protocol::encode(&rows)), is_last });
        Ok(())
    }

    fn fail(&mut self, cx: &mut Context<'_>, error: BackupError) {
        self.stage = Stage::Ended;
        self.emit(cx, BackupEvent::Failed(error));
    }

    fn emit(&mut self, cx: &mut Context<'_>, event: BackupEvent) {
        self.active_at = cx.now;
        (cx.output)(Output::Backup { ticket: self.ticket, event });
    }
}
