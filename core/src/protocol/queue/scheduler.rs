//! Cron schedules, which add a task to a work queue at each due time (a *run*). Only shard 0 of the storage leader's node does this.
//!
//! An *offer* asks the storage to add a schedule's latest due run. The storage decides whether the run is new, so any node may repeat an
//! offer, and no state here has to survive a change of the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use wrs_storage::protocol::{Offer, Offered, Offerer, Overdue, RunOffer, Written};

use super::{ID, tag};
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::FIRST_SHARD;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification};
use crate::broker::channels::open::Opener;
use crate::codec::frame::OpCode;
use crate::codec::meta::MetaRef;
use crate::model::refusal::PublishError;
use crate::model::storage::{StorageRequest, StorageResponse};
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::request::is_queue;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::users::schedules::{Schedule, Schedules};

/// Schedules are checked at multiples of this on the wall clock, so a check falls on each due time. The checks in between detect that this
/// node has become the leader.
const CHECK_INTERVAL_MS: u64 = 250;
/// The pause after a refusal.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A request without a result is repeated after this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most missed runs that are counted after an outage, because each takes a search.
const MISSED_RUNS_MAX: usize = 100;

/// The state of one schedule. Times without a type are in milliseconds since 1970.
#[derive(Debug)]
struct Progress {
    schedule: Arc<Schedule>,
    offerer: Offerer,
    /// From the latest past run to the next one.
    period: std::ops::Range<u64>,
    /// The pending offer, or the creation of its queue.
    request: Option<(Key, Offer)>,
    retry_at: Time,
    /// The last offer, if it was refused.
    refused: Option<Offer>,
    /// The missed runs up to this time have been reported.
    reported: u64,
}

impl Progress {
    fn new(schedule: Arc<Schedule>, now: u64) -> Self {
        let offerer = Offerer::new(schedule.definition(), now);
        Progress { schedule, offerer, period: 0..0, request: None, retry_at: Time::ZERO, refused: None, reported: 0 }
    }

    fn abandon(&mut self, io: &mut Io, requests: &mut BoxedMap<Key, String>) {
        if let Some((key, _)) = self.request.take() {
            requests.remove(&key);
            io.broker.end_storage_requests(&mut io.cx, tag(key));
        }
    }

    /// Makes an offer if one is needed.
    fn advance(&mut self, io: &mut Io, requests: &mut BoxedMap<Key, String>) {
        if io.cx.now < self.retry_at {
            return;
        }
        self.abandon(io, requests);
        let (now, timetable) = (io.broker.millis(), &self.schedule.timetable);
        if !self.period.contains(&now) {
            self.period = timetable.latest(now).unwrap_or(0)..timetable.next(now).unwrap_or(u64::MAX);
        }
        let Some(full_offer) = self.offerer.next(self.period.start, now, |time| timetable.next(time)) else { return };
        let offer = full_offer.run;
        // An offer from before `since` may only have served to store the definition.
        if let Some(refused) = self.refused.take_if(|refused| refused.due != offer.due)
            && refused.since < refused.due
            && refused.due < offer.due
        {
            self.reported = refused.due;
            self.report_missed(io, 1, "the run was refused until the next one was due");
        }
        match self.send(io, full_offer) {
            Ok(key) => {
                requests.insert(key, self.schedule.name.clone());
                self.request = Some((key, offer));
                self.retry_at = io.cx.now + REQUEST_TIMEOUT;
            }
            Err(problem) => self.on_refused(io, offer, &problem),
        }
    }

    fn send(&self, io: &mut Io, offer: RunOffer) -> Result<Key, Problem> {
        let (key, schedule) = (io.broker.next_key(&mut io.cx), &self.schedule);
        let Some(queue) = io.broker.catalogue().find(schedule.queue.as_str()).filter(|id| !io.broker.is_fenced(*id))
        else {
            io.broker.open(&mut io.cx, tag(key), &schedule.queue, Opener::NODE);
            return Ok(key);
        };
        if !is_queue(io.broker, queue) {
            return Err(Problem::needs_queue());
        }
        if io.broker.catalogue().feeds().is_feed(queue) {
            return Err(PublishError::Feed.into());
        }
        let (mut frame, meta) = (BytesMut::new(), MetaRef { user: None, name: Some(&schedule.name) });
        meta.encode(&mut frame, OpCode::Text, schedule.payload(offer.run.due).as_bytes());
        io.broker.record_use(&mut io.cx, queue);
        let request = StorageRequest::Offer { offer, group: schedule.group(), frame: frame.freeze() };
        io.broker.storage_request(&mut io.cx, tag(key), queue, request);
        Ok(key)
    }

    fn on_result(&mut self, io: &mut Io, notification: Notification) {
        let Some((_, offer)) = self.request.take() else { return };
        self.retry_at = io.cx.now;
        match notification {
            Notification::Storage(StorageResponse::Written(Written::Offered(result))) => {
                self.on_offered(io, offer, result)
            }
            Notification::Storage(StorageResponse::Written(Written::Overdue(overdue))) => self.on_overdue(io, overdue),
            Notification::Storage(StorageResponse::Failed(error)) => {
                self.on_refused(io, offer, &Problem::storage(error))
            }
            Notification::Opened(Err(error)) => self.on_refused(io, offer, &error.into()),
            // The next check repeats the offer.
            Notification::Opened(Ok(_)) | Notification::Storage(StorageResponse::Written(Written::OfferAgain)) => {}
            other => debug_assert!(false, "{other:?} is not the result of an offer"),
        }
    }

