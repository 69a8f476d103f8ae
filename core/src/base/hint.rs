//! Where a lookup has found its key, so that the next lookup of that key needs no search.

use std::sync::atomic::{AtomicU32, Ordering};

/// The position at which a lookup last found its key. It is atomic so that a lookup can set it.
#[derive(Debug, Default)]
pub(crate) struct Hint(AtomicU32);

impl Hint {
    #[inline]
    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, place: u32) {
        self.0.store(place, Ordering::Relaxed);
    }
}
