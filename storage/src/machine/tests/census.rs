//! The cache of the groups' totals, and the lists of groups.

use super::cases::Store;
use super::format_7::{grouped, new_tasks, plain};
use super::format_8::pause;
use super::{fails_with, messages};
use crate::machine::Machine;
use crate::machine::keys::Table;
use crate::machine::state::CacheSizes;
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::Rng;

fn with_full_caches(mut store: Store) -> Store {
    store.reopen();
    store.machine = Machine::open_with(&store.map, CacheSizes::FULL).unwrap();
    store
}

fn add(store: &mut Store, settings: Settings, group: &str, count: usize, size: u32) {
    let append = messages(settings, count, size);
    store.write(new_tasks(append, &vec![plain(Some(group), Wait::NONE); count], None)).unwrap();
}

fn names(groups: Vec<GroupInfo>) -> Vec<String> {
    groups.into_iter().map(|group| group.name).collect()
}

/// The deletion of the queue takes several steps. One seed stops after the second, and another finishes it.
#[test]
fn replicas_have_the_same_rows_whenever_they_flush() {
    for seed in 0..4 {
        let [flushing, caching] = [true, false].map(|flushes| {
            let (mut store, mut rng) = (with_full_caches(Store::in_format_8()), Rng::new(seed));
            for _ in 0..1_500 {
                add(&mut store, grouped(seed % 2 == 0, 2, 99), &rng.below(400).to_string(), 1, 1);
                if rng.chance(30) {
                    let lease = store.lease(1)[0].lease;
                    store.write(Operation::Ack(lease, None)).unwrap();
                }
                if flushes {
                    store.reopen();
                }
            }
            if seed >= 2 {
                store.write(Operation::Delete).unwrap();
                let steps = if seed == 2 { 1 } else { 9 };
                for _ in 0..steps {
                    store.apply(None);
                }
            }
            store.reopen();
            store.map.rows
        });
        assert!(flushing == caching && (flushing.len() > 100) == (seed < 3), "seed {seed}");
    }
}

#[test]
fn a_group_without_tasks_has_no_rows_before_the_next_flush() {
    let mut store = Store::in_format_8();
    add(&mut store, grouped(false, 1, 0), "a", 1, 1);
    store.reopen();
    assert!(store.has_rows(Table::GroupTotals) && store.has_rows(Table::GroupsBySize));
    store.work(1);
    assert!(!store.has_rows(Table::GroupTotals) && !store.has_rows(Table::GroupsBySize));
}

#[test]
fn a_task_that_ends_before_the_next_flush_touches_no_more_rows_than_in_format_7() {
    for is_unordered in [false, true] {
        let [old, new] = [Store::in_format_7(), Store::in_format_8()].map(|store| {
            let (mut store, settings) = (with_full_caches(store), grouped(is_unordered, 1, 0));
            add(&mut store, settings, "a", 1, 1);
            let before = store.map.touched();
            add(&mut store, settings, "a", 99, 1);
            assert_eq!(store.work(100).len(), 100);
            store.map.touched() - before
        });
        assert_eq!(old, new);
    }
}

#[test]
fn a_group_that_is_full_by_bytes_is_listed_beside_larger_ones() {
    let (mut store, settings) = (Store::in_format_8(), Settings { bytes: 10_000, ..grouped(true, 1, 1_000) });
    for group in 0..200 {
        add(&mut store, settings, &group.to_string(), 5 + usize::from(group == 7), 1);
    }
    add(&mut store, settings, "heavy", 2, 2_000);
    assert_eq!(names(store.groups(GroupQuery::Largest(1))), ["7"]);
    add(&mut store, settings, "heavy", 1, 2_000);
    assert!(store.group("heavy").is_full);
    assert_eq!(names(store.groups(GroupQuery::Largest(2))), ["7", "heavy"]);
}

#[test]
fn pages_have_each_paused_group_once() {
    let (mut store, mut expected) = (Store::in_format_8(), Vec::from_iter((0..250).map(|number| number.to_string())));
    for group in &expected {
        store.write(pause(group, None)).unwrap();
    }
    let mut listed: Vec<String> = Vec::new();
    for length in [100, 100, 50] {
        let page = names(store.groups(GroupQuery::PausedAfter { after: listed.last().cloned(), limit: 999 }));
        assert_eq!(page.len(), length);
        listed.extend(page);
    }
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_of_the_census_fails() {
    assert!(fails_with(Mutant::PurgesWithCachedGroups, replicas_have_the_same_rows_whenever_they_flush));
    assert!(fails_with(Mutant::KeepsRowsOfEmptyGroups, a_group_without_tasks_has_no_rows_before_the_next_flush));
    for mutant in [Mutant::ListsSmallestGroups, Mutant::HidesGroupsFullByBytes] {
        assert!(fails_with(mutant, a_group_that_is_full_by_bytes_is_listed_beside_larger_ones), "{mutant:?}");
    }
}
