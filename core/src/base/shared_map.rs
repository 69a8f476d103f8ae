//! An ordered map whose clones share memory, so that all shards of a node can read one catalogue.
//!
//! It is a B+ tree with reference-counted nodes. A clone takes constant time. A change copies those nodes on the path to its key
//! that another clone refers to, and is made in place if there are none. No clone ever sees the changes of another.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

/// The most entries of a node. Larger nodes would make each change copy more.
const ENTRIES_MAX: usize = 16;
/// The fewest entries of a node other than the root.
const ENTRIES_MIN: usize = 6;
/// A node grows by this many entries at a time. Most nodes are never full.
const GROWTH: usize = 3;

/// A subtree, and a key that is at most its keys and greater than those of the subtree before it. The key of a branch's first child
/// is not searched. It equals the branch's own key in its parent, unless the branch is leftmost in the tree.
type Child<K, V> = (K, Arc<Node<K, V>>);

/// All leaves have the same depth.
#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Child<K, V>>),
}

/// An ordered map with cheap clones.
#[derive(Clone)]
pub(crate) struct SharedMap<K, V> {
    /// `None` until the first insertion.
    root: Option<Arc<Node<K, V>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: None, len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Branch(children) => node = &children.get(child_index(children, key))?.1,
                Node::Leaf(entries) => return entries.get(search(entries, key).ok()?).map(|(_, value)| value),
            }
        }
    }

    #[inline]
    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    pub(crate) fn first_key(&self) -> Option<&K> {
        self.iter().next().map(|(key, _)| key)
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Branch(children) => node = &children.last()?.1,
                Node::Leaf(entries) => return entries.last().map(|(key, _)| key),
            }
        }
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        self.iter_from::<K>(Bound::Unbounded)
    }

    /// Iterates in order over the entries from a lower bound on. Finding the first takes logarithmic time.
    pub(crate) fn iter_from<Q: Ord + ?Sized>(&self, start: Bound<&Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_deref();
        Iter { root, leaf: root.map(|root| root.leaf_from(start)).unwrap_or_default(), position: 0 }
    }

    /// Returns the value that the key had before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = Arc::make_mut(self.root.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new()))));
        let previous = root.insert(key, value);
        if let Some(right) = root.split_if_full() {
            let left = std::mem::replace(root, Node::Leaf(Vec::new()));
            *root = Node::Branch(left.into_child().into_iter().chain([right]).collect());
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        // An absent key must not cause copies.
        self.get(key)?;
        let root = self.root.as_mut()?;
        let value = Arc::make_mut(root).remove(key)?;
        if let Node::Branch(children) = &**root
            && let [(_, only)] = &children[..]
        {
            *root = Arc::clone(only);
        }
        self.len -= 1;
        Some(value)
    }

    /// Removes the entry with the lowest key. Emptying a shared map in this order holds no more than one copied path at a time.
    pub(crate) fn remove_first(&mut self) {
        if let Some(key) = self.first_key().cloned() {
            self.remove(&key);
        }
    }
}

