//! Who is on a presence channel, as one shard knows it.
//!
//! Clients come and go, users are what everybody hears of: a user is there as long as one of its clients is. A client is added once and
//! removed once, and its name is never used again, so it does not matter in which order two shards speak.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::{ClientId, Life};

/// A user, as one of its clients has shown it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its id.
    pub user: String,
    /// What its app tells others about it, as JSON.
    pub info: Option<String>,
}

impl Member {
    /// The length of its id and its info.
    pub(crate) fn text_bytes(&self) -> usize {
        self.user.len() + self.info.as_ref().map_or(0, String::len)
    }
}

/// Everybody on one channel, in the whole cluster.
#[derive(Debug, Default)]
pub struct Crowd {
    clients: BTreeMap<ClientId, Arc<Member>>,
    /// How many clients each user has, and how the first of them has shown it.
    users: BTreeMap<String, (usize, Arc<Member>)>,
    /// The total length of the user id and the user info of all clients.
    text_bytes: usize,
}

impl Crowd {
    /// A client has come. Returns its user if that was not there before.
    pub fn enter(&mut self, client: ClientId, member: Arc<Member>) -> Option<Arc<Member>> {
        self.text_bytes += member.text_bytes();
        if let Some(before) = self.clients.insert(client, Arc::clone(&member)) {
            self.text_bytes -= before.text_bytes();
            return None;
        }
        let (count, _) = self.users.entry(member.user.clone()).or_insert_with(|| (0, Arc::clone(&member)));
        *count += 1;
        (*count == 1).then_some(member)
    }

    /// A client has gone. Returns its user if that is not there any more.
    pub fn leave(&mut self, client: ClientId) -> Option<Arc<Member>> {
        let member = self.clients.remove(&client)?;
        self.text_bytes -= member.text_bytes();
        let (count, _) = self.users.get_mut(&member.user)?;
        *count -= 1;
        if *count > 0 && !mutant!(CountsClients) {
            return None;
        }
        self.users.remove(&member.user);
        Some(member)
    }

    /// A node's life has ended, and with it its clients are gone. Returns the users that are not there any more.
    pub fn forget(&mut self, life: Life) -> Vec<Arc<Member>> {
        let gone: Vec<ClientId> = self.clients.keys().filter(|client| client.life == life).copied().collect();
        gone.into_iter().filter_map(|client| self.leave(client)).collect()
    }

    /// Every client, and whose it is.
    pub fn clients(&self) -> impl Iterator<Item = (ClientId, &Arc<Member>)> {
        self.clients.iter().map(|(client, member)| (*client, member))
    }

    /// Every user once.
    pub fn users(&self) -> impl Iterator<Item = &Member> {
        self.users.values().map(|(_, member)| &**member)
    }

    /// Whether a user is there.
    pub fn has(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Whether a client is a member.
    pub(crate) fn has_client(&self, client: ClientId) -> bool {
        self.clients.contains_key(&client)
    }

    /// The total length of the user id and the user info of all clients.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// The approximate memory of all members, in bytes.
    pub(crate) fn memory(&self) -> usize {
        const CLIENT_BYTES: usize = 256;
        self.clients.len() * CLIENT_BYTES + self.text_bytes
    }

    /// How many clients there are.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// How many users there are.
    pub fn user_count(&self) -> usize {
        self.users.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ShardId;

    fn client(life: u64, serial: u64) -> ClientId {
        ClientId { life: Life(life), shard: ShardId(0), serial }
    }

    fn member(user: &str) -> Arc<Member> {
        Arc::new(Member { user: user.to_owned(), info: None })
    }

    #[test]
    fn a_user_is_there_as_long_as_one_of_its_clients_is() {
        let mut crowd = Crowd::default();
        assert_eq!(crowd.enter(client(1, 1), member("a")), Some(member("a")));
        assert_eq!(crowd.enter(client(1, 1), member("a")), None, "told twice");
        assert_eq!(crowd.enter(client(2, 1), member("a")), None, "a second tab");
        assert_eq!(crowd.leave(client(1, 1)), None);
        assert_eq!(crowd.leave(client(1, 1)), None, "told twice");
        assert_eq!((crowd.client_count(), crowd.user_count()), (1, 1));
        assert_eq!(crowd.leave(client(2, 1)), Some(member("a")));
        assert_eq!((crowd.client_count(), crowd.user_count()), (0, 0));
    }

    #[test]
    fn a_dead_node_takes_its_clients_with_it_and_no_user_who_is_elsewhere_too() {
        let mut crowd = Crowd::default();
        for (life, serial, user) in [(1, 1, "a"), (2, 1, "a"), (2, 2, "b"), (2, 3, "b"), (1, 2, "c")] {
            crowd.enter(client(life, serial), member(user));
        }
        assert_eq!(crowd.forget(Life(2)), [member("b")]);
        assert_eq!(crowd.users().map(|member| &*member.user).collect::<Vec<_>>(), ["a", "c"]);
    }
}
