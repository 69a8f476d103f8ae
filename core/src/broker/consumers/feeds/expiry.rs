//! Keeps a source from expiring while it stores messages that wait for a feed.

use std::time::Duration;

use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::store::memory::Replication;
use crate::model::feed::{EXPIRY_DELAY_MAX, FeedKey};

/// Whether a channel that has timed out may be deleted.
#[derive(PartialEq, Eq, Debug)]
pub(in crate::broker) enum Verdict {
    Expires,
    Waits,
    /// The partition knows whether any of these feeds waits.
    Ask(Vec<FeedKey>),
}

/// At the owner of a channel that was last used at `active`.
pub(in crate::broker) fn check(
    bus: &mut Bus,
    replication: &mut Replication,
    channel: ChannelId,
    active: Time,
) -> Verdict {
    let feeds: Vec<_> =
        bus.catalogue.feeds_of(channel).filter(|(_, it)| it.events.message).map(|(_, it)| it.key).collect();
    let timeout = Duration::from_millis(bus.catalogue.channel(channel).and_then(|it| it.timeout_ms).unwrap_or(0));
    let is_overdue = bus.now.since(active) >= timeout + EXPIRY_DELAY_MAX || mutant!(ExpiresAwaitedSource);
    if feeds.is_empty() || is_overdue || bus.retention(channel).is_none() {
        return Verdict::Expires;
    }
    if bus.router.is_durable(channel) {
        return Verdict::Ask(feeds);
    }
    // The log may still be on its way here.
    replication.request_queue(bus, channel);
    let Some((committed, log)) = replication.committed(channel).zip(replication.log(channel)) else {
        return Verdict::Waits;
    };
    let is_awaited = log.first() <= committed && feeds.iter().any(|feed| replication.awaited(channel, *feed) > 0);
    if is_awaited { Verdict::Waits } else { Verdict::Expires }
}
