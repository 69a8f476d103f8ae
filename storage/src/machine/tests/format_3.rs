//! The key log and the trimming by spans, across the switch to format 3, restarts and backups.

use std::collections::VecDeque;

use proptest::prelude::RngExt;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::cases::{CHANNEL, Store};
use super::replicas::Replicas;
use super::{HISTORY, Rows, fails_with, messages, wanted, with_strict_keys};
use crate::machine::idempotency::KEY_CHARGE;
use crate::machine::{Command, Export, StoreError};
use crate::mutants::Mutant;
use crate::protocol::*;

/// More than two pages of fingerprints.
const KEY_LIMIT: usize = 150;

/// Pairs of numbers have the same fingerprint.
fn digest(number: u64) -> u128 {
    (u128::from(number % 2) << 64) | u128::from((number / 2 * 2) ^ (number % 2))
}

fn keyed(number: u64) -> Append {
    Append { key: Some(digest(number)), ..messages(HISTORY, 1, 1) }
}

/// Returns the rows of a backup, which was converted in small parts.
pub(super) fn back_up(rows: &Rows) -> Rows {
    let blob = |bytes: &Vec<u8>| Blob(bytes.clone().into());
    let rows: Vec<_> = rows.iter().map(|(key, value)| (blob(key), blob(value))).collect();
    let mut export = Export::default();
    let converted = rows.chunks(3).flat_map(|part| export.convert(part.to_vec()).unwrap());
    converted.map(|(key, value)| (key.0.to_vec(), value.0.to_vec())).collect()
}

/// The keys of one channel.
#[derive(Default)]
struct KeyModel {
    /// The number, the offset and the time of each key that counts.
    window: VecDeque<(u64, u64, u64)>,
    /// The time of the newest key that was evicted before it expired.
    evicted: Option<u64>,
    last: u64,
}

impl KeyModel {
    fn append(&mut self, replicas: &mut Replicas, number: u64, resent_ms: Option<u32>) {
        let now = replicas.time();
        self.window.retain(|(_, _, time)| now <= time + KEY_AGE_MS);
        let strict = StrictKeys { numbered: None, resent_ms };
        let first_attempt_age = strict.first_attempt_age_ms();
        let may_be_evicted = first_attempt_age.zip(self.evicted).is_some_and(|(age, time)| now - time <= age);
        let result = replicas.write(CHANNEL, with_strict_keys(keyed(number), strict));
        match (self.window.iter().find(|key| key.0 == number), result) {
            (Some((_, offset, _)), Ok(Written::Appended(end))) => assert_eq!(end.offset, *offset),
            (None, Err(Refusal::OutcomeUnknown)) => assert!(resent_ms.is_some() && self.window.len() == KEY_LIMIT),
            (None, Ok(Written::Appended(end))) if !may_be_evicted => {
                self.last += 1;
                assert_eq!(end.offset, self.last);
                self.window.push_back((number, end.offset, now));
                if self.window.len() > KEY_LIMIT {
                    self.evicted = self.window.pop_front().map(|(_, _, time)| time);
                }
            }
            other => panic!("{other:?}"),
        }
    }
}

