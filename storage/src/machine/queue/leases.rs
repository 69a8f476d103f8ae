//! The leases of a work queue. A lease gives a task to one worker until a deadline. It ends with an ack, a nack, its expiry or the worker's
//! disconnection, or when the worker releases the task.

use super::errors::{ErrorRoom, ErrorRow};
use super::groups::group_charge;
use super::rows::{End, IndexRow, LeaseStart, Position, TaskState, body_key, read_bodies, state_key};
use super::successors::restore_superseded;
use crate::machine::clock::{Moment, after};
use crate::machine::failure_streak::FailureStreak;
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::Result;
use crate::machine::page::page_bytes;
use crate::machine::rows;
use crate::machine::serials::{LEASES_RECOGNIZED, Serials};
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, step_rows};
use crate::machine::wall_clock::{Due, WallClock};
use crate::protocol::{ChannelKey, DeadReason, Failure, Lease, Nack, Pauses, Refusal, Task, TaskResult, Written};

const BACKOFF_MAX_MS: u64 = 900_000;
/// If the rate limit delays the next lease by more than this, the queue's timer is set. See `keep_time_for_rate`.
const UNTIMED_WAIT_MS: u64 = 10_000;

/// What a lease refers to.
enum Lookup {
    Valid(TaskState),
    /// The lease has ended, and the task still exists.
    Ended(TaskState),
    Deleted,
    Refused(Refusal),
}

impl Lookup {
    fn valid(self) -> std::result::Result<TaskState, Refusal> {
        match self {
            Lookup::Valid(state) => Ok(state),
            Lookup::Ended(_) | Lookup::Deleted => Err(Refusal::LeaseLost),
            Lookup::Refused(refusal) => Err(refusal),
        }
    }
}

impl TaskState {
    /// Whether the last attempt has failed without a nack. Every failure clears `failed_at`, and only a nack sets it again. A lease that
    /// was released is no attempt, and changes neither field.
    fn was_lease_lost(&self) -> bool {
        self.attempts > 0 && self.failed_at.is_none()
    }

    /// Returns the number of a lease, if it was issued for this task.
    fn number_of(&self, serials: Option<&Serials>, channel: ChannelKey, lease: Lease) -> Option<u64> {
        let plain = self.plain_leases.unwrap_or(self.leases);
        if (1..=plain).contains(&lease.serial) {
            return Some(lease.serial);
        }
        let serials = serials?;
        let numbers = (plain + 1..=self.leases).rev();
        numbers.take(LEASES_RECOGNIZED).find(|number| serials.serial(channel, lease.task, *number) == lease.serial)
    }
}

impl Queue {
    /// Returns how many leases the pause and the limits allow at `time`.
    pub(in crate::machine) fn allowance(&self, time: u64) -> u64 {
        self.throttle.allowance(self.counts.leased, time)
    }

    /// Returns whether the change from `old` may let a waiting worker lease a task.
    pub(in crate::machine) fn wakes_workers(&self, old: &Queue) -> bool {
        let was_held_back = old.throttle.is_in_use() && self.counts.ready > 0;
        let has_ended_lease = self.counts.leased < old.counts.leased;
        let has_new_throttle = self.throttle != old.throttle;
        self.counts.ready > old.counts.ready || (was_held_back && (has_ended_lease || has_new_throttle))
    }

    /// Sets the queue's timer during a long wait for the rate limit. The leader wakes the waiting workers itself, but writes the passing
    /// time to the log only while a timer is set. Without one, the wait would start again with every new leader.
    pub(super) fn keep_time_for_rate(&self, update: &mut Update) {
        let next = self.throttle.next_lease(update.now.time);
        if let Some(next) = next.filter(|next| next - update.now.time > UNTIMED_WAIT_MS) {
            update.wake_at(next);
        }
    }

    pub(in crate::machine) fn is_alarm_due(&self, clock: &WallClock, time: u64) -> bool {
        self.alarm > 0 && clock.log_time_of_wall(self.alarm) <= time.into()
    }

