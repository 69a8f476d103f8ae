//! Idempotent publishing: the rules by which every store recognizes a retried message by its key, or reports that the outcome is unknown.
//!
//! A shipped client numbers its messages, like Kafka's idempotent producer. A store keeps one [`PublisherRecord`] per channel and
//! publisher instead of one key per message, so the cost does not grow with the traffic. A store also notes when it has evicted a
//! key or a record early. It then refuses a retry that it might have forgotten, rather than storing it twice.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// How long a store keeps a key, and a record after its last use.
pub const KEY_AGE_MS: u64 = 300_000;
/// The most keys per channel. The same limit applies to records, except on disk.
pub const KEYS_MAX: usize = 10_000;
/// How far a numbered key's sequence may be above its floor. This limits the size of a record.
pub const SEQUENCE_LEAD_MAX: u64 = 255;
/// How long a retry may take from its client to the store. The client cannot include that time in [`StrictKeys::resent_ms`].
const TRANSIT_MS_MAX: u64 = 30_000;

/// What an append says about its keys, apart from their digests.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StrictKeys {
    /// If this is present, the append's ordinary key is not stored.
    pub numbered: Option<NumberedKeys>,
    /// The time since the first attempt, if an earlier attempt may have been stored.
    pub resent_ms: Option<u32>,
}

/// The numbered keys of one publisher's append.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NumberedKeys {
    pub publisher: u128,
    /// The publisher will never retry a lower sequence.
    pub floor: u64,
    /// One for the whole append, or one for each message.
    pub sequences: SmallVec<u64, 2>,
}

/// What a store does with an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    New,
    /// The append is stored already, and ends at this offset.
    Stored(u64),
    /// The append has a key for each message, and not all are new. The messages must be published one by one.
    PartlyKnown,
    /// An earlier attempt may have been stored.
    Unknown,
}

impl StrictKeys {
    /// Whether each message has a key of its own.
    pub fn is_per_message(&self) -> bool {
        self.numbered.as_ref().is_some_and(|keys| keys.sequences.len() > 1)
    }

    /// Whether the store must look up the ordinary key. An earlier attempt with a numbered key has stored it as an ordinary one if
    /// some node did not support records yet.
    pub fn needs_key_lookup(&self) -> bool {
        self.numbered.is_none() || self.resent_ms.is_some()
    }

    /// An upper bound for the time since the first attempt.
    pub fn first_attempt_age_ms(&self) -> Option<u64> {
        self.resent_ms.map(|resent| u64::from(resent) + TRANSIT_MS_MAX)
    }

    /// Decides whether the append is new. `by_key` is the offset that is stored for its ordinary key. `evicted_age_ms` is the time since
    /// the last use of any key or record that the store has evicted early from this append's table.
    pub fn verdict(
        &self,
        record: Option<&PublisherRecord>,
        by_key: Option<u64>,
        evicted_age_ms: Option<u64>,
    ) -> Verdict {
        let by_record = match (&self.numbered, record) {
            (Some(keys), Some(record)) => record.look_up(&keys.sequences),
            _ => Verdict::New,
        };
        if by_record != Verdict::New {
            return by_record;
        }
        if let Some(offset) = by_key {
            return Verdict::Stored(offset);
        }

        // A missing key proves that the append is new only if no key from the time of its first attempt can be gone.
        let complete_ms = evicted_age_ms.unwrap_or(KEY_AGE_MS).min(KEY_AGE_MS);
        match self.first_attempt_age_ms() {
            Some(age) if age >= complete_ms => Verdict::Unknown,
            _ => Verdict::New,
        }
    }
}

/// Consecutive sequences whose messages have consecutive offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Run {
    sequence: u64,
    count: u64,
    offset: u64,
}

impl Run {
    fn end(self) -> u64 {
        self.sequence.saturating_add(self.count)
    }
}

/// The messages of one publisher in one channel that may still be retried.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct PublisherRecord {
    /// The highest floor of any stored message.
    floor: u64,
    /// In the order of their sequences. Each ends above the floor.
    runs: SmallVec<Run, 1>,
}

impl PublisherRecord {
    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Keys with the record's floor and its highest sequence.
    pub(crate) fn latest_keys(&self, publisher: u128) -> NumberedKeys {
        let highest = self.runs.last().map(|run| run.end().saturating_sub(1));
        NumberedKeys { publisher, floor: self.floor, sequences: highest.into_iter().collect() }
    }

    /// The memory that the record has allocated. A single run needs none.
    pub fn heap_bytes(&self) -> usize {
        if self.runs.spilled() { self.runs.capacity() * size_of::<Run>() } else { 0 }
    }

