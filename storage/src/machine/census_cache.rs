//! The totals of each task group, and the write-back cache through which `queue/census` changes its rows.
//!
//! A task changes its group's totals at least three times, and twice moves it in the index of groups by size. The cache writes those rows
//! once for many changes, and no row for a task that ends before the next flush. Replicas flush it at different times, so no result may
//! depend on what is cached.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::group_id::GroupId;
use super::keys::{Key, Table};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::{ChannelKey, QueueCounts};

/// A flush writes a group's totals, and moves its row in the index of groups by size.
const GROUP_ROWS: usize = 3;

/// A group has this row while it has tasks.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GroupTotals {
    /// Format 7 has stored only the digest of an owner, so the name is unknown until the group gets another task.
    pub(super) name: Option<String>,
    pub(super) counts: QueueCounts,
    pub(super) blocked: u64,
    pub(super) bytes: u64,
}

impl GroupTotals {
    /// The cache must not have a change of the group.
    pub(super) fn read(map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Self> {
        Ok(rows::get(map, &group.key_in(Key::table(channel, Table::GroupTotals)))?.unwrap_or_default())
    }

    pub(super) fn tasks(&self) -> u64 {
        let QueueCounts { ready, delayed, leased, dead } = self.counts;
        ready + delayed + leased + dead + self.blocked
    }
}

fn member_key(channel: ChannelKey, group: GroupId, offset: u64) -> Key {
    group.key_in(Key::table(channel, Table::Members)).with(offset)
}

/// What has happened to the task with an offset.
#[derive(Clone, Copy)]
pub(super) enum TaskChange {
    Added(u64),
    Moved,
    Removed(u64),
}

struct Cached {
    totals: GroupTotals,
    /// The number of tasks in the group's rows, or 0 if it has none.
    stored_tasks: u64,
    is_changed: bool,
    /// The offsets that the index of the group's tasks still lacks, in ascending order.
    new_members: VecDeque<u64>,
}

impl Cached {
    fn write(&mut self, map: &mut dyn Map, channel: ChannelKey, group: GroupId) -> Result<()> {
        for offset in self.new_members.drain(..) {
            rows::put(map, &member_key(channel, group, offset), &(), &[])?;
        }
        let (old, new) = (self.stored_tasks, self.totals.tasks());
        (self.stored_tasks, self.is_changed) = (new, false);
        let key = group.key_in(Key::table(channel, Table::GroupTotals));
        let size_key = |tasks: u64| group.key_in(Key::table(channel, Table::GroupsBySize).with(!tasks));
        if old != new && old > 0 {
            map.remove(&size_key(old))?;
        }
        if old != new && new > 0 {
            rows::put(map, &size_key(new), &(), &[])?;
        }
        match (old, new) {
            (0, 0) => Ok(()),
            (_, 0) => map.remove(&key),
            _ => rows::put(map, &key, &self.totals, &[]),
        }
    }
}

pub(super) struct CensusCache {
    /// It is flushed in the order of its keys, so its hash order does not change a seeded run.
    groups: HashMap<(ChannelKey, GroupId), Cached>,
    /// The rows that a flush may have to write.
    rows: usize,
    rows_max: usize,
}

impl CensusCache {
    /// A full cache is flushed, which takes a few milliseconds.
    pub(super) const ROWS_MAX: usize = 16_384;

    pub(super) fn new(rows_max: usize) -> Self {
        CensusCache { groups: HashMap::new(), rows: 0, rows_max }
    }

    fn load(&mut self, map: &mut dyn Map, channel: ChannelKey, group: GroupId) -> Result<&mut Cached> {
        if self.rows > self.rows_max {
            self.flush(map)?;
        }
        Ok(match self.groups.entry((channel, group)) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(vacant) => {
                let totals = GroupTotals::read(map, channel, group)?;
                self.rows += GROUP_ROWS;
                vacant.insert(Cached {
                    stored_tasks: totals.tasks(),
                    totals,
                    is_changed: false,
                    new_members: VecDeque::new(),
                })
            }
        })
    }

    /// Writes the changed totals, and empties the cache.
    pub(super) fn flush(&mut self, map: &mut dyn Map) -> Result<()> {
        self.rows = 0;
        let mut changed = Vec::from_iter(self.groups.drain().filter(|(_, cached)| cached.is_changed));
        changed.sort_unstable_by_key(|(key, _)| *key);
        changed.into_iter().try_for_each(|((channel, group), mut cached)| cached.write(map, channel, group))
    }

    pub(super) fn totals(&mut self, map: &mut dyn Map, channel: ChannelKey, group: GroupId) -> Result<&GroupTotals> {
        Ok(&self.load(map, channel, group)?.totals)
    }

    /// Brings the rows of one group up to date.
    pub(super) fn flush_group(&mut self, map: &mut dyn Map, channel: ChannelKey, group: GroupId) -> Result<()> {
        let cached = self.groups.get_mut(&(channel, group)).filter(|cached| cached.is_changed);
        cached.map_or(Ok(()), |cached| cached.write(map, channel, group))
    }

    /// Changes the index of a group's tasks, and calls `count` on its totals.
    pub(super) fn change(
        &mut self,
        map: &mut dyn Map,
        (channel, group): (ChannelKey, GroupId),
        change: TaskChange,
        count: impl FnOnce(&mut GroupTotals),
    ) -> Result<()> {
        self.rows += usize::from(matches!(change, TaskChange::Added(_)));
        let cached = self.load(map, channel, group)?;
        count(&mut cached.totals);
        cached.is_changed = true;
        let members = &mut cached.new_members;
        match change {
            TaskChange::Added(offset) => members.insert(members.partition_point(|other| *other < offset), offset),
            TaskChange::Moved => {}
            TaskChange::Removed(offset) if let Ok(index) = members.binary_search(&offset) => _ = members.remove(index),
            TaskChange::Removed(offset) => map.remove(&member_key(channel, group, offset))?,
        }
        if cached.totals.tasks() > 0 {
            return Ok(());
        }
        // Background work visits the channels that have rows, so an empty queue must have none on any replica.
        cached.totals = GroupTotals::default();
        cached.write(map, channel, group)
    }
}
