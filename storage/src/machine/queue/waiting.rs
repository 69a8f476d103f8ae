//! Adds tasks to a work queue within its limits, and makes delayed tasks ready when they are due.

use super::groups::{Joining, Replaceable, group_charge};
use super::rows::{Body, LongBody, Membership, Position, StartTerms, TASK_CHARGE, TaskState, read_body, state_key};
use super::successors::{set_latest, short_identity};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, effort};
use crate::machine::wall_clock::Due;
use crate::protocol::{Append, AppendOptions, Cursor, GroupRun, Message, Refusal, TaskTerms, Terms, Wait, Written};

/// The options of the tasks in one append.
#[derive(Clone, Copy)]
pub(in crate::machine) struct TaskParts<'a> {
    pub(in crate::machine) options: &'a AppendOptions,
    pub(in crate::machine) delay_ms: u64,
}

impl<'a> TaskParts<'a> {
    /// Iterates over the group and the terms of each task, without end.
    pub(super) fn expand(self) -> impl Iterator<Item = (Option<&'a str>, Terms)> {
        let plain = Terms { wait: Wait::For(self.delay_ms), identity: None };
        let (first, rest) = match &self.options.terms {
            TaskTerms::None => (&[][..], plain),
            TaskTerms::Shared(terms) => (&[][..], *terms),
            TaskTerms::Each(terms) => (&terms[..], plain),
        };
        GroupRun::expand(&self.options.groups).zip(first.iter().copied().chain(std::iter::repeat(rest)))
    }

    /// Iterates over the priority of each task, without end.
    pub(super) fn priorities(self) -> impl Iterator<Item = i8> {
        self.options.priorities.iter().copied().chain(std::iter::repeat(0))
    }

    /// Whether a task with an identity becomes the latest one with it. See `successors`.
    pub(super) fn supersedes(self, update: &Update) -> bool {
        update.has(Feature::Identities) && self.options.run.is_none()
    }
}