    fn on_refused(&mut self, io: &mut Io, offer: Offer, problem: &Problem) {
        self.retry_at = io.cx.now + RETRY_INTERVAL;
        if self.refused.replace(offer).is_none() {
            let (schedule, channel) = (self.schedule.name.clone(), self.schedule.queue.to_string());
            io.cx.report(Event::ScheduleRefused { schedule, channel, reason: problem.detail.to_string() });
        }
    }

    /// The next check makes the offer that settles the run.
    fn on_overdue(&mut self, io: &mut Io, overdue: Overdue) {
        if self.offerer.on_overdue(overdue, |time| self.schedule.timetable.next(time)) {
            self.report_missed(io, 1, "the run was overdue when the schedule was edited, and no longer matches it");
        }
    }

    fn on_offered(&mut self, io: &mut Io, offer: Offer, result: Offered) {
        self.offerer.on_offered(offer, result);
        self.refused = None;
        let timetable = &self.schedule.timetable;
        if let Some(stored) = offer.resets {
            self.reported = 0;
            io.cx.report(Event::ScheduleClockReset {
                schedule: self.schedule.name.clone(),
                stored: timetable.display(stored),
            });
        }
        if offer.due <= result.after {
            return;
        }
        io.count(Counter::ScheduleRuns);
        let runs = std::iter::successors(timetable.next(result.after.max(self.reported)), |run| timetable.next(*run));
        let skipped = runs.take_while(|run| *run < offer.due).take(MISSED_RUNS_MAX).count();
        if skipped > 0 {
            self.report_missed(io, skipped as u64, "only the latest run is added after an outage");
        }
        if result.has_replaced {
            self.report_missed(io, 1, "the run was replaced by the next one before a worker had started it");
        }
    }

    fn report_missed(&self, io: &mut Io, runs: u64, reason: &'static str) {
        io.broker.metrics_mut().increase(Counter::ScheduleMissed, runs);
        io.cx.report(Event::ScheduleMissed { schedule: self.schedule.name.clone(), runs, reason });
    }
}

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    /// The schedules that this shard runs, or `None` if its node is not the leader.
    offered: Option<Arc<Schedules>>,
    progress: BoxedMap<String, Progress>,
    /// The schedule of each pending request.
    requests: BoxedMap<Key, String>,
    timer: Option<Time>,
}

/// The storage starts with the first durable channel. Until then, any node creates the queues.
fn is_leading(io: &Io) -> bool {
    let leads = io.broker.storage_overview().local.leadership.is_some() || !io.broker.has_storage();
    leads && io.broker.is_serving(io.cx.now) && io.broker.millis() > 0
}

impl Scheduler {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.requests.contains_key(&key)
    }

    /// Starts the checks if the node has schedules.
    pub(super) fn wake(&mut self, io: &mut Io) {
        if self.timer.is_none() && !io.broker.schedules().is_empty() && io.broker.addr().1 == FIRST_SHARD {
            let delay = Duration::from_millis(CHECK_INTERVAL_MS - io.broker.millis() % CHECK_INTERVAL_MS);
            io.set_timer(&mut self.timer, ID, AdapterTimer::Retry, Some(io.cx.now + delay));
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Io) {
        self.timer = None;
        let current = is_leading(io).then(|| io.broker.schedules().clone());
        if current.as_ref().map(Arc::as_ptr) != self.offered.as_ref().map(Arc::as_ptr) {
            self.replace_schedules(io, current);
        }
        for progress in self.progress.values_mut() {
            progress.advance(io, &mut self.requests);
        }
        self.wake(io);
    }

    /// A schedule whose times and queue are unchanged keeps its progress.
    fn replace_schedules(&mut self, io: &mut Io, schedules: Option<Arc<Schedules>>) {
        let mut old = std::mem::take(&mut self.progress);
        for schedule in schedules.iter().flat_map(|schedules| schedules.iter()).cloned() {
            let is_same = old.get(&schedule.name).is_some_and(|Progress { schedule: old, .. }| {
                old.queue == schedule.queue && old.definition() == schedule.definition()
            });
            let progress = match is_same.then(|| old.remove(&schedule.name)).flatten() {
                Some(progress) => Progress { schedule, ..progress },
                None => Progress::new(schedule, io.broker.millis()),
            };
            self.progress.insert(progress.schedule.name.clone(), progress);
        }
        for progress in old.values_mut() {
            progress.abandon(io, &mut self.requests);
        }
        self.offered = schedules;
    }

    pub(super) fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        if let Some(progress) = self.requests.remove(&key).and_then(|name| self.progress.get_mut(&name)) {
            progress.on_result(io, notification);
        }
    }
}
