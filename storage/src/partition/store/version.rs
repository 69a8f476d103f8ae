//! A `Version` is the set of files that make up the LSM store at one moment: sorted *runs* of immutable *tables*, and possibly the *legacy*
//! file of wrs 0.4. The *manifest* is the file that records the current version.
//!
//! The manifest is a format byte, a [`Manifest`] in postcard, and the CRC-32 of both (little-endian).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::cache::Cache;
use super::filter::KeyHash;
use super::layers::Cursor;
use super::legacy::Legacy;
use super::names::{MANIFEST_FILE, StoreFile};
use super::open_tables::OpenTables;
use super::run::Run;
use super::table::{Table, TableInfo};
use crate::machine::{KeyBytes, StoreError};
use crate::partition::disk::{Directory, File, classify};
use crate::partition::{Sizes, checkpoint};
use crate::protocol::{self, Blob};

/// The format version of the manifest and the tables.
const FORMAT: u8 = 1;
/// Tables grow with the store, so that it has a few hundred files at most.
const TABLES_PER_STORE: u64 = 128;

/// A version of the store never changes. Its files stay on the disk for as long as it is held.
#[derive(Clone, Default)]
pub(super) struct Version {
    /// Newest first. None is empty.
    pub(super) runs: Vec<Run>,
    /// The layer below all runs, until it has been migrated.
    pub(super) legacy: Option<Legacy>,
    /// The replica's own state, encoded.
    pub(super) checkpoint: Blob,
    /// The log time of that checkpoint. No result depends on the rows that have expired by then.
    pub(super) time: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredRun {
    start: KeyBytes,
    tables: Vec<TableInfo>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The number in the names of its tables.
    pub(super) store: u64,
    runs: Vec<StoredRun>,
    /// The first key that is still read from the file of an earlier version.
    pub(super) legacy_start: Option<KeyBytes>,
    checkpoint: Blob,
    time: u64,
}

impl Manifest {
    pub(super) fn read(directory: &Directory) -> Result<Manifest, StoreError> {
        let file = directory.open(MANIFEST_FILE)?;
        let read = || {
            let mut bytes = vec![0; usize::try_from(file.size()?).map_err(std::io::Error::other)?];
            file.read(0, &mut bytes).map(|()| bytes)
        };
        let bytes = read().map_err(|error| classify(MANIFEST_FILE, &error))?;
        checkpoint::unseal(FORMAT, &bytes, MANIFEST_FILE)
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &TableInfo> {
        self.runs.iter().flat_map(|run| &run.tables)
    }

    /// Opens the tables. The runs get the ids from 0.
    pub(super) fn open(self, open_tables: &Arc<OpenTables>, legacy: Option<Legacy>) -> Result<Version, StoreError> {
        let mut runs = Vec::new();
        for (id, StoredRun { start, tables }) in (0..).zip(self.runs) {
            let tables = tables.into_iter().map(|info| Table::open(open_tables, info).map(Arc::new));
            runs.push(Run { id, start, tables: tables.collect::<Result<_, _>>()? });
        }
        Ok(Version { runs, legacy, checkpoint: self.checkpoint, time: self.time })
    }
}

impl Version {
    pub(super) fn encode(&self, store: u64) -> Vec<u8> {
        let stored = |run: &Run| StoredRun {
            start: run.start.clone(),
            tables: run.tables.iter().map(|table| table.info()).collect(),
        };
        let manifest = Manifest {
            store,
            runs: self.runs.iter().map(stored).collect(),
            legacy_start: self.legacy.as_ref().map(|legacy| KeyBytes::from(legacy.start())),
            checkpoint: self.checkpoint.clone(),
            time: self.time,
        };
        checkpoint::seal(FORMAT, &protocol::encode(&manifest))
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.runs.iter().flat_map(|run| &run.tables)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<StoreFile>> {
        self.tables().map(|table| table.file()).chain(self.legacy.iter().map(Legacy::file))
    }

    /// The size of the tables.
    pub(super) fn table_bytes(&self) -> u64 {
        self.runs.iter().map(Run::bytes).sum()
    }

    /// The size at which a new table ends.
    pub(super) fn new_table_bytes(&self, sizes: &Sizes) -> u64 {
        let legacy_bytes = self.legacy.as_ref().map_or(0, |legacy| legacy.file().bytes());
        sizes.table.max(self.table_bytes().max(legacy_bytes / 2) / TABLES_PER_STORE)
    }

    /// All layers, newest first.
    pub(super) fn cursors<'a>(&'a self, cache: &'a Cache) -> impl Iterator<Item = Cursor<'a>> {
        let runs = self.runs.iter().map(|run| Cursor::Run(run.cursor(cache)));
        runs.chain(self.legacy.iter().map(|legacy| Cursor::Legacy(Box::new(legacy.cursor()))))
    }

    /// Bloom filters cover rows but not removed ranges, so this looks for a row first. Removed ranges matter only if there is one.
    pub(super) fn get(&self, key: &[u8], cache: &Cache) -> Result<Option<Vec<u8>>, StoreError> {
        let (newer, value) = self.newest_row(key, cache)?;
        Ok(if value.is_some() && is_removed(newer, key, cache)? { None } else { value })
    }

    /// Returns the row that was written last, even if it has been removed since, and the runs that could have removed it.
    pub(super) fn newest_row(&self, key: &[u8], cache: &Cache) -> Result<(&[Run], Option<Vec<u8>>), StoreError> {
        match find_row(&self.runs, key, cache)? {
            (newer, None) => Ok((newer, self.legacy.as_ref().map_or(Ok(None), |legacy| legacy.get(key))?)),
            found => Ok(found),
        }
    }
}

/// The newest row with this key, and the runs before the one that has it.
fn find_row<'a>(runs: &'a [Run], key: &[u8], cache: &Cache) -> Result<(&'a [Run], Option<Vec<u8>>), StoreError> {
    let hash = KeyHash::of(key);
    for (index, run) in runs.iter().enumerate() {
        if let Some(table) = run.table_of(key)
            && let Some(value) = table.row(key, hash, cache)?
        {
            return Ok((runs.get(..index).unwrap_or_default(), Some(value)));
        }
    }
    Ok((runs, None))
}

fn is_removed(runs: &[Run], key: &[u8], cache: &Cache) -> Result<bool, StoreError> {
    for table in runs.iter().filter_map(|run| run.table_of(key)) {
        if table.removes(key, cache)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether these runs replace or remove what older ones have at `key`.
pub(super) fn hides(runs: &[Run], key: &[u8], cache: &Cache) -> Result<bool, StoreError> {
    Ok(find_row(runs, key, cache)?.1.is_some() || is_removed(runs, key, cache)?)
}
