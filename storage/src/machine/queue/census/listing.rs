//! Lists the groups of a work queue. The cache of their totals must be flushed first.

use std::cmp::Reverse;

use crate::machine::census_cache::GroupTotals;
use crate::machine::group_id::GroupId;
use crate::machine::keys::{Key, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::queue::listing::TaskReader;
use crate::machine::rows;
use crate::protocol::{GroupInfo, GroupQuery, LISTED_GROUPS_MAX};

/// The search for groups that are full by bytes ends after this many of the groups with the most tasks.
const SEARCHED_GROUPS_MAX: usize = 4_096;

impl TaskReader<'_> {
    pub(in crate::machine) fn groups(&self, query: GroupQuery) -> Result<Vec<GroupInfo>> {
        match query {
            GroupQuery::Named(name) => {
                let group = GroupId::of(&name);
                let totals = GroupTotals::read(self.map, self.channel, group)?;
                Ok(Vec::from_iter(self.group_info(group, GroupTotals { name: Some(name), ..totals })?))
            }
            GroupQuery::Paused(limit) => {
                let mut groups = self.paused_groups(None, limit)?;
                groups.sort_by_key(|group| Reverse(group.tasks()));
                Ok(groups)
            }
            GroupQuery::PausedAfter { after, limit } => self.paused_groups(after.as_deref(), limit),
            GroupQuery::Largest(limit) => self.largest_groups(limit.min(LISTED_GROUPS_MAX) as usize),
        }
    }

    /// Returns the groups with the most tasks. One that is full by bytes takes the place of one that is not full.
    fn largest_groups(&self, limit: usize) -> Result<Vec<GroupInfo>> {
        let (mut groups, mut examined, mut unexamined_bytes) = (Vec::new(), 0, self.queue.bytes);
        let index = Key::table(self.channel, Table::GroupsBySize).all();
        rows::scan(self.map, &index, Direction::Forward, |key, (), _| {
            let group = GroupId::at_end_of(key);
            let totals = GroupTotals::read(self.map, self.channel, group)?;
            unexamined_bytes = unexamined_bytes.saturating_sub(totals.bytes);
            // No later group has more tasks, so none has more bytes than this.
            let later_bytes_max = unexamined_bytes.min(totals.tasks().saturating_mul(self.queue.frame_max));
            if examined < limit || self.queue.is_group_full(0, totals.bytes, 0) {
                groups.extend(self.group_info(group, totals)?);
            }
            examined += 1;
            let is_searching = examined < SEARCHED_GROUPS_MAX && self.queue.is_group_full(0, later_bytes_max, 0);
            Ok(examined < limit || is_searching && groups.iter().filter(|group| group.is_full).count() < limit)
        })?;
        groups.sort_by_key(|group| !group.is_full);
        groups.truncate(limit);
        groups.sort_by_key(|group| Reverse(group.tasks()));
        Ok(groups)
    }

    pub(in crate::machine::queue) fn group_info(
        &self,
        group: GroupId,
        totals: GroupTotals,
    ) -> Result<Option<GroupInfo>> {
        let is_full = self.queue.is_group_full(totals.tasks(), totals.bytes, 0);
        let GroupTotals { name: Some(name), counts, blocked, bytes } = totals else { return Ok(None) };
        let pause = self.queue.group_pause(self.map, self.channel, group)?;
        let paused_until = pause.and_then(|ends| ends.wall_time(self.clock));
        Ok(Some(GroupInfo { name, counts, blocked, bytes, is_full, is_paused: pause.is_some(), paused_until }))
    }
}
