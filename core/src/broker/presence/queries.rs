//! Requests for one page of a channel's users. Every shard is asked for its own members, so the asking shard needs no subscribers.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::{ChannelId, ClientId, NodeSession};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, ShardAddr, Tag};
use crate::model::presence::{Attendee, ListedUser, PresencePage};
use crate::model::presence_state::State;
use crate::peer_message::presence::{MembersRequest, MembersResponse, Position, PresenceUnicast};

/// The most states that are listed for one user.
const USER_STATES_MAX: usize = 16;

#[derive(Debug)]
struct User {
    /// The connection with the newest token.
    newest: (ClientId, Attendee),
    connections: usize,
    /// Those with the lowest member ids, so that every node lists the same.
    states: Vec<State>,
}

#[derive(Debug)]
struct Query {
    tag: Tag,
    limit: usize,
    has_states: bool,
    /// The shards that have not sent all members of the page yet.
    missing: BTreeSet<ShardAddr>,
    /// The first users so far. One more than `limit` shows that another page follows.
    users: BTreeMap<String, User>,
}

impl Query {
    fn add(&mut self, client: ClientId, attendee: Attendee, state: Option<State>) {
        let new = || User { newest: (client, attendee.clone()), connections: 0, states: Vec::new() };
        let user = self.users.entry(attendee.member.user.clone()).or_insert_with(new);
        user.connections += 1;
        if let Some(state) = state {
            user.states.insert(user.states.partition_point(|other| other.id < state.id), state);
            user.states.truncate(USER_STATES_MAX);
        }
        if (attendee.issued, client) > (user.newest.1.issued, user.newest.0) {
            user.newest = (client, attendee);
        }
        if self.users.len() > self.limit + 1 {
            self.users.pop_last();
        }
    }

    /// Whether the members after a position may belong to the page.
    fn needs_more(&self, after: &Position) -> bool {
        self.users.len() <= self.limit || self.users.last_key_value().is_some_and(|(last, _)| after.user < *last)
    }

    fn request(&self, bus: &mut Bus, to: ShardAddr, channel: ChannelId, after: Position) {
        // A user may have many connections, so small limits would take many round trips.
        let request = MembersRequest { id: self.tag.key.0, channel, after, limit: self.limit.max(64) + 1 };
        bus.unicast(None, to, PresenceUnicast::Request(request));
    }

    fn finish(self, bus: &mut Bus) {
        let more = self.users.len() > self.limit;
        let users = self.users.into_values().take(self.limit).map(|User { newest, connections, states }| ListedUser {
            member: newest.1.member,
            connections,
            states: self.has_states.then_some(states),
        });
        bus.notify(self.tag, Notification::PresencePage(PresencePage { users: users.collect(), more }));
    }
}

/// The pending queries of one shard, by the keys of their tags.
#[derive(Debug, Default)]
pub(super) struct Queries {
    pending: BTreeMap<u64, Query>,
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
        let has_states = bus.catalogue.is(channel, |it| it.presence_state);
        let query = Query { tag, limit, has_states, missing: shards.iter().copied().collect(), users: BTreeMap::new() };
        shards.into_iter().for_each(|shard| query.request(bus, shard, channel, after.clone()));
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
        let Some(query) = self.pending.get_mut(&id).filter(|query| query.missing.contains(&from)) else { return };
        let mut states = BTreeMap::from_iter(states);
        for (serial, attendee) in members {
            query.add(ClientId { life: from.0, shard: from.1, serial }, attendee, states.remove(&serial));
        }
        if let Some(after) = next.filter(|after| query.needs_more(after)) {
            return query.request(bus, from, channel, after);
        }
        query.missing.remove(&from);
        if query.missing.is_empty()
            && let Some(query) = self.pending.remove(&id)
        {
            query.finish(bus);
        }
    }

    /// Stops waiting for nodes that have left.
    pub(super) fn end_nodes(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        let complete = self.pending.extract_if(.., |_, query| {
            query.missing.retain(|(node, _)| !ended.contains(node));
            query.missing.is_empty()
        });
        complete.for_each(|(_, query)| query.finish(bus));
    }
}
