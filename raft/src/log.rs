//! The in-memory log: all entries since the last compaction, and the committed, applying, applied and stable indexes.
//!
//! Entries are stored in the shared slices (*runs*) in which they arrived, so that sending, persisting and applying
//! them use the same memory. Terms are run-length encoded, so that looking one up reads no entry. The semantics are
//! those of etcd's `log.go` and `log_unstable.go`. This module does no I/O and cannot panic: an index outside the log
//! has no term and yields an empty slice.

use core::hash::{Hash, Hasher};
use std::collections::VecDeque;

pub use crate::entry::EntryId;
use crate::entry::{ENTRY_OVERHEAD_BYTES, Entries, Entry, EntryKind, prefix_within};
use crate::fatal::Fatal;
use crate::message::SnapshotMeta;
use crate::{Index, RecordId, Term};

/// The most entries that one step of a compaction frees, which takes a few milliseconds.
const COMPACTION_STEP: u64 = 4096;

/// A record that is being written.
#[derive(Clone, Copy, Debug)]
struct Write {
    record: RecordId,
    /// The stable index once this write completes. Truncating the log lowers it.
    upto: Index,
    /// The index of the snapshot in the record, or 0.
    snapshot: Index,
}

/// The log of one node.
#[derive(Clone, Debug)]
pub struct Log {
    /// The entry that precedes the first one in memory.
    base: EntryId,
    /// Runs of consecutive entries, none empty, from `base.index + 1`.
    runs: VecDeque<Entries>,
    /// The first entry of each term in memory, in ascending order.
    terms: VecDeque<EntryId>,
    last: Index,
    /// The total size of the entries in memory.
    bytes: u64,
    committed: Index,
    applying: Index,
    applied: Index,
    applying_bytes: u64,
    applying_paused: bool,
    applying_bytes_max: u64,
    /// Entries up to this index are durable, and no write in progress will overwrite them.
    stable: Index,
    /// Entries up to this index are durable or being written.
    written: Index,
    /// A received snapshot that is not durable yet. No entries are applied until it is.
    snapshot: Option<Box<SnapshotMeta>>,
    snapshot_written: bool,
    writes: VecDeque<Write>,
    /// The indexes of the unapplied membership changes, in ascending order.
    conf_changes: VecDeque<Index>,
    /// The batches that were emitted for applying and are not yet reported as applied. Their cached sizes avoid
    /// per-entry work for each report.
    batches: VecDeque<Batch>,
    /// The last entry of the compaction in progress.
    compacting: Option<Index>,
    /// The runs that a received snapshot has replaced, until it is their turn to be freed.
    replaced: Vec<Entries>,
}

/// Entries that were emitted in one `Action::Apply`.
#[derive(Clone, Copy, Debug, Hash)]
struct Batch {
    last: Index,
    bytes: u64,
    payload_bytes: u64,
}

impl Log {
    /// Creates an empty log that starts after `base`. Everything up to `base` counts as applied.
    pub(crate) fn new(base: EntryId, applying_bytes_max: u64) -> Log {
        Log {
            base,
            runs: VecDeque::new(),
            terms: VecDeque::new(),
            last: base.index,
            bytes: 0,
            committed: base.index,
            applying: base.index,
            applied: base.index,
            applying_bytes: 0,
            applying_paused: false,
            applying_bytes_max: applying_bytes_max.max(1),
            stable: base.index,
            written: base.index,
            snapshot: None,
            snapshot_written: false,
            writes: VecDeque::new(),
            conf_changes: VecDeque::new(),
            batches: VecDeque::new(),
            compacting: None,
            replaced: Vec::new(),
        }
    }

    /// Creates a log from recovered entries, which are all durable.
    pub(crate) fn recovered(base: EntryId, entries: Entries, committed: Index, applied: Index, bytes_max: u64) -> Log {
        let mut log = Log::new(base, bytes_max);
        log.append(entries);
        log.stable = log.last;
        log.written = log.last;
        log.committed = committed;
        log.applying = applied;
        log.applied = applied;
        log
    }

