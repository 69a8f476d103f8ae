//! The delivery state machine of one webhook: what to send next, when to send it, and when to retry.
//!
//! Invariants: a request is sent only after the replica has recorded it, and at most one request is in flight. After a node fails,
//! the next primary therefore repeats at most one request and skips nothing.

use std::time::Duration;

use super::{CallId, ConsumerOffset, Contents, DeliveryRange, Hook};
use crate::base::backoff::Backoff;
use crate::base::cursor::{Cursor, Resume};
use crate::base::time::Time;

/// The delay before a failed request is sent again.
pub(crate) const RETRY: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(300) };
/// The jitter of the delay, in percent in either direction. It spreads out the retries to a receiver that was down.
const JITTER_PERCENT: u64 = 20;
/// The maximum delay that a receiver can request.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(86_400);
/// A webhook is disabled after it has failed continuously for this many milliseconds.
const FAILING_MS_MAX: u64 = 86_400_000;
/// It must also have failed for this long since its delivery last started, because the node may have been down for the rest of the day.
const FAILING_MIN: Duration = Duration::from_secs(600);
/// After a 413 has reduced the batch size, it doubles again after this many successful requests.
const SUCCESSES_TO_GROW: u32 = 64;

/// The messages after a webhook's cursor, limited to what fits in one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ahead {
    /// Whether the history continues exactly at the cursor, or after a gap.
    pub resume: Resume,
    /// The cursor before the first message.
    pub before: Cursor,
    /// The cursor after the last message that fits.
    pub end: Cursor,
    /// Whether there are more messages than fit.
    pub more: bool,
}

/// The next action for a webhook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Wait until the given time, if any, or until the next event.
    Rest(Option<Time>),
    /// Replicate the offset, and call [`Delivery::on_offset_replicated`] once the replica has it.
    ReplicateOffset,
    /// Send a request for this range, and call [`Delivery::on_response`] with the result.
    Call(DeliveryRange),
    /// Delete the webhook, because its receiver has responded with 410.
    Delete,
    /// Disable the webhook, because its requests have been failing for too long.
    Disable,
}

/// The outcome of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestOutcome {
    /// The receiver responded with this status, and optionally a `Retry-After` delay.
    Status(u16, Option<Duration>),
    /// The request got no response, for this reason.
    Nothing(String),
}

/// The outcome of a webhook's last request, as reported to the user.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct LastTry {
    /// The status of the response, if there was one.
    pub status: Option<u16>,
    /// The reason for the failure, if the request failed.
    pub error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// There is nothing to send, or the history has not been checked yet.
    Idle,
    /// Waiting for a batch to fill, until this time or until the message with this offset arrives.
    Gathering(Time, u64),
    /// The offset is being replicated.
    Replicating,
    /// A request has been in flight since this time.
    Calling(Time),
    /// Waiting to retry at this time.
    Waiting(Time),
    /// The webhook is being deleted or disabled.
    Ending,
}

/// The delivery state of one webhook on its channel's owner.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The delivery progress.
    pub consumer_offset: ConsumerOffset,
    /// Whether the replica has the current offset.
    is_replicated: bool,
    stage: Stage,
    /// The number of consecutive failures.
    failures: u32,
    /// When the first of them happened. Unlike the offset's `failing_since`, this does not survive a restart.
    first_failure: Time,
    /// The reduced batch size after a 413 response. It is `u64::MAX` until the first one.
    size_limit: u64,
    /// Successful requests since `size_limit` last changed.
    successes: u32,
    /// The outcome of the last request.
    pub last: LastTry,
    /// When the webhook is next checked.
    pub timer: Option<Time>,
    /// The request in flight. The caller maintains this field.
    pub call: Option<CallId>,
    /// The messages after its cursor, including expired ones. The caller maintains this field.
    pub(crate) lag: u64,
}

impl Delivery {
    /// Resumes from a consumer offset. One that predates the webhook's current start cursor is ignored.
    pub(crate) fn resume(hook: &Hook, offset: Option<ConsumerOffset>) -> Self {
        let mut offset =
            offset.filter(|offset| offset.turn == hook.turn).unwrap_or_else(|| ConsumerOffset::initial(hook));
        // A request that was planned before the batch size was lowered is planned again.
        let size = hook.batch.map_or(1, |batch| batch.size);
        offset.next = offset.next.filter(|range| message_count(offset.at, range) <= size);
        Delivery {
            consumer_offset: offset,
            // The stored offset may not have reached the replica.
            is_replicated: false,
            stage: Stage::Idle,
            failures: 0,
            first_failure: Time::ZERO,
            size_limit: u64::MAX,
            successes: 0,
            last: LastTry::default(),
            timer: None,
            call: None,
            lag: 0,
        }
    }

