//! Decides where the next read starts, so that it passes neither deleted rows nor waiting ones. This module does no I/O.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::row::{Position, WAIT};

/// The fewest rows that a read of waiting rows asks for.
const SWEEP_ROWS_MIN: usize = 16;
/// The pause between two sweeps doubles from the first of these to the second while they publish nothing.
const SWEEP_PAUSE_MIN: Duration = Duration::from_millis(16);
const SWEEP_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A round that changes nothing is followed by a pause of this many times its length, so that waiting rows take a tenth of the time.
const IDLE_FACTOR: u32 = 9;
const ACTIVE_LANES_MAX: usize = 16;

/// An id below which there is no new row, and never will be. The index keeps deleted rows until a vacuum, and a read from its start would
/// pass all of them.
///
/// It is no cursor: rows become visible out of order, so it passes an id only when every transaction that could have taken that id has
/// ended. A transaction has its own number before it takes an id (see `schema.sql`).
#[derive(Default, Debug)]
pub(super) struct Floor {
    floor: i64,
    /// The highest id that has been read.
    highest: i64,
    /// No transaction that is still open has an id up to this one.
    settled: i64,
    /// An id, and a transaction that began after that id had been read.
    checkpoint: Option<(i64, u64)>,
}

impl Floor {
    pub(super) fn get(&self) -> i64 {
        self.floor
    }

    /// A read from the floor has returned these first and last ids.
    pub(super) fn on_read(&mut self, ids: Option<(i64, i64)>) {
        let (first, last) = ids.unwrap_or((i64::MAX, 0));
        self.floor = first.min(self.settled.saturating_add(1)).max(self.floor);
        self.highest = self.highest.max(last);
    }

    /// The rows with these ascending ids are no longer new. As long as no id is missing, no open transaction can have one of them.
    pub(super) fn on_removed(&mut self, ids: &[i64]) {
        ids.iter().for_each(|id| self.floor = self.floor.saturating_add((*id == self.floor).into()));
    }

    /// The forwarder has run the transaction `own`, while `oldest_open` was the oldest that had not ended.
    pub(super) fn on_transaction(&mut self, own: u64, oldest_open: u64) {
        if let Some((id, _)) = self.checkpoint.take_if(|(_, transaction)| *transaction < oldest_open) {
            self.settled = id;
        }
        self.checkpoint.get_or_insert((self.highest, own));
    }

    /// A count of the whole table has found this lowest new row. It is below the floor if its error was cleared, or the ids were restarted.
    pub(super) fn on_lowest(&mut self, id: i64) {
        if id < self.floor {
            *self = Floor::default();
        }
    }
}

/// Visits the waiting lanes in turn. It stays in a lane while the lane's rows leave it, and skips the rest of one that is stuck.
#[derive(Debug)]
pub(super) struct Sweep {
    /// The lane, and the id from which it is read. Without an id, the next lane is read.
    next: (String, Option<i64>),
    rows: usize,
    /// `None` while no row waits.
    due: Option<Instant>,
    pause: Duration,
    has_found_rows: bool,
}

impl Sweep {
    pub(super) fn new(now: Instant) -> Self {
        let next = (WAIT.to_owned(), None);
        Sweep { next, rows: SWEEP_ROWS_MIN, due: Some(now), pause: SWEEP_PAUSE_MIN, has_found_rows: false }
    }

    pub(super) fn may_have_rows(&self) -> bool {
        self.due.is_some()
    }

    /// Where to read, and how many rows, if a read is due.
    pub(super) fn next_read(&self, now: Instant) -> Option<(Position, usize)> {
        let (lane, id) = &self.next;
        self.due.filter(|due| *due <= now).map(|_| ((lane.clone(), id.unwrap_or(i64::MAX)), self.rows))
    }

    /// Makes sure that a complete sweep follows, because rows may wait that no read has found.
    pub(super) fn wake(&mut self, now: Instant) {
        self.has_found_rows = true;
        self.due.get_or_insert(now + SWEEP_PAUSE_MIN);
    }

    /// A row has moved to a waiting lane.
    pub(super) fn on_held(&mut self, lane: &str, id: i64, now: Instant) {
        self.wake(now);
        // A row that became visible late can have a lower id than those that have left the lane.
        if let Some(next) = self.next.1.as_mut().filter(|_| self.next.0 == lane) {
            *next = id.min(*next);
        }
    }

    /// A round of `read` rows up to `last` has ended. `stuck` of them remain in the last lane.
    pub(super) fn on_round(&mut self, (lane, id): Position, read: usize, stuck: usize) {
        self.has_found_rows = true;
        self.next = (lane, (stuck == 0).then_some(id));
        self.rows = (2 * (read - stuck)).max(SWEEP_ROWS_MIN);
    }

    /// Makes the next round short, because new rows wait while it runs.
    pub(super) fn shorten(&mut self) {
        self.rows = SWEEP_ROWS_MIN;
    }

    /// Schedules the next round, after one that has run from `start` until `now`.
    pub(super) fn pace(&mut self, has_advanced: bool, start: Instant, now: Instant) {
        if has_advanced {
            self.pause = SWEEP_PAUSE_MIN;
        }
        let rest = if has_advanced { Duration::ZERO } else { (now - start) * IDLE_FACTOR };
        self.due = Some(now + rest.min(2 * SWEEP_PAUSE_MAX));
    }

    /// A read has found no row, so the sweep is complete.
    pub(super) fn on_end(&mut self, now: Instant) {
        self.next = (WAIT.to_owned(), None);
        self.due = std::mem::take(&mut self.has_found_rows).then_some(now + self.pause);
        self.pause = if self.due.is_some() { (2 * self.pause).min(SWEEP_PAUSE_MAX) } else { SWEEP_PAUSE_MIN };
    }
}

/// The lanes that rows have last entered or left. They are retried between the rounds of the sweep, which can take minutes to return to them.
#[derive(Default, Debug)]
pub(super) struct ActiveLanes {
    /// Each with the time of its next retry, and the pause before that.
    lanes: VecDeque<(String, Instant, Duration)>,
}

impl ActiveLanes {
    pub(super) fn add(&mut self, lane: &str, now: Instant) {
        self.lanes.retain(|(other, ..)| other != lane);
        self.lanes.truncate(ACTIVE_LANES_MAX - 1);
        self.lanes.push_front((lane.to_owned(), now + SWEEP_PAUSE_MIN, SWEEP_PAUSE_MIN));
    }

    /// Where to read, and how many rows, if a retry is due. A lane that does not change is left to the sweep after a few seconds.
    pub(super) fn next_read(&mut self, now: Instant) -> Option<(Position, usize)> {
        let (lane, due, pause) =
            self.lanes.iter_mut().filter(|(_, due, _)| *due <= now).min_by_key(|(_, due, _)| *due)?;
        *pause *= 2;
        *due = now + *pause;
        let from = (lane.clone(), i64::MIN + 1);
        self.lanes.retain(|(.., pause)| *pause <= 2 * SWEEP_PAUSE_MAX);
        Some((from, SWEEP_ROWS_MIN))
    }
}
