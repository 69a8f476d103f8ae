//! Applies a write or an expired timer to one durable channel, by dispatching it to the code for histories or for work queues.
//!
//! Large jobs, such as deleting a channel's rows, run in *steps*: each handles a bounded number of rows, and sets the timer for the rest.

use super::append::Origin;
use super::clock::after;
use super::features::Feature;
use super::group_id::GroupId;
use super::header::{Content, Header, History, Queue};
use super::keys::{Key, Space};
use super::map::{Direction, Result};
use super::page::Reader;
use super::queue::{ErrorRoom, Selection, Sweep};
use super::sessions::Outcome;
use super::spans::Spans;
use super::update::{Update, effort};
use super::{feeds, offsets};
use crate::protocol::{CancelKey, Cancelled, Operation, Pauses, Refusal, TaskList, Wait, Written};

/// How long writes to a deleted channel are refused. By then, no shard has a pending write to it.
pub(super) const DELETED_MS: u64 = 3_600_000;
/// How long writes are refused to an empty channel that is about to be deleted. If the deletion fails, the channel then works again.
pub(super) const CLOSED_MS: u64 = 300_000;

impl Header {
    pub(super) fn write(&mut self, update: &mut Update, operation: Operation, origin: Origin) -> Result<Outcome> {
        if let Content::Deleted { .. } = self.content {
            return match operation {
                Operation::Delete | Operation::CloseIfEmpty => Ok(Ok(Written::Done)),
                _ => Ok(Err(Refusal::Deleted)),
            };
        }

        // Any other channel responds like a queue that has never had a task.
        let mut empty = Queue::default();
        let queue = if let Content::Queue(queue) = &mut self.content { queue } else { &mut empty };
        let done = |()| Ok(Written::Done);
        match operation {
            Operation::Append(append) => self.append(update, append, origin),
            // It belongs to no channel, so `Machine` applies it.
            Operation::Schedule(_) => Ok(Ok(Written::Done)),
            Operation::Import(import) => self.import(update, *import, origin),
            Operation::Copied(copied) => feeds::advance(update, &copied).map(done),
            Operation::Configure { revision, settings } => {
                if revision >= self.revision() {
                    let is_new_revision = revision > self.revision();
                    self.extension.get_or_insert_default().revision = revision;
                    if update.has(Feature::HiddenMessages)
                        && let Content::History(history) = &mut self.content
                    {
                        record_removed(history, update)?;
                    }
                    self.content.configure(settings, is_new_revision);
                    // The timer trims a history in steps.
                    update.wake_at(update.now.time);
                }
                Ok(Ok(Written::Done))
            }
            Operation::JoinGroup(group) => {
                self.join(group);
                Ok(Ok(Written::Done))
            }
            Operation::Ack(lease, result) => queue.ack(update, lease, result.as_ref()),
            Operation::Nack(nack) => {
                let room = ErrorRoom::new(update, origin.room, origin.bytes_max, nack.quota)?;
                queue.nack(update, nack, room)
            }
            Operation::Pause { settings, group, duration_ms, time } => {
                // A queue can be paused before its first task.
                self.content.initialize(settings);
                let end = duration_ms.map(|millis| update.wall_clock.due(Wait::For(millis), time, update.now.time));
                match (&mut self.content, group) {
                    (Content::Queue(queue), Some(name)) => {
                        return queue.pause_group(update, (GroupId::of(&name), Some(name)), end);
                    }
                    (Content::Queue(queue), None) => queue.pause(update, end),
                    _ => {}
                }
                Ok(Ok(Written::Done))
            }
            Operation::Resume(Some(group)) => queue.resume_group(update, GroupId::of(&group)).map(done),
            Operation::Resume(None) => {
                queue.resume(update);
                Ok(Ok(Written::Done))
            }
            Operation::Run(task) => queue.run_now(update, task),
            Operation::Release { lease, wait, time, pauses } => {
                let due = match (wait, time, pauses) {
                    (Wait::For(delay_ms), 0, Pauses::Nothing) => {
                        update.wall_clock.due_at(after(update.now.time, delay_ms))
                    }
                    _ => update.wall_clock.due(wait, time, update.now.time),
                };
                queue.release(update, lease, due, pauses)
            }
            Operation::Cancel(task) => queue.cancel(update, task),
            Operation::CancelAll { tasks: Cancelled::Listed(list, group), as_of, progress } => {
                queue.sweep_list(update, Selection::new(list, group.as_deref()), Sweep::Discard, as_of, progress)
            }
            Operation::CancelAll { tasks: Cancelled::Waiting(group, key), as_of, progress } => {
                let step = |queue: &mut Queue, update: &mut Update| {
                    queue.cancel_group(update, GroupId::of(&group), as_of, progress)
                };
                match key {
                    Some(key) => self.cancel_once(update, *key, step),
                    None => step(queue, update),
                }
            }
            Operation::Retry { task: None, group, as_of, progress } => queue.sweep_list(
                update,
                Selection::new(TaskList::Dead, group.as_deref()),
                Sweep::Retry,
                as_of,
                progress,
            ),
            Operation::Reported(tasks) => queue.on_reported(update, &tasks).map(done),
            Operation::Extend { lease, lease_ms } => queue.extend(update, lease, lease_ms),
            Operation::Disconnect(leases) => queue.disconnect(update, &leases).map(done),
            Operation::Retry { task, .. } => queue.sweep(update, Sweep::Retry, task),
            Operation::Discard(task) => queue.sweep(update, Sweep::Discard, task),
            Operation::SetOffset { consumer, offset } => offsets::set(update, consumer, offset.as_ref()).map(done),
            Operation::CloseIfEmpty if self.has_data() && !self.is_only_configured() => Ok(Err(Refusal::NotEmpty)),
            Operation::Delete | Operation::CloseIfEmpty => {
                let duration = if operation == Operation::Delete { DELETED_MS } else { CLOSED_MS };
                self.content = Content::Deleted { until: after(update.now.time, duration) };
                self.keys.clear(update)?;
                // The steps of the purge count the channel's rows, so every replica must have the same ones.
                update.census.flush(update.map)?;
                self.extension = None;
                update.charged = 0;
                *update.spans = Spans::default();
                update.wake_at(update.now.time);
                Ok(Ok(Written::Done))
            }
        }
    }

