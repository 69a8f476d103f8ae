//! Requests whose JWT names a key that the host is still loading.

use std::collections::BTreeSet;

use super::bus::{Bus, Timer};
use super::interface::{Notification, Tag};
use crate::base::allowance::next_iteration;
use crate::base::time::Time;

/// The requests that resume per iteration of the event loop. Each verifies a signature.
const RESUMED_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct KeyWaiters {
    waiting: BTreeSet<Tag>,
    /// When they stop waiting.
    deadline: Option<Time>,
    /// Those that are resumed in the next iterations.
    ready: BTreeSet<Tag>,
    timer: Option<Time>,
}

impl KeyWaiters {
    pub(super) fn add(&mut self, bus: &mut Bus, tag: Tag, until: Time) {
        self.waiting.insert(tag);
        self.deadline = Some(until);
        self.schedule(bus);
    }

    pub(super) fn on_loaded(&mut self, bus: &mut Bus) {
        self.ready.append(&mut self.waiting);
        self.deadline = None;
        self.schedule(bus);
    }

    pub(super) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        if self.deadline.take_if(|deadline| *deadline <= bus.now).is_some() {
            self.ready.append(&mut self.waiting);
        }
        for tag in std::iter::from_fn(|| self.ready.pop_first()).take(RESUMED_MAX) {
            bus.notify(tag, Notification::KeysLoaded);
        }
        self.schedule(bus);
    }

    fn schedule(&mut self, bus: &mut Bus) {
        let at = if self.ready.is_empty() { self.deadline } else { Some(next_iteration(bus.now)) };
        bus.set_timer(&mut self.timer, Timer::Keys, at);
    }
}
