//! Removes the presence and occupancy entries (*rows*) of nodes that have crashed or stopped.
//!
//! Every running node renews a lease in Redis. A row is a *suspect* while its node is not in the list of leases. It is tracked here until
//! the node appears or the row is removed.
//!
//! A node counts as *ended* only by a list that was read after its row arrived. The row is then removed by its exact value, which
//! includes the node's generation, so a node that has returned meanwhile keeps what it has written again.

use std::time::Duration;

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::model::leases::Leases;
use crate::model::row_set::StoredRow;

/// Whether the node of a row that arrived at `seen` has ended. `None` until the next renewal can tell.
pub(super) fn has_ended(leases: &Leases, row: &StoredRow, seen: Time) -> Option<bool> {
    if leases.has_ended(row.client().session, seen) {
        return Some(true);
    }
    (leases.read_at() > seen || is_listed(leases, row)).then_some(false)
}

fn is_listed(leases: &Leases, row: &StoredRow) -> bool {
    leases.nodes().binary_search(&row.client().session).is_ok()
}

#[derive(Debug)]
struct Suspect {
    row: StoredRow,
    seen: Time,
    /// When it was found to be a suspect.
    since: Time,
}

/// The suspects that are still undecided or delayed, and those that are due for removal. Both maps are keyed by row id.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    waiting: BoxedMap<Bytes, Suspect>,
    due: BoxedMap<Bytes, StoredRow>,
}

impl Suspects {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.due.len()
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Notes the latest value of a row, or its removal. Its delay starts at `since`.
    pub(super) fn check(&mut self, since: Time, leases: &Leases, row: &StoredRow, seen: Time) {
        let is_suspect = row.value().is_some() && !is_listed(leases, row);
        if !is_suspect && self.len() == 0 {
            return;
        }
        let id = row.id();
        let known = self.waiting.get(&id).map(|suspect| &suspect.row).or(self.due.get(&id));
        if is_suspect && known == Some(row) {
            return;
        }
        self.due.remove(&id);
        self.waiting.remove(&id);
        if is_suspect {
            self.waiting.insert(id, Suspect { row: row.clone(), seen, since });
        }
    }

    /// Whether the leases have been read since each row arrived.
    pub(super) fn are_decided(&self, leases: &Leases) -> bool {
        self.waiting.values().all(|suspect| has_ended(leases, &suspect.row, suspect.seen).is_some())
    }

    /// Forgets the rows of live nodes. Those of ended nodes become due `delay` after they were noted.
    pub(super) fn review(&mut self, now: Time, leases: &Leases, delay: Duration) {
        self.waiting.retain(|id, Suspect { row, seen, since }| {
            let is_due = now.since(*since) >= delay && has_ended(leases, row, *seen) == Some(true);
            if is_due {
                self.due.insert(id.clone(), row.clone());
            }
            !is_due && !is_listed(leases, row)
        });
    }

    pub(super) fn take_due(&mut self, limit: usize) -> Vec<StoredRow> {
        std::iter::from_fn(|| self.due.pop_first()).take(limit).map(|(_, row)| row).collect()
    }

    /// The engine has not confirmed the removal.
    pub(super) fn repeat(&mut self, row: StoredRow) {
        self.due.entry(row.id()).or_insert(row);
    }
}
