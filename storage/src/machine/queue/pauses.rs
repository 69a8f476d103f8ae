//! The pause of a work queue. It lasts until it is resumed, or ends by itself.

use crate::machine::header::Queue;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;

impl Queue {
    /// Pauses the queue until `end` or without one, unless it is already paused for longer.
    pub(in crate::machine) fn pause(&mut self, update: &mut Update, end: Option<Due>) {
        let ends_at = |end: Option<Due>| end.map_or(i128::MAX, |end| update.wall_clock.log_time(end));
        let is_paused = self.controls.throttle.is_paused();
        if ends_at(end) > if is_paused { ends_at(self.sharing.paused_until()) } else { update.now.time.into() } {
            self.controls.throttle.set_paused(true);
            self.sharing.set_paused_until(end);
            self.end_pause_if_due(update);
        }
    }

    pub(in crate::machine) fn resume(&mut self, update: &Update) {
        if self.controls.throttle.is_paused() {
            self.note_progress(update);
        }
        self.controls.throttle.set_paused(false);
        self.sharing.set_paused_until(None);
    }

    /// Otherwise it makes the queue wake at the end of the pause.
    pub(super) fn end_pause_if_due(&mut self, update: &mut Update) {
        match self.sharing.paused_until() {
            Some(end) if update.is_due(end) => self.resume(update),
            Some(end) => self.wake_when(update, end),
            None => {}
        }
    }
}
