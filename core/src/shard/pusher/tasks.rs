//! Runs the tasks of the [`Scheduler`](super::scheduler::Scheduler).

use super::super::{Shard, Wake};
use super::scheduler::{STEP_INTERVAL, TASK_WORK_MIN, Task};
use crate::action::Actions;
use crate::base::time::Time;

impl Shard {
    /// Runs a task now if the budget allows it, and otherwise in a later step.
    pub(super) fn schedule(&mut self, task: Task, out: &mut Actions) {
        let now = self.router.scribe.now;
        if self.pusher.scheduler.may_run(now, &task) { self.run_pusher_task(now, task, out) } else { self.defer(task) }
    }

    /// Queues a task without running anything.
    pub(super) fn defer(&mut self, task: Task) {
        self.pusher.scheduler.push(task);
        if self.pusher.step_timer.is_none() {
            let at = self.router.scribe.now + STEP_INTERVAL;
            self.timers.set(&mut self.pusher.step_timer, Wake::PusherStep, Some(at));
        }
    }

    /// Runs deferred tasks until the budget of one step is used up.
    pub(in super::super) fn run_pusher_step(&mut self, now: Time, out: &mut Actions) {
        self.pusher.step_timer = None;
        self.pusher.scheduler.start_step(now);
        while let Some(task) = self.pusher.scheduler.pop(now) {
            self.run_pusher_task(now, task, out);
        }
        let next = (self.pusher.scheduler.len() > 0).then(|| now + STEP_INTERVAL);
        self.timers.set(&mut self.pusher.step_timer, Wake::PusherStep, next);
    }

    /// When a client's next message may be handled, if the budget is used up. Subscribing counts towards the budget, so a flood
    /// of subscriptions is read no faster than the cluster can process it.
    pub(in super::super) fn pusher_busy_until(&self, now: Time) -> Option<Time> {
        self.pusher.scheduler.busy_until(now)
    }

    fn run_pusher_task(&mut self, now: Time, task: Task, out: &mut Actions) {
        let work = match task {
            Task::Release(channel) => self.release_room(channel, out),
            Task::Admit(channel) => self.admit_members(channel, out),
            Task::Depart(channel) => self.remove_members(channel, out),
            Task::Deliver(serial) => self.deliver_lines(serial, out),
            Task::Sweep => self.sweep_channels(now, out),
            Task::List(listing) => self.list_rooms(listing, out),
        };
        self.pusher.scheduler.spend(now, work.unwrap_or(0) + TASK_WORK_MIN);
    }
}