fn compare_keys_with_model() {
    crate::steps::set_key_limit(Some(KEY_LIMIT as u64));
    let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut replicas = Replicas::open(&Rows::new());
    let mut model = KeyModel::default();
    for step in 1..=4_000 {
        match random.random_range(0..400) {
            0..8 => replicas.wait(random.random_range(0..30_000)),
            8 => replicas.wait(290_000),
            9..20 => replicas.restart_one(),
            _ => {}
        }
        if step == 1_050 {
            replicas.use_format_3();
        }
        // Some backups have both kinds of keys.
        if step % 500 == 0 || step % 1_000 == 93 {
            let totals = replicas.steady.machine.totals();
            let backup = back_up(&replicas.rows());
            replicas = Replicas::open(&backup);
            assert_eq!(replicas.steady.machine.totals(), totals);
        }
        model.append(&mut replicas, random.random_range(0..500), random.random_bool(0.1).then_some(1_000));
    }
    replicas.use_format_3();
    model.append(&mut replicas, 500, None);
    replicas.wait(KEY_AGE_MS + 10_001);
    let rows = replicas.rows();
    assert_eq!(rows.len() as u64, model.last + 4, "the messages, summary, session, header and timer remain");
    assert_eq!(replicas.steady.machine.header(&rows, CHANNEL).charged, model.last * (64 + 1));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn keys_match_their_model_across_formats_restarts_and_backups() {
    compare_keys_with_model();
    crate::steps::set_key_limit(None);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_model_of_keys_catches_mutants() {
    let mutants = [
        Mutant::IgnoresKeys,
        Mutant::IgnoresOlderKeys,
        Mutant::TrustsFingerprints,
        Mutant::NeverLoadsFingerprints,
        Mutant::ForgetsEvictions,
    ];
    for mutant in mutants {
        assert!(fails_with(mutant, compare_keys_with_model), "{mutant:?}");
    }
    crate::steps::set_key_limit(None);
}

fn with_format_3() -> Store {
    let mut store = Store::new();
    store.apply(Some(Command::UseFormat(3)));
    store
}

#[test]
fn a_backup_of_a_history_lacks_only_the_sessions() {
    let mut store = with_format_3();
    for number in 0..100 {
        store.append(keyed(number)).unwrap();
    }
    let backup = store.backup();
    let (sessions, others): (Rows, Rows) = store.map.rows.into_iter().partition(|(key, _)| key[0] == 2);
    assert!(!sessions.is_empty() && backup == others);
}

#[test]
fn keys_are_refunded_within_70_seconds_of_their_expiry() {
    let mut store = with_format_3();
    for second in 0..500 {
        store.time = 1_000 * second;
        store.append(Append { key: Some(second.into()), ..messages(HISTORY, 0, 0) }).unwrap();
        let charged = store.machine.header(&store.map, CHANNEL).charged / KEY_CHARGE;
        assert!((second.min(300) + 1..=371).contains(&charged), "{charged} after {second} s");
    }
}

#[test]
fn a_deletion_removes_the_key_log() {
    let mut store = with_format_3();
    for number in 0..100 {
        store.append(keyed(number)).unwrap();
    }
    store.write(Operation::Delete).unwrap();
    store.settle();
    assert_eq!(store.map.rows.len(), 1, "only its timer remains");
}

#[test]
fn a_missing_row_of_the_key_log_is_damage() {
    for space in [10, 11] {
        let mut store = with_format_3();
        for number in 0..200 {
            store.append(keyed(number)).unwrap();
        }
        store.reopen();
        let first = store.map.rows.keys().find(|key| key[0] == space).unwrap().clone();
        store.map.rows.remove(&first);
        let write = Write { number: 1, confirmed: 0, channel: CHANNEL, operation: Operation::Append(keyed(0)) };
        let commands = vec![Command::Write { from: ShardAddr::default(), write }];
        let entry = encode(&crate::machine::Entry::Commands { time: 0, bytes_max: u64::MAX, commands });
        assert!(matches!(store.machine.apply(&mut store.map, &entry), Err(StoreError::Damaged(_))));
    }
}

fn trim_at_random() {
    let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut replicas = Replicas::open(&Rows::new());
    replicas.use_format_3();
    let mut settings = Settings { size: 70, bytes: 1_000, kind: Kind::History { ttl_ms: 10_000 } };
    let mut sizes = Vec::new();
    for revision in 1..1_000 {
        match random.random_range(0..50) {
            0..3 => replicas.wait(random.random_range(0..6_000)),
            3 => replicas.restart_one(),
            4 => {
                settings.size = [1, 32, 70, 1 << 30][random.random_range(0..4)];
                replicas.write(CHANNEL, Operation::Configure { revision, settings }).unwrap();
            }
            _ => {}
        }
        let count = [1, 1, 1, 1, 3, 40][random.random_range(0..6)];
        let size = random.random_range(0..20);
        replicas.write(CHANNEL, Operation::Append(messages(settings, count, size))).unwrap();
        sizes.extend(std::iter::repeat_n(u64::from(size), count));

        let Store { machine, map, time, .. } = &replicas.steady;
        let stored = map.rows.keys().filter(|key| key[0] == 5).count();
        let bytes: u64 = sizes[sizes.len() - stored..].iter().sum();
        assert_eq!(machine.size(map, CHANNEL), Ok(Size { messages: stored as u64, bytes }));
        assert_eq!(machine.header(map, CHANNEL).charged, bytes + 64 * stored as u64);
        assert!((stored as u64) < settings.size + 32);
        machine.page(map, CHANNEL, &wanted(Start::Oldest), *time).unwrap();
    }
    replicas.rows();
}

#[test]
fn trimming_refunds_exactly_whether_or_not_the_spans_are_known() {
    trim_at_random();
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_trimming_catches_its_mutant() {
    assert!(fails_with(Mutant::RefundsSpansTwice, trim_at_random));
}

#[test]
fn one_append_may_have_more_spans_than_are_kept() {
    let mut store = with_format_3();
    store.append(messages(Settings { size: 3, ..HISTORY }, 32 * 1_026 + 3, 0)).unwrap();
    assert_eq!(store.machine.header(&store.map, CHANNEL).charged, 3 * 64);
}

#[test]
fn an_idle_channel_leaves_the_cache() {
    let mut store = with_format_3();
    store.append(messages(HISTORY, 1, 1)).unwrap();
    let cached = [300_000, 300_001].map(|time| {
        store.time = time;
        store.apply(None);
        store.machine.flush(&mut store.map).unwrap();
        store.machine.cached_channel_bytes() > 0
    });
    assert_eq!(cached, [true, false]);
    assert_eq!(store.append(messages(HISTORY, 1, 1)), Ok(2));
}

/// Data directories hold these bytes. A change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut store = with_format_3();
    let mut text = format!("entry {}\n", hex(&store.last_entry));
    for number in 0..66 {
        store.append(keyed(number)).unwrap();
    }
    for (sequence, channel) in [(3, CHANNEL), (4, ChannelKey(7))] {
        let numbered = NumberedKeys { publisher: 6, floor: 2, sequences: [sequence][..].into() };
        let strict = StrictKeys { numbered: Some(numbered), resent_ms: None };
        store.write_to(channel, with_strict_keys(messages(HISTORY, 1, 1), strict)).unwrap();
    }
    store.reopen();
    for space in [1, 3, 8, 9, 10, 11] {
        let (key, value) = store.map.rows.iter().rfind(|(key, _)| key[0] == space).unwrap();
        text += &format!("{} {}\n", hex(key), hex(value));
    }
    assert!(text == include_str!("format-3.txt"), "\n{text}");
}
