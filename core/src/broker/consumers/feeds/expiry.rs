//! Delays the expiry of a channel while it stores messages that a feed has yet to copy. A feed is a channel that collects from many others.

use std::time::Duration;

use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::model::feed::{EXPIRY_DELAY_MAX, FeedKey};

/// On the owner of a channel that has timed out, and was last used at `active`: returns the feeds for which its expiry may have to wait.
pub(in crate::broker) fn waiting_feeds(bus: &Bus, channel: ChannelId, active: Time) -> Vec<FeedKey> {
    let feeds: Vec<_> =
        bus.catalogue.feeds_of(channel).filter(|(_, feed)| feed.events.message).map(|(_, feed)| feed.key).collect();
    let timeout =
        Duration::from_millis(bus.catalogue.channel(channel).and_then(|channel| channel.timeout_ms).unwrap_or(0));
    let is_overdue = bus.now.since(active) >= timeout + EXPIRY_DELAY_MAX;
    if is_overdue || bus.retention(channel).is_none() { Vec::new() } else { feeds }
}
