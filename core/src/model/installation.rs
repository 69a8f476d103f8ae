//! The id by which a node or a cluster owns an outbox table.
//!
//! It is a part of the catalogue, because the ids of the cluster and of the partition change in a recovery.

use std::num::NonZeroU64;

/// A node or a cluster with a data directory. It gets its id when a forwarder first asks for it, or from `wrs restore`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Installation {
    /// A random number.
    pub id: NonZeroU64,
    /// Whether `wrs restore` has created it.
    pub is_restored: bool,
}

impl Installation {
    pub(crate) fn new(random: u64, is_restored: bool) -> Self {
        Installation { id: NonZeroU64::new(random).unwrap_or(NonZeroU64::MIN), is_restored }
    }
}

/// As the outbox's forwarder reads it: the id, and then `restored` if it is.
impl std::fmt::Display for Installation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}{}", self.id, if self.is_restored { " restored" } else { "" })
    }
}
