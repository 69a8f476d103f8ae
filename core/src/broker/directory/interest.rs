//! Tracks which shards and nodes have subscribers on a channel. Such a shard or node has an *interest*, and together they are the *route*.
//!
//! A shard announces its first subscriber to the channel's [directory](super) and to shard 0, and waits for their acknowledgements, so
//! that no later message misses it. Shard 0 does the same among nodes. Only shard 0 knows which nodes are interested. The other
//! shards with a route know whether any is, and send it one copy for all of them.

use std::ops::Range;

use super::counts;
use super::usage::restart_countdown;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::router::table::{ChannelEntry, InterestState, SlotIndex};
use crate::peer_message::directory::{Change, DirectoryMessage};
use crate::peer_message::{LinkMessage, NodeCommand, PeerId};

fn is_routed_everywhere(bus: &Bus, channel: ChannelId) -> bool {
    bus.router.table.get(channel).is_some_and(ChannelEntry::is_routed_everywhere)
}

/// Whether this shard is the channel's directory, and other shards may have copies of its route.
fn updates_route_copies(bus: &Bus, channel: ChannelId) -> bool {
    bus.shards() > 1 && bus.membership().is_directory(channel) && !is_routed_everywhere(bus, channel)
}

/// The number of acknowledgements that an announcement of this shard needs. Shard 0 gives one for all other nodes.
pub(in crate::broker) fn acknowledgements_needed(bus: &Bus, channel: ChannelId) -> usize {
    let siblings = usize::from(bus.shards()) - 1;
    let on_this_node = match siblings == 0 || is_routed_everywhere(bus, channel) {
        true => siblings,
        false => 1 + usize::from(!bus.is_first_shard()),
    };
    on_this_node + usize::from(notifies_nodes(bus))
}

fn notifies_nodes(bus: &Bus) -> bool {
    bus.is_first_shard() && !bus.common.known_nodes.is_empty()
}

fn send_to_nodes(bus: &mut Bus, message: impl Fn() -> LinkMessage) {
    for node in &bus.common.known_nodes {
        bus.router.forward(PeerId::Node(*node), message(), None, bus.out);
    }
}

/// Tells the shards that track a channel's route whether this one has subscribers.
fn send_to_shards(bus: &mut Bus, channel: ChannelId, has_subscribers: bool, message: impl Fn() -> LinkMessage) {
    if bus.shards() == 1 || is_routed_everywhere(bus, channel) {
        return bus.send_to_siblings(message);
    }
    let (here, directory) = (bus.shard(), bus.membership().directory(channel));
    if here != FIRST_SHARD {
        bus.send_to_shard(FIRST_SHARD, message());
    }
    if here == directory {
        super::publish_change(bus, channel, Change::Shard(here, has_subscribers));
    } else if directory != FIRST_SHARD {
        bus.send_to_shard(directory, message());
    }
}

/// Announces that this shard is about to have subscribers on a channel.
pub(in crate::broker) fn announce(bus: &mut Bus, channel: ChannelId) {
    send_to_shards(bus, channel, true, || LinkMessage::Interest { channel });
    if notifies_nodes(bus) {
        announce_to_nodes(bus, FIRST_SHARD, channel);
    }
}

/// Announces that this shard has no subscribers on a channel any more.
pub(in crate::broker) fn withdraw(bus: &mut Bus, channel: ChannelId) {
    let Some(active) = bus.router.table.get(channel).map(|entry| entry.active) else { return };
    let active = restart_countdown(bus, channel).unwrap_or(active);
    send_to_shards(bus, channel, false, || LinkMessage::Disinterest { channel, active });
    withdraw_from_nodes(bus, channel);
    if !bus.membership().tracks_route(channel)
        && let Some(entry) = bus.entry(channel).filter(|entry| !entry.is_routed_everywhere())
    {
        // The directory no longer updates this copy.
        entry.siblings = Default::default();
        entry.has_remote_subscribers = false;
    }
    bus.remove_if_idle(channel);
}

/// Cancels a pending subscription in the subscription table, and withdraws the interest if it was the last subscription.
pub(in crate::broker) fn release(bus: &mut Bus, channel: ChannelId, slot: SlotIndex) {
    if bus.router.table.refuse(slot) {
        withdraw(bus, channel);
    }
}

