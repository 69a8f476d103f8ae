//! The totals of each task group, and the write-back cache through which the census changes.
//!
//! A task changes its group's totals at least three times, and twice moves it in the index of groups by size. The cache writes those rows
//! once for many changes, and no row for a task that ends before the next flush. Replicas flush it at different times, so no result may
//! depend on what is cached.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::machine::keys::{Key, Table};
use crate::machine::map::{Map, Result};
use crate::machine::queue::rows::{GroupId, Position, TaskState};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, QueueCounts};

/// A flush writes a group's totals, and moves its row in the index of groups by size.
const GROUP_ROWS: usize = 3;

/// A group has this row while it has tasks.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::machine::queue) struct GroupTotals {
    /// Format 7 has stored only the digest of an owner, so the name is unknown until the group gets another task.
    pub(in crate::machine::queue) name: Option<String>,
    pub(in crate::machine::queue) counts: QueueCounts,
    pub(super) blocked: u64,
    pub(super) bytes: u64,
}

impl GroupTotals {
    /// The cache must not have a change of the group.
    pub(in crate::machine::queue) fn read(map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Self> {
        Ok(rows::get(map, &group.key_in(Key::table(channel, Table::GroupTotals)))?.unwrap_or_default())
    }

    pub(super) fn tasks(&self) -> u64 {
        let QueueCounts { ready, delayed, leased, dead } = self.counts;
        ready + delayed + leased + dead + self.blocked
    }

    fn count(&mut self, position: Position) -> &mut u64 {
        match position {
            Position::Ready { .. } => &mut self.counts.ready,
            Position::Delayed { .. } => &mut self.counts.delayed,
            Position::Leased { .. } => &mut self.counts.leased,
            Position::Dead { .. } => &mut self.counts.dead,
            Position::Blocked { .. } => &mut self.blocked,
        }
    }

    fn uncount(&mut self, position: Position) {
        let count = self.count(position);
        debug_assert!(*count > 0, "a task is missing from its group's totals");
        *count = count.saturating_sub(1);
    }
}

fn member_key(channel: ChannelKey, group: GroupId, offset: u64) -> Key {
    group.key_in(Key::table(channel, Table::Members)).with(offset)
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

pub(in crate::machine) struct CensusCache {
    /// It is flushed in the order of its keys, so its hash order does not change a seeded run.
    groups: HashMap<(ChannelKey, GroupId), Cached>,
    /// The rows that a flush may have to write.
    rows: usize,
    rows_max: usize,
}

impl CensusCache {
    /// A full cache is flushed, which takes a few milliseconds.
    pub(in crate::machine) const ROWS_MAX: usize = 16_384;

    pub(in crate::machine) fn new(rows_max: usize) -> Self {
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
    pub(in crate::machine) fn flush(&mut self, map: &mut dyn Map) -> Result<()> {
        self.rows = 0;
        let mut changed = Vec::from_iter(self.groups.drain().filter(|(_, cached)| cached.is_changed));
        changed.sort_unstable_by_key(|(key, _)| *key);
        changed.into_iter().try_for_each(|((channel, group), mut cached)| cached.write(map, channel, group))
    }
}

impl Update<'_> {
    pub(in crate::machine::queue) fn group_totals(&mut self, group: GroupId) -> Result<&GroupTotals> {
        Ok(&self.census.load(self.map, self.channel, group)?.totals)
    }

    /// Brings the rows of one group up to date.
    pub(super) fn flush_group(&mut self, group: GroupId) -> Result<()> {
        let cached = self.census.groups.get_mut(&(self.channel, group)).filter(|cached| cached.is_changed);
        cached.map_or(Ok(()), |cached| cached.write(self.map, self.channel, group))
    }

    pub(super) fn add_member(
        &mut self,
        group: GroupId,
        offset: u64,
        state: &TaskState,
        name: Option<&str>,
    ) -> Result<()> {
        self.census.rows += 1;
        let Cached { totals, is_changed, new_members, .. } = self.census.load(self.map, self.channel, group)?;
        totals.name = totals.name.take().or_else(|| name.map(str::to_owned));
        *totals.count(state.position) += 1;
        totals.bytes += u64::from(state.size);
        new_members.insert(new_members.partition_point(|other| *other < offset), offset);
        *is_changed = true;
        Ok(())
    }

    pub(super) fn move_member(&mut self, group: GroupId, from: Position, to: Position) -> Result<()> {
        let cached = self.census.load(self.map, self.channel, group)?;
        cached.totals.uncount(from);
        *cached.totals.count(to) += 1;
        cached.is_changed = true;
        Ok(())
    }

    pub(super) fn remove_member(&mut self, group: GroupId, offset: u64, state: &TaskState) -> Result<()> {
        let cached = self.census.load(self.map, self.channel, group)?;
        cached.totals.uncount(state.position);
        cached.totals.bytes = cached.totals.bytes.saturating_sub(state.size.into());
        cached.is_changed = true;
        match cached.new_members.binary_search(&offset) {
            Ok(index) => _ = cached.new_members.remove(index),
            Err(_) => self.map.remove(&member_key(self.channel, group, offset))?,
        }
        if cached.totals.tasks() > 0 {
            return Ok(());
        }
        // Background work visits the channels that have rows, so an empty queue must have none on any replica.
        cached.totals = GroupTotals::default();
        cached.write(self.map, self.channel, group)
    }
}
