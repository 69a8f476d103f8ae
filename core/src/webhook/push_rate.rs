//! Adapts how many requests a work queue's webhook has in flight (the *limit*) to the health of its endpoint. A *failure* is a response
//! which may mean that the endpoint is overloaded or down. The *retry delay* is the webhook's own exponential backoff during an outage.
//!
//! 1. Every request uses an attempt, and a failed task waits for its backoff.
//! 2. Each failure lowers the limit by one and each success raises it by a half, between 1 and `concurrency`.
//! 3. A failure starts an *outage* if no other request is in flight or has succeeded meanwhile, or if it was a last attempt. The webhook
//!    then sends one *probe* at a time, with pauses of a sixteenth of the retry delay but at least a second, until a probe succeeds.
//! 4. A retry or a last attempt may probe only when the retry delay has passed, which a failure then doubles.
//! 5. `Retry-After` replaces both waits and pauses the webhook. If other requests fill the lowered limit, the limit does not grow for ten
//!    times as long, up to 5 minutes.
//!
//! The growth is a trade-off: an endpoint at its capacity refuses one request in three, and the same share of random failures is tolerated.

use std::time::Duration;

use super::delivery::RETRY;
use crate::base::time::Time;

/// A webhook is disabled after an outage of this length.
const OUTAGE_MAX: Duration = Duration::from_secs(86_400);
/// An outage is forgotten after this long without a task to probe with. It exceeds the longest backoff of a task.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);
/// A series of tasks that always fail looks like an outage, so probes must be frequent enough to get past them.
const PROBES_PER_DELAY: u32 = 16;
/// After a `Retry-After`, the limit does not grow for this many times its delay, because the next refusal would cost another pause.
const HOLD_FACTOR: u32 = 10;

/// A request that the pacing has admitted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    is_probe: bool,
    is_last: bool,
    earlier_successes: u32,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Time,
    /// The number of retry delays so far, and the end of the current one.
    delays: u32,
    delay_until: Time,
    is_probing: bool,
}

#[derive(Debug)]
pub(crate) struct PushRate {
    /// The webhook's setting.
    concurrency: u32,
    /// Twice the limit of requests in flight, so that it can grow by a half.
    half_slots: u32,
    /// The end of the latest pause. A success does not shorten it.
    resume_at: Time,
    /// The limit does not grow before this time.
    hold_until: Time,
    /// Counts successes, and wraps around.
    successes: u32,
    outage: Option<Outage>,
}

impl PushRate {
    pub(crate) fn new(concurrency: u32) -> Self {
        let half_slots = concurrency.saturating_mul(2);
        PushRate { concurrency, half_slots, resume_at: Time::ZERO, hold_until: Time::ZERO, successes: 0, outage: None }
    }

    fn limit(&self) -> u32 {
        self.half_slots / 2
    }

    /// When the current pause ends.
    pub(crate) fn paused_until(&self, now: Time) -> Option<Time> {
        Some(self.resume_at).filter(|until| now < *until)
    }

    /// How many more requests may start, or `None` during a pause.
    pub(crate) fn free_slots(&self, now: Time, in_flight: u32) -> Option<u32> {
        let free = self.limit().saturating_sub(in_flight);
        let free = self.outage.map_or(free, |outage| free.min(u32::from(!outage.is_probing)));
        self.paused_until(now).is_none().then_some(free)
    }

    /// If a leased task may not probe yet, returns the delay with which to give it back unsent.
    pub(crate) fn defer(&mut self, now: Time, is_retry: bool, is_last: bool) -> Option<Duration> {
        let until = self.outage.map(|outage| outage.delay_until).filter(|until| now < *until)?;
        if is_retry {
            return Some(until.since(now));
        }
        if is_last {
            // With `attempts = 1` no task may probe, so pause instead of leasing and returning every task in the queue.
            self.resume_at = self.resume_at.max(until);
        }
        is_last.then_some(Duration::ZERO)
    }

    /// A request starts. Pass the returned value with its result.
    pub(crate) fn on_send(&mut self, now: Time, is_last: bool) -> Attempt {
        if now.since(self.resume_at) >= SILENCE_MAX {
            self.outage = None;
        }
        if let Some(outage) = &mut self.outage {
            outage.is_probing = true;
        }
        Attempt { is_probe: self.outage.is_some(), is_last, earlier_successes: self.successes }
    }

    /// Allows the next probe. Call it when the webhook's deletion has failed, because the response that asked for the deletion may have
    /// ended a probe.
    pub(crate) fn end_probe(&mut self) {
        if let Some(outage) = &mut self.outage {
            outage.is_probing = false;
        }
    }

    pub(crate) fn on_available(&mut self, now: Time, attempt: Attempt) {
        self.successes = self.successes.wrapping_add(1);
        if now >= self.hold_until && self.limit() < self.concurrency {
            self.half_slots += 1;
        }
        // Any other request was sent before the outage. An endpoint that is being replaced often still finishes those.
        if attempt.is_probe {
            self.outage = None;
        }
    }

