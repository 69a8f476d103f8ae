//! Limits the tasks and the bytes of each group of a work queue. Tasks count in any state, as they do for the size of the queue.

use std::collections::BTreeMap;

use super::older_tasks::size_without_census;
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::queue::unordered;
use crate::machine::queue::waiting::TaskParts;
use crate::machine::update::Update;
use crate::protocol::{Message, Refusal, ScheduledRun};

impl Queue {
    /// Returns whether a group with these tasks and bytes takes no further task, once the queue has `added_bytes` more.
    pub(super) fn is_group_full(&self, tasks: u64, bytes: u64, added_bytes: u64) -> bool {
        let left = self.bytes_max.saturating_sub(self.bytes + added_bytes);
        self.group_size.is_some_and(|size_max| tasks >= size_max.get().into() || bytes > left)
    }

    /// Returns the number of a group's tasks, and their bytes as far as they are known.
    fn group_usage(&self, update: &mut Update, group: GroupId) -> Result<(u64, u64)> {
        let (tasks, bytes) = update.group_totals(group).map(|totals| (totals.tasks(), totals.bytes))?;
        Ok((if self.is_census_complete() { tasks } else { size_without_census(update, group)? }, bytes))
    }

    /// Returns a refusal unless the groups have room for the tasks of an append. The run of a schedule needs none, nor does a task that
    /// replaces another.
    pub(in crate::machine::queue) fn check_groups(
        &self,
        update: &mut Update,
        parts: TaskParts,
        tasks: &[Message],
    ) -> Result<Option<Refusal>> {
        if let Some(ScheduledRun::Configured(_) | ScheduledRun::Stored(..)) = parts.options.run.as_deref() {
            // In an unordered queue, a run that waits for a retry does not block the next one, so failing runs would pile up.
            let group = parts.expand().next().and_then(|(group, _)| group).filter(|_| self.is_unordered);
            let row = group.map(|group| unordered::GroupRow::read(update.map, update.channel, GroupId::of(group)));
            return Ok(row.transpose()?.is_some_and(|row| row.has_waiting_task()).then_some(Refusal::TaskGroupFull));
        }
        if self.group_size.is_none() {
            return Ok(None);
        }
        let (names_tasks, mut full) = (update.has(Feature::FullGroupLists) && tasks.len() > 1, 0_u128);
        let (mut usage, mut added_bytes) = (BTreeMap::new(), 0);
        // The identity that each group's next task would replace, once this append has changed it.
        let mut replaceable = BTreeMap::new();
        for (index, (task, (group, terms))) in (0..).zip(tasks.iter().zip(parts.expand())) {
            let size = if update.has(Feature::Census) { u64::from(task.size) } else { 0 };
            let joined = group.filter(|_| terms.identity.is_some() || !self.is_unordered);
            let replaces = match joined.and_then(|group| replaceable.insert(group, terms.identity)) {
                Some(previous) => previous.is_some() && previous == terms.identity,
                None => self.find_replaced(update, group.map(GroupId::of), terms, parts)?.is_some(),
            };
            if let Some(group) = group.or(parts.options.owner.as_deref()).filter(|_| !replaces) {
                let (count, bytes) = match usage.get(group) {
                    Some(usage) => *usage,
                    None => self.group_usage(update, GroupId::of(group))?,
                };
                if self.is_group_full(count, bytes, added_bytes) {
                    match 1_u128.checked_shl(index) {
                        _ if !names_tasks => return Ok(Some(Refusal::TaskGroupFull)),
                        Some(bit) => full |= bit,
                        None => return Ok(Some(Refusal::TaskGroupsFull(full.to_le_bytes()))),
                    }
                    replaceable.remove(group);
                    continue;
                }
                usage.insert(group, (count + 1, bytes + size));
            }
            added_bytes += if replaces { 0 } else { size };
        }
        Ok((full > 0).then_some(Refusal::TaskGroupsFull(full.to_le_bytes())))
    }
}
