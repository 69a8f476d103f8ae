//! Publishes a *report* of each new dead letter (a task that has failed permanently) to the *target*, the channel in a queue's
//! `deadLetters`.
//!
//! The store marks new dead letters as unreported. They are listed, published to the target, and then unmarked, so a report may be repeated
//! but is never lost. While the target refuses reports, nothing is buffered: the marks simply remain.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde_json::json;
use wrs_storage::protocol::{Cursor, Operation, TaskInfo, TaskList, TaskStatus};

use super::{encode, tag};
use crate::api::problem::Problem;
use crate::api::queue::task_cursor;
use crate::auth::grant::Grant;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification};
use crate::broker::channels::open::Opener;
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::{BatchOptions, NewMessage};
use crate::codec::message::Kind;
use crate::codec::meta::{DEAD_LETTER_NAME, MetaRef};
use crate::model::feed::GAP_NAME;
use crate::model::name::ChannelRef;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::protocol::io::Io;
use crate::telemetry::event::Event;

/// The most reports in one batch. After a refusal they are sent one at a time, in case the target has room for only a few.
const BATCH_MAX: u32 = 100;
/// A step that takes longer is given up, and a refusal is retried after this long.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A queue that has not been reported for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The publisher has no connection that could be paused.
const NO_CONNECTION: ConnId = ConnId { index: u32::MAX, generation: u32::MAX - 2 };

#[derive(Debug)]
enum Step {
    CreatingTarget,
    Listing(ChannelId),
    Publishing(Publisher, Vec<(Cursor, u64)>),
    Unmarking,
}

#[derive(Debug)]
struct Progress {
    request: Key,
    /// When to start over.
    retry_at: Time,
    has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reports {
    queues: BoxedMap<ChannelId, Progress>,
    steps: BoxedMap<Key, (ChannelId, Step)>,
    next_cleanup: Time,
}

/// Returns the report for a dead letter, or `None` if that may itself be a report, which prevents loops. If a feed copies the target's
/// messages (`is_copied`), the feed's gap record may replace a report, so it is not reported either.
fn report(queue: &str, letter: &TaskInfo, is_copied: bool) -> Option<String> {
    let name = encode::meta(&letter.frame).name;
    let may_be_report = name == Some(DEAD_LETTER_NAME) || is_copied && name == Some(GAP_NAME);
    let TaskStatus::Dead(reason) = letter.status else { return None };
    let (cursor, reason) = (task_cursor(letter.cursor).to_string(), encode::reason_text(reason));
    let report = json!({
        "queue": queue, "cursor": cursor, "reason": reason, "attempts": letter.attempts, "error": letter.error, "group": letter.group,
    });
    (!may_be_report).then(|| report.to_string())
}

impl Reports {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.steps.contains_key(&key)
    }

    pub(super) fn on_unreported(&mut self, io: &mut Io, queue: ChannelId) {
        let now = io.cx.now;
        if now >= self.next_cleanup {
            self.next_cleanup = now + FORGET_AFTER;
            let forgotten: Vec<_> =
                self.queues.extract_if(.., |_, progress| progress.retry_at + FORGET_AFTER <= now).collect();
            for (_, progress) in forgotten {
                self.end_step(io, progress.request);
            }
        }
        if let Some(&Progress { request, retry_at, .. }) = self.queues.get(&queue) {
            if now < retry_at {
                return;
            }
            self.end_step(io, request);
        }
        self.start(io, queue);
    }

    fn begin_step(&mut self, io: &mut Io, queue: ChannelId, step: impl FnOnce(Key) -> Step) -> Key {
        let request = io.broker.next_key(&mut io.cx);
        let has_failed = self.queues.get(&queue).is_some_and(|progress| progress.has_failed);
        self.queues.insert(queue, Progress { request, retry_at: io.cx.now + RETRY_INTERVAL, has_failed });
        self.steps.insert(request, (queue, step(request)));
        request
    }

    fn end_step(&mut self, io: &mut Io, request: Key) -> Option<(ChannelId, Step)> {
        let (queue, step) = self.steps.remove(&request)?;
        match &step {
            Step::Publishing(publisher, _) => io.broker.end_publish(&mut io.cx, publisher),
            _ => io.broker.end_storage_requests(&mut io.cx, tag(request)),
        }
        Some((queue, step))
    }