    /// Returns how many messages to read after the webhook's cursor.
    pub(crate) fn lookahead(&self, hook: &Hook) -> u64 {
        match self.consumer_offset.next {
            // A retry repeats the planned request, so it must not include newer messages.
            Some(DeliveryRange { end, what: Contents::Messages }) => {
                end.offset.saturating_sub(self.consumer_offset.at.offset)
            }
            _ => hook.batch.map_or(1, |batch| batch.size.min(self.size_limit)),
        }
    }

    /// Returns whether a request is in flight.
    pub(crate) fn is_calling(&self) -> bool {
        matches!(self.stage, Stage::Calling(_))
    }

    /// Returns how long the request that is in flight has had no response.
    pub(crate) fn silence(&self, now: Time) -> Duration {
        if let Stage::Calling(since) = self.stage { now.since(since) } else { Duration::ZERO }
    }

    /// Returns the time of the next retry, if one is scheduled.
    pub(crate) fn next_try(&self) -> Option<Time> {
        if let Stage::Waiting(until) = self.stage { Some(until) } else { None }
    }

    /// Returns whether the last request failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.consumer_offset.failing_since > 0
    }

    /// Returns whether `next_step` can make progress with messages up to the offset `last`. If not, the history need not be read.
    pub(crate) fn needs_history_read(&self, now: Time, last: u64) -> bool {
        match self.stage {
            Stage::Idle => true,
            Stage::Gathering(until, full) => until <= now || last >= full,
            Stage::Waiting(until) => until <= now,
            Stage::Replicating | Stage::Calling(_) | Stage::Ending => false,
        }
    }

    /// Returns the next action after an event or a timeout. `ahead` describes the messages after `consumer_offset.at`, up to the number
    /// that [`Delivery::lookahead`] returns.
    pub(crate) fn next_step(&mut self, now: Time, hook: &Hook, ahead: &Ahead) -> Step {
        match self.stage {
            _ if hook.is_disabled => return Step::Rest(None),
            Stage::Replicating | Stage::Calling(_) | Stage::Ending => return Step::Rest(None),
            Stage::Waiting(until) if until > now => return Step::Rest(Some(until)),
            Stage::Idle | Stage::Gathering(..) | Stage::Waiting(_) => {}
        }

        let planned = self.consumer_offset.next.filter(|range| match range.what {
            Contents::Messages => ahead.resume == Resume::Exact && ahead.end == range.end,
            Contents::Gap(_) => true,
        });
        match planned.map_or_else(|| self.plan(now, hook, ahead), Ok) {
            Ok(range) if self.is_replicated && self.consumer_offset.next == Some(range) => {
                self.stage = Stage::Calling(now);
                return Step::Call(range);
            }
            Ok(range) => self.consumer_offset.next = Some(range),
            // The messages that failed have expired, and the format has no request for their gap. A later failure starts a new series.
            Err(None) if self.is_failing() => {
                self.consumer_offset = ConsumerOffset { next: None, failing_since: 0, ..self.consumer_offset };
                self.failures = 0;
            }
            Err(until) if self.is_replicated => {
                let full = ahead.before.offset + self.lookahead(hook);
                self.stage = until.map_or(Stage::Idle, |until| Stage::Gathering(until, full));
                return Step::Rest(until);
            }
            Err(_) => self.consumer_offset.next = None,
        }

        self.stage = Stage::Replicating;
        self.is_replicated = false;
        Step::ReplicateOffset
    }

    /// Plans the next request. If none is due, the error holds the deadline of the incomplete batch, or `None` without messages.
    fn plan(&self, now: Time, hook: &Hook, ahead: &Ahead) -> Result<DeliveryRange, Option<Time>> {
        if let Resume::Gap(lost) = ahead.resume {
            return Ok(DeliveryRange { end: ahead.before, what: Contents::Gap(lost) });
        }
        let count = ahead.end.offset.saturating_sub(ahead.before.offset);
        if count == 0 {
            return Err(None);
        }
        if let Some(batch) = hook.batch
            && count < batch.size.min(self.size_limit)
            && !ahead.more
        {
            let until = match self.stage {
                Stage::Gathering(until, _) => until,
                _ => now + Duration::from_millis(batch.delay_ms),
            };
            if until > now {
                return Err(Some(until));
            }
        }
        Ok(DeliveryRange { end: ahead.end, what: Contents::Messages })
    }

    /// Records that the replica has the offset. The caller should then determine the next step.
    pub(crate) fn on_offset_replicated(&mut self) {
        if self.stage == Stage::Replicating {
            self.stage = Stage::Idle;
            self.is_replicated = true;
        }
    }

    /// Stops waiting for a batch to fill. Returns whether it did wait, so that the caller should determine the next step.
    pub(crate) fn stop_gathering(&mut self, now: Time) -> bool {
        let Stage::Gathering(until, _) = &mut self.stage else { return false };
        *until = now;
        true
    }

    /// Postpones the request until the given time, because there is no capacity for it now.
    pub(crate) fn postpone(&mut self, until: Time) {
        self.stage = Stage::Waiting(until);
    }

    /// Restores a retry delay that the endpoint requested from an earlier primary, in a response with this status.
    pub(crate) fn resume_wait(&mut self, until: Time, status: u16) {
        self.last = LastTry { status: Some(status), error: Some(describe_status(status)) };
        self.postpone(until);
    }

    /// Moves past a [`Step::Call`] without sending it.
    pub(crate) fn skip(&mut self) {
        if let Some(range) = self.consumer_offset.next.take() {
            self.consumer_offset.at = range.end;
            self.is_replicated = false;
            self.stage = Stage::Idle;
        }
    }

    /// Handles the outcome of a request. `wall` is the current time in milliseconds since 1970, and `random` is a random number.
    /// After [`Step::Rest`], the caller should determine the next step.
    pub(crate) fn on_response(&mut self, now: Time, wall: u64, outcome: RequestOutcome, random: u64) -> Step {
        if !self.is_calling() {
            return Step::Rest(None);
        }
        let Some(range) = self.consumer_offset.next else { return Step::Rest(None) };
        let (status, error, retry_after) = match outcome {
            RequestOutcome::Status(status, _) if (200..300).contains(&status) => {
                self.consumer_offset =
                    ConsumerOffset { at: range.end, next: None, failing_since: 0, ..self.consumer_offset };
                self.is_replicated = false;
                self.stage = Stage::Idle;
                self.failures = 0;
                self.last = LastTry { status: Some(status), error: None };
                self.successes += 1;
                if self.successes == SUCCESSES_TO_GROW {
                    self.size_limit = self.size_limit.saturating_mul(2);
                    self.successes = 0;
                }
                return Step::Rest(None);
            }
            RequestOutcome::Status(413, retry_after) if message_count(self.consumer_offset.at, &range) > 1 => {
                // The endpoint has processed none of the messages, so they can be sent in smaller batches with new ids.
                self.size_limit = message_count(self.consumer_offset.at, &range) / 2;
                self.successes = 0;
                self.last = LastTry { status: Some(413), error: Some(describe_status(413)) };
                let until = retry_after.map(|wait| now + wait.min(RETRY_AFTER_MAX));
                self.consumer_offset.next = None;
                self.is_replicated = false;
                self.stage = until.map_or(Stage::Idle, Stage::Waiting);
                return Step::Rest(until);
            }
            RequestOutcome::Status(410, _) => {
                self.stage = Stage::Ending;
                return Step::Delete;
            }
            RequestOutcome::Status(status, retry_after) => (Some(status), describe_status(status), retry_after),
            RequestOutcome::Nothing(why) => (None, why, None),
        };
        self.last = LastTry { status, error: Some(error) };
        if self.failures == 0 {
            self.first_failure = now;
        }
        self.failures += 1;
        if self.consumer_offset.failing_since == 0 {
            self.consumer_offset.failing_since = wall.max(1);
            self.is_replicated = false;
        } else if wall.saturating_sub(self.consumer_offset.failing_since) >= FAILING_MS_MAX
            && now.since(self.first_failure) >= FAILING_MIN
        {
            self.stage = Stage::Ending;
            return Step::Disable;
        }
        let until = now + back_off(self.failures, random).max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
        self.stage = Stage::Waiting(until);
        Step::Rest(Some(until))
    }

    /// Schedules a retry at the given time, because the cluster did not delete or disable the webhook.
    pub(crate) fn retry_after_failed_removal(&mut self, until: Time) {
        if self.stage == Stage::Ending {
            self.stage = Stage::Waiting(until);
        }
    }
}

/// The number of messages in a request that starts after `at`.
fn message_count(at: Cursor, range: &DeliveryRange) -> u64 {
    if range.what == Contents::Messages { range.end.offset.saturating_sub(at.offset) } else { 0 }
}

/// The reason for a failure with this status.
pub(crate) fn describe_status(status: u16) -> String {
    match status {
        300..400 => format!("the endpoint responded with {status}; redirects are not followed"),
        _ => format!("the endpoint responded with {status}"),
    }
}

/// Returns the retry delay after this many consecutive failures.
fn back_off(failures: u32, random: u64) -> Duration {
    let percent = 100 - JITTER_PERCENT + random % (2 * JITTER_PERCENT + 1);
    RETRY.delay(failures.saturating_sub(1)) * percent as u32 / 100
}

#[cfg(test)]
#[path = "delivery_tests.rs"]
mod tests;
