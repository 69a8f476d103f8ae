//! Advances *log time*, the clock in the log entries by which all replicas expire leases, delays and messages. Only an entry moves that
//! clock, so this also decides when the leader must write an empty entry to reach a deadline.

use crate::machine::Machine;

/// The longest pause between entries while a deadline is pending. A change of leader loses at most this much log time.
pub(super) const HEARTBEAT_MS: u64 = 10_000;
/// The shortest pause before an entry for a deadline, so that a stream of deadlines does not cost a sync each.
pub(super) const DEADLINE_GAP_MS: u64 = 10;

/// Continues from the last entry of the previous leader, at the rate of the monotonic clock.
pub(super) struct LogTime {
    /// The start of the leadership, on the monotonic clock and in log time.
    started: u64,
    base: u64,
    /// When the next entry is needed, in log time.
    due: Option<u64>,
}

impl LogTime {
    pub(super) fn new(now: u64, machine: &Machine) -> Self {
        let mut log_time = LogTime { started: now, base: machine.time(), due: None };
        log_time.observe(machine);
        log_time
    }

    pub(super) fn at(&self, now: u64) -> u64 {
        self.base.saturating_add(now.saturating_sub(self.started))
    }

    /// Stops log time for the `stall_ms` during which the leader's thread was blocked.
    pub(super) fn postpone(&mut self, stall_ms: u64) {
        self.started = self.started.saturating_add(stall_ms);
    }

    /// Takes note of the machine's next deadline.
    pub(super) fn observe(&mut self, machine: &Machine) {
        let last = machine.time();
        self.due = machine.next_due().map(|due| match due <= last {
            true => last,
            false => due.clamp(last.saturating_add(DEADLINE_GAP_MS), last.saturating_add(HEARTBEAT_MS)),
        });
    }

    /// Returns when the next entry is needed, on the monotonic clock.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.due.map(|due| self.on_clock(due))
    }

    /// Returns when a log time is reached, on the monotonic clock.
    pub(super) fn on_clock(&self, time: u64) -> u64 {
        self.started.saturating_add(time.saturating_sub(self.base))
    }
}
