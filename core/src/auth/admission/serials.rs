//! Unguessable serial numbers for client ids.
//!
//! On a request-reply channel, a client id is the `origin` of replies, so anyone who knows it can reply to that client.
//! The serial number is therefore the shard's counter, encrypted with a per-shard key. It stays unique, and other ids
//! reveal nothing about it. Routing uses the other two parts of the id, so it is never decrypted and costs nothing per
//! message.
//!
//! The released id format leaves 46 bits for this. The cipher is a balanced Feistel network with SipHash as its round
//! function.

use std::fmt;
use std::hash::Hasher;

use crate::base::random::Random;

/// Bits in each half of the Feistel network.
const HALF_BITS: u32 = 23;
const HALF_MASK: u64 = (1 << HALF_BITS) - 1;
const ROUNDS: u64 = 8;
/// Set in encrypted serial numbers, so that they never equal a plain one. The next bit belongs to `ClientId::once`.
const ENCRYPTED: u64 = 1 << (2 * HALF_BITS);

/// A secret permutation of the serial numbers.
pub(crate) struct SerialCipher {
    key: (u64, u64),
}

impl fmt::Debug for SerialCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SerialCipher").finish_non_exhaustive()
    }
}

impl SerialCipher {
    pub(crate) fn new(random: &mut Random) -> Self {
        SerialCipher { key: (random.bits(), random.bits()) }
    }

    /// Returns the serial number for a counter value. Distinct values below 2^46 give distinct results.
    pub(crate) fn encrypt(&self, counter: u64) -> u64 {
        let (mut left, mut right) = ((counter >> HALF_BITS) & HALF_MASK, counter & HALF_MASK);
        for round in 0..ROUNDS {
            (left, right) = (right, left ^ (self.hash((round << HALF_BITS) | right) & HALF_MASK));
        }
        ENCRYPTED | (left << HALF_BITS) | right
    }

    #[expect(deprecated, reason = "its replacement, DefaultHasher, takes no key")]
    fn hash(&self, value: u64) -> u64 {
        let mut hasher = std::hash::SipHasher::new_with_keys(self.key.0, self.key.1);
        hasher.write(&value.to_le_bytes());
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::id::{ClientId, NodeSession, ShardId};

    fn cipher(seed: u8) -> SerialCipher {
        SerialCipher::new(&mut Random::from_key([seed; 32]))
    }

    #[test]
    fn serials_are_unique_and_fit_the_released_id_format() {
        let cipher = cipher(1);
        // The counter crosses from one half of the network into the other.
        let counters = HALF_MASK - 5_000..HALF_MASK + 5_000;
        let all: BTreeSet<u64> = counters.flat_map(|counter| [counter, cipher.encrypt(counter)]).collect();
        assert_eq!(all.len(), 20_000);
        for serial in all {
            let id = ClientId { session: NodeSession(1), shard: ShardId(2), serial };
            assert!(!id.is_once() && ClientId::parse(&id.to_string()) == Some(id), "{serial:x}");
        }
    }

    #[test]
    fn every_bit_changes_half_of_the_time_with_the_counter_and_with_the_key() {
        let (one, other) = (cipher(1), cipher(2));
        for (cipher, step) in [(&one, 1), (&other, 0)] {
            let changes: Vec<u64> = (0..2_000).map(|n| one.encrypt(n) ^ cipher.encrypt(n + step)).collect();
            for bit in 0..2 * HALF_BITS {
                let count = changes.iter().filter(|change| (*change >> bit) & 1 == 1).count();
                assert!((900..1_100).contains(&count), "bit {bit} changes {count} times");
            }
        }
    }
}
