//! The fuzz targets' entry to the blocks, the tables and the manifest. Each function panics if an invariant is violated.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;

use super::block::{Block, BlockBuilder};
use super::cache::Cache;
use super::layers::Layers;
use super::names::{MANIFEST_FILE, TableName};
use super::open_tables::OpenTables;
use super::run::Run;
use super::span::{END, Span, successor};
use super::table::Table;
use super::version::{Manifest, Version};
use super::writer::TableWriter;
use crate::machine::{Direction, StoreError};
use crate::partition::Sizes;
use crate::partition::background::Cancellation;
use crate::partition::checkpoint::{self, Checkpoint};
use crate::partition::disk::{Directory, Disk, File};
use crate::protocol::{Blob, Founding};

/// A few rows fill several blocks and groups.
const SIZES: Sizes = Sizes { block: 48, group_blocks: 2, cache: 16 << 10, ..Sizes::DEFAULT };

/// A key with its value. Without a value, all keys up to the next change are removed.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Searches arbitrary bytes as a block. If its spans are sorted, searches must agree with a linear one, also after a rewrite.
pub fn check_block(bytes: &[u8], key: &[u8]) {
    let block = Block::new(bytes.to_vec());
    let found = [Direction::Forward, Direction::Backward].map(|direction| block.find(key, direction));
    let Ok(spans) = (0..block.count()).map(|index| block.span(index)).collect::<Result<Vec<_>, _>>() else { return };
    if !spans.iter().all(|span| span.key < span.end) || !spans.is_sorted_by(|one, next| one.end <= next.key) {
        return;
    }
    let expected = [spans.iter().position(|span| span.end > key), spans.iter().rposition(|span| span.key < key)];
    assert_eq!(found, expected.map(Ok));

    let (mut builder, mut rewritten) = (BlockBuilder::default(), Vec::new());
    // The builder refuses the longest keys.
    if spans.iter().all(|span| builder.push(*span).is_ok()) {
        builder.finish(&mut rewritten);
        let rewritten = Block::new(rewritten);
        for key in spans.iter().flat_map(|span| [span.key, span.end]).chain([key]) {
            let [before, after] = [&block, &rewritten]
                .map(|block| block.covering(key).unwrap().map(|span| span.value.filter(|_| span.key == key)));
            assert_eq!(before, after);
        }
    }
}

/// Writes a table, reads it back, and reads it again after `damage` has changed the file.
pub fn check_table(disk: impl Disk + 'static, changes: &[Change<'_>], damage: impl FnOnce(&mut Vec<u8>)) {
    let (files, mut rows) = (Files::new(disk), Rows::new());
    let Some(table) = files.write_table(0, changes, &mut rows) else { return };
    let (mut info, mut bytes) = (table.info(), vec![0; table.bytes() as usize]);
    let alone = |table| Version { runs: vec![Run::new(0, vec![table])], ..Version::default() };
    check_rows(&alone(table), changes, &rows).unwrap();

    let name = info.name.to_string();
    files.directory.open(&name).unwrap().read(0, &mut bytes).unwrap();
    let intact = bytes.clone();
    damage(&mut bytes);
    files.write(&name, &bytes);
    let open = |info| Table::open(&files.open_tables, info).map(Arc::new);
    if let Ok(table) = open(info) {
        let is_verified = table.verify(&Cancellation::default()).is_ok();
        assert_eq!(is_verified, bytes.starts_with(&intact), "a scrub misjudges the table");
        assert!(check_rows(&alone(table), changes, &rows).is_ok() || !is_verified);
    }

    // Checksums are varints in the parent blocks, so repairing one would move other bytes. Accepting all has the same effect.
    // So the copy that `scripts/fuzz` builds makes these reads with the mutant `IgnoresChecksums`. Elsewhere, they end at the
    // first wrong checksum.
    info.root.length = (bytes.len() as u64).saturating_sub(info.root.offset);
    if let Ok(table) = open(info) {
        read_everything(&alone(table), changes);
    }
}

