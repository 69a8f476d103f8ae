//! Reports events to the URLs of `WRS_PUSHER_HOOK`.
//!
//! Each app has its own queue, so a failing backend delays no other. A node that dies loses what it has queued.

use serde_json::{Value, json};

use super::ID;
use super::webhook_delay::{Departure, Departures};
use super::webhook_queue::{QueueLimit, shard_bytes_max};
use super::webhook_sender::{WebhookSender, count_dropped};
use crate::base::boxed_map::BoxedMap;
use crate::base::scheduler::STEP_INTERVAL;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, OccupancyChange};
use crate::protocol::io::{AdapterTimer, Io};
use crate::settings::Config;
use crate::webhook::{UrlResponse, pusher_urls};

/// The most delayed events that one step reports.
const DEPARTURES_PER_STEP: usize = 512;

#[derive(Debug)]
pub(super) struct Webhooks {
    /// By the index of each app that has a URL.
    senders: BoxedMap<usize, WebhookSender>,
    departures: Departures,
    timer: Option<Time>,
}

impl Webhooks {
    pub(super) fn new(config: &Config) -> Self {
        // The host has checked the setting with `check_urls`.
        let urls = pusher_urls(config).unwrap_or_default().into_iter().enumerate();
        let senders = urls.filter_map(|(app, url)| Some((app, WebhookSender::new(app, url?)))).collect();
        Webhooks { senders, departures: Departures::default(), timer: None }
    }

    pub(super) fn has_url(&self, app: usize) -> bool {
        self.senders.contains_key(&app)
    }

    /// Whether a draining shard has events to send, or will get some from other shards of its node.
    pub(super) fn is_flushing(&self, io: &Io) -> bool {
        !self.senders.is_empty()
            && (self.departures.len() > 0
                || self.senders.values().any(WebhookSender::is_flushing)
                || io.broker.ephemeral().has_pending_departures(io.broker.addr().0))
    }

    /// Queues an event, if the app has a URL.
    ///
    /// Client events may fill only half of the limit, so that clients cannot displace the events that report state.
    pub(super) fn report(&mut self, io: &mut Io, app: usize, event: impl FnOnce() -> Value) {
        let (used, queues) = (self.senders.values().map(WebhookSender::queued_bytes).sum(), self.senders.len());
        let Some(sender) = self.senders.get_mut(&app) else { return };
        let event = event();
        let is_from_client = event.get("name").is_some_and(|name| name == "client_event");
        let bytes_max = shard_bytes_max(io.cx.config.shards) / if is_from_client { 2 } else { 1 };
        sender.push(io, event.to_string(), QueueLimit { bytes_max, used, queues });
    }

    pub(super) fn report_occupancy(&mut self, io: &mut Io, app: usize, channel: String, change: OccupancyChange) {
        if !self.has_url(app) {
            return;
        }
        let (user, is_arrival) = match change {
            OccupancyChange::Occupied => (None, true),
            OccupancyChange::Vacated => (None, false),
            OccupancyChange::UserAdded(user) => (Some(user), true),
            OccupancyChange::UserRemoved(user) => (Some(user), false),
        };
        let departure = Departure { app, channel, user };
        if !is_arrival {
            self.delay(io, departure);
        } else if !self.departures.cancel(&departure) {
            self.report(io, app, || match departure.user {
                Some(user) => json!({ "name": "member_added", "channel": departure.channel, "user_id": user }),
                None => json!({ "name": "channel_occupied", "channel": departure.channel }),
            });
        }
    }

    fn delay(&mut self, io: &mut Io, departure: Departure) {
        self.departures.push(io.cx.now, departure);
        while self.departures.bytes() > shard_bytes_max(io.cx.config.shards) {
            self.report_oldest_departure(io);
        }
        if io.cx.is_draining() {
            self.departures.expedite();
        }
        self.wake_by(io, self.departures.deadline());
    }

    fn report_oldest_departure(&mut self, io: &mut Io) {
        if let Some(Departure { app, channel, user }) = self.departures.pop() {
            self.report(io, app, || match user {
                Some(user) => json!({ "name": "member_removed", "channel": channel, "user_id": user }),
                None => json!({ "name": "channel_vacated", "channel": channel }),
            });
        }
    }

    /// Ends the delay of all departures. When a channel gets another owner, they could otherwise arrive after that owner's report
    /// of the client's return.
    pub(super) fn expedite(&mut self, io: &mut Io) {
        self.departures.expedite();
        self.wake_by(io, self.departures.deadline());
    }

    /// The drain has begun, so nothing waits any longer.
    pub(super) fn flush(&mut self, io: &mut Io) {
        for sender in self.senders.values_mut().filter(|sender| sender.retry_at().is_some()) {
            sender.attempt(io);
        }
        self.expedite(io);
    }

    /// The shard stops: the events that the backends have not confirmed are lost.
    pub(super) fn stop(&mut self, io: &mut Io) {
        io.set_timer(&mut self.timer, ID, AdapterTimer::Retry, None);
        let unconfirmed: u64 = self.senders.values_mut().map(|sender| sender.stop(io)).sum();
        count_dropped(io, unconfirmed + std::mem::take(&mut self.departures).len() as u64, "node stopped");
    }

    pub(super) fn on_response(&mut self, io: &mut Io, key: Key, response: Result<UrlResponse, String>) {
        let Some(sender) = usize::try_from(key.0).ok().and_then(|app| self.senders.get_mut(&app)) else {
            return debug_assert!(false, "{key:?} is not an app with a webhook");
        };
        sender.on_response(io, response);
        let retry_at = sender.retry_at();
        self.wake_by(io, retry_at);
    }

    pub(super) fn on_timer(&mut self, io: &mut Io) {
        self.timer = None;
        let now = io.cx.now;
        let is_due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        for _ in 0..DEPARTURES_PER_STEP {
            if !is_due(self.departures.deadline()) {
                break;
            }
            self.report_oldest_departure(io);
        }
        for sender in self.senders.values_mut().filter(|sender| is_due(sender.retry_at())) {
            sender.attempt(io);
        }
        let next = self.senders.values().filter_map(WebhookSender::retry_at).chain(self.departures.deadline()).min();
        self.wake_by(io, next);
    }

    /// Makes the timer fire no later than `at`, or in the next step if that has passed.
    fn wake_by(&mut self, io: &mut Io, at: Option<Time>) {
        let at = at.map(|at| at.max(io.cx.now + STEP_INTERVAL));
        if at.is_some_and(|at| self.timer.is_none_or(|timer| at < timer)) {
            io.set_timer(&mut self.timer, ID, AdapterTimer::Retry, at);
        }
    }
}
