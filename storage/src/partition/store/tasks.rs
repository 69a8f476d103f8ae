//! The background tasks of the LSM store: writing the changes in memory as a sorted run, merging runs, surveying and rewriting tables with
//! garbage, and migrating the file of wrs 0.4. They copy *spans*, which are rows or removed key ranges.
//!
//! Each task that writes ends with one commit of the manifest, so a crash loses only the work in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::cache::Cache;
use super::changes::Changes;
use super::layers::{Cursor, Layers};
use super::names::LEGACY_FILE;
use super::run::Run;
use super::shared::Shared;
use super::span::{END, Span, successor};
use super::table::{Table, verify_row};
use super::version::{self, Version};
use super::writer::TableWriter;
use crate::machine::{self, Direction, KeyBytes, StoreError};
use crate::partition::disk::Pace;
use crate::protocol::Blob;

/// A task reads in the order of the keys, so it only needs the blocks at its position in each run.
const CACHE_BYTES: usize = 1 << 20;
/// The blocks of each table that a survey looks at.
const SAMPLES: u64 = 32;

/// How much a task has written. The partition's thread reads it meanwhile.
#[derive(Default)]
pub(super) struct Progress {
    spans: AtomicU64,
    bytes: AtomicU64,
}

impl Progress {
    pub(super) fn spans(&self) -> u64 {
        self.spans.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Writes spans to a table, apart from those that have no effect.
struct Output<'a> {
    shared: &'a Shared,
    progress: &'a Progress,
    /// Whether an older layer may have rows that the spans hide.
    keeps_removals: bool,
    /// The log time by which rows count as expired.
    time: u64,
    pace: Pace,
    /// The writer is created for the first span.
    writer: Option<TableWriter<'a>>,
}

impl<'a> Output<'a> {
    fn new(shared: &'a Shared, progress: &'a Progress, keeps_removals: bool, time: u64) -> Output<'a> {
        Output { shared, progress, keeps_removals, time, pace: Pace::Full, writer: None }
    }

    fn bytes(&self) -> u64 {
        self.writer.as_ref().map_or(0, TableWriter::bytes)
    }

    fn push(&mut self, span: Span<'_>) -> Result<(), StoreError> {
        self.shared.cancellation.check()?;
        let (point_end, mut value, mut end) = (successor(span.key), span.value, span.end);
        if span.value.and_then(|value| machine::expiry(span.key, value)).is_some_and(|expiry| expiry <= self.time) {
            // Any older row with this key has expired too, so it need not be hidden.
            if span.is_point() {
                return Ok(());
            }
            value = None;
        }
        if !self.keeps_removals {
            if value.is_none() {
                return Ok(());
            }
            end = &point_end;
        }
        let span = Span { key: span.key, end, value };
        self.progress.spans.fetch_add(1, Ordering::Relaxed);
        let bytes = span.key.len() + span.value.map_or(0, <[u8]>::len);
        self.progress.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        match &mut self.writer {
            Some(writer) => writer.push(span),
            None => self.writer.insert(self.shared.create_table(self.pace)?).push(span),
        }
    }

    /// Copies spans until the table has `bytes_max`. Returns whether it has copied all.
    fn fill(&mut self, layers: &mut Layers<'_>, bytes_max: u64) -> Result<bool, StoreError> {
        while self.bytes() < bytes_max {
            let Some(span) = layers.next()? else { return Ok(true) };
            self.push(span)?;
        }
        Ok(false)
    }

    /// Returns the table, if it has any span. Further spans go to another one.
    fn finish(&mut self) -> Result<Option<Arc<Table>>, StoreError> {
        self.writer.take().map(TableWriter::finish).transpose()
    }
}

/// The replica's state after a set of changes.
pub(super) struct Stamp {
    pub(super) checkpoint: Blob,
    pub(super) time: u64,
}

