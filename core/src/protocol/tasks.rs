//! Work for many clients at once, spread over iterations of the event loop so that other clients are served in between.
//!
//! New tasks run while the iteration's [`Allowance`] lasts, and the rest is deferred. There is at most one task for each connection
//! and cause.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::api::problem::Problem;
use crate::base::allowance::Allowance;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Tag};
use crate::codec::frame::CloseCode;

/// One step of work for one client.
#[derive(Debug)]
pub(super) enum Task {
    /// See `Adapter::on_task`.
    Adapter(Tag),
    /// Fail a connection's pending request, if it is still this one.
    FailRequest(ConnId, Tag, Arc<Problem>),
    /// Close a client, which must not publish any more until then.
    Close(ConnId, CloseCode, &'static str),
    /// See `Adapter::on_stream_end`.
    EndStream(ConnId, Key, Cursor),
    /// Close a connection that is idle or has a client, because the node is draining.
    Drain(ConnId),
    /// End a connection's request or client if its scoped token has ended. Until then the client must not publish.
    EndToken(ConnId),
    /// Follows the tasks that close the connections of a revoked user or token.
    EndRevocation,
}

#[derive(Debug, Default)]
pub(super) struct Tasks {
    new: VecDeque<Task>,
    /// For new tasks. Deferred ones have their own, so that they do not delay the tasks of other channels.
    allowance: Allowance,
    deferred: VecDeque<Task>,
    /// The queued [`Task::Close`] of each client.
    closing: BoxedMap<ConnId, (CloseCode, &'static str)>,
}

impl Tasks {
    pub(super) fn push(&mut self, task: Task) {
        if let Task::Close(conn, code, reason) = task {
            self.closing.entry(conn).or_insert((code, reason));
        }
        self.new.push_back(task);
    }

    /// Makes [`Tasks::pending_close`] hold for a client until its [`Task::EndToken`] runs.
    pub(super) fn block(&mut self, conn: ConnId, code: CloseCode, reason: &'static str) {
        self.closing.entry(conn).or_insert((code, reason));
    }

    #[inline]
    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Takes the next new task, or defers all of them if the allowance is used up.
    pub(super) fn next_new(&mut self, now: Time) -> Option<Task> {
        if !self.allowance.is_left(now) {
            self.deferred.append(&mut self.new);
        }
        pop(&mut self.new, &mut self.closing)
    }

    /// Whether work that could be a new task may still be done in this iteration. Record it with [`Tasks::spend`].
    pub(super) fn has_allowance(&self, now: Time) -> bool {
        self.allowance.is_left(now)
    }

    /// Records a new task that has encoded so many bytes.
    pub(super) fn spend(&mut self, now: Time, bytes: usize) {
        self.allowance.spend(now, bytes);
    }

    pub(super) fn next_deferred(&mut self) -> Option<Task> {
        pop(&mut self.deferred, &mut self.closing)
    }

    /// Returns the close code and reason if a client is about to be closed.
    #[inline]
    pub(super) fn pending_close(&self, conn: ConnId) -> Option<(CloseCode, &'static str)> {
        if self.closing.is_empty() { None } else { self.closing.get(&conn).copied() }
    }
}

fn pop(queue: &mut VecDeque<Task>, closing: &mut BoxedMap<ConnId, (CloseCode, &'static str)>) -> Option<Task> {
    let task = queue.pop_front();
    if let Some(Task::Close(conn, ..) | Task::EndToken(conn)) = &task {
        closing.remove(conn);
    }
    if queue.is_empty() {
        queue.shrink_to(16);
    }
    task
}
