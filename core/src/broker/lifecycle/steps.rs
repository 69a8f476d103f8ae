//! Runs long jobs in bounded steps.
//!
//! A job runs its first step at once, so a small shard defers nothing, and then one step per iteration of the event loop. A shard
//! seals an epoch only after the cleanup, so no owner decides on a half-updated shard.
//!
//! All histories of the cluster wait while a shard cleans up, seals, reports or opens. So those steps must do only what an owner needs,
//! and the *background* jobs pause until the epoch is open.

use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::time::earlier;
use crate::broker::Broker;
use crate::broker::bus::Timer;
use crate::context::Cx;

/// An epoch cannot open while a shard of any node stands still, so the background jobs pause for at most this long.
const PAUSE_MAX: Duration = Duration::from_millis(250);

impl Broker {
    /// An epoch has ended.
    pub(super) fn pause_background(&mut self, cx: &Cx) {
        self.background_pause.get_or_insert(cx.now + PAUSE_MAX);
    }

    pub(super) fn resume_background(&mut self, cx: &mut Cx) {
        if self.background_pause.take().is_some() {
            self.session.presence.remove_ended_members(&mut self.shared.bus(cx));
        }
    }

    fn has_background_work(&self) -> bool {
        !self.retired.is_empty()
            || !self.session.departures.is_done()
            || self.session.epochs.has_introductions()
            || !self.epoch.adoption.is_done()
    }

    /// Whether nothing is left of earlier epochs, node sessions and catalogues.
    pub(super) fn is_cleaned_up(&self) -> bool {
        self.epoch.release.is_done()
            && !self.retired.has_logs()
            && self.changes.removals.is_empty()
            && !self.webhooks.is_stopping()
    }

    /// Call this after starting a job.
    pub(in crate::broker) fn schedule_steps(&mut self, cx: &mut Cx) {
        let is_busy = !self.is_cleaned_up()
            || self.clients.subscriptions.is_rejecting()
            || self.session.epochs.is_busy()
            || self.clients.readers.can_resume(&self.shared.bus(cx))
            || self.webhooks.is_resuming()
            || self.background_pause.is_none() && self.has_background_work();
        let at = earlier(self.step_timer, if is_busy { Some(next_iteration(cx.now)) } else { self.background_pause });
        if at != self.step_timer {
            self.shared.common.set_timer(&mut self.step_timer, Timer::Steps, at);
        }
    }

    /// A query has ended, so another reader may have its turn.
    #[inline]
    pub(in crate::broker) fn schedule_resuming(&mut self, cx: &mut Cx) {
        if self.clients.readers.can_resume(&self.shared.bus(cx)) {
            self.schedule_steps(cx);
        }
    }

    /// Runs one step of each unfinished job. Later phases come first, so that a job which starts here runs only one step.
    pub(in crate::broker) fn run_steps(&mut self, cx: &mut Cx) {
        self.step_timer = None;
        if self.background_pause.is_some_and(|until| until <= cx.now) {
            self.resume_background(cx);
        }
        let (was_cleaned_up, bus) = (self.is_cleaned_up(), &mut self.shared.bus(cx));
        if self.background_pause.is_none() {
            self.session.epochs.introductions().step(bus);
            self.session.departures.step(bus);
            self.epoch.adoption.step(bus, &mut self.store);
        }
        self.clients.readers.continue_resuming(bus, |key| self.clients.subscriptions.is_granted(key));
        self.webhooks.continue_resuming(bus, &mut self.store);
        self.session.epochs.continue_reporting(bus);
        self.session.epochs.continue_sealing(bus, &self.store);
        self.clients.subscriptions.continue_rejecting(bus);
        self.webhooks.continue_stopping(bus);
        if self.background_pause.is_none() || self.retired.has_logs() {
            self.retired.step(bus);
        }
        self.epoch.release.step(bus);
        self.continue_removals(cx);
        self.continue_opening(cx);
        if !was_cleaned_up {
            self.seal_if_ready(cx);
        }
        self.schedule_steps(cx);
    }
}
