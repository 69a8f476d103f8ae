//! Decides which waiting rows are retried next.
//!
//! Each lane has a pause, which doubles while the lane is stuck. A round takes the lanes that are most overdue. The table has the rows
//! and their order, so a lane that is missing here is only retried later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::interface::{Stream, Time};
use crate::round::Progress;
use crate::row::{Row, WAIT, channel_of, is_of_channel, is_of_group};
use crate::settings::Settings;
use crate::statement::{LaneRead, READ_BYTES, Statement};

const PAUSE_MIN: Duration = Duration::from_millis(16);
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// Each group can cost a write of the store, so a round takes only this many of one channel.
const GROUPS_MAX: usize = 64;
/// The same while the channel's own lane moves, because all its new rows wait behind that.
const GROUPS_BESIDE_CHANNEL_MAX: usize = 2;
/// A lane that moves is read in this many times the rows that have last left it.
const GROWTH: usize = 4;

#[derive(Debug)]
struct Lane {
    /// `None` while a round has the lane.
    due: Option<Time>,
    pause: Duration,
    stream: Stream,
    /// No row has a lower id. Deleted rows gather before it.
    from: i64,
    /// How many rows the next read asks for.
    rows: usize,
    /// How many of its first rows the last holder of the lease may have sent.
    doubts: usize,
    /// Whether this holder has logged why its rows wait.
    is_logged: bool,
}

#[derive(Debug)]
pub(crate) struct Lanes {
    lanes: BTreeMap<String, Lane>,
    /// No lane of the streams `Retry` and `Slow` is due before these times.
    due: [Time; 2],
    /// The name after which the table's lanes have yet to be listed.
    unlisted: Option<String>,
    /// Whether a lane was left out since the listing began.
    has_overflowed: bool,
    /// The doubts of a lane that is found now.
    doubts: usize,
    rows_max: usize,
    lanes_max: usize,
}

impl Lanes {
    pub(crate) fn new(settings: &Settings, has_doubts: bool) -> Self {
        let Settings { rows_max, lanes_max, .. } = *settings;
        let (unlisted, doubts) = (Some(WAIT.to_owned()), if has_doubts { rows_max } else { 0 });
        let (lanes, due) = (BTreeMap::new(), [Time::MAX; 2]);
        Lanes { lanes, due, unlisted, has_overflowed: false, doubts, rows_max, lanes_max }
    }

    pub(crate) fn may_have_rows(&self) -> bool {
        !self.lanes.is_empty() || self.unlisted.is_some()
    }

    pub(crate) fn has_doubts(&self) -> bool {
        self.doubts > 0 || self.lanes.values().any(|lane| lane.doubts > 0)
    }

    pub(crate) fn is_in_doubt(&self, name: &str) -> bool {
        self.lanes.get(name).is_some_and(|lane| lane.doubts > 0)
    }

    pub(crate) fn due(&self, stream: Stream) -> Time {
        let [retry, slow] = self.due;
        if stream == Stream::Slow { slow } else { retry }
    }

    fn set_due(&mut self, stream: Stream, time: Time) {
        let [retry, slow] = &mut self.due;
        *(if stream == Stream::Slow { slow } else { retry }) = time;
    }

    fn has_room_for_page(&self) -> bool {
        self.lanes.len() + self.rows_max <= self.lanes_max
    }

    fn overflow(&mut self) {
        self.has_overflowed |= self.unlisted.is_some();
        self.list();
    }

    /// Lists the table's lanes, unless that is under way.
    pub(crate) fn list(&mut self) {
        self.unlisted.get_or_insert_with(|| WAIT.to_owned());
    }

    pub(crate) fn next_listing(&self) -> Option<Statement> {
        let after = self.unlisted.clone().filter(|_| self.has_room_for_page())?;
        Some(Statement::ListLanes { after, count: self.rows_max })
    }

    pub(crate) fn on_listed(&mut self, now: Time, names: &BTreeSet<String>) {
        names.iter().for_each(|name| _ = self.add(now, name));
        self.unlisted = names.last().filter(|_| names.len() == self.rows_max).cloned();
        if self.unlisted.is_none() {
            self.doubts = 0;
            if std::mem::take(&mut self.has_overflowed) {
                self.list();
            }
        }
    }

    fn add(&mut self, now: Time, name: &str) -> Option<&mut Lane> {
        if !self.lanes.contains_key(name) {
            if self.lanes.len() >= self.lanes_max {
                self.overflow();
                return None;
            }
            let (due, stream, doubts) = (now + PAUSE_MIN, Stream::Retry, self.doubts);
            let lane = Lane {
                due: Some(due),
                pause: PAUSE_MIN,
                stream,
                from: i64::MIN + 1,
                rows: 1,
                doubts,
                is_logged: false,
            };
            self.lanes.insert(name.to_owned(), lane);
            self.set_due(stream, due.min(self.due(stream)));
        }
        self.lanes.get_mut(name)
    }

    /// A row has moved to a waiting lane. If it became visible late, its id is lower than those that have left the lane.
    pub(crate) fn on_entered(&mut self, now: Time, name: &str, id: i64) {
        if let Some(lane) = self.add(now, name) {
            lane.from = lane.from.min(id);
            lane.rows += 1;
        }
    }

