//! An ordered map whose compiled code is shared by all maps with the same key type.
//!
//! The compiler generates the whole B-tree again for each `BTreeMap<K, V>`, which takes about half a second per pair of types. This
//! map is a `BTreeMap` of boxed values with their type erased, so only its thin wrappers depend on `V`. Its methods behave like
//! those of `BTreeMap`.
//!
//! A new entry costs one allocation. Prefer a plain `BTreeMap` if every message inserts an entry, if the map has very many small
//! values, or if no other map has its key type.

use std::any::Any;
use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::fmt::{self, Debug};
use std::iter::Map;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// A type that can be a value of a [`BoxedMap`].
pub(crate) trait Boxable: Any + Send + Sync {}

impl<V: Any + Send + Sync> Boxable for V {}

type Erased = Box<dyn Any + Send + Sync>;

/// The iterator `I` with its items converted to `T`.
type Typed<I, T> = Map<I, fn(<I as Iterator>::Item) -> T>;

pub(crate) struct BoxedMap<K, V> {
    /// Every value is a `V`.
    entries: BTreeMap<K, Erased>,
    value_type: PhantomData<V>,
}

// Public types contain these maps, and must not lose these traits with the type of the values.
impl<K: RefUnwindSafe, V: RefUnwindSafe> UnwindSafe for BoxedMap<K, V> {}
impl<K: RefUnwindSafe, V: RefUnwindSafe> RefUnwindSafe for BoxedMap<K, V> {}

#[cold]
fn wrong_type() -> ! {
    unreachable!("a map's methods insert only its own type of value")
}

fn typed_ref<V: Boxable>(value: &Erased) -> &V {
    let Some(value) = value.downcast_ref() else { wrong_type() };
    value
}

fn typed_mut<V: Boxable>(value: &mut Erased) -> &mut V {
    let Some(value) = value.downcast_mut() else { wrong_type() };
    value
}

fn typed<V: Boxable>(value: Erased) -> V {
    let Ok(value) = value.downcast() else { wrong_type() };
    *value
}

// These functions are not inlined, so that each search is compiled once for a key type, and not for each call.

#[inline(never)]
fn find<'a, K: Ord + Borrow<Q>, Q: Ord + ?Sized>(entries: &'a BTreeMap<K, Erased>, key: &Q) -> Option<&'a Erased> {
    entries.get(key)
}

#[inline(never)]
fn find_mut<'a, K: Ord + Borrow<Q>, Q: Ord + ?Sized>(
    entries: &'a mut BTreeMap<K, Erased>,
    key: &Q,
) -> Option<&'a mut Erased> {
    entries.get_mut(key)
}

#[inline(never)]
fn find_entry<K: Ord>(entries: &mut BTreeMap<K, Erased>, key: K) -> btree_map::Entry<'_, K, Erased> {
    entries.entry(key)
}

impl<K, V> BoxedMap<K, V> {
    pub(crate) const fn new() -> Self {
        BoxedMap { entries: BTreeMap::new(), value_type: PhantomData }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    pub(crate) fn keys(&self) -> btree_map::Keys<'_, K, Erased> {
        self.entries.keys()
    }
}

