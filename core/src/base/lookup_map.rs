//! The core's hash maps. Neither reveals its order, so a seed still replays a run.
//!
//! [`LookupMap`] is for pending work that every message looks up several times. Its hash function is fixed, so anyone can compute
//! collisions, and growing takes one step. Use it only where a limit keeps the map small, or for random keys of work in flight.
//! Otherwise use [`KeyedMap`].
#![expect(clippy::disallowed_types, reason = "the hash function is fixed, and iteration is sorted")]

mod keyed;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hash, Hasher};

pub(crate) use keyed::{HashKey, KeyedMap};

/// The most entries for which an empty map keeps memory.
const IDLE_CAPACITY: usize = 128;
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// Continues a fast hash, which is not collision-resistant.
#[inline]
pub(crate) fn hash(state: u64, bytes: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * u128::from(MULTIPLIER);
        product as u64 ^ (product >> u64::BITS) as u64
    };
    let (words, rest) = bytes.as_chunks();
    let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    words.iter().map(|word| u64::from_le_bytes(*word)).chain([rest]).fold(state, mix)
}

#[derive(Default)]
struct FixedHasher(u64);

impl Hasher for FixedHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash(self.0, bytes);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Debug)]
pub(crate) struct LookupMap<K, V>(HashMap<K, V, BuildHasherDefault<FixedHasher>>);

impl<K, V> Default for LookupMap<K, V> {
    fn default() -> Self {
        LookupMap(HashMap::default())
    }
}

impl<K: Ord + Hash, V> LookupMap<K, V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        self.0.entry(key)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.0.remove(key)?;
        if self.0.capacity() > IDLE_CAPACITY.max(16 * self.0.len()) {
            self.0.shrink_to(2 * self.0.len());
        }
        Some(value)
    }

    /// Removes the entries that match, and returns their keys in order. `matches` must not depend on the order of its calls.
    pub(crate) fn remove_if(&mut self, mut matches: impl FnMut(&mut V) -> bool) -> Vec<K> {
        let mut keys: Vec<K> = self.0.extract_if(|_, value| matches(value)).map(|(key, _)| key).collect();
        keys.sort_unstable();
        keys
    }

    /// Returns the entries in key order.
    pub(crate) fn sorted(&self) -> Vec<(&K, &V)> {
        let mut entries = Vec::from_iter(&self.0);
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_listed_in_key_order_and_their_memory_is_returned() {
        let mut map = LookupMap::default();
        for key in (0..10_000).rev() {
            map.entry(key).or_insert(key);
        }
        assert!(map.sorted().into_iter().map(|(_, value)| *value).eq(0..10_000));
        assert!((0..10_000).all(|key| map.remove(&key) == Some(key)));
        assert!(map.is_empty() && map.0.capacity() <= IDLE_CAPACITY);
    }
}
