//! A hash map for keys that users can choose, and for any number of them.
//!
//! The hash function is seeded from the node's boot key, so collisions cannot be prepared in advance. It is not cryptographic, and
//! relies on its seed staying secret. The map therefore cannot be iterated, so its order never reaches an effect or a client.
//!
//! A single hash table moves all its entries when it grows, which would stall a shard with a million channels. This map spreads them
//! over tables of a few thousand entries by linear hashing (Litwin, 1980): as it grows, it splits one table at a time, in a fixed order.

use std::fmt;
use std::hash::{Hash, Hasher};

use foldhash::SharedSeed;
use foldhash::fast::FoldHasher;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::IDLE_CAPACITY;
use crate::base::random::Random;

/// The average number of entries per table at which one is split. A table has up to about twice as many.
const TABLE_LEN: usize = 4 << 10;

/// The secret of a node's hash function.
#[derive(Clone)]
pub(crate) struct HashKey {
    seed: u64,
    shared_seed: SharedSeed,
}

impl HashKey {
    pub(crate) fn draw(random: &mut Random) -> Self {
        HashKey { seed: random.bits(), shared_seed: SharedSeed::from_u64(random.bits()) }
    }

    /// A key that is not secret, for tests, and for a table that has no entries yet.
    pub(crate) fn fixed() -> Self {
        HashKey::draw(&mut Random::from_key([0; 32]))
    }

    #[inline]
    fn hash(&self, key: &impl Hash) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.seed, &self.shared_seed);
        key.hash(&mut hasher);
        hasher.finish()
    }
}

/// Selects one of `count` tables. It uses the middle of the hash, because a table uses the lowest and the highest bits.
#[inline]
fn table_index(hash: u64, count: usize) -> usize {
    if count <= 1 {
        return 0;
    }
    let round = count.next_power_of_two();
    let index = (hash >> 32) as usize & (round - 1);
    // The entries of a table that does not exist yet are in the one from which it will be split.
    if index < count { index } else { index - round / 2 }
}

pub(crate) struct KeyedMap<K, V> {
    hash_key: HashKey,
    /// Empty until the first insertion. Tables shrink, but are never merged.
    tables: Vec<HashTable<(K, V)>>,
    len: usize,
}

impl<K: Eq + Hash, V> KeyedMap<K, V> {
    pub(crate) fn new(hash_key: &HashKey) -> Self {
        KeyedMap { hash_key: hash_key.clone(), tables: Vec::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns a key's hash and the index of its table, unless the map is empty.
    #[inline]
    fn locate(&self, key: &K) -> Option<(u64, usize)> {
        if self.len == 0 {
            return None;
        }
        let hash = self.hash_key.hash(key);
        Some((hash, table_index(hash, self.tables.len())))
    }

    #[inline]
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (hash, index) = self.locate(key)?;
        self.tables.get(index)?.find(hash, |(other, _)| other == key).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (hash, index) = self.locate(key)?;
        self.tables.get_mut(index)?.find_mut(hash, |(other, _)| other == key).map(|(_, value)| value)
    }

    /// Returns the value that the key had before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.len >= self.tables.len() * TABLE_LEN {
            self.add_table();
        }
        let hash = self.hash_key.hash(&key);
        let index = table_index(hash, self.tables.len());
        let table = self.tables.get_mut(index)?;
        match table.entry(hash, |(other, _)| *other == key, |(other, _)| self.hash_key.hash(other)) {
            Entry::Occupied(entry) => Some(std::mem::replace(&mut entry.into_mut().1, value)),
            Entry::Vacant(entry) => {
                entry.insert((key, value));
                self.len += 1;
                None
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (hash, index) = self.locate(key)?;
        let table = self.tables.get_mut(index)?;
        let ((_, value), _) = table.find_entry(hash, |(other, _)| other == key).ok()?.remove();
        self.len -= 1;
        if table.capacity() > IDLE_CAPACITY.max(8 * table.len()) {
            table.shrink_to(2 * table.len(), |(other, _)| self.hash_key.hash(other));
        }
        Some(value)
    }

    /// Removes all entries, and frees their memory.
    pub(crate) fn clear(&mut self) {
        self.tables = Vec::new();
        self.len = 0;
    }

    /// Adds the first table, or splits the one whose turn it is.
    #[cold]
    fn add_table(&mut self) {
        let new_index = self.tables.len();
        let count = new_index + 1;
        let hash = |(key, _): &(K, V)| self.hash_key.hash(key);
        let mut added = HashTable::new();
        if let Some(source) = self.tables.get_mut(new_index - count.next_power_of_two() / 2) {
            added.reserve(source.len() / 2, hash);
            for entry in source.extract_if(|entry| table_index(hash(entry), count) == new_index) {
                added.insert_unique(hash(&entry), entry, hash);
            }
            source.shrink_to_fit(hash);
        }
        self.tables.reserve_exact(1);
        self.tables.push(added);
    }
}

/// Shows neither the hash key nor the order of the entries.
impl<K, V> fmt::Debug for KeyedMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("KeyedMap").field("len", &self.len).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_behaves_like_a_btree_while_its_tables_are_split() {
        const KEYS: u64 = 8 * TABLE_LEN as u64;
        let mut random = Random::from_key([1; 32]);
        let mut map = KeyedMap::new(&HashKey::draw(&mut random));
        let mut model = BTreeMap::new();
        // The map grows, shrinks and grows again.
        for (phase, insertions_of_8) in [7, 1, 7].into_iter().enumerate() {
            for step in 0..2 * KEYS {
                let key = random.below(KEYS);
                if random.below(8) < insertions_of_8 {
                    assert_eq!(map.insert(key, (phase, step)), model.insert(key, (phase, step)));
                } else {
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
                let other = random.below(KEYS);
                assert_eq!(map.get_mut(&other), model.get_mut(&other));
                assert_eq!(map.len(), model.len());
            }
            assert!((0..KEYS).all(|key| map.get(&key) == model.get(&key)));
        }
        assert!(map.tables.len() > 4);
        map.clear();
        assert_eq!((map.len(), map.insert(1, (0, 0)), map.get(&1)), (0, None, Some(&(0, 0))));
    }

    #[test]
    fn no_table_grows_with_the_map_and_removal_frees_their_memory() {
        let names = || (0..11 * TABLE_LEN).map(|number| format!("user:{number}"));
        let mut map = KeyedMap::new(&HashKey::fixed());
        for name in names() {
            map.insert(name, ());
            assert!(map.tables.iter().all(|table| table.len() < 3 * TABLE_LEN));
        }
        assert!(names().all(|name| map.remove(&name).is_some()));
        assert!(map.tables.iter().all(|table| table.capacity() <= 2 * IDLE_CAPACITY));
    }

    #[test]
    fn names_that_collide_under_one_key_do_not_under_another() {
        let [first, second] = [1, 2].map(|byte| HashKey::draw(&mut Random::from_key([byte; 32])));
        let collides = |key: &HashKey, name: &String| key.hash(name).is_multiple_of(64);
        let names = (0..).map(|number| format!("user:{number}"));
        let prepared = names.filter(|name| collides(&first, name)).take(200);
        assert!(prepared.filter(|name| collides(&second, name)).count() < 20);
    }
}
