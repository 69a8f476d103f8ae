//! An ordered map for random integer keys, in which a lookup misses the CPU's cache once or twice.
//!
//! It is a radix tree. A branch selects a child by one hexadecimal digit of the key, so a lookup compares no keys on its way down. A
//! leaf covers a range of digits, and is halved when it overflows. Its parent has one byte of each of its keys, so a lookup reads only
//! the entry that it returns, and usually none for an absent key. Each node is one allocation.
//!
//! Other keys work too, and only make the tree deeper: it has at most one level for each digit.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::{Deref, Range};
use std::sync::Arc;

use super::id::ChannelId;

const DIGIT_BITS: u32 = 4;
const DIGITS: Range<u32> = 0..1 << DIGIT_BITS;
/// The most entries of a leaf. Each has one byte in [`Tags`].
const ENTRIES_MAX: usize = 16;
/// A leaf grows by this many slots at a time.
const GROWTH: usize = 4;

/// A key that is ordered like its bits.
pub(crate) trait Key: Copy + Eq {
    fn bits(self) -> u128;
}

impl Key for ChannelId {
    fn bits(self) -> u128 {
        ChannelId::bits(self)
    }
}

impl Key for NonZeroU32 {
    fn bits(self) -> u128 {
        self.get().into()
    }
}

/// How a map holds its nodes.
pub(crate) trait Pointer {
    type To<T>: Deref<Target = [T]> + FromIterator<T> + Default;

    fn copy<T: Clone>(items: &Self::To<T>) -> Self::To<T>;
    fn edit<T: Clone>(items: &mut Self::To<T>) -> &mut [T];
}

/// The map has one owner.
pub(crate) enum Owned {}

impl Pointer for Owned {
    type To<T> = Box<[T]>;

    fn copy<T: Clone>(items: &Box<[T]>) -> Box<[T]> {
        items.clone()
    }

    fn edit<T: Clone>(items: &mut Box<[T]>) -> &mut [T] {
        items
    }
}

/// A clone of the map takes constant time. A change copies those nodes on the path to its key that another clone refers to.
pub(crate) enum Shared {}

impl Pointer for Shared {
    type To<T> = Arc<[T]>;

    fn copy<T: Clone>(items: &Arc<[T]>) -> Arc<[T]> {
        Arc::clone(items)
    }

    fn edit<T: Clone>(items: &mut Arc<[T]>) -> &mut [T] {
        Arc::make_mut(items)
    }
}

/// A leaf has its entries in order, and then its free slots.
type Slot<K, V> = Option<(K, V)>;

/// The lowest byte of each key of a leaf.
#[derive(Clone, Copy, Default)]
struct Tags([u8; ENTRIES_MAX]);

impl Tags {
    /// The indices at which a key may be.
    #[inline]
    fn candidates(self, bits: u128) -> impl Iterator<Item = usize> {
        const ONES: u128 = u128::MAX / 0xFF;
        let differences = u128::from_le_bytes(self.0) ^ u128::from_le_bytes([bits as u8; ENTRIES_MAX]);
        // This sets the highest bit of each zero byte, and rarely that of the next one.
        let mut found = differences.wrapping_sub(ONES) & !differences & (ONES << 7);
        std::iter::from_fn(move || {
            let index = (found != 0).then(|| found.trailing_zeros() / u8::BITS)?;
            found &= found - 1;
            Some(index as usize)
        })
    }

    fn insert(&mut self, index: usize, bits: u128) {
        let (tags, shift) = (u128::from_le_bytes(self.0), u8::BITS * index as u32);
        let later = tags >> shift << shift;
        self.0 = ((tags - later) | u128::from(bits as u8) << shift | later << u8::BITS).to_le_bytes();
    }

    fn remove(&mut self, index: usize) {
        self.0.split_at_mut(index).1.rotate_left(1);
    }
}

/// The index of a branch's child for each digit, in four bits each. The indices ascend.
#[derive(Clone, Copy, Default)]
struct Routes(u64);

impl Routes {
    #[inline]
    fn child(self, digit: u32) -> usize {
        (self.0 >> (DIGIT_BITS * digit)) as usize % DIGITS.len()
    }

    fn digits(self, child: usize) -> Range<u32> {
        let count_below = |child| DIGITS.filter(|digit| self.child(*digit) < child).count() as u32;
        count_below(child)..count_below(child + 1)
    }

