//! Passes commands and rows between a client's backup request and this node's storage thread. Shard 0 admits one backup at a time,
//! whichever shard has the client's connection.

use wrs_storage::protocol::{BackupCommand, BackupError, BackupEvent, Input, Output};

use super::messages;
use crate::base::id::FIRST_SHARD;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, Tag};
use crate::peer_message::storage::{StorageMessage, StorageNotice};

#[derive(Debug, Default)]
pub(in crate::broker) struct Backups {
    /// The ticket of this shard's request, and the client connection that waits for it.
    own: Option<(u64, Tag)>,
    /// On shard 0: the ticket of the node's backup, and whether the storage thread takes part.
    running: Option<(u64, bool)>,
}

fn command(bus: &mut Bus, ticket: u64, command: BackupCommand) {
    messages::send_input(bus, bus.node_session(), Input::Backup { ticket, command });
}

impl Backups {
    pub(in crate::broker) fn start(&mut self, bus: &mut Bus, tag: Tag) {
        debug_assert!(self.own.is_none());
        let ticket = messages::shard_ticket(bus.shard(), bus.next_ticket().0);
        self.own = Some((ticket, tag));
        messages::send_notice(bus, (bus.node_session(), FIRST_SHARD), StorageNotice::StartBackup(ticket));
    }

    pub(in crate::broker) fn request_rows(&self, bus: &mut Bus) {
        if let Some((ticket, _)) = self.own {
            command(bus, ticket, BackupCommand::Next);
        }
    }

    pub(in crate::broker) fn end(&mut self, bus: &mut Bus) {
        if let Some((ticket, _)) = self.own.take() {
            messages::send_notice(bus, (bus.node_session(), FIRST_SHARD), StorageNotice::EndBackup(ticket));
        }
    }

    pub(super) fn on_event(&self, bus: &mut Bus, ticket: u64, event: BackupEvent) {
        if let Some((_, tag)) = self.own.filter(|(own, _)| *own == ticket) {
            bus.notify(tag, Notification::Backup(event));
        }
    }

    /// On shard 0. `has_thread` is whether the storage thread has started.
    pub(super) fn on_start(&mut self, bus: &mut Bus, ticket: u64, has_storage: bool, has_thread: bool) {
        let event = if self.running.is_some() {
            BackupEvent::Failed(BackupError::Busy)
        } else if has_storage && !has_thread {
            BackupEvent::Failed(BackupError::NoReplica)
        } else {
            self.running = Some((ticket, has_storage));
            if has_storage {
                return command(bus, ticket, BackupCommand::Start);
            }
            BackupEvent::Started { bytes: None }
        };
        let output = StorageMessage::Output(Ok(Box::new(Output::Backup { ticket, event })));
        messages::send(bus, (bus.node_session(), messages::shard_of(ticket)), output);
    }

    /// On shard 0.
    pub(super) fn on_end(&mut self, bus: &mut Bus, ticket: u64) {
        if let Some((_, true)) = self.running.take_if(|(running, _)| *running == ticket) {
            command(bus, ticket, BackupCommand::Cancel);
        }
    }
}
