//! The core's only source of randomness: ChaCha20 with a key supplied by the host.
//!
//! A server gets the key from the operating system. A test derives it from its seed, which then reproduces the test
//! exactly. ChaCha20 is cryptographically secure, so it can generate channel tokens.

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// A deterministic stream of random bits.
#[derive(Clone, Debug)]
pub struct Random(ChaCha20Rng);

impl Random {
    /// Creates a stream from a key. Equal keys give equal streams.
    pub fn from_key(key: [u8; 32]) -> Self {
        Random(ChaCha20Rng::from_seed(key))
    }

    /// Creates one of many independent streams for a key. Each shard uses its own stream number.
    pub fn stream(key: [u8; 32], stream: u64) -> Self {
        let mut rng = ChaCha20Rng::from_seed(key);
        rng.set_stream(stream);
        Random(rng)
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns 128 random bits.
    pub fn bits128(&mut self) -> u128 {
        (u128::from(self.bits()) << 64) | u128::from(self.bits())
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0. The bias is at most `bound / 2^64`.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// Fills `out` with random bytes.
    pub fn fill(&mut self, out: &mut [u8]) {
        self.0.fill_bytes(out);
    }

    /// Returns `length` random upper-case hexadecimal digits.
    pub fn hex(&mut self, length: usize) -> String {
        const DIGITS: [char; 16] = ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'A', 'B', 'C', 'D', 'E', 'F'];
        (0..length).filter_map(|_| DIGITS.get(self.below(16) as usize)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_depend_only_on_key_and_stream_number() {
        let draw = |mut r: Random| [r.bits(), r.bits()];
        assert_eq!(draw(Random::from_key([7; 32])), draw(Random::stream([7; 32], 0)));
        assert_ne!(draw(Random::stream([7; 32], 0)), draw(Random::stream([7; 32], 1)));
    }

    #[test]
    fn below_stays_in_range_and_reaches_every_value() {
        let mut random = Random::from_key([1; 32]);
        let mut seen = [false; 5];
        for _ in 0..1_000 {
            seen[random.below(5) as usize] = true;
        }
        assert_eq!(seen, [true; 5]);
        assert_eq!(random.below(0), 0);
    }
}
