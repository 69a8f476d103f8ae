//! A replica's backups. At most one runs at a time, and a new one replaces it.

use wrs_raft::{Raft, ReadToken};

use super::checkpoints::Checkpoints;
use crate::machine::StoreError;
use crate::partition::backup::Backup;
use crate::partition::context::Context;
use crate::partition::store::Store;
use crate::protocol::BackupCommand;

#[derive(Default)]
pub(super) struct Backups {
    running: Option<Backup>,
}

impl Backups {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.running.as_ref().map(Backup::deadline)
    }

    /// Returns false if the backup is unknown.
    pub(super) fn on_command(
        &mut self,
        cx: &mut Context<'_>,
        ticket: u64,
        command: BackupCommand,
    ) -> Result<bool, StoreError> {
        match (command, self.running.as_mut().filter(|backup| backup.ticket() == ticket)) {
            (BackupCommand::Start, _) => self.running = Some(Backup::start(cx, ticket)),
            (BackupCommand::Next, Some(backup)) => backup.send_rows(cx)?,
            (BackupCommand::Cancel, Some(_)) => self.running = None,
            (_, None) => return Ok(false),
        }
        self.running.take_if(|backup| backup.has_ended());
        Ok(true)
    }

    pub(super) fn on_read_index(&mut self, token: ReadToken, index: u64) {
        self.update(|backup| backup.on_read_index(token, index));
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, raft: &mut Raft) {
        self.update(|backup| backup.poll(cx, raft));
    }

    /// See [`Backup::yield_space`].
    pub(super) fn yield_space(&mut self, cx: &mut Context<'_>) {
        self.update(|backup| backup.yield_space(cx));
    }

    /// Whether a backup waits for a checkpoint that could start now, with the entries up to `applied`.
    pub(super) fn needs_checkpoint(&self, checkpoints: &Checkpoints, applied: u64) -> bool {
        let needed = self.running.as_ref().and_then(|backup| backup.needs_checkpoint_after(checkpoints.newest_index()));
        needed.is_some_and(|needed| needed <= applied)
    }

    /// See [`Backup::try_read`].
    pub(super) fn try_read(&mut self, cx: &mut Context<'_>, store: &Store, index: u64, bytes: u64) {
        self.update(|backup| backup.try_read(cx, store, index, bytes));
    }

    fn update(&mut self, change: impl FnOnce(&mut Backup)) {
        self.running.take_if(|backup| {
            change(backup);
            backup.has_ended()
        });
    }
}