impl Queue {
    /// Returns how many bytes these tasks would count against the storage limits, or why the queue cannot take them.
    pub(in crate::machine) fn admit(
        &self,
        update: &mut Update,
        tasks: &[Message],
        parts: TaskParts,
    ) -> Result<std::result::Result<u64, Refusal>> {
        let AppendOptions { groups, terms, .. } = parts.options;
        if tasks.iter().any(|task| u64::from(task.size) > self.bytes_max) {
            return Ok(Err(Refusal::TooLarge));
        }
        let bytes = |tasks: &[Message]| tasks.iter().map(|task| u64::from(task.size)).sum::<u64>();
        let frames = |tasks: &[Message]| tasks.iter().map(|task| task.frame.0.len() as u64).sum::<u64>();
        let (tasks, group_charges) = if let TaskTerms::Shared(shared @ Terms { identity: Some(_), .. }) = *terms {
            // Each task replaces the one before it.
            let last = tasks.last().map(std::slice::from_ref).unwrap_or_default();
            let group = GroupRun::expand(groups).next().flatten();
            if let Some(old) = self.find_replaced(update, group.map(GroupId::of), shared, parts)? {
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
        if let Some(refusal) = self.check_groups(update, parts, tasks)? {
            return Ok(Err(refusal));
        }
        let count = tasks.len() as u64;
        if self.size + count > self.size_max || self.bytes + bytes(tasks) > self.bytes_max {
            return Ok(Err(Refusal::QueueFull));
        }
        Ok(Ok(count * TASK_CHARGE + frames(tasks) + group_charges))
    }

    pub(in crate::machine) fn append(&mut self, update: &mut Update, append: &Append, parts: TaskParts) -> Result<()> {
        let (owner, is_unordered) = (parts.options.owner.as_deref().map(GroupId::of), self.is_unordered);
        if update.has(Feature::Census) {
            self.start_census(update);
        }
        let tasks = append.messages.iter().zip(parts.expand()).zip(parts.priorities());
        for ((Message { size, frame }, (name, terms)), priority) in tasks {
            let due = update.wall_clock.due(terms.wait, append.time, update.now.time);
            self.last += 1;
            self.totals.added += u64::from(update.has(Feature::QueueTotals));
            self.size += 1;
            self.bytes += u64::from(*size);
            self.frame_max = self.frame_max.max(frame.0.len() as u64);
            let (frame_bytes, group) = (frame.0.len() as u64 + group_charge(name), name.map(GroupId::of));
            update.charged += TASK_CHARGE + frame_bytes;

            let (offset, identity) = (self.last, terms.identity);
            let is_exclusive = is_unordered && identity.is_some();
            let membership = Membership { is_exclusive, owner: owner.filter(|_| group.is_none()) };
            let is_prioritized = is_unordered || group.is_none();
            let start_terms = StartTerms {
                priority: if is_prioritized { priority } else { 0 },
                shares_owners_turn: update.has(Feature::OwnerTurns) && is_unordered && membership.owner.is_some(),
                identity: identity.filter(|_| group.is_some() && parts.supersedes(update)).map(short_identity),
                ..StartTerms::default()
            };
            let unplaced = TaskState::new(*size, frame_bytes, Position::Delayed { due, sequence: 0 }).in_group(group);
            let mut state = TaskState { membership, terms: start_terms, ..unplaced };
            let position = self.place(update, (offset, &mut state), (terms, due), parts)?;

            let has_state = group.is_some() || is_unordered || !state.is_plain() || self.negative > 0;
            let first_position = match position {
                Position::Ready { time, sequence } if !has_state => (time, sequence),
                _ if has_state && update.wall_clock.has_wall_delays() => (0, 0),
                _ => (due.0, self.sequence),
            };
            // `serials` is set once the store has a lease key, which shows that every replica can read a `LongBody`.
            let long = (update.serials.is_some() || has_state)
                .then(|| LongBody { first_position, group: name.map(str::to_owned) });
            Body { size: *size, time: append.time, long }.put(update, offset, &frame.0)?;
            if has_state {
                self.count_without_census(update, offset, &state, 1)?;
                state.position = self.link_with_state(update, offset, TaskState { position, ..state })?;
                self.add_to_census(update, offset, &state, name.or(parts.options.owner.as_deref()))?;
                set_latest(update, offset, &state, terms.wait.until().is_some())?;
            } else {
                self.link(update, offset, position)?;
            }
        }
        Ok(())
    }

    /// Returns the position of a new task, and deletes any task that it replaces.
    #[inline]
    fn place(
        &mut self,
        update: &mut Update,
        (offset, state): (u64, &mut TaskState),
        (terms, mut due): (Terms, Due),
        parts: TaskParts,
    ) -> Result<Position> {
        let (group, identity) = (state.extra.group, terms.identity);
        if let Some(identified) = group.zip(identity) {
            if let Some(old) = self.find_replaced(update, group, terms, parts)? {
                return self.replace(update, old, (offset, state), (terms.wait, due));
            }
            if update.has(Feature::Successors) {
                self.succeed(update, identified, (offset, state), terms.wait)?;
            } else {
                due = self.supersede(update, identified, state, (terms.wait.until().is_some(), due))?;
            }
        }
        if self.is_unordered {
            let wanted = self.waiting_position(update, due);
            let replaceable = identity.map(|identity| Replaceable { offset, identity });
            return self.take_turn(update, (offset, state), None, wanted, replaceable);
        }
        let sizes = state.is_plain().then_some((state.size, state.frame_bytes));
        self.join_group(update, group, Joining { offset, due, sizes, identity })
    }

    /// Ends a task's delay or backoff. A blocked task still waits for the earlier tasks of its group.
    pub(in crate::machine) fn run_now(&mut self, update: &mut Update, task: Cursor) -> Result<Outcome> {
        let Some(state) = self.find_state(update, task)? else { return Ok(Err(Refusal::NoTask)) };
        let position = match state.position {
            Position::Blocked { group, sequence, .. } => Position::Blocked { group, sequence, due: update.due_now() },
            Position::Delayed { .. } => self.waiting_position(update, update.due_now()),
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
        // The first delayed task on each clock.
        let mut heads: Vec<DelayedRow> = Vec::new();
        let mut from = (self.counts.delayed > 0).then_some(Due(0));
        while let Some(head) = from.map_or(Ok(None), |from| first_delayed(update, from))? {
            heads.push(head);
            from = head.due.next_clock().filter(|_| update.wall_clock.has_wall_delays());
        }

        let order = |update: &Update, head: &DelayedRow| (update.wall_clock.log_time(head.due), head.sequence);
        while let Some(head) = heads.iter().copied().min_by_key(|head| order(update, head))
            && update.is_due(head.due)
            && update.budget > 0
        {
            update.spend(1);
            self.promote(update, head)?;
            heads.retain(|other| other.offset != head.offset);
            let next = if self.counts.delayed > 0 { first_delayed(update, head.due)? } else { None };
            heads.extend(next.filter(|next| heads.iter().all(|other| other.offset != next.offset)));
        }
        for head in heads {
            self.wake_when(update, head.due);
        }
        Ok(())
    }

    fn promote(&mut self, update: &mut Update, DelayedRow { due, sequence, offset }: DelayedRow) -> Result<()> {
        let (delayed, state) =
            (Position::Delayed { due, sequence }, rows::get(update.map, &state_key(update.channel, offset))?);
        if !update.wall_clock.has_wall_delays() {
            let ready = Position::Ready { time: due.0, sequence };
            return match state {
                Some(state) => self.relink(update, offset, state, ready),
                None => self.unlink(update, offset, delayed).and_then(|()| self.link(update, offset, ready)),
            };
        }
        // The task gets another key than its body names, so it needs a state.
        let state = match state {
            Some(state) => state,
            None => {
                let (body, frame) = read_body(update.map, update.channel, offset)?;
                update.spend(effort(frame.0.len()) - 1);
                TaskState::new(body.size, frame.0.len() as u64, delayed)
            }
        };
        let ready = self.waiting_position(update, due);
        self.relink(update, offset, state, ready)
    }
}

/// A row of the delayed index.
#[derive(Clone, Copy)]
struct DelayedRow {
    due: Due,
    sequence: u64,
    offset: u64,
}

fn first_delayed(update: &Update, Due(from): Due) -> Result<Option<DelayedRow>> {
    let index = update.key(Table::Delayed);
    let first = rows::first(update.map, &(index.clone().with(from)..index.all().end), 1)?.pop();
    Ok(first.map(|(key, offset)| {
        let [due, sequence] = keys::suffix(&key);
        DelayedRow { due: Due(due), sequence, offset }
    }))
}