    /// Rows of a lane have failed. Returns whether that must be logged, which it is once per lane.
    pub(crate) fn on_failed(&mut self, name: &str) -> bool {
        self.lanes.get_mut(name).is_none_or(|lane| !std::mem::replace(&mut lane.is_logged, true))
    }

    /// Takes the lanes for a round. Half of it is for those that have been stuck for long, and half for the others, so that neither kind
    /// can crowd out the other.
    pub(crate) fn take(&mut self, now: Time, stream: Stream, blocked: &BTreeSet<String>) -> Vec<LaneRead> {
        let moving = self.lanes.iter().filter(|(name, lane)| is_of_channel(name) && lane.pause == PAUSE_MIN);
        let moving: BTreeSet<String> = moving.map(|(name, _)| channel_of(name).to_owned()).collect();
        let mut due: Vec<_> = self.lanes.iter_mut().filter(|(_, lane)| lane.stream == stream).collect();
        due.retain(|(_, lane)| lane.due.is_some_and(|due| due <= now));
        due.sort_by_key(|(_, lane)| lane.due);
        let (mut taken, mut reads) = (BTreeMap::<(bool, Option<&str>), usize>::new(), Vec::new());
        for (name, lane) in due {
            let (is_old, channel) = (lane.pause == PAUSE_MAX, channel_of(name));
            let groups_max = if moving.contains(channel) { GROUPS_BESIDE_CHANNEL_MAX } else { GROUPS_MAX };
            let of_channel = is_of_group(name).then_some(((is_old, Some(channel)), groups_max));
            let limits = Vec::from_iter(of_channel.into_iter().chain([((is_old, None), self.rows_max.div_ceil(2))]));
            if blocked.contains(channel) {
                lane.due = Some(now + PAUSE_MAX);
            } else if limits.iter().all(|(kind, limit)| taken.get(kind).is_none_or(|count| count < limit)) {
                limits.into_iter().for_each(|(kind, _)| *taken.entry(kind).or_default() += 1);
                lane.due = None;
                reads.push(LaneRead { lane: name.clone(), from: lane.from, count: lane.rows });
            }
        }
        // Each lane gets an equal share of the rows that those which want fewer have left.
        let (mut by_count, mut spare) = (Vec::from_iter(&mut reads), self.rows_max);
        by_count.sort_by_key(|read| std::cmp::Reverse(read.count));
        for (larger, read) in by_count.into_iter().enumerate().rev() {
            read.count = read.count.min(spare / (larger + 1)).max(1);
            spare = spare.saturating_sub(read.count);
        }
        let rest = self.lanes.values().filter(|lane| lane.stream == stream).filter_map(|lane| lane.due);
        self.set_due(stream, rest.min().unwrap_or(Time::MAX));
        reads
    }

    /// Forgets the lanes that a read has found empty. One that has reached its size limit says nothing about those after its last row.
    pub(crate) fn on_read(&mut self, reads: &[LaneRead], rows: &[Row]) {
        let bytes: usize = rows.iter().map(|row| row.data.as_ref().map_or(READ_BYTES, String::len)).sum();
        let mut rows = rows.chunk_by(|one, other| one.lane == other.lane).filter_map(<[Row]>::first).peekable();
        for LaneRead { lane: name, .. } in reads {
            match rows.next_if(|row| row.lane == *name).zip(self.lanes.get_mut(name)) {
                Some((first, lane)) => lane.from = first.id,
                None if bytes >= READ_BYTES && rows.peek().is_none() => {}
                None => _ = self.lanes.remove(name),
            }
        }
    }

    /// Returns a lane that was taken for a round at the time `start`.
    pub(crate) fn put_back(&mut self, now: Time, start: Time, name: &str, progress: Progress) {
        let has_room = self.has_room_for_page();
        let Some(lane) = self.lanes.get_mut(name).filter(|lane| lane.due.is_none()) else { return };
        let Progress { left, is_stuck, is_late, is_refused, .. } = progress;
        if is_stuck && left == 0 && !has_room && self.unlisted.is_some() {
            self.lanes.remove(name);
            return self.overflow();
        }
        if left > 0 {
            lane.pause = PAUSE_MIN;
        } else if is_stuck {
            lane.pause = (2 * lane.pause).min(PAUSE_MAX);
        }
        if !is_late && (is_stuck || left > 0) {
            lane.rows = (GROWTH * left).max(1);
        }
        lane.doubts = if is_refused { 0 } else { lane.doubts.saturating_sub(left) };
        // A slow lane returns after an attempt, so that it waits for other slow ones only while it is slow itself. One that has moved
        // stays, because a slow store would first have to finish the append that the quick retry abandons.
        lane.stream = if is_late && (lane.stream == Stream::Retry || left > 0) { Stream::Slow } else { Stream::Retry };
        let due = match (is_stuck && lane.stream == Stream::Retry, left) {
            (true, _) => now + lane.pause,
            (false, 0) => start,
            (false, _) => now,
        };
        lane.due = Some(due);
        let stream = lane.stream;
        self.set_due(stream, due.min(self.due(stream)));
    }
}
