//! Work that grows with clients or subscriptions, and the budget that spreads it over time.
//!
//! A task runs at once while the current step has budget left, so a lightly loaded shard defers nothing. Otherwise it waits for
//! a later step, and the shard serves its sockets in between. Each kind of task has its own queue, and the queues take turns.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Time;

/// The shortest time between two steps.
pub(crate) const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// The budget of one step. One unit of work takes roughly a microsecond. The last task of a step may exceed the budget.
pub(crate) const STEP_WORK: usize = 4_096;
/// The least that a task costs, even if it finds nothing to do.
pub(crate) const TASK_WORK_MIN: usize = 8;
/// The most kinds of tasks in one scheduler.
const QUEUES: usize = 4;

/// A bounded piece of work.
pub(crate) trait Queued {
    /// The index of the queue for its kind.
    fn queue(&self) -> usize;
}

/// The deferred tasks of a shard and the budget of its current step.
#[derive(Debug)]
pub(crate) struct Scheduler<T> {
    queues: [VecDeque<T>; QUEUES],
    /// The queue that runs next.
    next: usize,
    /// Work done in the current step.
    spent: usize,
    step_end: Time,
}

impl<T> Default for Scheduler<T> {
    fn default() -> Self {
        Scheduler { queues: Default::default(), next: 0, spent: 0, step_end: Time::ZERO }
    }
}

impl<T: Queued> Scheduler<T> {
    /// Starts a step with a full budget.
    pub(crate) fn start_step(&mut self, now: Time) {
        self.spent = 0;
        self.step_end = now + STEP_INTERVAL;
    }

    /// Records work that was done.
    pub(crate) fn spend(&mut self, now: Time, work: usize) {
        if now >= self.step_end {
            self.start_step(now);
        }
        self.spent = self.spent.saturating_add(work);
    }

    /// When the next step starts, if the budget of the current one is used up.
    pub(crate) fn busy_until(&self, now: Time) -> Option<Time> {
        (now < self.step_end && self.spent >= STEP_WORK).then_some(self.step_end)
    }

    /// Whether a task may run now, without exceeding the budget or overtaking a task of its kind.
    pub(crate) fn may_run(&self, now: Time, task: &T) -> bool {
        self.busy_until(now).is_none() && self.queues.get(task.queue()).is_some_and(VecDeque::is_empty)
    }

    pub(crate) fn push(&mut self, task: T) {
        if let Some(queue) = self.queues.get_mut(task.queue()) {
            queue.push_back(task);
        }
    }

    /// Takes the next task, unless the budget is used up.
    pub(crate) fn pop(&mut self, now: Time) -> Option<T> {
        if self.busy_until(now).is_some() {
            return None;
        }
        (0..QUEUES).find_map(|_| {
            let queue = self.queues.get_mut(self.next)?;
            self.next = (self.next + 1) % QUEUES;
            let task = queue.pop_front();
            if queue.is_empty() {
                queue.shrink_to(16);
            }
            task
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.iter().map(VecDeque::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    enum Task {
        Deliver(u64),
        Sweep,
    }

    impl Queued for Task {
        fn queue(&self) -> usize {
            match self {
                Task::Deliver(_) => 1,
                Task::Sweep => 0,
            }
        }
    }

    #[test]
    fn a_long_queue_does_not_delay_tasks_of_another_kind() {
        let mut scheduler = Scheduler::default();
        let now = Time::from_millis(5);
        for serial in 0..1_000 {
            scheduler.push(Task::Deliver(serial));
        }
        assert!(scheduler.may_run(now, &Task::Sweep) && !scheduler.may_run(now, &Task::Deliver(0)));
        scheduler.push(Task::Sweep);
        assert!(matches!([scheduler.pop(now), scheduler.pop(now)], [Some(Task::Sweep), Some(Task::Deliver(0))]));
    }

    #[test]
    fn nothing_runs_between_the_end_of_the_budget_and_the_next_step() {
        let (mut scheduler, now) = (Scheduler::default(), Time::from_millis(5));
        scheduler.push(Task::Sweep);
        scheduler.spend(now, STEP_WORK);
        assert_eq!(scheduler.busy_until(now), Some(now + STEP_INTERVAL));
        assert!(scheduler.pop(now).is_none() && !scheduler.may_run(now, &Task::Deliver(0)));
        assert!(scheduler.pop(now + STEP_INTERVAL).is_some());
    }
}
