//! Decides what counts as a use of a channel, and records it. Idle timeouts, the *sweep* that deletes empty channels without a timeout, and
//! eviction all rely on this one definition.
//!
//! A use is an event, such as a publish, or a state: a client that waits. Events go to the channel's *directory* (one shard per node),
//! which reports them to the other nodes. A state is known only to the shard that has the client, which is asked before the channel is
//! deleted. `docs/design/expiry.md` has the whole mechanism.

use std::time::Duration;

use super::counts;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::broker::router::table::ChannelEntry;
use crate::model::channel::Channel;
use crate::peer_message::Activity;
use crate::peer_message::directory::DirectoryMessage;

/// How long an empty channel without a timeout must be unused before the sweep deletes it. This equals the default timeout in a
/// namespace.
pub(in crate::broker) const SWEEP_AFTER: Duration = Duration::from_secs(600);
/// A named channel is checked once per timeout for as long as it has clients, so a shorter timeout counts as this one.
pub(super) const NAMED_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The report of a use waits for at most this fraction of the time that was left until the channel would have expired.
const REPORT_DIVISOR: u32 = 20;

/// How long a channel may be unused before it expires.
pub(in crate::broker) fn timeout(channel: &Channel) -> Option<Duration> {
    let timeout = Duration::from_millis(channel.idle_timeout_ms()?);
    Some(if channel.name.is_some() { timeout.max(NAMED_TIMEOUT_MIN) } else { timeout })
}

/// How long a channel is kept after a use, unless it is evicted to make room. `None` if its use does not matter, because only a request
/// deletes it.
#[inline]
pub(in crate::broker) fn lifetime(channel: &Channel) -> Option<Duration> {
    timeout(channel).or_else(|| channel.is_created_on_use().then_some(SWEEP_AFTER))
}

/// Whether waiting clients stop the channel's countdown, and reads restart it.
///
/// The readers of a closable stream do not, so that its timeout ends their wait if the publisher has died. The exceptions are streams
/// whose messages can arrive without restarting the countdown: shared channels, feeds, and channels that a bridge writes to.
pub(in crate::broker) fn is_kept_by_readers(bus: &Bus, channel: ChannelId) -> bool {
    let is_imported =
        || bus.router.exports.as_ref().is_some_and(|exports| exports.imported(bus.catalogue, channel).is_some());
    bus.catalogue.is(channel, |settings| {
        let is_stream = settings.closable && settings.timeout_ms.is_some();
        settings.name.is_some() && (!is_stream || settings.has_indirect_writers() || is_imported())
    })
}

/// Records that a request has used a channel.
pub(in crate::broker) fn record(bus: &mut Bus, channel: ChannelId) {
    if bus.catalogue.channel(channel).and_then(lifetime).is_some() {
        record_publish(bus, channel, None);
    }
}

/// Like [`record`], for clients that other shards do not know of. They keep a named channel in use. On any other, only their messages
/// count, which the router has noted on this shard alone.
pub(in crate::broker) fn record_unannounced(bus: &mut Bus, channel: ChannelId) {
    if bus.catalogue.name_of(channel).is_some() {
        record(bus, channel);
    } else if let Some(at) = bus.catalogue.channel(channel).and_then(lifetime).and(bus.router.table.last_use(channel)) {
        bus.send_to_directory(channel, DirectoryMessage::Used(channel, at, None));
    }
}

/// Like [`record`], for a read of the channel, and for the end of a wait.
pub(in crate::broker) fn record_read(bus: &mut Bus, channel: ChannelId) {
    if is_kept_by_readers(bus, channel) {
        record(bus, channel);
    }
}

/// Like [`record`]. With a `receipt`, [`DirectoryMessage::Counted`] follows unless this shard is the directory. Returns whether it
/// does. The directory therefore knows of every confirmed publish.
pub(in crate::broker) fn record_publish(bus: &mut Bus, channel: ChannelId, receipt: Option<Key>) -> bool {
    let now = bus.now;
    if bus.membership().is_directory(channel) {
        on_use(bus, channel, now);
        return false;
    }
    match bus.entry(channel).filter(|entry| receipt.is_none() && !entry.receivers.is_empty()) {
        // A shard with subscribers is asked for its last use.
        Some(entry) => entry.active = now,
        None => bus.send_to_directory(channel, DirectoryMessage::Used(channel, now, receipt.map(|key| key.0))),
    }
    receipt.is_some()
}

/// At the directory: a channel was used at this time.
pub(in crate::broker) fn on_use(bus: &mut Bus, channel: ChannelId, at: Time) {
    let Some(entry) = bus.catalogue.get(channel) else { return };
    // The table keeps only the last use of an idle history.
    if entry.channel.history.is_none() {
        bus.router.slot_for(bus.catalogue, channel, entry);
    }
    let previous = bus.router.table.record_use(channel, entry.since, at);
    if let Some(lifetime) = lifetime(&entry.channel) {
        counts::report_use(bus, channel, |bus| time_left(bus, previous, lifetime) / REPORT_DIVISOR);
    }
}

/// The least time for which the other nodes keep a channel that this node has last used at `used`.
fn time_left(bus: &Bus, used: Time, lifetime: Duration) -> Duration {
    // A node that has started counts the loading of a channel as its use. The others do not, and may be about to delete it.
    if used <= bus.last_outage() {
        return Duration::ZERO;
    }
    (used + lifetime).since(bus.now)
}