    /// What adds one to the indices from a digit on.
    fn ones_from(digit: u32) -> u64 {
        (u64::MAX / 0xF) << (DIGIT_BITS * digit)
    }

    fn split_at(&mut self, digit: u32) {
        self.0 += Self::ones_from(digit);
    }

    fn join_at(&mut self, digit: u32) {
        self.0 -= Self::ones_from(digit);
    }
}

/// The digit that a node's level looks at, as the position of its lowest bit.
#[derive(Clone, Copy, Default)]
struct Level(u32);

impl Level {
    #[inline]
    fn digit(self, bits: u128) -> u32 {
        (bits >> self.0) as u32 % DIGITS.end
    }

    /// Below the last digit there are only leaves, because each of its values stands for one key.
    #[inline]
    fn below(self) -> Level {
        Level(self.0.saturating_sub(DIGIT_BITS))
    }

    fn covers(self, bits: u128) -> bool {
        bits >> self.0 < u128::from(DIGITS.end)
    }
}

/// A child that is a branch covers exactly one digit.
enum Node<K, V, P: Pointer> {
    Leaf(Tags, P::To<Slot<K, V>>),
    Branch(Routes, P::To<Node<K, V, P>>),
}

/// An ordered map for random keys. A large value should be boxed, because an insertion moves its neighbours.
pub(crate) struct IdMap<K, V, P: Pointer = Owned> {
    root: Node<K, V, P>,
    /// The root's level, which covers every key that the map has had.
    level: Level,
    len: usize,
}

impl<K: Key, V: Clone, P: Pointer> IdMap<K, V, P> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (mut node, mut digits) = (&self.root, self.digits(*key));
        loop {
            match node {
                Node::Branch(routes, children) => node = children.get(routes.child(digits()))?,
                Node::Leaf(tags, slots) => return Some(&slots.get(position(*tags, slots, *key)?)?.as_ref()?.1),
            }
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (mut digits, mut node) = (self.digits(*key), &mut self.root);
        loop {
            match node {
                Node::Branch(routes, children) => node = P::edit(children).get_mut(routes.child(digits()))?,
                Node::Leaf(tags, slots) => {
                    let index = position(*tags, slots, *key)?;
                    return Some(&mut P::edit(slots).get_mut(index)?.as_mut()?.1);
                }
            }
        }
    }

    /// Yields a key's digits from the root's level down, more cheaply than [`Level::digit`].
    #[inline]
    fn digits(&self, key: K) -> impl FnMut() -> u32 + use<K, V, P> {
        let mut rest = key.bits() << (u128::BITS - DIGIT_BITS - self.level.0);
        move || {
            rest = rest.rotate_left(DIGIT_BITS);
            rest as u32 % DIGITS.end
        }
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn first_key(&self) -> Option<K> {
        self.iter_after(None).next().map(|(key, _)| key)
    }

    /// Iterates in order over the entries after a key, or over all of them for `None`. It finds each leaf from the root.
    pub(crate) fn iter_after(&self, mut after: Option<K>) -> impl Iterator<Item = (K, &V)> {
        let mut slots = [].iter();
        std::iter::from_fn(move || {
            if slots.len() == 0 {
                let start = after.map_or(Some(0), |key| key.bits().checked_add(1))?;
                slots = self.level.covers(start).then(|| self.root.leaf_from(self.level, start))?.iter();
            }
            let (key, value) = slots.next()?.as_ref()?;
            after = Some(*key);
            Some((*key, value))
        })
    }

    /// Returns the value that the key had before.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        while !self.level.covers(key.bits()) {
            if let Node::Branch(..) = self.root {
                let children = [std::mem::take(&mut self.root), Node::default()];
                self.root = Node::Branch(Routes(Routes::ones_from(1)), children.into_iter().collect());
            }
            self.level.0 += DIGIT_BITS;
        }
        let previous = match self.root.insert(self.level, key, value) {
            Insertion::Done(previous) => previous,
            Insertion::Overflow(entries) => {
                self.root = Node::branch(self.level, entries);
                None
            }
        };
        self.len += usize::from(previous.is_none());
        previous
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        // An absent key must not cause copies.
        self.get(key)?;
        self.len -= 1;
        self.root.remove(self.level, *key)
    }

    /// Removes the entry with the lowest key. Emptying a shared map in this order holds no more than one copied path at a time.
    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.first_key()?;
        Some((key, self.remove(&key)?))
    }
}

