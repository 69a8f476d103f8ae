//! Adds tasks to a work queue within its limits, and makes delayed tasks ready when they are due.

use super::groups::{Joining, group_charge};
use super::rows::{Body, GroupId, LongBody, Position, TASK_CHARGE, TaskState, state_key};
use crate::machine::clock::after;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::Update;
use crate::protocol::{Append, Cursor, GroupRun, Message, Refusal, TaskTerms, Written};

impl Queue {
    /// Returns how many bytes these tasks would count against the storage limits, or why the queue cannot take them.
    pub(in crate::machine) fn admit(
        &self,
        update: &Update,
        tasks: &[Message],
        groups: &[GroupRun],
        identity: Option<u128>,
    ) -> Result<std::result::Result<u64, Refusal>> {
        if tasks.iter().any(|task| u64::from(task.size) > self.bytes_max) {
            return Ok(Err(Refusal::TooLarge));
        }
        let bytes = |tasks: &[Message]| tasks.iter().map(|task| u64::from(task.size)).sum::<u64>();
        let frames = |tasks: &[Message]| tasks.iter().map(|task| task.frame.0.len() as u64).sum::<u64>();
        let (tasks, group_charges) = if identity.is_some() {
            // Each task replaces the one before it.
            let last = tasks.last().map(std::slice::from_ref).unwrap_or_default();
            let group = GroupRun::expand(groups).next().flatten();
            if let Some(old) = self.find_replaced(update, group.map(GroupId::of), identity)? {
                let growth = bytes(last).saturating_sub(old.state.size.into());
                let charge = (frames(last) + group_charge(group)).saturating_sub(old.state.frame_bytes);
                return Ok(if growth > self.bytes_max.saturating_sub(self.bytes) {
                    Err(Refusal::QueueFull)
                } else {
                    Ok(charge)
                });
            }
            (last, group_charge(group))
        } else {
            (tasks, groups.iter().map(|run| u64::from(run.count) * group_charge(run.group.as_deref())).sum())
        };
        let count = tasks.len() as u64;
        if self.size + count > self.size_max || self.bytes + bytes(tasks) > self.bytes_max {
            return Ok(Err(Refusal::QueueFull));
        }
        Ok(Ok(count * TASK_CHARGE + frames(tasks) + group_charges))
    }

    pub(in crate::machine) fn append(
        &mut self,
        update: &mut Update,
        append: &Append,
        groups: &[GroupRun],
        terms: impl Iterator<Item = TaskTerms>,
    ) -> Result<()> {
        let tasks = append.messages.iter().zip(GroupRun::expand(groups)).zip(terms);
        for ((Message { size, frame }, name), TaskTerms { delay_ms, identity }) in tasks {
            let due = after(update.now.time, delay_ms);
            self.last += 1;
            self.controls.totals.added += u64::from(update.has_format_4);
            self.size += 1;
            self.bytes += u64::from(*size);
            self.frame_max = self.frame_max.max(frame.0.len() as u64);
            let (frame_bytes, group) = (frame.0.len() as u64 + group_charge(name), name.map(GroupId::of));
            update.charged += TASK_CHARGE + frame_bytes;
            let position = match self.find_replaced(update, group, identity)? {
                Some(old) => self.replace(update, old, self.last, due)?,
                None => {
                    let task = Joining { offset: self.last, due, sizes: Some((*size, frame_bytes)), identity };
                    self.join_group(update, group, task)?
                }
            };
            // `serials` is set once the store has a lease key, which shows that every replica can read a `LongBody`.
            let long = (update.serials.is_some() || group.is_some())
                .then(|| LongBody { first_position: (due, self.sequence), group: name.map(str::to_owned) });
            Body { size: *size, time: append.time, long }.put(update, self.last, &frame.0)?;
            match group {
                Some(_) => self.link_with_state(
                    update,
                    self.last,
                    TaskState::new(*size, frame_bytes, position).in_group(group),
                )?,
                None => self.link(update, self.last, position)?,
            }
        }
        Ok(())
    }

    /// Ends a task's delay or backoff. A blocked task still waits for the earlier tasks of its group.
    pub(in crate::machine) fn run_now(&mut self, update: &mut Update, task: Cursor) -> Result<Outcome> {
        let Some(state) = self.find_state(update, task)? else { return Ok(Err(Refusal::NoTask)) };
        let position = match state.position {
            Position::Blocked { group, sequence, .. } => Position::Blocked { group, sequence, due: update.now.time },
            Position::Delayed { .. } => self.waiting_position(update, update.now.time),
            Position::Ready { .. } => return Ok(Ok(Written::Done)),
            // A retry of all dead letters is about to reach it.
            Position::Dead { epoch, .. } if epoch != self.dead_epoch => return Ok(Ok(Written::Done)),
            Position::Leased { .. } | Position::Dead { .. } => return Ok(Err(Refusal::NotWaiting)),
        };
        self.relink(update, task.offset, state, position)?;
        Ok(Ok(Written::Done))
    }

    /// Moves the tasks whose delay has ended to the ready index, where they are ordered by that end.
    pub(super) fn promote_delayed(&mut self, update: &mut Update) -> Result<()> {
        while self.counts.delayed > 0 {
            let Some((key, offset)) = rows::first(update.map, &update.key(Table::Delayed).all(), 1)?.pop() else {
                break;
            };
            let [time, sequence] = keys::suffix(&key);
            if time > update.now.time || update.budget == 0 {
                update.wake_at(time);
                break;
            }
            update.spend(1);
            let ready = Position::Ready { time, sequence };
            if let Some(state) = rows::get::<TaskState>(update.map, &state_key(update.channel, offset))? {
                self.relink(update, offset, state, ready)?;
            } else {
                self.unlink(update, offset, Position::Delayed { time, sequence })?;
                self.link(update, offset, ready)?;
            }
        }
        Ok(())
    }
}
