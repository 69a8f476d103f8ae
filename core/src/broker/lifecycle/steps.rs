//! Runs long jobs in bounded steps.
//!
//! A job runs its first step at once, so a small shard defers nothing, and then one step per iteration of the event loop. A shard
//! seals an epoch only after the cleanup, so no owner decides on a half-updated shard.

use crate::base::allowance::next_iteration;
use crate::broker::Broker;
use crate::broker::bus::Timer;
use crate::context::Cx;

impl Broker {
    /// Whether nothing is left of earlier epochs, node sessions and catalogues.
    pub(super) fn is_cleaned_up(&self) -> bool {
        self.rebalance.is_done()
            && self.departures.is_done()
            && self.retired.is_empty()
            && self.removals.is_empty()
            && !self.webhooks.is_stopping()
    }

    /// Call this after starting a job.
    pub(in crate::broker) fn schedule_steps(&mut self, cx: &mut Cx) {
        let is_busy = !self.is_cleaned_up()
            || self.subscriptions.is_rejecting()
            || self.epochs.is_busy()
            || self.readers.is_resuming()
            || self.webhooks.is_resuming();
        if is_busy && self.step_timer.is_none() {
            self.shared.common.set_timer(&mut self.step_timer, Timer::Steps, Some(next_iteration(cx.now)));
        }
    }

    /// Runs one step of each unfinished job. Later phases come first, so that a job which starts here runs only one step.
    pub(in crate::broker) fn run_steps(&mut self, cx: &mut Cx) {
        self.step_timer = None;
        let (was_cleaned_up, bus) = (self.is_cleaned_up(), &mut self.shared.bus(cx));
        self.readers.continue_resuming(bus, |key| self.subscriptions.is_granted(key));
        self.webhooks.continue_resuming(bus, &mut self.store);
        self.epochs.continue_reporting(bus);
        self.epochs.continue_sealing(bus, &self.store);
        self.subscriptions.continue_rejecting(bus);
        self.webhooks.continue_stopping(bus);
        self.retired.step(bus);
        self.rebalance.step(bus, &mut self.store);
        if !self.departures.is_done() {
            // Channels that it had not reached yet may have sent messages to those nodes.
            self.departures.step(bus);
            bus.remove_windows_of_ended_nodes();
        }
        self.continue_removals(cx);
        self.continue_opening(cx);
        if !was_cleaned_up {
            self.seal_if_ready(cx);
        }
        self.schedule_steps(cx);
    }
}
