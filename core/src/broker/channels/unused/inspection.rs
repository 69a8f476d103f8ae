//! An *inspection* finds out which of the given channels are empty and unused in the whole cluster, and deletes them.
//!
//! It asks for the ends of their histories first and for their last use second, so a message that arrives in between counts as a
//! use. A channel about which anything is unknown is kept. Before a channel is deleted, it gets a *fence*, which holds back new uses,
//! and the store closes it.

use std::time::Duration;

use super::Parts;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::fences::Cause;
use crate::broker::bus::interface::Description;
use crate::broker::channels::statistics::Purpose;
use crate::broker::directory::usage;
use crate::broker::store;
use crate::model::inheritance::Comparison;
use crate::peer_message::{Activity, Ticket};
use crate::users::namespaces::{Namespace, Namespaces};

/// The most channels of one inspection.
pub(super) const CHANNELS_MAX: usize = 256;
/// After this time, what an inspection has learned is too old to act on.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    HistoryEnds,
    Usage,
    /// This many deletions have no outcome yet.
    Deleting(usize),
}

#[derive(Debug)]
pub(super) struct Inspection {
    id: Ticket,
    stage: Stage,
    started: Time,
    /// For how long a channel must have been unused.
    idle_min: Duration,
    /// The most channels to delete.
    wanted: usize,
    deleted: usize,
    /// Further candidates, for when a chosen channel turns out to be in use. The last is the least recently used.
    spare: Vec<ChannelId>,
}

/// Whether a channel may be deleted, as far as shard 0 knows by itself.
pub(super) fn is_candidate(bus: &Bus, namespaces: &Namespaces, channel: ChannelId, idle_min: Duration) -> bool {
    let catalogue = bus.catalogue;
    let Some(settings) = catalogue.channel(channel).filter(|settings| settings.is_created_on_use()) else {
        return false;
    };
    let namespace = || namespaces.get(catalogue.name_of(channel)?.namespace());
    // The next use would not restore settings that someone has changed.
    let has_own_settings = |namespace: &Namespace| {
        let comparison = || Comparison::new(&namespace.settings, bus.config.send_buffer_bytes_max);
        settings.revision > 0 && !comparison().difference(settings).fields.is_empty()
    };
    !bus.router
        .table
        .get(channel)
        .is_some_and(|table_entry| table_entry.has_interest_on_node() || table_entry.has_remote_subscribers)
        && bus.now.since(usage::local_activity(bus, channel).active) >= idle_min
        && catalogue.is_confirmed(channel)
        && !settings.is_customized
        && namespace().is_some_and(|namespace| namespace.settings.pattern.is_some() && !has_own_settings(namespace))
        && catalogue.hooks().of(channel).next().is_none()
        && catalogue.scoped_tokens().of(channel).next().is_none()
}

impl Inspection {
    pub(super) fn start(
        bus: &mut Bus,
        parts: &mut Parts,
        channels: Vec<ChannelId>,
        idle_min: Duration,
        wanted: usize,
    ) -> Self {
        let id = bus.next_ticket();
        parts.statistics.add_history_ends(bus, parts.readers, None, Purpose::Inspect(id), channels, Vec::new());
        Inspection { id, stage: Stage::HistoryEnds, started: bus.now, idle_min, wanted, deleted: 0, spare: Vec::new() }
    }

    pub(super) fn id(&self) -> Ticket {
        self.id
    }

    /// When it is given up. Returns `None` if it has ended.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        Some(self.started + TIMEOUT).filter(|deadline| self.stage != Stage::Deleting(0) && now < *deadline)
    }

    pub(super) fn deleted(&self) -> usize {
        self.deleted
    }

    pub(super) fn on_described(&mut self, bus: &mut Bus, parts: &mut Parts, description: &Description) {
        let channels = description.channels.iter().copied();
        match self.stage {
            _ if self.deadline(bus.now).is_none() => {}
            Stage::HistoryEnds => {
                let is_empty = |channel: &ChannelId| {
                    !store::deletes_messages(bus, *channel)
                        || description.ends.get(channel).is_some_and(|end| end.offset == 0)
                };
                let empty = channels.filter(is_empty).collect();
                self.stage = Stage::Usage;
                parts.statistics.query(bus, parts.readers, Purpose::Inspect(self.id), empty);
            }
            Stage::Usage => {
                let mut unused: Vec<_> = channels.zip(description.counts.iter().copied()).collect();
                unused.retain(|(channel, activity)| self.is_unused(bus, parts, *channel, *activity));
                unused.sort_by_key(|(_, activity)| activity.active);
                self.spare = unused.into_iter().rev().map(|(channel, _)| channel).collect();
                let fenced = (0..self.wanted).take_while(|_| self.fence_next(parts)).count();
                self.stage = Stage::Deleting(fenced);
            }
            Stage::Deleting(_) => debug_assert!(false, "no query is pending"),
        }
    }

    /// A use since the start may have been a message, which the end of the history did not show.
    pub(super) fn is_unused(&self, bus: &Bus, parts: &Parts, channel: ChannelId, activity: Activity) -> bool {
        activity.clients == 0
            && activity.active < self.started
            && bus.now.since(activity.active) >= self.idle_min
            && is_candidate(bus, parts.namespaces, channel, self.idle_min)
    }

    /// Returns false if no channel is left.
    fn fence_next(&mut self, parts: &mut Parts) -> bool {
        let cause = Cause::Inspection(self.id);
        std::iter::from_fn(|| self.spare.pop()).any(|channel| parts.fencing.add(channel, cause))
    }

    pub(super) fn on_settled(&mut self, parts: &mut Parts, is_deleted: bool) {
        self.deleted += usize::from(is_deleted);
        if let Stage::Deleting(pending) = self.stage
            && (is_deleted || !self.fence_next(parts))
        {
            self.stage = Stage::Deleting(pending.saturating_sub(1));
        }
    }
}
