//! Performs the actions of the state machines on the faulty network and disks.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use wrs_raft::wire::{decode, encode};
use wrs_raft::{Action, Body, DropReason, Entries, EntryKind, Input, Message, NodeId, Record, RecordId, SnapshotMeta};

use super::app::Command;
use super::history::ProposalOutcome;
use super::node::SavedSnapshot;
use super::world::{Event, Packet, World};
use crate::sim::SyncResult;

impl World {
    pub(super) fn perform(&mut self, slot: usize, action: Action) {
        match action {
            Action::Role(change) => {
                self.digest.add(change.term * 4 + change.role as u64);
            }
            Action::Send(message) => self.send(slot, Packet { message, snapshot: None }),
            Action::Persist(record) => self.persist(slot, record),
            Action::SendSnapshot { to, message } => self.send_snapshot(slot, to, message),
            Action::Apply(entries) => self.apply(slot, entries),
            Action::Configured { .. } => self.coverage.hit("configured"),
            Action::Accepted { ticket, first, .. } => {
                if let Some(attempt) = self.history.attempts.get_mut(ticket.0 as usize) {
                    attempt.accepted_at = first;
                }
            }
            Action::Committed { ticket, first, last, .. } => self.on_committed(slot, ticket.0, first, last),
            Action::Dropped { ticket, reason } => self.on_dropped(ticket.0, reason),
            Action::ReadReady { token, index } => {
                self.nodes[slot].reads.push((token.0, index));
                self.serve_reads(slot);
            }
            Action::ReadFailed { token, .. } => self.on_read_failed(token.0),
            Action::SnapshotWanted { .. } => {
                self.coverage.hit("snapshots wanted");
                self.nodes[slot].snapshot_wanted = true;
                self.take_snapshot(slot);
            }
            Action::Compacted { .. } => self.coverage.hit("compactions"),
            Action::Fatal(fatal) => {
                if self.nodes[slot].stranger {
                    // A stranger may stop when it receives a message that was meant for its previous incarnation.
                    self.coverage.hit("strangers stopped");
                    return self.lose_disk(slot);
                }
                if !self.nodes[slot].write_failed {
                    return self.fail("no fatal error", format!("node {}: {fatal}", slot + 1));
                }
                self.coverage.hit("failed writes");
                self.crash(slot, true);
            }
        }
    }

    pub(super) fn send(&mut self, slot: usize, packet: Packet) {
        let to = packet.message.to.0 as usize - 1;
        let now = self.agenda.now();
        let mut arrivals = [None; 2];
        self.network.transmit(now, slot, to, |at| arrivals[usize::from(arrivals[0].is_some())] = Some(at));
        if self.plan.codec && !self.survives_codec(&packet.message) {
            return;
        }
        self.digest.add(packet.message.term << 8 | to as u64);
        if let Body::Propose { payloads } = &packet.message.body {
            // The network may duplicate a forwarded proposal, so from now on it may be committed more than once.
            for command in payloads.iter().filter_map(|payload| Command::decode(payload)) {
                if let Some(attempt) = self.history.attempts.get_mut(command.attempt as usize) {
                    attempt.forwarded = true;
                }
            }
        }
        if let Some(at) = arrivals[1] {
            self.agenda.at(at, Event::Arrive { to, packet: Box::new(packet.clone()) });
        }
        if let Some(at) = arrivals[0] {
            self.agenda.at(at, Event::Arrive { to, packet: Box::new(packet) });
        }
    }

    /// Checks that a message is unchanged by encoding and decoding. Returns `false` if it is corrupted in transit.
    ///
    /// A real link detects corruption, so such a message is dropped. Decoding it still must not panic.
    pub(super) fn survives_codec(&mut self, message: &Message) -> bool {
        let mut out = BytesMut::new();
        encode(message, &mut out);
        let bytes = out.freeze();
        if decode(&bytes).as_ref() != Ok(message) {
            self.fail("a message survives encoding and decoding", format!("{message:?}"));
        }
        let damaged = !self.healing && self.random.chance(self.plan.damage_ppm);
        if damaged {
            self.coverage.hit("damaged messages");
            let mut corrupted = bytes.to_vec();
            let at = self.random.below(corrupted.len() as u64) as usize;
            corrupted[at] ^= 1 << self.random.below(8);
            corrupted.truncate(corrupted.len() - self.random.below(3).min(corrupted.len() as u64) as usize);
            let _ = decode(&Bytes::from(corrupted));
        }
        !damaged
    }