#[inline]
fn position<K: Key, V>(tags: Tags, slots: &[Slot<K, V>], key: K) -> Option<usize> {
    tags.candidates(key.bits()).find(|index| matches!(slots.get(*index), Some(Some((other, _))) if *other == key))
}

fn bits_of<K: Key, V>(slot: &Slot<K, V>) -> u128 {
    slot.as_ref().map_or(u128::MAX, |(key, _)| key.bits())
}

fn used<T>(slots: &[Option<T>]) -> usize {
    slots.iter().rposition(Option::is_some).map_or(0, |last| last + 1)
}

/// Moves the entries out of a leaf.
fn take_entries<T>(slots: &mut [Option<T>]) -> impl Iterator<Item = Option<T>> {
    let used = used(slots);
    slots.iter_mut().take(used).map(Option::take)
}

/// Moves the entries of a leaf to an allocation with room for `count`.
fn resized<T, S: FromIterator<Option<T>>>(slots: &mut [Option<T>], count: usize) -> S {
    (0..count.next_multiple_of(GROWTH)).map(|index| slots.get_mut(index)?.take()).collect()
}

enum Insertion<K, V> {
    /// With the previous value.
    Done(Option<V>),
    /// The leaf has given up its entries, which are too many with the new one.
    Overflow(Vec<Slot<K, V>>),
}

impl<K: Key, V: Clone, P: Pointer> Node<K, V, P> {
    fn leaf(mut entries: Vec<Slot<K, V>>) -> Self {
        let (mut tags, count) = (Tags::default(), entries.len());
        for (tag, slot) in tags.0.iter_mut().zip(&entries) {
            *tag = bits_of(slot) as u8;
        }
        Node::Leaf(tags, resized(&mut entries, count))
    }

    fn branch(level: Level, entries: Vec<Slot<K, V>>) -> Self {
        let (mut routes, mut children) = (Routes::default(), Vec::new());
        Self::divide(level, DIGITS, entries, &mut routes, &mut children);
        Node::Branch(routes, children.into_iter().collect())
    }

    /// Appends the children for a range of digits, which `routes` has as one child so far.
    fn divide(
        level: Level,
        digits: Range<u32>,
        mut entries: Vec<Slot<K, V>>,
        routes: &mut Routes,
        out: &mut Vec<Self>,
    ) {
        if entries.len() <= ENTRIES_MAX {
            out.push(Node::leaf(entries));
        } else if digits.len() == 1 {
            out.push(Node::branch(level.below(), entries));
        } else {
            let middle = digits.start.midpoint(digits.end);
            let upper = entries.split_off(entries.partition_point(|slot| level.digit(bits_of(slot)) < middle));
            routes.split_at(middle);
            Self::divide(level, digits.start..middle, entries, routes, out);
            Self::divide(level, middle..digits.end, upper, routes, out);
        }
    }

    /// The entries from `start` to the end of the first leaf that has any.
    fn leaf_from(&self, level: Level, start: u128) -> &[Slot<K, V>] {
        match self {
            Node::Leaf(_, slots) => {
                slots.get(slots.partition_point(|slot| bits_of(slot) < start)..used(slots)).unwrap_or_default()
            }
            Node::Branch(routes, children) => {
                let starts = std::iter::once(start).chain(std::iter::repeat(0));
                let children = children.iter().skip(routes.child(level.digit(start))).zip(starts);
                let mut leaves = children.map(|(child, start)| child.leaf_from(level.below(), start));
                leaves.find(|slots| !slots.is_empty()).unwrap_or_default()
            }
        }
    }

    fn insert(&mut self, level: Level, key: K, value: V) -> Insertion<K, V> {
        match self {
            Node::Leaf(tags, slots) => {
                let own = P::edit(slots);
                if let Some(Some((_, old))) = position(*tags, own, key).and_then(|index| own.get_mut(index)) {
                    return Insertion::Done(Some(std::mem::replace(old, value)));
                }
                // Unlike a binary search, this loads all entries at once.
                let (index, count) = (own.iter().filter(|slot| bits_of(slot) < key.bits()).count(), used(own));
                if count == ENTRIES_MAX {
                    return Insertion::Overflow(spliced(own, index..index, [Some((key, value))]).collect());
                }
                if count == own.len() {
                    *slots = resized(own, count + 1);
                }
                let mut moved = Some((key, value));
                for slot in P::edit(slots).get_mut(index..=count).unwrap_or_default() {
                    std::mem::swap(slot, &mut moved);
                }
                tags.insert(index, key.bits());
                Insertion::Done(None)
            }
            Node::Branch(routes, children) => {
                let (index, nodes) = (routes.child(level.digit(key.bits())), P::edit(children));
                match nodes.get_mut(index).map(|child| child.insert(level.below(), key, value)) {
                    Some(Insertion::Overflow(entries)) => {
                        let mut parts = Vec::new();
                        Self::divide(level, routes.digits(index), entries, routes, &mut parts);
                        *children = spliced(nodes, index..index + 1, parts).collect();
                        Insertion::Done(None)
                    }
                    Some(done) => done,
                    None => unreachable!("every digit has a child"),
                }
            }
        }
    }

