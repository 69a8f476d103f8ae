//! A map for pending work, whose keys are serial numbers: entries are added at the end, and mostly removed near the start.
//!
//! A B-tree shifts its large values at every removal. Here they stay in a ring, and a removal leaves a hole.

use std::collections::VecDeque;

/// The most entries for which an empty map keeps memory.
const IDLE_CAPACITY: usize = 128;

#[derive(Debug)]
pub(crate) struct SerialMap<K, V> {
    /// In ascending order. They are apart from the values, so that a search reads little memory.
    keys: VecDeque<K>,
    /// The first one is never a hole, and at most about half of all are.
    values: VecDeque<Option<V>>,
    len: usize,
}

impl<K, V> Default for SerialMap<K, V> {
    fn default() -> Self {
        SerialMap { keys: VecDeque::new(), values: VecDeque::new(), len: 0 }
    }
}

impl<K: Ord + Copy, V> SerialMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn position(&self, key: &K) -> Result<usize, usize> {
        match (self.keys.front(), self.keys.back()) {
            (Some(first), _) if first == key => Ok(0),
            (_, Some(last)) if last >= key => self.keys.binary_search(key),
            _ => Err(self.keys.len()),
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.values.get(self.position(key).ok()?)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.position(key).ok()?;
        self.values.get_mut(at)?.as_mut()
    }

    /// A key below the highest one moves the entries between it and the nearer end.
    #[inline]
    pub(crate) fn insert(&mut self, key: K, value: V) {
        match self.position(&key) {
            Ok(at) => self.len += usize::from(self.values.get_mut(at).is_some_and(|old| old.replace(value).is_none())),
            Err(at) if at == self.keys.len() => {
                self.keys.push_back(key);
                self.values.push_back(Some(value));
                self.len += 1;
            }
            Err(at) => {
                self.keys.insert(at, key);
                self.values.insert(at, Some(value));
                self.len += 1;
            }
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.position(key).ok()?;
        let value = self.values.get_mut(at)?.take()?;
        self.len -= 1;
        self.remove_holes();
        Some(value)
    }

    fn remove_holes(&mut self) {
        while self.values.front().is_some_and(Option::is_none) {
            self.keys.pop_front();
            self.values.pop_front();
        }
        if self.keys.len() > 2 * self.len + IDLE_CAPACITY / 2 {
            let mut values = self.values.iter();
            self.keys.retain(|_| values.next().is_some_and(Option::is_some));
            self.values.retain(Option::is_some);
        }
        if self.values.capacity() > IDLE_CAPACITY.max(8 * self.values.len()) {
            let capacity = IDLE_CAPACITY.max(2 * self.values.len());
            self.keys.shrink_to(capacity);
            self.values.shrink_to(capacity);
        }
    }

    pub(crate) fn first(&self) -> Option<(K, &V)> {
        Some((*self.keys.front()?, self.values.front()?.as_ref()?))
    }

    /// Iterates in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.keys.iter().zip(&self.values).filter_map(|(key, value)| Some((*key, value.as_ref()?)))
    }

    /// Iterates in key order over the entries whose keys are greater than `key`.
    pub(crate) fn iter_after(&self, key: K) -> impl Iterator<Item = (K, &V)> + Clone {
        let start = self.keys.partition_point(|other| *other <= key);
        let entries = self.keys.range(start..).zip(self.values.range(start..));
        entries.filter_map(|(key, value)| Some((*key, value.as_ref()?)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.keys.iter().zip(&mut self.values).filter_map(|(key, value)| Some((*key, value.as_mut()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree(steps in proptest::collection::vec((any::<bool>(), 0u16..200), 0..600)) {
            let (mut map, mut model) = (SerialMap::default(), BTreeMap::new());
            for (value, (inserts, key)) in steps.into_iter().enumerate() {
                if inserts {
                    map.insert(key, value);
                    model.insert(key, value);
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
                prop_assert_eq!(map.first(), model.first_key_value().map(|(key, value)| (*key, value)));
            }
            prop_assert!(map.iter().eq(model.iter().map(|(key, value)| (*key, value))));
        }
    }

    #[test]
    fn an_entry_that_stays_does_not_keep_the_holes_after_it() {
        let mut map = SerialMap::default();
        for key in 0..10_000 {
            map.insert(key, ());
        }
        for key in 1..9_999 {
            map.remove(&key);
        }
        assert!(map.values.capacity() <= 8 * IDLE_CAPACITY, "{}", map.values.capacity());
        assert_eq!(Vec::from_iter(map.iter().map(|(key, ())| key)), [0, 9_999]);
    }
}
