//! Updates the state of the channels that this shard owns when the live nodes change, which starts a new *epoch*. There are two passes,
//! each spread over iterations of the event loop.
//!
//! [`Release`] visits only the channels that the shard has owned, and runs before the shard reports its subscribers to the next owners (the
//! *seal*), so no owner starts from old state. [`Adoption`] visits the whole catalogue once the epoch is open. No request waits for it,
//! because [`Bus::owner_state`] creates a missing state.

use std::ops::Bound;

use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::channels::expiry;
use crate::broker::router::owner::owner_shard;
use crate::broker::store::HistoryStore;

/// How far a pass has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Progress {
    #[default]
    Done,
    After(Option<ChannelId>),
}

/// Removes the clients from the owner's state of each channel.
#[derive(Debug, Default)]
pub(in crate::broker) struct Release {
    progress: Progress,
}

impl Release {
    pub(in crate::broker) fn is_done(&self) -> bool {
        self.progress == Progress::Done
    }

    /// Starts the pass, and runs its first step.
    pub(in crate::broker) fn start(bus: &mut Bus) -> Self {
        let mut release = Release { progress: Progress::After(None) };
        release.step(bus);
        release
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        let Progress::After(last) = self.progress else { return };
        let size = bus.urgent_step_size();
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut owned = bus.router.owners.range_mut((start, Bound::Unbounded));
        let last = owned.by_ref().take(size).fold(last, |_, (channel, owner)| {
            owner.remove_clients();
            Some(*channel)
        });
        self.progress = if owned.next().is_some() { Progress::After(last) } else { Progress::Done };
    }
}

/// Starts the idle timers of the channels that this shard now owns, and drops the state of the others. It also drops what the logs know
/// about ended nodes.
#[derive(Debug, Default)]
pub(in crate::broker) struct Adoption {
    progress: Progress,
}

impl Adoption {
    pub(in crate::broker) fn is_done(&self) -> bool {
        self.progress == Progress::Done
    }

    /// Starts the pass from the beginning.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        self.progress = Progress::After(None);
        self.step(bus, store);
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        let Progress::After(last) = self.progress else { return };
        let (catalogue, here, shards) = (bus.catalogue, bus.shard(), bus.shards());
        let mut channels = catalogue.range(last).map(|(channel, _)| channel);
        let mut last = last;
        for channel in channels.by_ref().take(bus.step_size()) {
            last = Some(channel);
            // On every node, a channel's id selects the only shard that can be its owner or have its log.
            if owner_shard(channel, shards) == here {
                store.forget_ended_publishers(bus, channel);
                assign(bus, channel);
            }
        }
        self.progress = if channels.next().is_some() { Progress::After(last) } else { Progress::Done };
    }
}

fn assign(bus: &mut Bus, channel: ChannelId) {
    if !bus.membership().is_owner(channel) {
        expiry::disown(bus, channel);
    } else if bus.owner_state(channel).is_some_and(|owner| owner.timer.is_none()) {
        expiry::start(bus, channel);
    }
}
