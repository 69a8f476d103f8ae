//! The presence members of a channel whose connections are on this shard. Other shards read them in pages, ordered by user.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::base::dense::DenseMap;
use crate::broker::bus::interface::Key;
use crate::client_memory::Charge;
use crate::model::presence::{Attendee, Member};
use crate::peer_message::presence::{PAGE_MEMBERS_MAX, Position};

/// Approximate memory of a member on its own shard, apart from its user id and its info.
const MEMBER_BYTES: usize = 384;

#[derive(Debug)]
pub(super) struct OwnMembers {
    by_position: BTreeMap<Position, Attendee>,
    by_key: DenseMap<Key, Arc<Member>>,
    charge: Charge,
}

fn position(key: Key, member: &Member) -> Position {
    Position { user: member.user.clone(), serial: key.0 }
}

impl OwnMembers {
    pub(super) fn new(charge: Charge) -> Self {
        OwnMembers { by_position: BTreeMap::new(), by_key: DenseMap::default(), charge }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn get(&self, key: Key) -> Option<&Attendee> {
        self.by_position.get(&position(key, self.by_key.get(&key)?))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.by_key.keys().copied()
    }

    /// Adds a member, or replaces its data.
    pub(super) fn insert(&mut self, key: Key, attendee: Attendee) {
        self.remove(key);
        self.charge.resize(self.charge.bytes() + MEMBER_BYTES + attendee.member.text_bytes());
        self.by_key.insert(key, Arc::clone(&attendee.member));
        self.by_position.insert(position(key, &attendee.member), attendee);
    }

    /// Returns whether the client was a member.
    pub(super) fn remove(&mut self, key: Key) -> bool {
        let Some(member) = self.by_key.remove(&key) else { return false };
        self.by_position.remove(&position(key, &member));
        self.charge.shrink(MEMBER_BYTES + member.text_bytes());
        true
    }

    /// Returns up to `limit` members with their serial numbers, and whether more follow.
    pub(super) fn page(&self, after: &Position, limit: usize) -> (Vec<(u64, Attendee)>, bool) {
        let mut rest = self.by_position.range((Bound::Excluded(after), Bound::Unbounded));
        let page = rest.by_ref().take(limit.clamp(1, PAGE_MEMBERS_MAX));
        (page.map(|(at, attendee)| (at.serial, attendee.clone())).collect(), rest.next().is_some())
    }
}
