//! The presence list of one channel: which connections each user has in the cluster, and which connection's `info` is shown for the user.
//!
//! Changes wait here until they are applied in a batch. A connection that has closed *lingers* for a while before it counts as a
//! departure, so that a user who reconnects causes no notification.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::dense::DenseMap;
use crate::base::id::{ClientId, NodeSession, ShardId};
use crate::broker::presence::member_list::{MEMBERS_MAX, MemberList, batch_has_room};
use crate::model::presence::{Attendee, PresenceChange, PresenceSet};

/// Approximate size of an encoded change, apart from the user id and the info.
const CHANGE_BYTES: usize = 64;
const LAST_CLIENT: ClientId = ClientId { session: NodeSession(u64::MAX), shard: ShardId(u16::MAX), serial: u64::MAX };

/// The result of applying one batch.
#[derive(Debug, Default)]
pub(super) struct AppliedBatch {
    pub(super) changes: Vec<PresenceChange>,
    /// The approximate size of the changes when they are encoded.
    pub(super) bytes: usize,
    /// The clients that were added or updated.
    pub(super) arrived: Vec<ClientId>,
    pub(super) removed: Vec<ClientId>,
}

impl AppliedBatch {
    fn push(&mut self, change: PresenceChange) {
        self.bytes += CHANGE_BYTES + change.member().text_bytes();
        self.changes.push(change);
    }

