//! Copies a history from memory into the store, with its offsets and all that recognizes a repeat.
//!
//! A cursor's log id follows from the channel's key. The shard therefore chooses the key that yields the log id that the history has in
//! memory ([`ChannelKey::with_log`]), and clients' cursors stay valid without any translation.

use serde::{Deserialize, Serialize};

use super::{Blob, ChannelKey, LOG_IDS, Messages, Publisher, PublisherRecord, Settings};

/// One part of a history. The first must reach a channel without data, and each later one must continue the previous one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Import {
    pub settings: Settings,
    /// The log id that the channel must have. A recovery of the store changes it.
    pub log: u64,
    /// The offset before the first message.
    pub after: u64,
    pub batches: Vec<ImportedBatch>,
    /// Whether the last message is the end of the stream.
    pub closes: bool,
    /// It is empty in all parts but the last.
    pub state: ImportedState,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportedBatch {
    pub publisher: Publisher,
    /// When it was published, in milliseconds since 1970.
    pub time: u64,
    pub age_ms: u64,
    pub messages: Messages,
}

/// What a history knows about its publishers and its consumers.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ImportedState {
    /// Oldest first.
    pub keys: Vec<ImportedKey>,
    /// The record of each publisher that numbers its messages.
    pub records: Vec<(u128, PublisherRecord)>,
    /// As in [`Operation::SetOffset`](super::Operation::SetOffset).
    pub offsets: Vec<(u64, Blob)>,
    /// The channel's name, for its feeds.
    pub name: String,
    /// Each feed, with the offset up to which it has copied the messages.
    pub feeds: Vec<(ChannelKey, u64)>,
}

/// An idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportedKey {
    pub digest: u128,
    /// The last offset of its append.
    pub offset: u64,
    pub age_ms: u64,
}

// The constants of SplitMix64. They are part of the storage format, because clients keep their cursors.
const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;
const MULTIPLIERS: [u64; 2] = [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb];
/// The inverses of `MULTIPLIERS` modulo 2^64.
const INVERSES: [u64; 2] = [0x96de_1b17_3f11_9089, 0x3196_42b2_d24d_8ec3];

/// The inverse of `bits ^ (bits >> shift)`, for a shift of at least 22.
fn unshift(bits: u64, shift: u32) -> u64 {
    bits ^ (bits >> shift) ^ (bits >> (2 * shift))
}

impl ChannelKey {
    /// Returns [`Cursor::log`](super::Cursor::log) in a generation. It does not resemble those of other channels and generations.
    pub fn log(self, generation: u64) -> u64 {
        let mut bits = self.0.wrapping_add(generation.wrapping_mul(INCREMENT));
        bits = (bits ^ (bits >> 30)).wrapping_mul(MULTIPLIERS[0]);
        bits = (bits ^ (bits >> 27)).wrapping_mul(MULTIPLIERS[1]);
        (bits ^ (bits >> 31)) % LOG_IDS
    }

    /// Returns a key that has this log id in a generation. `random` chooses among the 84,000 or so that do.
    pub fn with_log(log: u64, generation: u64, random: u64) -> Self {
        let mut bits = log % LOG_IDS + random % (u64::MAX / LOG_IDS) * LOG_IDS;
        bits = unshift(bits, 31).wrapping_mul(INVERSES[1]);
        bits = unshift(bits, 27).wrapping_mul(INVERSES[0]);
        ChannelKey(unshift(bits, 30).wrapping_sub(generation.wrapping_mul(INCREMENT)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_chosen_key_has_the_log_id(log in 0..LOG_IDS, generation: u64, random in 0..u64::MAX) {
            let [key, other] = [random, random + 1].map(|random| ChannelKey::with_log(log, generation, random));
            prop_assert_eq!([key.log(generation), other.log(generation)], [log; 2]);
            prop_assert_ne!(key, other);
        }
    }
}
