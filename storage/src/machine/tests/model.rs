//! A naive model of one channel. It keeps everything in lists, and does all work at once.

use std::collections::{BTreeMap, VecDeque};

use crate::machine::sessions::Outcome;
use crate::protocol::*;

/// When a duration ends. Log time is rounded down.
fn end_of(time: u64, millis: u64) -> u64 {
    time + millis + u64::from(millis > 0)
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    /// From when it is ready, and the order in which that was decided.
    Waiting(u64, u64),
    Leased(u64),
    Dead(DeadReason),
    /// When its delay ends, and the order in which it joined its group.
    Blocked(u64, u64),
}

struct Item {
    message: Message,
    publisher: Publisher,
    time: u64,
    log_time: u64,
    /// The first offset of its append.
    batch: u64,
    state: State,
    attempts: u32,
    serial: u64,
    group: Option<String>,
    error: Option<String>,
    is_reported: bool,
}

#[derive(Default)]
pub(super) struct Channel {
    /// One per generation.
    pub(super) logs: Vec<u64>,
    pub(super) offsets: BTreeMap<u64, Blob>,
    settings: Option<Settings>,
    items: BTreeMap<u64, Item>,
    last: u64,
    is_closed: bool,
    keys: VecDeque<(u128, u64, u64)>,
    deleted_until: Option<u64>,
    are_leases_void: bool,
    order: u64,
    now: u64,
}

impl Channel {
    pub(super) fn cursor(&self, offset: u64) -> Cursor {
        Cursor { log: *self.logs.last().unwrap(), offset }
    }

    pub(super) fn start_generation(&mut self, log: u64) {
        assert!(!self.logs.contains(&log));
        self.logs.push(log);
        self.are_leases_void = true;
    }

    fn queue(&self) -> Option<(u64, Option<u32>, u64)> {
        match self.settings?.kind {
            Kind::Queue(queue) => Some((queue.lease_ms.into(), queue.attempts, queue.backoff_ms.into())),
            Kind::History { .. } => None,
        }
    }

    fn options(&self) -> QueueOptions {
        match self.settings {
            Some(Settings { kind: Kind::Queue(queue), .. }) => queue.options(),
            _ => QueueOptions::default(),
        }
    }

    fn has_room(&self, group: &Option<String>) -> bool {
        let is_active =
            |item: &&Item| item.group == *group && matches!(item.state, State::Waiting(..) | State::Leased(_));
        group.is_none() || self.items.values().filter(is_active).count() < self.options().group_limit as usize
    }

    fn join(&mut self, group: &Option<String>, due: u64) -> State {
        self.order += 1;
        if self.has_room(group) { self.waiting(due) } else { State::Blocked(due, self.order) }
    }

    /// Activates the next task of a group that has room.
    fn unblock(&mut self) {
        let next = self.items.iter().filter_map(|(offset, item)| match item.state {
            State::Blocked(due, order) if self.has_room(&item.group) => Some((order, due, *offset)),
            _ => None,
        });
        if let Some((_, due, offset)) = next.min() {
            self.item(offset).state = self.waiting(due.max(self.now));
        }
    }

    fn remove(&mut self, offset: u64) {
        self.items.remove(&offset);
        self.unblock();
    }

    pub(super) fn task(&self, offset: u64) -> Option<TaskInfo> {
        let item = self.items.get(&offset).filter(|_| self.queue().is_some())?;
        let status = match item.state {
            State::Waiting(time, _) if time <= self.now => TaskStatus::Ready,
            State::Waiting(time, _) => TaskStatus::Delayed { remaining_ms: time - self.now },
            State::Leased(deadline) => TaskStatus::Leased { remaining_ms: deadline - self.now },
            State::Blocked(..) => TaskStatus::Blocked,
            State::Dead(reason) => TaskStatus::Dead(reason),
        };
        let (group, error, frame) = (item.group.clone(), item.error.clone(), item.message.frame.clone());
        let (attempts, leases, time) = (item.attempts, item.serial, item.time);
        Some(TaskInfo {
            placement: Placement::default(),
            execution: Execution::default(),
            cursor: self.cursor(offset),
            status,
            attempts,
            leases,
            time,
            group,
            error,
            frame,
            failure: Failure::default(),
        })
    }

