//! Tracks a channel's number of subscribers and its last use across the cluster, so that a publish needs no request to another node.
//!
//! Each node keeps both at the channel's *directory*, the one shard that knows where the channel has subscribers.
//!
//! Shards report changes to the directory at once. The directory reports to the other nodes in batches, through shard 0.

use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::{Time, earlier};
use crate::broker::bus::{Bus, Timer};
use crate::broker::router::registrations::Registrations;
use crate::broker::router::table::{ChannelEntry, InterestState};
use crate::peer_message::directory::{DirectoryMessage, Usage};
use crate::peer_message::{Message, PeerId, Unicast};

/// How long a report is delayed to batch it with others. The manual promises its arrival within 250 ms.
const REPORT_DELAY: Duration = Duration::from_millis(100);

pub(super) fn is_alone(bus: &Bus) -> bool {
    bus.members().live_sessions().nth(1).is_none()
}

fn on_this_node(entry: &ChannelEntry) -> u64 {
    let additional = entry.registrations().map_or(0, Registrations::additional_on_shards);
    (entry.receivers.len() + entry.siblings.len()) as u64 + additional
}

/// At the directory: the channel's subscribers in the whole cluster.
pub(in crate::broker) fn total(bus: &Bus, channel: ChannelId) -> u64 {
    let Some(entry) = bus.router.table.get(channel) else { return 0 };
    let remote = 1 + entry.registrations().map_or(0, Registrations::additional_remote);
    on_this_node(entry) + if entry.has_remote_subscribers { remote } else { 0 }
}

// From the shards to the directory.

/// A subscriber of a channel in the catalogue has come or gone. `most` is the larger of this shard's counts before and after.
#[inline]
pub(in crate::broker) fn on_local_change(bus: &mut Bus, channel: ChannelId, most: usize) {
    if bus.membership().is_directory(channel) {
        on_node_change(bus, channel);
    } else if most > 1 {
        let count = bus.subscriber_count(channel) as u64;
        bus.send_to_directory(channel, DirectoryMessage::Subscribers(channel, count));
    }
}

/// At the directory: a sibling has this many subscribers now.
pub(in crate::broker) fn on_shard_count(bus: &mut Bus, shard: ShardId, channel: ChannelId, count: u64) {
    if let Some(entry) = bus.entry(channel) {
        entry.update_registrations(|registrations| registrations.set_shard(shard, count));
        on_node_change(bus, channel);
    }
}

/// At the directory: repeats the counts of these channels for a new node, which assumes one subscriber on each.
pub(in crate::broker) fn report_again(bus: &mut Bus, channels: &[ChannelId]) {
    for &channel in channels {
        if bus.router.table.get(channel).is_some_and(|entry| on_this_node(entry) > 1) {
            on_node_change(bus, channel);
        }
    }
}

/// At the directory: the number of this node's subscribers has changed.
pub(in crate::broker) fn on_node_change(bus: &mut Bus, channel: ChannelId) {
    if is_alone(bus) || bus.catalogue.get(channel).is_none() {
        return;
    }
    let Some(entry) = bus.entry(channel) else { return };
    let has_several = on_this_node(entry) > 1;
    // Other nodes assume one subscriber, unless they have been notified of more.
    if std::mem::replace(&mut entry.reported_several_subscribers, has_several) || has_several {
        report(bus, channel, true, REPORT_DELAY);
    }
}

// From the directory to the other nodes.

/// At the directory: tells the other nodes of a use, after at most `delay_max`.
#[inline]
pub(super) fn report_use(bus: &mut Bus, channel: ChannelId, delay_max: impl FnOnce(&Bus) -> Duration) {
    if !is_alone(bus) {
        let delay = REPORT_DELAY.min(delay_max(bus));
        report(bus, channel, false, delay);
    }
}

fn report(bus: &mut Bus, channel: ChannelId, with_count: bool, delay: Duration) {
    *bus.common.unreported.entry(channel).or_default() |= with_count;
    set_timer(bus, bus.now + delay);
}

fn set_timer(bus: &mut Bus, at: Time) {
    let mut timer = bus.common.report_timer;
    let at = earlier(timer, Some(at));
    if at != timer {
        bus.set_timer(&mut timer, Timer::UsageReport, at);
        bus.common.report_timer = timer;
    }
}

