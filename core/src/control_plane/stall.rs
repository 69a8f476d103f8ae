//! The control plane's clock. It detects a *stall*, a period in which this process or its machine was not running. That time does not
//! count towards this node's timeouts for other nodes, which would otherwise look unresponsive.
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
    pub(crate) fn advance(&mut self, now: Time) {
        if now.since(self.now) >= STALL_MIN {
            self.check_for_stall(now);
        }
        self.now = now;
    }

    fn check_for_stall(&mut self, now: Time) {
        if self.now == Time::ZERO {
            // Before its first input the node has not read a clock.
            self.restart_disk_timeout(now);
            self.erasure.on_first_time(now);
        } else if let Some(stall) = self.deadline().map(|due| now.since(due.max(self.now)))
            && stall >= STALL_MIN
        {
            self.stalled = self.stalled.max(stall);
            self.postpone(now, stall);
        }
    }

    /// Resumes after a pause from `since`, in which the shards loaded the catalogue. Extends the timeouts, but reports no stall.
    pub(crate) fn resume(&mut self, now: Time, since: Time) {
        self.now = now;
        if now.since(since) >= STALL_MIN {
            self.postpone(now, now.since(since));
            // The control plane's disk writes were delayed by the loading, so the disk is not at fault.
            self.restart_disk_timeout(now);
        }
    }

    fn restart_disk_timeout(&mut self, now: Time) {
        if let Some(disk) = &mut self.disk {
            disk.record_response(now);
        }
    }

    fn postpone(&mut self, now: Time, stall: Duration) {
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

    /// Returns the longest stall since the last call, if it lasted for two heartbeats or more.
    pub(crate) fn take_stall(&mut self) -> Option<Duration> {
        Some(std::mem::take(&mut self.stalled)).filter(|stall| *stall >= self.timeouts.heartbeat * 2)
    }
}
