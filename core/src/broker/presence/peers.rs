//! Replicates a channel's presence members between this shard and its *peers*, the other shards that may have members.
//!
//! A shard starts with a *sync*: it fetches each peer's members, page by page. It then applies the joins and leaves that the peers broadcast.
//!
//! A shared channel replicates through Redis (the *engine*) instead, even within a node. The engine stores each member as a *row* of the
//! channel's [`RowSet`], and acts as the only peer. [`Peers`] hides that difference from the rest of presence.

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

/// The engine's address as a peer. It cannot be that of a shard, because no node has session 0.
pub(super) const ENGINE: ShardAddr = (NodeSession(0), ShardId(0));

/// A member of this shard, as its peers should see it.
pub(super) struct LocalMember<'a> {
    pub(super) key: Key,
    pub(super) attendee: &'a Attendee,
    pub(super) state: Option<State>,
}

#[derive(Debug)]
pub(super) enum Peers {
    /// The shards of this cluster that have subscribers.
    Shards {
        /// The peers that have yet to respond to the sync.
        unsynced: BTreeSet<ShardAddr>,
    },
    /// The shards of all nodes that use the engine.
    Engine(RowSet),
}

fn send_to_engine(bus: &mut Bus, request: RowsRequest) {
    bus.send_to_engine(Content::Rows(request));
}

/// Whether another node has stopped, restarted or been evicted.
pub(super) fn has_left_cluster(bus: &Bus, node: NodeSession) -> bool {
    node != bus.node_session() && bus.members().node_of(node).is_none()
}

/// Reads a member and its state from a row. Returns `None` for a removal.
pub(super) fn decode_row(bus: &mut Bus, row: &StoredRow) -> Option<(Attendee, Option<State>)> {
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

    /// The shards that together have all members, including this one. Returns `None` if the channel's route must be looked up first.
    pub(super) fn shards_to_ask(&self, bus: &Bus, channel: ChannelId) -> Option<Vec<ShardAddr>> {
        match self {
            Peers::Shards { .. } => known_route(bus, channel).map(|route| self.shards_in_route(bus, &route)),
            Peers::Engine(_) => Some(vec![ENGINE]),
        }
    }

    /// The same for a known route. It misses no member, because a shard enters the route before its first subscription is active.
    pub(super) fn shards_in_route(&self, bus: &Bus, route: &Route) -> Vec<ShardAddr> {
        match self {
            Peers::Shards { .. } => shards_in(bus, route).into_iter().chain([bus.addr()]).collect(),
            Peers::Engine(_) => vec![ENGINE],
        }
    }

    /// Asks a shard for a page of members. The engine's page starts after all members of the user in `request.after`.
    pub(super) fn request_page(&self, bus: &mut Bus, to: ShardAddr, request: MembersRequest) {
        match self {
            Peers::Shards { .. } => bus.unicast(None, to, PresenceUnicast::Request(request)),
            Peers::Engine(set) => {
                let (after, MembersRequest { id, limit, .. }) = (after_key(request.after.user.as_bytes()), request);
                let account = bus.common.quotas.account(id);
                send_to_engine(
                    bus,
                    RowsRequest::List { set: set.clone(), ticket: id, after: Some(after), limit, account },
                )
            }
        }
    }

    /// Continues after the row `last`, because a page can end between two members of one user.
    pub(super) fn request_engine_page(&self, bus: &mut Bus, id: u64, last: &StoredRow, limit: usize) {
        if let Peers::Engine(set) = self {
            let account = bus.common.quotas.account(id);
            send_to_engine(
                bus,
                RowsRequest::List { set: set.clone(), ticket: id, after: Some(last.end()), limit, account },
            );
        }
    }

    /// Asks each of `others` for its first page. The engine sends all pages and later changes after one request.
    pub(super) fn start_sync(&mut self, bus: &mut Bus, channel: ChannelId, sync_id: u64, others: Vec<ShardAddr>) {
        match self {
            Peers::Shards { unsynced } => {
                unsynced.extend(&others);
                for shard in others {
                    self.continue_sync(bus, channel, sync_id, shard, Position::default());
                }
            }
            Peers::Engine(set) => send_to_engine(bus, RowsRequest::Follow { set: set.clone(), channel, sync_id }),
        }
    }

    /// Asks for the next page. Pulling one at a time lets this shard serve its sockets in between.
    pub(super) fn continue_sync(&self, bus: &mut Bus, channel: ChannelId, id: u64, to: ShardAddr, after: Position) {
        let limit = bus.scaled(PAGE_MEMBERS_MAX);
        self.request_page(bus, to, MembersRequest { id, channel, after, limit });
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

    /// A peer's messages arrive in order, so its response to the sync includes all that it has broadcast before.
    pub(super) fn applies_broadcast_about(&self, client: ClientId) -> bool {
        matches!(self, Peers::Shards { unsynced } if !unsynced.contains(&(client.session, client.shard)))
    }

    /// A node that has left cannot broadcast its members' leaves. With the engine, its rows are deleted, which arrives as ordinary leaves.
    pub(super) fn must_remove_members_of(&self, bus: &Bus, node: NodeSession) -> bool {
        matches!(self, Peers::Shards { .. }) && has_left_cluster(bus, node)
    }

    /// Whether presence notifications are suspended, because a subscriber may have lost access in an authorization recheck that this node
    /// has missed.
    pub(super) fn is_withheld(&self, bus: &Bus) -> bool {
        matches!(self, Peers::Engine(set) if bus.is_withheld(set.name().namespace()))
    }

    /// Sends a join, an update or a leave. For backpressure, `conn_to_pause` is paused while the peers cannot keep up. The engine needs no
    /// pause, because the pending changes of a member are merged.
    pub(super) fn send_change(
        &self,
        bus: &mut Bus,
        channel: ChannelId,
        LocalMember { key, attendee, state }: LocalMember,
        change: PresenceBroadcast,
        conn_to_pause: Option<ConnId>,
    ) {
        match self {
            Peers::Shards { .. } => {
                let client = bus.client(key);
                if change != PresenceBroadcast::Left || !bus.postpone_withdrawal(channel, Some(client)) {
                    bus.broadcast(conn_to_pause, channel, client, change);
                }
            }
            Peers::Engine(set) => {
                let value = (change != PresenceBroadcast::Left).then(|| encode_member(attendee, state));
                let change = RowChange { key: attendee.member.user.clone().into(), serial: key.0, value };
                send_to_engine(bus, RowsRequest::Write(set.clone(), vec![change]))
            }
        }
    }

    /// Stops replicating, and makes `members` leave. Pass none if the channel is deleted, because the peers then drop it too.
    pub(super) fn close(&self, bus: &mut Bus, channel: ChannelId, members: impl Iterator<Item = Key>) {
        match self {
            Peers::Shards { .. } => {
                for key in members {
                    bus.broadcast(None, channel, bus.client(key), PresenceBroadcast::Left);
                }
            }
            Peers::Engine(set) => send_to_engine(bus, RowsRequest::Close(set.clone())),
        }
    }
}
