//! Stores and rate-limits the presence states of a channel's members on this shard. A *state* is a value that a member shares with the
//! channel's subscribers (`presenceState`).
//!
//! A member's first change is published at once. Later ones wait for the end of an interval, and only the newest is published.

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::Key;
use crate::client_memory::Charge;
use crate::model::presence_state::{MemberId, State, StateValue};

/// Approximate memory of a state on its own shard, apart from its value.
const STATE_BYTES: usize = 256;
/// The shortest time between two published changes of one member.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The time between two published changes of one member. It limits a channel to about 1,000 changes a second.
pub(super) fn interval(members: usize) -> Duration {
    INTERVAL_MIN.max(Duration::from_millis(members as u64))
}

fn charged_bytes(value: &StateValue) -> usize {
    value.as_ref().map_or(0, |value| STATE_BYTES + value.len())
}

#[derive(Debug)]
struct OwnState {
    /// What all shards have received.
    published: State,
    newest: StateValue,
    /// The end of the interval.
    next_at: Time,
    /// Whether a call of [`OwnStates::publish`] will follow.
    is_scheduled: bool,
    /// The connection to pause while other shards or nodes cannot keep up.
    source: Option<ConnId>,
}

#[derive(Debug)]
pub(super) struct OwnStates {
    /// The random value from which member ids are derived.
    secret: u128,
    /// An entry stays after its state is cleared, so that the interval also applies to the next one.
    by_key: BoxedMap<Key, OwnState>,
    charge: Charge,
}

impl OwnStates {
    pub(super) fn new(secret: u128, charge: Charge) -> Self {
        OwnStates { secret, by_key: BoxedMap::new(), charge }
    }

    pub(super) fn member_id(&self, key: Key) -> MemberId {
        let digest = Sha256::new().chain_update(self.secret.to_le_bytes()).chain_update(key.0.to_le_bytes()).finalize();
        MemberId(digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
    }

    pub(super) fn has_state(&self, key: Key) -> bool {
        self.by_key.get(&key).is_some_and(|state| state.newest.is_some())
    }

    /// The last published state, unless it was cleared. Pages of members carry this and not the newest value, which may be reverted before
    /// it is published.
    pub(super) fn published(&self, key: Key) -> Option<State> {
        let state = self.by_key.get(&key)?;
        let value = state.published.value.clone()?;
        Some(State { id: state.published.id, value: Some(value) })
    }

    /// Like [`OwnStates::published`], but also for a state that was cleared.
    pub(super) fn announced(&self, key: Key) -> Option<State> {
        self.by_key.get(&key).map(|state| state.published.clone())
    }

    /// How much more memory a member needs for this value.
    pub(super) fn growth(&self, key: Key, value: &StateValue) -> usize {
        charged_bytes(value).saturating_sub(self.by_key.get(&key).map_or(0, |state| charged_bytes(&state.newest)))
    }

    /// Stores a member's newest value. Returns when to call [`OwnStates::publish`], unless that is unnecessary or already arranged.
    pub(super) fn set(&mut self, key: Key, value: StateValue, source: Option<ConnId>) -> Option<Time> {
        if value.is_some() && !self.by_key.contains_key(&key) {
            let published = State { id: self.member_id(key), value: None };
            self.by_key
                .insert(key, OwnState { published, newest: None, next_at: Time::ZERO, is_scheduled: false, source });
        }
        let state = self.by_key.get_mut(&key)?;
        self.charge.resize(self.charge.bytes() + charged_bytes(&value) - charged_bytes(&state.newest));
        state.newest = value;
        state.source = source;
        let is_changed = state.newest != state.published.value;
        (is_changed && !std::mem::replace(&mut state.is_scheduled, true)).then_some(state.next_at)
    }

    /// Returns the state to broadcast and its source, if it has changed. The next change then waits until `next_at`.
    pub(super) fn publish(&mut self, key: Key, next_at: Time) -> Option<(State, Option<ConnId>)> {
        let state = self.by_key.get_mut(&key)?;
        state.is_scheduled = false;
        if state.newest == state.published.value {
            return None;
        }
        state.published.value = state.newest.clone();
        state.next_at = next_at;
        Some((state.published.clone(), state.source))
    }

    pub(super) fn remove(&mut self, key: Key) {
        if let Some(state) = self.by_key.remove(&key) {
            self.charge.shrink(charged_bytes(&state.newest));
        }
    }
}
