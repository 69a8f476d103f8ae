//! Whether a shard may act as the owner of its channels: the node's lease, and the shard's progress from one epoch to the next.
//!
//! The *lease* is the time until which the cluster lets the node serve. An *epoch* is a period with one set of live nodes. When an epoch
//! begins, the shard uses up the old round-robin assignments (`spend`), reports its state to the next owners (`seal`), and then serves
//! again (`open`). A *node session* is one period of the node's membership in the cluster.

use std::time::Duration;

use crate::base::time::Time;

/// The default is that of a new node session, which has no lease and no open epoch.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Authority {
    lease: Time,
    opened: u64,
    has_opened: bool,
    knows_routes: bool,
    /// The epoch that was open when the lease was lost, or 0. It continues if the lease comes back.
    suspended: u64,
    /// When the first lease arrived, or the last lease that arrived after the previous lease's grace period had ended.
    recovered_at: Time,
    /// When a lease last arrived after the one before had expired.
    lapse_ended_at: Time,
    sealed: u64,
    spent: u64,
}

impl Authority {
    /// For a node that is alone from the start, and therefore needs no lease.
    pub(crate) fn unlimited(epoch: u64) -> Self {
        Authority { lease: Time::MAX, opened: epoch, has_opened: true, knows_routes: true, ..Authority::default() }
    }

    /// When the node's lease expires.
    pub(crate) fn lease(&self) -> Time {
        self.lease
    }

    /// The epoch in which this shard serves the channels it owns, or 0.
    #[inline]
    pub(crate) fn opened(&self) -> u64 {
        self.opened
    }

    /// Whether any epoch has opened in this node session. Only then do all other nodes know the session.
    pub(crate) fn has_opened(&self) -> bool {
        self.has_opened
    }

    /// Whether the node knows on which channels the other nodes have subscribers. It learns that once per node session.
    #[inline]
    pub(crate) fn knows_routes(&self) -> bool {
        self.knows_routes
    }

    pub(crate) fn set_routes_known(&mut self) {
        self.knows_routes = true;
    }

    /// The latest epoch for whose handover this shard has reported its state, or 0.
    #[inline]
    pub(crate) fn sealed(&self) -> u64 {
        self.sealed
    }

    /// Assignments from epochs before this one are ignored.
    #[inline]
    pub(crate) fn spent(&self) -> u64 {
        self.spent
    }

    #[inline]
    pub(crate) fn is_open(&self, epoch: u64) -> bool {
        self.opened > 0 && self.opened == epoch
    }

    /// Whether an epoch has opened and the lease is valid.
    #[inline]
    pub(crate) fn is_serving(&self, now: Time) -> bool {
        self.opened > 0 && now < self.lease
    }

    /// Whether owners may decide, given the current epoch. Until that has opened, their state is being handed over.
    #[inline]
    pub(crate) fn may_decide(&self, now: Time, epoch: u64) -> bool {
        self.opened == epoch && self.is_serving(now)
    }

    /// Takes a lease from the control plane.
    pub(crate) fn renew(&mut self, now: Time, until: Time, grace: Duration) {
        self.recovered_at = self.last_outage(now, grace);
        self.lapse_ended_at = self.last_lapse(now);
        self.lease = until;
    }

    /// The last time at which the lease was expired, however briefly. It is zero if there is none.
    pub(crate) fn last_lapse(&self, now: Time) -> Time {
        if self.lease > Time::ZERO && now >= self.lease { now } else { self.lapse_ended_at }
    }

    /// The last time at which the node had no clients, because its session had no lease yet, or the lease had been expired for
    /// `grace`. It is zero if there is none.
    pub(crate) fn last_outage(&self, now: Time, grace: Duration) -> Time {
        let is_out = self.lease == Time::ZERO || now.since(self.lease) >= grace;
        if is_out { now } else { self.recovered_at }
    }

    /// Closes the open epoch and returns true, if the lease expired at least `grace()` ago.
    #[inline]
    pub(crate) fn suspend_if_expired(&mut self, now: Time, grace: impl FnOnce() -> Duration) -> bool {
        // An epoch may open before the first lease.
        let is_lost = now >= self.lease && self.lease > Time::ZERO && self.opened > 0 && now >= self.lease + grace();
        if is_lost {
            self.suspended = std::mem::take(&mut self.opened);
        }
        is_lost
    }

    /// The lease is back. Opens the suspended epoch again and returns true, if that is the current one.
    pub(crate) fn resume(&mut self, epoch: u64) -> bool {
        let continues = std::mem::take(&mut self.suspended) == epoch && epoch > 0;
        if continues {
            self.opened = epoch;
        }
        continues
    }

    /// Whether an epoch is open, or will be as soon as there is a lease again.
    pub(crate) fn is_open_or_suspended(&self, epoch: u64) -> bool {
        epoch == self.opened.max(self.suspended)
    }

    /// A new epoch has begun. An epoch that is not newer than the sealed one belongs to another cluster, which counts its epochs from the
    /// start.
    pub(crate) fn begin(&mut self, epoch: u64) {
        if epoch <= self.sealed {
            self.sealed = 0;
            self.spent = 0;
        }
    }

    /// All assignments from before this epoch have arrived and were used.
    pub(crate) fn spend(&mut self, epoch: u64) {
        self.spent = epoch;
    }

    pub(crate) fn seal(&mut self, epoch: u64) {
        self.sealed = epoch;
    }

    pub(crate) fn open(&mut self, epoch: u64) {
        self.has_opened = true;
        self.opened = epoch;
        self.suspended = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serving() -> Authority {
        let mut authority = Authority::default();
        authority.open(3);
        authority.renew(Time::ZERO, Time::from_millis(100), std::time::Duration::ZERO);
        authority
    }

    #[test]
    fn owners_decide_only_in_the_open_epoch_and_with_a_lease() {
        let decides = |ms, epoch| serving().may_decide(Time::from_millis(ms), epoch);
        assert_eq!([decides(99, 3), decides(100, 3), decides(99, 4)], [true, false, false]);
        assert!(!Authority::default().may_decide(Time::ZERO, 0));
    }

    #[test]
    fn an_epoch_is_suspended_once_after_the_grace_period() {
        let mut authority = serving();
        let mut suspend = |ms| authority.suspend_if_expired(Time::from_millis(ms), || Duration::from_millis(50));
        assert_eq!([suspend(149), suspend(150), suspend(151)], [false, true, false]);
        assert!(authority.is_open_or_suspended(3) && !authority.is_open(3));
        let mut lost = authority;
        assert!(!lost.resume(4) && !lost.is_open_or_suspended(3), "another epoch has begun");
        assert!({ authority }.resume(3));
    }
}
