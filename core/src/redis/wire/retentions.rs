//! The limits of all shared histories, by namespace and by feed.
//!
//! A namespace has two sets of limits. Reads and appends apply this relay's own. All other removals apply the highest limits of the
//! live relays, so that one relay's file cannot delete what the others keep. A feed's limits are in its definition, which all share.
//!
//! Lower limits remove messages at once for readers, but the rows stay in the engine until their history is trimmed. So a relay
//! remembers when its lower limits became the highest. If they are raised again, each call also applies the low limits to the
//! messages up to that time.

use std::collections::VecDeque;

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::model::channel::Retention;
use crate::model::members::mix;

/// How many lowered limits of a namespace or feed are remembered. Further ones replace the oldest.
const LOWERED_MAX: usize = 8;

/// The limits of one relay's shared namespaces.
pub(in crate::redis) type NamespaceLimits = BoxedMap<String, Retention>;

/// Identifies a relay's limits. Relays compare it through their leases, so its algorithm must not change.
pub(in crate::redis) fn digest_of(namespaces: &NamespaceLimits) -> u64 {
    let numbers = namespaces
        .iter()
        .flat_map(|(name, limits)| name.bytes().map(u64::from).chain([limits.size, limits.bytes, limits.ttl_ms]));
    numbers.fold(0, |digest, number| mix(digest ^ number))
}

fn has_lower_limit(one: Retention, other: Retention) -> bool {
    one.size < other.size || one.bytes < other.bytes || one.ttl_ms < other.ttl_ms
}

fn higher(one: Retention, other: Retention) -> Retention {
    Retention {
        size: one.size.max(other.size),
        bytes: one.bytes.max(other.bytes),
        ttl_ms: one.ttl_ms.max(other.ttl_ms),
    }
}

#[derive(Debug)]
struct Limits {
    own: Retention,
    /// Never lower than `own`.
    highest: Retention,
    /// The last own limits that no other relay exceeded.
    confirmed: Retention,
    /// Each with the engine's time in milliseconds at which it was confirmed, oldest first.
    lowered: VecDeque<(u64, Retention)>,
}

impl Limits {
    fn new(own: Retention) -> Self {
        Limits { own, highest: own, confirmed: own, lowered: VecDeque::new() }
    }

    fn set_own(&mut self, own: Retention) {
        self.own = own;
        self.highest = higher(self.highest, own);
    }

    /// Returns whether one of the highest limits is lower than before.
    fn set_others(&mut self, others: impl Iterator<Item = Retention>, engine_millis: u64) -> bool {
        let highest = others.fold(self.own, higher);
        // A limit that only some relays have lowered is not remembered. Otherwise it would still remove messages after it was raised again.
        if highest == self.own {
            self.confirm_own(engine_millis);
        }
        let previous = std::mem::replace(&mut self.highest, highest);
        has_lower_limit(highest, previous)
    }

    /// No other relay exceeds the own limits. If they are lower than the last confirmed ones, they are remembered with this time.
    fn confirm_own(&mut self, engine_millis: u64) {
        let own = self.own;
        let previous = std::mem::replace(&mut self.confirmed, own);
        if has_lower_limit(own, previous) {
            self.lowered.retain(|(_, earlier)| has_lower_limit(*earlier, own));
            if self.lowered.len() == LOWERED_MAX {
                self.lowered.pop_front();
            }
            self.lowered.push_back((engine_millis, own));
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Retentions {
    namespaces: BoxedMap<String, Limits>,
    feeds: BoxedMap<ChannelName, Limits>,
    digest: u64,
    knows_all_relays: bool,
    lowerings: u64,
}

impl Retentions {
    /// Sets this relay's limits, and returns whether they have changed. No trim applies lower ones before [`Retentions::set_others`].
    pub(in crate::redis) fn set_own(&mut self, new: NamespaceLimits) -> bool {
        let old_digest = std::mem::replace(&mut self.digest, digest_of(&new));
        // The other relays may already share a new namespace, with higher limits.
        self.knows_all_relays &= new.keys().all(|name| self.namespaces.contains_key(name));
        self.namespaces.retain(|name, _| new.contains_key(name));
        for (name, limits) in new {
            self.namespaces.entry(name).or_insert_with(|| Limits::new(limits)).set_own(limits);
        }
        self.digest != old_digest
    }

    /// Sets the limits of all other live relays, as they were at this time of the engine.
    pub(in crate::redis) fn set_others(&mut self, others: &[&NamespaceLimits], engine_millis: u64) {
        self.knows_all_relays = true;
        for (name, limits) in &mut self.namespaces {
            let others = others.iter().filter_map(|other| other.get(name).copied());
            self.lowerings += u64::from(limits.set_others(others, engine_millis));
        }
    }

    /// A relay may be running whose limits are not known.
    pub(in crate::redis) fn forget_others(&mut self) {
        self.knows_all_relays = false;
    }

    /// Returns whether a limit is lower than before.
    pub(in crate::redis) fn set_feed(&mut self, name: &ChannelName, new: Retention, engine_millis: u64) -> bool {
        let limits = self.feeds.entry(name.clone()).or_insert_with(|| Limits::new(new));
        limits.set_own(new);
        limits.set_others(std::iter::empty(), engine_millis)
    }

    pub(in crate::redis) fn remove_feed(&mut self, name: &ChannelName) {
        self.feeds.remove(name);
    }

    fn find(&self, name: &ChannelName) -> Option<&Limits> {
        self.feeds.get(name).or_else(|| self.namespaces.get(name.namespace()))
    }

    /// This relay's limits for a channel, if it shares that.
    pub(in crate::redis) fn of(&self, name: &ChannelName) -> Option<Retention> {
        self.find(name).map(|limits| limits.own)
    }

    pub(in crate::redis) fn of_feed(&self, name: &ChannelName) -> Option<Retention> {
        self.feeds.get(name).map(|limits| limits.own)
    }

    pub(in crate::redis) fn own(&self) -> NamespaceLimits {
        self.namespaces.iter().map(|(name, limits)| (name.clone(), limits.own)).collect()
    }

    pub(in crate::redis) fn knows_all_relays(&self) -> bool {
        self.knows_all_relays
    }

    /// The highest limits for a namespace that this relay shares, among the relays that were last known.
    pub(in crate::redis) fn highest(&self, namespace: &str) -> Option<Retention> {
        self.namespaces.get(namespace).map(|limits| limits.highest)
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

    /// The [digest](digest_of) of this relay's limits.
    pub(in crate::redis) fn digest(&self) -> u64 {
        self.digest
    }

    /// Increases whenever the highest limits of a namespace are lowered.
    pub(in crate::redis) fn lowerings(&self) -> u64 {
        self.lowerings
    }
}
