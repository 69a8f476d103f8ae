//! Finds out, in bounded steps, which channels this shard owns after a membership change.
//!
//! The shard seals the old epoch only afterwards, so nothing is decided on a half-updated shard.

use super::bus::{Bus, Timer};
use super::expiry;
use super::history::Keeper;
use super::replication::Replication;
use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;

/// Channels in one step, as a multiple of the channels in one chunk of a list.
const CHUNKS_PER_STEP: usize = 8;

/// How far the pass through the catalogue has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Progress {
    #[default]
    Done,
    After(Option<ChannelId>),
}

#[derive(Debug, Default)]
pub(super) struct Rebalance {
    progress: Progress,
    /// The primaries' state of the old epoch, which is freed step by step.
    retired: std::collections::btree_map::IntoIter<ChannelId, Keeper>,
    timer: Option<Time>,
}

impl Rebalance {
    pub(super) fn is_done(&self) -> bool {
        self.progress == Progress::Done
    }

    pub(super) fn start(&mut self, bus: &mut Bus, replication: &mut Replication) {
        (self.retired, self.progress) = (replication.hold().into_iter(), Progress::After(None));
        self.step(bus, replication);
    }

    /// Returns whether this step has completed the pass.
    pub(super) fn on_timer(&mut self, bus: &mut Bus, replication: &mut Replication) -> bool {
        self.timer = None;
        let was_done = self.is_done();
        self.step(bus, replication);
        !was_done && self.is_done()
    }

    fn step(&mut self, bus: &mut Bus, replication: &mut Replication) {
        let size = bus.config.list_chunk.max(1) * CHUNKS_PER_STEP;
        self.retired.by_ref().take(size).for_each(drop);
        if let Progress::After(mut last) = self.progress {
            let mut count = 0;
            for (channel, _) in bus.catalogue.range(last).take(size) {
                replication.forget_ended_publishers(bus, channel);
                assign(bus, channel);
                (last, count) = (Some(channel), count + 1);
            }
            self.progress = if count < size { Progress::Done } else { Progress::After(last) };
        }
        if !self.is_done() || self.retired.len() > 0 {
            bus.set_timer(&mut self.timer, Timer::Rebalance, Some(next_iteration(bus.now)));
        }
    }
}

/// Resets the owner's state of a channel: empty if this shard owns it, none otherwise.
fn assign(bus: &mut Bus, channel: ChannelId) {
    if !bus.router.is_home(channel) {
        return expiry::disown(bus, channel);
    }
    let owner = bus.router.homes.entry(channel).or_default();
    let timer = std::mem::take(owner).timer;
    owner.timer = timer;
    if mutant!(NeverExpires) {
        expiry::set_timer(bus, channel, None);
    } else if timer.is_none() {
        expiry::start(bus, channel);
    }
}