    /// The index of the first run that ends after `sequence`.
    fn position(&self, sequence: u64) -> usize {
        self.runs.partition_point(|run| run.end() <= sequence)
    }

    fn find(&self, sequence: u64) -> Verdict {
        match self.runs.get(self.position(sequence)) {
            Some(run) if run.sequence <= sequence => Verdict::Stored(run.offset + (sequence - run.sequence)),
            // This is a delayed copy of a message that its publisher no longer retries.
            _ if sequence < self.floor => Verdict::Unknown,
            _ => Verdict::New,
        }
    }

    fn look_up(&self, sequences: &[u64]) -> Verdict {
        match sequences {
            [only] => self.find(*only),
            _ if sequences.iter().all(|sequence| self.find(*sequence) == Verdict::New) => Verdict::New,
            _ => Verdict::PartlyKnown,
        }
    }

    /// Adds the keys of an append that ends at the offset `last`.
    pub fn insert(&mut self, keys: &NumberedKeys, last: u64) {
        let first = (last + 1).saturating_sub(keys.sequences.len() as u64);
        self.floor = self.floor.max(keys.floor);
        for (&sequence, offset) in keys.sequences.iter().zip(first..) {
            self.insert_one(sequence, offset);
        }
        let settled = self.position(self.floor);
        self.runs.drain(..settled);
        if self.runs.len() <= (self.runs.capacity() / 4).max(1) {
            self.runs.shrink_to_fit();
        }
    }

    fn insert_one(&mut self, sequence: u64, offset: u64) {
        let position = self.position(sequence);
        // A replica in memory can have a record that its primary has evicted.
        if self.runs.get(position).is_some_and(|run| run.sequence <= sequence) {
            return;
        }
        match position.checked_sub(1).and_then(|previous| self.runs.get_mut(previous)) {
            Some(run) if run.end() == sequence && run.offset + run.count == offset => run.count += 1,
            // A run below the floor is about to be removed, and reusing its place saves an allocation.
            Some(run) if run.end() <= self.floor => *run = Run { sequence, count: 1, offset },
            _ => self.runs.insert(position, Run { sequence, count: 1, offset }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn numbered(floor: u64, sequences: &[u64]) -> NumberedKeys {
        NumberedKeys { publisher: 1, floor, sequences: sequences.into() }
    }

    #[test]
    fn consecutive_messages_share_a_run() {
        let mut record = PublisherRecord::default();
        record.insert(&numbered(0, &[0, 1, 2]), 13);
        record.insert(&numbered(0, &[3]), 14);
        assert_eq!(record.run_count(), 1);
        record.insert(&numbered(0, &[4]), 20);
        assert_eq!((record.run_count(), record.find(3), record.find(4)), (2, Verdict::Stored(14), Verdict::Stored(20)));
        assert_eq!([&[5, 6][..], &[4, 5]].map(|batch| record.look_up(batch)), [Verdict::New, Verdict::PartlyKnown]);
    }

    #[test]
    fn a_retry_is_unknown_only_if_its_first_attempt_may_have_been_forgotten() {
        let verdict = |resent_ms, evicted| StrictKeys { numbered: None, resent_ms }.verdict(None, None, evicted);
        assert_eq!(verdict(None, Some(0)), Verdict::New, "a first attempt is never refused");
        assert_eq!(verdict(Some(1_000), Some(31_000)), Verdict::Unknown);
        assert_eq!(verdict(Some(1_000), Some(31_001)), Verdict::New);
        assert_eq!(verdict(Some(269_999), None), Verdict::New);
        assert_eq!(verdict(Some(270_000), None), Verdict::Unknown);
        assert_eq!(verdict(Some(270_000), Some(900_000)), Verdict::Unknown);
    }

    proptest! {
        #[test]
        fn a_stored_sequence_is_never_new_again(steps in prop::collection::vec((0u64..600, 0u64..=255, 0u64..3), 1..400)) {
            let mut record = PublisherRecord::default();
            let mut stored = BTreeMap::new();
            let mut last = 0;
            for (sequence, lead, others) in steps {
                match (record.find(sequence), stored.get(&sequence)) {
                    (Verdict::New, None) => {
                        last += 1 + others;
                        record.insert(&numbered(sequence.saturating_sub(lead), &[sequence]), last);
                        stored.insert(sequence, last);
                    }
                    (Verdict::Stored(offset), known) => prop_assert_eq!(Some(&offset), known),
                    (verdict, _) => prop_assert!(verdict == Verdict::Unknown && sequence < record.floor),
                }
                prop_assert!(record.run_count() as u64 <= SEQUENCE_LEAD_MAX + 1);
            }
        }
    }
}
