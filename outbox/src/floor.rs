//! Decides where a read of new rows starts. The index keeps deleted rows until a vacuum, and a read from its start would pass all of them.
//!
//! Rows become visible out of order, so a cursor would miss some. But a transaction has its own number before it takes an id (see
//! `schema.sql`), so every id that has been read belongs to a transaction that began before the next renewal of the lease.

use std::collections::{BTreeMap, BTreeSet};

use crate::statement::Scope;

/// Invariant: a new row below `floor` belongs to a straggler, and is not below that one's own floor.
#[derive(Default, Debug)]
pub(crate) struct Floor {
    floor: i64,
    /// The highest id that has been read.
    highest: i64,
    /// Apart from the stragglers, no transaction that is still open has an id up to this one.
    settled: i64,
    /// `highest` at the last renewal, and that renewal's transaction.
    checkpoint: (i64, u64),
    /// The transactions that were open at two renewals, each with the floor of that time.
    stragglers: BTreeMap<u64, i64>,
}

impl Floor {
    pub(crate) fn scope(&self, skipped: BTreeSet<String>) -> Scope {
        Scope { floor: self.floor, stragglers: self.stragglers.clone().into_iter().collect(), skipped }
    }

    /// A read that has skipped no channel has returned these first and last ids.
    pub(crate) fn on_read(&mut self, ids: Option<(i64, i64)>) {
        let (first, last) = ids.unwrap_or((i64::MAX, 0));
        self.floor = first.min(self.settled.saturating_add(1)).max(self.floor);
        self.highest = self.highest.max(last);
    }

    /// The rows with these ascending ids are no longer new. As long as no id is missing, no open transaction can have one of them.
    pub(crate) fn on_removed(&mut self, ids: &[i64]) {
        ids.iter().for_each(|id| self.floor = self.floor.saturating_add((*id == self.floor).into()));
    }

    /// The lease was renewed in the transaction `own`, while these others were open.
    pub(crate) fn on_renewal(&mut self, own: u64, open: &[u64]) {
        let (id, earlier) = std::mem::replace(&mut self.checkpoint, (self.highest, own));
        for transaction in open.iter().filter(|transaction| **transaction < earlier) {
            self.stragglers.entry(*transaction).or_insert(self.floor);
        }
        for (_, floor) in self.stragglers.extract_if(.., |transaction, _| !open.contains(transaction)) {
            self.floor = self.floor.min(floor);
        }
        self.settled = id;
    }

    /// A count of the whole table has found this lowest new row. It is below the floor if its error was cleared, or the ids were restarted.
    pub(crate) fn on_lowest(&mut self, id: i64) {
        if id < self.floor {
            *self = Floor::default();
        }
    }
}
