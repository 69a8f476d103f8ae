//! One shard's copy of a channel's presence states in the whole cluster. A *state* is a value that a member shares (`presenceState`).
//! *Watchers* are the local subscribers that receive presence, and a state is *shown* once it has been sent to them.
//!
//! Only a member's own shard writes its state, and the messages from one shard to another keep their order, so the last one that
//! arrives is the newest. It waits here until it is shown to the watchers in a batch, and replaces an older one that is still waiting.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::base::id::{ClientId, NodeSession};
use crate::broker::presence::member_list::batch_has_room;
use crate::model::presence::{PresenceChange, PresenceSet, StateChange};
use crate::model::presence_state::State;

/// Approximate size of an encoded state, apart from the user id and the value.
const EVENT_BYTES: usize = 96;
/// A part for a reader ends once it has about this many bytes.
const PART_BYTES_MAX: usize = 32 << 10;

pub(super) fn encoded_bytes(change: &PresenceChange) -> usize {
    EVENT_BYTES + change.text_bytes()
}

#[derive(Debug, Default)]
pub(super) struct States {
    /// The states of members whose join the watchers have not received yet.
    early: BTreeMap<ClientId, State>,
    pending: BTreeMap<ClientId, State>,
    /// Pending states are shown round-robin from here, so that none waits indefinitely.
    last_shown: Option<ClientId>,
    /// The states that the live watchers know, numbered in the order in which they were shown. None is `null`.
    shown: BTreeMap<u64, Arc<StateChange>>,
    numbers: BTreeMap<ClientId, u64>,
    next_number: u64,
}

impl States {
    /// A connected member has a new state. `users` are the members as the watchers know them.
    pub(super) fn receive(&mut self, client: ClientId, state: State, users: &PresenceSet) {
        match users.has_client(client) {
            true => self.pending.insert(client, state),
            false => self.early.insert(client, state),
        };
    }

    /// The watchers have received a member's join.
    pub(super) fn on_arrived(&mut self, client: ClientId) {
        self.pending.extend(self.early.remove_entry(&client));
    }

    /// A member's connection has closed.
    pub(super) fn on_left(&mut self, client: ClientId) {
        self.early.remove(&client);
        match self.get(client).map(|shown| shown.state.id) {
            // The state is cleared now, although the member may linger in the list.
            Some(id) => self.pending.insert(client, State { id, value: None }),
            None => self.pending.remove(&client),
        };
    }

    /// A member is removed from the list. Returns the change that clears its state, if the watchers still know one.
    pub(super) fn on_removed(&mut self, client: ClientId) -> Option<PresenceChange> {
        self.pending.remove(&client);
        let StateChange { member, state } = &*self.take(client)?;
        let cleared = StateChange { member: Arc::clone(member), state: State { id: state.id, value: None } };
        Some(PresenceChange::State(Arc::new(cleared)))
    }

    /// The members that the watchers know are removed later, in batches.
    pub(super) fn on_nodes_ended(&mut self, has_ended: impl Fn(NodeSession) -> bool) {
        self.early.retain(|client, _| !has_ended(client.session));
    }

    pub(super) fn has_pending_changes(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Shows as many pending states as fit one batch for this number of recipients. Returns the changes and their size.
    pub(super) fn apply(&mut self, users: &PresenceSet, recipients: usize) -> (Vec<PresenceChange>, usize) {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while batch_has_room(changes.len(), bytes, recipients)
            && let Some((client, state)) = self.next_pending()
        {
            if let Some(change) = self.show(client, state, users) {
                bytes += encoded_bytes(&change);
                changes.push(change);
            }
        }
        (changes, bytes)
    }

    fn next_pending(&mut self) -> Option<(ClientId, State)> {
        let start = self.last_shown.map_or(Bound::Unbounded, Bound::Excluded);
        let client = *self.pending.range((start, Bound::Unbounded)).next().or(self.pending.first_key_value())?.0;
        self.last_shown = Some(client);
        self.pending.remove_entry(&client)
    }

    /// Returns `None` if the watchers already know this value.
    fn show(&mut self, client: ClientId, state: State, users: &PresenceSet) -> Option<PresenceChange> {
        if self.get(client).and_then(|shown| shown.state.value.as_ref()) == state.value.as_ref() {
            return None;
        }
        let change = Arc::new(StateChange { member: Arc::clone(users.member_of(client)?), state });
        self.take(client);
        if change.state.value.is_some() {
            self.numbers.insert(client, self.next_number);
            self.shown.insert(self.next_number, Arc::clone(&change));
            self.next_number += 1;
        }
        Some(PresenceChange::State(change))
    }

    fn get(&self, client: ClientId) -> Option<&Arc<StateChange>> {
        self.shown.get(self.numbers.get(&client)?)
    }

    fn take(&mut self, client: ClientId) -> Option<Arc<StateChange>> {
        self.shown.remove(&self.numbers.remove(&client)?)
    }

    /// The number that the next shown state gets.
    pub(super) fn end(&self) -> u64 {
        self.next_number
    }

    /// Reads one part of the current states from the number `next` on, and advances that. A state that changes meanwhile gets a new
    /// number, so a reader never misses the newest value, however slow it is.
    pub(super) fn read(&self, next: &mut u64) -> Vec<PresenceChange> {
        let (mut part, mut bytes) = (Vec::new(), 0);
        for (number, state) in self.shown.range(*next..) {
            let change = PresenceChange::State(Arc::clone(state));
            bytes += encoded_bytes(&change);
            part.push(change);
            *next = number + 1;
            if bytes >= PART_BYTES_MAX {
                break;
            }
        }
        part
    }
}
