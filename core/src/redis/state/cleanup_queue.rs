//! The tasks that wait for the [cleanup](crate::redis::cleanup), which frees memory in Redis. Any part of the link can add one.
//!
//! A task trims or removes a history, or removes the *marks* of a deleted feed, which record the messages that it had yet to copy. A
//! *scan* is the cleanup's periodic walk over all keys.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::feed::{FEEDS_MAX, FeedKey};
use crate::peer_message::engine::CleanupCounts;
use crate::redis::connections::slots::{Address, SLOTS};

/// The most tasks for histories and for hashes of marks. A further one is left to a later scan, which finds the same key.
const HISTORY_TASKS_MAX: usize = 1 << 16;
const MARK_TASKS_MAX: usize = FEEDS_MAX * SLOTS as usize;
/// A task that has failed so often is also left to a later scan. Its failures have been logged.
const ATTEMPTS_MAX: u8 = 60;
const DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::redis) enum Task {
    /// Removes a history's rows beyond its retention.
    Trim(ChannelName),
    /// Removes the deleted history with this creation id, unless a feed still needs it.
    RemoveDeleted(ChannelName, u64),
    /// Finds out whether a deleted feed has marks under a hash tag. In Redis Cluster, that saves thousands of scripts.
    CountMarks(FeedKey, &'static str),
    RemoveMarks(FeedKey, &'static str),
}

#[derive(Debug)]
pub(in crate::redis) struct Attempt {
    pub(in crate::redis) task: Task,
    failures: u8,
    is_from_scan: bool,
}

impl Attempt {
    fn first(task: Task) -> Self {
        Attempt { task, failures: 0, is_from_scan: false }
    }

    pub(in crate::redis) fn is_from_scan(&self) -> bool {
        self.is_from_scan
    }
}

/// A queue without duplicates.
#[derive(Debug, Default)]
struct Lane {
    tasks: BTreeSet<Task>,
    ready: VecDeque<Attempt>,
    delayed: VecDeque<(Time, Attempt)>,
}

impl Lane {
    fn pop(&mut self, now: Time) -> Option<Attempt> {
        while let Some((_, attempt)) = self.delayed.pop_front_if(|(due, _)| *due <= now) {
            self.ready.push_back(attempt);
        }
        let attempt = self.ready.pop_front()?;
        self.tasks.remove(&attempt.task);
        Some(attempt)
    }
}

/// Marks have their own lane, because their removal does not wait until the relay knows all feeds.
#[derive(Debug, Default)]
pub(in crate::redis) struct CleanupQueue {
    histories: Lane,
    marks: Lane,
    /// The histories whose trim waits until the limits of all relays are known.
    deferred: BTreeSet<ChannelName>,
    /// This and the next field count since they were last taken.
    counts: CleanupCounts,
    removed_by_scans: BoxedMap<Address, u64>,
}

impl CleanupQueue {
    fn push(&mut self, attempt: Attempt, due: Option<Time>) {
        let (lane, tasks_max) = match attempt.task {
            Task::Trim(_) | Task::RemoveDeleted(..) => (&mut self.histories, HISTORY_TASKS_MAX),
            Task::CountMarks(..) | Task::RemoveMarks(..) => (&mut self.marks, MARK_TASKS_MAX),
        };
        if lane.tasks.len() >= tasks_max {
            self.counts.deferred_tasks += u64::from(!lane.tasks.contains(&attempt.task));
        } else if lane.tasks.insert(attempt.task.clone()) {
            match due {
                Some(due) => lane.delayed.push_back((due, attempt)),
                None => lane.ready.push_back(attempt),
            }
        }
    }

    pub(in crate::redis) fn add(&mut self, task: Task) {
        self.push(Attempt::first(task), None);
    }

    pub(in crate::redis) fn add_from_scan(&mut self, task: Task) {
        self.push(Attempt { is_from_scan: true, ..Attempt::first(task) }, None);
    }

    pub(in crate::redis) fn add_later(&mut self, now: Time, task: Task) {
        self.push(Attempt::first(task), Some(now + DELAY));
    }

    pub(in crate::redis) fn retry(&mut self, now: Time, mut attempt: Attempt) {
        attempt.failures += 1;
        if attempt.failures < ATTEMPTS_MAX {
            self.push(attempt, Some(now + DELAY));
        } else {
            self.counts.deferred_tasks += 1;
        }
    }

    /// Keeps the trim of a history until [`CleanupQueue::resume_deferred`].
    pub(in crate::redis) fn defer(&mut self, name: &ChannelName) {
        self.counts.deferred_tasks += u64::from(!self.deferred.contains(name));
        if self.deferred.len() < HISTORY_TASKS_MAX {
            self.deferred.insert(name.clone());
        }
    }

    pub(in crate::redis) fn resume_deferred(&mut self) {
        while self.has_room()
            && let Some(name) = self.deferred.pop_first()
        {
            self.add(Task::Trim(name));
        }
    }

    /// A task has removed messages. `scanned` is their primary, if a scan has queued the task.
    pub(in crate::redis) fn on_removed(&mut self, messages: u64, scanned: Option<Address>) {
        self.counts.removed_messages = self.counts.removed_messages.saturating_add(messages);
        if let Some(primary) = scanned {
            let total = self.removed_by_scans.entry(primary).or_default();
            *total = total.saturating_add(messages);
        }
    }

    pub(in crate::redis) fn take_removed_by_scans(&mut self) -> BoxedMap<Address, u64> {
        std::mem::take(&mut self.removed_by_scans)
    }

    /// Returns `None` if nothing was counted since the last call.
    pub(in crate::redis) fn take_counts(&mut self) -> Option<CleanupCounts> {
        Some(std::mem::take(&mut self.counts)).filter(|counts| *counts != CleanupCounts::default())
    }

    /// Whether the results of a further step of a scan fit.
    pub(in crate::redis) fn has_room(&self) -> bool {
        self.histories.tasks.len() < HISTORY_TASKS_MAX / 2
    }

    pub(in crate::redis) fn pop(&mut self, now: Time, includes_histories: bool) -> Option<Attempt> {
        self.marks.pop(now).or_else(|| includes_histories.then(|| self.histories.pop(now))?)
    }
}
