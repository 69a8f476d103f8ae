//! An ordered map for mostly ascending keys, such as serial numbers and deadlines.
//!
//! Such keys leave every B-tree node half empty, and each client has an entry in three maps. This map stores entries
//! contiguously in exactly sized blocks, and only the blocks in a tree. Keys may still be inserted in any order.

use std::collections::BTreeMap;
use std::ops::Bound;

/// A block is split when it has this many entries.
const BLOCK: usize = 64;

/// Entries in ascending order.
type Block<K, V> = Vec<(K, V)>;

/// A compact ordered map.
#[derive(Debug)]
pub(crate) struct DenseMap<K, V> {
    /// The block with the lowest keys, which is the only one in most maps. Empty only if the map is.
    first: Block<K, V>,
    /// The other blocks, indexed by their lower bounds. None is empty.
    later: BTreeMap<K, Block<K, V>>,
    len: usize,
}

impl<K, V> Default for DenseMap<K, V> {
    fn default() -> Self {
        DenseMap { first: Vec::new(), later: BTreeMap::new(), len: 0 }
    }
}

impl<K: Ord + Copy, V> DenseMap<K, V> {
    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the block for a key, and its index key if it is in `later`.
    #[inline]
    fn block_mut(&mut self, key: &K) -> (Option<K>, &mut Block<K, V>) {
        let later = if self.later.is_empty() { None } else { self.later.range_mut(..=key).next_back() };
        later.map_or((None, &mut self.first), |(from, block)| (Some(*from), block))
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let later = if self.later.is_empty() { None } else { self.later.range(..=key).next_back() };
        let block = later.map_or(&self.first, |(_, block)| block);
        block.get(find(block, key).ok()?).map(|(_, value)| value)
    }

    /// Returns a mutable reference to the value of a key.
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (_, block) = self.block_mut(key);
        let at = find(block, key).ok()?;
        block.get_mut(at).map(|(_, value)| value)
    }

    /// Returns whether the map contains a key.
    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the lowest key.
    pub(crate) fn first_key(&self) -> Option<&K> {
        self.first.first().map(|(key, _)| key)
    }

    /// Inserts a value and returns the previous one, if any.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (_, block) = self.block_mut(&key);
        match find(block, &key) {
            Ok(at) => return block.get_mut(at).map(|(_, old)| std::mem::replace(old, value)),
            Err(at) => block.insert(at, (key, value)),
        }
        if block.len() == BLOCK {
            // The upper half retains the spare capacity, because the next keys are expected there.
            let lower = block.drain(..BLOCK / 2).collect();
            let upper = std::mem::replace(block, lower);
            self.later.insert(upper.first()?.0, upper);
        }
        self.len += 1;
        None
    }

    /// Removes a key and returns its value.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (from, block) = self.block_mut(key);
        let (_, value) = block.remove(find(block, key).ok()?);
        if block.len() < block.capacity() / 8 {
            block.shrink_to(block.capacity() / 2);
        }
        if block.is_empty() {
            if let Some(from) = from {
                self.later.remove(&from);
            } else if let Some((_, next)) = self.later.pop_first() {
                self.first = next;
            }
        }
        self.len -= 1;
        Some(value)
    }

    fn blocks(&self) -> impl Iterator<Item = &Block<K, V>> {
        std::iter::once(&self.first).chain(self.later.values())
    }

    /// Iterates over the entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.blocks().flatten().map(|(key, value)| (key, value))
    }

    /// Iterates in key order over the entries after `after`, or over all of them for `None`.
    pub(crate) fn iter_after(&self, after: Option<K>) -> impl Iterator<Item = (&K, &V)> {
        let start = after.and_then(|key| self.later.range(..=key).next_back()).map(|(from, _)| *from);
        let later = self.later.range((start.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded));
        let blocks = start.is_none().then_some(&self.first).into_iter().chain(later.map(|(_, block)| block));
        blocks.flatten().skip_while(move |(key, _)| Some(*key) <= after).map(|(key, value)| (key, value))
    }

    /// Iterates over the keys in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }
}

/// Returns a key's index in a block, or the index at which to insert it.
fn find<K: Ord, V>(block: &[(K, V)], key: &K) -> Result<usize, usize> {
    block.binary_search_by(|(other, _)| other.cmp(key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ascending_keys_waste_no_capacity_and_removal_frees_it() {
        let capacity = |map: &DenseMap<u32, ()>| map.blocks().map(Vec::capacity).sum::<usize>();
        let mut map = DenseMap::default();
        map.insert(u32::MAX, ());
        for key in 0..10_000 {
            map.insert(key, ());
        }
        assert!(capacity(&map) <= map.len() + BLOCK, "{}", capacity(&map));
        for key in 0..10_000 {
            map.remove(&key);
        }
        assert!(capacity(&map) < 16 && map.later.is_empty());
    }

    proptest! {
        /// Inserts and removes whole ranges, so that blocks are split and emptied.
        #[test]
        #[ignore = "long: scripts/test-long"]
        fn matches_btree_map(
            steps in proptest::collection::vec((any::<bool>(), 0u32..500, 0u32..200, 1usize..4), 0..24),
        ) {
            let (mut map, mut tree) = (DenseMap::default(), BTreeMap::new());
            for (value, (inserts, from, count, step)) in steps.into_iter().enumerate() {
                for key in (from..from + count).step_by(step) {
                    prop_assert_eq!(map.get(&key), tree.get(&key));
                    match inserts {
                        true => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                        false => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                    }
                    prop_assert_eq!(map.get_mut(&key), tree.get_mut(&key));
                }
                prop_assert!(map.iter().eq(&tree) && map.iter_after(None).eq(&tree));
                prop_assert!(map.iter_after(Some(from)).eq(tree.range(from + 1..)));
                prop_assert_eq!((map.len(), map.first_key()), (tree.len(), tree.keys().next()));
            }
        }
    }
}
