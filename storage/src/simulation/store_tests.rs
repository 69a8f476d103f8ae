//! The store on its own, compared with a map: merges, reclaimed space, and the migration from version 0.4.

use super::disk::{CAPACITY, SimulatedDisk, Trip};
use super::world::SIZES;
use super::{Rng, seeds, stride};
use crate::machine::tests::Rows;
use crate::machine::{Direction, Map, StoreError};
use crate::partition::store::tests::{TestStore, downgrade};
use crate::partition::{Disk, Sizes};

const SMALL: Sizes = Sizes { block: 128, group_blocks: 3, table: 1 << 10, cache: 16 << 10, ..SIZES };

fn key(number: u64) -> Vec<u8> {
    [&[5][..], &(number as u32).to_be_bytes()].concat()
}

/// A value with the checksum that every row has.
fn value(key: &[u8], filler: u8, length: u64) -> Vec<u8> {
    let content = vec![filler; length as usize];
    [&content[..], &crc32fast::hash(&[key, &content].concat()).to_le_bytes()].concat()
}

fn put(map: &mut dyn Map, numbers: impl IntoIterator<Item = u64>, filler: u8, length: u64) {
    for key in numbers.into_iter().map(key) {
        map.insert(&key, &value(&key, filler, length)).unwrap();
    }
}

fn scan(map: &dyn Map, start: &[u8], end: &[u8], direction: Direction, limit: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value.to_vec()));
        found.len() < limit
    };
    map.scan(start, end, direction, &mut visit).unwrap();
    found
}

fn contents(store: &mut TestStore) -> Rows {
    scan(&store.rows(), &[1], &[u8::MAX], Direction::Forward, usize::MAX).into_iter().collect()
}

fn has_file(disk: &SimulatedDisk, prefix: &str) -> bool {
    disk.list().unwrap().iter().any(|name| name.starts_with(prefix))
}

/// Makes one random change to both, and compares some reads.
fn edit(rng: &mut Rng, store: &mut TestStore, model: &mut Rows) {
    const KEYS: u64 = 400;
    let roll = rng.below(20);
    let first = rng.below(KEYS);
    let count = rng.below(30);
    let filler = rng.below(256) as u8;
    let length = *rng.pick(&[0, 10, 10, 10, 30, 300]);
    let read = rng.below(KEYS);
    let limit = 1 + rng.below(12) as usize;
    let [expected, found] = [model as &mut dyn Map, &mut store.rows()].map(|map| {
        match roll {
            0 => map.remove_range(&key(first), &key(first + count)).unwrap(),
            1 => {
                for number in first..first + count / 3 {
                    map.remove(&key(number)).unwrap();
                }
            }
            2..7 => map.remove(&key(first)).unwrap(),
            _ => put(map, first..=first + count / 8, filler, length),
        }
        let direction = if filler.is_multiple_of(2) { Direction::Forward } else { Direction::Backward };
        (map.get(&key(read)).unwrap(), scan(map, &key(read), &key(read + count * count / 8), direction, limit))
    });
    assert!(expected == found, "{expected:?} is not {found:?}");
}

/// Changes, checkpoints and merges in any order, among power losses and full disks. Every third run starts with a migration.
fn run_like_a_map(seed: u64) {
    let mut rng = Rng::new(seed);
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, SMALL);
    let mut model = Rows::new();
    put(&mut model, 0..400, 1, 30);
    put(&mut store.rows(), 0..400, 1, 30);
    store.checkpoint(0);
    if seed % 3 == 1 {
        drop(store);
        downgrade(&disk, rng.chance(50));
        store = TestStore::open(&disk, SMALL).unwrap();
    }
    // The rows of the last checkpoint that is known to be durable, and of the one that has started last.
    let mut durable = model.clone();
    let mut started = model.clone();
    let mut snapshot = None;
    for _ in 0..300 {
        for _ in 0..rng.below(4) {
            edit(&mut rng, &mut store, &mut model);
        }
        if !store.is_committing() && rng.chance(50) {
            durable = std::mem::replace(&mut started, model.clone());
            store.start_checkpoint(0);
        }
        match rng.below(100) {
            0..8 => disk.trip_after(rng.below(12), *rng.pick(&[Trip::PowerLoss, Trip::PowerLoss, Trip::Kill])),
            8 => disk.set_capacity(disk.used_bytes() + rng.below(3) * 4_096),
            9..20 => disk.set_capacity(CAPACITY),
            20..24 => {
                let expected = if store.is_committing() { &durable } else { &started };
                if let Some((read, expected)) = snapshot.replace((store.snapshot(), expected.clone())) {
                    assert!(read() == Vec::from_iter(expected), "a snapshot has changed");
                }
            }
            _ => {}
        }
        if rng.chance(70) {
            disk.run_background();
        }
        let was_committing = store.is_committing();
        let result = if disk.tripped().is_some() { Err(StoreError::OutOfSpace) } else { store.poll() };
        let Err(error) = result else { continue };
        assert_eq!(error, StoreError::OutOfSpace);
        let index = store.index();
        snapshot = None;
        drop(store);
        if disk.tripped() == Some(Trip::PowerLoss) {
            disk.lose_power(&mut rng);
        }
        disk.reset_trip();
        disk.set_capacity(CAPACITY);
        store = TestStore::open(&disk, SMALL).unwrap();
        assert!(store.index() == index || was_committing, "a checkpoint is lost");
        model = if store.index() == index { started } else { durable };
        assert!(contents(&mut store) == model, "the rows are not those of the checkpoint");
        durable = model.clone();
        started = model.clone();
    }
    drop(snapshot);
    assert!(contents(&mut store) == model);
    assert!(!has_file(&disk, "aside"));
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn the_store_behaves_like_a_map() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run_like_a_map(*seed)).is_err();
    assert_eq!(seeds(3).find(fails), None, "failed seed");
}

