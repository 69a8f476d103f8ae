//! One shard's copy of the members of a presence channel, whether that is an ephemeral channel or a channel of the catalogue.
//!
//! Presence needs no coordinator (ADR 17). A shard asks every other shard for its members once, and then applies the changes that
//! they broadcast. When a node dies, every shard removes its clients.
//!
//! Every change is sent to every subscriber, so members are added and removed in batches. A member who has left stays in the list
//! until the subscribers are notified, so the list always matches what they know.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::{ClientId, NodeSession};
use crate::base::pending_peers::PendingPeers;
use crate::broker::bus::interface::ShardAddr;
use crate::model::presence::{Member, PresenceSet};

/// The most connections on one presence channel. Every shard with subscribers stores all of them.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// A batch ends once it sends about this many bytes to all of its recipients together.
pub(in crate::broker) const BATCH_BYTES_MAX: usize = 8 << 20;
/// The bytes written to sockets that count as one unit of the scheduler's work budget.
pub(in crate::broker) const BYTES_PER_WORK: usize = 2 << 10;
/// The most members that one batch changes.
const BATCH_MEMBERS_MAX: usize = 256;

/// Whether a batch that has changed `members` members, and sends `bytes` to each subscriber, may take another one.
pub(in crate::broker) fn batch_has_room(members: usize, bytes: usize, subscribers: usize) -> bool {
    members < BATCH_MEMBERS_MAX && bytes.saturating_mul(subscribers) < BATCH_BYTES_MAX
}

/// The work of sending a batch of notifications to the subscribers.
pub(in crate::broker) fn batch_work(notifications: usize, bytes: usize, subscribers: usize) -> usize {
    if notifications == 0 { 0 } else { notifications + subscribers + subscribers * bytes / BYTES_PER_WORK }
}

/// How much a shard knows of the members on other shards.
#[derive(Debug, Default)]
enum SyncState {
    #[default]
    NotStarted,
    /// These shards have not sent all of their members yet.
    Waiting(PendingPeers<ShardAddr>),
    Complete,
}

/// The members of one channel in the whole cluster.
#[derive(Debug, Default)]
pub(in crate::broker) struct MemberList {
    members: PresenceSet,
    /// Members who have left, and of whom the subscribers have not been notified yet.
    departures: BTreeSet<ClientId>,
    sync: SyncState,
}

impl MemberList {
    /// The members as the subscribers know them.
    pub(in crate::broker) fn members(&self) -> &PresenceSet {
        &self.members
    }

    /// The members who have not left.
    pub(in crate::broker) fn present(&self) -> impl Iterator<Item = (ClientId, &Arc<Member>)> {
        self.members.clients().filter(|(client, _)| !self.departures.contains(client))
    }

    pub(in crate::broker) fn present_count(&self) -> usize {
        self.members.client_count() - self.departures.len()
    }

    pub(in crate::broker) fn departure_count(&self) -> usize {
        self.departures.len()
    }

    // The presence sync.

    pub(in crate::broker) fn is_sync_started(&self) -> bool {
        !matches!(self.sync, SyncState::NotStarted)
    }

    pub(in crate::broker) fn is_complete(&self) -> bool {
        matches!(self.sync, SyncState::Complete)
    }

    /// Starts to wait for the members of all `shards` apart from this one. Returns the shards to ask.
    pub(in crate::broker) fn start_sync(
        &mut self,
        shards: impl Iterator<Item = ShardAddr>,
        here: ShardAddr,
    ) -> Vec<ShardAddr> {
        let others: Vec<_> = shards.filter(|shard| *shard != here).collect();
        self.sync = SyncState::Waiting(others.iter().copied().collect());
        others
    }

    /// A shard has sent its last members.
    pub(in crate::broker) fn mark_synced(&mut self, shard: ShardAddr) {
        if let SyncState::Waiting(missing) = &mut self.sync {
            missing.on_response(shard);
        }
    }

    /// Ends the presence sync if all shards have responded. Returns whether this call has ended it.
    pub(in crate::broker) fn complete_sync(&mut self) -> bool {
        let is_complete = matches!(&self.sync, SyncState::Waiting(missing) if missing.is_empty());
        if is_complete {
            self.sync = SyncState::Complete;
        }
        is_complete
    }

    // Changes.

    /// Adds a client, or replaces its member data. Returns its user if that user has just become present.
    pub(in crate::broker) fn add(&mut self, client: ClientId, member: Arc<Member>) -> Option<Arc<Member>> {
        debug_assert!(!self.departures.contains(&client), "{client} must be removed before it is added again");
        self.members.enter(client, member)
    }

    /// Replaces the data that is shown for a user who is present.
    pub(in crate::broker) fn show(&mut self, member: Arc<Member>) {
        self.members.show(member);
    }

    /// Marks a member as having left. Returns false if it is unknown or already marked.
    pub(in crate::broker) fn depart(&mut self, client: ClientId) -> bool {
        self.members.has_client(client) && self.departures.insert(client)
    }

    /// Takes back a departure of which the subscribers have not been notified.
    pub(in crate::broker) fn cancel_departure(&mut self, client: ClientId) {
        self.departures.remove(&client);
    }

    pub(in crate::broker) fn has_departed(&self, client: ClientId) -> bool {
        self.departures.contains(&client)
    }

    pub(in crate::broker) fn next_departure(&self) -> Option<ClientId> {
        self.departures.first().copied()
    }

    /// Removes a member. Returns its user if that user is no longer present.
    pub(in crate::broker) fn remove(&mut self, client: ClientId) -> Option<Arc<Member>> {
        self.departures.remove(&client);
        if self.departures.is_empty() {
            // An empty B-tree keeps its last node until it is cleared.
            self.departures.clear();
        }
        self.members.leave(client)
    }

    /// Stops waiting for the nodes that have ended, and returns their members who have not left yet.
    pub(in crate::broker) fn on_nodes_ended(
        &mut self,
        has_ended: impl Fn(NodeSession) -> bool,
    ) -> Vec<(ClientId, Arc<Member>)> {
        if let SyncState::Waiting(missing) = &mut self.sync {
            missing.on_nodes_ended(&has_ended);
        }
        let dead = self.present().filter(|(client, _)| has_ended(client.session));
        dead.map(|(client, member)| (client, Arc::clone(member))).collect()
    }
}
