//! Sends the events of one app to its webhook URL.
//!
//! One request is in progress at a time, and events that arrive meanwhile share the next.

use std::time::Duration;

use bytes::BytesMut;

use super::ID;
use super::codec::sign;
use super::webhook_queue::{QueueLimit, WebhookQueue};
use crate::base::throttle::{Throttle, Unlogged};
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Tag};
use crate::protocol::io::Io;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::webhook::RETRY;
use crate::webhook::{Url, UrlRequest, UrlResponse, describe_status};

/// How often a request is tried: with the pauses in between, for about four minutes.
const ATTEMPTS_MAX: u32 = 8;
/// After this many failures during a drain, the shard no longer waits for the backend.
const DRAIN_FAILURES_MAX: u32 = 3;
/// The pause between attempts during a drain.
const DRAIN_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct InProgress {
    request: UrlRequest,
    /// The number of events in it.
    events: u64,
    attempts: u32,
    /// `None` while an attempt awaits its response.
    retry_at: Option<Time>,
}

#[derive(Debug)]
pub(super) struct WebhookSender {
    /// The index of the app.
    app: usize,
    url: Url,
    queue: WebhookQueue,
    current: Option<InProgress>,
    /// Events that were dropped because the queue was full, and that have not been logged yet.
    overflowed: Unlogged<()>,
    failures: Throttle,
    drain_failures: u32,
}

pub(super) fn count_dropped(io: &mut Io, count: u64, reason: &'static str) {
    if count > 0 {
        io.broker.metrics_mut().increase(Counter::PusherWebhookEventsDropped, count);
        io.cx.out.log(Event::PusherWebhookEventsDropped { count, reason });
    }
}

impl WebhookSender {
    pub(super) fn new(app: usize, url: Url) -> Self {
        WebhookSender {
            app,
            url,
            queue: WebhookQueue::default(),
            current: None,
            overflowed: Unlogged::default(),
            failures: Throttle::default(),
            drain_failures: 0,
        }
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.bytes()
    }

    pub(super) fn retry_at(&self) -> Option<Time> {
        self.current.as_ref()?.retry_at
    }

    /// Whether a drain should wait for this app's backend.
    pub(super) fn is_flushing(&self) -> bool {
        self.current.is_some() && self.drain_failures < DRAIN_FAILURES_MAX
    }

    /// Sends an event, given as JSON, or drops it if the queue is full.
    pub(super) fn push(&mut self, io: &mut Io, event: String, limit: QueueLimit) {
        if self.queue.push(event, limit) {
            return self.send_next(io);
        }
        io.count(Counter::HookFailures);
        io.broker.metrics_mut().increase(Counter::PusherWebhookEventsDropped, 1);
        self.overflowed.add((), 1);
        self.log_overflow(io, false);
    }

    fn log_overflow(&mut self, io: &mut Io, is_last: bool) {
        let due = if is_last { self.overflowed.take_now(io.cx.now) } else { self.overflowed.take_due(io.cx.now) };
        if let Some(((), count)) = due {
            io.cx.out.log(Event::PusherWebhookEventsDropped { count, reason: "queue full" });
        }
    }

    /// The shard stops. Returns the number of events that the backend has not confirmed.
    pub(super) fn stop(&mut self, io: &mut Io) -> u64 {
        self.log_overflow(io, true);
        self.queue.clear() as u64 + self.current.take().map_or(0, |current| current.events)
    }

    fn send_next(&mut self, io: &mut Io) {
        if self.current.is_none()
            && !self.queue.is_empty()
            && let Some(app) = io.cx.config.pusher.get(self.app)
        {
            let events = self.queue.next_batch();
            let body = format!(r#"{{"events":[{}],"time_ms":{}}}"#, events.join(","), io.broker.millis());
            let headers = [("X-Pusher-Key", app.key.clone()), ("X-Pusher-Signature", sign(app, &[&body]))];
            let request = UrlRequest::post(&self.url, &headers, BytesMut::from(&*body));
            self.current = Some(InProgress { request, events: events.len() as u64, attempts: 0, retry_at: None });
            self.attempt(io);
        }
    }

    /// Sends the current request. Its response has the index of the app as its key.
    pub(super) fn attempt(&mut self, io: &mut Io) {
        if let Some(current) = &mut self.current {
            current.attempts += 1;
            current.retry_at = None;
            io.count(Counter::HookCalls);
            let tag = Tag { adapter: ID, key: Key(self.app as u64) };
            io.broker.call_configured_url(&mut io.cx, tag, current.request.clone());
        }
    }

    pub(super) fn on_response(&mut self, io: &mut Io, response: Result<UrlResponse, String>) {
        let now = io.cx.now;
        // A request is pending as long as the queue has events, so every overflow is logged here at the latest.
        self.log_overflow(io, self.queue.is_empty());
        let Some(current) = &mut self.current else { return };
        let failure = match response {
            Ok(UrlResponse { status: 200..300, .. }) => None,
            Ok(UrlResponse { status, .. }) => Some(describe_status(status)),
            Err(why) => Some(why),
        };
        if let Some(reason) = failure {
            io.count(Counter::HookFailures);
            if let Some(app) = io.cx.config.pusher.get(self.app).filter(|_| self.failures.admit(now).is_some()) {
                io.cx.out.log(Event::PusherWebhookFailed { app: app.id.clone(), reason });
            }
            self.drain_failures += u32::from(io.cx.is_draining());
            if current.attempts < ATTEMPTS_MAX {
                let pause = if io.cx.is_draining() { DRAIN_PAUSE } else { RETRY.delay(current.attempts) };
                current.retry_at = Some(now + pause);
                return;
            }
            count_dropped(io, current.events, "retries exhausted");
        }
        self.current = None;
        self.send_next(io);
    }
}
