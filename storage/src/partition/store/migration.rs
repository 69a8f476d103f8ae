//! Checks and reserves the disk space for upgrading the store: copying its rows from the `redb` file of wrs 0.4 into tables.
//!
//! The old file frees no space before all of it is copied, and version 0.4 cannot read the directory once the copy has begun. The
//! room is therefore checked before a node starts. While the migration runs, appends stop before they would take that room.

use std::sync::{Arc, Weak};

use super::cache::Cache;
use super::changes::Changes;
use super::legacy::{FIRST_ROW, Legacy};
use super::names::{LEGACY_FILE, StoreFile};
use super::rows::Rows;
use super::version::Version;
use crate::machine::{Machine, StoreError};
use crate::partition::Sizes;
use crate::partition::background::catch_panic;
use crate::partition::context::Context;
use crate::partition::disk::{Directory, Disk};

/// How long the space of the deleted file may take to show as free.
const RELEASE_MS: u64 = 5_000;

/// The most disk space that rows take in tables, if the state machine counts them as `stored_bytes`. Very small rows take more than that.
fn copy_bytes(stored_bytes: u64) -> u64 {
    stored_bytes + stored_bytes / 8
}

/// The free space that a step of the migration needs beside the rows: a table, and the log.
fn working_bytes(sizes: &Sizes, version: &Version) -> u64 {
    version.new_table_bytes(sizes) + sizes.log_room
}

/// The disk space for a migration that has not begun, in bytes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MigrationRoom {
    pub free: u64,
    /// With less free space, the migration might never end, so the node must not start.
    pub required: u64,
    /// With less free space, appends may be refused until the migration ends.
    pub recommended: u64,
}

impl MigrationRoom {
    /// Measures the room without writing anything. Returns `None` if there is nothing to migrate, or if the free space is unknown.
    pub fn measure(disk: impl Disk + 'static) -> Result<Option<MigrationRoom>, String> {
        MigrationRoom::with_sizes(Box::new(disk), &Sizes::DEFAULT).map_err(|error| error.to_string())
    }

    pub(crate) fn with_sizes(disk: Box<dyn Disk>, sizes: &Sizes) -> Result<Option<MigrationRoom>, StoreError> {
        let directory = Directory::new(disk);
        let is_pending = directory.list()?.iter().any(|name| name == LEGACY_FILE);
        let Some(free) = directory.free_bytes() else { return Ok(None) };
        if !is_pending {
            return Ok(None);
        }

        catch_panic(|| {
            let legacy = Legacy::open(directory.open(LEGACY_FILE)?, FIRST_ROW, sizes.cache / 2, false)?;
            let version = &Version { legacy: Some(legacy), ..Version::default() };
            let recent = &Default::default();
            let skipped = &Default::default();
            let rows = Rows { recent, committing: &Changes::default(), version, cache: &Cache::new(0), skipped };
            let copy = copy_bytes(Machine::open(&rows)?.totals().bytes);
            // The start adds a segment to the log, and checkpoints for the entries that it replays.
            let required = copy + working_bytes(sizes, version) + sizes.log_room + sizes.changes;
            Ok(Some(MigrationRoom { free, required, recommended: required.max(copy + sizes.low_disk) }))
        })
    }
}

/// The claim of a running migration on the free space.
pub(super) struct Reservation {
    /// The old file, which a scrub or a backup can keep on the disk after the last step.
    file: Weak<StoreFile>,
    file_seen_at: u64,
    bytes: Option<u64>,
    has_warned: bool,
}

impl Reservation {
    pub(super) fn new(version: &Version) -> Reservation {
        let file = version.legacy.as_ref().map_or_else(Weak::new, |legacy| Arc::downgrade(legacy.file()));
        Reservation { file, file_seen_at: 0, bytes: None, has_warned: false }
    }

    /// The free space that appends must leave instead of their usual reserve. `None` without a migration, and while it waits.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Reserves the space for the rest of the migration, if the disk has it.
    pub(super) fn update(&mut self, cx: &mut Context<'_>, version: &Version, stored_bytes: u64) {
        // Appends may use half of their reserve, because the space of the old file will refill it.
        let margin = cx.sizes.low_disk / 2;
        if self.file.strong_count() > 0 {
            self.file_seen_at = cx.now;
        }
        let Some(legacy) = &version.legacy else {
            self.bytes = (self.bytes.is_some() && cx.now < self.file_seen_at + RELEASE_MS).then_some(margin);
            return;
        };

        let copied = version.table_bytes();
        let working = working_bytes(cx.sizes, version);
        let needed = stored_bytes.saturating_sub(copied).min(legacy.file().bytes()) + working;
        let reserved = copy_bytes(stored_bytes).saturating_sub(copied) + margin.max(working);
        self.bytes = (cx.free_bytes >= needed).then_some(reserved);
        if self.bytes.is_none() && !std::mem::replace(&mut self.has_warned, true) {
            cx.warn(format!(
                "the migration of the store waits for {} MiB of free disk space; until it ends, deleting older data frees none",
                needed.div_ceil(1 << 20)
            ));
        }
    }
}
