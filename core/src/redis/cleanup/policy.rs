//! When the cleanup may remove stored messages from Redis, and how much of Redis's time it takes.
//!
//! A *scan* walks a primary's keys in steps, and runs faster when memory is short. It is *fruitless* if it frees almost nothing. A feed's
//! *marks* protect its *backlog*, the messages that it has not copied yet, from removal.

use std::time::Duration;

use crate::model::engine_memory::EngineMemory;
use crate::redis::connections::slots::Address;
use crate::redis::state::context::Context;

/// The speed of a scan, which takes up to four steps a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScanRate {
    pub(super) step_keys: usize,
    /// The time from the end of one scan to the start of the next. Each fruitless scan in a row doubles it, up to `pause_max`.
    pause: Duration,
    pause_max: Duration,
}

impl ScanRate {
    const fn new(step_keys: usize, pause_seconds: u64, pause_seconds_max: u64) -> Self {
        ScanRate {
            step_keys,
            pause: Duration::from_secs(pause_seconds),
            pause_max: Duration::from_secs(pause_seconds_max),
        }
    }

    pub(super) fn pause_after(self, fruitless_scans: u32) -> Duration {
        self.pause.saturating_mul(2u32.saturating_pow(fruitless_scans)).min(self.pause_max)
    }
}

#[derive(Debug)]
pub(super) struct Limits {
    usual_rate: ScanRate,
    short_rate: ScanRate,
    /// Publishes may be waiting for messages to expire, so the pause stays short.
    nearly_full_rate: ScanRate,
    /// The most tasks in flight.
    pub(super) tasks: usize,
    /// The most marks that one call removes. Each can have 100 deleted histories.
    pub(super) step_marks: usize,
    /// How long a primary must be nearly full before the backlogs of feeds are given up. Ordinary trims may free enough meanwhile.
    backlog_grace: Duration,
    /// How long marks must lack their feed before they are removed. Relays write a lost definition back within seconds.
    pub(super) orphan_grace: Duration,
}

const LIMITS: Limits = Limits {
    usual_rate: ScanRate::new(256, 60, 3_600),
    short_rate: ScanRate::new(1_024, 5, 600),
    nearly_full_rate: ScanRate::new(1_024, 5, 60),
    tasks: 256,
    step_marks: 32,
    backlog_grace: Duration::from_secs(30),
    orphan_grace: Duration::from_secs(60),
};
const SMALL_LIMITS: Limits = Limits {
    usual_rate: ScanRate::new(4, 5, 15),
    short_rate: ScanRate::new(6, 1, 8),
    nearly_full_rate: ScanRate::new(6, 1, 4),
    tasks: 3,
    step_marks: 2,
    backlog_grace: Duration::from_secs(15),
    orphan_grace: Duration::from_secs(20),
};

pub(super) fn limits(cx: &Context) -> &'static Limits {
    if cx.has_small_limits { &SMALL_LIMITS } else { &LIMITS }
}

/// How urgently a primary needs memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Pressure {
    Low,
    Short,
    NearlyFull,
    /// It has been nearly full for so long that the backlogs of feeds are given up.
    Overdue,
}

impl Pressure {
    pub(super) fn on(cx: &Context, address: &Address) -> Self {
        let Some(primary) = cx.topology.get(address) else { return Pressure::Low };
        match primary.nearly_full_since() {
            Some(since) if cx.now.since(since) >= limits(cx).backlog_grace => Pressure::Overdue,
            Some(_) => Pressure::NearlyFull,
            None if primary.memory().is_some_and(EngineMemory::is_short) => Pressure::Short,
            None => Pressure::Low,
        }
    }

    pub(super) fn rate(self, cx: &Context) -> ScanRate {
        match self {
            Pressure::Low => limits(cx).usual_rate,
            Pressure::Short => limits(cx).short_rate,
            Pressure::NearlyFull | Pressure::Overdue => limits(cx).nearly_full_rate,
        }
    }
}

/// Whether this relay knows all feeds. Otherwise it must remove no rows, because it would ignore their marks.
pub(super) fn knows_feeds(cx: &Context) -> bool {
    cx.definitions.is_current() && cx.leases.is_held(cx.now)
}
