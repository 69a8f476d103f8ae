//! On shard 0: deletes channels that first use has created and that hold nothing. Their next use creates them again.
//!
//! Reading creates a channel, so one user could otherwise take up all channels of a namespace or of the cluster. A creation that
//! would exceed a limit waits while a [`Search`] looks for such channels, and an [`Inspection`] deletes them. Some
//! channels do not expire by default, so a [`Sweep`] looks for empty ones even below the limits.

mod inspection;
mod search;
mod sweep;

use std::collections::BTreeMap;

use super::fencing::Fencing;
use super::statistics::Statistics;
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::control::{ControlRequests, Proposal};
use crate::broker::bus::interface::Description;
use crate::broker::bus::{Bus, Timer};
use crate::broker::consumers::readers::Readers;
use crate::broker::store::{self, HistoryStore};
use crate::model::catalogue::Command;
use crate::model::channel::Channel;
use crate::peer_message::{Activity, Ticket};
use crate::users::namespaces::Namespaces;
use inspection::Inspection;
use search::Search;
use sweep::Sweep;

/// The other parts of the broker that this one uses.
pub(in crate::broker) struct Parts<'a> {
    pub(in crate::broker) control: &'a mut ControlRequests,
    pub(in crate::broker) fencing: &'a mut Fencing,
    pub(in crate::broker) statistics: &'a mut Statistics,
    pub(in crate::broker) store: &'a mut HistoryStore,
    pub(in crate::broker) readers: &'a mut Readers,
    pub(in crate::broker) namespaces: &'a Namespaces,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct UnusedChannels {
    /// For each namespace that has reached its limit. `None` stands for `WRS_MAX_CHANNELS`.
    searches: BTreeMap<Option<String>, Search>,
    sweep: Sweep,
    timer: Option<Time>,
}

/// Whether a creation would be refused for the limit of a namespace, or with `None` for that of the cluster.
fn is_at_limit(bus: &Bus, namespace: Option<&str>, proposal: &Proposal) -> bool {
    match (namespace, &*proposal.command) {
        (Some(namespace), Command::Create { limits, .. }) => bus.catalogue.namespace_len(namespace) >= limits.total,
        _ => bus.catalogue.len() as u64 >= bus.config.channels_max,
    }
}

impl UnusedChannels {
    /// Passes a proposal on, unless it is a creation that must wait for room.
    pub(in crate::broker) fn submit(&mut self, bus: &mut Bus, parts: &mut Parts, proposal: Proposal) {
        let Command::Create { channel, .. } = &*proposal.command else { return parts.control.submit(bus, proposal) };
        let name = channel.name.as_ref();
        // A new proposal must not take the room that was made for those that wait.
        let must_wait = |namespace: &Option<&str>| {
            is_at_limit(bus, *namespace, &proposal)
                || self.searches.iter().any(|(other, search)| other.as_deref() == *namespace && search.has_waiting())
        };
        let limit = name.map(|name| Some(name.namespace())).into_iter().chain([None]).find(must_wait);
        let exists = || name.is_some_and(|name| bus.catalogue.find(name.as_str()).is_some());
        let Some(namespace) = limit.filter(|_| !exists()).map(|namespace| namespace.map(str::to_owned)) else {
            return parts.control.submit(bus, proposal);
        };
        self.searches.entry(namespace.clone()).or_insert_with(|| Search::new(namespace)).add(bus, parts, proposal);
        self.advance(bus, parts);
    }

    /// A channel was created, or was read from a snapshot.
    pub(in crate::broker) fn on_channel_created(&mut self, bus: &mut Bus, id: ChannelId, channel: &Channel) {
        if bus.is_first_shard()
            && store::is_permanent(channel)
            && channel.is_created_on_use()
            && channel.timeout_ms.is_none()
        {
            let at = earlier(self.timer, Some(self.sweep.add(bus.now, id)));
            bus.set_timer(&mut self.timer, Timer::UnusedChannels, at);
        }
    }

    pub(in crate::broker) fn on_channel_removed(&mut self, channel: ChannelId) {
        self.sweep.remove(channel);
    }

    /// The statistics query of an inspection is complete.
    pub(in crate::broker) fn on_described(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        id: Ticket,
        description: &Description,
    ) {
        self.sweep.on_described(description);
        if let Some(inspection) = self.inspection(id) {
            inspection.on_described(bus, parts, description);
            self.advance(bus, parts);
        }
    }

    /// All shards now hold back new uses of a channel that an inspection has chosen. `activity` is `None` if its use is unknown.
    pub(in crate::broker) fn on_fenced(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        id: Ticket,
        channel: ChannelId,
        activity: Option<Activity>,
    ) {
        let inspection = self.inspection(id).zip(activity);
        if inspection.is_some_and(|(inspection, activity)| inspection.is_unused(bus, parts, channel, activity)) {
            parts.store.close_if_empty(bus, id, channel);
        } else {
            self.on_closed(bus, parts, id, channel, false);
        }
    }

    /// A channel of an inspection is deleted, or stays.
    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, parts: &mut Parts, id: Ticket, is_deleted: bool) {
        if let Some(inspection) = self.inspection(id) {
            inspection.on_settled(parts, is_deleted);
            self.advance(bus, parts);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, parts: &mut Parts) {
        self.timer = None;
        self.advance(bus, parts);
    }

    /// The store has closed a channel of an inspection, or has not.
    pub(in crate::broker) fn on_closed(
        &mut self,
        bus: &mut Bus,
        parts: &mut Parts,
        id: Ticket,
        channel: ChannelId,
        is_closed: bool,
    ) {
        if is_closed {
            let is_irrevocable = bus.catalogue.is(channel, store::is_permanent);
            return parts.fencing.delete(bus, parts.control, channel, is_irrevocable);
        }
        parts.fencing.lift(channel);
        self.on_settled(bus, parts, id, false);
    }

    fn inspection(&mut self, id: Ticket) -> Option<&mut Inspection> {
        self.searches
            .values_mut()
            .filter_map(Search::inspection)
            .chain(self.sweep.inspection())
            .find(|inspection| inspection.id() == id)
    }

    fn advance(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let next = self.searches.values_mut().filter_map(|search| search.advance(bus, parts)).min();
        let next = earlier(next, self.sweep.advance(bus, parts));
        bus.set_timer(&mut self.timer, Timer::UnusedChannels, next);
    }
}