/// Runs `work` on copies of the files, with a power loss at each write. `is_intact` gets the store after the restart.
fn lose_power_at_each_write(
    files: &SimulatedDisk,
    work: impl Fn(&mut TestStore) -> Result<(), StoreError>,
    is_intact: impl Fn(&mut TestStore) -> bool,
) {
    for writes in 0.. {
        let disk = files.copy();
        let mut store = TestStore::open(&disk, SMALL).unwrap();
        disk.trip_after(writes, Trip::PowerLoss);
        let result = work(&mut store);
        drop(store);
        if disk.tripped().is_none() {
            return assert!(result.is_ok() && writes > 10);
        }
        let mut outcomes = disk.copies_without_one_name_change();
        disk.lose_power(&mut Rng::new(writes));
        disk.reset_trip();
        outcomes.push(disk);
        for disk in outcomes {
            let mut store = TestStore::open(&disk, SMALL).unwrap();
            assert!(is_intact(&mut store), "after {writes} writes");
            store.settle().unwrap();
            assert!(is_intact(&mut store) && !has_file(&disk, "store.redb") && !has_file(&disk, "aside"));
        }
    }
}

fn legacy_files(rows: u64, has_crashed: bool) -> (SimulatedDisk, Rows) {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, SMALL);
    put(&mut store.rows(), 0..rows, 1, 100);
    store.checkpoint(0);
    let rows = contents(&mut store);
    drop(store);
    downgrade(&disk, has_crashed);
    (disk, rows)
}

#[test]
pub(super) fn a_migration_loses_power_at_each_write() {
    let (files, rows) = legacy_files(12, true);
    lose_power_at_each_write(&files, TestStore::settle, |store| contents(store) == rows);
}

#[test]
pub(super) fn a_merge_loses_power_at_each_write() {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, SMALL);
    for run in 0..7 {
        put(&mut store.rows(), (run..48).step_by(8), 1, 20);
        store.checkpoint(0);
    }
    let (before, index) = (contents(&mut store), store.index());
    let mut after = before.clone();
    put(&mut after, (0..48).step_by(8), 2, 20);
    let add_eighth_run = |store: &mut TestStore| {
        put(&mut store.rows(), (0..48).step_by(8), 2, 20);
        store.start_checkpoint(0);
        store.settle()
    };
    let is_intact = |store: &mut TestStore| contents(store) == *if store.index() == index { &before } else { &after };
    lose_power_at_each_write(&disk, add_eighth_run, is_intact);
}

#[test]
pub(super) fn a_copy_loses_power_at_each_write() {
    let (disk, mut after) = (SimulatedDisk::new(), Rows::new());
    let mut store = TestStore::create(&disk, SMALL);
    put(&mut store.rows(), 0..20, 1, 20);
    store.checkpoint(0);
    let (before, index) = (contents(&mut store), store.index());
    put(&mut after, 10..60, 2, 40);
    let is_intact = |store: &mut TestStore| contents(store) == *if store.index() == index { &before } else { &after };
    lose_power_at_each_write(&disk, |store| store.replace(&after), is_intact);
}

