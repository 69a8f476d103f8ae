//! Tracks which shards and nodes have subscribers on a channel.
//!
//! A shard announces its first subscriber to the channel's [directory](super) and to shard 0, and waits for their acknowledgements, so
//! that no later message misses it. Shard 0 does the same among nodes. Only shard 0 knows which nodes are interested. The other
//! shards with a route know whether any is, and send it one copy for all of them.

use super::counts;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::router::table::{Local, SlotIndex, Told};
use crate::peer_message::directory::{Change, DirectoryMessage};
use crate::peer_message::{Mail, Order, PeerId};

fn is_routed_everywhere(bus: &Bus, channel: ChannelId) -> bool {
    bus.router.table.get(channel).is_some_and(Local::is_routed_everywhere)
}

/// Whether this shard is the channel's directory, and other shards may have copies of its route.
fn updates_copies(bus: &Bus, channel: ChannelId) -> bool {
    bus.shards() > 1 && bus.membership().is_directory(channel) && !is_routed_everywhere(bus, channel)
}

/// The number of acknowledgements that an announcement of this shard needs. Shard 0 gives one for all other nodes.
pub(in crate::broker) fn acknowledgements_needed(bus: &Bus, channel: ChannelId) -> usize {
    let siblings = usize::from(bus.shards()) - 1;
    let on_this_node = match siblings == 0 || is_routed_everywhere(bus, channel) {
        true => siblings,
        false => 1 + usize::from(!bus.is_first_shard()),
    };
    on_this_node + usize::from(speaks_to_nodes(bus))
}

fn speaks_to_nodes(bus: &Bus) -> bool {
    bus.is_first_shard() && !bus.common.known_nodes.is_empty()
}

fn send_to_nodes(bus: &mut Bus, mail: impl Fn() -> Mail) {
    for node in &bus.common.known_nodes {
        bus.router.forward(PeerId::Node(*node), mail(), None, bus.out);
    }
}

/// Tells the shards that track a channel's route whether this one has subscribers.
fn send_to_shards(bus: &mut Bus, channel: ChannelId, has_subscribers: bool, mail: impl Fn() -> Mail) {
    if bus.shards() == 1 || is_routed_everywhere(bus, channel) {
        return bus.send_to_siblings(mail);
    }
    let (here, directory) = (bus.shard(), bus.membership().directory(channel));
    if here != FIRST_SHARD {
        bus.send_to_shard(FIRST_SHARD, mail());
    }
    if here == directory {
        super::publish_change(bus, channel, Change::Shard(here, has_subscribers));
    } else if directory != FIRST_SHARD {
        bus.send_to_shard(directory, mail());
    }
}

/// Announces that this shard is about to have subscribers on a channel.
pub(in crate::broker) fn announce(bus: &mut Bus, channel: ChannelId) {
    send_to_shards(bus, channel, true, || Mail::Interest { channel });
    if speaks_to_nodes(bus) {
        announce_to_nodes(bus, FIRST_SHARD, channel);
    }
}

/// Announces that this shard has no subscribers on a channel any more.
pub(in crate::broker) fn withdraw(bus: &mut Bus, channel: ChannelId) {
    let Some(active) = bus.router.table.get(channel).map(|local| local.active) else { return };
    let active = restart_countdown(bus, channel).unwrap_or(active);
    send_to_shards(bus, channel, false, || Mail::Disinterest { channel, active });
    withdraw_from_nodes(bus, channel);
    if !bus.membership().tracks_route(channel)
        && let Some(local) = bus.local(channel).filter(|local| !local.is_routed_everywhere())
    {
        // The directory no longer updates this copy.
        local.elsewhere = Default::default();
        local.abroad = false;
    }
    bus.remove_if_idle(channel);
}

/// The countdown of a named channel starts when its subscribers are gone. Returns the time if they have stopped it.
fn restart_countdown(bus: &mut Bus, channel: ChannelId) -> Option<Time> {
    if !counts::is_kept_by_readers(bus, channel) {
        return None;
    }
    bus.local(channel)?.active = bus.now;
    Some(bus.now)
}

