//! Exchanges a channel's presence members with its *peers*: the other shards that may have members.
//!
//! On a shared channel, all peers communicate through Redis (the *engine*), even within a node. The engine stores each member as a *row* in
//! the channel's `RowSet`, and is treated as one more shard that has all members. The *link* is the node's connection to it. The *sync* is
//! a shard's initial fetch of the members.

use std::collections::BTreeSet;

use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::directory::{known_route, shards_in};
use crate::broker::store;
use crate::model::presence::Attendee;
use crate::model::presence_state::State;
use crate::model::row_set::{RowSet, StoredRow, after_key};
use crate::peer_message::directory::Route;
use crate::peer_message::presence::{MembersRequest, PAGE_MEMBERS_MAX, Position, PresenceBroadcast, PresenceUnicast};
use crate::peer_message::presence::{decode_member, encode_member};
use crate::redis::{Content, RowChange, RowsRequest};
use crate::telemetry::event::Event;

/// Stands for the engine among the shards. No node has this session.
pub(super) const ENGINE: ShardAddr = (NodeSession(0), ShardId(0));

/// A member of this shard, as its peers should see it.
pub(super) struct OwnMember<'a> {
    pub(super) key: Key,
    pub(super) attendee: &'a Attendee,
    pub(super) state: Option<State>,
}

#[derive(Debug)]
pub(super) enum Peers {
    /// The shards of this cluster that have subscribers.
    Shards {
        /// The shards that have not responded to the sync yet. Their broadcasts are ignored, because the response is newer.
        unsynced: BTreeSet<ShardAddr>,
    },
    /// The shards of all nodes that use the engine.
    Engine(RowSet),
}

fn send(bus: &mut Bus, request: RowsRequest) {
    bus.send_to_engine(Content::Rows(request));
}

/// Whether the session of another node of this cluster has ended.
pub(super) fn has_left_cluster(bus: &Bus, node: NodeSession) -> bool {
    node != bus.node_session() && bus.members().node_of(node).is_none()
}

/// Reads a member and its state from a row. Returns `None` for a removal.
pub(super) fn member_in(bus: &mut Bus, row: &StoredRow) -> Option<(Attendee, Option<State>)> {
    let member = decode_member(row.key(), row.value()?);
    if member.is_none() {
        let reason = format!("a member on node {} is malformed", row.client().session);
        bus.report(Event::EngineError { reason, times: 1 });
    }
    member
}

impl Peers {
    pub(super) fn of(bus: &Bus, channel: ChannelId) -> Self {
        match store::member_rows(bus.catalogue, channel) {
            Some(set) => Peers::Engine(set),
            None => Peers::Shards { unsynced: BTreeSet::new() },
        }
    }

    /// Whom to ask for all members, including those of this shard. `None` if that needs the channel's route, which is unknown.
    pub(super) fn sources(&self, bus: &Bus, channel: ChannelId) -> Option<Vec<ShardAddr>> {
        match self {
            Peers::Shards { .. } => known_route(bus, channel).map(|route| self.sources_in(bus, &route)),
            Peers::Engine(_) => Some(vec![ENGINE]),
        }
    }

    /// The shards to ask according to a route. None is missed, because a shard is in the route before its first subscription is active.
    pub(super) fn sources_in(&self, bus: &Bus, route: &Route) -> Vec<ShardAddr> {
        match self {
            Peers::Shards { .. } => shards_in(bus, route).into_iter().chain([bus.addr()]).collect(),
            Peers::Engine(_) => vec![ENGINE],
        }
    }

    /// Asks one of the sources for a page. The engine starts after all members of the position's user.
    pub(super) fn request(&self, bus: &mut Bus, to: ShardAddr, request: MembersRequest) {
        match self {
            Peers::Shards { .. } => bus.unicast(None, to, PresenceUnicast::Request(request)),
            Peers::Engine(set) => {
                let (after, MembersRequest { id, limit, .. }) = (after_key(request.after.user.as_bytes()), request);
                let account = bus.common.quotas.account(id);
                send(bus, RowsRequest::List { set: set.clone(), ticket: id, after: Some(after), limit, account })
            }
        }
    }

