//! The key type of the store's in-memory rows, optimized for fast comparisons.

use std::cmp::Ordering;
use std::ops::Deref;

use crate::machine::KeyBytes;

const HEAD_BYTES: usize = 36;

/// A key that sorts like its bytes. A search compares about 25 keys, and comparing a fixed number of words is much cheaper than
/// calling `memcmp`.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct RowKey {
    /// The first bytes, padded with zeros. Keys with different heads sort like their heads.
    head: [u8; HEAD_BYTES],
    head_len: u8,
    /// The whole key, if it is longer than the head.
    long: Option<Box<KeyBytes>>,
}

impl RowKey {
    pub(super) fn new(key: &[u8]) -> Self {
        let (mut head, head_len) = ([0; HEAD_BYTES], key.len().min(HEAD_BYTES));
        for (place, byte) in head.iter_mut().zip(key) {
            *place = *byte;
        }
        let long = (key.len() > HEAD_BYTES).then(|| Box::new(KeyBytes::from(key)));
        RowKey { head, head_len: head_len as u8, long }
    }
}

impl Ord for RowKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        for (own_word, other_word) in self.head.as_chunks().0.iter().zip(other.head.as_chunks().0) {
            if own_word != other_word {
                let is_less = u64::from_be_bytes(*own_word) < u64::from_be_bytes(*other_word);
                return if is_less { Ordering::Less } else { Ordering::Greater };
            }
        }
        // The keys of a group's tasks differ only after the last whole word.
        let end = |key: &RowKey| (key.head.last_chunk().copied().map(u32::from_be_bytes), key.head_len);
        end(self).cmp(&end(other)).then_with(|| self.long.cmp(&other.long))
    }
}

impl PartialOrd for RowKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Deref for RowKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.long {
            Some(key) => key,
            None => self.head.get(..usize::from(self.head_len)).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_sort_like_their_bytes(parts in prop::array::uniform3(prop::collection::vec(0..3u8, 0..40))) {
            let [one, other] = [1, 2].map(|suffix| [&parts[0][..], &parts[suffix]].concat());
            prop_assert_eq!(RowKey::new(&one).cmp(&RowKey::new(&other)), one.cmp(&other));
            prop_assert_eq!(&*RowKey::new(&one), one);
        }
    }

    #[test]
    fn every_byte_of_a_key_counts() {
        for (length, index) in (1..50).flat_map(|length| (0..length).map(move |index| (length, index))) {
            let (mut low, mut high) = (vec![1; length], vec![1; length]);
            low[index + 1..].fill(255);
            high[index] = 2;
            assert!(RowKey::new(&low) < RowKey::new(&high), "byte {index} of {length}");
        }
    }
}
