//! The control plane's clock. Time during which this node was stalled does not count towards its timeouts for other
//! nodes.
//!
//! Leases and the waits derived from them are not adjusted, because they protect against this node's pauses and need
//! real time. The module `contact` keeps a leader from evicting nodes after a pause.

use std::time::Duration;

use super::Cluster;
use crate::base::time::Time;

/// A deadline that is missed by this much means that the process or its machine was not running.
const STALL_MIN: Duration = Duration::from_millis(250);

impl Cluster {
    /// Sets the current time. If the node has stalled, extends its timeouts by the duration of the stall.
    pub(super) fn advance(&mut self, now: Time) {
        // Before its first input the node has not read a clock.
        if now.since(self.now) >= STALL_MIN
            && self.now > Time::ZERO
            && let Some(stall) = self.deadline().map(|due| now.since(due.max(self.now)))
            && stall >= STALL_MIN
        {
            self.stalled = self.stalled.max(stall);
            // All nodes may have stalled together. If each ended its session, they would lose the histories in memory.
            if !self.departures.is_leaving() {
                self.lease.note_no_leader(now);
            }
            self.links.postpone(stall);
            self.proposals.postpone(stall);
            self.postpone_requests(stall);
            self.postpone_merge(stall);
            self.last_member_contact = self.last_member_contact.map(|at| at + stall);
            if let Some(leadership) = &mut self.leadership {
                leadership.membership.postpone(stall);
            }
        }
        self.now = now;
    }

    /// Returns the longest stall since the last call, if it lasted for two heartbeats or more.
    pub(crate) fn take_stall(&mut self) -> Option<Duration> {
        Some(std::mem::take(&mut self.stalled)).filter(|stall| *stall >= self.timeouts.heartbeat * 2)
    }
}
