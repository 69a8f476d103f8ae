//! Keeps a channel from expiring while it has publish-only clients, or requests that wait for longer than its idle timeout.
//!
//! Such clients are not announced to other nodes, so a shard that has some reports a use twice per [`usage::lifetime`]. The channel
//! then outlives a crash of their node for long enough that the clients can reconnect. If the channel is close to its expiry, their next
//! message is reported at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{counts, usage};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::{Bus, Timer};

/// The longest `wait` of a poll or lease request. With a longer timeout, it is enough that the start of the wait is reported.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Whether this shard has a request that may wait for longer than the other nodes would keep its channel after a crash.
fn has_long_wait(bus: &Bus, channel: ChannelId) -> bool {
    !counts::is_alone(bus)
        && bus.catalogue.channel(channel).and_then(usage::timeout).is_some_and(|timeout| timeout < WAIT_MAX)
        && bus.router.table.get(channel).is_some_and(|table_entry| table_entry.has_pending_requests())
        && usage::is_kept_by_readers(bus, channel)
}

#[derive(Debug, Default)]
pub(in crate::broker) struct PublisherReports {
    timers: BTreeMap<ChannelId, Option<Time>>,
    /// The channels in `timers` that are close to their expiry, so their next message is reported at once.
    overdue: BTreeSet<ChannelId>,
}

impl PublisherReports {
    /// Reports the use of a channel, and repeats that while it has such clients on this shard.
    pub(in crate::broker) fn report(&mut self, bus: &mut Bus, channel: ChannelId) {
        let mut timer = self.timers.remove(&channel).flatten();
        let has_publishers = bus.router.table.get(channel).is_some_and(|table_entry| table_entry.publishers.is_some());
        let is_due = has_publishers || has_long_wait(bus, channel);
        let lifetime = if is_due { bus.catalogue.channel(channel).and_then(usage::lifetime) } else { None };
        let at = lifetime.map(|lifetime| bus.now + lifetime.max(usage::NAMED_TIMEOUT_MIN) / 2);
        bus.set_timer(&mut timer, Timer::PublisherReport(channel), at);

        self.overdue.remove(&channel);
        if timer.is_some() {
            self.timers.insert(channel, timer);
            usage::record_unannounced(bus, channel);
            if usage::is_overdue(bus, channel) {
                self.overdue.insert(channel);
            }
        }
    }

    /// Whether [`PublisherReports::on_message`] has anything to do.
    #[inline]
    pub(in crate::broker) fn awaits_messages(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// Call this before a message without a receipt is routed, which replaces the channel's last use.
    #[inline(never)]
    pub(in crate::broker) fn on_message(&mut self, bus: &mut Bus, channel: ChannelId) {
        if self.overdue.remove(&channel) {
            usage::record(bus, channel);
        }
    }

    /// A request has started that may wait for a message or task.
    pub(in crate::broker) fn on_wait(&mut self, bus: &mut Bus, channel: ChannelId) {
        if has_long_wait(bus, channel) && !self.timers.contains_key(&channel) {
            self.report(bus, channel);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.timers.remove(&channel);
        self.report(bus, channel);
    }

    /// The timeout may have changed, and the interval of the reports with it.
    pub(in crate::broker) fn on_channel_updated(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.report(bus, channel);
    }

    pub(in crate::broker) fn on_channel_removed(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(mut timer) = self.timers.remove(&channel) {
            self.overdue.remove(&channel);
            bus.set_timer(&mut timer, Timer::PublisherReport(channel), None);
        }
    }
}
