//! Appends with numbered keys.

use std::collections::BTreeMap;

use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::cases::{CHANNEL, Store};
use super::replicas::Replicas;
use super::{HISTORY, Rows, fails_with, messages, with_strict_keys};
use crate::mutants::Mutant;
use crate::protocol::*;

fn operation(strict: StrictKeys) -> Operation {
    let count = strict.numbered.as_ref().unwrap().sequences.len();
    with_strict_keys(messages(HISTORY, count, 1), strict)
}

fn numbered(publisher: usize, sequence: u64, resent_ms: Option<u32>) -> Operation {
    let numbered = NumberedKeys { publisher: publisher as u128, floor: sequence, sequences: [sequence][..].into() };
    operation(StrictKeys { numbered: Some(numbered), resent_ms })
}

fn offset(result: Result<Written, Refusal>) -> Result<u64, Refusal> {
    let Written::Appended(end) = result? else { panic!() };
    Ok(end.offset)
}

#[test]
fn a_record_is_not_charged() {
    let (mut keyed, mut unkeyed) = (Store::new(), Store::new());
    keyed.write(numbered(1, 0, None)).unwrap();
    unkeyed.append(messages(HISTORY, 1, 1)).unwrap();
    assert_eq!(keyed.machine.totals(), unkeyed.machine.totals());
}

#[test]
fn a_record_lasts_five_minutes_after_its_last_use() {
    let mut replicas = Replicas::open(&Rows::new());
    for (sequence, pause) in (0..).zip([0, 59_999, 140_000, 59_999]) {
        replicas.wait(pause);
        assert_eq!(offset(replicas.write(CHANNEL, numbered(1, sequence, None))), Ok(sequence + 1));
    }
    replicas.write(ChannelKey(9), numbered(1, 4, None)).unwrap();
    replicas.wait(300_000);
    replicas.restart_one();
    assert_eq!(offset(replicas.write(CHANNEL, numbered(1, 3, Some(0)))), Ok(4));
    let records = |rows: Rows| rows.keys().filter(|key| key[0] >= 8).count();
    assert_eq!(records(replicas.rows()), 2);
    replicas.wait(1);
    assert_eq!(records(replicas.rows()), 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_number_of_publishers_evicts_a_record() {
    let mut store = Store::new();
    for publisher in 0..=KEYS_MAX {
        store.write(numbered(publisher, 0, None)).unwrap();
    }
    assert_eq!([0, 1].map(|publisher| offset(store.write(numbered(publisher, 0, Some(0))))), [Ok(1), Ok(2)]);
}

/// The model has one record for each publisher and channel, and always reads it.
fn compare_with_model() {
    let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut replicas = Replicas::open(&Rows::new());
    let mut records: BTreeMap<(u128, ChannelKey), (PublisherRecord, u64)> = BTreeMap::new();
    let mut highest_floors = BTreeMap::new();
    let mut ends = BTreeMap::new();
    let mut next_sequences = [8u64; 5];
    for _ in 0..3_000 {
        match random.random_range(0..40) {
            0 => replicas.wait([1, 100_000, 200_000][random.random_range(0..3)]),
            1 => replicas.restart_one(),
            _ => {}
        }
        records.retain(|_, (_, used)| replicas.time() <= *used + KEY_AGE_MS);
        let channel = ChannelKey(random.random_range(0..3));
        let publisher = random.random_range(0..next_sequences.len());
        let first = next_sequences[publisher] - [0, 0, 0, 1, 2, 5][random.random_range(0..6)];
        let count = [1, 1, 1, 2][random.random_range(0..4)];
        next_sequences[publisher] = next_sequences[publisher].max(first + count);
        let floor = first - [0, 0, 1, 3][random.random_range(0..4)];
        let keys = NumberedKeys { publisher: publisher as u128, floor, sequences: (first..first + count).collect() };
        let strict = StrictKeys { numbered: Some(keys.clone()), resent_ms: random.random_bool(0.2).then_some(9) };

        let id = (keys.publisher, channel);
        let verdict = strict.verdict(records.get(&id).map(|(record, _)| record), None, None);
        let result = offset(replicas.write(channel, operation(strict)));
        match verdict {
            Verdict::New => {
                let end = ends.entry(channel).or_insert(0);
                *end += count;
                assert_eq!(result, Ok(*end));
                let (record, used) = records.entry(id).or_default();
                record.insert(&keys, *end);
                *used = replicas.time();
                let highest_floor = highest_floors.entry(id).or_insert(0);
                *highest_floor = floor.max(*highest_floor);
            }
            // A run may reach below the floor, but need not.
            Verdict::Stored(_) if first < highest_floors[&id] && result == Err(Refusal::OutcomeUnknown) => {}
            Verdict::Stored(stored) => assert_eq!(result, Ok(stored)),
            Verdict::PartlyKnown => assert_eq!(result, Err(Refusal::KeyUsed)),
            Verdict::Unknown => assert_eq!(result, Err(Refusal::OutcomeUnknown)),
        }
    }
    replicas.rows();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn records_match_their_model_whatever_is_cached_or_dropped() {
    compare_with_model();
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_model_of_publishers_catches_mutants() {
    for mutant in [Mutant::NeverReadsRecords, Mutant::ReadsExpiredRecords, Mutant::SkipsPublisherFlush] {
        assert!(fails_with(mutant, compare_with_model), "{mutant:?}");
    }
}
