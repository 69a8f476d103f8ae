//! The idle timeout of channels, which each channel's owner watches.

use std::time::Duration;

use super::bus::{Bus, Timer};
use super::statistics::local_count;
use crate::base::id::ChannelId;
use crate::base::time::Time;

/// The pause before an idle channel is checked again that the cluster has failed to delete.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A named channel is checked once per timeout for as long as it has clients, so a shorter timeout counts as this one.
const NAMED_TIMEOUT_MS_MIN: u64 = 250;

pub(super) fn set_timer(bus: &mut Bus, channel: ChannelId, at: Option<Time>) {
    if let Some(owner) = bus.router.homes.get_mut(&channel) {
        bus.common.set_timer(&mut owner.timer, Timer::Channel(channel), at);
    }
}

/// Starts watching a channel that this shard now owns.
pub(super) fn start(bus: &mut Bus, channel: ChannelId) {
    if check(bus, channel, bus.now, local_count(bus, channel).active) {
        set_timer(bus, channel, Some(bus.now));
    }
}

/// Returns whether a channel that was last used at `active` had timed out at `at`. Otherwise its timer is armed again.
pub(super) fn check(bus: &mut Bus, channel: ChannelId, at: Time, active: Time) -> bool {
    let Some(timeout) = bus.catalogue.get(channel).and_then(|entry| entry.channel.timeout_ms) else { return false };
    let timeout = if bus.catalogue.name_of(channel).is_some() { timeout.max(NAMED_TIMEOUT_MS_MIN) } else { timeout };
    let deadline = active + Duration::from_millis(timeout);
    if deadline > at {
        set_timer(bus, channel, Some(deadline).filter(|deadline| *deadline < Time::MAX));
    }
    deadline <= at
}

/// Returns whether the channel has timed out as far as this shard knows.
pub(super) fn on_timer(bus: &mut Bus, channel: ChannelId) -> bool {
    if let Some(owner) = bus.router.homes.get_mut(&channel) {
        owner.timer = None;
    }
    check(bus, channel, bus.now, local_count(bus, channel).active)
}

pub(super) fn retry(bus: &mut Bus, channel: ChannelId) {
    if !mutant!(ExpiresOnceOnly) {
        set_timer(bus, channel, Some(bus.now + RETRY_AFTER));
    }
}

/// Drops the owner's state of a channel, if this shard has it.
pub(super) fn disown(bus: &mut Bus, channel: ChannelId) {
    if let Some(mut owner) = bus.router.homes.remove(&channel) {
        bus.set_timer(&mut owner.timer, Timer::Channel(channel), None);
    }
}