#[inline]
fn search<K: Borrow<Q>, T, Q: Ord + ?Sized>(entries: &[(K, T)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// The index of the child in which a key belongs.
#[inline]
fn child_index<K: Borrow<Q>, T, Q: Ord + ?Sized>(children: &[(K, T)], key: &Q) -> usize {
    children.get(1..).unwrap_or_default().partition_point(|(lowest, _)| lowest.borrow() <= key)
}

fn insert_at<T>(entries: &mut Vec<T>, index: usize, entry: T) {
    if entries.len() == entries.capacity() {
        entries.reserve_exact(GROWTH);
    }
    entries.insert(index, entry);
}

fn take_upper_half<T>(entries: &mut Vec<T>) -> Vec<T> {
    let upper = entries.split_off(entries.len() / 2);
    entries.shrink_to_fit();
    upper
}

fn append<T>(entries: &mut Vec<T>, more: Vec<T>) {
    entries.reserve_exact(more.len());
    entries.extend(more);
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Branch(children) => children.len(),
        }
    }

    /// The entries from a lower bound to the end of the first leaf that has any.
    fn leaf_from<Q: Ord + ?Sized>(&self, start: Bound<&Q>) -> &[(K, V)]
    where
        K: Borrow<Q>,
    {
        match self {
            Node::Leaf(entries) => {
                let skipped = entries.partition_point(|(key, _)| match start {
                    Bound::Included(start) => key.borrow() < start,
                    Bound::Excluded(start) => key.borrow() <= start,
                    Bound::Unbounded => false,
                });
                entries.get(skipped..).unwrap_or_default()
            }
            Node::Branch(children) => {
                let skipped = match start {
                    Bound::Included(start) | Bound::Excluded(start) => child_index(children, start),
                    Bound::Unbounded => 0,
                };
                let mut leaves = children.iter().skip(skipped).map(|(_, child)| child.leaf_from(start));
                leaves.find(|entries| !entries.is_empty()).unwrap_or_default()
            }
        }
    }

    /// The caller splits this node if it has become too large.
    fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Node::Leaf(entries) => match search(entries, &key) {
                Ok(index) => entries.get_mut(index).map(|(_, old)| std::mem::replace(old, value)),
                Err(index) => {
                    insert_at(entries, index, (key, value));
                    None
                }
            },
            Node::Branch(children) => {
                let index = child_index(children, &key);
                let child = Arc::make_mut(&mut children.get_mut(index)?.1);
                let previous = child.insert(key, value);
                if let Some(right) = child.split_if_full() {
                    insert_at(children, index + 1, right);
                }
                previous
            }
        }
    }

    /// The caller merges this node if it has become too small.
    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Node::Leaf(entries) => search(entries, key).ok().map(|index| entries.remove(index).1),
            Node::Branch(children) => {
                let index = child_index(children, key);
                let child = Arc::make_mut(&mut children.get_mut(index)?.1);
                let value = child.remove(key);
                if child.len() < ENTRIES_MIN {
                    Self::merge(children, index.max(1));
                }
                value
            }
        }
    }

    /// Moves the child at `right` into the one before it, and splits that evenly if it becomes too large.
    fn merge(children: &mut Vec<Child<K, V>>, right: usize) {
        debug_assert!((1..children.len()).contains(&right), "a branch has at least two children");
        let removed = Arc::unwrap_or_clone(children.remove(right).1);
        let Some(left) = children.get_mut(right - 1).map(|(_, left)| Arc::make_mut(left)) else { return };
        match (&mut *left, removed) {
            (Node::Leaf(entries), Node::Leaf(more)) => append(entries, more),
            (Node::Branch(entries), Node::Branch(more)) => append(entries, more),
            _ => debug_assert!(false, "all leaves have the same depth"),
        }
        if let Some(upper) = left.split_if_full() {
            insert_at(children, right, upper);
        }
    }

    /// Returns the upper half of a node that is too large.
    fn split_if_full(&mut self) -> Option<Child<K, V>> {
        match self {
            _ if self.len() <= ENTRIES_MAX => None,
            Node::Leaf(entries) => Node::Leaf(take_upper_half(entries)).into_child(),
            Node::Branch(children) => Node::Branch(take_upper_half(children)).into_child(),
        }
    }

    /// Returns `None` for an empty node.
    fn into_child(self) -> Option<Child<K, V>> {
        let lowest = match &self {
            Node::Leaf(entries) => entries.first()?.0.clone(),
            Node::Branch(children) => children.first()?.0.clone(),
        };
        Some((lowest, Arc::new(self)))
    }
}

/// Iterates over a [`SharedMap`] in key order. It finds each leaf from the root, so it needs no allocation.
pub(crate) struct Iter<'a, K, V> {
    root: Option<&'a Node<K, V>>,
    /// Empty at the end.
    leaf: &'a [(K, V)],
    position: usize,
}

impl<'a, K: Ord + Clone, V: Clone> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.position == self.leaf.len() {
            let (last, _) = self.leaf.last()?;
            self.leaf = self.root?.leaf_from(Bound::Excluded(last));
            self.position = 0;
        }
        let (key, value) = self.leaf.get(self.position)?;
        self.position += 1;
        Some((key, value))
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// An ordered set with cheap clones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SharedSet<K: Ord + Clone>(SharedMap<K, ()>);

impl<K: Ord + Clone> Default for SharedSet<K> {
    fn default() -> Self {
        SharedSet(SharedMap::default())
    }
}

