//! The directory of a channel: the one shard of each node that knows where the channel has subscribers, and how many.
//!
//! The channel's id selects that shard, so it never moves. The *route* lists the shards with subscribers, and whether other nodes have any.
//! A shard registers there before its first subscription is confirmed. It then holds a copy of the route, which the directory updates, and
//! its subscribers publish directly. Other publishers take the [`indirect`] path through the directory. Shard 0 builds its own route from the
//! announcements in [`interest`].
//!
//! A req-repl channel has its route on every shard instead, because a request without a recipient is refused at once. Its
//! directory only [`counts`].

pub(super) mod counts;
pub(super) mod departures;
pub(super) mod forwarding;
pub(super) mod indirect;
pub(super) mod interest;
pub(super) mod introductions;
pub(super) mod publisher_reports;
pub(super) mod recounts;
pub(super) mod usage;
pub(super) mod wake_ups;

use super::bus::Bus;
use super::bus::interface::{ShardAddr, Tag};
use super::router::registrations::{Registrations, Waiter};
use super::router::table::ChannelEntry;
use crate::base::id::{ChannelId, FIRST_SHARD, ShardId};
use crate::peer_message::directory::{Change, DirectoryMessage, Route};
use crate::peer_message::{LinkMessage, NodeCommand};

/// The other shards that may have subscribers according to a route.
pub(super) fn shards_in(bus: &Bus, route: &Route) -> Vec<ShardAddr> {
    let members = bus.members().iter().filter(|_| route.has_remote);
    let nodes = members.filter_map(|(_, member)| Some((member.session?, member.shards.max(1))));
    let others = nodes.filter(|(node, _)| *node != bus.node_session());
    let remote = others.flat_map(|(node, shards)| (0..shards).map(move |shard| (node, ShardId(shard))));
    route.shards.iter().map(|shard| (bus.node_session(), *shard)).chain(remote).collect()
}

/// At the directory: the route for the shard `to`.
fn route_for(bus: &Bus, channel: ChannelId, to: ShardId) -> Route {
    let Some(entry) = bus.router.table.get(channel) else { return Route::default() };
    let own = entry.is_announced().then_some(bus.shard());
    let shards = entry.siblings.iter().copied().chain(own).filter(|shard| *shard != to).collect();
    Route { shards, has_remote: entry.has_remote_subscribers }
}

/// At the directory: sends a change to the copies of the route. After an addition, `interest` has its acknowledgement once all
/// of them have applied it.
pub(super) fn publish_change(bus: &mut Bus, channel: ChannelId, change: Change) {
    let waiter = match change {
        Change::Shard(shard, _) => Waiter::Shard(shard),
        Change::Remote(_) => Waiter::Remote,
    };
    let has_copy = |shard: &ShardId| *shard != FIRST_SHARD && Waiter::Shard(*shard) != waiter;
    let entry = bus.router.table.get(channel);
    let copies: Vec<ShardId> = entry.iter().flat_map(|entry| &entry.siblings).copied().filter(has_copy).collect();
    let is_waiting = entry.and_then(ChannelEntry::registrations).is_some_and(Registrations::is_waiting);
    for shard in &copies {
        bus.send_to_shard(*shard, DirectoryMessage::Changed(channel, change));
    }
    if !change.is_addition() {
        return;
    }

    let must_wait = is_waiting || !copies.is_empty();
    if must_wait && let Some(entry) = bus.entry(channel) {
        entry.update_registrations(|registrations| registrations.wait(waiter, copies.len()));
    } else {
        confirm(bus, channel, waiter);
    }
}

fn confirm(bus: &mut Bus, channel: ChannelId, waiter: Waiter) {
    match waiter {
        Waiter::Remote => bus.send_to_shard(FIRST_SHARD, NodeCommand::RemoteInterestAcknowledged(channel)),
        Waiter::Shard(shard) if shard == FIRST_SHARD || shard == bus.shard() => {
            bus.send_to_shard(shard, LinkMessage::InterestNoted { channel })
        }
        Waiter::Shard(shard) => {
            let route = route_for(bus, channel, shard);
            bus.send_to_shard(shard, DirectoryMessage::Registered(channel, route));
        }
    }
}

/// Handles [`DirectoryMessage::ChangeApplied`].
pub(super) fn on_change_applied(bus: &mut Bus, channel: ChannelId) {
    let Some(entry) = bus.entry(channel) else { return };
    for waiter in entry.update_registrations(Registrations::acknowledge) {
        confirm(bus, channel, waiter);
    }
    bus.remove_if_idle(channel);
}

/// Handles [`DirectoryMessage::Registered`]. The route replaces any changes that have arrived before it.
pub(super) fn on_registered(bus: &mut Bus, channel: ChannelId, route: Route) {
    if let Some(entry) = bus.entry(channel).filter(|entry| entry.is_announced()) {
        entry.siblings = route.shards.into_iter().collect();
        entry.has_remote_subscribers = route.has_remote;
    }
}

/// Handles [`DirectoryMessage::Changed`]. The shard may have withdrawn its interest in the meantime.
pub(super) fn on_changed(bus: &mut Bus, channel: ChannelId, change: Change) {
    if let Some(entry) = bus.entry(channel).filter(|entry| entry.is_announced()) {
        match change {
            Change::Shard(shard, true) => _ = entry.siblings.insert(shard),
            Change::Shard(shard, false) => _ = entry.siblings.remove(&shard),
            Change::Remote(has_subscribers) => entry.has_remote_subscribers = has_subscribers,
        }
    }
    if change.is_addition() {
        bus.send_to_directory(channel, DirectoryMessage::ChangeApplied(channel));
    }
}

/// The route, if this shard knows it: it is the directory or shard 0, or its interest is acknowledged.
pub(super) fn known_route(bus: &Bus, channel: ChannelId) -> Option<Route> {
    let entry = bus.router.table.get(channel);
    let route = |entry: &ChannelEntry| Route {
        shards: entry.siblings.iter().copied().collect(),
        has_remote: entry.has_remote_subscribers,
    };
    (bus.membership().tracks_route(channel) || entry.is_some_and(ChannelEntry::is_acknowledged))
        .then(|| entry.map(route).unwrap_or_default())
}

/// Asks the directory for the route. [`DirectoryMessage::Found`] follows.
pub(super) fn look_up(bus: &mut Bus, tag: Tag, channel: ChannelId) {
    bus.send_to_directory(channel, DirectoryMessage::Lookup(channel, tag.adapter.0, tag.key.0));
}

/// Handles [`DirectoryMessage::Lookup`].
pub(super) fn on_lookup(bus: &mut Bus, from: ShardId, channel: ChannelId, adapter: u8, key: u64) {
    let route = route_for(bus, channel, from);
    bus.send_to_shard(from, DirectoryMessage::Found(channel, adapter, key, route));
}
