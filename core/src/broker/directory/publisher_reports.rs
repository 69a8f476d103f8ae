//! Keeps a named channel in use while publish-only clients are connected.
//!
//! Such clients are not announced to other nodes, so a shard that has some reports a use twice per [`usage::lifetime`]. The channel
//! then outlives a crash of their node for long enough that they can reconnect.

use std::collections::BTreeMap;

use super::usage;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};

#[derive(Debug, Default)]
pub(in crate::broker) struct PublisherReports {
    timers: BTreeMap<ChannelId, Option<Time>>,
}

impl PublisherReports {
    /// Reports a use of a named channel, and repeats that while it has publish-only clients on this shard.
    pub(in crate::broker) fn report(&mut self, bus: &mut Bus, channel: ChannelId) {
        let mut timer = self.timers.remove(&channel).flatten();
        let has_publishers = bus.router.table.get(channel).is_some_and(|table_entry| table_entry.guests.is_some());
        let is_due = has_publishers && bus.catalogue.name_of(channel).is_some();
        let lifetime = bus.catalogue.channel(channel).and_then(usage::lifetime).filter(|_| is_due);
        let at = lifetime.map(|lifetime| bus.now + lifetime / 2);
        bus.set_timer(&mut timer, Timer::PublisherReport(channel), at);
        if timer.is_some() {
            self.timers.insert(channel, timer);
            usage::record(bus, channel);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.timers.remove(&channel);
        self.report(bus, channel);
    }

    pub(in crate::broker) fn remove_channel(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(mut timer) = self.timers.remove(&channel) {
            bus.set_timer(&mut timer, Timer::PublisherReport(channel), None);
        }
    }
}