    pub(super) fn send_snapshot(&mut self, slot: usize, to: NodeId, mut message: Message) {
        self.coverage.hit("snapshots sent");
        let boot = self.nodes[slot].boot;
        let Body::Snapshot { meta } = &mut message.body else { return };
        let Some(saved) = self.nodes[slot].snapshot_at(meta.index) else {
            return self.fail("snapshots exist", format!("node {} has no snapshot at {}", slot + 1, meta.index));
        };
        **meta = saved.meta.clone();
        if self.plan.chunk_bytes > 0 {
            return self.begin_transfer(slot, to, message, &saved);
        }
        let now = self.agenda.now();
        let (from, to_slot) = (slot, to.0 as usize - 1);
        let mut at = None;
        self.network.transmit(now, from, to_slot, |arrival| at = at.or(Some(arrival)));
        let slow = self.random.exponential(self.plan.election_timeout / 4);
        let report = now + slow + self.plan.link.delay_min;
        if let Some(at) = at {
            let packet = Packet { message, snapshot: Some(saved) };
            self.agenda.at(at + slow, Event::Arrive { to: to_slot, packet: Box::new(packet) });
        }
        // A reported failure may be false, but a reported success never is.
        let delivered = at.is_some() && !self.random.chance(100_000);
        let report = report.max(at.unwrap_or(0) + slow + 1);
        self.agenda.at(report, Event::Reported { node: slot, boot, to: to.0, delivered });
    }

    pub(super) fn persist(&mut self, slot: usize, record: Record) {
        let node = &mut self.nodes[slot];
        if node.config.in_memory {
            // An in-memory node writes nothing. The delay models the time that the application needs to install the
            // snapshot.
            let (record_id, boot, delay) = (record.id, node.boot, node.disk.sync_delay());
            node.unsynced.push_back(record);
            self.agenda.after(delay, Event::Synced { node: slot, boot, record: record_id, segment: 0 });
            return;
        }
        let sync = record.sync;
        self.digest.add(record.entries.last().map_or(0, |entry| entry.index));
        node.wal.append(&mut node.disk, &record);
        node.unsynced.push_back(record);
        if sync || self.random.chance(50_000) {
            self.nodes[slot].sync_wanted = true;
            self.sync(slot);
        }
    }

    pub(super) fn sync(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if node.syncing || !node.sync_wanted {
            return;
        }
        node.syncing = true;
        node.sync_wanted = false;
        let record = node.wal.sync_begin(&mut node.disk);
        let (segment, boot, delay) = (node.wal.number(), node.boot, node.disk.sync_delay());
        self.agenda.after(delay, Event::Synced { node: slot, boot, record, segment });
    }

    pub(super) fn on_synced(&mut self, slot: usize, record: RecordId, segment: u64) {
        let boot = self.nodes[slot].boot;
        let node = &mut self.nodes[slot];
        node.syncing = false;
        if !node.config.in_memory {
            if node.wal.sync_end(&mut node.disk, record) == SyncResult::Failed {
                let record = node.unsynced.front().map_or(record, |record| record.id);
                node.write_failed = true;
                self.inputs.push_back((slot, boot, Input::PersistFailed { record }));
                return;
            }
            node.wal.retire(&mut node.disk, segment == node.wal.number());
        }
        let mut newest = None;
        while self.nodes[slot].unsynced.front().is_some_and(|oldest| oldest.id <= record) {
            let Some(record) = self.nodes[slot].unsynced.pop_front() else { break };
            let id = record.id;
            self.on_record_durable(slot, &record);
            newest = Some(id);
            if self.plan.report_each {
                self.inputs.push_back((slot, boot, Input::Persisted { record: id }));
            }
        }
        if let (Some(record), false) = (newest, self.plan.report_each) {
            self.inputs.push_back((slot, boot, Input::Persisted { record }));
        }
        self.sync(slot);
    }

    /// Handles a record that has become durable, and installs its snapshot if it has one.
    pub(super) fn on_record_durable(&mut self, slot: usize, record: &Record) {
        if self.nodes[slot].config.in_memory {
            self.note_restored(slot, record);
        } else {
            self.note_durable(slot, record);
        }
        if let Some(meta) = &record.snapshot {
            self.install(slot, meta);
        }
    }

    /// Replaces the application's state with a received snapshot. The snapshot must exist, and must not be older than
    /// that state.
    pub(super) fn install(&mut self, slot: usize, meta: &SnapshotMeta) {
        self.coverage.hit("snapshots installed");
        let node = &mut self.nodes[slot];
        let found = node.snapshots.iter().find(|saved| saved.meta.index == meta.index).cloned();
        let Some(saved) = found else {
            return self.fail(
                "snapshots exist",
                format!("node {} installs a snapshot at {} that it does not have", slot + 1, meta.index),
            );
        };
        if saved.meta.index < node.app.applied {
            let applied = node.app.applied;
            return self.fail(
                "the applied index never decreases",
                format!("node {} goes from {applied} to {}", slot + 1, meta.index),
            );
        }
        node.app = saved.app.clone();
        node.applying.clear();
        // Pending reads may have been waiting for this index.
        self.serve_reads(slot);
    }