impl<K: Ord + Clone> SharedSet<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first(&self) -> Option<&K> {
        self.0.first_key()
    }

    pub(crate) fn last(&self) -> Option<&K> {
        self.0.last_key()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(key, ())| key)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn insert(&mut self, key: K) {
        self.0.insert(key, ());
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.0.remove(key);
    }
}

impl<K: Ord + Clone> Extend<K> for SharedSet<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        for key in keys {
            self.insert(key);
        }
    }
}

impl<K: Ord + Clone> FromIterator<K> for SharedSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = SharedSet::default();
        set.extend(keys);
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::base::random::Random;

    type Map = SharedMap<u64, u64>;

    /// Checks the sizes and depths of the nodes, collects their addresses, and returns the height.
    fn check(node: &Arc<Node<u64, u64>>, entries_min: usize, addresses: &mut BTreeSet<usize>) -> usize {
        assert!((entries_min..=ENTRIES_MAX).contains(&node.len()), "a node has {} entries", node.len());
        addresses.insert(Arc::as_ptr(node).addr());
        let Node::Branch(children) = &**node else { return 1 };
        let heights: BTreeSet<_> = children.iter().map(|(_, child)| check(child, ENTRIES_MIN, addresses)).collect();
        assert!(heights.len() == 1 && children.len() > 1);
        1 + heights.first().unwrap()
    }

    fn nodes(map: &Map) -> (BTreeSet<usize>, usize) {
        let mut addresses = BTreeSet::new();
        let height = map.root.as_ref().map_or(0, |root| check(root, 0, &mut addresses));
        (addresses, height)
    }

    fn filled(count: u64) -> Map {
        let mut map = Map::default();
        for key in 0..count {
            map.insert(2 * key, key);
        }
        map
    }

    #[test]
    fn every_version_matches_a_btree_map() {
        const KEYS: u64 = 6_000;
        let mut random = Random::stream([3; 32], 0);
        let (mut map, mut model, mut versions) = (Map::default(), BTreeMap::new(), Vec::new());
        // The map grows downwards, grows at random, churns and shrinks.
        for step in 0..8 * KEYS {
            let (phase, any) = (step / KEYS, random.bits() % KEYS);
            let key = if phase == 0 { KEYS - step } else { any };
            if phase == 0 && step % 3 == 0 || phase == 1 || phase == 2 && step % 2 == 0 {
                assert_eq!(map.insert(key, step), model.insert(key, step));
            } else if phase < 7 {
                assert_eq!(map.remove(&key), model.remove(&key));
            } else {
                map.remove_first();
                model.pop_first();
            }
            assert_eq!(map.get(&any), model.get(&any));
            let start = if step % 2 == 0 { Bound::Included(&any) } else { Bound::Excluded(&any) };
            assert_eq!(map.iter_from(start).next(), model.range((start, Bound::Unbounded)).next());
            if step % 1_000 == 0 {
                versions.push((map.clone(), model.clone()));
            }
        }
        assert_eq!(versions.iter().map(|(map, _)| nodes(map).1).collect::<BTreeSet<_>>(), BTreeSet::from([1, 2, 3, 4]));
        for (map, model) in &versions {
            assert!(map.iter().eq(model) && map.len() == model.len());
            assert_eq!((map.first_key(), map.last_key()), (model.keys().next(), model.keys().last()));
        }
    }

    #[test]
    fn a_change_copies_one_path_and_only_if_it_is_shared() {
        let original = filled(5_000);
        let (shared, height) = nodes(&original);
        let mut copy = original.clone();
        assert_eq!((copy.remove(&1), &nodes(&copy).0), (None, &shared));
        copy.insert(1, 1);
        let changed = nodes(&copy).0;
        assert_eq!(changed.difference(&shared).count(), height);
        copy.insert(3, 3);
        assert_eq!(nodes(&copy).0, changed);
    }

    #[test]
    fn emptying_a_clone_from_the_front_copies_little_at_a_time() {
        let original = filled(1_000);
        let (shared, height) = nodes(&original);
        let mut copy = original.clone();
        while !copy.is_empty() {
            copy.remove_first();
            assert!(nodes(&copy).0.difference(&shared).count() <= 2 * height);
        }
        assert_eq!(original, filled(1_000));
    }
}
