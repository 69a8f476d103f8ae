//! The pause of a work queue. It lasts until it is resumed, or ends by itself.

use crate::machine::header::{PauseEnds, Queue};
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;

impl Queue {
    /// Pauses the queue until `end` or without one, unless it is already paused for longer.
    pub(in crate::machine) fn pause(&mut self, update: &mut Update, end: Option<Due>) {
        let is_unlimited = self.throttle.is_paused() && self.pause_ends.is_empty();
        match end {
            Some(end) if is_unlimited || update.is_due(end) => return,
            Some(end) => self.pause_ends.add(end),
            None => self.pause_ends = PauseEnds::default(),
        }
        self.throttle.set_paused(true);
        self.end_pause_if_due(update);
    }

    pub(in crate::machine) fn resume(&mut self, update: &Update) {
        if self.throttle.is_paused() {
            self.note_progress(update);
        }
        self.throttle.set_paused(false);
        self.pause_ends = PauseEnds::default();
    }

    /// Otherwise it makes the queue wake at the end of the pause.
    pub(super) fn end_pause_if_due(&mut self, update: &mut Update) {
        match self.pause_ends.iter().find(|end| !update.is_due(*end)) {
            Some(end) => self.wake_when(update, end),
            None if !self.pause_ends.is_empty() => self.resume(update),
            None => {}
        }
    }
}