/// Writes the changes as the newest run. Only a store that is being filled has no `stamp`.
pub(super) fn write_changes(
    shared: &Shared,
    changes: &Changes,
    stamp: Option<Stamp>,
    progress: &Progress,
) -> Result<(), StoreError> {
    let (bytes_max, keeps_removals) = {
        let version = shared.latest();
        (version.new_table_bytes(&shared.sizes), version.files().next().is_some())
    };
    let mut layers = Layers::new(Cursor::of_changes(changes), &[], END, Direction::Forward);
    let mut output = Output::new(shared, progress, keeps_removals, 0);
    let mut tables = Vec::new();
    let mut write_all = || loop {
        let is_complete = output.fill(&mut layers, bytes_max)?;
        tables.extend(output.finish()?);
        if is_complete {
            return Ok(());
        }
    };
    write_all().inspect_err(|_| shared.discard(&tables))?;
    shared.commit(&tables, |version| {
        // The rows of a copy arrive in order, so they form one run that needs no merge.
        let precedes =
            |run: &&mut Run| run.tables.last().zip(tables.first()).is_some_and(|(old, new)| old.end() <= new.key());
        match version.runs.first_mut().filter(|_| stamp.is_none()).filter(precedes) {
            Some(run) => run.tables.extend(tables.iter().cloned()),
            None => version.runs.insert(0, Run::new(shared.draw_number(), tables.clone())),
        }
        if let Some(stamp) = stamp {
            version.checkpoint = stamp.checkpoint;
            version.time = stamp.time;
        }
    })
}

/// Neighbouring runs that become one, a table at a time. Each step moves a range of keys from the inputs to the output, so a
/// merge needs little free space, and is a valid store at any point.
#[derive(Clone)]
pub(super) struct Merge {
    pub(super) inputs: Vec<u64>,
    /// The run directly below the inputs. It exists once it has a table.
    pub(super) output: u64,
}

impl Merge {
    pub(super) fn includes(&self, run: &Run) -> bool {
        self.output == run.id || self.inputs.contains(&run.id)
    }

    /// The inputs that still have tables.
    pub(super) fn inputs_in<'a>(&'a self, version: &'a Version) -> impl Iterator<Item = &'a Run> {
        version.runs.iter().filter(|run| self.inputs.contains(&run.id))
    }
}

/// Appends a table to the run `id`, which is created at `index` if necessary.
fn append(version: &mut Version, id: u64, index: usize, table: Option<Arc<Table>>) {
    match version.runs.iter_mut().find(|run| run.id == id) {
        Some(run) => run.tables.extend(table),
        None => version.runs.insert(index, Run::new(id, Vec::from_iter(table))),
    }
}

/// Writes the next table of a merge.
pub(super) fn merge(
    shared: &Shared,
    version: &Version,
    merge: &Merge,
    progress: &Progress,
    pace: Pace,
) -> Result<(), StoreError> {
    let cache = Cache::new(CACHE_BYTES);
    let is_oldest = version.legacy.is_none() && version.runs.last().is_some_and(|run| merge.includes(run));
    let cursors = merge.inputs_in(version).map(|run| Cursor::Run(run.cursor(&cache)));
    let mut layers = Layers::new(cursors, &[], END, Direction::Forward);
    let mut output = Output::new(shared, progress, !is_oldest, version.time);
    output.pace = pace;
    let is_complete = output.fill(&mut layers, version.new_table_bytes(&shared.sizes))?;
    let table = output.finish()?;

    let position = if is_complete { END } else { layers.position() };
    shared.commit(table.as_slice(), |version| {
        let mut below = 0;
        for (index, run) in version.runs.iter_mut().enumerate().filter(|(_, run)| merge.inputs.contains(&run.id)) {
            run.cut(position);
            below = index + 1;
        }
        // The output takes the place of its inputs, so that newer runs still hide its rows.
        append(version, merge.output, below, table.clone());
    })
}

/// Tells whether newer runs hide a key, for keys in ascending order.
struct Mask<'a> {
    newer: Layers<'a>,
    /// The first of their spans that ends after the last key. `None` if there is none.
    span: Option<(KeyBytes, KeyBytes)>,
}

impl<'a> Mask<'a> {
    fn new(runs: &'a [Run], cache: &'a Cache, start: &'a [u8], end: &'a [u8]) -> Mask<'a> {
        let newer = Layers::new(runs.iter().map(|run| Cursor::Run(run.cursor(cache))), start, end, Direction::Forward);
        Mask { newer, span: Some(Default::default()) }
    }

    /// Where the newer span ends that contains `key`, if there is one.
    fn hidden_until(&mut self, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        if self.span.as_ref().is_some_and(|(_, end)| **end <= *key) {
            self.newer.skip_to(key);
            self.span = self.newer.next()?.map(|span| (KeyBytes::from(span.key), KeyBytes::from(span.end)));
        }
        Ok(self.span.as_ref().filter(|(start, _)| **start <= *key).map(|(_, end)| &**end))
    }

    /// Copies the spans that are not hidden, until the table has `bytes_max`. Returns whether it has copied all.
    fn copy_visible(
        &mut self,
        layers: &mut Layers<'_>,
        bytes_max: u64,
        output: &mut Output<'_>,
        verify: impl Fn(Span<'_>) -> Result<(), StoreError>,
    ) -> Result<bool, StoreError> {
        while output.bytes() < bytes_max {
            let Some(span) = layers.next()? else { return Ok(true) };
            match self.hidden_until(span.key)? {
                // Hidden rows are not even read, so a deleted channel is dropped at once.
                Some(end) if end >= span.end => layers.skip_to(end),
                Some(_) => output.push(Span { value: None, ..span })?,
                None => verify(span).and_then(|()| output.push(span))?,
            }
        }
        Ok(false)
    }
}

