//! One hook's way through a history: what is sent next, when, and when again.
//!
//! Rules guarded: nothing is sent that the heir does not know of, and one request is under way at most. So whoever goes on after a node
//! has died repeats one request at most, and skips nothing.

use std::time::Duration;

use super::{CallId, Contents, Hook, Mark, Parcel};
use crate::base::backoff::Backoff;
use crate::base::cursor::{Cursor, Resume};
use crate::base::time::Time;

/// The delay before a failed request is sent again.
pub(crate) const RETRY: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(300) };
/// How much of it is left to chance, in percent to either side: receivers that were down get their requests back one by one.
const BACK_OFF_CHANCE: u64 = 20;
/// The longest wait that a receiver may ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(86_400);
/// After so long with nothing but failures a hook is disabled, in milliseconds.
const FAILING_MS_MAX: u64 = 86_400_000;
/// After a 413 has reduced the batch size, it doubles again after this many successful requests.
const SUCCESSES_TO_GROW: u32 = 64;

/// What lies behind a hook's place: as much as one request takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ahead {
    /// How the history goes on from there.
    pub resume: Resume,
    /// The place before the first message.
    pub before: Cursor,
    /// The place behind the last that fits.
    pub end: Cursor,
    /// Whether there is more than fits.
    pub more: bool,
}

/// What is to be done for a hook.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nothing, until then or until something happens.
    Rest(Option<Time>),
    /// Give the heir the mark, and say [`Delivery::marked`] when it has it.
    Mark,
    /// Send this, and say [`Delivery::answered`].
    Call(Parcel),
    /// Its receiver wants no more: delete the hook.
    Delete,
    /// Nothing but failures came of it for too long: disable the hook.
    Disable,
}

/// What came of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answered {
    /// The receiver has answered with this status, and may have said when to come again.
    Status(u16, Option<Duration>),
    /// There was no answer, for this reason.
    Nothing(String),
}

/// The last request of a hook, as its owner is told.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LastTry {
    /// The status of the answer, if there was one.
    pub status: Option<u16>,
    /// Why it was a failure, if it was.
    pub error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// There is nothing to send, or nobody has looked.
    Idle,
    /// Messages are there, and wait until then for others: up to the one with this number.
    Gathering(Time, u64),
    /// The heir is being told.
    Marking,
    /// A request is under way.
    Calling,
    /// It is tried again then.
    Waiting(Time),
    /// The hook is being deleted or disabled.
    Over,
}

/// One hook at its channel's home.
#[derive(Debug)]
pub struct Delivery {
    /// How far it has come.
    pub mark: Mark,
    /// Whether the heir knows the mark.
    is_marked: bool,
    stage: Stage,
    /// Failures in a row.
    failures: u32,
    /// The most messages per request since the endpoint has responded with 413.
    size_limit: u64,
    /// Successful requests since `size_limit` last changed.
    successes: u32,
    /// What came of the last request.
    pub last: LastTry,
    /// When it is looked at again.
    pub timer: Option<Time>,
    /// The request that is under way: its home's to keep.
    pub call: Option<CallId>,
}

impl Delivery {
    /// Goes on from a mark. One that was made before the hook was given a new place to begin at is void.
    pub(crate) fn resume(hook: &Hook, mark: Option<Mark>) -> Self {
        let mut mark = mark.filter(|mark| mark.turn == hook.turn).unwrap_or_else(|| Mark::initial(hook));
        // A request that was planned before the batch size was lowered is planned again.
        let size = hook.batch.map_or(1, |batch| batch.size);
        mark.next = mark.next.filter(|parcel| message_count(mark.at, parcel) <= size);
        Delivery {
            mark,
            // What is written down here may not have reached the heir.
            is_marked: false,
            stage: Stage::Idle,
            failures: 0,
            size_limit: u64::MAX,
            successes: 0,
            last: LastTry::default(),
            timer: None,
            call: None,
        }
    }

    /// How many messages behind its place are to be looked at.
    pub(crate) fn lookahead(&self, hook: &Hook) -> u64 {
        match self.mark.next.filter(|_| !mutant!(PlansAnew)) {
            Some(Parcel { end, what: Contents::Messages }) => end.offset.saturating_sub(self.mark.at.offset),
            _ => hook.batch.map_or(1, |batch| batch.size.min(self.size_limit)),
        }
    }

    /// Whether a request is under way.
    pub fn is_calling(&self) -> bool {
        self.stage == Stage::Calling
    }

    /// When it is tried again, if it waits for that.
    pub fn next_try(&self) -> Option<Time> {
        if let Stage::Waiting(until) = self.stage { Some(until) } else { None }
    }

    /// Whether its last request was a failure.
    pub fn is_failing(&self) -> bool {
        self.mark.failing_since > 0
    }

    /// Whether `next_step` can come to anything now that there are messages up to this number: it costs a look into the history.
    pub fn is_curious(&self, now: Time, last: u64) -> bool {
        match self.stage {
            Stage::Idle => true,
            Stage::Gathering(until, full) => until <= now || last >= full,
            Stage::Waiting(until) => until <= now,
            Stage::Marking | Stage::Calling | Stage::Over => false,
        }
    }

