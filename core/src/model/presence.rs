//! One shard's view of the members of a presence channel.
//!
//! Presence is tracked per client and reported per user: a user is present while any of its clients is. Each client is
//! added once and removed once, and client ids are never reused, so updates from different shards commute.

use std::ops::Bound;
use std::sync::Arc;

use super::presence_state::State;
use crate::base::boxed_map::BoxedMap;
use crate::base::dense::DenseMap;
use crate::base::id::{ClientId, NodeSession};

/// A user, as presented by one of its clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Member {
    /// The user id.
    pub user: String,
    /// The user info that other members see, as JSON.
    pub info: Option<String>,
}

impl Member {
    /// Returns the combined length of the id and the info.
    pub(crate) fn text_bytes(&self) -> usize {
        self.user.len() + self.info.as_ref().map_or(0, String::len)
    }
}

/// A client with a signed token, as a member of a channel of the catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Attendee {
    pub(crate) member: Arc<Member>,
    /// When its token was issued. The info from a user's newest token is shown.
    pub(crate) issued: u64,
}

/// The state of one of a user's connections.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct StateChange {
    pub(crate) member: Arc<Member>,
    pub(crate) state: State,
}

/// A change of a channel's users, or of their states.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PresenceChange {
    /// The user has become present, or its info has changed.
    Join(Arc<Member>),
    Leave(Arc<Member>),
    State(Arc<StateChange>),
}

impl PresenceChange {
    pub(crate) fn member(&self) -> &Member {
        match self {
            PresenceChange::Join(member) | PresenceChange::Leave(member) => member,
            PresenceChange::State(change) => &change.member,
        }
    }

    /// The combined length of its user id, and of the info or the state.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            PresenceChange::Join(member) | PresenceChange::Leave(member) => member.text_bytes(),
            PresenceChange::State(change) => change.member.user.len() + change.state.text_bytes(),
        }
    }

    pub(crate) fn is_state(&self) -> bool {
        matches!(self, PresenceChange::State(_))
    }
}

/// What a subscriber reads before it receives live changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PresencePart {
    /// A part of the list of users, which replaces the subscriber's once `more` is false.
    List { users: Vec<Arc<Member>>, more: bool },
    /// Changes that it has missed, or current states.
    Changes(Vec<PresenceChange>),
}

impl PresencePart {
    /// The number of its users or changes.
    pub(crate) fn len(&self) -> usize {
        match self {
            PresencePart::List { users, .. } => users.len(),
            PresencePart::Changes(changes) => changes.len(),
        }
    }

    /// The combined length of its user ids, their info and their states.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            PresencePart::List { users, .. } => users.iter().map(|member| member.text_bytes()).sum(),
            PresencePart::Changes(changes) => changes.iter().map(PresenceChange::text_bytes).sum(),
        }
    }
}

/// A user in a [`PresencePage`].
#[derive(Debug)]
pub(crate) struct ListedUser {
    pub(crate) member: Arc<Member>,
    pub(crate) connections: usize,
    /// `None` unless the channel has `presenceState`.
    pub(crate) states: Option<Vec<State>>,
}

/// Users in the order of their ids.
#[derive(Debug)]
pub(crate) struct PresencePage {
    pub(crate) users: Vec<ListedUser>,
    pub(crate) more: bool,
}

/// The presence set: all members of one channel in the cluster.
#[derive(Debug, Default)]
pub(crate) struct PresenceSet {
    clients: DenseMap<ClientId, Arc<Member>>,
    /// Each user's client count, and the member data of its first client unless [`PresenceSet::show`] has replaced that.
    users: BoxedMap<String, (usize, Arc<Member>)>,
    /// The total length of the user id and the user info of all clients.
    text_bytes: usize,
}

impl PresenceSet {
    /// Adds a client. Returns its user if that user has just become present.
    pub(crate) fn enter(&mut self, client: ClientId, member: Arc<Member>) -> Option<Arc<Member>> {
        self.text_bytes += member.text_bytes();
        if let Some(before) = self.clients.insert(client, Arc::clone(&member)) {
            self.text_bytes -= before.text_bytes();
            return None;
        }
        let (count, _) = self.users.entry(member.user.clone()).or_insert_with(|| (0, Arc::clone(&member)));
        *count += 1;
        (*count == 1).then_some(member)
    }