    /// Leases the next ready tasks.
    pub(in crate::machine) fn lease(
        &mut self,
        update: &mut Update,
        limit: u32,
        lease_ms: Option<u64>,
        worker: Option<&str>,
    ) -> Result<Vec<Task>> {
        if update.timer.is_some_and(|timer| timer <= update.now)
            || self.is_alarm_due(update.wall_clock, update.now.time)
        {
            // The timer is behind, and tasks whose delay has ended may precede those in the ready index.
            update.budget = limit.min(step_rows() as u32) as usize;
            self.promote_delayed(update)?;
        }

        let limit = self.allowance(update.now.time).min(limit.into());
        let limit = limit.min(step_rows() as u64) as usize;
        let tasks = if self.ranked == 0 && self.paused_groups == 0 {
            self.lease_first(update, self.counts.ready.min(limit as u64) as usize, lease_ms, worker)?
        } else {
            self.lease_one_by_one(update, limit, lease_ms, worker)?
        };
        self.throttle.on_leased(tasks.len() as u64, update.now.time);
        self.keep_time_for_rate(update);
        Ok(tasks)
    }

    /// Priorities and the pauses of groups can change the head of the ready index before each lease.
    fn lease_one_by_one(
        &mut self,
        update: &mut Update,
        limit: usize,
        lease_ms: Option<u64>,
        worker: Option<&str>,
    ) -> Result<Vec<Task>> {
        update.budget = step_rows();
        let (mut tasks, mut bytes) = (Vec::<Task>::new(), 0);
        while tasks.len() < limit
            && let Some(next) = self.choose_next(update)?
            && (tasks.is_empty() || bytes + next.frame_bytes <= page_bytes() as u64)
        {
            tasks.extend(self.lease_first(update, 1, lease_ms, worker)?);
            bytes += tasks.last().map_or(0, |task| task.frame.0.len() as u64);
        }
        Ok(tasks)
    }

    /// Leases the first `count` tasks of the ready index, or as many as fit into a page.
    fn lease_first(
        &mut self,
        update: &mut Update,
        count: usize,
        lease_ms: Option<u64>,
        worker: Option<&str>,
    ) -> Result<Vec<Task>> {
        let index = update.key(Table::Ready).all();
        let ready = rows::first::<IndexRow>(update.map, &index, count)?;
        if ready.len() < count {
            return Err(rows::damaged(&index.start, "lacks ready tasks"));
        }

        let leased = self.leased_position(update, lease_ms);
        let offsets: Vec<u64> = ready.iter().map(|(_, row)| row.offset).collect();
        let bodies = read_bodies(update.map, update.channel, &offsets)?;
        let mut tasks = Vec::with_capacity(bodies.len());
        for ((key, IndexRow { offset, never_leased, .. }), (body, frame)) in ready.into_iter().zip(bodies) {
            let [time, sequence] = keys::suffix(&key);
            let earlier = if never_leased.is_some() || body.is_untouched_at(time, sequence) {
                None
            } else if body.group().is_some() {
                Some(rows::require(update.map, &state_key(update.channel, offset))?)
            } else {
                rows::get::<TaskState>(update.map, &state_key(update.channel, offset))?
            };
            let earlier = earlier.unwrap_or_else(|| {
                let frame_bytes = frame.0.len() as u64 + group_charge(body.group());
                TaskState::new(body.size, frame_bytes, Position::Ready { time, sequence })
                    .in_group(body.group().map(GroupId::of))
            });

            let mut state = TaskState {
                leases: earlier.leases + 1,
                plain_leases: update.serials.map(|_| earlier.plain_leases.unwrap_or(earlier.leases)),
                attempts: earlier.attempts.saturating_add(1),
                ..earlier
            };
            if self.numbers_leases || update.has(Feature::EntrySequences) {
                self.sequence += 1;
                state.extra.entered_at = self.sequence;
            }
            // The clocks of nodes differ, but a task must not seem to start before it was added.
            let start = LeaseStart { time: update.wall_time().map(|now| now.max(body.time)), worker };
            self.relink_with_start(update, offset, state, leased, update.has(Feature::LeaseDetails).then_some(start))?;
            self.note_progress(update);

            let task = update.cursor(offset);
            let serial =
                update.serials.map_or(state.leases, |serials| serials.serial(update.channel, task, state.leases));
            let lease = Lease { task, serial };
            // Only format 5 shows that every node can decode the field.
            let was_lease_lost = update.has(Feature::LeaseDetails) && earlier.was_lease_lost();
            let attempt = state.attempts;
            let time = body.time;
            let priority = state.terms.priority;
            tasks.push(Task { lease, attempt, time, frame, group: body.into_group(), was_lease_lost, priority });
        }
        Ok(tasks)
    }

