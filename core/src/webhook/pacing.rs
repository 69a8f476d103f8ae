//! How fast a work queue's webhook sends: its concurrency follows what the endpoint accepts, and it probes during an outage.
//!
//! The limit works like TCP's congestion window (RFC 5681). Each failure lowers it, and successes raise it gradually. After an outage
//! it doubles with each round of requests, until the first failure. Shortly after a failure, it grows only while tasks wait for it
//! (RFC 7661). Otherwise it would have forgotten the endpoint's capacity whenever the failed task returns.
//!
//! An *outage* lasts from a failure to the next success. During it, the webhook pauses and then sends one *probe* at a time. A row of
//! tasks that always fail looks like an outage too, so probes are frequent enough to get past them. Only one probe per retry delay uses
//! an attempt of its task. The others are *free*, so that frequent probes do not turn tasks into dead letters.
//!
//! Once a probe has succeeded, such tasks are the likelier cause of the next gateway errors. For a while, probes then follow those
//! errors at once, and their tasks are *set aside*. Otherwise each failing task would cost a pause whenever it returns.

use std::time::Duration;

use super::delivery::RETRY;
use crate::base::time::Time;

/// A webhook is disabled after an outage of this length.
const OUTAGE_MAX: Duration = Duration::from_secs(86_400);
/// An outage is forgotten after this long without a task to probe with. It exceeds the default backoff of a task.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);
/// The pause between probes doubles after this many of them.
const PROBES_PER_STEP: u32 = 24;
/// After an overload, the limit grows by one per this many successes. An endpoint at its capacity therefore fails one in nine requests.
const SUCCESSES_AFTER_OVERLOAD: u32 = 8;
/// The same after other failures, which may have nothing to do with the load. The limit stays high while less than a third fail.
const SUCCESSES_AFTER_FAILURE: u32 = 2;
/// For this long after a failure, only tasks that have waited for a free slot raise the limit.
const CAUTION: Duration = Duration::from_secs(60);
/// After a `Retry-After`, the limit does not grow for this many times its delay, because the next refusal would cost another pause.
const HOLD_FACTOR: u32 = 10;

/// How long after a successful probe a gateway error is blamed on its task.
const SUSPICION: Duration = Duration::from_secs(60);
/// How long the task of a free probe then waits. It returns within [`SUSPICION`], so that the next row of such tasks is quick too.
const SET_ASIDE: Duration = Duration::from_secs(30);

/// A response that may mean that the endpoint is overloaded or down.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Unavailable {
    pub(crate) retry_after: Option<Duration>,
    /// Whether it is 502 or 504, which a task causes if it crashes its handler or takes too long.
    pub(crate) is_gateway_error: bool,
    /// Whether it is 429 or has `Retry-After`, with which the endpoint asks for fewer requests.
    pub(crate) is_refusal: bool,
    /// Whether it is such a refusal, or a 504 that the other requests may have caused.
    pub(crate) is_overload: bool,
}

/// The role of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Attempt {
    Regular,
    Probe,
    /// If the endpoint is unavailable, the task is given back without using an attempt.
    FreeProbe,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Time,
    limit_before: u32,
    probes: u32,
    probe_at: Time,
    /// The number of retry delays so far.
    delays: u32,
    /// The end of the current retry delay.
    free_until: Time,
}

#[derive(Debug)]
pub(crate) struct Pacing {
    /// The webhook's setting.
    concurrency: u32,
    /// The most requests in flight, from 1 to `concurrency`.
    limit: u32,
    /// Successes since the limit last grew.
    successes: u32,
    last_failure: Unavailable,
    cautious_until: Time,
    /// Whether the backlog of an outage is being sent, and no request has failed since its last probe.
    is_recovering: bool,
    /// Until `hold_until`, the limit does not grow beyond `accepted`, which the last `Retry-After` has left.
    hold_until: Time,
    accepted: u32,
    /// The end of the latest `Retry-After`. A success does not shorten it.
    retry_at: Time,
    outage: Option<Outage>,
    is_probing: bool,
    suspects_until: Time,
}

impl Pacing {
    pub(crate) fn new(concurrency: u32) -> Self {
        Pacing {
            concurrency,
            limit: concurrency,
            successes: 0,
            last_failure: Unavailable::default(),
            cautious_until: Time::ZERO,
            is_recovering: false,
            hold_until: Time::ZERO,
            accepted: concurrency,
            retry_at: Time::ZERO,
            outage: None,
            is_probing: false,
            suspects_until: Time::ZERO,
        }
    }

