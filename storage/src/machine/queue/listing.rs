//! Read-only queries on a work queue: one task by its cursor, a page of the tasks in one state, and the queue's statistics. Each state
//! (ready, delayed, leased, blocked, dead) has an *index*, an ordered table with one row per task.

use std::ops::Range;

use super::dead::Sweep;
use super::errors::{ErrorRow, error_key};
use super::rows::{Body, IndexRow, LeaseStart, Position, TaskState, find_body, read_body, state_key};
use super::unordered;
use crate::machine::clock::Moment;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Direction, Map, Result};
use crate::machine::page::page_bytes;
use crate::machine::rows;
use crate::machine::update::step_rows;
use crate::machine::wall_clock::{Deadline, Due, WallClock};
use crate::protocol::{
    Blob, ChannelKey, Cursor, Execution, Failure, ListPosition, Placement, QueueStats, TaskInfo, TaskList, TaskStatus,
};

pub(in crate::machine) struct TaskReader<'a> {
    pub(in crate::machine) map: &'a dyn Map,
    pub(in crate::machine) channel: ChannelKey,
    pub(in crate::machine) queue: Queue,
    pub(in crate::machine) now: Moment,
    pub(in crate::machine) clock: &'a WallClock,
}

/// The tasks that a listing or a bulk operation applies to.
#[derive(Clone, Copy)]
pub(crate) struct Selection {
    pub(in crate::machine) list: TaskList,
    pub(super) group: Option<GroupId>,
}

impl Selection {
    /// The tasks in a list, or only those of one group.
    pub(crate) fn new(list: TaskList, group: Option<&str>) -> Self {
        Selection { list, group: group.map(GroupId::of) }
    }
}

impl From<TaskList> for Selection {
    fn from(list: TaskList) -> Self {
        Selection { list, group: None }
    }
}

/// A row of an index.
pub(super) struct Listed {
    pub(super) position: ListPosition,
    pub(super) offset: u64,
}