    pub(in crate::machine) fn note_progress(&mut self, update: &Update) {
        if update.has(Feature::LeaseDetails) {
            self.progressed_at = update.now.time;
        }
    }

    fn leased_position(&self, update: &Update, lease_ms: Option<u64>) -> Position {
        Position::Leased { deadline: update.now.at(after(update.now.time, lease_ms.unwrap_or(self.lease_ms))) }
    }

    fn look_up(&self, update: &Update, lease: Lease) -> Result<Lookup> {
        let offset = lease.task.offset;
        // After a recovery, the same offset may be another task's.
        if lease.task != update.cursor(offset) || !(1..=self.last).contains(&offset) || lease.serial == 0 {
            return Ok(Lookup::Refused(Refusal::Foreign));
        }
        let Some(state) = rows::get::<TaskState>(update.map, &state_key(update.channel, offset))? else {
            let was_never_leased = update.map.get(&body_key(update.channel, offset))?.is_some();
            return Ok(if was_never_leased { Lookup::Refused(Refusal::Foreign) } else { Lookup::Deleted });
        };
        let Some(number) = state.number_of(update.serials, update.channel, lease) else {
            return Ok(Lookup::Refused(Refusal::Foreign));
        };

        let is_newest = number == state.leases;
        Ok(match state.position {
            Position::Leased { deadline } if is_newest && update.now < deadline => Lookup::Valid(state),
            _ => Lookup::Ended(state),
        })
    }

    pub(in crate::machine) fn ack(
        &mut self,
        update: &mut Update,
        lease: Lease,
        result: Option<&TaskResult>,
    ) -> Result<Outcome> {
        let found = self.look_up(update, lease)?;
        let is_late = matches!(found, Lookup::Ended(_));
        match found {
            // A late ack counts too, because the work has been done.
            Lookup::Valid(state) | Lookup::Ended(state) => {
                self.leave_sweep(update, state.position)?;
                self.delete(update, lease.task.offset, state, End::Acked { result, is_late })?;
                self.note_progress(update);
                self.failures = FailureStreak::default();
                self.totals.succeeded += u64::from(update.has(Feature::QueueTotals));
            }
            // The ack of a task that is gone succeeds, but is not counted.
            Lookup::Deleted => {}
            Lookup::Refused(refusal) => return Ok(Err(refusal)),
        }
        Ok(Ok(Written::Done))
    }

    /// `room` limits the bytes that the error and its stack may take.
    pub(in crate::machine) fn nack(&mut self, update: &mut Update, nack: Nack, room: ErrorRoom) -> Result<Outcome> {
        let Nack { lease, wait, is_dead, error, failure, .. } = nack;
        let Failure { time, stack } = failure.unwrap_or_default();
        self.change_valid(update, lease, |queue, update, state| {
            if error.is_some() || stack.is_some() {
                let row = ErrorRow { error: error.unwrap_or_default(), stack };
                queue.set_error(update, lease.task.offset, state, row, room)?;
            }
            let position = if is_dead {
                queue.count_failure(update, state);
                Position::Dead { epoch: queue.dead_epoch, reason: DeadReason::Nack }
            } else {
                let due = wait.map(|wait| update.wall_clock.due(wait, time.unwrap_or(0), update.now.time));
                queue.fail(update, state, DeadReason::Nack, update.now.time, due)
            };
            state.failed_at = time;
            Ok(position)
        })
    }

    /// Ends a lease without using an attempt. It also starts the pause until `due`, or does neither.
    pub(in crate::machine) fn release(
        &mut self,
        update: &mut Update,
        lease: Lease,
        due: Due,
        pauses: Pauses,
    ) -> Result<Outcome> {
        if pauses == Pauses::Group {
            let paused = match self.look_up(update, lease)?.valid().map(|state| state.turn_group()) {
                Ok(Some(group)) => {
                    let name = update.group_totals(group)?.name.clone();
                    self.pause_group(update, (group, name), Some(due))?
                }
                Ok(None) => Err(Refusal::NoGroup),
                Err(refusal) => Err(refusal),
            };
            if paused.is_err() {
                return Ok(paused);
            }
        }
        let outcome = self.change_valid(update, lease, |queue, update, state| {
            state.attempts = state.attempts.saturating_sub(1);
            Ok(queue.waiting_position(update, due))
        })?;
        if pauses == Pauses::Queue && outcome.is_ok() {
            self.pause(update, Some(due));
        }
        Ok(outcome)
    }

