//! An ordered set of timers.
//!
//! Each key has at most one timer, and the caller stores its deadline so that it can be moved. Frequent events such as
//! messages and pongs do not move timers. Instead, a timer that fires early is checked and rearmed.

use crate::base::dense::DenseMap;
use crate::base::time::Time;

/// Timers ordered by deadline, then by key.
#[derive(Debug)]
pub(crate) struct Timers<K> {
    waiting: DenseMap<(Time, K), ()>,
}

impl<K: Ord + Copy> Timers<K> {
    /// Creates an empty set.
    pub(crate) fn new() -> Self {
        Timers { waiting: DenseMap::default() }
    }

    /// Moves the timer of `key` from the deadline in `slot` to `at`, and updates `slot`. `None` cancels the timer.
    #[inline]
    pub(crate) fn set(&mut self, slot: &mut Option<Time>, key: K, at: Option<Time>) {
        if *slot == at {
            return;
        }
        if let Some(old) = slot.take() {
            self.waiting.remove(&(old, key));
        }
        if let Some(new) = at {
            self.waiting.insert((new, key), ());
        }
        *slot = at;
    }

    /// Returns the earliest deadline.
    pub(crate) fn first(&self) -> Option<Time> {
        self.waiting.first_key().map(|(at, _)| *at)
    }

    /// Iterates over the keys that are due at `now`.
    pub(crate) fn due(&self, now: Time) -> impl Iterator<Item = K> {
        self.waiting.keys().take_while(move |(at, _)| *at <= now).map(|(_, key)| *key)
    }

    /// Removes one timer that is due at `now`. The caller must then clear its slot.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<K> {
        let first = *self.waiting.first_key()?;
        if first.0 > now {
            return None;
        }
        self.waiting.remove(&first);
        Some(first.1)
    }
}

impl<K: Ord + Copy> Default for Timers<K> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_deadline_order_and_only_when_due() {
        let mut timers = Timers::new();
        let (mut a, mut b) = (None, None);
        timers.set(&mut a, 'a', Some(Time::from_millis(5)));
        timers.set(&mut b, 'b', Some(Time::from_millis(3)));
        timers.set(&mut a, 'a', Some(Time::from_millis(1)));
        assert_eq!(timers.first(), Some(Time::from_millis(1)));
        assert_eq!(timers.due(Time::from_millis(2)).collect::<Vec<_>>(), ['a']);
        assert_eq!(timers.due(Time::from_millis(3)).collect::<Vec<_>>(), ['a', 'b']);
        assert_eq!(timers.pop_due(Time::from_millis(2)), Some('a'));
        assert_eq!(timers.pop_due(Time::from_millis(2)), None);
        timers.set(&mut b, 'b', None);
        assert_eq!(timers.pop_due(Time::MAX), None);
        assert_eq!(b, None);
    }
}
