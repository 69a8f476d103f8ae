//! A queue of items that become due at a virtual time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::time::{NEVER, Nanos};

/// The capacity that an empty queue keeps. Without a limit, a past burst would count as the users' memory.
const IDLE_CAPACITY: usize = 4_096;

/// Yields its items by time. Items with the same time keep their order.
pub(crate) struct Queue<T> {
    entries: BinaryHeap<Entry<T>>,
    pushed: u64,
}

struct Entry<T> {
    /// The time, and the number of the push.
    key: Reverse<(Nanos, u64)>,
    item: T,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Queue { entries: BinaryHeap::new(), pushed: 0 }
    }
}

impl<T> Queue<T> {
    pub(crate) fn push(&mut self, at: Nanos, item: T) {
        self.pushed += 1;
        self.entries.push(Entry { key: Reverse((at, self.pushed)), item });
    }

    /// The time of the first item, or [`NEVER`].
    pub(crate) fn next_at(&self) -> Nanos {
        self.entries.peek().map_or(NEVER, |first| first.key.0.0)
    }

    /// Removes the first item if it is due.
    pub(crate) fn pop(&mut self, now: Nanos) -> Option<T> {
        if self.next_at() > now {
            return None;
        }
        let first = self.entries.pop()?;
        if self.entries.is_empty() {
            self.entries.shrink_to(IDLE_CAPACITY);
        }
        Some(first.item)
    }
}

impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key.cmp(&other.key)
    }
}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl<T> Eq for Entry<T> {}
