//! Slows the storage leader's proposals while a lagging replica catches up, so that the replica succeeds even if publishers are faster than
//! its link or disk.

/// The replica must acknowledge this many bytes for each newly proposed byte.
const SPEEDUP: u64 = 4;
/// Producers do not wait for a replica that has acknowledged nothing for this long.
const PATIENCE_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Throttle {
    is_engaged: bool,
    /// The proposed bytes that the replica's acknowledgements have not yet made up for. Proposals wait until it is 0.
    excess: u64,
    acknowledged_at: u64,
}

impl Throttle {
    /// The throttle stays engaged until the catch-up ends. Otherwise the replica would stay behind by a constant distance.
    pub(super) fn engage(&mut self) {
        self.is_engaged = true;
    }

    pub(super) fn on_acknowledged(&mut self, bytes: u64, at: u64) {
        self.excess = self.excess.saturating_sub(bytes / SPEEDUP);
        self.acknowledged_at = self.acknowledged_at.max(at);
    }

    fn is_active(&self, now: u64) -> bool {
        self.is_engaged && now < self.acknowledged_at + PATIENCE_MS
    }

    pub(super) fn admits(&self, now: u64) -> bool {
        self.excess == 0 || !self.is_active(now)
    }

    pub(super) fn on_proposed(&mut self, now: u64, bytes: u64) {
        if self.is_active(now) {
            self.excess += bytes;
        }
    }
}
