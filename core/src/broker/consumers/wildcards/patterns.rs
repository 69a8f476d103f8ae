//! The wildcard patterns of this shard's subscribers, and their announcement to all nodes, so that publishers forward matching messages.
//!
//! Changes are announced in *rounds*, one at a time. A round ends when every node has confirmed it.

use std::collections::BTreeSet;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::FIRST_SHARD;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::peer_message::wildcards::WildcardMessage;

/// The subscribers of one pattern.
#[derive(Debug, Default)]
struct Group {
    keys: BTreeSet<Key>,
    /// Whether any node may have the pattern for this shard.
    is_sent: bool,
    /// Whether every shard of the cluster has it.
    is_known: bool,
}

/// An announcement that some nodes have not confirmed.
#[derive(Debug)]
struct Round {
    ticket: u64,
    missing: usize,
    added: Vec<ChannelName>,
}

#[derive(Debug, Default)]
pub(super) struct Patterns {
    groups: BoxedMap<ChannelName, Group>,
    /// The changes that are not announced yet: whether this shard has subscribers of each pattern.
    changes: BoxedMap<ChannelName, bool>,
    round: Option<Round>,
}

impl Patterns {
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn contains(&self, pattern: &ChannelName) -> bool {
        self.groups.contains_key(pattern)
    }

    pub(super) fn is_known(&self, pattern: &ChannelName) -> bool {
        self.groups.get(pattern).is_some_and(|group| group.is_known)
    }

    pub(super) fn subscriber_count(&self, pattern: &ChannelName) -> usize {
        self.groups.get(pattern).map_or(0, |group| group.keys.len())
    }

    pub(super) fn keys(&self, pattern: &ChannelName) -> impl Iterator<Item = Key> {
        self.groups.get(pattern).into_iter().flat_map(|group| group.keys.iter().copied())
    }

    pub(super) fn add(&mut self, pattern: &ChannelName, key: Key) {
        let new = || Group { is_sent: self.changes.insert(pattern.clone(), true).is_some(), ..Group::default() };
        self.groups.entry(pattern.clone()).or_insert_with(new).keys.insert(key);
    }

    pub(super) fn remove(&mut self, pattern: &ChannelName, key: Key) {
        let is_last =
            self.groups.get_mut(pattern).is_some_and(|group| group.keys.remove(&key) && group.keys.is_empty());
        match is_last.then(|| self.groups.remove(pattern)).flatten() {
            Some(Group { is_sent: true, .. }) => self.changes.insert(pattern.clone(), false),
            Some(_) => self.changes.remove(pattern),
            None => None,
        };
    }

    /// Queues all patterns for announcement again, because the nodes empty their pattern tables when the live nodes change.
    pub(super) fn restart(&mut self) {
        self.round = None;
        self.changes = self.groups.keys().map(|pattern| (pattern.clone(), true)).collect();
        for group in self.groups.values_mut() {
            group.is_sent = false;
            group.is_known = false;
        }
    }

    pub(super) fn can_announce(&self) -> bool {
        self.round.is_none() && !self.changes.is_empty()
    }

    /// Starts a round if one is due. The epoch must be open, so that no node is in an earlier one.
    pub(super) fn announce(&mut self, bus: &mut Bus) {
        if !self.can_announce() {
            return;
        }
        let changes: Vec<_> = std::iter::from_fn(|| self.changes.pop_first()).take(bus.list_max()).collect();
        let added: Vec<_> =
            changes.iter().filter(|(_, is_added)| *is_added).map(|(pattern, _)| pattern.clone()).collect();
        for pattern in &added {
            if let Some(group) = self.groups.get_mut(pattern) {
                group.is_sent = true;
            }
        }

        let ticket = bus.next_ticket().0;
        let nodes = bus.members().live_sessions().collect::<Vec<_>>();
        for node in &nodes {
            bus.unicast(None, (*node, FIRST_SHARD), WildcardMessage::Announce(bus.epoch(), ticket, changes.clone()));
        }
        self.round = Some(Round { ticket, missing: nodes.len(), added });
    }

    /// A node has confirmed a round. Returns the subscribers whose patterns are now known everywhere.
    pub(super) fn on_announced(&mut self, ticket: u64) -> Vec<Key> {
        let finished = self.round.take_if(|round| {
            round.missing -= usize::from(round.ticket == ticket);
            round.missing == 0
        });
        let mut keys = Vec::new();
        for pattern in finished.into_iter().flat_map(|round| round.added) {
            if let Some(group) = self.groups.get_mut(&pattern).filter(|_| !self.changes.contains_key(&pattern)) {
                group.is_known = true;
                keys.extend(&group.keys);
            }
        }
        keys
    }
}
