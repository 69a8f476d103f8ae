//! Stops the idle timeout of a named channel while publish-only clients are connected.
//!
//! The channel's owner asks only shards with subscribers, and the directory. A shard with publish-only clients therefore reports a use twice per
//! timeout.

use std::collections::BTreeMap;
use std::time::Duration;

use super::counts;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};

const INTERVAL_MIN: Duration = Duration::from_millis(100);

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
        let timeout = bus.catalogue.get(channel).and_then(|entry| entry.channel.idle_timeout_ms()).filter(|_| is_due);
        let at = timeout.map(|timeout| bus.now + Duration::from_millis(timeout / 2).max(INTERVAL_MIN));
        bus.set_timer(&mut timer, Timer::PublisherReport(channel), at);
        if timer.is_some() {
            self.timers.insert(channel, timer);
            counts::record_use(bus, channel, None);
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
