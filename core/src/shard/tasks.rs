//! Work for many clients at once, spread over iterations of the event loop so that other clients are served in between.
//!
//! A task runs immediately while the iteration's [`Allowance`] lasts. The remaining tasks are queued, at most one for each
//! connection and cause.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::allowance::{Allowance, next_iteration};
use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::cursor::{Cursor, Resume};
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::client_memory::Charge;
use crate::rest::Problem;
use crate::wire::frame::CloseCode;

/// The messages that a group of long polls has waited for.
#[derive(Debug)]
pub(super) struct NewMessages {
    /// The cursors before the first message and after the last.
    pub(super) span: (Cursor, Cursor),
    /// The time and the frames of each batch.
    pub(super) runs: Vec<(u64, Bytes)>,
    pub(super) resume: Resume,
    /// For the frames.
    pub(super) charge: Charge,
}

/// One step of work for one client.
#[derive(Debug)]
pub(super) enum Task {
    /// Respond to a long poll with the messages that it waited for.
    AnswerPoll(u64, Arc<NewMessages>),
    /// End a pending request because the node is draining.
    ReleaseRequest(u64),
    /// Fail a pending request.
    FailRequest(u64, Arc<Problem>),
    /// Close a client whose channel no longer exists.
    Close(ConnId, CloseCode, &'static str),
    /// Close a connection because the node is draining.
    Drain(ConnId),
}

/// The tasks that did not fit into their iteration.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    /// For new tasks. The queue has an allowance of its own, so that it does not delay the tasks of other channels.
    allowance: Allowance,
    queue: VecDeque<Task>,
    /// The queued [`Task::Close`] of each client. Such a client must not publish any more.
    closing: BTreeMap<ConnId, (CloseCode, &'static str)>,
    timer: Option<Time>,
}

impl Tasks {
    /// Returns the close code and reason if a client's channel no longer exists.
    #[inline]
    pub(super) fn pending_close(&self, conn: ConnId) -> Option<(CloseCode, &'static str)> {
        if self.closing.is_empty() { None } else { self.closing.get(&conn).copied() }
    }
}

impl Shard {
    /// Runs a task now, or in a later iteration.
    pub(super) fn spawn(&mut self, now: Time, task: Task, out: &mut Actions) {
        if self.tasks.allowance.is_left(now) {
            let bytes = self.run_task(now, task, out);
            return self.tasks.allowance.spend(now, bytes);
        }
        if let Task::Close(conn, code, reason) = task {
            self.tasks.closing.insert(conn, (code, reason));
        }
        self.tasks.queue.push_back(task);
        if self.tasks.timer.is_none() {
            self.timers.set(&mut self.tasks.timer, Wake::Tasks, Some(next_iteration(now)));
        }
    }

    /// Runs one iteration's worth of queued tasks.
    pub(super) fn tasks_are_due(&mut self, now: Time, out: &mut Actions) {
        self.tasks.timer = None;
        let mut allowance = Allowance::default();
        while allowance.is_left(now) {
            let Some(task) = self.tasks.queue.pop_front() else {
                self.tasks.queue = VecDeque::new();
                return;
            };
            allowance.spend(now, self.run_task(now, task, out));
        }
        self.timers.set(&mut self.tasks.timer, Wake::Tasks, Some(next_iteration(now)));
    }

    /// Returns the number of bytes that were encoded.
    fn run_task(&mut self, now: Time, task: Task, out: &mut Actions) -> usize {
        match task {
            Task::AnswerPoll(serial, messages) => return self.answer_poll(now, serial, &messages, out),
            Task::ReleaseRequest(serial) => self.release_request(now, serial, out),
            Task::FailRequest(serial, problem) => self.answer_errand(now, serial, Err(Problem::clone(&problem)), out),
            Task::Close(conn, code, reason) => {
                self.tasks.closing.remove(&conn);
                self.close_by(now, conn, code, reason, out);
            }
            Task::Drain(conn) => self.drain_connection(now, conn, out),
        }
        0
    }
}
