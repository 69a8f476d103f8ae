//! This node's *rows* in one presence or occupancy set, which list its own subscribers, and which of them still have to be written to
//! Redis.
//!
//! Writes are idempotent, so only the latest value of a row is kept, and is repeated until it is confirmed. A removal is dropped only
//! if its row was never sent, so an outage of any length leaves at most one removal per earlier row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;

use crate::base::id::{ClientId, NodeSession, ShardId};
use crate::model::row_set::StoredRow;

/// Approximate memory of a row's entry, apart from its key and its value.
const ENTRY_BYTES: usize = 192;

/// A row's id without its node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct OwnId {
    pub(super) shard: ShardId,
    pub(super) serial: u64,
    pub(super) key: Bytes,
}

impl OwnId {
    fn of(row: &StoredRow) -> Self {
        OwnId { shard: row.client().shard, serial: row.client().serial, key: Bytes::copy_from_slice(row.key()) }
    }

    fn first(shard: ShardId) -> Self {
        OwnId { shard, serial: 0, key: Bytes::new() }
    }

    fn row(&self, writer: Writer, value: Option<&[u8]>) -> StoredRow {
        let client = ClientId { session: writer.node, shard: self.shard, serial: self.serial };
        StoredRow::new(&self.key, client, writer.generation, value)
    }
}

/// The identity that this node writes into its rows. The generation changes after the node has lost its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Writer {
    pub(super) node: NodeSession,
    pub(super) generation: u32,
}

/// Ids that are taken round-robin, so that none waits indefinitely.
#[derive(Debug, Default)]
struct Pending {
    ids: BTreeSet<OwnId>,
    last: Option<OwnId>,
}

impl Pending {
    fn pop(&mut self) -> Option<OwnId> {
        let later = self.last.take().and_then(|last| self.ids.range(last..).next());
        let id = later.or(self.ids.first())?.clone();
        self.ids.remove(&id);
        match self.ids.is_empty() {
            // An empty B-tree keeps its last node until it is cleared.
            true => self.ids.clear(),
            false => self.last = Some(id.clone()),
        }
        Some(id)
    }
}

#[derive(Debug)]
struct OwnRow {
    value: Bytes,
    /// Whether the engine may have a row with this id.
    was_sent: bool,
}

#[derive(Debug, Default)]
pub(super) struct OwnRows {
    rows: BTreeMap<OwnId, OwnRow>,
    /// Approximate memory of `rows`.
    bytes: usize,
    changed: Pending,
    removed: Pending,
    /// While all rows are written again: the last one that was.
    rewriting: Option<Option<OwnId>>,
}

fn entry_bytes(id: &OwnId, value: &Bytes) -> usize {
    ENTRY_BYTES + id.key.len() + value.len()
}

impl OwnRows {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_additions(&self) -> bool {
        !self.changed.ids.is_empty() || self.rewriting.is_some()
    }

    pub(super) fn has_removals(&self) -> bool {
        !self.removed.ids.is_empty()
    }

    /// `None` removes the row.
    pub(super) fn set(&mut self, id: OwnId, value: Option<Bytes>) {
        let Some(value) = value else { return self.remove(id) };
        let was_sent = self.removed.ids.remove(&id) || self.rows.get(&id).is_some_and(|row| row.was_sent);
        let old = self.rows.insert(id.clone(), OwnRow { value: value.clone(), was_sent });
        self.bytes += entry_bytes(&id, &value);
        self.bytes -= old.as_ref().map_or(0, |old| entry_bytes(&id, &old.value));
        if old.is_none_or(|old| old.value != value) {
            self.changed.ids.insert(id);
        }
    }

    fn remove(&mut self, id: OwnId) {
        self.changed.ids.remove(&id);
        let Some(row) = self.rows.remove(&id) else { return };
        self.bytes -= entry_bytes(&id, &row.value);
        if row.was_sent {
            self.removed.ids.insert(id);
        }
    }

    pub(super) fn remove_shard(&mut self, shard: ShardId) {
        let rest = self.rows.range(OwnId::first(shard)..).map(|(id, _)| id);
        for id in rest.take_while(|id| id.shard == shard).cloned().collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    /// Schedules all rows to be written again, because the engine may have lost any of them.
    pub(super) fn rewrite(&mut self) {
        self.rewriting = (!self.rows.is_empty()).then_some(None);
    }

    /// Takes up to `limit` rows to write.
    pub(super) fn take_additions(&mut self, writer: Writer, limit: usize) -> Vec<StoredRow> {
        let mut ids: BTreeSet<_> = std::iter::from_fn(|| self.changed.pop()).take(limit).collect();
        while let Some(last) = self.rewriting.take() {
            let start = last.as_ref().map_or(Unbounded, Excluded);
            let Some((id, _)) = self.rows.range((start, Unbounded)).next() else { break };
            if ids.len() >= limit && !ids.contains(id) {
                self.rewriting = Some(last);
                break;
            }
            self.changed.ids.remove(id);
            ids.insert(id.clone());
            self.rewriting = Some(Some(id.clone()));
        }
        let take = |id: OwnId| {
            let row = self.rows.get_mut(&id)?;
            row.was_sent = true;
            Some(id.row(writer, Some(&row.value)))
        };
        ids.into_iter().filter_map(take).collect()
    }

    pub(super) fn take_removals(&mut self, writer: Writer, limit: usize) -> Vec<StoredRow> {
        std::iter::from_fn(|| self.removed.pop()).take(limit).map(|id| id.row(writer, None)).collect()
    }

    /// The engine has not confirmed a change, so the row's latest state is sent.
    pub(super) fn repeat(&mut self, change: &StoredRow) {
        let id = OwnId::of(change);
        match self.rows.get_mut(&id) {
            Some(row) => {
                row.was_sent = true;
                self.changed.ids.insert(id);
            }
            None => _ = self.removed.ids.insert(id),
        }
    }
}
