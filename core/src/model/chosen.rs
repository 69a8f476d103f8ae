//! Which limits of a named channel a request has chosen. A conversion keeps those, and can raise the others. A chosen `timeout` also
//! applies after a change of other settings.

use std::ops::BitOr;

/// A set of limits, with one bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Chosen(u8);

impl Chosen {
    pub(crate) const NONE: Self = Chosen(0);
    pub(crate) const SIZE: Self = Chosen(1);
    pub(crate) const TTL: Self = Chosen(2);
    pub(crate) const BYTES: Self = Chosen(4);
    pub(crate) const TIMEOUT: Self = Chosen(8);

    /// The limits for which the condition holds.
    pub(crate) fn those(limits: [(Self, bool); 4]) -> Self {
        limits.into_iter().filter(|(_, is_chosen)| *is_chosen).fold(Self::NONE, |all, (limit, _)| all | limit)
    }

    pub(crate) fn contains(self, limit: Self) -> bool {
        self.0 & limit.0 != 0
    }

    pub(crate) fn only(self, limits: Self) -> Self {
        Chosen(self.0 & limits.0)
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn from_bits(bits: u8) -> Option<Self> {
        (bits < 16).then_some(Chosen(bits))
    }
}

impl BitOr for Chosen {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Chosen(self.0 | other.0)
    }
}
