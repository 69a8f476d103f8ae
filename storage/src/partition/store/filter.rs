//! A Bloom filter of the keys of rows. It returns "maybe" for about 1% of the other keys.
//!
//! The hash and the probes are part of the file format.

const BITS_PER_KEY: usize = 10;
const PROBES: u32 = 6;

#[derive(Clone, Copy)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> KeyHash {
        let mix = |state: u64, word: u64| {
            let product = u128::from(state ^ word) * 0x9E37_79B9_7F4A_7C15;
            (product >> 64) as u64 ^ product as u64
        };
        let (words, rest) = key.as_chunks::<8>();
        let mut state = mix(0xBF58_476D_1CE4_E5B9, key.len() as u64);
        for word in words {
            state = mix(state, u64::from_be_bytes(*word));
        }
        let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        KeyHash(mix(mix(state, last), 0))
    }

    /// The byte and the mask of each of its bits in a filter of `bytes`.
    fn bits(self, bytes: usize) -> impl Iterator<Item = (usize, u8)> {
        let (first, step) = (self.0 as u32, (self.0 >> 32) as u32);
        (0..PROBES).map(move |probe| {
            let fraction = u64::from(first.wrapping_add(probe.wrapping_mul(step)));
            let bit = (fraction * (bytes as u64 * 8)) >> 32;
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }

    pub(super) fn may_be_in(self, filter: &[u8]) -> bool {
        self.bits(filter.len()).all(|(index, mask)| filter.get(index).is_some_and(|byte| byte & mask != 0))
    }
}

pub(super) fn build(hashes: &[KeyHash]) -> Vec<u8> {
    let bytes = (hashes.len() * BITS_PER_KEY).div_ceil(8);
    let mut filter = vec![0; bytes];
    for (index, mask) in hashes.iter().flat_map(|hash| hash.bits(bytes)) {
        if let Some(byte) = filter.get_mut(index) {
            *byte |= mask;
        }
    }
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: u64) -> KeyHash {
        KeyHash::of(&[&[5; 10][..], &number.to_be_bytes()].concat())
    }

    #[test]
    fn a_filter_matches_all_its_keys_and_few_others() {
        let filter = build(&Vec::from_iter((0..2_000).map(hash)));
        assert!((0..2_000).all(|number| hash(number).may_be_in(&filter)));
        let false_positives = (2_000..12_000).filter(|number| hash(*number).may_be_in(&filter)).count();
        assert!(false_positives < 200, "{false_positives}");
    }

    #[test]
    fn stored_filters_stay_valid() {
        assert_eq!(build(&[hash(1), hash(2), hash(3)]), [99, 20, 11, 85]);
    }
}