    fn cancel_once(
        &mut self,
        update: &mut Update,
        CancelKey { digest, settings }: CancelKey,
        step: impl FnOnce(&mut Queue, &mut Update) -> Result<Outcome>,
    ) -> Result<Outcome> {
        self.content.initialize(settings);
        let is_known = self.keys.find(update, digest)?.is_some();
        let outcome = match &mut self.content {
            Content::Queue(queue) if !is_known => step(queue, update)?,
            _ => Ok(Written::Done),
        };
        if let Ok(Written::Count(_)) = outcome {
            self.insert_key(update, digest, self.last())?;
        }
        Ok(outcome)
    }

    /// Does a step of the work that is due, and sets the timer for the rest.
    pub(super) fn on_timer(&mut self, update: &mut Update) -> Result<()> {
        match &mut self.content {
            Content::Empty => {}
            Content::History(history) => history.trim(update)?,
            Content::Queue(queue) => queue.on_timer(update)?,
            Content::Deleted { until } => {
                if purge(update)? {
                    update.wake_at(update.now.time);
                } else if update.now.time < *until {
                    update.wake_at(*until);
                } else {
                    self.content = Content::Empty;
                }
            }
        }
        self.keys.expire(update)
    }
}

/// Records which messages the current limits hide. Call it before changing the limits, so that higher ones do not bring those back.
fn record_removed(history: &mut History, update: &Update) -> Result<()> {
    let first = Reader { map: update.map, channel: update.channel, history: *history, now: update.now }.first()?;
    history.removed = Some(first - 1).filter(|removed| *removed > history.trimmed).unwrap_or(0);
    Ok(())
}

/// Deletes some rows of a deleted channel, and returns whether more remain.
fn purge(update: &mut Update) -> Result<bool> {
    if !update.task_records.is_empty()
        && update.task_records.expire(update.map, update.channel, u64::MAX, &mut update.budget)?.is_some()
    {
        return Ok(true);
    }

    let rows = Key::new(Space::Data).with(update.channel.0).all();
    let mut budget = update.budget;
    let mut rest = None;
    update.map.scan(&rows.start, &rows.end, Direction::Forward, &mut |key, value| {
        if budget == 0 {
            rest = Some(key.to_vec());
        }
        budget = budget.saturating_sub(effort(value.len()));
        rest.is_none()
    })?;
    // A removal without rows would cause an erasure.
    if std::mem::replace(&mut update.budget, budget) > budget {
        update.map.remove_range(&rows.start, rest.as_deref().unwrap_or(&rows.end))?;
    }
    Ok(rest.is_some())
}