/// Sends the waiting reports in the next iteration of the event loop.
pub(in crate::broker) fn flush(bus: &mut Bus) {
    if !bus.common.unreported.is_empty() {
        set_timer(bus, next_iteration(bus.now));
    }
}

/// Reports the next channels, and continues in the next iteration if more are left.
pub(in crate::broker) fn on_timer(bus: &mut Bus) {
    bus.common.report_timer = None;
    let limit = bus.list_max();
    let channels = std::iter::from_fn(|| bus.common.unreported.pop_first()).take(limit);
    let usage = |(channel, with_count): (ChannelId, bool)| {
        let clients = with_count.then(|| bus.router.table.get(channel).map_or(0, on_this_node));
        Some(Usage { channel, clients, active: bus.router.table.last_use(channel)?.as_nanos() })
    };
    let list: Vec<Usage> = channels.filter_map(usage).collect();
    if !list.is_empty() {
        bus.send_to_shard(FIRST_SHARD, DirectoryMessage::Usage(list));
    }
    flush(bus);
}

/// On shard 0: passes a directory's report on to the other nodes.
pub(in crate::broker) fn on_directory_report(bus: &mut Bus, list: Vec<Usage>) {
    let (mut news, now) = (Vec::new(), bus.now);
    for usage in list {
        let Some(entry) = bus.entry_or_insert(usage.channel) else { continue };
        entry.active = entry.active.max(Time::from_nanos(usage.active));
        // Other nodes ask a node with subscribers for its last use.
        let is_unwatched = entry.nodes.as_ref().is_none_or(|nodes| nodes.announcement == InterestState::No);
        if is_unwatched || usage.clients.is_some() {
            news.push(Usage { active: now.as_nanos().saturating_sub(entry.active.as_nanos()), ..usage });
        }
        bus.remove_if_idle(usage.channel);
    }
    if news.is_empty() {
        return;
    }
    let (report, from) = (Unicast::Usage(news), bus.addr());
    for node in bus.common.known_nodes.clone() {
        if bus.members().node_of(node).is_some() {
            let message = Message::Unicast { to: (node, FIRST_SHARD), from, body: report.clone() };
            bus.router.send_message(PeerId::Node(node), message, None, bus.out);
        }
    }
}

/// On shard 0: handles the report of another node.
pub(in crate::broker) fn on_node_report(bus: &mut Bus, node: NodeSession, list: Vec<Usage>) {
    let now = bus.now.as_nanos();
    for Usage { channel, clients, active } in list {
        let Some(entry) = bus.entry_or_insert(channel) else { continue };
        entry.active = entry.active.max(Time::from_nanos(now.saturating_sub(active)));
        if let Some(count) = clients {
            // The pass that removes a node visits the channels that have this record.
            entry.nodes();
            entry.update_registrations(|registrations| registrations.set_node(node, count));
            update_remote(bus, channel);
        }
        bus.remove_if_idle(channel);
    }
}

/// On shard 0: tells the directory if the number of subscribers on other nodes has changed.
pub(in crate::broker) fn update_remote(bus: &mut Bus, channel: ChannelId) {
    if bus.catalogue.get(channel).is_none() {
        return;
    }
    let is_directory = bus.membership().is_directory(channel);
    let Some(entry) = bus.entry(channel) else { return };
    let on_node =
        |node: &NodeSession| 1 + entry.registrations().map_or(0, |registrations| registrations.additional_on(*node));
    let count = entry.nodes.iter().flat_map(|nodes| &nodes.interested).map(on_node).sum();
    if entry.update_registrations(|registrations| registrations.set_remote(count)) && !is_directory {
        bus.send_to_directory(channel, DirectoryMessage::RemoteSubscribers(channel, count));
    }
}

/// Handles [`DirectoryMessage::RemoteSubscribers`].
pub(in crate::broker) fn on_remote_count(bus: &mut Bus, channel: ChannelId, count: u64) {
    if let Some(entry) = bus.entry_or_insert(channel) {
        entry.update_registrations(|registrations| registrations.set_remote(count));
    }
}
