//! The event queue, which defines simulated time and a total order of all events.
//!
//! Events with the same time run in insertion order, so a run does not depend on how the heap breaks ties.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A queue of future events, ordered by time.
#[derive(Clone, Debug)]
pub struct Agenda<E> {
    /// Each key packs the time, a sequence number and a slot into one integer, which is cheap to compare.
    heap: BinaryHeap<Reverse<u128>>,
    // Events stay in their slots, so the heap moves only small keys.
    slots: Vec<Option<E>>,
    free: Vec<u32>,
    sequence: u32,
    now: u64,
}

impl<E> Default for Agenda<E> {
    fn default() -> Agenda<E> {
        Agenda { heap: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), sequence: 0, now: 0 }
    }
}

impl<E> Agenda<E> {
    /// The true time in nanoseconds, which is the time of the last event taken.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The number of scheduled events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.heap.len()
    }

    /// Whether no event is scheduled.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }

    /// Schedules `event` for the time `at`, or for now if that is in the past.
    pub fn at(&mut self, at: u64, event: E) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(event);
                slot
            }
            None => {
                self.slots.push(Some(event));
                self.slots.len() as u32 - 1
            }
        };
        self.sequence += 1;
        self.heap
            .push(Reverse(u128::from(at.max(self.now)) << 64 | u128::from(self.sequence) << 32 | u128::from(slot)));
    }

    /// Schedules `event` to happen in `delay` nanoseconds.
    pub fn after(&mut self, delay: u64, event: E) {
        self.at(self.now.saturating_add(delay), event);
    }

    /// The time of the next event.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse(key)| (key >> 64) as u64)
    }

    /// Removes the next event, and advances the time to it.
    pub fn take(&mut self) -> Option<E> {
        let Reverse(key) = self.heap.pop()?;
        let (at, slot) = ((key >> 64) as u64, key as u32);
        self.now = at;
        self.free.push(slot);
        self.slots[slot as usize].take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_instants_keep_their_order() {
        let mut agenda = Agenda::default();
        agenda.at(5, 'b');
        agenda.at(5, 'c');
        agenda.at(1, 'a');
        let order: Vec<char> = std::iter::from_fn(|| agenda.take()).collect();
        assert_eq!(order, ['a', 'b', 'c']);
        assert_eq!(agenda.now(), 5);
        agenda.at(2, 'd');
        assert_eq!(agenda.next_at(), Some(5), "an event in the past happens now");
    }
}