    pub(in crate::machine) fn extend(
        &mut self,
        update: &mut Update,
        lease: Lease,
        lease_ms: Option<u64>,
    ) -> Result<Outcome> {
        let state = match self.look_up(update, lease)?.valid() {
            Ok(state) => state,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let offset = lease.task.offset;
        let leased = self.leased_position(update, lease_ms);
        let start = LeaseStart::read(update.map, update.channel, offset, state.position)?;
        self.relink_with_start(update, offset, state, leased, start)?;
        Ok(Ok(Written::Done))
    }

    /// Fails those of a disconnected worker's leases that are still valid.
    pub(in crate::machine) fn disconnect(&mut self, update: &mut Update, leases: &[Lease]) -> Result<()> {
        leases.iter().try_for_each(|lease| {
            let outcome = self.change_valid(update, *lease, |queue, update, state| {
                Ok(queue.fail(update, state, DeadReason::Disconnected, update.now.time, None))
            });
            outcome.map(drop)
        })
    }

    /// Moves the task of a lease, if that is valid.
    fn change_valid(
        &mut self,
        update: &mut Update,
        lease: Lease,
        position: impl FnOnce(&mut Queue, &mut Update, &mut TaskState) -> Result<Position>,
    ) -> Result<Outcome> {
        let mut state = match self.look_up(update, lease)?.valid() {
            Ok(state) => state,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let position = position(self, update, &mut state)?;
        self.end_lease(update, lease.task.offset, state, position)?;
        Ok(Ok(Written::Done))
    }

    /// Moves a task whose lease has ended without an ack to `to`.
    fn end_lease(&mut self, update: &mut Update, offset: u64, mut state: TaskState, to: Position) -> Result<()> {
        if update.has(Feature::Successors) {
            restore_superseded(update, offset, &state)?;
        } else if let Some(end) = self.end_instead(update, offset, &state, to)? {
            return self.delete(update, offset, state, end);
        }
        if matches!(to, Position::Dead { .. }) && update.has(Feature::Identities) {
            self.leave_successors(update, offset, &state)?;
            state.terms.was_dead |= state.terms.identity.take().is_some();
            self.sequence += 1;
            state.extra.entered_at = self.sequence;
        }
        self.relink(update, offset, state, to)
    }

    fn count_failure(&mut self, update: &Update, state: &mut TaskState) {
        self.totals.failed += u64::from(update.has(Feature::QueueTotals));
        if update.has(Feature::FailureStreaks) {
            self.failures.on_failure(update.now.time);
        }
        state.failed_at = None;
    }

    /// Counts an attempt that failed at `time`, and returns where its task goes. `due` replaces the backoff.
    fn fail(
        &mut self,
        update: &Update,
        state: &mut TaskState,
        reason: DeadReason,
        time: u64,
        due: Option<Due>,
    ) -> Position {
        self.count_failure(update, state);
        if self.attempts_max.is_some_and(|attempts_max| state.attempts >= attempts_max) {
            return Position::Dead { epoch: self.dead_epoch, reason };
        }
        let factor = 2u64.saturating_pow(state.attempts.saturating_sub(1));
        let backoff_ms = self.backoff_ms.saturating_mul(factor).min(BACKOFF_MAX_MS);
        self.waiting_position(update, due.unwrap_or(update.wall_clock.due_at(after(time, backoff_ms))))
    }

    pub(super) fn expire_leases(&mut self, update: &mut Update) -> Result<()> {
        while self.counts.leased > 0 {
            let Some((key, offset)) = rows::first(update.map, &update.key(Table::Leased).all(), 1)?.pop() else {
                debug_assert!(false, "a lease is counted, but not in the index");
                break;
            };
            let [generation, time, _] = keys::suffix(&key);
            let deadline = Moment { generation, time };
            let end = if deadline <= update.now { time.min(update.now.time) } else { time };
            if deadline > update.now || update.budget == 0 {
                update.wake_at(end);
                break;
            }
            update.spend(1);
            let mut state = rows::require(update.map, &state_key(update.channel, offset))?;
            let position = self.fail(update, &mut state, DeadReason::Expired, end, None);
            self.end_lease(update, offset, state, position)?;
        }
        Ok(())
    }
}