    pub(super) fn members(&self) -> usize {
        self.arrived.len() + self.removed.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Users {
    list: MemberList,
    /// When the token of each client in the list was issued.
    issued: DenseMap<ClientId, u64>,
    /// The clients of each user, ordered by the time of their tokens. The last one's info is shown.
    ranking: BTreeSet<(String, u64, ClientId)>,
    /// Clients that have joined or refreshed their token, and are not applied yet.
    arrivals: BTreeMap<ClientId, Attendee>,
    /// Arrivals are applied round-robin from here, so that the clients of no node wait indefinitely.
    last_arrival: Option<ClientId>,
    lingering: BTreeSet<ClientId>,
}

impl Users {
    pub(super) fn list(&self) -> &MemberList {
        &self.list
    }

    pub(super) fn list_mut(&mut self) -> &mut MemberList {
        &mut self.list
    }

    /// The users as the subscribers know them.
    pub(super) fn shown(&self) -> &PresenceSet {
        self.list.members()
    }

    /// The approximate number of open connections.
    pub(super) fn connection_count(&self) -> usize {
        self.list.present_count() - self.lingering.len() + self.arrivals.len()
    }

    pub(super) fn has_pending_changes(&self) -> bool {
        !self.arrivals.is_empty() || self.list.departure_count() > 0
    }

    pub(super) fn is_arriving(&self, client: ClientId) -> bool {
        self.arrivals.contains_key(&client)
    }

    /// Whether a client is a member, and its connection is open.
    pub(super) fn is_connected(&self, client: ClientId) -> bool {
        let has_left = self.lingering.contains(&client) || self.list.has_departed(client);
        !has_left && (self.is_arriving(client) || self.shown().has_client(client))
    }

    pub(super) fn join(&mut self, client: ClientId, attendee: Attendee) {
        // Client ids are never reused, so one that has left cannot join again.
        if !self.lingering.contains(&client) && !self.list.has_departed(client) {
            self.arrivals.insert(client, attendee);
        }
    }

    /// Like [`Users::join`] for a member stored in Redis. Its row is rewritten with each state change, and reappears if its node recovers.
    pub(super) fn join_again(&mut self, client: ClientId, attendee: Attendee) {
        self.lingering.remove(&client);
        self.list.cancel_departure(client);
        let is_shown = self.shown().member_of(client) == Some(&attendee.member)
            && self.issued.get(&client) == Some(&attendee.issued);
        if !is_shown || self.is_arriving(client) {
            self.join(client, attendee);
        }
    }

    /// A client's connection has closed. Returns whether it lingers, in which case [`Users::stop_lingering`] must follow.
    pub(super) fn leave(&mut self, client: ClientId) -> bool {
        self.arrivals.remove(&client);
        if !self.shown().has_client(client) || self.list.has_departed(client) || self.lingering.contains(&client) {
            return false;
        }
        if self.lingering.len() >= MEMBERS_MAX {
            self.list.depart(client);
            return false;
        }
        self.lingering.insert(client)
    }

    pub(super) fn stop_lingering(&mut self, client: ClientId) {
        if self.lingering.remove(&client) {
            self.list.depart(client);
        }
    }

    /// The clients of ended nodes depart at once, apart from those that had left before: their users may be reconnecting.
    pub(super) fn on_nodes_ended(&mut self, has_ended: impl Fn(NodeSession) -> bool) {
        self.arrivals.retain(|client, _| !has_ended(client.session));
        for (client, _) in self.list.on_nodes_ended(has_ended) {
            if !self.lingering.contains(&client) {
                self.list.depart(client);
            }
        }
    }

    /// Applies as many pending changes as fit one batch for this number of recipients.
    pub(super) fn apply(&mut self, recipients: usize) -> AppliedBatch {
        let mut batch = AppliedBatch::default();
        while batch_has_room(batch.members(), batch.bytes, recipients) {
            // Arrivals go first, because a departure may be of a user who has already reconnected.
            let may_depart = self.arrivals.is_empty() || self.list.departure_count() > MEMBERS_MAX;
            if may_depart && let Some(client) = self.list.next_departure() {
                self.remove(client, &mut batch);
            } else if let Some((client, attendee)) = self.next_arrival() {
                self.add(client, attendee, &mut batch);
            } else {
                break;
            }
        }
        // An empty B-tree keeps its last node until it is cleared.
        if self.arrivals.is_empty() {
            self.arrivals.clear();
        }
        if self.lingering.is_empty() {
            self.lingering.clear();
        }
        batch
    }

    fn next_arrival(&mut self) -> Option<(ClientId, Attendee)> {
        let later = self.last_arrival.and_then(|last| self.arrivals.range(last..).find(|(client, _)| **client != last));
        let client = *later.or(self.arrivals.first_key_value())?.0;
        self.last_arrival = Some(client);
        self.arrivals.remove_entry(&client)
    }

    fn add(&mut self, client: ClientId, Attendee { member, issued }: Attendee, batch: &mut AppliedBatch) {
        batch.arrived.push(client);
        if let Some(before) = self.issued.insert(client, issued) {
            self.ranking.remove(&(member.user.clone(), before, client));
        }
        self.ranking.insert((member.user.clone(), issued, client));
        match self.list.add(client, Arc::clone(&member)) {
            Some(user) => batch.push(PresenceChange::Join(user)),
            None => self.show_newest(&member.user, batch),
        }
    }

    fn remove(&mut self, client: ClientId, batch: &mut AppliedBatch) {
        batch.removed.push(client);
        let (member, issued) = (self.shown().member_of(client).cloned(), self.issued.remove(&client));
        let absent = self.list.remove(client);
        let Some((member, issued)) = member.zip(issued) else {
            return debug_assert!(false, "{client} has departed without being a member");
        };
        self.ranking.remove(&(member.user.clone(), issued, client));
        match absent {
            Some(user) => batch.push(PresenceChange::Leave(user)),
            None => self.show_newest(&member.user, batch),
        }
    }

    /// Shows the info from the user's newest token.
    fn show_newest(&mut self, user: &str, batch: &mut AppliedBatch) {
        let newest = self.ranking.range(..=(user.to_owned(), u64::MAX, LAST_CLIENT)).next_back();
        let newest = newest.filter(|(of, ..)| of == user).and_then(|(.., client)| self.shown().member_of(*client));
        if let Some(newest) = newest.filter(|newest| self.shown().user(user) != Some(*newest)).cloned() {
            self.list.show(Arc::clone(&newest));
            batch.push(PresenceChange::Join(newest));
        }
    }
}
