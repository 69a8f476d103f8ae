//! Finds out, in bounded steps, which channels this shard owns after a membership change.
//!
//! The shard seals the old epoch only afterwards, so nothing is decided on a half-updated shard.

use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::channels::expiry;
use crate::broker::store::HistoryStore;

/// How far the pass through the catalogue has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Progress {
    #[default]
    Done,
    After(Option<ChannelId>),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Rebalance {
    progress: Progress,
}

impl Rebalance {
    pub(in crate::broker) fn is_done(&self) -> bool {
        self.progress == Progress::Done
    }

    pub(in crate::broker) fn start(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        self.progress = Progress::After(None);
        self.step(bus, store);
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        let size = bus.step_size();
        if let Progress::After(mut last) = self.progress {
            let mut count = 0;
            for (channel, _) in bus.catalogue.range(last).take(size) {
                store.forget_ended_publishers(bus, channel);
                assign(bus, channel);
                last = Some(channel);
                count += 1;
            }
            self.progress = if count < size { Progress::Done } else { Progress::After(last) };
        }
    }
}

/// Resets the owner's state of a channel: empty if this shard owns it, none otherwise.
fn assign(bus: &mut Bus, channel: ChannelId) {
    if !bus.membership().is_owner(channel) {
        return expiry::disown(bus, channel);
    }
    let owner = bus.router.owners.entry(channel).or_default();
    let timer = std::mem::take(owner).timer;
    owner.timer = timer;
    if timer.is_none() {
        expiry::start(bus, channel);
    }
}
