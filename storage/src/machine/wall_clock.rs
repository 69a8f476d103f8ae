//! The state machine's wall clock, which is log time plus an *offset* that the leader puts into the log (`leader/clock_offset`).
//!
//! Before storage format 7, that clock is only shown to clients. From then on, delayed tasks and pauses end by it. It can step in both
//! directions, so nothing that deletes data or ends a lease may depend on it.

use serde::{Deserialize, Serialize};

use super::clock::after;
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::{ChannelKey, Wait};

/// The leader's clock lags by the delay of the nodes' reports, so a delay starts at the time of its request if that is later. A node
/// whose clock is ahead prolongs a delay by at most this much.
const REQUEST_LEAD_MAX_MS: u64 = 2_000;

/// What the leader has concluded from the clocks of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    /// The milliseconds since 1970 minus the log time. It is never ahead of all correct clocks.
    pub(crate) offset: u64,
    /// How far the correct time can be ahead of that. It is `None` if the nodes do not agree on the time.
    pub(crate) error_ms: Option<u64>,
}

/// When a wait ends. The two highest bits say on which clock, so an index that is ordered by this has one range for each clock.
///
/// | Bits | The others are |
/// |---|---|
/// | 00 | A log time from before format 7. The [`Conversion`] has turned all of these into times of the wall clock. |
/// | 01 | A log time |
/// | 10 | Milliseconds since 1970 |
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Due(pub(super) u64);

impl Due {
    const LOG_TIME: u64 = 1 << 62;
    const WALL_TIME: u64 = 2 << 62;
    const TIME_MAX: u64 = Due::LOG_TIME - 1;

    fn on(clock: u64, time: u64) -> Self {
        Due(clock | time.min(Due::TIME_MAX))
    }

    pub(super) fn is_wall_time(self) -> bool {
        self.0 >= Due::WALL_TIME
    }

    /// Returns the first value on the next clock.
    pub(super) fn next_clock(self) -> Option<Due> {
        [Due(Due::LOG_TIME), Due(Due::WALL_TIME)].into_iter().find(|first| *first > self)
    }
}

/// A [`Due`] as a time of one of the two clocks.
#[derive(Clone, Copy)]
pub(super) enum Deadline {
    Log(u64),
    Wall(u64),
}

/// The first moment in format 7 at which the nodes agreed on the time. The tasks that were delayed before format 7 keep the delay that
/// they had left then.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Conversion {
    log_time: u64,
    offset: u64,
}

/// The part of the clock that format 7 has added.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Timing {
    reading: Option<ClockReading>,
    /// The log time at which the offset has last changed.
    set_at: u64,
    conversion: Option<Conversion>,
    /// The queues from this channel on may have converted tasks that no alarm covers yet.
    unarmed: Option<ChannelKey>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct WallClock {
    /// The offset from before format 7, which may be that of a wrong clock.
    shown_offset: Option<u64>,
    /// Present from format 7 on.
    timing: Option<Timing>,
}

#[derive(Deserialize)]
struct Stored {
    shown_offset: u64,
    #[serde(deserialize_with = "rows::trailing")]
    timing: Option<Timing>,
}

impl WallClock {
    pub(super) fn open(map: &dyn Map) -> Result<Self> {
        let Some(Stored { shown_offset, timing }) = rows::get(map, &Key::new(Space::WallClock))? else {
            return Ok(WallClock::default());
        };
        let is_unknown = timing.is_some() && shown_offset == 0;
        Ok(WallClock { shown_offset: (!is_unknown).then_some(shown_offset), timing })
    }

    fn write(&self, map: &mut dyn Map) -> Result<()> {
        let (key, shown_offset) = (Key::new(Space::WallClock), self.shown_offset.unwrap_or(0));
        match self.timing {
            Some(_) => rows::put(map, &key, &(shown_offset, self.timing), &[]),
            None => rows::put(map, &key, &shown_offset, &[]),
        }
    }

    pub(super) fn set_offset(&mut self, map: &mut dyn Map, offset: u64) -> Result<()> {
        self.shown_offset = Some(offset).filter(|offset| self.timing.is_none() || *offset > 0);
        self.write(map)
    }

    /// Switches to format 7, and takes the reading at the log time `now` if there is one.
    pub(super) fn set(
        &mut self,
        map: &mut dyn Map,
        reading: Option<ClockReading>,
        now: u64,
        has_delayed_tasks: bool,
    ) -> Result<()> {
        self.shown_offset.take_if(|offset| *offset == 0);
        let timing = self.timing.get_or_insert_default();
        if let Some(ClockReading { offset, error_ms }) = reading {
            if timing.reading.is_none_or(|old| old.offset != offset) {
                timing.set_at = now;
            }
            timing.reading = reading;
            if let (None, Some(error_ms)) = (timing.conversion, error_ms) {
                timing.conversion = Some(Conversion { log_time: now, offset: offset.saturating_add(error_ms) });
                timing.unarmed = has_delayed_tasks.then_some(ChannelKey(0));
            }
        }
        self.write(map)
    }