#[test]
pub(super) fn changes_during_a_migration_stay_on_top() {
    let (disk, mut rows) = legacy_files(100, false);
    let mut store = TestStore::open(&disk, SMALL).unwrap();
    // The first step is planned before the checkpoint, and commits after it.
    for map in [&mut rows as &mut dyn Map, &mut store.rows()] {
        put(map, (0..100).step_by(3), 2, 10);
        map.remove_range(&key(40), &key(70)).unwrap();
    }
    store.start_checkpoint(0);
    store.poll().unwrap();
    store.settle().unwrap();
    assert!(contents(&mut store) == rows && !has_file(&disk, "store.redb"));
    assert_eq!(store.log(), ["the store is migrated to the new format"]);
}

#[test]
fn a_migration_waits_for_room_and_a_deletion_lets_it_continue() {
    let (disk, mut rows) = legacy_files(2_000, true);
    disk.set_capacity(disk.used_bytes() + SMALL.log_room + (64 << 10));
    let mut store = TestStore::open(&disk, SMALL).unwrap();
    store.set_stored_bytes(2_000 * 120);
    store.start_checkpoint(0);
    disk.run_background();
    store.settle().unwrap();
    assert!(matches!(store.log(), [warning] if warning.contains("waits for 1 MiB")), "{:?}", store.log());
    assert!(contents(&mut store) == rows && has_file(&disk, "store.redb.old"));

    for map in [&mut rows as &mut dyn Map, &mut store.rows()] {
        map.remove_range(&key(20), &key(1_980)).unwrap();
    }
    store.set_stored_bytes(40 * 120);
    store.checkpoint(0);
    assert!(contents(&mut store) == rows && !has_file(&disk, "store.redb"));
}

#[test]
pub(super) fn a_damaged_old_file_is_refused_and_left_as_it_is() {
    let (files, rows) = legacy_files(100, false);
    let mut refused = 0;
    for sector in files.used_sectors("store.redb").into_iter().step_by(stride(3)) {
        let disk = files.copy();
        disk.flip_bit("store.redb", sector + 7, 1);
        disk.take_traffic();
        match std::panic::catch_unwind(|| TestStore::open(&disk, SMALL)) {
            Ok(Ok(mut store)) => assert!(contents(&mut store) == rows, "the rows have changed"),
            _ => refused += 1,
        }
        assert_eq!((disk.take_traffic().written, disk.list().unwrap()), (0, vec!["store.redb".to_owned()]));
    }
    assert!(refused > 5);
}

#[test]
fn a_store_that_an_earlier_version_has_created_since_takes_precedence() {
    let (disk, rows) = legacy_files(10, false);
    let migrated = SimulatedDisk::new();
    let mut store = TestStore::create(&migrated, SMALL);
    put(&mut store.rows(), 0..50, 9, 10);
    store.checkpoint(0);
    let superseded = contents(&mut store);
    for name in migrated.list().unwrap() {
        let source = migrated.open(&name).unwrap();
        let mut bytes = vec![0; source.size().unwrap() as usize];
        source.read(0, &mut bytes).unwrap();
        disk.create(&name).unwrap().write(0, &bytes).unwrap();
    }
    assert!(contents(&mut TestStore::open(&disk, SMALL).unwrap()) == rows);
    assert!(contents(&mut TestStore::open(&disk.subdirectories()[0], SMALL).unwrap()) == superseded);
}

#[test]
fn a_store_of_many_tables_keeps_few_of_them_open() {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, SMALL);
    let open_when_empty = disk.open_files();
    put(&mut store.rows(), 0..200, 1, 500);
    store.set_stored_bytes(100_000);
    store.checkpoint(0);
    assert_eq!(contents(&mut store).len(), 200);
    assert!(disk.list().unwrap().len() > 10 * SMALL.open_tables);
    assert_eq!(disk.open_files() - open_when_empty, SMALL.open_tables);

    store.rows().remove_range(&key(0), &key(200)).unwrap();
    store.set_stored_bytes(0);
    store.checkpoint(0);
    let tables = disk.list().unwrap().iter().filter(|name| name.starts_with("table-")).count();
    assert!(tables < SMALL.open_tables);
    assert!(disk.open_files() - open_when_empty <= tables, "a deleted table is still open");
}

#[test]
pub(super) fn merges_keep_the_runs_few_and_write_a_row_once_per_tier() {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, Sizes { block: 4 << 10, table: 32 << 10, ..SMALL });
    for run in 0..70 {
        put(&mut store.rows(), (0..20).map(|channel| channel * 100 + run), 1, 500);
        store.checkpoint(0);
        assert!(store.runs() <= 14);
    }
    let (written, rows) = (disk.take_traffic().written, 70 * 20 * 500);
    assert!(written < rows * 7 / 2, "{written} bytes were written for {rows}");
}