/// Writes a store with these runs, oldest first, and reads it back. Then reads it again after `damage` has changed the checkpoint
/// and the manifest, whose checksums are repaired.
pub fn check_manifest(disk: impl Disk + 'static, runs: &[Vec<Change<'_>>], mut damage: impl FnMut(&mut Vec<u8>)) {
    let (files, mut rows, mut version) = (Files::new(disk), Rows::new(), Version::default());
    for (number, changes) in (0..).zip(runs) {
        if let Some(table) = files.write_table(number, changes, &mut rows) {
            version.runs.insert(0, Run::new(number, vec![table]));
        }
    }
    let open = |manifest: &[u8]| {
        files.write(MANIFEST_FILE, manifest);
        Manifest::read(&files.directory)?.open(&files.open_tables, None)
    };
    let changes = runs.concat();
    check_rows(&open(&version.encode(1)).unwrap(), &changes, &rows).unwrap();

    let mut damage_sealed = |mut bytes: Vec<u8>| {
        bytes.truncate(bytes.len() - size_of::<u32>());
        damage(&mut bytes);
        bytes.split_first().map(|(format, body)| checkpoint::seal(*format, body)).unwrap_or_default()
    };
    let founding = Founding { generation: 1, group: 2, node: 3, incarnation: 4 };
    version.checkpoint = Blob(damage_sealed(Checkpoint::founded(founding, 5, 6).encode()).into());
    let Ok(version) = open(&damage_sealed(version.encode(1))) else { return };
    read_everything(&version, &changes);
    let rewritten = version.encode(1);
    assert_eq!(open(&rewritten).unwrap().encode(1), rewritten);
    if let Ok(rewritten) = Checkpoint::decode(&version.checkpoint.0).map(|checkpoint| checkpoint.encode()) {
        assert_eq!(Checkpoint::decode(&rewritten).unwrap().encode(), rewritten);
    }
}

struct Files {
    directory: Directory,
    open_tables: Arc<OpenTables>,
}

impl Files {
    fn new(disk: impl Disk + 'static) -> Files {
        let directory = Directory::new(Box::new(disk));
        Files { open_tables: OpenTables::new(&directory, SIZES.open_tables), directory }
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        self.directory.create(name).unwrap().write(0, bytes).unwrap();
    }

    /// Also applies the changes to `rows`. Returns `None` if no change has a valid key.
    fn write_table(&self, number: u64, changes: &[Change<'_>], rows: &mut Rows) -> Option<Arc<Table>> {
        let changes: BTreeMap<_, _> = changes.iter().copied().filter(|(key, _)| *key < END).collect();
        let name = TableName { store: 1, number };
        let mut writer =
            TableWriter::create(&self.directory, &self.open_tables, &SIZES, name, crate::partition::disk::Pace::Full)
                .unwrap();
        for ((&key, value), next) in changes.iter().zip(changes.keys().copied().skip(1).chain([END])) {
            if let Some(value) = *value {
                let row = [value, &crc32fast::hash(&[key, value].concat()).to_le_bytes()].concat();
                writer.push(Span { key, end: &successor(key), value: Some(&row) }).unwrap();
                rows.insert(key.to_vec(), row);
            } else {
                writer.push(Span { key, end: next, value: None }).unwrap();
                rows.retain(|other, _| !(key..next).contains(&other.as_slice()));
            }
        }
        (!changes.is_empty()).then(|| writer.finish().unwrap())
    }
}

/// Checks that lookups and scans return exactly `rows`, up to the first error.
fn check_rows(version: &Version, changes: &[Change<'_>], rows: &Rows) -> Result<(), StoreError> {
    let cache = Cache::new(SIZES.cache);
    for (key, _) in changes {
        assert_eq!(version.get(key, &cache)?.as_ref(), rows.get(*key));
    }
    for direction in [Direction::Forward, Direction::Backward] {
        assert_eq!(scan(version, direction, &cache)?, *rows);
    }
    Ok(())
}

/// Runs every kind of read on files whose contents are unknown.
fn read_everything(version: &Version, changes: &[Change<'_>]) {
    let cache = Cache::new(SIZES.cache);
    for table in version.tables() {
        _ = table.verify(&Cancellation::default());
        _ = table.samples(4, &cache);
    }
    for (key, _) in changes {
        _ = version.get(key, &cache);
    }
    for direction in [Direction::Forward, Direction::Backward] {
        _ = scan(version, direction, &cache);
    }
}

fn scan(version: &Version, direction: Direction, cache: &Cache) -> Result<Rows, StoreError> {
    let (mut layers, mut rows) = (Layers::new(version.cursors(cache), &[], END, direction), Rows::new());
    loop {
        let before = layers.position().to_vec();
        let Some(span) = layers.next()? else { return Ok(rows) };
        rows.extend(span.value.map(|value| (span.key.to_vec(), value.to_vec())));
        let order = layers.position().cmp(&before[..]);
        assert!(if direction == Direction::Forward { order.is_gt() } else { order.is_lt() }, "a scan does not advance");
    }
}
