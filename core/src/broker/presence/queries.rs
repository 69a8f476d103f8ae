//! Presence queries: requests for one page of the users who are subscribed to a channel.
//!
//! The query merges pages from every shard that may have members, or from Redis (the *engine*) for a shared channel. The asking shard
//! therefore needs no subscribers of its own.

use super::peers::{Peers, decode_row};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, NodeSession};
use crate::base::pending_peers::PendingPeers;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, ShardAddr, Tag};
use crate::model::presence::{Attendee, ListedUser, PresencePage};
use crate::model::presence_state::State;
use crate::model::row_set::RowPage;
use crate::peer_message::presence::{MembersRequest, MembersResponse, Position};

/// The most states that are listed for one user.
const USER_STATES_MAX: usize = 16;

#[derive(Debug)]
struct Connection {
    client: ClientId,
    attendee: Attendee,
}

#[derive(Debug)]
struct User {
    /// The connection with the newest token.
    newest: Connection,
    connections: usize,
    /// The states with the lowest member ids, so that every node lists the same.
    states: Vec<State>,
}

#[derive(Debug)]
struct Query {
    tag: Tag,
    limit: usize,
    has_states: bool,
    peers: Peers,
    /// The shards that have not sent all members of the page yet.
    missing: PendingPeers<ShardAddr>,
    /// The first users so far. One more than `limit` shows that another page follows.
    users: BoxedMap<String, User>,
}

impl Query {
    fn add(&mut self, client: ClientId, attendee: Attendee, state: Option<State>) {
        let new =
            || User { newest: Connection { client, attendee: attendee.clone() }, connections: 0, states: Vec::new() };
        let user = self.users.entry(attendee.member.user.clone()).or_insert_with(new);
        user.connections += 1;
        if let Some(state) = state {
            user.states.insert(user.states.partition_point(|other| other.id < state.id), state);
            user.states.truncate(USER_STATES_MAX);
        }
        if (attendee.issued, client) > (user.newest.attendee.issued, user.newest.client) {
            user.newest = Connection { client, attendee };
        }
        if self.users.len() > self.limit + 1 {
            self.users.pop_last();
        }
    }

    /// Whether a response that ended at `user` must be continued, because later members may still belong to the page.
    fn needs_more(&self, user: &[u8]) -> bool {
        self.users.len() <= self.limit || self.users.last_key_value().is_some_and(|(last, _)| user < last.as_bytes())
    }

    /// A user may have many connections, so small limits would take many round trips.
    fn page_size(&self) -> usize {
        self.limit.max(64) + 1
    }

    fn request(&self, bus: &mut Bus, to: ShardAddr, channel: ChannelId, after: Position) {
        self.peers.request_page(
            bus,
            to,
            MembersRequest { id: self.tag.key.0, channel, after, limit: self.page_size() },
        );
    }

    fn finish(self, bus: &mut Bus) {
        let more = self.users.len() > self.limit;
        let users = self.users.into_values().take(self.limit).map(|User { newest, connections, states }| ListedUser {
            member: newest.attendee.member,
            connections,
            states: self.has_states.then_some(states),
        });
        bus.notify(self.tag, Notification::PresencePage(PresencePage { users: users.collect(), more }));
    }
}

/// The pending queries of one shard, by the keys of their tags.
#[derive(Debug, Default)]
pub(super) struct Queries {
    pending: BoxedMap<u64, Query>,
}

impl Queries {
    pub(super) fn start(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        channel: ChannelId,
        after: Option<String>,
        limit: usize,
        shards: Vec<ShardAddr>,
    ) {
        let after = after.map(|user| Position { user, serial: u64::MAX }).unwrap_or_default();
        let has_states = bus.catalogue.is(channel, |channel| channel.presence_state);
        let peers = Peers::of(bus, channel);
        let missing = shards.iter().copied().collect();
        let query = Query { tag, limit, has_states, peers, missing, users: BoxedMap::new() };
        for shard in shards {
            query.request(bus, shard, channel, after.clone());
        }
        self.pending.insert(tag.key.0, query);
    }

    pub(super) fn cancel(&mut self, id: u64) {
        self.pending.remove(&id);
    }

    pub(super) fn on_response(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        response: MembersResponse,
        states: Vec<(u64, State)>,
    ) {
        let next = response.next();
        let MembersResponse { id, channel, members, .. } = response;
        let Some(query) = self.pending.get_mut(&id).filter(|query| query.missing.contains(from)) else { return };
        let mut states = BoxedMap::from_iter(states);
        let (node_session, shard) = from;
        for (serial, attendee) in members {
            query.add(ClientId { session: node_session, shard, serial }, attendee, states.remove(&serial));
        }
        if let Some(after) = next.filter(|after| query.needs_more(after.user.as_bytes())) {
            return query.request(bus, from, channel, after);
        }
        query.missing.on_response(from);
        if query.missing.is_empty()
            && let Some(query) = self.pending.remove(&id)
        {
            query.finish(bus);
        }
    }

    /// Handles a page of the engine, or its failure.
    pub(super) fn on_page(&mut self, bus: &mut Bus, id: u64, page: Option<RowPage>) {
        let Some(mut query) = self.pending.remove(&id) else { return };
        let Some(RowPage { rows, last }) = page else { return bus.notify(query.tag, Notification::ListUnavailable) };
        for row in &rows {
            if let Some((attendee, state)) = decode_row(bus, row) {
                query.add(row.client(), attendee, state.filter(|state| state.value.is_some()));
            }
        }
        match last.filter(|last| query.needs_more(last.key())) {
            Some(last) => {
                query.peers.request_engine_page(bus, id, &last, query.page_size());
                self.pending.insert(id, query);
            }
            None => query.finish(bus),
        }
    }

    /// Stops waiting for nodes that have left.
    pub(super) fn on_nodes_ended(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        let complete = self.pending.extract_if(.., |_, query| {
            query.missing.on_nodes_ended(|node| ended.contains(&node));
            query.missing.is_empty()
        });
        for (_, query) in complete {
            query.finish(bus);
        }
    }
}
