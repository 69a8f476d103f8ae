//! Tracks in-memory nodes. Their state counts as durable as soon as they hold it, and is lost when the process ends.
//!
//! Such a node writes no records, so its `written` and `durable` shadow logs are derived from its real log after each
//! flush. The exception is a snapshot from another node, which counts as durable once it has replaced the application's
//! state.

use wrs_raft::{Action, Entries, HardState, Record};

use super::history::ShadowLog;
use super::world::World;

impl World {
    /// Updates the shadow logs of an in-memory node after a flush.
    pub(super) fn track_in_memory_log(&mut self, slot: usize, actions: &[Action]) {
        let node = &self.nodes[slot];
        let Some(machine) = node.machine.as_ref().filter(|machine| machine.fatal().is_none()) else { return };
        if !node.config.in_memory {
            return;
        }
        let (term, vote, commit) = (machine.term(), machine.vote(), machine.log().committed());
        let written = self.missing_entries(slot, &node.written);
        let waits = !node.unsynced.is_empty() || actions.iter().any(|action| matches!(action, Action::Persist(_)));
        self.nodes[slot].durable_hard = HardState { term, vote, commit };
        if let Some(record) = written {
            self.check_record(slot, &record);
        }
        if waits {
            return;
        }
        if let Some(record) = self.missing_entries(slot, &self.nodes[slot].durable) {
            self.note_durable(slot, &record);
        }
    }

    /// Records that a snapshot has replaced the application's state.
    pub(super) fn note_restored(&mut self, slot: usize, record: &Record) {
        let snapshot = Record { snapshot: record.snapshot.clone(), ..Record::default() };
        self.note_durable(slot, &snapshot);
    }

    /// Returns a record of the entries that the node's log has and `known` lacks, if there are any.
    fn missing_entries(&self, slot: usize, known: &ShadowLog) -> Option<Record> {
        let log = self.nodes[slot].machine.as_ref()?.log();
        let mut same = known.last().min(log.last_index());
        // By Log Matching, logs with the same term at an index are identical up to it. `check_record` verifies that.
        while same >= log.first_index() && known.at(same).map(|summary| summary.term) != log.term(same) {
            same -= 1;
        }
        if same == log.last_index() {
            return None;
        }
        let entries: Vec<_> = (same + 1..=log.last_index()).filter_map(|at| log.entry(at).cloned()).collect();
        Some(Record { entries: Entries::from(entries), ..Record::default() })
    }
}
