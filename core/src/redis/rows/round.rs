//! A *round* reads all rows of a presence or occupancy set from Redis, with one page in flight at a time.
//!
//! It loads this node's copy of a channel's members, or searches a feed's set for the rows of nodes that have ended. A page can wait for
//! a *fence*, a marker on the subscription connection that arrives after all earlier notifications.

use bytes::Bytes;

use super::calls::{self, Page, START};
use super::io::{Io, Job};
use crate::base::time::Time;
use crate::model::row_set::{RowSet, StoredRow};
use crate::redis::scheduling::port::RETRY_DELAY;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::Call;

/// The state of the next page.
#[derive(Debug)]
enum Step {
    Due(Time),
    Sent,
    /// The page has arrived, and waits for the notifications that precede it.
    Fenced(Page),
}

#[derive(Debug)]
pub(super) struct Round {
    /// Distinguishes its jobs and fences from those of earlier rounds.
    serial: u64,
    /// The position after which the next page starts.
    after: Bytes,
    step: Step,
}

impl Round {
    pub(super) fn new(cx: &mut Context) -> Self {
        Round { serial: cx.next_serial(), after: START, step: Step::Due(cx.now) }
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial
    }

    /// Queues the read of the next page if it is due, but not before `earliest`. Returns the time of a read that has to wait.
    pub(super) fn advance(&mut self, io: &mut Io, set: &RowSet, earliest: Time) -> Option<Time> {
        let Step::Due(due) = self.step else { return None };
        let due = due.max(earliest);
        if due > io.cx.now {
            return Some(due);
        }
        self.step = Step::Sent;
        io.call(set, Job::Page(set.clone(), self.serial));
        None
    }

    /// The call that reads the next page.
    pub(super) fn call(&self, cx: &Context, set: &RowSet) -> Call {
        calls::read(cx, set, &self.after, usize::MAX)
    }

    /// Reads the same page again after a pause.
    pub(super) fn retry(&mut self, now: Time) {
        self.step = Step::Due(now + RETRY_DELAY);
    }

    pub(super) fn continue_after(&mut self, now: Time, last: &StoredRow) {
        self.after = last.end();
        self.step = Step::Due(now);
    }

    /// Keeps a page until [`Round::on_fence`].
    pub(super) fn await_fence(&mut self, page: Page) {
        self.step = Step::Fenced(page);
    }

    /// Returns the page that has waited for the fence.
    pub(super) fn on_fence(&mut self) -> Option<Page> {
        match std::mem::replace(&mut self.step, Step::Sent) {
            Step::Fenced(page) => Some(page),
            Step::Due(_) | Step::Sent => None,
        }
    }
}