/// Handles `LinkMessage::Interest`.
pub(in crate::broker) fn on_interest(bus: &mut Bus, peer: PeerId, channel: ChannelId) {
    match peer {
        PeerId::Shard(shard) => {
            let exists = bus.entry_or_insert(channel).map(|entry| entry.siblings.insert(shard)).is_some();
            if bus.membership().is_directory(channel) {
                counts::on_node_change(bus, channel);
            }
            // Shard 0 acknowledges twice if it is also the directory.
            if updates_route_copies(bus, channel) {
                super::publish_change(bus, channel, Change::Shard(shard, true));
                if !bus.is_first_shard() {
                    return;
                }
            }
            if exists && bus.is_first_shard() {
                return announce_to_nodes(bus, shard, channel);
            }
        }
        PeerId::Node(node) => {
            add_node(bus, node, channel);
            // The node gets its acknowledgement only when all shards here know of its interest.
            if let Some(nodes) = bus.entry_or_insert(channel).map(ChannelEntry::nodes)
                && nodes.siblings_left > 0
            {
                return nodes.to_acknowledge.push(node);
            }
        }
    }
    bus.send_to(peer, LinkMessage::InterestNoted { channel });
}

/// On shard 0: acknowledges the interest of `shard` once all other nodes know of it.
fn announce_to_nodes(bus: &mut Bus, shard: ShardId, channel: ChannelId) {
    let Some(entry) = bus.slot(channel).and_then(|slot| bus.router.table.at(slot)) else { return };
    let is_known = match &mut entry.nodes().announcement {
        InterestState::Yes => true,
        InterestState::Under(_, waiting) => {
            waiting.push(shard);
            false
        }
        // A node that joins later receives all interests at once.
        state @ InterestState::No if bus.common.known_nodes.is_empty() => {
            *state = InterestState::Yes;
            true
        }
        state @ InterestState::No => {
            *state = InterestState::Under(bus.common.known_nodes.clone(), vec![shard]);
            bus.router.table.set_awaiting_nodes(channel, true);
            send_to_nodes(bus, || LinkMessage::Interest { channel });
            false
        }
    };
    if is_known {
        bus.send_to_shard(shard, LinkMessage::InterestNoted { channel });
    }
}

/// On shard 0: returns the channels in some slots that new nodes must know of, and marks them so that their withdrawal is announced too.
pub(in crate::broker) fn introduce(bus: &mut Bus, slots: Range<SlotIndex>) -> Vec<ChannelId> {
    let mut channels = Vec::new();
    let mut by_directory = vec![Vec::new(); bus.shards().into()];
    for slot in slots {
        let Some(entry) = bus.router.table.at(slot).filter(|entry| entry.is_wanted_here()) else { continue };
        let state = &mut entry.nodes().announcement;
        if *state == InterestState::No {
            *state = InterestState::Yes;
        }
        let channel = entry.id;
        channels.push(channel);
        if let Some(list) = by_directory.get_mut(usize::from(bus.membership().directory(channel).0)) {
            list.push(channel);
        }
    }
    for (shard, list) in (0..).zip(by_directory).filter(|(_, list)| !list.is_empty()) {
        bus.send_to_shard(ShardId(shard), DirectoryMessage::ReportAgain(list));
    }
    channels
}

/// On shard 0: a node has acknowledged this node's interest, or has left.
pub(in crate::broker) fn on_node_acknowledged(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(entry) = bus.entry(channel) else { return };
    let InterestState::Under(missing, waiting) = &mut entry.nodes().announcement else { return };
    missing.remove(&node);
    if missing.is_empty() {
        let waiting = std::mem::take(waiting);
        entry.nodes().announcement = InterestState::Yes;
        bus.router.table.set_awaiting_nodes(channel, false);
        for shard in waiting {
            bus.send_to_shard(shard, LinkMessage::InterestNoted { channel });
        }
        withdraw_from_nodes(bus, channel);
    }
}

