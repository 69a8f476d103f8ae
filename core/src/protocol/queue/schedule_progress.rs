//! Adds the runs of one schedule to its queue, whether the schedule is in the configuration or stored.
//!
//! An *offer* asks the storage to add the schedule's latest due run. The storage decides whether the run is new, so any node may repeat an
//! offer, and no state here has to survive a change of the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use wrs_storage::protocol::{
    Deferral, Offer, Offered, Offerer, Overdue, RunOffer, ScheduleChange, StoredSchedule, Written,
};

use super::schedule_times::{RunTimes, RunTimesCache};
use super::tag;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::base::error_code::ErrorCode;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification};
use crate::broker::channels::open::Opener;
use crate::codec::frame::OpCode;
use crate::codec::meta::MetaRef;
use crate::model::refusal::PublishError;
use crate::model::storage::{ScheduleRequest, StorageRequest, StorageResponse};
use crate::protocol::io::Io;
use crate::protocol::request::is_queue;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;
use crate::users::schedules::Schedule;

/// The pause after a refusal.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A stored schedule instead waits for as long as its run is overdue, up to this many milliseconds, because there can be very many.
const DEFERRAL_MAX_MS: u64 = 60_000;
/// A request without a result is repeated after this long.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most missed runs that are counted after an outage, because each takes a search.
const MISSED_RUNS_MAX: usize = 100;

/// The name of the schedule of each pending request.
pub(super) type Requests = BoxedMap<Key, String>;

/// The time by which schedules run, in milliseconds since 1970. The nodes vote on it, so that one wrong clock neither skips nor repeats a
/// run. Only the storage leader's node has it. Before the storage exists there is no vote, and a schedule only creates its queue.
pub(super) fn clock(io: &Io) -> Option<u64> {
    let millis = if io.broker.has_storage() { io.broker.agreed_millis(io.cx.now)? } else { io.broker.millis() };
    (millis > 0).then_some(millis)
}

/// The state of one schedule. Times without a type are in milliseconds since 1970.
#[derive(Debug)]
pub(super) struct Progress {
    schedule: Arc<Schedule>,
    /// Present if the schedule is a stored one.
    revision: Option<u64>,
    /// Whether nothing is left to do for now, apart from a pending request. Only a stored schedule is then dropped.
    is_settled: bool,
    offerer: Offerer,
    times: RunTimes,
    /// The pending offer, the creation of its queue, or its deferral.
    request: Option<(Key, Offer)>,
    retry_at: Time,
    /// The last offer, if it was refused.
    refused: Option<Offer>,
    /// The missed runs up to this time have been reported.
    reported: u64,
}

impl Progress {
    /// The definition starts with its first run after `since`, unless the storage knows it already.
    pub(super) fn new(schedule: Arc<Schedule>, since: u64) -> Self {
        Progress {
            offerer: Offerer::new(schedule.definition, since),
            times: RunTimes::new(schedule.timetable.clone()),
            schedule,
            revision: None,
            is_settled: false,
            request: None,
            retry_at: Time::ZERO,
            refused: None,
            reported: 0,
        }
    }

    /// Returns `None` if this version cannot evaluate the schedule.
    pub(super) fn of_stored(
        StoredSchedule { definition, revision, since, deferral, .. }: StoredSchedule,
        cache: &mut RunTimesCache,
        now: u64,
    ) -> Option<Self> {
        let times = cache.get(&definition, now)?;
        let schedule = Schedule::of_stored(definition, times.timetable().clone())?;
        Some(Progress {
            times,
            revision: Some(revision),
            refused: deferral.map(|deferral| deferral.refused),
            reported: deferral.map_or(0, |deferral| deferral.reported),
            ..Progress::new(Arc::new(schedule), since)
        })
    }

    /// Takes a schedule from a new configuration if its times and its queue are unchanged, and returns whether they are.
    pub(super) fn continue_with(&mut self, schedule: &Arc<Schedule>) -> bool {
        let is_same = self.revision.is_none()
            && self.schedule.queue == schedule.queue
            && self.schedule.definition == schedule.definition;
        if is_same {
            self.schedule = schedule.clone();
        }
        is_same
    }

    /// Returns the time of the next run, if nothing is to be done before it.
    pub(super) fn idle_until(&self) -> Option<u64> {
        (self.is_settled && self.request.is_none()).then_some(self.times.period().end)
    }

    /// Whether the storage will say when this schedule needs its next offer.
    pub(super) fn is_finished(&self) -> bool {
        self.revision.is_some() && self.idle_until().is_some()
    }

    /// Makes the next check offer the latest run, although it is covered.
    pub(super) fn offer_again(&mut self) {
        self.offerer.offer_again();
        self.is_settled = false;
    }

    pub(super) fn abandon(&mut self, io: &mut Io, requests: &mut Requests) {
        if let Some((key, _)) = self.request.take() {
            requests.remove(&key);
            io.broker.end_storage_requests(&mut io.cx, tag(key));
        }
    }

