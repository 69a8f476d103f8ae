//! Collects the events about rows, so that each kind is logged at most every few seconds.

use std::time::Duration;

use crate::interface::{Action, Event, Note, Time};
use crate::row::Row;

const LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Note {
    pub(crate) fn add(&mut self, row: &Row, reason: &str) {
        *self = Note { count: self.count + 1, channel: row.channel.clone(), reason: reason.to_owned() };
    }
}

/// What the log has yet to report.
#[derive(Default, Debug)]
pub(crate) struct Notes {
    pub(crate) refused: Note,
    pub(crate) waiting: Note,
    pub(crate) unknown: Note,
    pub(crate) cancelled: Note,
    quiet_until: [Time; 4],
}

impl Notes {
    pub(crate) fn log(&mut self, now: Time, actions: &mut Vec<Action>) {
        let notes = [&mut self.refused, &mut self.waiting, &mut self.unknown, &mut self.cancelled];
        let events = [Event::Refused, Event::Waiting, Event::OutcomeUnknown, Event::Cancelled];
        for ((note, event), quiet_until) in notes.into_iter().zip(events).zip(&mut self.quiet_until) {
            if note.count > 0 && now >= *quiet_until {
                actions.push(Action::Log(event(std::mem::take(note))));
                *quiet_until = now + LOG_INTERVAL;
            }
        }
    }

    /// Lets the next call of [`Notes::log`] report everything.
    pub(crate) fn end_quiet(&mut self) {
        self.quiet_until = Default::default();
    }
}