    pub(super) fn list_group(&self, list: TaskList, group: &str) -> Vec<TaskInfo> {
        self.list(list).into_iter().filter(|task| task.group.as_deref() == Some(group)).collect()
    }

    /// Blocked tasks are ordered by their groups' names, unlike in the machine.
    pub(super) fn list(&self, list: TaskList) -> Vec<TaskInfo> {
        let order = |(offset, item): (&u64, &Item)| {
            let order = match (list, item.state) {
                (TaskList::Ready, State::Waiting(time, order)) if time <= self.now => (None, time, order),
                (TaskList::Delayed, State::Waiting(time, order)) if time > self.now => (None, time, order),
                (TaskList::Leased, State::Leased(deadline)) => (None, deadline, 0),
                (TaskList::Blocked, State::Blocked(_, order)) => (item.group.clone(), order, 0),
                (TaskList::Dead, State::Dead(_)) => (None, 0, 0),
                (TaskList::Unreported, State::Dead(_)) if !item.is_reported && self.options().report_as.is_some() => {
                    (None, 0, 0)
                }
                _ => return None,
            };
            Some((order, *offset))
        };
        let listed: std::collections::BTreeSet<_> = self.items.iter().filter_map(order).collect();
        listed.into_iter().filter_map(|(_, offset)| self.task(offset)).collect()
    }

