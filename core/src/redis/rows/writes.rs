//! Decides when this node writes to a presence or occupancy set in Redis, and what each write contains. Its entries are *rows*.
//!
//! A set has at most one write queued or in flight. A write takes its changes from the [`Backlog`], and returns them if it fails. Rows
//! are added only while this node has a lease, so that other nodes can remove them if it fails. Additions also wait until Redis has
//! confirmed or refused the subscription to the set, so that no *reset* (an emptying of the set) goes unnoticed.

use std::time::Duration;

use super::calls::{self, Changes, batch_rows};
use super::feed::Feed;
use super::io::{Io, Job, report_malformed};
use super::own::{OwnRows, Writer};
use super::suspects::Suspects;
use crate::base::id::NodeSession;
use crate::base::time::Time;
use crate::model::row_set::{RowSet, StoredRow};
use crate::redis::scheduling::port::{Failure, RETRY_DELAY};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply};

/// How often a node with rows renews the set's expiry of 10 minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(200);

/// The parts of a set that can have something to write, borrowed for one step.
pub(super) struct Backlog<'a> {
    pub(super) set: &'a RowSet,
    pub(super) own: &'a mut OwnRows,
    pub(super) suspects: &'a mut Suspects,
    pub(super) feed: Option<&'a mut Feed>,
    /// Whether any shard has the set open.
    pub(super) is_open: bool,
    /// Whether the subscription is confirmed or refused.
    pub(super) is_settled: bool,
}

impl Backlog<'_> {
    /// A feed's set must not expire even while it is empty, because that would cause a `resync`.
    fn needs_renewals(&self) -> bool {
        self.own.len() > 0 || self.feed.is_some()
    }

    /// Takes back the contents of a write that the engine has not confirmed.
    fn restore(&mut self, write: Write) {
        if write.is_requested
            && let Some(feed) = &mut self.feed
        {
            feed.request_call();
        }
        for row in &write.changes.own {
            self.own.repeat(row);
        }
        for row in write.changes.ended {
            self.suspects.repeat(row);
        }
    }
}

/// The contents of a write. It is empty until its call is built.
#[derive(Debug, Default)]
struct Write {
    changes: Changes,
    /// Whether it has all of this node's rows.
    is_whole: bool,
    /// Whether the feed has requested it.
    is_requested: bool,
}

/// The result of a successful write.
pub(super) struct Written {
    /// Whether the write has reset the set, and has not contained all of this node's rows.
    pub(super) needs_rewrite: bool,
    /// The number of records that it has appended to the feed.
    pub(super) records: u64,
    /// The rows of ended nodes that it has removed.
    pub(super) ended: Vec<StoredRow>,
}

#[derive(Debug)]
pub(super) struct Writes {
    /// The node and the generation under which rows are written. `None` before the first lease.
    writer: Option<Writer>,
    /// The write that is queued or in flight.
    current: Option<Box<Write>>,
    /// The end of the pause after a failure.
    paused_until: Time,
    /// The end of the pause after Redis has run out of memory. It applies only to additions.
    full_until: Time,
    /// When the set's expiry is renewed, unless another write does that earlier.
    renew_at: Time,
}

impl Writes {
    pub(super) fn new(now: Time, writer: Option<Writer>) -> Self {
        Writes {
            writer,
            current: None,
            paused_until: Time::ZERO,
            full_until: Time::ZERO,
            renew_at: now + RENEWAL_INTERVAL,
        }
    }

