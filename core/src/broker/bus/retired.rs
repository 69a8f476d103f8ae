//! Frees large collections that are no longer in use (*retired*) a few items at a time, so that dropping them cannot block the event loop.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;

use super::{Bus, StoreTimer, Timer};
use crate::broker::history::Logs;

/// The bytes of a log that count as one item of a step.
const LOG_BYTES_PER_ITEM: usize = 4 << 10;

/// The auto traits of a `Shard`, which a trait object does not have by itself.
pub(in crate::broker) trait Portable: Send + Sync + 'static {}

impl<T: Send + Sync + 'static> Portable for T {}

/// Frees an item on each call of `next`, and yields its cost: 1, plus the number of items nested in it.
type Items = Box<dyn Iterator<Item = usize> + Send + Sync>;

#[derive(Default)]
pub(in crate::broker) struct Retired {
    /// Their items are only dropped, so nobody can observe one that a panic has left inconsistent.
    collections: AssertUnwindSafe<VecDeque<Items>>,
    /// Retired logs, whose timers are still set.
    logs: VecDeque<Logs>,
}

impl Retired {
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.collections.is_empty() && self.logs.is_empty()
    }

    /// Whether logs are left, whose timers could be mistaken for those of new ones.
    pub(in crate::broker) fn has_logs(&self) -> bool {
        !self.logs.is_empty()
    }

    /// Adds a collection of small items.
    pub(in crate::broker) fn add<I: IntoIterator<IntoIter: Portable>>(&mut self, items: I) {
        self.add_nested(items, |_| 0);
    }

    /// Adds a collection whose items hold `entries` further items each.
    pub(in crate::broker) fn add_nested<I: IntoIterator<IntoIter: Portable>>(
        &mut self,
        items: I,
        entries: impl Fn(&I::Item) -> usize + Portable,
    ) {
        self.collections.push_back(Box::new(items.into_iter().map(move |item| 1 + entries(&item))));
    }

    pub(in crate::broker) fn add_logs(&mut self, logs: Logs) {
        self.logs.push_back(logs);
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        let mut left = bus.step_size();
        while left > 0
            && let Some(work) = self.free_next(bus)
        {
            left = left.saturating_sub(work);
        }
    }

    /// Frees one item. Returns its cost, or `None` if nothing is left.
    fn free_next(&mut self, bus: &mut Bus) -> Option<usize> {
        if let Some(logs) = self.logs.front_mut() {
            let Some((channel, mut log)) = logs.pop_first() else { return self.logs.pop_front().map(|_| 0) };
            bus.set_timer(&mut log.timer, Timer::Store(StoreTimer::Retention(channel)), None);
            return Some(1 + log.bytes() / LOG_BYTES_PER_ITEM);
        }
        self.collections.front_mut()?.next().or_else(|| self.collections.pop_front().map(|_| 0))
    }
}