/// Ends a pending subscription's entry in the subscription table.
pub(in crate::broker) fn release(bus: &mut Bus, channel: ChannelId, slot: SlotIndex) {
    if bus.router.table.refuse(slot) {
        withdraw(bus, channel);
    }
}

/// Handles `LinkMessage::Interest`.
pub(in crate::broker) fn on_interest(bus: &mut Bus, peer: PeerId, channel: ChannelId) {
    match peer {
        PeerId::Shard(shard) => {
            let exists = bus.local_or_insert(channel).map(|local| local.elsewhere.insert(shard)).is_some();
            if bus.membership().is_directory(channel) {
                counts::on_node_change(bus, channel);
            }
            // Shard 0 acknowledges twice if it is also the directory.
            if updates_copies(bus, channel) {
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
            let nodes = bus.local_or_insert(channel).map(Local::nodes);
            if let Some(nodes) = nodes.filter(|nodes| nodes.siblings_left > 0 && !mutant!(NotesInterestEarly)) {
                return nodes.to_note.push(node);
            }
        }
    }
    bus.send_to(peer, Mail::InterestNoted { channel });
}

/// On shard 0: acknowledges the interest of `shard` once all other nodes know of it.
fn announce_to_nodes(bus: &mut Bus, shard: ShardId, channel: ChannelId) {
    let Some(local) = bus.slot(channel).and_then(|slot| bus.router.table.at(slot)) else { return };
    let is_known = match &mut local.nodes().told {
        Told::Yes => true,
        Told::Under(_, waiting) => {
            waiting.push(shard);
            false
        }
        // A node that joins later receives all interests at once.
        told @ Told::No if bus.common.known_nodes.is_empty() => {
            *told = Told::Yes;
            true
        }
        told @ Told::No => {
            *told = Told::Under(bus.common.known_nodes.clone(), vec![shard]);
            send_to_nodes(bus, || Mail::Interest { channel });
            false
        }
    };
    if is_known || mutant!(SeatsUnannounced) {
        bus.send_to_shard(shard, Mail::InterestNoted { channel });
    }
}

/// On shard 0: returns the channel in a slot if new nodes must know of it, and marks it so that its withdrawal is announced too.
pub(in crate::broker) fn introduce(bus: &mut Bus, slot: SlotIndex) -> Option<ChannelId> {
    let local = bus.router.table.at(slot).filter(|local| local.is_wanted_here())?;
    let told = &mut local.nodes().told;
    if *told == Told::No {
        *told = Told::Yes;
    }
    let channel = local.id;
    if bus.catalogue.get(channel).is_some() {
        bus.send_to_directory(channel, DirectoryMessage::ReportAgain(channel));
    }
    Some(channel)
}

/// On shard 0: a node has acknowledged this node's interest, or has left.
pub(in crate::broker) fn on_node_acknowledged(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(local) = bus.local(channel) else { return };
    let Told::Under(missing, waiting) = &mut local.nodes().told else { return };
    missing.remove(&node);
    if missing.is_empty() {
        let waiting = std::mem::take(waiting);
        local.nodes().told = Told::Yes;
        for shard in waiting {
            bus.send_to_shard(shard, Mail::InterestNoted { channel });
        }
        withdraw_from_nodes(bus, channel);
    }
}

/// Handles `LinkMessage::Disinterest`: a peer has no subscribers any more. An older node also reports a use with it.
pub(in crate::broker) fn on_disinterest(bus: &mut Bus, peer: PeerId, channel: ChannelId, active: Time) {
    let Some(local) = bus.local_or_insert(channel) else { return };
    local.active = local.active.max(active);
    match peer {
        PeerId::Shard(shard) => {
            local.elsewhere.remove(&shard);
            if bus.membership().is_directory(channel) {
                counts::on_shard_count(bus, shard, channel, 0);
            }
            if updates_copies(bus, channel) {
                super::publish_change(bus, channel, Change::Shard(shard, false));
            }
            withdraw_from_nodes(bus, channel);
        }
        PeerId::Node(node) => {
            local.nodes().interested.remove(&node);
            if local.nodes().interested.is_empty() && std::mem::take(&mut local.abroad) {
                send_remote_interest(bus, channel, false);
            }
            counts::update_remote(bus, channel);
        }
    }
    bus.remove_if_idle(channel);
}

fn withdraw_from_nodes(bus: &mut Bus, channel: ChannelId) {
    if bus.is_first_shard()
        && let Some(local) = bus.local(channel)
        && !local.is_wanted_here()
        && let Some(nodes) = local.nodes.as_mut().filter(|nodes| nodes.told == Told::Yes)
    {
        nodes.told = Told::No;
        let active = local.active;
        send_to_nodes(bus, || Mail::Disinterest { channel, active });
    }
}

/// On shard 0: records that another node has subscribers on a channel.
pub(in crate::broker) fn add_node(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(local) = bus.local_or_insert(channel) else { return };
    local.nodes().interested.insert(node);
    if !std::mem::replace(&mut local.abroad, true) {
        let told = send_remote_interest(bus, channel, true);
        if let Some(local) = bus.local(channel) {
            local.nodes().siblings_left += told;
        }
    }
    counts::update_remote(bus, channel);
}

/// On shard 0: tells the shards that track a channel's route whether other nodes have subscribers. Returns how many that are.
fn send_remote_interest(bus: &mut Bus, channel: ChannelId, is_interested: bool) -> usize {
    if bus.shards() == 1 || is_routed_everywhere(bus, channel) {
        bus.send_to_siblings(|| Order::RemoteInterest(channel, is_interested));
        return usize::from(bus.shards()) - 1;
    }
    match bus.membership().is_directory(channel) {
        true => super::publish_change(bus, channel, Change::Remote(is_interested)),
        false => bus.send_to_directory(channel, Order::RemoteInterest(channel, is_interested)),
    }
    1
}

/// Shard 0 reports whether other nodes have subscribers on a channel.
pub(in crate::broker) fn on_remote_interest(bus: &mut Bus, channel: ChannelId, is_interested: bool) {
    if let Some(local) = bus.local_or_insert(channel) {
        local.abroad = is_interested;
    }
    if updates_copies(bus, channel) {
        super::publish_change(bus, channel, Change::Remote(is_interested));
    } else if is_interested {
        bus.send_to_shard(FIRST_SHARD, Order::RemoteInterestAcknowledged(channel));
    }
    if !is_interested {
        bus.remove_if_idle(channel);
    }
}

/// On shard 0: a sibling has acknowledged that report.
pub(in crate::broker) fn on_remote_interest_acknowledged(bus: &mut Bus, channel: ChannelId) {
    let Some(nodes) = bus.local(channel).map(Local::nodes) else { return };
    nodes.siblings_left = nodes.siblings_left.saturating_sub(1);
    if nodes.siblings_left == 0 {
        for node in std::mem::take(&mut nodes.to_note) {
            bus.send_to(PeerId::Node(node), Mail::InterestNoted { channel });
        }
        bus.remove_if_idle(channel);
    }
}

/// On shard 0: drops the interest of a node that has left, and stops waiting for its acknowledgement.
pub(in crate::broker) fn remove_node(bus: &mut Bus, node: NodeSession, channel: ChannelId) {
    let Some(local) = bus.local(channel) else { return };
    local.update_registrations(|registrations| registrations.set_node(node, 0));
    if local.nodes().interested.contains(&node) {
        restart_countdown(bus, channel);
    }
    on_node_acknowledged(bus, node, channel);
    on_disinterest(bus, PeerId::Node(node), channel, Time::ZERO);
}