    /// Asks the engine for the page after a row.
    pub(super) fn request_after(&self, bus: &mut Bus, ticket: u64, last: &StoredRow, limit: usize) {
        if let Peers::Engine(set) = self {
            let account = bus.common.quotas.account(ticket);
            send(bus, RowsRequest::List { set: set.clone(), ticket, after: Some(last.end()), limit, account });
        }
    }

    /// Asks `others` for their members. Their changes follow.
    pub(super) fn start_sync(&mut self, bus: &mut Bus, channel: ChannelId, sync_id: u64, others: Vec<ShardAddr>) {
        match self {
            Peers::Shards { unsynced } => {
                unsynced.extend(&others);
                for shard in others {
                    self.continue_sync(bus, channel, sync_id, shard, Position::default());
                }
            }
            Peers::Engine(set) => send(bus, RowsRequest::Follow { set: set.clone(), channel, sync_id }),
        }
    }

    /// The sync with a shard is pulled page by page, so that this one serves its sockets in between.
    pub(super) fn continue_sync(&self, bus: &mut Bus, channel: ChannelId, id: u64, to: ShardAddr, after: Position) {
        let limit = bus.scaled(PAGE_MEMBERS_MAX);
        self.request(bus, to, MembersRequest { id, channel, after, limit });
    }

    pub(super) fn mark_synced(&mut self, shard: ShardAddr) {
        if let Peers::Shards { unsynced } = self {
            unsynced.remove(&shard);
            if unsynced.is_empty() {
                // An empty B-tree keeps its last node until it is cleared.
                unsynced.clear();
            }
        }
    }

    /// Whether to apply a broadcast about a client.
    pub(super) fn accepts(&self, client: ClientId) -> bool {
        matches!(self, Peers::Shards { unsynced } if !unsynced.contains(&(client.session, client.shard)))
    }

    /// Whether a node's members must be removed. The link removes the rows of ended nodes, which arrives like any other departure.
    pub(super) fn has_ended(&self, bus: &Bus, node: NodeSession) -> bool {
        matches!(self, Peers::Shards { .. }) && has_left_cluster(bus, node)
    }

    /// Whether presence notifications are suspended, because a subscriber may have lost access in an authorization recheck that this node
    /// has missed.
    pub(super) fn is_withheld(&self, bus: &Bus) -> bool {
        matches!(self, Peers::Engine(set) if bus.is_withheld(set.name().namespace()))
    }

    /// Tells the peers of a change. The connection `source` is paused while they cannot keep up. With the engine, the link merges pending
    /// changes instead.
    pub(super) fn announce(
        &self,
        bus: &mut Bus,
        channel: ChannelId,
        OwnMember { key, attendee, state }: OwnMember,
        change: PresenceBroadcast,
        source: Option<ConnId>,
    ) {
        match self {
            Peers::Shards { .. } => {
                let client = bus.client(key);
                if change != PresenceBroadcast::Left || !bus.postpone_withdrawal(channel, Some(client)) {
                    bus.broadcast(source, channel, client, change);
                }
            }
            Peers::Engine(set) => {
                let value = (change != PresenceBroadcast::Left).then(|| encode_member(attendee, state));
                let change = RowChange { key: attendee.member.user.clone().into(), serial: key.0, value };
                send(bus, RowsRequest::Write(set.clone(), vec![change]))
            }
        }
    }

    /// This shard has dropped the channel's list. `members` leave, unless the other shards drop the channel too.
    pub(super) fn close(&self, bus: &mut Bus, channel: ChannelId, members: impl Iterator<Item = Key>) {
        match self {
            Peers::Shards { .. } => {
                for key in members {
                    bus.broadcast(None, channel, bus.client(key), PresenceBroadcast::Left);
                }
            }
            Peers::Engine(set) => send(bus, RowsRequest::Close(set.clone())),
        }
    }
}