    fn remove(&mut self, level: Level, key: K) -> Option<V> {
        match self {
            Node::Leaf(tags, slots) => {
                let (index, own) = (position(*tags, slots, key)?, P::edit(slots));
                let count = used(own) - 1;
                let later = own.get_mut(index..=count)?.iter_mut();
                let (_, value) = later.rfold(None, |moved, slot| std::mem::replace(slot, moved))?;
                tags.remove(index);
                if own.len() - count > GROWTH {
                    *slots = resized(own, count);
                }
                Some(value)
            }
            Node::Branch(routes, children) => {
                let digit = level.digit(key.bits());
                let value = P::edit(children).get_mut(routes.child(digit))?.remove(level.below(), key);
                while Self::join(routes, children, routes.child(digit))
                    || routes.child(digit).checked_sub(1).is_some_and(|left| Self::join(routes, children, left))
                {
                }
                if children.len() == 1
                    && let [only @ Node::Leaf(..)] = P::edit(children)
                {
                    *self = std::mem::take(only);
                }
                value
            }
        }
    }

    /// Joins the child at `left` with the next one, if both are leaves, and one has no slots or the result can still grow.
    fn join(routes: &mut Routes, children: &mut P::To<Self>, left: usize) -> bool {
        let Some([Node::Leaf(_, first), Node::Leaf(_, second)]) = children.get(left..left + 2) else { return false };
        // Counting slots instead of entries does not load the leaves.
        if !first.is_empty() && !second.is_empty() && first.len() + second.len() > ENTRIES_MAX - GROWTH {
            return false;
        }
        let nodes = P::edit(children);
        let Some([Node::Leaf(_, first), Node::Leaf(_, second)]) = nodes.get_mut(left..left + 2) else { return false };
        let joined = Node::leaf(take_entries(P::edit(first)).chain(take_entries(P::edit(second))).collect());
        *children = spliced(nodes, left..left + 2, [joined]).collect();
        routes.join_at(routes.digits(left).end);
        true
    }
}

/// Moves the items out of a slice, with `replacement` in place of a range. The length is exact, so collecting it allocates once.
fn spliced<T: Default>(
    items: &mut [T],
    range: Range<usize>,
    replacement: impl IntoIterator<Item = T>,
) -> impl Iterator<Item = T> {
    let (before, rest) = items.split_at_mut(range.start);
    let after = rest.split_at_mut(range.len()).1;
    before.iter_mut().map(std::mem::take).chain(replacement).chain(after.iter_mut().map(std::mem::take))
}

impl<K, V, P: Pointer> Default for Node<K, V, P> {
    fn default() -> Self {
        Node::Leaf(Tags::default(), P::To::default())
    }
}

impl<K: Clone, V: Clone, P: Pointer> Clone for Node<K, V, P> {
    fn clone(&self) -> Self {
        match self {
            Node::Leaf(tags, slots) => Node::Leaf(*tags, P::copy(slots)),
            Node::Branch(routes, children) => Node::Branch(*routes, P::copy(children)),
        }
    }
}

impl<K, V, P: Pointer> Default for IdMap<K, V, P> {
    fn default() -> Self {
        IdMap { root: Node::default(), level: Level::default(), len: 0 }
    }
}

impl<K: Clone, V: Clone> Clone for IdMap<K, V, Shared> {
    fn clone(&self) -> Self {
        IdMap { root: self.root.clone(), level: self.level, len: self.len }
    }
}

