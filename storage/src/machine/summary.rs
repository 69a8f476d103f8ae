//! The first row of the store: the version of the storage format, the replicated clock, the totals of all channels, and the lease key.

use serde::{Deserialize, Serialize};

use super::clock::Moment;
use super::features::{FIRST_FORMAT, NEWEST_FORMAT};
use super::header::Header;
use super::keys::{Key, Space};
use super::map::{Map, Result, StoreError};
use super::rows;
use crate::protocol::{LeaseKey, QueueCounts};

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Totals {
    /// The bytes of all channels and stored schedules that count against the storage limit.
    pub(crate) bytes: u64,
    /// How many channels have data.
    pub(crate) channels: u64,
    pub(crate) tasks: QueueCounts,
}

impl Totals {
    pub(super) fn replace(&mut self, old: &Header, new: &Header) {
        let replace = |total: &mut u64, old: u64, new: u64| *total = (*total + new).saturating_sub(old);
        replace(&mut self.bytes, old.total_charge(), new.total_charge());
        replace(&mut self.channels, old.has_data().into(), new.has_data().into());
        let (old, new) = (old.counts(), new.counts());
        replace(&mut self.tasks.ready, old.ready, new.ready);
        replace(&mut self.tasks.delayed, old.delayed, new.delayed);
        replace(&mut self.tasks.leased, old.leased, new.leased);
        replace(&mut self.tasks.dead, old.dead, new.dead);
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) format: u32,
    pub(super) now: Moment,
    pub(super) totals: Totals,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    pub(super) lease_key: Option<LeaseKey>,
}

#[derive(Deserialize)]
struct Stored {
    summary: Summary,
    /// The real format in a backup of 0.6 to 0.10, whose summary claims format 1 or 2.
    #[serde(deserialize_with = "rows::trailing")]
    newer_format: Option<u32>,
}

/// Refuses the first row of a store with a later format, whose other fields and rows may look damaged. Any other row passes.
pub(crate) fn check_format(key: &[u8], value: &[u8]) -> Result<()> {
    if !Space::Summary.contains(key) {
        return Ok(());
    }
    match rows::decode::<u32>(key, value)? {
        (..=NEWEST_FORMAT, _) => Ok(()),
        (format, _) => {
            Err(StoreError::Newer(format!("it has format {format}, and this version reads up to {NEWEST_FORMAT}")))
        }
    }
}

impl Summary {
    /// An empty map holds the initial state.
    pub(super) fn read(map: &dyn Map) -> Result<Self> {
        let (key, now) = (Key::new(Space::Summary), Moment { generation: 1, time: 0 });
        let initial = Summary { format: FIRST_FORMAT, now, totals: Totals::default(), lease_key: None };
        map.get(&key)?.map_or(Ok(initial), |value| Summary::decode(&key, &value))
    }

    pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Self> {
        check_format(key, value)?;
        let (Stored { summary, newer_format }, _) = rows::decode(key, value)?;
        let format = newer_format.unwrap_or(summary.format);
        if !(FIRST_FORMAT..=NEWEST_FORMAT).contains(&format) {
            return Err(rows::damaged(key, "names no format"));
        }
        Ok(Summary { format, ..summary })
    }

    pub(super) fn write(&self, map: &mut dyn Map) -> Result<()> {
        rows::put(map, &Key::new(Space::Summary), self, &[])
    }
}
