//! Measures how late the nodes' reports of their clocks reach a leader. A delay can start that much too early.

use std::collections::BTreeMap;

use crate::protocol::{Input, Request};

#[derive(Default)]
pub(super) struct ClockReports {
    /// When each report was sent, by its session and its content.
    sent: BTreeMap<(u64, u64), u64>,
    pub(super) delay_max: u64,
}

impl ClockReports {
    pub(super) fn on_sent(&mut self, session: u64, millis: u64, now: u64) {
        self.sent.insert((session, millis), now);
    }

    /// Of the reports that a node handles in one step, only each session's newest counts.
    pub(super) fn on_step(&mut self, inputs: &[Input], now: u64) {
        let mut delays = BTreeMap::new();
        for input in inputs {
            if let Input::Request { from, request: Request::ReportClock(millis), .. } = input {
                delays.extend(self.sent.get(&(from.session, *millis)).map(|sent| (from.session, now - sent)));
            }
        }
        self.delay_max = delays.into_values().fold(self.delay_max, u64::max);
    }
}