    /// Hashes the state that affects the log's behavior. It ignores how entries were batched on arrival, and hashes the
    /// ids of pending records relative to `next`.
    pub(crate) fn hash_relative_to<H: Hasher>(&self, next: RecordId, state: &mut H) {
        // Destructure every field, so that adding one causes a compile error here. Fields derived from the entries are
        // skipped.
        let Log {
            base,
            runs,
            terms: _,
            last,
            bytes: _,
            committed,
            applying,
            applied,
            applying_bytes,
            applying_paused,
            applying_bytes_max,
            stable,
            written,
            snapshot,
            snapshot_written,
            writes,
            conf_changes,
            batches,
            compacting,
            replaced: _,
        } = self;
        (base, last, committed, applying, applied, compacting).hash(state);
        for entry in runs.iter().flat_map(Entries::as_slice) {
            entry.hash(state);
        }
        (applying_bytes, applying_paused, applying_bytes_max, stable, written).hash(state);
        (snapshot, snapshot_written, writes.len(), conf_changes, batches).hash(state);
        for Write { record, upto, snapshot } in writes {
            (next.0.wrapping_sub(record.0), upto, snapshot).hash(state);
        }
    }

    /// The index of the first entry that is not compacted.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.base.index + 1
    }

    /// The index of the last entry, even if it is compacted.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.last
    }

    /// The total size of the entries in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The index up to which entries are committed.
    #[must_use]
    pub fn committed(&self) -> Index {
        self.committed
    }

    /// The index up to which entries were emitted for applying.
    #[must_use]
    pub fn applying(&self) -> Index {
        self.applying
    }

    /// The index up to which the application has applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The index up to which entries are durable, and cannot be overwritten by a write in progress.
    #[must_use]
    pub fn stable(&self) -> Index {
        self.stable
    }

    /// The term of the entry at `index`, if it is in the log or is the last compacted entry.
    #[must_use]
    #[inline]
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        match self.terms.back() {
            Some(newest) if newest.index <= index => Some(newest.term),
            _ => {
                let after = self.terms.partition_point(|run| run.index <= index);
                self.terms.get(after.wrapping_sub(1)).map(|run| run.term)
            }
        }
    }

    /// The last entry.
    #[must_use]
    pub fn last_id(&self) -> EntryId {
        EntryId { term: self.terms.back().map_or(self.base.term, |run| run.term), index: self.last }
    }

    /// Whether the log holds exactly this entry.
    #[must_use]
    #[inline]
    pub fn matches(&self, id: EntryId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Whether a log that ends with `theirs` is at least as up-to-date as this one (dissertation, section 3.6.1).
    pub(crate) fn is_up_to_date(&self, theirs: EntryId) -> bool {
        let ours = self.last_id();
        (theirs.term, theirs.index) >= (ours.term, ours.index)
    }

    /// Returns the last entry at or below `index` whose term is at most `term`. The returned term is 0 if it is
    /// unknown.
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> EntryId {
        let mut at = index;
        loop {
            if at == 0 {
                return EntryId::default();
            }
            let Some(ours) = self.term(at) else { return EntryId { term: 0, index: at } };
            if ours <= term {
                return EntryId { term: ours, index: at };
            }
            // Skip all entries of this term.
            at = match self.terms.partition_point(|run| run.index <= at).checked_sub(1) {
                Some(run) => self.terms.get(run).map_or(at, |run| run.index).saturating_sub(1),
                None => at - 1,
            };
        }
    }

    /// Appends entries that follow the last one.
    #[inline]
    pub(crate) fn append(&mut self, entries: Entries) {
        let Some(newest) = entries.last() else { return };
        self.last = newest.index;
        let mut term = self.last_id_term();
        for entry in &entries {
            if entry.term != term || self.terms.is_empty() {
                self.terms.push_back(EntryId { term: entry.term, index: entry.index });
                term = entry.term;
            }
            if entry.kind == EntryKind::Conf {
                self.conf_changes.push_back(entry.index);
            }
            self.bytes += entry.size_bytes();
        }
        self.runs.push_back(entries);
    }

    fn last_id_term(&self) -> Term {
        self.terms.back().map_or(self.base.term, |run| run.term)
    }

    /// Removes the entries at and after `from`.
    fn truncate(&mut self, from: Index) {
        let gone: u64 = self.range(from, self.last).map(Entry::size_bytes).sum();
        self.bytes = self.bytes.saturating_sub(gone);
        while let Some(run) = self.runs.back_mut() {
            let first = run.first_index();
            if first < from {
                run.truncate((from - first) as usize);
                break;
            }
            self.runs.pop_back();
        }
        while self.terms.back().is_some_and(|run| run.index >= from) {
            self.terms.pop_back();
        }
        while self.conf_changes.back().is_some_and(|index| *index >= from) {
            self.conf_changes.pop_back();
        }
        self.last = from - 1;

        // The entries that replace the removed ones need a write of their own. No earlier write makes them durable,
        // whether it has completed or is still in progress.
        self.stable = self.stable.min(self.last);
        self.written = self.written.min(self.last);
        for write in &mut self.writes {
            write.upto = write.upto.min(self.last);
        }
    }

    /// Handles a follower's AppendEntries, in which `entries` follow `prev`. Matching entries are kept. The first
    /// conflicting entry and all after it are truncated.
    ///
    /// Returns `None` if the log does not contain `prev`. Otherwise returns the last index that is known to match, and
    /// the first truncated index, if any.
    ///
    /// # Errors
    /// An entry conflicts with a committed one.
    #[inline]
    pub(crate) fn maybe_append(
        &mut self,
        prev: EntryId,
        entries: Entries,
    ) -> Result<Option<(Index, Option<Index>)>, Fatal> {
        // Two logs that have the same term at an index are identical up to it (paper, section 5.3).
        if !self.matches(prev) {
            return Ok(None);
        }
        if entries.is_empty() {
            return Ok(Some((prev.index, None)));
        }

        let matched = prev.index + entries.len() as u64;
        // Entries that start after the last one cannot be duplicates.
        let known = if prev.index == self.last {
            0
        } else {
            entries.iter().take_while(|entry| self.matches(EntryId { term: entry.term, index: entry.index })).count()
        };
        let fresh = if known == 0 { entries } else { entries.narrowed(known, entries.len()) };

        // Only a conflict truncates the log. A delayed append must not remove later entries that were acknowledged.
        let Some(first) = fresh.first().map(|entry| entry.index) else { return Ok(Some((matched, None))) };
        if first <= self.committed {
            return Err(Fatal::Diverged { index: first });
        }
        let truncated = (first <= self.last).then_some(first);
        if truncated.is_some() {
            self.truncate(first);
        }
        self.append(fresh);
        Ok(Some((matched, truncated)))
    }

    /// Advances the commit index to `index`, if that is higher.
    ///
    /// # Errors
    /// `index` is beyond the end of the log.
    pub(crate) fn commit_to(&mut self, index: Index) -> Result<(), Fatal> {
        if index > self.committed {
            if index > self.last {
                return Err(Fatal::LogLost { commit: index, last: self.last });
            }
            self.committed = index;
        }
        Ok(())
    }

    /// Advances a leader's commit index. Only an entry of its own term is committed by counting replicas (paper, figure
    /// 8).
    pub(crate) fn maybe_commit(&mut self, at: EntryId) -> bool {
        let commits = at.term != 0 && at.index > self.committed && self.matches(at);
        if commits {
            self.committed = at.index;
        }
        commits
    }

    /// The position of the run that holds `index`.
    fn run_of(&self, index: Index) -> usize {
        match self.runs.back() {
            Some(newest) if newest.first_index() <= index => self.runs.len() - 1,
            _ => self.runs.partition_point(|run| run.first_index() <= index).saturating_sub(1),
        }
    }

    /// Returns the entries `from..=to`, limited to the end of the log and to `bytes_max`. The first entry is returned
    /// even if it exceeds `bytes_max`.
    #[must_use]
    #[inline]
    pub fn slice(&self, from: Index, to: Index, bytes_max: u64) -> Entries {
        let to = to.min(self.last);
        if from <= self.base.index || from > to {
            return Entries::none();
        }
        // Fast path: the range is usually exactly the latest run.
        if let Some(newest) = self.runs.back()
            && to == self.last
            && to + 1 - from == newest.len() as u64
            && (newest.len() == 1 || prefix_within(newest, bytes_max) == newest.len())
        {
            return newest.clone();
        }
        self.gather(from, to, bytes_max)
    }

    fn gather(&self, from: Index, to: Index, bytes_max: u64) -> Entries {
        let at = self.run_of(from);
        let Some(run) = self.runs.get(at) else { return Entries::none() };
        let first = run.first_index();
        let (skip, end) = ((from - first) as usize, (to + 1 - first) as usize);
        if let Some(part) = run.as_slice().get(skip..end) {
            return run.narrowed(skip, skip + prefix_within(part, bytes_max));
        }
        // The range spans several runs, so copy its entries into a new one.
        let (mut gathered, mut room) = (Vec::new(), bytes_max);
        for run in self.runs.range(at..) {
            let first = run.first_index();
            if first > to {
                break;
            }
            let part = run.narrowed(from.saturating_sub(first) as usize, (to + 1 - first) as usize);
            let mut fits = prefix_within(&part, room);
            if !gathered.is_empty() && fits == 1 && part.first().is_some_and(|entry| entry.size_bytes() > room) {
                fits = 0;
            }
            let taken = part.as_slice().get(..fits).unwrap_or_default();
            gathered.extend_from_slice(taken);
            if fits < part.len() {
                break;
            }
            if room != u64::MAX {
                room = room.saturating_sub(taken.iter().map(Entry::size_bytes).sum());
            }
        }
        Entries::from(gathered)
    }

    /// Iterates over the entries `from..=to`.
    pub(crate) fn range(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let at = if from > self.base.index && from <= self.last { self.run_of(from) } else { self.runs.len() };
        self.runs
            .range(at..)
            .flat_map(Entries::as_slice)
            .skip_while(move |entry| entry.index < from)
            .take_while(move |entry| entry.index <= to)
    }

    /// The entry at `index`, if it is in the log.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.range(index, index).next()
    }

    /// Stops tracking the membership changes up to `index`, which have taken effect.
    #[inline]
    pub(crate) fn confs_applied(&mut self, index: Index) {
        while self.conf_changes.front().is_some_and(|change| *change <= index) {
            self.conf_changes.pop_front();
        }
    }

    /// Whether a membership change is committed but not applied. If so, the node must not campaign.
    pub(crate) fn has_unapplied_conf(&self) -> bool {
        self.conf_changes.front().is_some_and(|index| *index <= self.committed)
    }

    /// Whether all membership changes in the log are applied.
    #[inline]
    pub(crate) fn confs_are_applied(&self) -> bool {
        self.conf_changes.is_empty()
    }

    /// The first membership change after `after` and up to `upto` that is not applied.
    pub(crate) fn next_conf(&self, after: Index, upto: Index) -> Option<&Entry> {
        let index = self.conf_changes.iter().find(|index| **index > after)?;
        if *index <= upto { self.entry(*index) } else { None }
    }

    // Applying.

    fn appliable(&self, before_persisted: bool) -> Index {
        if before_persisted { self.committed } else { self.committed.min(self.stable) }
    }

    /// Whether committed entries are ready to be emitted for applying.
    #[inline]
    pub(crate) fn has_committed(&self, before_persisted: bool) -> bool {
        self.applying < self.appliable(before_persisted) && !self.applying_paused && self.snapshot.is_none()
    }

    /// Returns the next committed entries to apply, and marks them as applying.
    #[inline]
    pub(crate) fn take_committed(&mut self, before_persisted: bool) -> Entries {
        let to = self.appliable(before_persisted);
        if self.applying >= to {
            return Entries::none();
        }
        let room = self.applying_bytes_max.saturating_sub(self.applying_bytes);
        let entries = self.slice(self.applying + 1, to, room);
        if let Some(newest) = entries.last() {
            self.applying = newest.index;
            let payload_bytes = entries.payload_bytes();
            let bytes = payload_bytes + ENTRY_OVERHEAD_BYTES * entries.len() as u64;
            self.batches.push_back(Batch { last: newest.index, bytes, payload_bytes });
            self.applying_bytes += bytes;
            self.applying_paused = self.applying_bytes >= self.applying_bytes_max || self.applying < to;
        }
        entries
    }

    /// Returns the next committed entries and their payload bytes, for an application that applies them before its next
    /// input. Call [`Log::applied_at_once`] afterwards.
    #[inline]
    pub(crate) fn take_at_once(&mut self, before_persisted: bool) -> (Entries, u64) {
        let to = self.appliable(before_persisted);
        let entries = self.slice(self.applying + 1, to, self.applying_bytes_max);
        let bytes = entries.payload_bytes();
        self.applying += entries.len() as u64;
        (entries, bytes)
    }

    /// Marks all emitted entries as applied.
    #[inline]
    pub(crate) fn applied_at_once(&mut self) {
        self.applied = self.applying;
        self.confs_applied(self.applied);
    }

    /// Marks the entries up to `index` as applied. They must have been emitted. Returns their payload bytes.
    #[inline]
    pub(crate) fn applied_to(&mut self, index: Index) -> u64 {
        let mut applied = 0;
        while let Some(batch) = self.batches.front().copied() {
            let part = if batch.last <= index {
                self.batches.pop_front();
                batch
            } else if index > self.applied {
                self.split_batch(index)
            } else {
                break;
            };
            self.applied = part.last;
            self.applying_bytes = self.applying_bytes.saturating_sub(part.bytes);
            applied += part.payload_bytes;
        }
        self.applied = self.applied.max(index);
        self.confs_applied(index);
        self.applying_paused = self.applying_bytes >= self.applying_bytes_max;
        applied
    }

    /// Splits off and returns the part of the first batch up to `index`.
    fn split_batch(&mut self, index: Index) -> Batch {
        let payload_bytes = self.range(self.applied + 1, index).map(Entry::payload_bytes).sum();
        let bytes = payload_bytes + ENTRY_OVERHEAD_BYTES * (index - self.applied);
        if let Some(batch) = self.batches.front_mut() {
            batch.bytes = batch.bytes.saturating_sub(bytes);
            batch.payload_bytes = batch.payload_bytes.saturating_sub(payload_bytes);
        }
        Batch { last: index, bytes, payload_bytes }
    }

    // Durability.

    /// Whether entries or a snapshot wait to be written.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.written < self.last || self.has_unwritten_snapshot()
    }

    /// Whether a snapshot waits to be written.
    pub(crate) fn has_unwritten_snapshot(&self) -> bool {
        self.snapshot.is_some() && !self.snapshot_written
    }

    /// Marks all entries as stable without writing them, for a node without a disk.
    pub(crate) fn skip_writing(&mut self) {
        self.written = self.last;
        self.stable = self.last;
    }

    /// Returns the snapshot and the entries for the next record, and marks them as being written.
    #[inline]
    pub(crate) fn take_unwritten(&mut self) -> (Option<Box<SnapshotMeta>>, Entries) {
        let snapshot = if self.has_unwritten_snapshot() { self.snapshot.clone() } else { None };
        self.snapshot_written = self.snapshot.is_some();
        let entries = self.slice(self.written + 1, self.last, u64::MAX);
        self.written = self.last;
        (snapshot, entries)
    }

    /// Tracks the write of `record`, which holds the result of [`Log::take_unwritten`].
    pub(crate) fn start_write(&mut self, record: RecordId, snapshot: Index) {
        self.writes.push_back(Write { record, upto: self.last, snapshot });
    }

    /// The latest record that is being written.
    pub(crate) fn newest_write(&self) -> Option<RecordId> {
        self.writes.back().map(|write| write.record)
    }

    /// Marks `record` and all earlier records as durable. Returns the index of the snapshot that became durable, if
    /// any.
    ///
    /// A record that was emitted before a truncation does not make later indexes stable, because the truncation lowered
    /// its `upto`. This avoids the ABA race in etcd's `async_storage_writes_append_aba_race.txt`.
    pub(crate) fn complete_write(&mut self, record: RecordId) -> Option<Index> {
        let mut installed = None;
        while let Some(write) = self.writes.front() {
            if write.record > record {
                break;
            }
            self.stable = self.stable.max(write.upto);
            if write.snapshot > 0 && self.snapshot.as_ref().is_some_and(|meta| meta.index == write.snapshot) {
                self.snapshot = None;
                self.snapshot_written = false;
                installed = Some(write.snapshot);
            }
            self.writes.pop_front();
        }
        installed
    }

    /// The number of records that are being written.
    pub(crate) fn writes_pending(&self) -> usize {
        self.writes.len()
    }

    // Snapshots and compaction.

    /// A snapshot that is not durable yet.
    pub(crate) fn pending_snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_deref()
    }

    /// Replaces the whole log with a snapshot, including any conflicting tail (paper, figure 13, rule 7).
    pub(crate) fn restore(&mut self, meta: Box<SnapshotMeta>) {
        let index = meta.index;
        self.base = EntryId { term: meta.term, index };
        self.compacting = None;
        self.replaced = core::mem::take(&mut self.runs).into();
        self.free_replaced();
        self.terms.clear();
        self.last = index;
        self.bytes = 0;
        self.committed = index;
        self.stable = index;
        self.written = index;
        self.applying_bytes = 0;
        self.applying_paused = false;
        self.batches.clear();
        self.conf_changes.clear();
        for write in &mut self.writes {
            write.upto = write.upto.min(index);
        }
        self.snapshot = Some(meta);
        self.snapshot_written = false;
    }

    /// Records that the application has installed the snapshot at `index`.
    pub(crate) fn snapshot_applied(&mut self, index: Index) {
        self.applied = self.applied.max(index);
        self.applying = self.applying.max(index);
    }

    /// Whether entries wait for a later step to be freed.
    #[inline]
    pub(crate) fn is_compacting(&self) -> bool {
        self.compacting.is_some() || !self.replaced.is_empty()
    }

    /// Frees the next of the entries that a snapshot has replaced.
    fn free_replaced(&mut self) {
        let mut freed = 0;
        while freed < COMPACTION_STEP
            && let Some(run) = self.replaced.pop()
        {
            freed += run.len() as u64;
        }
        if self.replaced.is_empty() {
            self.replaced = Vec::new();
        }
    }

    /// Starts to discard the entries up to `upto`, as far as they are applied and stable. Returns false if nothing
    /// changed.
    pub(crate) fn compact(&mut self, upto: Index) -> bool {
        let upto = upto.min(self.applied).min(self.stable);
        if upto <= self.base.index {
            return false;
        }
        self.compacting = self.compacting.max(Some(upto));
        self.continue_compacting()
    }

    /// Runs one step of the compaction in progress. Returns whether the first index has changed.
    pub(crate) fn continue_compacting(&mut self) -> bool {
        self.free_replaced();
        let Some(last) = self.compacting.take() else { return false };
        let upto = last.min(self.base.index.saturating_add(COMPACTION_STEP));
        let Some(term) = self.term(upto) else { return false };
        self.compacting = (upto < last).then_some(last);

        while let Some(run) = self.runs.front_mut() {
            let first = run.first_index();
            if first > upto {
                break;
            }
            let gone = (upto + 1 - first) as usize;
            let bytes: u64 = run.iter().take(gone).map(Entry::size_bytes).sum();
            self.bytes = self.bytes.saturating_sub(bytes);
            if gone < run.len() {
                run.drop_front(gone);
                break;
            }
            self.runs.pop_front();
        }

        while self.terms.get(1).is_some_and(|run| run.index <= upto + 1) {
            self.terms.pop_front();
        }
        if self.runs.is_empty() {
            self.terms.clear();
        } else if let Some(run) = self.terms.front_mut() {
            run.index = run.index.max(upto + 1);
        }
        self.base = EntryId { term, index: upto };
        true
    }
}
