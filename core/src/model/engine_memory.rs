//! How full a primary of the engine is.

/// The `used_memory` and `maxmemory` of a primary, in bytes. The link reads them every second.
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

    pub(crate) fn free(self) -> u64 {
        self.max.saturating_sub(self.used)
    }

    /// Whether more than this fraction of `maxmemory` is in use.
    pub(crate) fn is_above(self, numerator: u64, denominator: u64) -> bool {
        u128::from(self.used) * u128::from(denominator) > u128::from(self.max) * u128::from(numerator)
    }
}
