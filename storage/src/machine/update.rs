//! `Update`, the context that is passed around while one command or timer changes a durable channel.
//!
//! Background work, such as expiry, runs in *steps* with a *budget* of rows, so that no log entry takes long to apply.

use serde::Serialize;

use super::census_cache::CensusCache;
use super::clock::Moment;
use super::features::Feature;
use super::key_log::KeyLog;
use super::keys::{Key, Table};
use super::map::{Map, Result};
use super::publishers::Publishers;
use super::rows;
use super::serials::Serials;
use super::spans::Spans;
use super::task_records::{StoreUsage, TaskRecords};
use super::wall_clock::{Due, WallClock};
use crate::protocol::{ChannelKey, Cursor};

/// How many messages, tasks or rows one step of background work handles. This takes a few milliseconds.
pub(super) const STEP_ROWS: usize = 1_024;

pub(super) fn step_rows() -> usize {
    crate::steps::scaled(STEP_ROWS, 3)
}
/// This many bytes of payload count as one more row, so that large messages do not make a step longer.
const ROW_BYTES: usize = 4 << 10;

pub(super) struct Update<'a> {
    pub(super) map: &'a mut dyn Map,
    pub(super) channel: ChannelKey,
    pub(super) now: Moment,
    /// `None` until the partition has a lease key.
    pub(super) serials: Option<&'a Serials>,
    pub(super) format: u32,
    pub(super) census: &'a mut CensusCache,
    pub(super) publishers: &'a mut Publishers,
    pub(super) task_records: &'a mut TaskRecords,
    /// The store's usage before this change.
    pub(super) usage: StoreUsage,
    pub(super) wall_clock: &'a WallClock,
    pub(super) key_log: &'a mut KeyLog,
    pub(super) spans: &'a mut Spans,
    /// The new value of `Header::charged`: the bytes of the channel's rows that count against the storage limits.
    pub(super) charged: u64,
    /// The new value of `Header::timer`.
    pub(super) timer: Option<Moment>,
    /// How many more rows background work may handle.
    pub(super) budget: usize,
}

impl Update<'_> {
    #[inline]
    pub(super) fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.format)
    }

    pub(super) fn key(&self, table: Table) -> Key {
        Key::table(self.channel, table)
    }

    pub(super) fn cursor(&self, offset: u64) -> Cursor {
        self.now.cursor(self.channel, offset)
    }

    /// Returns the milliseconds since 1970, if they are known.
    pub(super) fn wall_time(&self) -> Option<u64> {
        self.wall_clock.at(self.now.time)
    }

    /// Returns the end of a wait that is over now.
    pub(super) fn due_now(&self) -> Due {
        self.wall_clock.due_at(self.now.time)
    }

    pub(super) fn is_due(&self, due: Due) -> bool {
        self.wall_clock.is_due(due, self.now.time)
    }

    /// Writes a row without raw bytes.
    pub(super) fn put(&mut self, key: &Key, record: &impl Serialize) -> Result<()> {
        rows::put(self.map, key, record, &[])
    }

    /// Makes the channel's timer fire no later than `time`.
    pub(super) fn wake_at(&mut self, time: u64) {
        // Unfinished work queues behind that of other channels.
        let due = self.now.at(time.max(self.now.time));
        self.timer = Some(self.timer.map_or(due, |timer| timer.min(due)));
    }

    pub(super) fn refund(&mut self, charge: u64) {
        debug_assert!(charge <= self.charged);
        self.charged = self.charged.saturating_sub(charge);
    }

    pub(super) fn spend(&mut self, rows: usize) {
        self.budget = self.budget.saturating_sub(rows);
    }
}

/// Returns what handling a row of this length takes from [`Update::budget`].
pub(super) fn effort(bytes: usize) -> usize {
    1 + bytes / ROW_BYTES
}
