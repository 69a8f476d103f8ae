//! Measures for how long a condition has been true, separately for each node or session.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;

/// Tracks, for each key, since when some condition has been true.
#[derive(Debug)]
pub(super) struct Since<K: Ord>(BoxedMap<K, Time>);

impl<K: Ord> Default for Since<K> {
    fn default() -> Self {
        Since(BoxedMap::new())
    }
}

impl<K: Ord + Copy> Since<K> {
    /// Records that the condition is now true for exactly these keys. Existing keys keep their start time.
    pub(super) fn update(&mut self, now: Time, keys: impl IntoIterator<Item = K>) {
        let before = std::mem::take(&mut self.0);
        self.0 = keys.into_iter().map(|key| (key, before.get(&key).copied().unwrap_or(now))).collect();
    }

    /// Records that the condition has been true for a key since an earlier time.
    pub(super) fn backdate(&mut self, key: K, since: Time) {
        self.0.insert(key, since);
    }

    /// Sets all start times to `at`, which may be in the future.
    pub(super) fn restart(&mut self, at: Time) {
        for since in self.0.values_mut() {
            *since = at;
        }
    }

    /// Moves all start times forward by `stall`, a period in which this process was paused and that must not count.
    pub(super) fn postpone(&mut self, stall: Duration) {
        for since in self.0.values_mut() {
            *since = *since + stall;
        }
    }

    /// Whether the key's start time is `at` or earlier.
    pub(super) fn is_before(&self, key: K, at: Time) -> bool {
        self.0.get(&key).is_some_and(|since| *since <= at)
    }

    /// Returns the keys whose start time is `at` or earlier.
    pub(super) fn before(&self, at: Time) -> impl Iterator<Item = K> + '_ {
        self.0.iter().filter(move |(_, since)| **since <= at).map(|(key, _)| *key)
    }
}
