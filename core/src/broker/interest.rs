//! Tracks which shards and nodes have subscribers on a channel.
//!
//! A shard announces its first subscriber to its siblings and waits for their acknowledgements, so that no later message misses
//! it. Shard 0 does the same among nodes. Only shard 0 knows which nodes are interested. Its siblings know whether any is, and
//! send it one copy for all of them.

use super::bus::Bus;
use super::table::{Local, SlotIndex, Told};
use crate::base::id::{ChannelId, GATE, Life, ShardId};
use crate::base::time::Time;
use crate::peer::{Mail, Order, PeerId};

/// The number of acknowledgements that this shard waits for: one per sibling, and on shard 0 one for all other nodes.
pub(super) fn acknowledgements_needed(bus: &Bus) -> usize {
    usize::from(bus.shards()) - 1 + usize::from(speaks_to_nodes(bus))
}

fn speaks_to_nodes(bus: &Bus) -> bool {
    bus.router.is_gate() && !bus.common.known_nodes.is_empty()
}

fn send_to_nodes(bus: &mut Bus, mail: impl Fn() -> Mail) {
    for node in &bus.common.known_nodes {
        bus.router.forward(PeerId::Node(*node), mail(), None, bus.out);
    }
}

/// Announces that this shard is about to have subscribers on a channel.
pub(super) fn announce(bus: &mut Bus, channel: ChannelId) {
    bus.send_to_siblings(|| Mail::Interest { channel });
    if speaks_to_nodes(bus) {
        announce_to_nodes(bus, GATE, channel);
    }
}

/// Announces that this shard has no subscribers on a channel any more.
pub(super) fn withdraw(bus: &mut Bus, channel: ChannelId) {
    if let Some(active) = bus.router.roster.get(channel).map(|local| local.active) {
        let active = restart_countdown(bus, channel).unwrap_or(active);
        bus.send_to_siblings(|| Mail::Disinterest { channel, active });
        withdraw_from_nodes(bus, channel);
        bus.remove_if_idle(channel);
    }
}

/// The countdown of a named channel starts when its subscribers are gone. Returns the time if the channel has a name.
fn restart_countdown(bus: &mut Bus, channel: ChannelId) -> Option<Time> {
    bus.catalogue.name_of(channel)?;
    bus.local(channel)?.active = bus.now;
    Some(bus.now)
}

/// Ends a pending subscription's entry in the subscription table.
pub(super) fn release(bus: &mut Bus, channel: ChannelId, slot: SlotIndex) {
    if bus.router.roster.refuse(slot) {
        withdraw(bus, channel);
    }
}