    /// Makes an offer if one is needed.
    pub(super) fn advance(&mut self, io: &mut Io, requests: &mut Requests) {
        let Some(now) = clock(io).filter(|_| io.cx.now >= self.retry_at) else { return };
        self.abandon(io, requests);
        if self.is_finished() {
            return;
        }
        self.times.move_to(now);
        let full_offer = self.offerer.next(self.times.period().start, now, |time| self.times.next(time));
        self.is_settled = full_offer.is_none();
        let Some(full_offer) = full_offer else { return };
        let offer = full_offer.run;
        // An offer from before `since` may only have served to store the definition.
        if let Some(refused) = self.refused.take_if(|refused| refused.due != offer.due)
            && refused.since < refused.due
            && refused.due < offer.due
        {
            self.reported = refused.due;
            self.report_missed(io, 1, "the run was refused until the next one was due");
        }
        match self.send(io, full_offer, now) {
            Ok(key) => self.await_result(io, requests, key, offer),
            Err(problem) => self.on_refused(io, requests, offer, &problem),
        }
    }

    fn await_result(&mut self, io: &Io, requests: &mut Requests, key: Key, offer: Offer) {
        requests.insert(key, self.schedule.name.clone());
        self.request = Some((key, offer));
        self.retry_at = io.cx.now + REQUEST_TIMEOUT;
    }

    fn queue(&self, io: &Io) -> Option<ChannelId> {
        io.broker.catalogue().find(self.schedule.queue.as_str()).filter(|id| !io.broker.is_fenced(*id))
    }

    fn send(&self, io: &mut Io, offer: RunOffer, time: u64) -> Result<Key, Problem> {
        let (key, schedule) = (io.broker.next_key(&mut io.cx), &self.schedule);
        let Some(queue) = self.queue(io) else {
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
        let request = StorageRequest::Offer {
            offer,
            time,
            revision: self.revision,
            group: schedule.group(),
            frame: frame.freeze(),
        };
        io.broker.storage_request(&mut io.cx, tag(key), queue, request);
        Ok(key)
    }

    pub(super) fn on_result(&mut self, io: &mut Io, requests: &mut Requests, notification: Notification) {
        let Some((_, offer)) = self.request.take() else { return };
        self.retry_at = io.cx.now;
        match notification {
            // The result of a deferral.
            _ if self.is_settled => {}
            Notification::Storage(StorageResponse::Written(Written::Offered(result))) => {
                self.on_offered(io, offer, result);
                self.advance(io, requests);
            }
            Notification::Storage(StorageResponse::Written(Written::Overdue(overdue))) => self.on_overdue(io, overdue),
            Notification::Storage(StorageResponse::Failed(error)) => {
                self.on_refused(io, requests, offer, &Problem::storage(error))
            }
            Notification::Opened(Err(error)) => self.on_refused(io, requests, offer, &error.into()),
            Notification::Storage(StorageResponse::Written(Written::Outdated)) => self.is_settled = true,
            Notification::Storage(StorageResponse::Written(Written::TakenOver)) => {
                io.cx.report(Event::ScheduleTakenOver { schedule: self.schedule.name.clone() })
            }
            Notification::Opened(Ok(_)) if self.revision.is_some() && self.queue(io).is_some() => {
                self.advance(io, requests)
            }
            // The next check repeats the offer.
            Notification::Opened(Ok(_)) | Notification::Storage(StorageResponse::Written(Written::OfferAgain)) => {}
            other => debug_assert!(false, "{other:?} is not the result of an offer"),
        }
    }

    fn on_refused(&mut self, io: &mut Io, requests: &mut Requests, offer: Offer, problem: &Problem) {
        self.retry_at = io.cx.now + RETRY_INTERVAL;
        if self.refused.replace(offer).is_none() {
            let (schedule, channel) = (self.schedule.name.clone(), self.schedule.queue.to_string());
            // `groupSize` does not apply to runs.
            let is_behind = problem.code == Some(ErrorCode::GroupFull);
            let reason = if is_behind { "An earlier run still waits for a retry." } else { &problem.detail };
            io.cx.report(Event::ScheduleRefused { schedule, channel, reason: reason.to_owned() });
        }
        let (Some(revision), Some(now)) = (self.revision, clock(io)) else { return };
        let wait_ms =
            now.saturating_sub(offer.due.max(offer.since)).clamp(RETRY_INTERVAL.as_millis() as u64, DEFERRAL_MAX_MS);
        let deferral =
            Deferral { until: self.times.period().end.min(now + wait_ms), refused: offer, reported: self.reported };
        let (key, change) =
            (io.broker.next_key(&mut io.cx), ScheduleChange::Defer(self.schedule.name.clone(), revision, deferral));
        io.broker.schedule_request(&mut io.cx, tag(key), ScheduleRequest::Change(change));
        self.await_result(io, requests, key, offer);
        self.is_settled = true;
    }

    /// The next check makes the offer that settles the run.
    fn on_overdue(&mut self, io: &mut Io, overdue: Overdue) {
        if self.offerer.on_overdue(overdue, |time| self.times.next(time)) {
            self.report_missed(io, 1, "the run was overdue when the schedule was edited, and no longer matches it");
        }
    }

    fn on_offered(&mut self, io: &mut Io, offer: Offer, result: Offered) {
        self.offerer.on_offered(offer, result);
        self.refused = None;
        if let Some(stored) = offer.resets {
            self.reported = 0;
            io.cx.report(Event::ScheduleClockReset {
                schedule: self.schedule.name.clone(),
                stored: self.schedule.timetable.display(stored),
            });
        }
        if offer.due <= result.after {
            return;
        }
        io.count(Counter::ScheduleRuns);
        let runs = std::iter::successors(self.times.next(result.after.max(self.reported)), |run| self.times.next(*run));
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
