//! A node's routing table for wildcard subscriptions: which shards of the cluster have subscribers of each name pattern, such as `room:*`.

use std::fmt;

use super::name::ChannelName;
use crate::auth::pattern_map::PatternMap;
use crate::base::id::{NodeSession, ShardId};

/// The shards and nodes that have subscribers of one pattern.
#[derive(Clone)]
pub(crate) struct Interest {
    pub(crate) pattern: ChannelName,
    /// The shards of this node.
    pub(crate) shards: Vec<ShardId>,
    pub(crate) remote: Vec<(NodeSession, ShardId)>,
}

/// Only shard 0 changes the table. A clone takes constant time.
#[derive(Clone, Default)]
pub(crate) struct WildcardTable {
    patterns: PatternMap<Interest>,
    /// The number of patterns with subscribers on this node.
    own: usize,
}

impl fmt::Debug for WildcardTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WildcardTable").field("own", &self.own).finish_non_exhaustive()
    }
}

fn set_member<T: PartialEq>(list: &mut Vec<T>, member: T, is_present: bool) {
    list.retain(|other| *other != member);
    list.extend(is_present.then_some(member));
}

impl WildcardTable {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// The number of patterns with subscribers on this node.
    pub(crate) fn own_len(&self) -> usize {
        self.own
    }

    pub(crate) fn is_own(&self, pattern: &ChannelName) -> bool {
        self.patterns.get(pattern).is_some_and(|interest| !interest.shards.is_empty())
    }

    /// Records whether a shard has subscribers of a pattern. `here` is this node's session.
    pub(crate) fn set(
        &mut self,
        here: NodeSession,
        shard: (NodeSession, ShardId),
        pattern: &ChannelName,
        is_interested: bool,
    ) {
        let empty = || Interest { pattern: pattern.clone(), shards: Vec::new(), remote: Vec::new() };
        let mut interest = self.patterns.get(pattern).cloned().unwrap_or_else(empty);
        self.own -= usize::from(!interest.shards.is_empty());
        match shard.0 == here {
            true => set_member(&mut interest.shards, shard.1, is_interested),
            false => set_member(&mut interest.remote, shard, is_interested),
        }
        self.own += usize::from(!interest.shards.is_empty());
        self.patterns
            .set(pattern, Some(interest).filter(|interest| !interest.shards.is_empty() || !interest.remote.is_empty()));
    }

    pub(crate) fn for_each_match<'a>(&'a self, name: &ChannelName, visit: impl FnMut(&'a Interest)) {
        self.patterns.for_each_match(name, visit);
    }
}