/// Handles `Mail::Interest`.
pub(super) fn on_interest(bus: &mut Bus, peer: PeerId, channel: ChannelId) {
    match peer {
        PeerId::Shard(shard) => {
            if let Some(local) = bus.local_or_insert(channel) {
                local.elsewhere.insert(shard);
                if bus.router.is_gate() {
                    return announce_to_nodes(bus, shard, channel);
                }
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
    let Some(local) = bus.slot(channel).and_then(|slot| bus.router.roster.at(slot)) else { return };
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
pub(super) fn introduce(bus: &mut Bus, slot: SlotIndex) -> Option<ChannelId> {
    let local = bus.router.roster.at(slot).filter(|local| local.is_wanted_here())?;
    let told = &mut local.nodes().told;
    if *told == Told::No {
        *told = Told::Yes;
    }
    Some(local.id)
}

/// On shard 0: a node has acknowledged this node's interest, or has left.
pub(super) fn on_node_acknowledged(bus: &mut Bus, node: Life, channel: ChannelId) {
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

/// Records that a request has used a channel. Only shards with subscribers are asked for the last use, so others report it.
pub(super) fn record_use(bus: &mut Bus, channel: ChannelId) {
    let now = bus.now;
    let Some(local) = bus.local_or_insert(channel) else { return };
    local.active = now;
    // The report would withdraw the interest, also that of a pending subscription. The withdrawal itself carries the time.
    if local.is_announced() {
        return;
    }
    match bus.router.is_gate() {
        true => report_use_to_nodes(bus, channel),
        false => bus.send_to(PeerId::Shard(GATE), Mail::Disinterest { channel, active: now }),
    }
}

/// Like [`record_use`], for a use that only counts on a channel with a name.
pub(super) fn record_named_use(bus: &mut Bus, channel: ChannelId) {
    if bus.catalogue.name_of(channel).is_some() {
        record_use(bus, channel);
    }
}

fn report_use_to_nodes(bus: &mut Bus, channel: ChannelId) {
    let Some(local) = bus.local_or_insert(channel) else { return };
    let active = local.active;
    if local.nodes.as_ref().is_none_or(|nodes| nodes.told == Told::No) {
        send_to_nodes(bus, || Mail::Disinterest { channel, active });
    }
}

/// Handles `Mail::Disinterest`: a peer has no subscribers any more, or had none when a request used the channel.
pub(super) fn on_disinterest(bus: &mut Bus, peer: PeerId, channel: ChannelId, active: Time) {
    let Some(local) = bus.local_or_insert(channel) else { return };
    local.active = local.active.max(active);
    match peer {
        PeerId::Shard(shard) => {
            if local.elsewhere.remove(&shard) {
                withdraw_from_nodes(bus, channel);
            } else if bus.router.is_gate() {
                report_use_to_nodes(bus, channel);
            }
        }
        PeerId::Node(node) => {
            local.nodes().interested.remove(&node);
            if local.nodes().interested.is_empty() && std::mem::take(&mut local.abroad) {
                bus.send_to_siblings(|| Order::Abroad(channel, false));
            }
        }
    }
    bus.remove_if_idle(channel);
}

fn withdraw_from_nodes(bus: &mut Bus, channel: ChannelId) {
    if bus.router.is_gate()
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
pub(super) fn add_node(bus: &mut Bus, node: Life, channel: ChannelId) {
    let siblings = usize::from(bus.shards()) - 1;
    let Some(local) = bus.local_or_insert(channel) else { return };
    local.nodes().interested.insert(node);
    if !std::mem::replace(&mut local.abroad, true) && siblings > 0 {
        local.nodes().siblings_left += siblings;
        bus.send_to_siblings(|| Order::Abroad(channel, true));
    }
}

/// Shard 0 reports whether other nodes have subscribers on a channel.
pub(super) fn on_remote_interest(bus: &mut Bus, channel: ChannelId, is_interested: bool) {
    if let Some(local) = bus.local_or_insert(channel) {
        local.abroad = is_interested;
    }
    match is_interested {
        true => bus.send_to_shard(GATE, Order::AbroadNoted(channel)),
        false => bus.remove_if_idle(channel),
    }
}

/// On shard 0: a sibling has acknowledged that report.
pub(super) fn on_remote_interest_acknowledged(bus: &mut Bus, channel: ChannelId) {
    let Some(nodes) = bus.local(channel).map(Local::nodes) else { return };
    nodes.siblings_left = nodes.siblings_left.saturating_sub(1);
    if nodes.siblings_left == 0 {
        for node in std::mem::take(&mut nodes.to_note) {
            bus.send_to(PeerId::Node(node), Mail::InterestNoted { channel });
        }
    }
}

/// On shard 0: drops the interest of a node that has left, and stops waiting for its acknowledgement.
pub(super) fn remove_node(bus: &mut Bus, node: Life, channel: ChannelId) {
    if bus.local(channel).is_some_and(|local| local.nodes().interested.contains(&node)) {
        restart_countdown(bus, channel);
    }
    on_node_acknowledged(bus, node, channel);
    on_disinterest(bus, PeerId::Node(node), channel, Time::ZERO);
}
