//! The limits of all shared histories, by namespace and by feed.
//!
//! Lower limits remove messages at once for readers, but the rows stay in the engine until their history is trimmed. So a relay
//! remembers when limits were lowered. If they are raised again, each call also applies the low limits to the messages up to that time.

use std::collections::{BTreeMap, VecDeque};

use crate::base::name::ChannelName;
use crate::model::channel::Retention;
use crate::model::members::mix;

/// How many lowered limits of a namespace or feed are remembered. Further ones replace the oldest.
const LOWERED_MAX: usize = 8;

#[derive(Debug)]
struct Limits {
    current: Retention,
    /// Each with the engine's time in milliseconds at which it was set, oldest first.
    lowered: VecDeque<(u64, Retention)>,
}

fn has_lower_limit(one: Retention, other: Retention) -> bool {
    one.size < other.size || one.bytes < other.bytes || one.ttl_ms < other.ttl_ms
}

impl Limits {
    fn new(current: Retention) -> Self {
        Limits { current, lowered: VecDeque::new() }
    }

    /// Returns whether a limit is lower than before.
    fn set(&mut self, new: Retention, engine_millis: Option<u64>) -> bool {
        let is_lower = has_lower_limit(new, std::mem::replace(&mut self.current, new));
        if let Some(at) = engine_millis.filter(|_| is_lower && !mutant!(ForgetsLoweredLimits)) {
            self.lowered.retain(|(_, earlier)| has_lower_limit(*earlier, new));
            if self.lowered.len() == LOWERED_MAX {
                self.lowered.pop_front();
            }
            self.lowered.push_back((at, new));
        }
        is_lower
    }
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Retentions {
    namespaces: BTreeMap<String, Limits>,
    feeds: BTreeMap<ChannelName, Limits>,
    digest: u64,
    /// The digest that all relays had at the last renewal of the lease, unless they differed.
    agreed: Option<u64>,
    changes: u64,
}

impl Retentions {
    /// Returns whether anything has changed.
    pub(in crate::redis) fn set_namespaces(
        &mut self,
        new: BTreeMap<String, Retention>,
        engine_millis: Option<u64>,
    ) -> bool {
        let numbers = new
            .iter()
            .flat_map(|(name, limits)| name.bytes().map(u64::from).chain([limits.size, limits.bytes, limits.ttl_ms]));
        let digest = numbers.fold(0, |digest, number| mix(digest ^ number));
        let has_changed = std::mem::replace(&mut self.digest, digest) != digest;
        self.changes += u64::from(has_changed && !self.namespaces.is_empty());
        self.namespaces.retain(|name, _| new.contains_key(name));
        for (name, limits) in new {
            self.namespaces.entry(name).or_insert_with(|| Limits::new(limits)).set(limits, engine_millis);
        }
        has_changed
    }

    /// Returns whether a limit is lower than before.
    pub(in crate::redis) fn set_feed(&mut self, name: &ChannelName, limits: Retention, engine_millis: u64) -> bool {
        self.feeds.entry(name.clone()).or_insert_with(|| Limits::new(limits)).set(limits, Some(engine_millis))
    }

    pub(in crate::redis) fn remove_feed(&mut self, name: &ChannelName) {
        self.feeds.remove(name);
    }

    fn find(&self, name: &ChannelName) -> Option<&Limits> {
        self.feeds.get(name).or_else(|| self.namespaces.get(name.namespace()))
    }

    /// The limits of a channel, if this relay shares it.
    pub(in crate::redis) fn of(&self, name: &ChannelName) -> Option<Retention> {
        self.find(name).map(|limits| limits.current)
    }

    /// Iterates over a channel's lowered limits that can remove more than `current` does, each after its time.
    pub(in crate::redis) fn lowered(
        &self,
        name: &ChannelName,
        current: Retention,
    ) -> impl Iterator<Item = (u64, Retention)> {
        let all = self.find(name).into_iter().flat_map(|limits| limits.lowered.iter().copied());
        all.filter(move |(_, low)| has_lower_limit(*low, current))
    }

    /// Identifies the limits of all namespaces. Relays compare it through their leases, so its algorithm must not change.
    pub(in crate::redis) fn digest(&self) -> u64 {
        self.digest
    }

    pub(in crate::redis) fn set_agreed(&mut self, digest: Option<u64>) {
        self.agreed = digest;
    }

    /// Whether all relays are known to have these limits.
    pub(in crate::redis) fn are_agreed(&self) -> bool {
        self.agreed == Some(self.digest)
    }

    /// Counts the reloads that have changed the limits of the namespaces.
    pub(in crate::redis) fn changes(&self) -> u64 {
        self.changes
    }
}