    /// `in_flight` counts the other requests. Returns whether the outage has lasted so long that the webhook must be disabled.
    pub(crate) fn on_unavailable(
        &mut self,
        now: Time,
        attempt: Attempt,
        in_flight: u32,
        retry_after: Option<Duration>,
    ) -> bool {
        self.half_slots = self.half_slots.saturating_sub(2).max(2);

        let retry_after = retry_after.filter(|wait| !wait.is_zero());
        if let Some(wait) = retry_after {
            self.resume_at = self.resume_at.max(now + wait);
            // If the other requests do not fill the limit, their number is not the cause.
            let is_full = in_flight >= self.limit();
            self.hold_until = if is_full { now + wait.saturating_mul(HOLD_FACTOR).min(RETRY.max) } else { now };
        }

        // A request that has succeeded meanwhile counts like one in flight, because the store needs time to lease its successor.
        let was_alone = in_flight == 0 && attempt.earlier_successes == self.successes;
        let starts_outage = self.outage.is_none() && (was_alone || attempt.is_last);
        if !starts_outage && !attempt.is_probe {
            return false;
        }

        let outage = self.outage.get_or_insert(Outage { since: now, delays: 0, delay_until: now, is_probing: false });
        outage.is_probing = false;
        let after = |default: Duration| now + retry_after.unwrap_or(default).max(RETRY.min);
        if now >= outage.delay_until {
            outage.delay_until = after(RETRY.next(&mut outage.delays));
        }
        self.resume_at = self.resume_at.max(after(RETRY.delay(outage.delays.saturating_sub(1)) / PROBES_PER_DELAY));
        now.since(outage.since) >= OUTAGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGULAR: Attempt = Attempt { is_probe: false, is_last: false, earlier_successes: 0 };
    const SECOND: Duration = Duration::from_secs(1);

    fn secs(secs: u64) -> Time {
        Time::from_millis(secs * 1_000)
    }

    /// Fails the only request in flight. Returns whether the webhook is to be disabled.
    fn fail(push_rate: &mut PushRate, now: Time) -> bool {
        let attempt = push_rate.on_send(now, false);
        push_rate.on_unavailable(now, attempt, 0, None)
    }

    #[test]
    fn a_failure_lowers_the_limit_by_one_and_a_success_raises_it_by_a_half() {
        let (mut push_rate, now) = (PushRate::new(3), secs(1));
        let lowered = [(); 3].map(|()| {
            push_rate.on_unavailable(now, REGULAR, 1, None);
            push_rate.free_slots(now, 0).unwrap()
        });
        let raised = [(); 6].map(|()| {
            push_rate.on_available(now, REGULAR);
            push_rate.free_slots(now, 0).unwrap()
        });
        assert_eq!((lowered, raised), ([2, 1, 1], [1, 2, 2, 3, 3, 3]));
    }

    #[test]
    fn a_failure_starts_no_outage_if_another_request_has_succeeded_meanwhile() {
        let (mut push_rate, now) = (PushRate::new(4), secs(1));
        let [accepted, refused] = [(); 2].map(|()| push_rate.on_send(now, false));
        push_rate.on_available(now, accepted);
        push_rate.on_unavailable(now, refused, 0, None);
        assert_eq!(push_rate.free_slots(now, 0), Some(3));
        fail(&mut push_rate, now);
        assert_eq!(push_rate.free_slots(now, 0), None);
    }

    #[test]
    fn a_failed_last_attempt_starts_an_outage_that_only_a_probe_ends() {
        let mut push_rate = PushRate::new(8);
        let last = push_rate.on_send(secs(0), true);
        push_rate.on_unavailable(secs(0), last, 1, None);
        push_rate.on_available(secs(0), REGULAR);
        assert_eq!([0, 1].map(|second| push_rate.free_slots(secs(second), 0)), [None, Some(1)]);
        let probe = push_rate.on_send(secs(1), true);
        assert_eq!(push_rate.free_slots(secs(1), 1), Some(0));
        push_rate.on_available(secs(1), probe);
        assert_eq!(push_rate.free_slots(secs(1), 0), Some(8));
    }

    #[test]
    fn an_outage_has_up_to_sixteen_probes_and_one_retry_per_retry_delay() {
        let (mut push_rate, mut now, mut probes, mut retries) = (PushRate::new(4), secs(0), 0, Vec::new());
        while now < secs(127) {
            retries.extend(push_rate.defer(now, true, false).is_none().then_some(now));
            assert_eq!(push_rate.defer(now, false, false), None);
            fail(&mut push_rate, now);
            (now, probes) = (push_rate.paused_until(now).unwrap(), probes + 1);
        }
        assert_eq!(retries, [0, 1, 3, 7, 15, 31, 63].map(secs));
        assert_eq!(probes, 1 + 2 + 4 + 8 + 3 * 16);
    }

    #[test]
    fn a_deferred_retry_waits_alone_but_an_only_attempt_pauses_the_webhook() {
        let mut push_rate = PushRate::new(4);
        fail(&mut push_rate, secs(0));
        fail(&mut push_rate, secs(1));
        assert_eq!((push_rate.defer(secs(2), true, true), push_rate.paused_until(secs(2))), (Some(SECOND), None));
        assert_eq!(push_rate.defer(secs(2), false, true), Some(Duration::ZERO));
        assert_eq!(push_rate.paused_until(secs(2)), Some(secs(3)));
    }

    #[test]
    fn retry_after_pauses_the_webhook_and_holds_only_a_full_limit() {
        for (in_flight, limits) in [(3, [3, 3, 4]), (2, [4, 4, 4])] {
            let mut push_rate = PushRate::new(4);
            push_rate.on_unavailable(secs(0), REGULAR, in_flight, Some(2 * SECOND));
            let succeed_twice = |second| {
                (0..2).for_each(|_| push_rate.on_available(secs(second), REGULAR));
                push_rate.limit()
            };
            assert_eq!([1, 19, 20].map(succeed_twice), limits);
            assert_eq!(push_rate.paused_until(secs(1)), Some(secs(2)));
        }
    }

    #[test]
    fn only_a_continuous_outage_of_a_day_disables() {
        let mut push_rate = PushRate::new(4);
        fail(&mut push_rate, secs(0));
        // A single task with the longest default backoff.
        let disabled = (0..200).find(|step| fail(&mut push_rate, secs(90_000 + step * 900)));
        assert_eq!(disabled, Some(96));
    }
}