impl<K: Ord, V: Boxable> BoxedMap<K, V> {
    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        find(&self.entries, key).is_some()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(typed_ref(find(&self.entries, key)?))
    }

    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.entries.get_key_value(key)?;
        Some((key, typed_ref(value)))
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(typed_mut(find_mut(&mut self.entries, key)?))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match find_entry(&mut self.entries, key) {
            btree_map::Entry::Occupied(entry) => Some(std::mem::replace(typed_mut(entry.into_mut()), value)),
            btree_map::Entry::Vacant(entry) => {
                entry.insert(Box::new(value));
                None
            }
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(typed(self.entries.remove(key)?))
    }

    pub(crate) fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.entries.remove_entry(key)?;
        Some((key, typed(value)))
    }

    pub(crate) fn append(&mut self, other: &mut Self) {
        self.entries.append(&mut other.entries);
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { entry: find_entry(&mut self.entries, key), value_type: PhantomData }
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.entries.first_key_value()?;
        Some((key, typed_ref(value)))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.entries.last_key_value()?;
        Some((key, typed_ref(value)))
    }

    pub(crate) fn pop_last(&mut self) -> Option<(K, V)> {
        let (key, value) = self.entries.pop_last()?;
        Some((key, typed(value)))
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let (key, value) = self.entries.pop_first()?;
        Some((key, typed(value)))
    }

    /// Removes the first entry if it matches.
    pub(crate) fn pop_first_if(&mut self, matches: impl FnOnce(&K, &V) -> bool) -> Option<(K, V)> {
        let (key, value) = self.first_key_value()?;
        if matches(key, value) { self.pop_first() } else { None }
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        // The tree's code for removals would otherwise be generated for each closure.
        let keeps: &mut dyn FnMut(&K, &mut Erased) -> bool = &mut |key, value| keeps(key, typed_mut(value));
        self.entries.retain(keeps);
    }

    pub(crate) fn extract_if<'a>(
        &'a mut self,
        range: impl RangeBounds<K>,
        mut matches: impl FnMut(&K, &mut V) -> bool + 'a,
    ) -> impl Iterator<Item = (K, V)> {
        type Predicate<'a, K> = Box<dyn FnMut(&K, &mut Erased) -> bool + 'a>;
        // Timers often search empty maps, and boxing a closure without captures does not allocate.
        let matches: Predicate<'a, K> = if self.is_empty() {
            Box::new(|_, _| false)
        } else {
            Box::new(move |key, value| matches(key, typed_mut(value)))
        };
        self.entries.extract_if(range, matches).map(|(key, value)| (key, typed(value)))
    }

    pub(crate) fn iter(&self) -> Typed<btree_map::Iter<'_, K, Erased>, (&K, &V)> {
        self.entries.iter().map(|(key, value)| (key, typed_ref(value)))
    }

    pub(crate) fn iter_mut(&mut self) -> Typed<btree_map::IterMut<'_, K, Erased>, (&K, &mut V)> {
        self.entries.iter_mut().map(|(key, value)| (key, typed_mut(value)))
    }

    pub(crate) fn values(&self) -> Typed<btree_map::Values<'_, K, Erased>, &V> {
        self.entries.values().map(typed_ref)
    }

    pub(crate) fn values_mut(&mut self) -> Typed<btree_map::ValuesMut<'_, K, Erased>, &mut V> {
        self.entries.values_mut().map(typed_mut)
    }

    pub(crate) fn into_values(self) -> Typed<btree_map::IntoValues<K, Erased>, V> {
        self.entries.into_values().map(typed)
    }

    pub(crate) fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(
        &self,
        range: R,
    ) -> Typed<btree_map::Range<'_, K, Erased>, (&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.entries.range((range.start_bound(), range.end_bound())).map(|(key, value)| (key, typed_ref(value)))
    }

    pub(crate) fn range_mut(
        &mut self,
        range: impl RangeBounds<K>,
    ) -> Typed<btree_map::RangeMut<'_, K, Erased>, (&K, &mut V)> {
        self.entries.range_mut(range).map(|(key, value)| (key, typed_mut(value)))
    }
}

/// The place of one key in a [`BoxedMap`], which may have no value yet.
pub(crate) struct Entry<'a, K, V> {
    entry: btree_map::Entry<'a, K, Erased>,
    value_type: PhantomData<V>,
}

impl<'a, K: Ord, V: Boxable> Entry<'a, K, V> {
    pub(crate) fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        typed_mut(match self.entry {
            btree_map::Entry::Occupied(entry) => entry.into_mut(),
            btree_map::Entry::Vacant(entry) => entry.insert(Box::new(create())),
        })
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

impl<K, V> Default for BoxedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Clone, V: Boxable + Clone> Clone for BoxedMap<K, V> {
    fn clone(&self) -> Self {
        self.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}

impl<K: Ord + Debug, V: Boxable + Debug> Debug for BoxedMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V: Boxable + PartialEq> PartialEq for BoxedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other)
    }
}

