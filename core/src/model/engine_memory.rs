//! The memory usage of a Redis or Valkey primary that stores shared channels, and the thresholds at which the relay reacts to it.

/// The `used_memory` and `maxmemory` of a primary, in bytes. The node reads them every second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EngineMemory {
    used: u64,
    max: u64,
}

impl EngineMemory {
    /// Returns `None` if the primary has no `maxmemory`, which it reports as 0.
    pub(crate) fn new(used: u64, max: u64) -> Option<Self> {
        (max > 0).then_some(EngineMemory { used, max })
    }

    pub(crate) fn max(self) -> u64 {
        self.max
    }

    pub(crate) fn percent(self) -> u64 {
        self.used.saturating_mul(100) / self.max
    }

    /// Whether less than half is in use.
    pub(crate) fn is_ample(self) -> bool {
        self.used < self.free()
    }

    /// Whether the last quarter is in use. The manual recommends keeping it free.
    pub(crate) fn is_short(self) -> bool {
        self.is_above(3, 4)
    }

    /// Whether the last eighth is in use. Publishers then take priority over the backlog of a feed.
    pub(crate) fn is_nearly_full(self) -> bool {
        self.is_above(7, 8)
    }

    pub(crate) fn free(self) -> u64 {
        self.max.saturating_sub(self.used)
    }

    /// Whether more than this fraction of `maxmemory` is in use.
    fn is_above(self, numerator: u64, denominator: u64) -> bool {
        u128::from(self.used) * u128::from(denominator) > u128::from(self.max) * u128::from(numerator)
    }
}