    pub(super) fn apply(&mut self, slot: usize, entries: Entries) {
        let mean = self.plan.apply_mean;
        let node = &mut self.nodes[slot];
        node.applying.push_back(entries);
        if mean == 0 || self.healing {
            self.apply_next(slot);
        } else if !node.apply_due {
            self.schedule_apply(slot);
        }
    }

    pub(super) fn schedule_apply(&mut self, slot: usize) {
        let delay = self.random.exponential(self.plan.apply_mean);
        let node = &mut self.nodes[slot];
        node.apply_due = true;
        let boot = node.boot;
        self.agenda.after(delay, Event::Applied { node: slot, boot });
    }

    /// Applies the oldest batch of entries.
    pub(super) fn apply_next(&mut self, slot: usize) {
        let activate = self.random.chance(200_000);
        let node = &mut self.nodes[slot];
        let Some(entries) = node.applying.pop_front() else { return };
        let boot = node.boot;
        for entry in &entries {
            if entry.index <= node.app.applied {
                // An installed snapshot already covers this entry.
                continue;
            }
            let conf = entry.kind == EntryKind::Conf;
            let chain = super::app::chain_after(node.app.chain, entry.term, conf, &entry.payload);
            let command = if conf { None } else { Command::decode(&entry.payload) };
            node.app.apply(entry.index, chain, command);
            if conf && activate {
                self.inputs.push_back((slot, boot, Input::Activate { index: entry.index }));
            }
        }
        let (applied, chain) = (node.app.applied, node.app.chain);
        let more = !node.applying.is_empty();
        self.check_applied(slot, applied, chain);
        self.inputs.push_back((slot, boot, Input::Applied { index: applied }));
        self.serve_reads(slot);
        if more {
            self.schedule_apply(slot);
        }
        let every = self.plan.snapshot_every;
        let since = self.nodes[slot].snapshots.iter().map(|saved| saved.meta.index).max().unwrap_or(0);
        if (every > 0 && applied >= since + every) || self.nodes[slot].snapshot_wanted {
            self.take_snapshot(slot);
        }
    }

    /// Starts saving a snapshot of the application, unless one is in progress or there is nothing new to save.
    pub(super) fn take_snapshot(&mut self, slot: usize) {
        let delay = self.random.exponential(self.plan.disk.sync_mean * 4);
        let node = &mut self.nodes[slot];
        let Some(machine) = &node.machine else { return };
        let index = machine.log().applied().min(node.app.applied);
        if node.saving || index <= machine.snapshot().index || index != node.app.applied {
            return;
        }
        let Some(meta) = machine.snapshot_meta(index) else { return };
        node.saving = true;
        node.snapshot_wanted = false;
        let boot = node.boot;
        let saved = Rc::new(SavedSnapshot { meta: *meta, app: node.app.clone(), is_local: true });
        self.check_snapshot(slot, &saved);
        self.agenda.after(delay, Event::Saved { node: slot, boot, saved });
    }

    pub(super) fn on_snapshot_saved(&mut self, slot: usize, saved: Rc<SavedSnapshot>) {
        self.coverage.hit("snapshots taken");
        let meta = Box::new(saved.meta.clone());
        let node = &mut self.nodes[slot];
        node.saving = false;
        node.snapshots.push(saved);
        self.handle_input(slot, Input::SnapshotTaken { meta });
    }

    pub(super) fn on_dropped(&mut self, ticket: u64, reason: DropReason) {
        let (outcome, forwarded) = match reason {
            DropReason::Forwarded { .. } => (ProposalOutcome::Unknown, true),
            DropReason::Unknown | DropReason::Stopped => (ProposalOutcome::Unknown, false),
            DropReason::NotLeader { .. }
            | DropReason::Transferring { .. }
            | DropReason::Overloaded
            | DropReason::Removed
            | DropReason::Malformed
            | DropReason::Conf(_)
            | DropReason::Overwritten => (ProposalOutcome::Failed, false),
        };
        self.coverage.hit(match reason {
            DropReason::NotLeader { .. } => "dropped: not leader",
            DropReason::Forwarded { .. } => "dropped: forwarded",
            DropReason::Transferring { .. } => "dropped: transferring",
            DropReason::Overloaded => "dropped: overloaded",
            DropReason::Overwritten => "dropped: overwritten",
            DropReason::Unknown => "dropped: unknown",
            DropReason::Conf(_) => "dropped: conf",
            DropReason::Removed | DropReason::Malformed | DropReason::Stopped => "dropped: other",
        });
        let hint = match reason {
            DropReason::NotLeader { leader } => leader,
            _ => None,
        };
        self.on_not_committed(ticket, outcome, forwarded, hint);
    }
}
