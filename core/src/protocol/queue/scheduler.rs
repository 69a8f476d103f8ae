//! Decides which schedules need attention. Only shard 0 of the storage leader's node does this.
//!
//! Each such schedule has a [`Progress`], which adds its runs. The schedules of the configuration keep theirs. A stored schedule has one only
//! while it is due: the storage has an index of those, through which a *pass* goes once a second.
//!
//! A pass reads a page of due schedules, and makes all their offers at once, so that they share their log entries and syncs. It reads the next
//! page while those are being stored.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use wrs_storage::protocol::{SchedulePosition, ScheduleQuery, StoredSchedule};

use super::schedule_progress::{Progress, REQUEST_TIMEOUT, Requests, clock};
use super::schedule_times::RunTimesCache;
use super::{ID, tag};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::FIRST_SHARD;
use crate::base::time::Time;
use crate::broker::bus::interface::{Key, Notification};
use crate::model::storage::{ScheduleRequest, StorageResponse};
use crate::protocol::io::{AdapterTimer, Io};
use crate::telemetry::event::Event;
use crate::users::schedules::Schedules;

/// Schedules are checked at multiples of this on the wall clock, so a check falls on each due time. The checks in between detect that this
/// node has become the leader.
const CHECK_INTERVAL_MS: u64 = 250;
/// The most stored schedules that are read at a time. Other writes wait for the offers of up to two pages.
const PAGE_SCHEDULES: u32 = 512;
/// The next page is read while at most this many stored schedules are in progress, however short the last one was.
const IN_PROGRESS_MIN: usize = 32;

/// The state of the pass through the stored schedules that are due.
#[derive(Debug)]
enum Pass {
    /// The last one has ended in this second since 1970.
    Ended(u64),
    /// It waits for a page until this time.
    Reading(Key, Time),
    /// It continues from here when there is room.
    Paused(SchedulePosition),
}

#[derive(Debug)]
pub(super) struct Scheduler {
    /// The schedules of the configuration that this shard runs, or `None` if its node is not the leader.
    configured: Option<Arc<Schedules>>,
    progress: BoxedMap<String, Progress>,
    requests: Requests,
    /// No `progress` has anything to do at these times, in milliseconds since 1970.
    idle: Range<u64>,
    /// Whether the storage existed at the last check.
    has_storage: bool,
    pass: Pass,
    /// The number of schedules in the last page. The storage also limits a page's bytes, so this limits those in progress.
    page_length: usize,
    times: RunTimesCache,
    timer: Option<Time>,
}

impl Default for Scheduler {
    fn default() -> Self {
        let (progress, requests, times) = Default::default();
        Scheduler {
            configured: None,
            progress,
            requests,
            idle: 0..0,
            has_storage: false,
            pass: Pass::Ended(0),
            page_length: 0,
            times,
            timer: None,
        }
    }
}

fn may_have_stored_schedules(io: &Io) -> bool {
    io.broker.catalogue().storage().has_format_7
}

impl Scheduler {
    pub(super) fn contains(&self, key: Key) -> bool {
        self.requests.contains_key(&key) || matches!(self.pass, Pass::Reading(reading, _) if reading == key)
    }