    fn bytes(&self) -> u64 {
        self.items
            .values()
            .map(|item| u64::from(item.message.size) + item.error.as_ref().map_or(0, String::len) as u64)
            .sum()
    }

    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
        self.deleted_until.take_if(|until| *until <= now);
        self.keys.retain(|(_, _, expires)| now < *expires);
        let are_void = std::mem::take(&mut self.are_leases_void);
        let ended = self.items.iter().filter_map(|(offset, item)| match item.state {
            State::Leased(deadline) if deadline <= now || are_void => Some((deadline, *offset)),
            _ => None,
        });
        for (deadline, offset) in ended.collect::<std::collections::BTreeSet<_>>() {
            self.fail(offset, DeadReason::Expired, deadline.min(now), None);
        }
        self.trim();
    }

    fn trim(&mut self) {
        let Some(Settings { size, bytes, kind: Kind::History { ttl_ms } }) = self.settings else { return };
        let end = self.is_closed.then(|| self.items.pop_last()).flatten();
        while let Some(oldest) = self.items.values().next()
            && (self.items.len() as u64 > size || self.bytes() > bytes || end_of(oldest.log_time, ttl_ms) <= self.now)
        {
            self.items.pop_first();
        }
        self.items.extend(end);
    }

    fn waiting(&mut self, time: u64) -> State {
        self.order += 1;
        State::Waiting(time, self.order)
    }

    fn item(&mut self, offset: u64) -> &mut Item {
        self.items.get_mut(&offset).unwrap()
    }

    fn fail(&mut self, offset: u64, reason: DeadReason, time: u64, delay_ms: Option<u64>) {
        let (_, attempts_max, backoff_ms) = self.queue().unwrap();
        let attempts = self.item(offset).attempts;
        let backoff_ms = (backoff_ms << (attempts - 1).min(30)).min(900_000);
        self.item(offset).state = match attempts_max == Some(attempts) {
            true => State::Dead(reason),
            false => self.waiting(end_of(time, delay_ms.unwrap_or(backoff_ms))),
        };
        self.unblock();
    }

    /// Returns whether a lease that was issued is still valid.
    fn check(&self, lease: Lease) -> Result<bool, Refusal> {
        if lease.task != self.cursor(lease.task.offset) {
            return Err(if self.logs.len() > 1 { Refusal::LeaseLost } else { Refusal::Foreign });
        }
        match self.items.get(&lease.task.offset) {
            _ if self.queue().is_none() || !(1..=self.last).contains(&lease.task.offset) => Err(Refusal::Foreign),
            Some(item) if lease.serial > item.serial => Err(Refusal::Foreign),
            Some(item) => Ok(item.serial == lease.serial && matches!(item.state, State::Leased(_))),
            None => Ok(false),
        }
    }

    fn valid(&self, lease: Lease) -> Result<u64, Refusal> {
        self.check(lease)?.then_some(lease.task.offset).ok_or(Refusal::LeaseLost)
    }

    pub(super) fn write(&mut self, shard: ShardAddr, operation: &Operation, is_full: bool) -> Outcome {
        let now = self.now;
        match *operation {
            Operation::Delete | Operation::CloseIfEmpty if self.deleted_until.is_some() => {}
            _ if self.deleted_until.is_some() => return Err(Refusal::Deleted),
            Operation::CloseIfEmpty if self.settings.is_some() || !self.offsets.is_empty() => {
                return Err(Refusal::NotEmpty);
            }
            Operation::Delete | Operation::CloseIfEmpty => {
                let duration = if *operation == Operation::Delete { 3_600_000 } else { 300_000 };
                let deleted_until = Some(end_of(now, duration));
                *self = Channel { logs: self.logs.clone(), now, deleted_until, ..Channel::default() };
            }
            Operation::Append(ref append) => {
                let groups = &append.options().groups;
                return self
                    .append(shard, append, groups, is_full)
                    .map(|offset| Written::Appended(self.cursor(offset)));
            }
            Operation::Nack(ref nack @ Nack { lease, error: Some(ref error), .. }) => {
                let offset = self.valid(lease)?;
                self.item(offset).error = None;
                let fits = !is_full && self.bytes() + error.len() as u64 <= self.settings.unwrap().bytes;
                self.item(offset).error = fits.then(|| error.clone());
                return self.write(shard, &Operation::Nack(Nack { error: None, ..nack.clone() }), is_full);
            }
            Operation::Release { lease, wait: Wait::For(delay_ms), time: 0, pauses: Pauses::Nothing } => {
                let offset = self.valid(lease)?;
                self.item(offset).attempts -= 1;
                self.item(offset).state = self.waiting(end_of(now, delay_ms));
            }
            Operation::Cancel(task) => {
                self.task(task.offset).filter(|found| found.cursor == task).ok_or(Refusal::NoTask)?;
                self.remove(task.offset);
                return Ok(Written::Count(1));
            }
            Operation::CancelAll { tasks: Cancelled::Listed(list, ref group), as_of: None, .. } => {
                let tasks = group.as_ref().map_or_else(|| self.list(list), |group| self.list_group(list, group));
                for task in &tasks {
                    self.remove(task.cursor.offset);
                }
                return Ok(Written::Count(tasks.len() as u64));
            }
            Operation::Retry { group: Some(ref group), as_of: None, .. } => {
                let tasks = self.list_group(TaskList::Dead, group);
                for task in &tasks {
                    self.sweep(Some(task.cursor), true).unwrap();
                }
                return Ok(Written::Count(tasks.len() as u64));
            }
            Operation::Reported(ref tasks) => {
                for task in self.list(TaskList::Dead).iter().filter(|task| tasks.contains(&(task.cursor, task.leases)))
                {
                    self.item(task.cursor.offset).is_reported = true;
                }
            }
            Operation::Ack(lease, None) => {
                self.check(lease)?;
                self.remove(lease.task.offset);
            }
            Operation::Nack(Nack { lease, is_dead: true, .. }) => {
                self.item(self.valid(lease)?).state = State::Dead(DeadReason::Nack);
                self.unblock();
            }
            Operation::Nack(Nack { lease, wait, .. }) => {
                self.fail(self.valid(lease)?, DeadReason::Nack, now, wait.and_then(Wait::delay_ms))
            }
            Operation::Extend { lease, lease_ms } => {
                let offset = self.valid(lease)?;
                self.item(offset).state = State::Leased(end_of(now, lease_ms.unwrap_or(self.queue().unwrap().0)));
            }
            Operation::Disconnect(ref leases) => {
                for lease in leases {
                    if let Ok(offset) = self.valid(*lease) {
                        self.fail(offset, DeadReason::Disconnected, now, None);
                    }
                }
            }
            Operation::Retry { task, as_of: None, .. } | Operation::Discard(task) => {
                return self.sweep(task, matches!(operation, Operation::Retry { .. }));
            }
            Operation::Configure { .. }
            | Operation::JoinGroup(_)
            | Operation::Ack(..)
            | Operation::Pause { .. }
            | Operation::Resume(_)
            | Operation::Run(_)
            | Operation::Release { .. }
            | Operation::CancelAll { .. }
            | Operation::Retry { .. }
            | Operation::Schedule(_)
            | Operation::Import(_)
            | Operation::Copied(_) => {
                unreachable!("the cases test these")
            }
            Operation::SetOffset { consumer, ref offset } => {
                self.offsets.remove(&consumer);
                self.offsets.extend(offset.clone().map(|offset| (consumer, offset)));
            }
        }
        Ok(Written::Done)
    }

    fn sweep(&mut self, task: Option<Cursor>, retries: bool) -> Outcome {
        let mut dead: Vec<Cursor> = self.list(TaskList::Dead).iter().map(|letter| letter.cursor).collect();
        if let Some(task) = task {
            if self.queue().is_none() || task != self.cursor(task.offset) || !(1..=self.last).contains(&task.offset) {
                return Err(Refusal::Foreign);
            }
            dead = vec![dead.into_iter().find(|cursor| *cursor == task).ok_or(Refusal::NotDead)?];
        }
        for Cursor { offset, .. } in &dead {
            let group = self.item(*offset).group.clone();
            self.item(*offset).state = self.join(&group, self.now);
            self.item(*offset).attempts = 0;
            self.item(*offset).is_reported = false;
            self.items.retain(|other, _| retries || other != offset);
        }
        Ok(Written::Count(dead.len() as u64))
    }

    fn append(&mut self, shard: ShardAddr, append: &Append, runs: &[GroupRun], is_full: bool) -> Result<u64, Refusal> {
        if let Some((_, offset, _)) = self.keys.iter().find(|(key, ..)| Some(*key) == append.key) {
            return Ok(*offset);
        }
        let is_bare_close = append.closes && append.messages.len() == 1;
        let Settings { size, bytes, kind } = append.settings;
        let sizes = append.messages.iter().map(|message| u64::from(message.size));
        let count = (self.items.len() + append.messages.len()) as u64;
        match kind {
            _ if self.is_closed => return if is_bare_close { Ok(self.last) } else { Err(Refusal::Closed) },
            Kind::Queue(_) if sizes.clone().any(|size| size > bytes) => {
                return Err(Refusal::TooLarge);
            }
            Kind::Queue(_) if count > size || self.bytes() + sizes.clone().sum::<u64>() > bytes => {
                return Err(Refusal::QueueFull);
            }
            _ if is_full && !is_bare_close => return Err(Refusal::StorageFull),
            _ => {}
        }
        self.settings = Some(append.settings);
        self.is_closed = append.closes;
        let batch = self.last + 1;
        let publisher = Publisher { shard, serial: append.publisher };
        let log_time = self.now;
        for (message, group) in append.messages.iter().cloned().zip(GroupRun::expand(runs)) {
            self.last += 1;
            let group = group.map(str::to_owned);
            let error = None;
            let is_reported = false;
            let state = self.join(&group, end_of(self.now, append.delay_ms));
            let item = Item {
                message,
                publisher,
                time: append.time,
                log_time,
                batch,
                state,
                attempts: 0,
                serial: 0,
                group,
                error,
                is_reported,
            };
            self.items.insert(self.last, item);
        }
        self.keys.extend(append.key.map(|key| (key, self.last, end_of(self.now, 300_000))));
        self.trim();
        Ok(self.last)
    }

    pub(super) fn lease(&mut self, limit: u32, lease_ms: Option<u64>) -> Vec<Task> {
        let Some((default_ms, ..)) = self.queue() else { return Vec::new() };
        let deadline = end_of(self.now, lease_ms.unwrap_or(default_ms));
        let ready = self.items.iter().filter_map(|(offset, item)| match item.state {
            State::Waiting(time, order) if time <= self.now => Some(((time, order), self.cursor(*offset))),
            _ => None,
        });
        let ready: BTreeMap<_, _> = ready.collect();
        let lease = |task: Cursor| {
            let item = self.item(task.offset);
            item.state = State::Leased(deadline);
            item.attempts += 1;
            item.serial += 1;
            let lease = Lease { task, serial: item.serial };
            Task {
                priority: 0,
                lease,
                attempt: item.attempts,
                time: item.time,
                frame: item.message.frame.clone(),
                group: item.group.clone(),
                was_lease_lost: false,
            }
        };
        ready.into_values().take(limit as usize).map(lease).collect()
    }

    pub(super) fn describe(&self) -> Description {
        let mut counts = QueueCounts::default();
        for item in self.items.values().filter(|_| self.queue().is_some()) {
            *match item.state {
                State::Waiting(time, _) if time <= self.now => &mut counts.ready,
                State::Waiting(..) => &mut counts.delayed,
                State::Leased(_) => &mut counts.leased,
                State::Dead(_) => &mut counts.dead,
                State::Blocked(..) => continue,
            } += 1;
        }
        Description { end: self.cursor(self.last), is_closed: self.is_closed, counts }
    }

    /// Reads a history whose messages all fit into a page.
    pub(super) fn page(&self, wanted: &Wanted) -> Page {
        let end = self.cursor(self.last);
        let first = self.items.keys().next().map_or(self.last + 1, |first| *first);
        let (resume, start) = match wanted.start {
            Start::After(cursor) if cursor.log != end.log || cursor > end => (Resume::Gap(None), first - 1),
            Start::After(cursor) if cursor.offset + 1 < first => {
                (Resume::Gap(Some(first - 1 - cursor.offset)), first - 1)
            }
            Start::After(cursor) => (Resume::Exact, cursor.offset),
            Start::Invalid => (Resume::Gap(None), first - 1),
            Start::Now => (Resume::New, self.last),
            Start::Oldest => (Resume::New, first - 1),
            Start::Last(count) => (Resume::New, self.last - count.min(self.items.len() as u64)),
            Start::Age(age) => {
                let young = self.items.values().filter(|item| self.now - item.log_time <= age);
                (Resume::New, self.last - young.count() as u64)
            }
        };
        let is_before =
            |offset: u64| wanted.before.is_none_or(|before| before.log == end.log && offset < before.offset);
        let all: Vec<&Item> =
            self.items.range(start + 1..).filter(|(offset, _)| is_before(**offset)).map(|(_, item)| item).collect();
        let count = all.len().min(wanted.limit as usize);
        let skipped = if wanted.newest { all.len() - count } else { 0 };
        let batches = all[skipped..][..count].chunk_by(|one, next| one.batch == next.batch).map(|items| Batch {
            publisher: items[0].publisher,
            time: items[0].time,
            frames: Blob(items.iter().flat_map(|item| item.message.frame.0.to_vec()).collect()),
        });
        Page {
            resume,
            before: self.cursor(start + skipped as u64),
            end,
            first,
            is_closed: self.is_closed,
            more: count < all.len(),
            follows: wanted.follow && start + (skipped + count) as u64 == self.last,
            batches: batches.collect(),
        }
    }
}
