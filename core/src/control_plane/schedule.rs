//! When the control plane runs its periodic checks of the cluster, such as those for evictions and joins. One run of them is a *tick*.

use std::time::Duration;

use crate::base::time::Time;

/// The interval of the periodic checks that need no precise timer. An idle single node skips most of them.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which this node compares itself with its entry in the member table.
const MEMBER_UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The periodic work that is due.
#[derive(Debug)]
pub(super) struct Schedule {
    next_tick: Time,
    /// Whether anything has happened since the last tick.
    is_dirty: bool,
    /// Whether the set of nodes to link with may have changed.
    are_links_stale: bool,
    next_member_update: Time,
}

impl Schedule {
    /// Creates a schedule in which everything is due at `now`.
    pub(super) fn new(now: Time) -> Self {
        Schedule { next_tick: now, is_dirty: true, are_links_stale: true, next_member_update: now }
    }

    /// Makes a tick due at `now`, because something has happened that the checks must see.
    pub(super) fn wake(&mut self, now: Time) {
        self.next_tick = now;
        self.is_dirty = true;
        self.are_links_stale = true;
    }

    /// Whether anything has happened since the last tick, so that even an idle node must not skip the next one.
    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Returns the earliest time of the next tick.
    pub(super) fn next_tick(&self) -> Time {
        self.next_tick
    }

    /// Returns whether a tick is due, and if so schedules the next one.
    pub(super) fn take_tick(&mut self, now: Time) -> bool {
        if now < self.next_tick {
            return false;
        }
        self.next_tick = now + TICK_INTERVAL;
        self.is_dirty = false;
        self.are_links_stale = true;
        true
    }

    /// Returns whether the set of nodes to link with may have changed since the last call.
    pub(super) fn take_link_update(&mut self) -> bool {
        std::mem::take(&mut self.are_links_stale)
    }

    /// Returns whether to check this node's entry in the member table now, and if so schedules the next check.
    pub(super) fn take_member_update(&mut self, now: Time) -> bool {
        if now < self.next_member_update {
            return false;
        }
        self.next_member_update = now + MEMBER_UPDATE_INTERVAL;
        true
    }
}
