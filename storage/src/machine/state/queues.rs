//! The state machine's commands and queries for work queues: leasing, acknowledging, listing tasks, and statistics.
//!
//! A restore or a recovery changes the prefix of all cursors. Queries translate a client's cursor to the current prefix (`renew`), and
//! results show each task under its `original` cursor.

use super::Machine;
use crate::machine::clock::Moment;
use crate::machine::earlier_logs;
use crate::machine::entry::Effect;
use crate::machine::features::Feature;
use crate::machine::header::{Content, Queue};
use crate::machine::map::{Map, Result};
use crate::machine::queue::{self, Selection, TaskReader};
use crate::protocol::{
    ChannelKey, Cursor, Lease, ListPosition, QueueActivity, QueueStats, Refusal, Task, TaskInfo, TaskList, TaskResult,
};

/// What the leader needs to know about a queue to decide whether to propose a lease.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) ready: u64,
    /// How many leases the pause and the limits allow.
    pub(crate) allowance: u64,
    /// The log time until which the rate holds ready tasks back.
    pub(crate) held_until: Option<u64>,
    /// No task's frame is longer.
    pub(crate) frame_max: u64,
    /// Whether the next entry may make more tasks ready.
    pub(crate) is_due: bool,
}

impl Machine {
    pub(super) fn lease(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        limit: u32,
        lease_ms: Option<u64>,
        worker: Option<&str>,
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<Task>> {
        let mut tasks = self.update(map, channel, effects, |header, update, _| match &mut header.content {
            Content::Queue(queue) => queue.lease(update, limit, lease_ms, worker),
            _ => Ok(Vec::new()),
        })?;
        self.use_original_cursors(map, channel, tasks.iter_mut().map(|task| &mut task.lease.task))?;
        Ok(tasks)
    }

    /// Gives the tasks of a result the cursors that they were added with.
    fn use_original_cursors<'a>(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        cursors: impl Iterator<Item = &'a mut Cursor>,
    ) -> Result<()> {
        for cursor in cursors {
            *cursor = earlier_logs::original(map, channel, self.now, *cursor)?;
        }
        Ok(())
    }

    pub(super) fn is_queue(&self, map: &dyn Map, channel: ChannelKey) -> Result<bool> {
        Ok(matches!(self.headers.get(map, channel)?.content, Content::Queue(_)))
    }

    /// Returns the results that these acks would have as writes. `task_results` is empty, or in the order of the acks.
    pub(super) fn ack_all(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        acks: &[Lease],
        task_results: &[Option<TaskResult>],
        effects: &mut Vec<Effect>,
    ) -> Result<Vec<std::result::Result<(), Refusal>>> {
        self.update(map, channel, effects, |header, update, _| {
            let task_result = |index: usize| task_results.get(index)?.as_ref();
            let ack = |(index, lease): (usize, &Lease)| match &mut header.content {
                Content::Deleted { .. } => Ok(Err(Refusal::Deleted)),
                _ if update.now.may_have_replaced(channel, lease.task) => Ok(Err(Refusal::LeaseLost)),
                Content::Queue(queue) => Ok(match queue.ack(update, *lease, task_result(index))? {
                    Err(Refusal::Foreign)
                        if earlier_logs::may_have_issued(update.map, channel, update.now, *lease)? =>
                    {
                        Err(Refusal::LeaseLost)
                    }
                    outcome => outcome.map(drop),
                }),
                Content::Empty | Content::History(_) => Ok(Err(Refusal::Foreign)),
            };
            acks.iter().enumerate().map(ack).collect()
        })
    }

    /// `time` may be after the last entry.
    pub(crate) fn backlog(&self, map: &dyn Map, channel: ChannelKey, time: u64) -> Result<Backlog> {
        let header = self.headers.get(map, channel)?;
        let Content::Queue(queue) = &header.content else {
            return Ok(Backlog { ready: 0, allowance: u64::MAX, held_until: None, frame_max: 0, is_due: false });
        };
        let ready = queue.counts.ready;
        let time = time.max(self.now.time);
        Ok(Backlog {
            ready,
            allowance: queue.allowance(time),
            held_until: if ready > 0 { queue.throttle.next_lease(time) } else { None },
            frame_max: queue.frame_max,
            is_due: header.timer.is_some_and(|timer| timer <= self.now.at(time))
                || queue.is_alarm_due(&self.wall_clock, time),
        })
    }