    /// Whether the store has `Feature::WallClock`.
    pub(super) fn has_wall_delays(&self) -> bool {
        self.timing.is_some()
    }

    pub(super) fn is_converted(&self) -> bool {
        self.timing.as_ref().is_some_and(|timing| timing.conversion.is_some())
    }

    pub(super) fn reading(&self) -> Option<ClockReading> {
        self.timing.as_ref()?.reading
    }

    /// Returns the first channel that may still need an alarm after the conversion.
    pub(super) fn unarmed(&self) -> Option<ChannelKey> {
        self.timing.as_ref()?.unarmed
    }

    pub(super) fn set_unarmed(&mut self, map: &mut dyn Map, first: Option<ChannelKey>) -> Result<()> {
        self.timing.get_or_insert_default().unarmed = first;
        self.write(map)
    }

    /// Returns the milliseconds since 1970 that clients see for a log time.
    pub(super) fn at(&self, time: u64) -> Option<u64> {
        self.reading().map(|reading| reading.offset).or(self.shown_offset).map(|offset| offset.saturating_add(time))
    }

    /// Returns the milliseconds since 1970 that clients see for the end of a wait.
    pub(super) fn wall_time(&self, due: Due) -> Option<u64> {
        match self.deadline(due) {
            Deadline::Log(time) => self.at(time),
            Deadline::Wall(time) => Some(time),
        }
    }

    /// Returns the end of a wait on the storage's clock.
    pub(super) fn due_at(&self, log_time: u64) -> Due {
        if self.has_wall_delays() { Due::on(Due::LOG_TIME, log_time) } else { Due(log_time) }
    }

    /// Returns the end of a wait that starts at the log time `now`. `requested_at` is the time on the requesting node.
    pub(super) fn due(&self, wait: Wait, requested_at: u64, now: u64) -> Due {
        match (wait, self.reading()) {
            (Wait::Until(time), _) if self.is_due(Due::on(Due::WALL_TIME, time), now) => self.due_at(now),
            (Wait::Until(time), _) => Due::on(Due::WALL_TIME, time),
            (Wait::For(delay_ms @ 1..), Some(ClockReading { offset, error_ms: Some(error_ms) })) => {
                let latest = now.saturating_add(offset).saturating_add(error_ms);
                let start = requested_at.clamp(latest, latest.saturating_add(REQUEST_LEAD_MAX_MS));
                Due::on(Due::WALL_TIME, after(start, delay_ms))
            }
            // A clock that is in doubt may be behind, and its correction would end the delay early. Log time can only be late.
            (Wait::For(delay_ms), _) => self.due_at(after(now, delay_ms)),
        }
    }

    pub(super) fn deadline(&self, Due(due): Due) -> Deadline {
        let Some(timing) = &self.timing else { return Deadline::Log(due) };
        match (due & !Due::TIME_MAX, timing.conversion) {
            (0, Some(Conversion { log_time, offset })) if due > log_time => Deadline::Wall(due.saturating_add(offset)),
            (Due::WALL_TIME, _) => Deadline::Wall(due & Due::TIME_MAX),
            _ => Deadline::Log(due & Due::TIME_MAX),
        }
    }

    /// Returns the log time at which the wall clock reaches a time, unless it steps. That is negative for a time long ago. The offset is the
    /// difference of two rounded times, so this adds a millisecond.
    pub(super) fn log_time_of_wall(&self, time: u64) -> i128 {
        self.reading().map_or(u64::MAX.into(), |reading| i128::from(time) + 1 - i128::from(reading.offset))
    }

    /// Like [`WallClock::log_time_of_wall`], for either clock.
    pub(super) fn log_time(&self, due: Due) -> i128 {
        match self.deadline(due) {
            Deadline::Log(time) => time.into(),
            Deadline::Wall(time) => self.log_time_of_wall(time),
        }
    }

    /// Orders the waits of all clocks by their end.
    pub(super) fn order(&self, due: Due) -> (i128, Due) {
        (self.log_time(due), due)
    }

    /// Searches the clock that starts at `first` for the first value that follows `other` in that order.
    pub(super) fn first_after(&self, first: Due, other: Due) -> Due {
        let (mut low, mut high) = (first.0, first.0 + Due::TIME_MAX + 1);
        while low < high {
            let middle = low.midpoint(high);
            if self.order(Due(middle)) > self.order(other) { high = middle } else { low = middle + 1 }
        }
        Due(low)
    }

    pub(super) fn is_due(&self, due: Due, now: u64) -> bool {
        self.log_time(due) <= now.into()
    }

    /// Returns the log time at which a wait has ended. The waits that a step of the clock has passed over end with that step.
    pub(super) fn ended_at(&self, due: Due) -> u64 {
        match self.deadline(due) {
            Deadline::Log(time) => time,
            Deadline::Wall(time) => {
                let set_at = self.timing.map_or(0, |timing| timing.set_at);
                u64::try_from(self.log_time_of_wall(time)).unwrap_or(0).max(set_at)
            }
        }
    }
}