/// Handles `LinkMessage::Disinterest`: a peer has no subscribers any more.
pub(in crate::broker) fn on_disinterest(bus: &mut Bus, peer: PeerId, channel: ChannelId, active: Time) {
    let Some(entry) = bus.entry_or_insert(channel) else { return };
    entry.active = entry.active.max(active);
    match peer {
        PeerId::Shard(shard) => {
            entry.siblings.remove(&shard);
            if bus.membership().is_directory(channel) {
                counts::on_shard_count(bus, shard, channel, 0);
            }
            if updates_route_copies(bus, channel) {
                super::publish_change(bus, channel, Change::Shard(shard, false));
            }
            withdraw_from_nodes(bus, channel);
        }
        PeerId::Node(node) => {
            entry.nodes().interested.remove(&node);
            if entry.nodes().interested.is_empty() && std::mem::take(&mut entry.has_remote_subscribers) {
                send_remote_interest(bus, channel, false);
            }
            counts::update_remote(bus, channel);
        }
    }
    bus.remove_if_idle(channel);
}

fn withdraw_from_nodes(bus: &mut Bus, channel: ChannelId) {
    if bus.is_first_shard()
        && let Some(entry) = bus.entry(channel)
        && !entry.is_wanted_here()
        && let Some(nodes) = entry.nodes.as_mut().filter(|nodes| nodes.announcement == InterestState::Yes)
    {
        nodes.announcement = InterestState::No;
        let active = entry.active;
        send_to_nodes(bus, || LinkMessage::Disinterest { channel, active });
    }
}

/// On shard 0: records that another node has subscribers on a channel.
pub(in crate::broker) fn add_node(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(entry) = bus.entry_or_insert(channel) else { return };
    entry.nodes().interested.insert(node);
    if !std::mem::replace(&mut entry.has_remote_subscribers, true) {
        let notified = send_remote_interest(bus, channel, true);
        if let Some(entry) = bus.entry(channel) {
            entry.nodes().siblings_left += notified;
        }
    }
    counts::update_remote(bus, channel);
}

/// On shard 0: tells the shards that track a channel's route whether other nodes have subscribers. Returns the number of acknowledgements
/// to expect.
fn send_remote_interest(bus: &mut Bus, channel: ChannelId, is_interested: bool) -> usize {
    if bus.shards() == 1 || is_routed_everywhere(bus, channel) {
        bus.send_to_siblings(|| NodeCommand::RemoteInterest(channel, is_interested));
        return usize::from(bus.shards()) - 1;
    }
    match bus.membership().is_directory(channel) {
        true => super::publish_change(bus, channel, Change::Remote(is_interested)),
        false => bus.send_to_directory(channel, NodeCommand::RemoteInterest(channel, is_interested)),
    }
    1
}

/// Shard 0 reports whether other nodes have subscribers on a channel.
pub(in crate::broker) fn on_remote_interest(bus: &mut Bus, channel: ChannelId, is_interested: bool) {
    if let Some(entry) = bus.entry_or_insert(channel) {
        entry.has_remote_subscribers = is_interested;
    }
    if updates_route_copies(bus, channel) {
        super::publish_change(bus, channel, Change::Remote(is_interested));
    } else if is_interested {
        bus.send_to_shard(FIRST_SHARD, NodeCommand::RemoteInterestAcknowledged(channel));
    }
    if !is_interested {
        bus.remove_if_idle(channel);
    }
}

/// On shard 0: a sibling has acknowledged that other nodes have subscribers.
pub(in crate::broker) fn on_remote_interest_acknowledged(bus: &mut Bus, channel: ChannelId) {
    let Some(nodes) = bus.entry(channel).map(ChannelEntry::nodes) else { return };
    nodes.siblings_left = nodes.siblings_left.saturating_sub(1);
    if nodes.siblings_left == 0 {
        for node in std::mem::take(&mut nodes.to_acknowledge) {
            bus.send_to(PeerId::Node(node), LinkMessage::InterestNoted { channel });
        }
        bus.remove_if_idle(channel);
    }
}

/// On shard 0: drops the interest of a node that has left, and stops waiting for its acknowledgement.
pub(in crate::broker) fn remove_node(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(entry) = bus.entry(channel) else { return };
    entry.update_registrations(|registrations| registrations.set_node(node, 0));
    // A node with subscribers reports no uses, so its departure counts as one.
    let is_use = entry.nodes().interested.contains(&node);
    on_node_acknowledged(bus, node, channel);
    on_disinterest(bus, PeerId::Node(node), channel, if is_use { bus.now } else { Time::ZERO });
}