    /// Only the leader knows `waiting_workers`.
    pub(crate) fn activity(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        stats: &QueueStats,
        waiting_workers: u64,
        time: u64,
    ) -> Result<QueueActivity> {
        let (header, time) = (self.headers.get(map, channel)?, time.max(self.now.time));
        let Queue { throttle, totals, progressed_at, failures, pause_ends, paused_groups, .. } =
            header.queue().copied().unwrap_or_default();
        // A queue at its concurrency limit does count as stalled, because its workers may hang.
        let is_held_back = throttle.is_paused() || throttle.next_lease(time).is_some();
        let waited_ms = stats.oldest_ready_ms.filter(|_| !is_held_back).unwrap_or(0);
        let since = throttle.next_lease(progressed_at).unwrap_or(progressed_at);
        let stalled_ms = Some(waited_ms.min(time.saturating_sub(since)));
        // A paused queue does not count as failing, because an operator has dealt with it. Nor does one with only dead letters.
        let is_working = !throttle.is_paused() && stats.counts.ready + stats.counts.delayed + stats.counts.leased > 0;
        let failing_ms = Some(if is_working { failures.duration_ms(time) } else { 0 });
        Ok(QueueActivity {
            is_paused: throttle.is_paused(),
            waiting_workers,
            totals,
            stalled_ms,
            failing_ms,
            paused_until: pause_ends.wall_time(&self.wall_clock),
            as_of: self.has(Feature::EntrySequences).then(|| self.as_of(channel, &header.content)),
            paused_groups,
        })
    }

    /// Returns `None` unless the channel is a queue. `time` may be after the last entry.
    pub(super) fn tasks<'a>(
        &'a self,
        map: &'a dyn Map,
        channel: ChannelKey,
        time: u64,
    ) -> Result<Option<TaskReader<'a>>> {
        let (now, clock) = (self.now.at(time.max(self.now.time)), &self.wall_clock);
        let reader = |queue: Queue| TaskReader { map, channel, queue, now, clock };
        Ok(if let Content::Queue(queue) = self.headers.get(map, channel)?.content { Some(reader(queue)) } else { None })
    }

    /// Returns a page of tasks, and where to continue if there are more.
    pub(crate) fn list_tasks(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        (selection, after): (impl Into<Selection>, Option<ListPosition>),
        limit: u32,
        time: u64,
    ) -> Result<(Vec<TaskInfo>, Option<ListPosition>)> {
        let Some(reader) = self.tasks(map, channel, time)? else { return Ok(Default::default()) };
        let selection = selection.into();
        // Clients see a position among the dead letters as the cursor of the last one.
        let convert = |position, convert: fn(&dyn Map, ChannelKey, Moment, Cursor) -> Result<Cursor>| match position {
            Some(ListPosition([log, offset, _])) if selection.list == TaskList::Dead => {
                let cursor = convert(map, channel, self.now, Cursor { log, offset });
                cursor.map(|cursor| Some(ListPosition([cursor.log, offset, 0])))
            }
            _ => Ok(position),
        };
        let (mut tasks, next) = reader.list(selection, convert(after, earlier_logs::renew)?, limit)?;
        self.use_original_cursors(map, channel, tasks.iter_mut().map(|task| &mut task.cursor))?;
        Ok((tasks, convert(next, earlier_logs::original)?))
    }

    pub(crate) fn task(&self, map: &dyn Map, channel: ChannelKey, task: Cursor, time: u64) -> Result<Option<TaskInfo>> {
        let task = earlier_logs::renew(map, channel, self.now, task)?;
        let mut found = self.tasks(map, channel, time)?.map_or(Ok(None), |tasks| tasks.get(task))?;
        self.use_original_cursors(map, channel, found.iter_mut().map(|task| &mut task.cursor))?;
        Ok(found)
    }

    /// Like [`Machine::task`], and also finds the record of a finished task.
    pub(crate) fn task_or_record(
        &self,
        map: &dyn Map,
        channel: ChannelKey,
        task: Cursor,
        time: u64,
    ) -> Result<Option<TaskInfo>> {
        let task = earlier_logs::renew(map, channel, self.now, task)?;
        let Some(tasks) = self.tasks(map, channel, time)? else { return Ok(None) };
        let mut found = tasks.get(task)?.map_or_else(|| tasks.get_record(task), |task| Ok(Some(task)))?;
        self.use_original_cursors(map, channel, found.iter_mut().map(|task| &mut task.cursor))?;
        Ok(found)
    }

    /// Returns a queue's newest cursor and its state.
    pub(crate) fn describe_queue(&self, map: &dyn Map, channel: ChannelKey, time: u64) -> Result<(Cursor, QueueStats)> {
        let Some(tasks) = self.tasks(map, channel, time)? else {
            return Ok((self.now.cursor(channel, 0), QueueStats::default()));
        };
        Ok((self.now.cursor(channel, tasks.queue.last), tasks.stats()?))
    }

    /// Returns some queues that have unreported dead letters, with their labels.
    pub(crate) fn unreported(map: &dyn Map, after: Option<ChannelKey>) -> Result<Vec<(ChannelKey, u128)>> {
        queue::find_unreported(map, after)
    }
}
