//! The catalogue's index from names to channels.
//!
//! A name is found by its hash, because a search that compares names misses the CPU's cache at almost every step. Anyone can compute
//! collisions, which then only cost that search.

use std::num::{NonZeroU32, NonZeroU64};
use std::ops::Bound;
use std::sync::Arc;

use super::name::{ChannelName, SEPARATOR};
use crate::base::id::ChannelId;
use crate::base::id_map::{IdMap, Shared};
use crate::base::lookup_map::hash;
use crate::base::shared_map::SharedMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    sorted: SharedMap<ChannelName, ()>,
    by_hash: IdMap<NonZeroU32, ChannelId, Shared>,
    /// The names whose hash another one had when they were inserted.
    collided: SharedMap<ChannelName, ChannelId>,
    /// The number of channels in each namespace.
    counts: SharedMap<Arc<str>, u64>,
    /// The number of channels in each namespace, for each creator.
    created: SharedMap<(NonZeroU64, Arc<str>), u64>,
}

#[inline]
fn hash_of(name: &str) -> NonZeroU32 {
    NonZeroU32::new((hash(0, name.as_bytes()) >> u32::BITS) as u32).unwrap_or(NonZeroU32::MIN)
}

impl Names {
    /// `has_name` tells whether a channel has this name, and not only its hash.
    #[inline]
    pub(super) fn find(&self, name: &str, has_name: impl FnOnce(ChannelId) -> bool) -> Option<ChannelId> {
        self.by_hash.get(&hash_of(name)).filter(|id| has_name(**id)).or_else(|| self.collided.get(name)).copied()
    }

    pub(super) fn count(&self, namespace: &str) -> u64 {
        self.counts.get(namespace).copied().unwrap_or(0)
    }

    pub(super) fn created_by(&self, namespace: &str, creator: NonZeroU64) -> u64 {
        self.created.get(&(creator, namespace.into())).copied().unwrap_or(0)
    }

    pub(super) fn count_all(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn range<'a>(
        &'a self,
        namespace: Option<&str>,
        after: Option<&ChannelName>,
    ) -> impl Iterator<Item = &'a ChannelName> + use<'a> {
        let prefix = namespace.map_or_else(String::new, |namespace| format!("{namespace}{SEPARATOR}"));
        let names = self.sorted.iter_from(Bound::Excluded(after.map_or(prefix.as_str(), ChannelName::as_str)));
        names.map(|(name, ())| name).take_while(move |name| name.as_str().starts_with(&prefix))
    }

    /// Returns false, and changes nothing, if the name is in use. That is rare, so a new name costs only one search.
    pub(super) fn insert(&mut self, name: &ChannelName, id: ChannelId, creator: Option<NonZeroU64>) -> bool {
        if self.sorted.insert(name.clone(), ()).is_some() {
            return false;
        }
        let hash = hash_of(name.as_str());
        match self.by_hash.contains_key(&hash) {
            true => self.collided.insert(name.clone(), id),
            false => self.by_hash.insert(hash, id),
        };
        self.change_creator(name, None, creator);
        self.counts.insert(name.namespace().into(), self.count(name.namespace()) + 1);
        true
    }

    /// Moves a name from the count of one creator to that of another.
    pub(super) fn change_creator(&mut self, name: &ChannelName, old: Option<NonZeroU64>, new: Option<NonZeroU64>) {
        if let Some(creator) = new {
            self.created.insert((creator, name.namespace().into()), self.created_by(name.namespace(), creator) + 1);
        }
        if let Some(creator) = old {
            let key = (creator, name.namespace().into());
            match self.created_by(name.namespace(), creator) {
                0 | 1 => self.created.remove(&key),
                count => self.created.insert(key, count - 1),
            };
        }
    }

    pub(super) fn remove(&mut self, name: &ChannelName, creator: Option<NonZeroU64>) {
        self.change_creator(name, creator, None);
        self.sorted.remove(name);
        self.collided.remove(name).or_else(|| self.by_hash.remove(&hash_of(name.as_str())));
        match self.count(name.namespace()) {
            0 | 1 => self.counts.remove(name.namespace()),
            count => self.counts.insert(name.namespace().into(), count - 1),
        };
    }

    /// Frees one entry of each index, which can then no longer be searched.
    ///
    /// Removing a given channel's entries would visit the indexes in random order, so every shard would copy them entirely.
    pub(super) fn discard_one(&mut self) {
        self.sorted.remove_first();
        self.by_hash.pop_first();
        self.collided.remove_first();
        self.counts.remove_first();
        self.created.remove_first();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn names_with_one_hash_are_found_and_removed_in_any_order() {
        let mut seen = BTreeMap::new();
        let mut texts = (0_u64..).map(|number| format!("room:{:x}", number.wrapping_mul(0x2545_F491_4F6C_DD1D)));
        let pair = texts.find_map(|text| Some([seen.insert(hash_of(&text), text.clone())?, text])).unwrap();
        let channels = [0, 1].map(|n| (ChannelName::parse(&pair[n]).unwrap(), ChannelId::from_bits(n as u128, 4)));
        for removed in [0, 1] {
            let mut names = Names::default();
            let found =
                |names: &Names| channels.each_ref().map(|(name, own)| names.find(name.as_str(), |id| id == *own));
            let mut expected = [None, None];
            for (n, (name, id)) in channels.iter().enumerate() {
                assert!(names.insert(name, *id, None) && !names.insert(name, *id, None));
                expected[n] = Some(*id);
                assert_eq!(found(&names), expected);
            }
            for n in [removed, 1 - removed] {
                names.remove(&channels[n].0, None);
                expected[n] = None;
                assert_eq!(found(&names), expected);
            }
        }
    }
}