#[test]
pub(super) fn a_removal_reads_nothing_and_its_space_returns_even_on_a_nearly_full_disk() {
    for free in [CAPACITY / 2, 24 << 10] {
        let disk = SimulatedDisk::new();
        let mut store = TestStore::create(&disk, Sizes { block: 1 << 10, table: 16 << 10, cache: 0, ..SMALL });
        put(&mut store.rows(), 0..1_000, 1, 1_000);
        store.set_stored_bytes(1_000_000);
        store.checkpoint(0);
        let used = disk.used_bytes();
        disk.set_capacity(used + free);
        disk.take_traffic();
        store.rows().remove_range(&key(105), &key(905)).unwrap();
        for number in (0..100).filter(|number| number % 4 > 0) {
            store.rows().remove(&key(number)).unwrap();
        }
        assert_eq!(disk.take_traffic().read, 0);
        store.set_stored_bytes(125_000);
        store.checkpoint(0);
        assert!(disk.used_bytes() < used / 5, "{} of {used} bytes are left", disk.used_bytes());
        assert!(disk.take_traffic().read < used / 2, "the removed rows were read");
        assert_eq!(contents(&mut store).len(), 125);
    }
}

#[test]
pub(super) fn the_space_of_many_small_tables_returns() {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, Sizes { block: 1 << 10, table: 128 << 10, cache: 0, ..SMALL });
    put(&mut store.rows(), 0..2_000, 1, 1_000);
    store.set_stored_bytes(2_000_000);
    store.checkpoint(0);
    // Each table is rewritten to less than a sixteenth of its size, which alone is not worth another rewrite.
    for first in (0..2_000).step_by(25) {
        store.rows().remove_range(&key(first + 1), &key(first + 25)).unwrap();
    }
    store.set_stored_bytes(80_000);
    store.checkpoint(0);
    let used = disk.used_bytes();
    store.rows().remove_range(&key(1), &key(2_000)).unwrap();
    store.set_stored_bytes(1_000);
    store.checkpoint(0);
    assert!(disk.used_bytes() < used / 2, "{} of {used} bytes are left", disk.used_bytes());
    assert_eq!(contents(&mut store).len(), 1);
}

#[test]
pub(super) fn removed_rows_stay_removed_when_a_newer_run_is_merged_or_rewritten() {
    let disk = SimulatedDisk::new();
    let mut store = TestStore::create(&disk, Sizes { table: 8 << 10, ..SMALL });
    put(&mut store.rows(), 0..1_000, 1, 100);
    store.checkpoint(0);
    store.rows().remove(&key(0)).unwrap();
    // Each round makes garbage of the one before. The later ones keep enough rows for a merge.
    for round in 0..12 {
        put(&mut store.rows(), (1..30).chain([100 + round]), round as u8, 100);
        store.set_stored_bytes((12 - round) << 20);
        store.checkpoint(0);
        assert_eq!(store.rows().get(&key(0)).unwrap(), None);
        assert_eq!(store.rows().get(&key(1)).unwrap(), Some(value(&key(1), round as u8, 100)));
    }
    assert!(store.runs() < 8);
}

#[test]
pub(super) fn a_scan_steps_over_removed_rows_only_once() {
    for direction in [Direction::Forward, Direction::Backward] {
        let mut store = TestStore::new();
        put(&mut store.rows(), 0..1_002, 1, 1);
        store.checkpoint(0);
        for number in 1..=1_000 {
            store.rows().remove(&key(number)).unwrap();
        }
        let steps = |store: &mut TestStore| {
            let before = store.skipped();
            assert_eq!(scan(&store.rows(), &key(0), &key(2_000), direction, 2).len(), 2);
            store.skipped() - before
        };
        assert_eq!([steps(&mut store), steps(&mut store)], [1_000, 1]);
        store.checkpoint(0);
        assert!(steps(&mut store) <= 1);
    }
}

#[test]
fn expired_rows_are_dropped_without_a_removal() {
    let disk = SimulatedDisk::new();
    let mut rows = Rows::new();
    let mut store = TestStore::create(&disk, SMALL);
    // These are records of publishers, whose value starts with their expiry.
    for (number, expiry) in (0..200u8).map(|number| (number, if number < 190 { 10 } else { 100 })) {
        let key = [8, number];
        store.rows().insert(&key, &value(&key, expiry, 50)).unwrap();
        rows.insert(key.to_vec(), value(&key, expiry, 50));
    }
    let mut wait_until = |time| {
        store.checkpoint(time);
        for _ in 0..100 {
            assert!(store.poll().and_then(|_| store.settle()).is_ok());
        }
        contents(&mut store)
    };
    assert!(wait_until(9) == rows);
    let left = wait_until(10);
    assert!(left.len() < 30 && rows.iter().skip(190).all(|(key, value)| left.get(key) == Some(value)));
}