    /// Removes a client. Returns its user if that user is no longer present.
    pub(crate) fn leave(&mut self, client: ClientId) -> Option<Arc<Member>> {
        let member = self.clients.remove(&client)?;
        self.text_bytes -= member.text_bytes();
        let (count, _) = self.users.get_mut(&member.user)?;
        *count -= 1;
        if *count > 0 {
            return None;
        }
        self.users.remove(&member.user);
        Some(member)
    }

    /// Removes the clients of an ended node session. Returns the users that are no longer present.
    pub(crate) fn forget(&mut self, node_session: NodeSession) -> Vec<Arc<Member>> {
        let gone: Vec<ClientId> = self.clients.keys().filter(|client| client.life == node_session).copied().collect();
        gone.into_iter().filter_map(|client| self.leave(client)).collect()
    }

    /// Iterates over all clients and their users.
    pub(crate) fn clients(&self) -> impl Iterator<Item = (ClientId, &Arc<Member>)> {
        self.clients.iter().map(|(client, member)| (*client, member))
    }

    /// Iterates over the distinct users.
    pub(crate) fn users(&self) -> impl Iterator<Item = &Member> {
        self.users.values().map(|(_, member)| &**member)
    }

    /// Iterates over the users whose ids sort after this one, or over all.
    pub(crate) fn users_after(&self, user: Option<&str>) -> impl Iterator<Item = &Arc<Member>> {
        let start = user.map_or(Bound::Unbounded, Bound::Excluded);
        self.users.range::<str, _>((start, Bound::Unbounded)).map(|(_, (_, member))| member)
    }

    /// Returns the data that is shown for a user.
    pub(crate) fn user(&self, user: &str) -> Option<&Arc<Member>> {
        self.users.get(user).map(|(_, member)| member)
    }

    /// Replaces the data that is shown for a user who is present.
    pub(crate) fn show(&mut self, member: Arc<Member>) {
        if let Some((_, shown)) = self.users.get_mut(&member.user) {
            *shown = member;
        }
    }

    /// Returns a client's own member data.
    pub(crate) fn member_of(&self, client: ClientId) -> Option<&Arc<Member>> {
        self.clients.get(&client)
    }

    /// Returns whether a user is present.
    pub(crate) fn has(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Returns whether a client is a member.
    pub(crate) fn has_client(&self, client: ClientId) -> bool {
        self.clients.contains_key(&client)
    }

    /// Returns the total length of the user id and the user info of all clients.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        const CLIENT_BYTES: usize = 256;
        self.clients.len() * CLIENT_BYTES + self.text_bytes
    }

    /// Returns the number of clients.
    pub(crate) fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// Returns the number of distinct users.
    pub(crate) fn user_count(&self) -> usize {
        self.users.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ShardId;

    fn client(node_session: u64, serial: u64) -> ClientId {
        ClientId { life: NodeSession(node_session), shard: ShardId(0), serial }
    }

    fn member(user: &str) -> Arc<Member> {
        Arc::new(Member { user: user.to_owned(), info: None })
    }

    #[test]
    fn user_is_present_while_any_of_its_clients_is() {
        let mut presence = PresenceSet::default();
        assert_eq!(presence.enter(client(1, 1), member("a")), Some(member("a")));
        assert_eq!(presence.enter(client(1, 1), member("a")), None, "duplicate update");
        assert_eq!(presence.enter(client(2, 1), member("a")), None, "a second tab");
        assert_eq!(presence.leave(client(1, 1)), None);
        assert_eq!(presence.leave(client(1, 1)), None, "duplicate update");
        assert_eq!((presence.client_count(), presence.user_count()), (1, 1));
        assert_eq!(presence.leave(client(2, 1)), Some(member("a")));
        assert_eq!((presence.client_count(), presence.user_count()), (0, 0));
    }

    #[test]
    fn node_failure_removes_only_users_without_other_clients() {
        let mut presence = PresenceSet::default();
        for (node_session, serial, user) in [(1, 1, "a"), (2, 1, "a"), (2, 2, "b"), (2, 3, "b"), (1, 2, "c")] {
            presence.enter(client(node_session, serial), member(user));
        }
        assert_eq!(presence.forget(NodeSession(2)), [member("b")]);
        assert_eq!(presence.users().map(|member| &*member.user).collect::<Vec<_>>(), ["a", "c"]);
    }
}
