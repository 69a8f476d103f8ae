//! The work that waits for the [cleanup](crate::redis::cleanup). Any part of the link can add to it.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::feed::{FEEDS_MAX, FeedKey};
use crate::redis::connections::slots::SLOTS;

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

/// Marks have their own lane, because their removal does not wait until the relays agree on the limits.
#[derive(Debug, Default)]
pub(in crate::redis) struct CleanupQueue {
    histories: Lane,
    marks: Lane,
}

impl CleanupQueue {
    fn push(&mut self, attempt: Attempt, due: Option<Time>) {
        let (lane, tasks_max) = match attempt.task {
            Task::Trim(_) | Task::RemoveDeleted(..) => (&mut self.histories, HISTORY_TASKS_MAX),
            Task::CountMarks(..) | Task::RemoveMarks(..) => (&mut self.marks, MARK_TASKS_MAX),
        };
        if lane.tasks.len() < tasks_max && lane.tasks.insert(attempt.task.clone()) {
            match due {
                Some(due) => lane.delayed.push_back((due, attempt)),
                None => lane.ready.push_back(attempt),
            }
        }
    }

    pub(in crate::redis) fn add(&mut self, task: Task) {
        self.push(Attempt { task, failures: 0 }, None);
    }

    pub(in crate::redis) fn add_later(&mut self, now: Time, task: Task) {
        self.push(Attempt { task, failures: 0 }, Some(now + DELAY));
    }

    pub(in crate::redis) fn retry(&mut self, now: Time, Attempt { task, failures }: Attempt) {
        if failures + 1 < ATTEMPTS_MAX {
            self.push(Attempt { task, failures: failures + 1 }, Some(now + DELAY));
        }
    }

    /// Whether the results of a further step of a scan fit.
    pub(in crate::redis) fn has_room(&self) -> bool {
        self.histories.tasks.len() < HISTORY_TASKS_MAX / 2
    }

    pub(in crate::redis) fn pop(&mut self, now: Time, includes_histories: bool) -> Option<Attempt> {
        self.marks.pop(now).or_else(|| includes_histories.then(|| self.histories.pop(now))?)
    }
}