    /// Whether a write is queued or in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn node(&self) -> Option<NodeSession> {
        self.writer.map(|writer| writer.node)
    }

    /// Returns whether the writer has changed.
    pub(super) fn set_writer(&mut self, writer: Option<Writer>) -> bool {
        std::mem::replace(&mut self.writer, writer) != writer
    }

    /// Ends the pause after a failure.
    pub(super) fn resume(&mut self) {
        self.paused_until = Time::ZERO;
    }

    /// Queues a write if one is due. Returns the next time at which one may become due.
    pub(super) fn advance(&mut self, io: &mut Io, backlog: &Backlog) -> Option<Time> {
        if !self.is_busy() && self.is_due(io.cx, backlog) {
            self.current = Some(Box::default());
            io.call(backlog.set, Job::Write(backlog.set.clone()));
        }

        // These times only decide when a write may start. If one has passed, the check above has already seen that.
        let renewal = backlog.needs_renewals().then_some(self.renew_at);
        [self.paused_until, self.full_until].into_iter().chain(renewal).filter(|at| *at > io.cx.now).min()
    }

    fn may_add(&self, cx: &Context, backlog: &Backlog) -> bool {
        backlog.is_settled && cx.leases.is_held(cx.now) && cx.now >= self.full_until
    }

    fn is_due(&self, cx: &Context, backlog: &Backlog) -> bool {
        // A closed feed is usually deleted, and must get no further records.
        let is_closed_feed = backlog.set.is_occupancy() && !backlog.is_open;
        if is_closed_feed || self.writer.is_none() || cx.now < self.paused_until {
            return false;
        }

        let has_additions = backlog.own.has_additions() && self.may_add(cx, backlog);
        let has_removals = backlog.own.has_removals() || backlog.suspects.has_due();
        let is_renewal_due = backlog.needs_renewals() && cx.now >= self.renew_at;
        let is_requested = backlog.is_settled && backlog.feed.as_ref().is_some_and(|feed| feed.needs_call());
        has_additions || has_removals || is_renewal_due || is_requested
    }

    /// Builds the queued write, or builds it again after a redirect. Returns `None` if it is no longer due, which cancels it.
    pub(super) fn build(&mut self, cx: &mut Context, mut backlog: Backlog) -> Option<Call> {
        // After a redirect, the write has contents that may be out of date.
        backlog.restore(*self.current.take()?);
        if !self.is_due(cx, &backlog) {
            return None;
        }

        let writer = self.writer?;
        let write = self.take_contents(cx, writer, &mut backlog);
        let call = match backlog.feed {
            Some(feed) => calls::write_occupants(
                cx,
                (backlog.set, feed.history()),
                writer.node,
                write.is_requested,
                &write.changes,
            ),
            None => calls::write_members(cx, backlog.set, writer.node, &write.changes),
        };
        self.current = Some(Box::new(write));
        Some(call)
    }

    fn take_contents(&self, cx: &Context, writer: Writer, backlog: &mut Backlog) -> Write {
        let limit = batch_rows(cx);
        // Additions come first, so that a user who has moved within this node is never absent.
        let mut own = if self.may_add(cx, backlog) { backlog.own.take_additions(writer, limit) } else { Vec::new() };
        let is_whole = own.len() == backlog.own.len();
        own.extend(backlog.own.take_removals(writer, limit));

        let ended = backlog.suspects.take_due(limit);
        let is_requested = backlog.feed.as_mut().is_some_and(|feed| feed.take_call());
        Write { changes: Changes { own, ended }, is_whole, is_requested }
    }

    /// Returns `None` if the write has failed. Its contents are then written again after a pause.
    pub(super) fn on_reply(
        &mut self,
        cx: &mut Context,
        mut backlog: Backlog,
        reply: Result<&Reply, Failure>,
    ) -> Option<Written> {
        let write = *self.current.take()?;
        match reply.map(calls::decode_written) {
            Ok(Some((was_reset, records))) => {
                self.renew_at = cx.now + RENEWAL_INTERVAL;
                return Some(Written {
                    needs_rewrite: was_reset && !write.is_whole,
                    records,
                    ended: write.changes.ended,
                });
            }
            Ok(None) => {
                report_malformed(cx, backlog.set);
                self.paused_until = cx.now + RETRY_DELAY;
            }
            Err(failure) if failure.has_code("OOM") && write.changes.additions() > 0 => {
                self.full_until = cx.now + RETRY_DELAY;
            }
            Err(_) => self.paused_until = cx.now + RETRY_DELAY,
        }
        backlog.restore(write);
        None
    }
}
