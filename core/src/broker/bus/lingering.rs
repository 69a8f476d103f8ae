//! Keeps the state of an idle channel for a few seconds, so that a channel with steady messages need not restore it for each.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Bus, Timer};
use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;

const LINGER: Duration = Duration::from_secs(5);
/// Entries are freed this much later, so that one timer frees many.
const DELAY: Duration = Duration::from_millis(250);
/// The most entries of all shards together. Each takes about 500 bytes.
const ENTRIES_MAX: usize = 24 << 10;

/// Idle state that is kept for now. The state itself has a flag that keeps it from being queued twice.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) enum Idle {
    /// An entry of the subscription table.
    Entry(ChannelId),
    /// The state of a history's primary.
    Primary(ChannelId),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Lingering {
    /// Each item has the time at which it is freed, unless it is in use again by then.
    queue: VecDeque<(Time, Idle)>,
    timer: Option<Time>,
}

impl Bus<'_> {
    /// Schedules idle state to be freed later. Returns false if the queue is full, so that the caller must free it now.
    pub(in crate::broker) fn linger(&mut self, idle: Idle) -> bool {
        if self.common.lingering.queue.len() >= self.scaled(ENTRIES_MAX / usize::from(self.shards())) {
            return false;
        }
        self.common.lingering.queue.push_back((self.now + LINGER, idle));
        if self.common.lingering.timer.is_none() {
            self.schedule_lingering();
        }
        true
    }

    /// Takes a limited number of the items that are due to be freed.
    pub(in crate::broker) fn take_lingering(&mut self) -> Vec<Idle> {
        let (now, step, queue) = (self.now, self.step_size(), &mut self.common.lingering.queue);
        let due =
            std::iter::from_fn(|| queue.pop_front_if(|(at, _)| *at <= now)).take(step).map(|(_, idle)| idle).collect();
        queue.shrink_to(2 * queue.len());
        self.schedule_lingering();
        due
    }

    fn schedule_lingering(&mut self) {
        let first = self.common.lingering.queue.front().map(|(at, _)| *at);
        let (at, mut timer) =
            (first.map(|at| if at <= self.now { next_iteration(self.now) } else { at + DELAY }), None);
        self.set_timer(&mut timer, Timer::Lingering, at);
        self.common.lingering.timer = timer;
    }
}