    fn resumes_at(&self) -> Time {
        self.outage.map_or(self.retry_at, |outage| outage.probe_at.max(self.retry_at))
    }

    /// When the current pause ends.
    pub(crate) fn paused_until(&self, now: Time) -> Option<Time> {
        Some(self.resumes_at()).filter(|until| now < *until)
    }

    /// How many more requests may start, or `None` during a pause.
    pub(crate) fn free_slots(&self, now: Time, in_flight: u32) -> Option<u32> {
        let free = self.limit.saturating_sub(in_flight);
        let free = if self.outage.is_some() { free.min(u32::from(!self.is_probing)) } else { free };
        self.paused_until(now).is_none().then_some(free)
    }

    /// A request starts. Pass the returned value with its result.
    pub(crate) fn on_send(&mut self, now: Time) -> Attempt {
        if now.since(self.resumes_at()) >= SILENCE_MAX && !mutant!(JoinsDistantOutages) {
            self.is_recovering |= self.outage.take().is_some();
        }
        let Some(outage) = self.outage else { return Attempt::Regular };
        self.is_probing = true;
        if now < outage.free_until && !mutant!(ChargesEveryProbe) { Attempt::FreeProbe } else { Attempt::Probe }
    }

    /// For a task on its last attempt. Returns true if it must wait for a probe that uses the attempt, which keeps a queue with
    /// `attempts = 1` from running a task twice.
    pub(crate) fn defers_last_attempt(&mut self, now: Time) -> bool {
        let Some(outage) = self.outage.as_mut().filter(|outage| now < outage.free_until) else { return false };
        outage.probe_at = outage.free_until;
        true
    }

    /// The webhook continues after a failed deletion. The response that asked for it may have been to a probe.
    pub(crate) fn end_probe(&mut self) {
        self.is_probing = false;
    }

    /// `has_waited` says whether the task was in the queue before the webhook had a slot for it.
    pub(crate) fn on_available(&mut self, now: Time, attempt: Attempt, has_waited: bool) {
        if attempt != Attempt::Regular {
            (self.is_probing, self.is_recovering, self.suspects_until) = (false, true, now + SUSPICION);
        } else if mutant!(KeepsConcurrencyWhenRefused) {
            return;
        }
        // A restart of the endpoint fails all requests at once, which says little about its capacity.
        if let Some(outage) = self.outage.take().filter(|_| !self.last_failure.is_refusal) {
            self.limit = self.limit.max(outage.limit_before / 2);
        }
        if !has_waited && now < self.cautious_until {
            // A retry always seems to have waited, so only a row of tasks that have waited shows a backlog.
            (self.successes, self.is_recovering) = (0, false);
            return;
        }
        self.successes = self.successes.saturating_add(1);
        let may_grow = now >= self.hold_until || self.limit < self.accepted;
        let needed = if self.last_failure.is_overload { SUCCESSES_AFTER_OVERLOAD } else { SUCCESSES_AFTER_FAILURE };
        if may_grow && (self.is_recovering || self.successes >= needed) {
            self.limit = self.concurrency.min(self.limit + 1);
            self.successes = 0;
        }
    }

    fn blames_task(&self, now: Time, response: Unavailable) -> bool {
        let is_short = self.outage.is_none_or(|outage| outage.probes < PROBES_PER_STEP);
        response.is_gateway_error && now < self.suspects_until && is_short && !mutant!(PausesForEachFailingTask)
    }

    /// How long the task of a failed free probe waits. That puts it behind the other ready tasks, so that the next probe tries one of those.
    pub(crate) fn task_delay(&self, now: Time, response: Unavailable) -> Duration {
        let default = if self.blames_task(now, response) { SET_ASIDE } else { RETRY.min };
        response.retry_after.unwrap_or(default).max(RETRY.min)
    }

