//! Where lookups have found their keys, so that the next lookup of a key needs no search.
//!
//! The maps stay ordered and deterministic. A reader checks each hint, so an outdated one or a collision only costs the search.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// A smaller map has one hint for all keys.
const LARGE_MAP_LEN: usize = 8 << 10;
/// A large map has 256 KiB of hints, which is at most 32 bytes per key.
const TABLE_BITS: u32 = 15;
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// Continues a fast hash, which is not collision-resistant.
#[inline]
pub(super) fn hash(state: u64, bytes: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * u128::from(MULTIPLIER);
        product as u64 ^ (product >> u64::BITS) as u64
    };
    let (words, rest) = bytes.as_chunks();
    let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    words.iter().map(|word| u64::from_le_bytes(*word)).chain([rest]).fold(state, mix)
}

/// The position at which a lookup last found its key. It is atomic so that a lookup can set it.
#[derive(Debug, Default)]
pub(crate) struct Hint(AtomicU32);

impl Hint {
    #[inline]
    pub(crate) fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set(&self, place: u32) {
        self.0.store(place, Ordering::Relaxed);
    }
}

/// A hint in a table, and further bits of the hash of the key that last used it.
#[derive(Default)]
struct TaggedHint {
    tag: AtomicU32,
    hint: Hint,
}

/// The hints of one map. The clones of a large one share them.
#[derive(Default)]
pub(crate) struct Hints {
    single: Hint,
    table: OnceLock<Arc<[TaggedHint]>>,
}

impl Hints {
    /// The hint for a key of a map with `len` entries.
    #[inline]
    pub(crate) fn of(&self, len: usize, key: &[u8]) -> &Hint {
        if len < LARGE_MAP_LEN { &self.single } else { self.in_table(key) }
    }

    #[inline]
    fn in_table(&self, key: &[u8]) -> &Hint {
        let table = self.table.get_or_init(|| (0..1 << TABLE_BITS).map(|_| TaggedHint::default()).collect());
        let hash = hash(0, key);
        let Some(TaggedHint { tag, hint }) = table.get((hash >> (u64::BITS - TABLE_BITS)) as usize) else {
            return &self.single;
        };
        // Checking another key's hint would load an entry that is rarely in the CPU's cache.
        if tag.load(Ordering::Relaxed) != hash as u32 {
            tag.store(hash as u32, Ordering::Relaxed);
            hint.set(0);
        }
        hint
    }
}

impl Clone for Hints {
    fn clone(&self) -> Self {
        Hints { single: Hint::default(), table: self.table.clone() }
    }
}

impl std::fmt::Debug for Hints {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hints")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_key_of_a_large_map_keeps_its_hint_and_gets_none_of_another_key() {
        let hints = Hints::default();
        for number in 1..2 << TABLE_BITS {
            let hint = || hints.of(LARGE_MAP_LEN, format!("user:{number}").as_bytes());
            assert_eq!(hint().get(), 0);
            hint().set(number);
            assert_eq!(hint().get(), number);
        }
    }

    #[test]
    fn most_keys_of_a_large_map_have_a_hint_of_their_own() {
        let hints = Hints::default();
        let distinct = |len: usize, key: fn(usize) -> String| {
            BTreeSet::from_iter((0..len).map(|number| std::ptr::from_ref(hints.of(len, key(number).as_bytes())))).len()
        };
        assert_eq!(distinct(LARGE_MAP_LEN - 1, |number| number.to_string()), 1);
        assert!(distinct(10_000, |number| format!("room:{number}")) > 8_000);
        assert!(distinct(10_000, |number| format!("tenant:{number}:notifications")) > 8_000);
    }
}
