//! Requests whose JWT is verified later: the host is still loading the public keys, or the shard has used up its time for checking
//! signatures in this iteration of the event loop.
//!
//! The requests resume in order, with a work budget (`Allowance`) of their own, so that new requests cannot starve them.

use std::collections::{BTreeSet, VecDeque};

use crate::base::allowance::{Allowance, next_iteration};
use crate::base::time::Time;
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::bus::{Bus, Timer};
use crate::users::SIGNATURE_COST;

/// The most requests that are deferred. Further ones are verified at once, which slows down the arrival of more.
const DEFERRED_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(in crate::broker) struct KeyWaiters {
    /// The requests that wait for the keys to load.
    waiting: BTreeSet<Tag>,
    /// When they stop waiting.
    deadline: Option<Time>,
    /// The requests that are resumed in the next iterations, each with the work of its verification.
    ready: VecDeque<(Tag, usize)>,
    timer: Option<Time>,
}

impl KeyWaiters {
    pub(in crate::broker) fn add(&mut self, bus: &mut Bus, tag: Tag, until: Time) {
        self.waiting.insert(tag);
        self.deadline = Some(until);
        self.schedule(bus);
    }

    pub(in crate::broker) fn may_defer(&self) -> bool {
        self.ready.len() < DEFERRED_MAX
    }

    pub(in crate::broker) fn defer(&mut self, bus: &mut Bus, tag: Tag, cost: usize) {
        self.ready.push_back((tag, cost));
        self.schedule(bus);
    }

    pub(in crate::broker) fn on_loaded(&mut self, bus: &mut Bus) {
        self.end_wait();
        self.schedule(bus);
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        if self.deadline.is_some_and(|deadline| deadline <= bus.now) {
            self.end_wait();
        }
        let mut allowance = Allowance::default();
        while allowance.is_left(bus.now)
            && let Some((tag, cost)) = self.ready.pop_front()
        {
            allowance.spend(bus.now, cost);
            bus.notify(tag, Notification::VerifyToken);
        }
        if self.ready.is_empty() {
            self.ready.shrink_to(16);
        }
        self.schedule(bus);
    }

    fn end_wait(&mut self) {
        self.deadline = None;
        self.ready.extend(std::mem::take(&mut self.waiting).into_iter().map(|tag| (tag, SIGNATURE_COST)));
    }

    /// A timer that is due must stay due, or a steady arrival of requests would postpone it forever.
    fn schedule(&mut self, bus: &mut Bus) {
        let next = self.timer.map_or(next_iteration(bus.now), |at| at.min(next_iteration(bus.now)));
        let at = if self.ready.is_empty() { self.deadline } else { Some(next) };
        bus.set_timer(&mut self.timer, Timer::Keys, at);
    }
}