    /// Finds or creates the target, and asks for the next dead letters.
    fn start(&mut self, io: &mut Io, queue: ChannelId) {
        let catalogue = io.broker.catalogue();
        let Some(target) = catalogue.channel(queue).and_then(|channel| channel.queue_features()?.dead_letters) else {
            return;
        };
        let target = match ChannelRef::parse(target.as_str(), io.cx.config.id_length) {
            Ok(ChannelRef::Id(id)) => id,
            Ok(ChannelRef::Name(name)) => match catalogue.find(name.as_str()) {
                Some(id) => id,
                None => {
                    let request = self.begin_step(io, queue, |_| Step::CreatingTarget);
                    return io.broker.open(&mut io.cx, tag(request), &name, Opener::NODE);
                }
            },
            Err(_) => return self.fail(io, queue, "Its id is invalid."),
        };
        if !catalogue.is(target, |channel| channel.history.is_some()) {
            return self.fail(io, queue, "It does not exist, or is neither a history nor a work queue.");
        }
        let limit = if self.queues.get(&queue).is_some_and(|progress| progress.has_failed) { 1 } else { BATCH_MAX };
        let request = self.begin_step(io, queue, |_| Step::Listing(target));
        let list = StorageRequest::ListTasks { list: TaskList::Unreported, group: None, after: None, limit };
        io.broker.storage_request(&mut io.cx, tag(request), queue, list);
    }

    fn fail(&mut self, io: &mut Io, queue: ChannelId, reason: &str) {
        let progress = Progress { request: Key(0), retry_at: io.cx.now + RETRY_INTERVAL, has_failed: true };
        if self.queues.insert(queue, progress).is_none_or(|earlier| !earlier.has_failed) {
            let queue = io.channel_label(queue).unwrap_or_default();
            let message =
                format!("the \"deadLetters\" of {queue} does not accept reports, which are retried. {reason}");
            io.cx.report(Event::StorageWarning { message });
        }
    }

    fn publish(&mut self, io: &mut Io, queue: ChannelId, target: ChannelId, letters: &[TaskInfo]) {
        let label = io.channel_label(queue).unwrap_or_default();
        let is_copied = io.broker.catalogue().feeds_of(target).any(|(_, feed)| feed.events.message);
        let reports: Vec<String> = letters.iter().filter_map(|letter| report(&label, letter, is_copied)).collect();
        let marks = letters.iter().map(|letter| (letter.cursor, letter.leases)).collect();
        if reports.is_empty() {
            return self.unmark(io, queue, marks);
        }
        let (grant, from) = (Grant::by_api_token(target), Ipv4Addr::LOCALHOST.into());
        let publisher = |key| Publisher { tag: tag(key), grant: grant.clone(), conn: NO_CONNECTION, from };
        let request = self.begin_step(io, queue, |key| Step::Publishing(publisher(key), marks));
        let meta = MetaRef { name: Some(DEAD_LETTER_NAME), ..MetaRef::default() };
        let messages = reports.iter().map(|report| NewMessage { kind: Kind::Text, payload: report.as_bytes(), meta });
        io.broker.publish_batch(&mut io.cx, &publisher(request), BatchOptions::default(), messages);
    }

    fn unmark(&mut self, io: &mut Io, queue: ChannelId, marks: Vec<(Cursor, u64)>) {
        self.queues.remove(&queue);
        let request = self.begin_step(io, queue, |_| Step::Unmarking);
        io.broker.storage_request(&mut io.cx, tag(request), queue, StorageRequest::Write(Operation::Reported(marks)));
    }

    pub(super) fn on_broker(&mut self, io: &mut Io, request: Key, notification: Notification) {
        let Some((queue, step)) = self.end_step(io, request) else { return };
        match (step, notification) {
            (Step::CreatingTarget, Notification::Opened(Err(error))) => {
                self.fail(io, queue, &Problem::from(error).detail)
            }
            (Step::Listing(target), Notification::Storage(StorageResponse::Listed { tasks, .. }))
                if !tasks.is_empty() =>
            {
                self.publish(io, queue, target, &tasks)
            }
            (Step::Publishing(_, marks), Notification::Published { .. }) => self.unmark(io, queue, marks),
            (Step::Publishing(..), Notification::Refused(refusal)) => {
                self.fail(io, queue, &Problem::from(refusal).detail)
            }
            (Step::CreatingTarget, Notification::Opened(Ok(_)))
            | (Step::Unmarking, Notification::Storage(StorageResponse::Written(_))) => self.start(io, queue),
            // The broker calls `on_unreported` again if marks remain.
            _ => _ = self.queues.remove(&queue),
        }
    }
}