impl<K: Key + fmt::Debug, V: Clone + fmt::Debug, P: Pointer> fmt::Debug for IdMap<K, V, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter_after(None)).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::base::random::Random;

    type Map = IdMap<ChannelId, u64, Shared>;

    fn id(bits: u128) -> ChannelId {
        ChannelId::from_bits(bits, ChannelId::GROUP_DIGITS_MAX)
    }

    /// Collects the addresses of the allocated nodes, and returns the height.
    fn visit(node: &Node<ChannelId, u64, Shared>, addresses: &mut BTreeSet<usize>) -> usize {
        match node {
            Node::Leaf(_, slots) => {
                assert!(slots.len() <= ENTRIES_MAX && slots.len() <= used(slots) + GROWTH);
                addresses.extend(slots.first().map(|_| slots.as_ptr().addr()));
                1
            }
            Node::Branch(routes, children) => {
                assert_eq!(routes.child(DIGITS.end - 1) + 1, children.len());
                addresses.insert(children.as_ptr().addr());
                1 + children.iter().map(|child| visit(child, addresses)).max().unwrap()
            }
        }
    }

    fn nodes(map: &Map) -> (BTreeSet<usize>, usize) {
        let mut addresses = BTreeSet::new();
        let height = visit(&map.root, &mut addresses);
        (addresses, height)
    }

    fn random_map(count: u64) -> Map {
        let (mut map, mut random) = (Map::default(), Random::stream([3; 32], 0));
        for value in 0..count {
            map.insert(id(u128::from(random.bits() >> 32)), value);
        }
        map
    }

    #[test]
    fn every_version_matches_a_btree_map_and_an_emptied_one_is_one_leaf() {
        const KEYS: u64 = 1_500;
        // Consecutive keys, keys with equal tags, keys of every length, the highest ones, and random ones.
        let kinds: [fn(u128) -> u128; 5] = [
            |n| n,
            |n| n << 40,
            |n| n << (n % 117),
            |n| u128::MAX - n,
            |n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835),
        ];
        for kind in kinds {
            let mut random = Random::stream([3; 32], 0);
            let (mut map, mut model, mut versions) = (Map::default(), BTreeMap::new(), Vec::new());
            // The map grows upwards, grows at random, churns and shrinks.
            for step in 0..6 * KEYS {
                let (phase, any) = (step / KEYS, id(kind((random.bits() % KEYS).into())));
                let key = if phase == 0 { id(kind(step.into())) } else { any };
                if phase == 0 && step % 3 == 0 || phase == 1 || phase == 2 && step % 2 == 0 {
                    assert_eq!(map.insert(key, step), model.insert(key, step));
                } else if phase < 5 {
                    assert_eq!(map.remove(&key), model.remove(&key));
                } else {
                    assert_eq!(map.pop_first(), model.pop_first());
                }
                assert_eq!(map.get(&any), model.get(&any));
                assert_eq!(map.get_mut(&any).map(|value| *value += 1), model.get_mut(&any).map(|value| *value += 1));
                let after = model.range(any..).map(|(key, value)| (*key, value)).find(|(key, _)| *key != any);
                assert_eq!(map.iter_after(Some(any)).next(), after);
                if step % 250 == 0 {
                    versions.push((map.clone(), model.clone()));
                }
            }
            assert_eq!(nodes(&map).1, 1);
            for (map, model) in &versions {
                nodes(map);
                assert!(map.iter_after(None).eq(model.iter().map(|(key, value)| (*key, value))));
                assert_eq!(map.len(), model.len());
            }
        }
    }

    #[test]
    fn random_keys_make_a_flat_tree_with_full_leaves() {
        let (addresses, height) = nodes(&random_map(20_000));
        assert!(height <= 5 && addresses.len() < 20_000 / 8, "{height} levels with {} nodes", addresses.len());
        assert_eq!(size_of::<Node<ChannelId, u64, Shared>>(), 32);
    }

    #[test]
    fn a_change_copies_one_path() {
        let original = random_map(5_000);
        let (shared, height) = nodes(&original);
        let mut copy = original.clone();
        assert_eq!((copy.remove(&id(1)), &nodes(&copy).0), (None, &shared));
        copy.insert(original.first_key().unwrap(), 1);
        assert!((2..=height).contains(&nodes(&copy).0.difference(&shared).count()));
    }

    #[test]
    fn emptying_a_clone_from_the_front_copies_little_at_a_time() {
        let original = random_map(1_000);
        let (shared, height) = nodes(&original);
        let mut copy = original.clone();
        while copy.pop_first().is_some() {
            assert!(nodes(&copy).0.difference(&shared).count() <= 2 * height);
        }
        assert!(original.iter_after(None).eq(random_map(1_000).iter_after(None)));
    }
}