/// Replaces a table with one that lacks what newer runs hide and what has expired.
pub(super) fn rewrite(shared: &Shared, version: &Version, number: u64) -> Result<(), StoreError> {
    let is_old_table = |table: &Arc<Table>| table.info().name.number == number;
    let mut runs = version.runs.iter().enumerate();
    let found = runs.find_map(|(index, run)| Some((index, run, run.tables.iter().find(|table| is_old_table(table))?)));
    // A merge may have consumed it since the survey.
    let Some((index, run, old)) = found else { return Ok(()) };

    let cache = Cache::new(CACHE_BYTES);
    let progress = Progress::default();
    let is_oldest = version.legacy.is_none() && index + 1 == version.runs.len();
    let mut output = Output::new(shared, &progress, !is_oldest, version.time);
    let mut layers =
        Layers::new([Cursor::Run(run.cursor(&cache))].into_iter(), old.key(), old.end(), Direction::Forward);
    let mut mask = Mask::new(version.runs.get(..index).unwrap_or_default(), &cache, old.key(), old.end());
    mask.copy_visible(&mut layers, u64::MAX, &mut output, |_| Ok(()))?;
    let table = output.finish()?;

    shared.commit(table.as_slice(), |version| {
        for run in &mut version.runs {
            if let Some(index) = run.tables.iter().position(is_old_table) {
                run.tables.splice(index..=index, table.clone());
            }
        }
    })
}

/// Moves the next table's worth of rows from the file of an earlier version to the oldest run, which has the id `output`.
pub(super) fn migrate(shared: &Shared, version: &Version, output_id: u64) -> Result<(), StoreError> {
    let Some(legacy) = &version.legacy else {
        debug_assert!(false, "a migration has outlived its file");
        return Ok(());
    };
    let cache = Cache::new(CACHE_BYTES);
    let progress = Progress::default();
    let mut output = Output::new(shared, &progress, false, version.time);
    let cursors = [Cursor::Legacy(Box::new(legacy.cursor()))].into_iter();
    let mut layers = Layers::new(cursors, legacy.start(), END, Direction::Forward);
    // redb does not verify what it reads, and the table would give a damaged row a correct checksum.
    let verify = |span: Span<'_>| verify_row(LEGACY_FILE, span.key, span.value.unwrap_or_default());
    let mut mask = Mask::new(&version.runs, &cache, legacy.start(), END);
    let is_complete = mask.copy_visible(&mut layers, version.new_table_bytes(&shared.sizes), &mut output, verify)?;
    let table = output.finish()?;

    shared.commit(table.as_slice(), |version| {
        append(version, output_id, version.runs.len(), table.clone());
        match &mut version.legacy {
            Some(legacy) if !is_complete => legacy.cut(layers.position()),
            _ => version.legacy = None,
        }
    })
}

/// An estimate of how much of a table a rewrite would drop.
#[derive(Clone, Copy)]
pub(super) struct Garbage {
    pub(super) table: u64,
    pub(super) percent: u64,
    pub(super) table_bytes: u64,
}

/// Samples every table. Removals read nothing, so nothing else knows where the removed rows are.
pub(super) fn survey(shared: &Shared, version: &Version) -> Result<Vec<Garbage>, StoreError> {
    let (cache, mut found) = (Cache::new(CACHE_BYTES), Vec::new());
    for (index, run) in version.runs.iter().enumerate() {
        let newer = version.runs.get(..index).unwrap_or_default();
        for table in &run.tables {
            shared.cancellation.check()?;
            let mut dead = 0;
            for sample in table.samples(SAMPLES, &cache)? {
                let is_dead = sample.key < run.start
                    || sample.expiry.is_some_and(|expiry| expiry <= version.time)
                    || version::hides(newer, &sample.key, &cache)?;
                dead += if is_dead { sample.weight } else { 0 };
            }
            found.push(Garbage {
                table: table.info().name.number,
                percent: dead * 100 / SAMPLES,
                table_bytes: table.bytes(),
            });
        }
    }
    Ok(found)
}