/// Whether the other nodes may be about to delete a channel without a name, as far as this shard knows. Connected clients do not keep it.
pub(super) fn is_overdue(bus: &Bus, channel: ChannelId) -> bool {
    if counts::is_alone(bus) || bus.catalogue.name_of(channel).is_some() {
        return false;
    }
    let Some(lifetime) = bus.catalogue.channel(channel).and_then(lifetime) else { return false };
    bus.router.table.last_use(channel).is_some_and(|used| time_left(bus, used, lifetime).is_zero())
}

/// The countdown of a named channel starts when its subscribers are gone. Returns the current time if subscribers stop this channel's
/// countdown.
pub(in crate::broker) fn restart_countdown(bus: &mut Bus, channel: ChannelId) -> Option<Time> {
    if !is_kept_by_readers(bus, channel) {
        return None;
    }
    bus.entry(channel)?.active = bus.now;
    Some(bus.now)
}

/// Whether a node is still in the cluster. A channel's route lists a node that has left until `departures` removes it.
pub(in crate::broker) fn is_live(bus: &Bus, node: NodeSession) -> bool {
    bus.members().node_of(node).is_some()
}

/// Whether a node that has just left had subscribers on a channel.
fn has_departure(bus: &Bus, entry: &ChannelEntry) -> bool {
    entry.nodes.as_deref().is_some_and(|nodes| nodes.interested.iter().any(|node| !is_live(bus, *node)))
}

/// Whether a client of this shard waits on a channel, or one of a node that has just left.
pub(in crate::broker) fn has_waiters(bus: &Bus, channel: ChannelId) -> bool {
    bus.router.table.get(channel).is_some_and(|entry| {
        entry.is_announced()
            || entry.has_pending_subscriptions()
            || entry.has_pending_requests()
            || has_departure(bus, entry)
    })
}

/// Whether publish-only clients of this shard stop the countdown of a named channel.
fn is_kept_by_publishers(bus: &Bus, channel: ChannelId) -> bool {
    bus.router.table.get(channel).is_some_and(|entry| entry.publishers.is_some())
        && bus.catalogue.is(channel, |settings| settings.name.is_some() && timeout(settings).is_some())
}

/// Any node that leaves can take its latest uses with it, and a node without a lease learns of none. Such a failure therefore counts
/// as a use of every channel. It counts as at most two lifetimes after the `known` use, or a node that keeps crashing would stop all
/// expiry. One lifetime would not be enough, because reports are late, and a node that is cut off confirms publishes while an expiry waits
/// for it.
fn with_unreported_uses(bus: &Bus, channel: ChannelId, known: Time) -> Time {
    let lapse = bus.authority().last_lapse(bus.now);
    let failure = bus.common.last_departure.min(bus.now).max(lapse);
    if failure <= known {
        return known;
    }
    let Some(lifetime) = bus.catalogue.channel(channel).and_then(lifetime) else { return known };
    failure.min(known + lifetime + lifetime)
}

/// The last time at which a channel may have been used, as far as this shard knows.
pub(in crate::broker) fn last_use(bus: &Bus, channel: ChannelId) -> Option<Time> {
    // A node with subscribers reports no uses, because it expects to be asked. Its departure therefore counts as one.
    let has_lost_subscribers = || bus.router.table.get(channel).is_some_and(|entry| has_departure(bus, entry));
    if has_waiters(bus, channel) && (is_kept_by_readers(bus, channel) || has_lost_subscribers()) {
        return Some(bus.now);
    }
    // A part of a multicast has no entry in the table.
    if bus.router.outgoing.awaits_primary(channel) || bus.common.uncounted.contains(channel) {
        return Some(bus.now);
    }
    // Their regular reports are not enough, because the channel's timer can fire first after a pause of the process.
    if is_kept_by_publishers(bus, channel) {
        return Some(bus.now);
    }
    let known = bus.router.table.last_use(channel).map(|known| with_unreported_uses(bus, channel, known));
    known.max(last_use_by_tokens(bus, channel))
}

/// The countdown starts again when the last scoped token with a `ttl` has expired.
fn last_use_by_tokens(bus: &Bus, channel: ChannelId) -> Option<Time> {
    let until = bus.catalogue.kept_by_tokens_until(channel)?;
    Some(bus.now - Duration::from_millis(bus.millis().checked_sub(until)?))
}

/// Whether a channel must not be deleted, however long it has been unused. Every shard knows that from the catalogue.
pub(in crate::broker) fn is_kept(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.is_kept(channel, bus.millis())
}

/// This shard's subscribers of a channel, and its last use. The creation or a change of the channel counts as one.
pub(in crate::broker) fn local_activity(bus: &Bus, channel: ChannelId) -> Activity {
    let changed = bus.catalogue.get(channel).map_or(Time::ZERO, |entry| entry.since);
    // The clients that an outage has closed need time to reconnect, and an evicted node has forgotten all uses.
    let start = changed.max(bus.last_outage());
    let active = last_use(bus, channel).unwrap_or(Time::ZERO).max(with_unreported_uses(bus, channel, start));
    Activity { clients: bus.subscriber_count(channel) as u64, active }
}
