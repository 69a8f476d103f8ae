//! Sends events to the URL of `WRS_PUSHER_HOOK`.
//!
//! A shard sends one request at a time, and events that come meanwhile share the next. A node that dies loses what it has queued.

use std::time::Duration;

use bytes::BytesMut;
use serde_json::{Value, json};

use super::codec::sign;
use super::webhook_queue::WebhookQueue;
use super::{ID, webhook_queue};
use crate::base::time::Time;
use crate::broker::interface::{Key, OccupancyChange, Tag};
use crate::hooks::{Url, UrlAnswer, UrlRequest};
use crate::protocol::io::{AdapterTimer, Io};
use crate::telemetry::event::{ExtraEvent, LIMIT_SILENCE};
use crate::telemetry::metrics::{Counter, ExtraCounter};

/// How often a request is tried: with the pauses in between, for about four minutes.
const ATTEMPTS_MAX: u32 = 8;

#[derive(Debug)]
struct InProgress {
    request: UrlRequest,
    /// The number of events in it.
    events: u64,
    attempts: u32,
}

#[derive(Debug, Default)]
pub(super) struct Webhooks {
    queue: WebhookQueue,
    /// Events that were dropped because the queue was full, and that have not been logged yet.
    overflowed: u64,
    /// Until when such events are counted without being logged.
    quiet_until: Time,
    /// The request that is in progress, or waits to be retried.
    current: Option<InProgress>,
    timer: Option<Time>,
}

fn count_dropped(io: &mut Io, count: u64, reason: &'static str) {
    if count > 0 {
        io.broker.metrics_mut().add_extra(ExtraCounter::PusherWebhookEventsDropped, count);
        io.cx.out.log(ExtraEvent::PusherWebhookEventsDropped { count, reason });
    }
}

impl Webhooks {
    /// Queues an event, if a URL is configured.
    pub(super) fn report(&mut self, io: &mut Io, app: usize, event: impl FnOnce() -> Value) {
        if io.cx.config.pusher_hook.is_none() {
            return;
        }
        if self.queue.push(app, &event(), io.cx.config.shards) {
            return self.send_next(io);
        }
        io.count(Counter::HookFailures);
        io.broker.metrics_mut().add_extra(ExtraCounter::PusherWebhookEventsDropped, 1);
        self.overflowed += 1;
        if io.cx.now >= self.quiet_until {
            self.log_overflow(io);
        }
    }

    pub(super) fn report_occupancy(&mut self, io: &mut Io, app: usize, channel: &str, change: OccupancyChange) {
        self.report(io, app, || match change {
            OccupancyChange::Occupied => json!({ "name": "channel_occupied", "channel": channel }),
            OccupancyChange::Vacated => json!({ "name": "channel_vacated", "channel": channel }),
            OccupancyChange::UserAdded(user) => json!({ "name": "member_added", "channel": channel, "user_id": user }),
            OccupancyChange::UserRemoved(user) => {
                json!({ "name": "member_removed", "channel": channel, "user_id": user })
            }
        });
    }

    /// Logs the events that did not fit into the queue since the last such line, and starts a quiet period.
    fn log_overflow(&mut self, io: &mut Io) {
        let count = std::mem::take(&mut self.overflowed);
        if count > 0 {
            io.cx.out.log(ExtraEvent::PusherWebhookEventsDropped { count, reason: "queue full" });
            self.quiet_until = io.cx.now + LIMIT_SILENCE;
        }
    }

    /// The shard stops: the events that the backend has not confirmed are lost.
    pub(super) fn stop(&mut self, io: &mut Io) {
        self.log_overflow(io);
        io.set_timer(&mut self.timer, ID, AdapterTimer::Retry, None);
        count_dropped(
            io,
            self.queue.clear() as u64 + self.current.take().map_or(0, |current| current.events),
            "node stopped",
        );
    }

    fn send_next(&mut self, io: &mut Io) {
        if self.current.is_none()
            && let Some(url) = io.cx.config.pusher_hook.as_deref().and_then(|url| Url::parse(url).ok())
            && let Some(webhook_queue::Batch { app, events }) = self.queue.next_batch()
            && let Some(app) = io.cx.config.pusher.get(app)
        {
            let body = format!(r#"{{"events":[{}],"time_ms":{}}}"#, events.join(","), io.broker.millis());
            let headers = [("X-Pusher-Key", app.key.clone()), ("X-Pusher-Signature", sign(app, &[&body]))];
            let request = UrlRequest::post(&url, &headers, BytesMut::from(&*body));
            self.current = Some(InProgress { request, events: events.len() as u64, attempts: 0 });
            self.retry(io);
        }
    }

    pub(super) fn retry(&mut self, io: &mut Io) {
        self.timer = None;
        if let Some(current) = &mut self.current {
            current.attempts += 1;
            io.count(Counter::HookCalls);
            io.broker.call_url(&mut io.cx, Tag { adapter: ID, key: Key(0) }, current.request.clone());
        }
    }

    pub(super) fn on_response(&mut self, io: &mut Io, response: &Result<UrlAnswer, String>) {
        // A request is pending as long as the queue has events, so every overflow is logged here at the latest.
        if io.cx.now >= self.quiet_until || self.queue.is_empty() {
            self.log_overflow(io);
        }
        let Some(current) = &self.current else { return };
        if !matches!(response, Ok(UrlAnswer { status: 200..300, .. })) {
            io.count(Counter::HookFailures);
            if current.attempts < ATTEMPTS_MAX {
                return io.set_timer(
                    &mut self.timer,
                    ID,
                    AdapterTimer::Retry,
                    Some(io.cx.now + Duration::from_secs(1 << current.attempts)),
                );
            }
            count_dropped(io, current.events, "retries exhausted");
        }
        self.current = None;
        self.send_next(io);
    }
}