impl TaskReader<'_> {
    fn key(&self, table: Table) -> Key {
        Key::table(self.channel, table)
    }

    fn range(&self, Selection { list, group }: Selection, after: Option<ListPosition>) -> Range<Key> {
        let index = match list {
            TaskList::Ready => self.key(Table::Ready),
            TaskList::Delayed => self.key(Table::Delayed),
            TaskList::Leased => self.key(Table::Leased),
            TaskList::Blocked => self.key(Table::Blocked),
            TaskList::Dead => self.key(Table::Dead).with(self.queue.dead_epoch),
            TaskList::Unreported => self.key(Table::Unreported),
            TaskList::Unswept => self.key(Table::Dead),
            // Records are in no index of tasks.
            TaskList::Finished => return self.key(Table::Bodies)..self.key(Table::Bodies),
        };
        let all = match (list, group) {
            (TaskList::Blocked, Some(group)) => group.key_in(index.clone()).all(),
            (TaskList::Unswept, _) => index.clone()..index.clone().with(self.queue.dead_epoch),
            _ => index.clone().all(),
        };
        let Some(ListPosition([first, second, third])) = after else { return all };
        let last = match list {
            TaskList::Ready | TaskList::Delayed | TaskList::Unswept => index.with(first).with(second),
            TaskList::Leased | TaskList::Blocked | TaskList::Finished => index.with(first).with(second).with(third),
            // After a cursor of another log, the list starts over.
            TaskList::Dead | TaskList::Unreported if first != self.now.cursor(self.channel, second).log => return all,
            TaskList::Dead | TaskList::Unreported => index.with(second),
        };
        last.all().end.clamp(all.start, all.end.clone())..all.end
    }

    /// Returns the next rows of a list's index. Only the blocked index is ordered by group, so the others also return the rows of
    /// other groups. See [`TaskReader::is_selected`].
    pub(super) fn index(&self, selection: Selection, after: Option<ListPosition>, limit: usize) -> Result<Vec<Listed>> {
        let mut range = self.range(selection, after);
        if let (TaskList::Ready | TaskList::Delayed | TaskList::Leased, Some(group)) = (selection.list, selection.group)
        {
            let Some(narrowed) = self.narrow(range, selection.list, group)? else { return Ok(Vec::new()) };
            range = narrowed;
        }
        let listed = |(key, offset): (Vec<u8>, u64)| {
            let [first, second, third] = keys::suffix(&key);
            let position = match selection.list {
                TaskList::Ready | TaskList::Delayed | TaskList::Unswept => [second, third, 0],
                TaskList::Leased | TaskList::Blocked | TaskList::Finished => [first, second, third],
                TaskList::Dead | TaskList::Unreported => [self.now.cursor(self.channel, offset).log, offset, 0],
            };
            Listed { position: ListPosition(position), offset }
        };
        Ok(rows::first(self.map, &range, limit)?.into_iter().map(listed).collect())
    }

    /// Like [`TaskReader::index`], but merges the ranges that the delayed index has for its clocks.
    fn delayed_by_time(&self, selection: Selection, after: Option<ListPosition>, limit: usize) -> Result<Vec<Listed>> {
        let due_of = |ListPosition([due, ..]): ListPosition| Due(due);
        let mut rows = Vec::new();
        for first in std::iter::successors(Some(Due(0)), |due| due.next_clock()) {
            let is_on_clock = |position: ListPosition| due_of(position).next_clock() == first.next_clock();
            let from = after.filter(|after| is_on_clock(*after)).or_else(|| {
                let Due(start) = after.map_or(first, |after| self.clock.first_after(first, due_of(after)));
                start.checked_sub(1).map(|due| ListPosition([due, u64::MAX, 0]))
            });
            rows.extend(self.index(selection, from, limit)?.into_iter().filter(|row| is_on_clock(row.position)));
        }
        rows.sort_by_key(|row| self.clock.order(due_of(row.position)));
        rows.truncate(limit);
        Ok(rows)
    }

    /// Returns the part of an index's range that can have tasks of a group. That is one row if the group is just a timer, so cancelling
    /// it does not examine all others.
    fn narrow(&self, range: Range<Key>, list: TaskList, group: GroupId) -> Result<Option<Range<Key>>> {
        let (count_max, replaceable) = if self.queue.is_unordered {
            let row = unordered::GroupRow::read(self.map, self.channel, group)?;
            (row.len_of(list), row.replaceable)
        } else {
            group.activity(self.map, self.channel)?
        };
        let only = replaceable.filter(|_| count_max == 1 && self.clock.has_wall_delays());
        if let Some(task) = only
            && let Some(TaskState { position, .. }) = rows::get(self.map, &state_key(self.channel, task.offset))?
        {
            let key = position.key(self.channel, task.offset);
            if range.contains(&key) {
                return Ok(Some(key.all()));
            }
            if position.is_active() && !self.queue.is_unordered {
                return Ok(None);
            }
        }
        Ok((count_max > 0).then_some(range))
    }

    /// Returns whether a row of [`TaskReader::index`] belongs to the selected group, without reading the task's body.
    pub(super) fn is_selected(&self, selection: Selection, row: &Listed) -> Result<bool> {
        if selection.group.is_none() {
            return Ok(true);
        }
        let state = rows::get::<TaskState>(self.map, &state_key(self.channel, row.offset))?;
        Ok(state.is_some_and(|state| state.extra.group == selection.group))
    }

    /// Returns the state of a task that an index lists.
    pub(super) fn listed_state(&self, list: TaskList, row: &Listed, body: &Body, frame: &Blob) -> Result<TaskState> {
        let (key, ListPosition([time, sequence, _])) = (state_key(self.channel, row.offset), row.position);
        let position = match list {
            TaskList::Ready => Position::Ready { time, sequence },
            TaskList::Delayed => Position::Delayed { due: Due(time), sequence },
            _ => return rows::require(self.map, &key),
        };
        Ok(rows::get(self.map, &key)?.unwrap_or(TaskState::new(body.size, frame.0.len() as u64, position)))
    }

    /// Returns a task, unless it is gone or was discarded.
    pub(super) fn find(&self, task: Cursor) -> Result<Option<(TaskState, Body, Blob)>> {
        let offset = task.offset;
        let body = if task == self.now.cursor(self.channel, offset) {
            find_body(self.map, self.channel, offset)?
        } else {
            None
        };
        let Some((body, frame)) = body else { return Ok(None) };
        let state = match rows::get(self.map, &state_key(self.channel, offset))? {
            Some(state) => state,
            None => TaskState::new(body.size, frame.0.len() as u64, self.first_position(offset, &body)?),
        };
        if let Position::Dead { epoch, .. } = state.position
            && epoch != self.queue.dead_epoch
            && rows::require::<Sweep>(self.map, &self.key(Table::Sweeps).with(epoch))? == Sweep::Discard
        {
            return Ok(None);
        }
        Ok(Some((state, body, frame)))
    }

    /// Returns the position of a task that has no state row, because it has no group and was never leased.
    fn first_position(&self, offset: u64, body: &Body) -> Result<Position> {
        let (time, sequence) = match &body.long {
            Some(long) => long.first_position,
            None => self.search_indexes(offset)?,
        };
        let is_delayed = self.map.get(&self.key(Table::Delayed).with(time).with(sequence))?.is_some();
        Ok(if is_delayed { Position::Delayed { due: Due(time), sequence } } else { Position::Ready { time, sequence } })
    }

    /// A task that was added before the store had a lease key does not store its position, so this may read both indexes to their end.
    fn search_indexes(&self, offset: u64) -> Result<(u64, u64)> {
        for table in [Table::Delayed, Table::Ready] {
            let mut found = None;
            rows::scan(self.map, &self.key(table).all(), Direction::Forward, |key, listed: u64, _| {
                found = (listed == offset).then(|| keys::suffix(key));
                Ok(found.is_none())
            })?;
            if let Some([time, sequence]) = found {
                return Ok((time, sequence));
            }
        }
        Err(rows::damaged(&state_key(self.channel, offset), "is in no index"))
    }

    pub(super) fn info(&self, offset: u64, state: TaskState, body: Body, frame: Blob) -> Result<TaskInfo> {
        let until = |time: u64| time.saturating_sub(self.now.time);
        let status = match state.position {
            Position::Ready { .. } => TaskStatus::Ready,
            Position::Delayed { due, .. } => match self.clock.deadline(due) {
                Deadline::Log(time) => TaskStatus::Delayed { remaining_ms: until(time) },
                Deadline::Wall(time) => TaskStatus::DelayedUntil(time),
            },
            Position::Leased { deadline } => TaskStatus::Leased { remaining_ms: until(deadline.time) },
            Position::Blocked { .. } => TaskStatus::Blocked,
            Position::Dead { epoch, reason } if epoch == self.queue.dead_epoch => TaskStatus::Dead(reason),
            // A retry of all dead letters has yet to reach it.
            Position::Dead { .. } => TaskStatus::Delayed { remaining_ms: 0 },
        };
        let error = (state.extra.error_bytes > 0).then(|| rows::require(self.map, &error_key(self.channel, offset)));
        let ErrorRow { error, stack } = error.transpose()?.unwrap_or_default();
        let start = LeaseStart::read(self.map, self.channel, offset, state.position)?.unwrap_or_default();
        // A shard can decode the field only from format 8 on.
        let due = match state.position {
            Position::Blocked { due, .. } if self.queue.first_offset > 0 && !self.clock.is_due(due, self.now.time) => {
                self.clock.wall_time(due)
            }
            _ => None,
        };
        Ok(TaskInfo {
            cursor: self.now.cursor(self.channel, offset),
            status,
            attempts: state.attempts,
            leases: state.leases,
            time: body.time,
            group: body.into_group(),
            error: Some(error).filter(|error| !error.is_empty()),
            frame,
            failure: Failure { time: state.failed_at, stack },
            execution: Execution { started_at: start.time, worker: start.worker, ..Execution::default() },
            placement: Placement { priority: state.terms.priority, due },
        })
    }

    pub(in crate::machine) fn get(&self, task: Cursor) -> Result<Option<TaskInfo>> {
        self.find(task)?.map(|(state, body, frame)| self.info(task.offset, state, body, frame)).transpose()
    }

    /// Returns a page of a list, and where to continue if there is more.
    pub(in crate::machine) fn list(
        &self,
        selection: Selection,
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<(Vec<TaskInfo>, Option<ListPosition>)> {
        let limit = step_rows().min(limit as usize);
        if selection.list == TaskList::Finished {
            return self.list_records(selection.group, after, limit);
        }
        let examined_max = if selection.group.is_some() { step_rows() } else { limit };
        let (mut tasks, mut bytes, mut last) = (Vec::new(), 0, after);
        let rows = match selection.list {
            TaskList::Delayed if self.clock.has_wall_delays() => {
                self.delayed_by_time(selection, after, examined_max + 1)
            }
            _ => self.index(selection, after, examined_max + 1),
        };
        for (examined, row) in rows?.into_iter().enumerate() {
            if examined == examined_max {
                return Ok((tasks, last));
            }
            if self.is_selected(selection, &row)? {
                let (body, frame) = read_body(self.map, self.channel, row.offset)?;
                let task =
                    self.info(row.offset, self.listed_state(selection.list, &row, &body, &frame)?, body, frame)?;
                bytes += task.bytes();
                if tasks.len() == limit || (bytes > page_bytes() && !tasks.is_empty()) {
                    return Ok((tasks, last));
                }
                tasks.push(task);
            }
            last = Some(row.position);
        }
        Ok((tasks, None))
    }

    pub(in crate::machine) fn stats(&self) -> Result<QueueStats> {
        let next =
            rows::first(self.map, &self.key(Table::Ready).all(), usize::from(self.queue.counts.ready > 0))?.pop();
        let age = |(key, row): (Vec<u8>, IndexRow)| {
            let [time, _] = keys::suffix(&key);
            self.now.time.saturating_sub(row.ready_at.unwrap_or(time))
        };
        Ok(QueueStats {
            counts: self.queue.counts,
            blocked: self.queue.blocked,
            oldest_ready_ms: next.map(age),
            activity: None,
        })
    }
}