impl<K: Ord, V: Boxable + Eq> Eq for BoxedMap<K, V> {}

impl<K: Ord, V: Boxable> Extend<(K, V)> for BoxedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V: Boxable> FromIterator<(K, V)> for BoxedMap<K, V> {
    // Collecting into the tree would generate a sorting algorithm for each type of iterator.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V: Boxable, const N: usize> From<[(K, V); N]> for BoxedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V: Boxable> IntoIterator for BoxedMap<K, V> {
    type Item = (K, V);
    type IntoIter = Typed<btree_map::IntoIter<K, Erased>, (K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter().map(|(key, value)| (key, typed(value)))
    }
}

impl<'a, K: Ord, V: Boxable> IntoIterator for &'a BoxedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Typed<btree_map::Iter<'a, K, Erased>, Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K: Ord, V: Boxable> IntoIterator for &'a mut BoxedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = Typed<btree_map::IterMut<'a, K, Erased>, Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

#[cfg(test)]
impl<K: Ord + Borrow<Q>, Q: Ord + ?Sized, V: Boxable> std::ops::Index<&Q> for BoxedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Applies one operation to either kind of map, and describes its result and the map.
    macro_rules! apply {
        ($map:ident, $operation:expr, $key:ident, $value:ident) => {{
            let result = match $operation {
                0..4 => format!("{:?}", $map.insert($key, $value)),
                4 => format!(
                    "{:?}",
                    $map.extend((0..60).map(|step| ($key.wrapping_mul(step), $value ^ u32::from(step))))
                ),
                5 => format!("{:?}", $map.remove(&$key)),
                6 => format!(
                    "{:?}",
                    ($map.get(&$key), $map.contains_key(&$key), $map.first_key_value(), $map.last_key_value())
                ),
                7 => format!("{:?}", $map.get_mut(&$key).map(std::mem::take)),
                8 => format!("{:?}", $map.entry($key).or_insert($value)),
                9 => format!("{:?}", ($map.pop_first(), $map.pop_last(), $map.remove_entry(&$key))),
                10 => format!("{:?}", $map.retain(|_, value| *value % 8 != $value % 8)),
                11 => format!("{:?}", Vec::from_iter($map.extract_if($key.., |_, value| *value < $value).take(3))),
                12 => format!("{:?}", Vec::from_iter($map.range(..=$key).rev())),
                13 => format!("{:?}", $map.iter_mut().for_each(|(_, value)| *value ^= $value)),
                _ => format!("{:?}", Vec::from_iter($map.clone())),
            };
            (result, $map.len(), format!("{:?}", $map))
        }};
    }

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec((0..15, any::<u8>(), any::<u32>()), 0..60)) {
            let mut boxed = BoxedMap::<u8, u32>::new();
            let mut plain = BTreeMap::<u8, u32>::new();
            for (operation, key, value) in steps {
                let (boxed_before, plain_before) = (boxed.clone(), plain.clone());
                prop_assert_eq!(apply!(boxed, operation, key, value), apply!(plain, operation, key, value));
                prop_assert_eq!(boxed == boxed_before, plain == plain_before);
            }
        }
    }

    #[test]
    fn the_first_entry_is_removed_only_if_it_matches() {
        let mut map = BoxedMap::from([(2, "b"), (1, "a")]);
        assert_eq!(map.pop_first_if(|key, _| *key == 2), None);
        assert_eq!(map.pop_first_if(|_, value| *value == "a"), Some((1, "a")));
        assert_eq!(map, BoxedMap::from([(2, "b")]));
    }

    #[test]
    fn a_value_that_is_itself_erased_keeps_its_type() {
        let mut map = BoxedMap::<u8, Erased>::from([(1, Box::new("a") as Erased)]);
        assert!(map.entry(2).or_insert(Box::new(2u8)).is::<u8>());
        assert!(map.get(&1).unwrap().is::<&str>());
        assert!(map.insert(1, Box::new(1u8)).unwrap().is::<&str>());
        assert!(map.into_values().all(|value| value.is::<u8>()));
    }
}