    /// Starts the checks if the node may have schedules.
    pub(super) fn wake(&mut self, io: &mut Io) {
        let has_schedules = !io.broker.schedules().is_empty() || may_have_stored_schedules(io);
        if self.timer.is_none() && has_schedules && io.broker.addr().1 == FIRST_SHARD {
            let delay = Duration::from_millis(CHECK_INTERVAL_MS - clock(io).unwrap_or(0) % CHECK_INTERVAL_MS);
            io.set_timer(&mut self.timer, ID, AdapterTimer::Retry, Some(io.cx.now + delay));
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Io) {
        self.timer = None;
        let now = clock(io).filter(|_| io.broker.is_serving(io.cx.now));
        // Without the storage, the schedules have started by this node's own clock.
        let has_new_storage = std::mem::replace(&mut self.has_storage, io.broker.has_storage()) != self.has_storage;
        if self.configured.is_some() && (now.is_none() || has_new_storage) {
            self.replace_schedules(io, None, 0);
        }
        if let Some(now) = now {
            self.check(io, now);
        }
        self.wake(io);
    }

    fn check(&mut self, io: &mut Io, now: u64) {
        if self.configured.as_ref().is_none_or(|configured| !Arc::ptr_eq(configured, io.broker.schedules())) {
            self.replace_schedules(io, Some(io.broker.schedules().clone()), now);
        }
        if !self.idle.contains(&now) {
            self.progress.retain(|_, progress| {
                progress.advance(io, &mut self.requests);
                !progress.is_finished()
            });
            let ends = self.progress.values().map(|progress| progress.idle_until().unwrap_or(0));
            self.idle = now..ends.min().unwrap_or(u64::MAX);
        }
        self.continue_pass(io);
    }

    /// New definitions start after `since`. The stored schedules that were in progress are still due, so the next pass finds them.
    fn replace_schedules(&mut self, io: &mut Io, schedules: Option<Arc<Schedules>>, since: u64) {
        let mut old = std::mem::take(&mut self.progress);
        for schedule in schedules.iter().flat_map(|schedules| schedules.iter()) {
            let continues = old.get_mut(&schedule.name).is_some_and(|progress| progress.continue_with(schedule));
            let progress = continues.then(|| old.remove(&schedule.name)).flatten();
            let progress = progress.unwrap_or_else(|| Progress::new(schedule.clone(), since));
            self.progress.insert(schedule.name.clone(), progress);
        }
        for progress in old.values_mut() {
            progress.abandon(io, &mut self.requests);
        }
        self.end_pass(io);
        self.configured = schedules;
        self.idle = 0..0;
    }

    fn end_pass(&mut self, io: &mut Io) {
        if let Pass::Reading(key, _) = std::mem::replace(&mut self.pass, Pass::Ended(0)) {
            io.broker.end_storage_requests(&mut io.cx, tag(key));
        }
    }

    /// Reads the next page of due schedules, if it is time for that.
    fn continue_pass(&mut self, io: &mut Io) {
        let Some(configured) = self.configured.as_ref().filter(|_| may_have_stored_schedules(io)) else { return };
        let Some(now) = clock(io) else { return };
        // The results of a page arrive together. So the next one is read at once, or the shard and the storage would take turns.
        let has_room = self.progress.len() <= configured.len() + self.page_length.max(IN_PROGRESS_MIN);
        let after = match &self.pass {
            Pass::Ended(second) if has_room && *second != now / 1_000 => None,
            Pass::Paused(position) if has_room => Some(position.clone()),
            Pass::Reading(_, deadline) if *deadline <= io.cx.now => return self.end_pass(io),
            _ => return,
        };
        let (key, query) = (io.broker.next_key(&mut io.cx), ScheduleQuery::Due { now, after, limit: PAGE_SCHEDULES });
        self.pass = Pass::Reading(key, io.cx.now + REQUEST_TIMEOUT);
        io.broker.schedule_request(&mut io.cx, tag(key), ScheduleRequest::Query(query));
    }

    fn on_due(&mut self, io: &mut Io, stored: StoredSchedule, now: u64) {
        let (name, queue) = (stored.definition.name.clone(), stored.definition.queue.clone());
        self.idle = 0..0;
        if let Some(progress) = self.progress.get_mut(&name) {
            // The configuration has this name, and its next offer takes the schedule over.
            if self.configured.as_ref().is_some_and(|configured| configured.get(&name).is_some()) {
                progress.offer_again();
            }
        } else if let Some(mut progress) = Progress::of_stored(stored, &mut self.times, now) {
            progress.advance(io, &mut self.requests);
            self.progress.insert(name, progress);
        } else {
            let reason = "This version cannot evaluate its expression or its time zone.".to_owned();
            io.cx.report(Event::ScheduleRefused { schedule: name, channel: queue, reason });
        }
    }

    pub(super) fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match (self.requests.remove(&key), notification, clock(io)) {
            (Some(name), notification, _) => {
                let Some(progress) = self.progress.get_mut(&name) else { return };
                progress.on_result(io, &mut self.requests, notification);
                if progress.is_finished() {
                    self.progress.remove(&name);
                }
            }
            (None, Notification::Storage(StorageResponse::Schedules { schedules, next }), Some(now)) => {
                self.pass = next.map_or(Pass::Ended(now / 1_000), Pass::Paused);
                self.page_length = schedules.len();
                for stored in schedules {
                    self.on_due(io, stored, now);
                }
            }
            (None, _, now) => self.pass = Pass::Ended(now.unwrap_or(0) / 1_000),
        }
        self.continue_pass(io);
    }
}