    /// `in_flight` counts the other requests. Returns whether the outage has lasted so long that the webhook must be disabled.
    pub(crate) fn on_unavailable(
        &mut self,
        now: Time,
        attempt: Attempt,
        in_flight: u32,
        response: Unavailable,
    ) -> bool {
        let (blames_task, limit_before) = (self.blames_task(now, response), self.limit);
        if !mutant!(KeepsConcurrencyWhenRefused) {
            // The requests that are still in flight are those that the endpoint has accepted.
            self.limit = in_flight.max(self.limit.div_ceil(2)).min(self.limit.saturating_sub(1)).max(1);
        }
        (self.last_failure, self.is_recovering, self.cautious_until) = (response, false, now + CAUTION);
        if response.is_overload {
            self.successes = 0;
        }
        self.is_probing &= attempt == Attempt::Regular;
        let retry_after = response.retry_after.filter(|_| !mutant!(IgnoresRetryAfter));
        if let Some(wait) = retry_after {
            self.retry_at = self.retry_at.max(now + wait);
            self.accepted = self.limit;
            // If the endpoint has accepted nothing, the concurrency is not the cause.
            self.hold_until = if in_flight > 0 { now + wait.saturating_mul(HOLD_FACTOR).min(RETRY.max) } else { now };
        }
        // A regular request that fails during an outage was sent before it, and tells nothing new.
        if attempt == Attempt::Regular && self.outage.is_some() {
            return false;
        }
        let outage = self.outage.get_or_insert(Outage {
            since: now,
            limit_before,
            probes: 0,
            probe_at: now,
            delays: 0,
            free_until: now,
        });
        let after = |default: Duration| now + retry_after.unwrap_or(default).max(RETRY.min);
        if now >= outage.free_until && attempt != Attempt::FreeProbe {
            outage.free_until = after(RETRY.next(&mut outage.delays));
        }
        outage.probe_at = match blames_task {
            _ if mutant!(WaitsOutFailingTasks) => outage.free_until,
            true => now,
            false => after(RETRY.delay(outage.probes / PROBES_PER_STEP)),
        };
        outage.probes = outage.probes.saturating_add(1);
        now.since(outage.since) >= OUTAGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSAL: Unavailable =
        Unavailable { retry_after: None, is_gateway_error: false, is_refusal: true, is_overload: true };

    fn secs(secs: u64) -> Time {
        Time::from_millis(secs * 1_000)
    }

    /// Fails a request as soon as one may start. Returns its time, its role, and whether the webhook is to be disabled.
    fn fail(pacing: &mut Pacing, now: Time) -> (Time, Attempt, bool) {
        let now = pacing.paused_until(now).unwrap_or(now);
        let attempt = pacing.on_send(now);
        (now, attempt, pacing.on_unavailable(now, attempt, 0, Unavailable::default()))
    }

    #[test]
    fn a_refusal_lowers_the_limit_to_what_was_accepted_and_successes_raise_it() {
        let (mut pacing, now) = (Pacing::new(64), secs(1));
        for in_flight in (3..64).rev() {
            pacing.on_unavailable(now, Attempt::Regular, in_flight, REFUSAL);
        }
        assert_eq!(pacing.free_slots(now, 3), None);
        let mut succeed = || {
            pacing.on_available(now, Attempt::Regular, true);
            pacing.free_slots(now, 0).unwrap()
        };
        assert_eq!([(); 9].map(|()| succeed()), [3, 3, 3, 3, 3, 3, 3, 4, 4]);
        assert_eq!((0..1_000).map(|_| succeed()).max(), Some(64));
    }

    #[test]
    fn an_unused_limit_grows_only_a_minute_after_a_failure() {
        let mut pacing = Pacing::new(2);
        pacing.on_unavailable(secs(0), Attempt::Regular, 1, REFUSAL);
        let limits = [59, 60].map(|second| {
            (0..100).for_each(|_| pacing.on_available(secs(second), Attempt::Regular, false));
            pacing.limit
        });
        assert_eq!(limits, [1, 2]);
    }

    #[test]
    fn single_retries_under_a_light_load_do_not_raise_the_limit() {
        let mut pacing = Pacing::new(2);
        fail(&mut pacing, secs(0));
        pacing.on_available(secs(1), Attempt::Probe, false);
        for has_waited in [true, false].repeat(20) {
            pacing.on_available(secs(2), Attempt::Regular, has_waited);
        }
        assert_eq!(pacing.limit, 1);
    }

    #[test]
    fn a_restart_that_one_request_survives_leaves_half_of_the_limit() {
        let (mut pacing, now) = (Pacing::new(64), secs(1));
        for in_flight in (1..64).rev() {
            pacing.on_unavailable(now, Attempt::Regular, in_flight, Unavailable::default());
        }
        pacing.on_available(now, Attempt::Regular, true);
        assert_eq!(pacing.free_slots(now, 0), Some(32));
    }

    #[test]
    fn failures_of_every_fourth_request_leave_the_limit_high() {
        let (mut pacing, now) = (Pacing::new(32), secs(1));
        for _ in 0..1_000 {
            pacing.on_unavailable(now, Attempt::Regular, pacing.limit - 1, Unavailable::default());
            (0..3).for_each(|_| pacing.on_available(now, Attempt::Regular, true));
        }
        assert_eq!(pacing.free_slots(now, 0), Some(32));
    }

    #[test]
    fn a_last_attempt_is_never_a_free_probe() {
        let mut pacing = Pacing::new(4);
        assert!(!pacing.defers_last_attempt(secs(0)));
        fail(&mut pacing, secs(0));
        fail(&mut pacing, secs(1));
        assert!(pacing.defers_last_attempt(secs(2)));
        assert_eq!(fail(&mut pacing, secs(2)), (secs(3), Attempt::Probe, false));
    }

    #[test]
    fn an_outage_uses_one_attempt_per_retry_delay_and_ends_with_a_quick_recovery() {
        let (mut pacing, mut now, mut charged) = (Pacing::new(4), secs(0), Vec::new());
        while now < secs(60) {
            let attempt;
            (now, attempt, _) = fail(&mut pacing, now);
            charged.extend((attempt != Attempt::FreeProbe).then_some(now));
        }
        assert_eq!(charged, [0, 1, 3, 7, 15, 32].map(secs));
        now = pacing.paused_until(now).unwrap();
        let probe = pacing.on_send(now);
        assert_eq!(pacing.free_slots(now, 1), Some(0));
        let limits = [probe, Attempt::Regular, Attempt::Regular, Attempt::Regular].map(|attempt| {
            pacing.on_available(now, attempt, true);
            pacing.free_slots(now, 0).unwrap()
        });
        assert_eq!(limits, [3, 4, 4, 4]);
    }

    #[test]
    fn a_success_does_not_shorten_retry_after_and_the_limit_is_held_after_it() {
        let mut pacing = Pacing::new(4);
        pacing.on_unavailable(
            secs(0),
            Attempt::Regular,
            3,
            Unavailable { retry_after: Some(Duration::from_secs(2)), ..REFUSAL },
        );
        pacing.on_available(secs(1), Attempt::Regular, true);
        assert_eq!(pacing.paused_until(secs(1)), Some(secs(2)));
        for (second, limit) in (2..=20).map(|second| (second, if second < 20 { 3 } else { 4 })) {
            pacing.on_available(secs(second), Attempt::Regular, true);
            assert_eq!(pacing.free_slots(secs(second), 0), Some(limit));
        }
    }

    #[test]
    fn after_a_successful_probe_a_limited_row_of_gateway_errors_causes_no_pause() {
        let (mut pacing, error) = (Pacing::new(4), Unavailable { is_gateway_error: true, ..Unavailable::default() });
        assert_eq!(pacing.task_delay(secs(0), error), RETRY.min);
        pacing.on_available(secs(0), Attempt::Probe, true);
        assert_eq!([error, Unavailable::default()].map(|it| pacing.task_delay(secs(1), it)), [SET_ASIDE, RETRY.min]);
        assert_eq!(pacing.task_delay(secs(60), error), RETRY.min);
        let first_pause = (0..100).find(|_| {
            let attempt = pacing.on_send(secs(1));
            pacing.on_unavailable(secs(1), attempt, 0, error);
            pacing.paused_until(secs(1)).is_some()
        });
        assert_eq!(first_pause, Some(PROBES_PER_STEP));
    }

    #[test]
    fn only_a_continuous_outage_of_a_day_disables() {
        let mut pacing = Pacing::new(4);
        fail(&mut pacing, secs(0));
        assert_eq!(fail(&mut pacing, secs(90_000)), (secs(90_000), Attempt::Regular, false));
        // A single task with the longest default backoff.
        let disabled = (1..200).find(|step| fail(&mut pacing, secs(90_000 + step * 900)).2);
        assert_eq!(disabled, Some(96));
    }
}
