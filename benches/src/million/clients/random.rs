//! The random choices of the clients, which are the same in every run.

/// A linear congruential generator with the constants of Knuth's MMIX.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Random(seed)
    }

    /// A number below `limit`, or 0 if that is 0.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((u128::from(self.0) * u128::from(limit)) >> 64) as u64
    }

    pub(crate) fn choose(&mut self, items: &[usize]) -> Option<usize> {
        items.get(self.below(items.len() as u64) as usize).copied()
    }
}
