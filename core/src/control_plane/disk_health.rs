//! Handles a failing disk: one that is full, rejects writes or does not respond. It affects only its own node.
//!
//! Messages need no disk, so the node keeps relaying them. It rejects its own clients' changes and gives the reason. The
//! cluster continues without it, as `health` describes. If all nodes share one full disk, none is evicted and only changes wait.
//!
//! Invariant: nothing is reported as stored unless it is. A change that was in flight when the failure started is
//! either made or reported as unknown. Later changes are rejected and definitely not made.

use std::time::Duration;

use super::schedule::TICK_INTERVAL;
use super::wire::Refusal;
use super::{Cluster, Directive};
use crate::base::time::Time;
use crate::model::members::NodeChange;
use crate::model::operator::DiskTrouble;
use crate::telemetry::event::Event;

/// The minimum interval between log lines about an intermittently failing disk.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// An ongoing disk failure.
#[derive(Debug)]
struct Failure {
    what: DiskTrouble,
    why: String,
    since: Time,
    /// The last log index when the failure started. Nodes that have stored this entry have healthy disks, so a leader
    /// may transfer leadership to one of them.
    entry: u64,
    /// Whether the failure was logged.
    is_logged: bool,
}

/// The health of this node's disk.
#[derive(Debug, Default)]
pub(super) struct DiskHealth {
    /// The error that the host reported. It is cleared when writes succeed again.
    paused: Option<(DiskTrouble, String)>,
    /// When the disk was first found to be overdue.
    missed: Option<Time>,
    failure: Option<Failure>,
    next_log: Time,
}

impl DiskHealth {
    pub(super) fn failure(&self) -> Option<DiskTrouble> {
        self.failure.as_ref().map(|failure| failure.what)
    }

    /// The last log index when the present failure started.
    pub(super) fn failed_at_entry(&self) -> Option<u64> {
        self.failure.as_ref().map(|failure| failure.entry)
    }
}

impl Cluster {
    /// Records that the disk temporarily rejects writes. `full` means that it has no space, or has just used the last
    /// of it.
    pub(crate) fn store_paused(&mut self, now: Time, full: bool, why: String) {
        self.advance(now);
        let what = if full { DiskTrouble::Full } else { DiskTrouble::Refuses };
        self.disk_health.paused = Some((what, why));
        self.check_disk();
        // Report the failure before acknowledging the writes in flight. Otherwise the leader would take the
        // acknowledgement as a sign that the disk is healthy.
        self.next_heartbeat = now;
        self.send_heartbeat();
    }

    /// Records that the disk accepts writes again, or is still making progress.
    pub(crate) fn storing(&mut self, now: Time) {
        self.advance(now);
        self.disk_health.paused = None;
        self.disk_responded();
    }

    /// Returns the current failure of this node's disk, if any, with the system's error message.
    pub(crate) fn disk_trouble(&self) -> Option<(DiskTrouble, &str)> {
        self.disk_health.failure.as_ref().map(|failure| (failure.what, failure.why.as_str()))
    }

    pub(super) fn disk_responded(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.record_response(self.now);
        }
        self.disk_health.missed = None;
        if self.disk_health.failure.is_some() {
            self.check_disk();
        }
    }

    /// Returns how long the disk may take to respond. In a cluster, a rejected client can try another node, so the
    /// timeout is short. For a single node, waiting is better than rejecting, up to the time after which a cluster
    /// would evict the node.
    fn disk_timeout(&self) -> Duration {
        if self.is_alone() { self.timeouts.disk + self.timeouts.lease } else { self.timeouts.disk }
    }

    /// When to check the disk again, if nothing else happens.
    pub(super) fn disk_deadline(&self) -> Option<Time> {
        let since = self.disk.as_ref()?.silent_since()?;
        self.disk_health.failure.is_none().then(|| since + self.disk_timeout())
    }

    fn is_disk_silent(&mut self) -> bool {
        let since = self.disk.as_ref().and_then(|disk| disk.silent_since());
        if let (Some(Time::ZERO), Some(disk)) = (since, &mut self.disk) {
            // The write was issued before the node first read the clock.
            disk.record_response(self.now);
        }
        let timeout = self.disk_timeout();
        if since.is_none_or(|since| since == Time::ZERO || self.now.since(since) < timeout) {
            self.disk_health.missed = None;
            return false;
        }
        // Wait for one more check: if the node itself was stalled, the disk's responses are only arriving now.
        let missed = *self.disk_health.missed.get_or_insert(self.now);
        self.now.since(missed) >= TICK_INTERVAL
    }

    /// Checks whether the disk works, and acts if that has changed.
    pub(super) fn check_disk(&mut self) {
        let silent = self.is_disk_silent().then_some(DiskTrouble::Silent);
        let found = self.disk_health.paused.as_ref().map(|(what, _)| *what).or(silent);
        if found == self.disk_health.failure() {
            return;
        }
        match found {
            Some(what) => self.on_disk_failure(what),
            None => self.on_disk_recovery(),
        }
        self.output.push_back(Directive::Disk(self.disk_health.failure()));
        self.next_heartbeat = self.now;
    }

    fn on_disk_failure(&mut self, what: DiskTrouble) {
        let silent = || format!("the disk has not responded for {} ms", self.disk_timeout().as_millis());
        let why = self.disk_health.paused.as_ref().map_or_else(silent, |(_, why)| why.clone());
        if self.disk_health.failure.is_none() && self.leadership.is_some() && !self.is_alone() && self.is_live() {
            // Append a no-op entry. The nodes that store it show that their disks are healthy.
            let (node, member) = (self.me.node, self.own_member());
            self.propose_node(NodeChange::Join { node, member });
        }
        let entry = self.group.as_ref().map_or(0, |group| group.raft.log().last_index());
        let is_logged = self.now >= self.disk_health.next_log
            || self.disk_health.failure.as_ref().is_some_and(|before| before.is_logged);
        if is_logged {
            self.disk_health.next_log = self.now + LOG_INTERVAL;
            self.output.push_back(Directive::Log(Event::DiskPaused { why: why.clone() }));
        }
        self.disk_health.failure = Some(Failure { what, why, since: self.now, entry, is_logged });
    }

    fn on_disk_recovery(&mut self) {
        if self.disk_health.failure.take().is_some_and(|failure| failure.is_logged) {
            self.output.push_back(Directive::Log(Event::DiskResumed));
        }
    }

    /// Returns when the current session ends unless its lease is renewed. A node that is denied a lease because of its
    /// disk need not wait for a new leader, so its session ends earlier.
    pub(super) fn session_deadline(&self) -> Option<Time> {
        let at = self.lease.session_deadline(&self.timeouts)?;
        let denied = self.disk_health.failure.as_ref().filter(|_| self.leadership.is_none() && self.reaches_leader());
        Some(denied.map_or(at, |failure| at.min((failure.since + self.timeouts.lease).max(self.lease.until()))))
    }

    /// Returns the refusal for new changes if they would have to wait for this leader's failing disk.
    pub(super) fn disk_refusal(&self) -> Option<Refusal> {
        self.disk_health.failure()?;
        // With `NotLeader` the change is sent again to the next leader.
        Some(if self.has_healthy_majority(|_| true) { Refusal::NotLeader } else { Refusal::Overloaded })
    }
}
