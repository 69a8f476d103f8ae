//! Sets the state machine's wall clock, and fires the *alarms*, which are the timers of queues on that clock.

use super::{Machine, TIMER_ROWS};
use crate::machine::entry::Effect;
use crate::machine::header::Content;
use crate::machine::inventory;
use crate::machine::keys::Space;
use crate::machine::map::{Map, Result, StoreError};
use crate::machine::update::step_rows;
use crate::machine::wall_clock::ClockReading;
use crate::protocol::ChannelKey;

/// How many rows of a step's budget the search for a channel uses. It may load a block from every run of the store.
pub(super) const CHANNEL_ROWS: usize = 8;

impl Machine {
    pub(super) fn set_clock(&mut self, map: &mut dyn Map, reading: Option<ClockReading>) -> Result<()> {
        self.wall_clock.set(map, reading, self.now.time, self.totals.tasks.delayed > 0)
    }

    pub(crate) fn clock(&self) -> Option<ClockReading> {
        self.wall_clock.reading()
    }

    pub(crate) fn has_converted_delays(&self) -> bool {
        self.wall_clock.is_converted()
    }

    /// Whether anything waits for the wall clock.
    pub(crate) fn has_alarms(&self) -> bool {
        self.alarms.next().is_some()
    }

    /// Returns the log time from which [`Machine::fire_alarms`] has work to do.
    pub(super) fn next_alarm(&self) -> Option<u64> {
        if self.wall_clock.unarmed().is_some() {
            return Some(self.now.time);
        }
        let (due, _) = self.alarms.next()?;
        Some(u64::try_from(self.wall_clock.log_time_of_wall(due.time)).unwrap_or(0).max(self.now.time))
    }

    /// Does one step of the work that is due on the wall clock. It has a budget of its own, so that timers and alarms cannot starve each
    /// other.
    pub(super) fn fire_alarms(&mut self, map: &mut dyn Map, effects: &mut Vec<Effect>) -> Result<()> {
        let mut budget = step_rows();
        while let Some((due, channel)) = self.alarms.next()
            && self.wall_clock.log_time_of_wall(due.time) <= self.now.time.into()
            && budget > 0
        {
            budget = self.update(map, channel, effects, |header, update, _| match &mut header.content {
                Content::Queue(queue) if queue.alarm == due.time => {
                    queue.alarm = 0;
                    update.budget = budget;
                    queue.on_timer(update).map(|()| update.budget.saturating_sub(TIMER_ROWS))
                }
                _ => Err(StoreError::Damaged(format!("channel {:016x} does not match its alarm", channel.0))),
            })?;
        }
        self.arm_converted_queues(map, budget, effects)
    }

    /// The conversion to format 7 has moved the stored delays to the wall clock without visiting a queue. This sets their alarms.
    fn arm_converted_queues(&mut self, map: &mut dyn Map, mut budget: usize, effects: &mut Vec<Effect>) -> Result<()> {
        while let Some(first) = self.wall_clock.unarmed().filter(|_| budget > 0) {
            let channel = inventory::next_channel(map, Space::Data, first)?;
            budget = budget.saturating_sub(CHANNEL_ROWS);
            if let Some(channel) = channel
                && self.headers.get(map, channel)?.counts().delayed > 0
            {
                self.update(map, channel, effects, |_, update, _| {
                    update.wake_at(update.now.time);
                    Ok(())
                })?;
            }
            self.wall_clock.set_unarmed(map, channel.and_then(|channel| channel.0.checked_add(1)).map(ChannelKey))?;
        }
        Ok(())
    }
}
