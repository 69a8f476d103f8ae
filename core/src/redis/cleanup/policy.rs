//! When the cleanup may remove rows, and how much of the engine's time it takes.

use std::time::Duration;

use crate::model::engine_memory::EngineMemory;
use crate::redis::state::context::Context;

/// The speed of a scan, which takes up to four steps a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) step_keys: usize,
    /// The time from the end of one scan to the start of the next.
    pub(super) pause: Duration,
}

#[derive(Debug)]
pub(super) struct Limits {
    pub(super) usual_pace: Pace,
    /// The pace on a primary that is short of memory.
    pub(super) urgent_pace: Pace,
    /// The most tasks in flight.
    pub(super) tasks: usize,
    /// The most marks that one call removes. Each can have 100 deleted histories.
    pub(super) step_marks: usize,
    /// How long the engine must be nearly full before the backlogs of feeds are given up. Ordinary trims may free enough meanwhile.
    pub(super) backlog_grace: Duration,
    /// How long marks must lack their feed before they are removed. Relays write a lost definition back within seconds.
    pub(super) orphan_grace: Duration,
}

const LIMITS: Limits = Limits {
    usual_pace: Pace { step_keys: 256, pause: Duration::from_secs(60) },
    urgent_pace: Pace { step_keys: 1_024, pause: Duration::from_secs(5) },
    tasks: 256,
    step_marks: 32,
    backlog_grace: Duration::from_secs(30),
    orphan_grace: Duration::from_secs(60),
};
const SMALL_LIMITS: Limits = Limits {
    usual_pace: Pace { step_keys: 4, pause: Duration::from_secs(5) },
    urgent_pace: Pace { step_keys: 6, pause: Duration::from_secs(1) },
    tasks: 3,
    step_marks: 2,
    backlog_grace: Duration::from_secs(15),
    orphan_grace: Duration::from_secs(20),
};

pub(super) fn limits(cx: &Context) -> &'static Limits {
    if cx.has_small_limits { &SMALL_LIMITS } else { &LIMITS }
}

pub(super) fn is_any_primary(cx: &Context, holds: fn(EngineMemory) -> bool) -> bool {
    cx.topology.owners().any(|primary| primary.memory().is_some_and(holds))
}

/// Whether this relay may trim histories that it does not write.
///
/// It must know all feeds, or it would ignore their marks. It must also have the same limits as the other relays, or it would undo
/// a reload that raises them. A shortage of memory overrides the latter, because relays can differ for a long time.
pub(super) fn may_trim(cx: &Context) -> bool {
    let knows_feeds = cx.definitions.is_current() && cx.leases.is_held(cx.now);
    knows_feeds && (cx.scripts.retentions().are_agreed() || is_any_primary(cx, EngineMemory::is_short))
}