    /// Says what comes next, when something has happened or a time has come. `ahead` is what lies behind [`Mark::at`], as many messages
    /// as [`Delivery::lookahead`] says.
    pub(crate) fn next_step(&mut self, now: Time, hook: &Hook, ahead: &Ahead) -> Step {
        match self.stage {
            _ if hook.is_disabled => return Step::Rest(None),
            Stage::Marking | Stage::Calling | Stage::Over => return Step::Rest(None),
            Stage::Waiting(until) if until > now => return Step::Rest(Some(until)),
            Stage::Idle | Stage::Gathering(..) | Stage::Waiting(_) => {}
        }
        let planned = self.mark.next.filter(|parcel| match parcel.what {
            Contents::Messages => ahead.resume == Resume::Exact && ahead.end == parcel.end,
            Contents::Gap(_) => true,
        });
        match planned.map_or_else(|| self.plan(now, hook, ahead), Ok) {
            Ok(parcel) if self.is_marked && self.mark.next == Some(parcel) => {
                self.stage = Stage::Calling;
                return Step::Call(parcel);
            }
            Ok(parcel) => self.mark.next = Some(parcel),
            Err(until) if self.is_marked => {
                let full = ahead.before.offset + self.lookahead(hook);
                self.stage = until.map_or(Stage::Idle, |until| Stage::Gathering(until, full));
                return Step::Rest(until);
            }
            Err(_) => self.mark.next = None,
        }
        (self.stage, self.is_marked) = (Stage::Marking, false);
        Step::Mark
    }

    /// What is to be sent; or until when to wait for more messages, if there are some.
    fn plan(&self, now: Time, hook: &Hook, ahead: &Ahead) -> Result<Parcel, Option<Time>> {
        if let Resume::Gap(lost) = ahead.resume {
            return Ok(Parcel { end: ahead.before, what: Contents::Gap(lost) });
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
        Ok(Parcel { end: ahead.end, what: Contents::Messages })
    }

    /// The heir has the mark. Look again.
    pub fn marked(&mut self) {
        if self.stage == Stage::Marking {
            (self.stage, self.is_marked) = (Stage::Idle, true);
        }
    }

    /// There is no room for its request now: it is looked at again then.
    pub fn postpone(&mut self, until: Time) {
        self.stage = Stage::Waiting(until);
    }

    /// Continues a wait that the endpoint has asked an earlier primary for, in a response with this status.
    pub(crate) fn resume_wait(&mut self, until: Time, status: u16) {
        self.last = LastTry { status: Some(status), error: Some(describe_status(status)) };
        self.postpone(until);
    }

    /// Moves past a [`Step::Call`] without sending it.
    pub(crate) fn skip(&mut self) {
        if let Some(parcel) = self.mark.next.take() {
            (self.mark.at, self.is_marked, self.stage) = (parcel.end, false, Stage::Idle);
        }
    }

    /// A request has come to its end. `wall` is the time of day in milliseconds since 1970, `chance` is random. Look again after
    /// [`Step::Rest`].
    pub fn answered(&mut self, now: Time, wall: u64, answered: Answered, chance: u64) -> Step {
        let Some(parcel) = self.mark.next.filter(|_| self.is_calling()) else { return Step::Rest(None) };
        let (status, error, retry_after) = match answered {
            Answered::Status(status, _) if (200..300).contains(&status) => {
                self.mark = Mark { at: parcel.end, next: None, failing_since: 0, ..self.mark };
                (self.is_marked, self.stage, self.failures) = (false, Stage::Idle, 0);
                self.last = LastTry { status: Some(status), error: None };
                self.successes += 1;
                if self.successes == SUCCESSES_TO_GROW {
                    (self.size_limit, self.successes) = (self.size_limit.saturating_mul(2), 0);
                }
                return Step::Rest(None);
            }
            Answered::Status(413, retry_after) if message_count(self.mark.at, &parcel) > 1 => {
                // The endpoint has processed none of the messages, so they can be sent in smaller batches with new ids.
                (self.size_limit, self.successes) = (message_count(self.mark.at, &parcel) / 2, 0);
                self.last = LastTry { status: Some(413), error: Some(describe_status(413)) };
                let until = retry_after.map(|wait| now + wait.min(RETRY_AFTER_MAX));
                (self.mark.next, self.is_marked, self.stage) = (None, false, until.map_or(Stage::Idle, Stage::Waiting));
                return Step::Rest(until);
            }
            Answered::Status(410, _) => {
                self.stage = Stage::Over;
                return Step::Delete;
            }
            Answered::Status(status, retry_after) => (Some(status), describe_status(status), retry_after),
            Answered::Nothing(why) => (None, why, None),
        };
        self.last = LastTry { status, error: Some(error) };
        self.failures += 1;
        if self.mark.failing_since == 0 {
            (self.mark.failing_since, self.is_marked) = (wall.max(1), false);
        } else if wall.saturating_sub(self.mark.failing_since) >= FAILING_MS_MAX {
            self.stage = Stage::Over;
            return Step::Disable;
        }
        let until = now + back_off(self.failures, chance).max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX));
        self.stage = Stage::Waiting(until);
        Step::Rest(Some(until))
    }

    /// The cluster did not delete or disable the hook: it is tried again then.
    pub fn goes_on(&mut self, until: Time) {
        if self.stage == Stage::Over {
            self.stage = Stage::Waiting(until);
        }
    }
}

/// The number of messages in a request that starts after `at`.
fn message_count(at: Cursor, parcel: &Parcel) -> u64 {
    if parcel.what == Contents::Messages { parcel.end.offset.saturating_sub(at.offset) } else { 0 }
}

/// The reason for a failure with this status.
pub(crate) fn describe_status(status: u16) -> String {
    match status {
        300..400 => format!("the endpoint responded with {status}; redirects are not followed"),
        _ => format!("the endpoint responded with {status}"),
    }
}

/// How long to wait after so many failures in a row.
fn back_off(failures: u32, chance: u64) -> Duration {
    let percent = 100 - BACK_OFF_CHANCE + chance % (2 * BACK_OFF_CHANCE + 1);
    RETRY.delay(failures.saturating_sub(1)) * percent as u32 / 100
}

#[cfg(test)]
#[path = "delivery_tests.rs"]
mod tests;
