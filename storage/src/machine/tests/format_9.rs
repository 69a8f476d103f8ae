//! What the random runs of `option_pairs` do not reach in format 9: the switch, pauses that end between two steps, and evicted keys.

use super::cases::{CHANNEL, Store};
use super::format_7::{EPOCH, grouped, new_tasks, plain, replacing};
use super::format_8::{MANY, cancel, pause, with_priorities};
use super::{fails_with, messages, nack};
use crate::machine::Command;
use crate::machine::keys::{Space, Table};
use crate::mutants::Mutant;
use crate::protocol::*;

impl Store {
    pub(super) fn in_format_9() -> Store {
        let mut store = Store::in_format_7();
        store.apply(Some(Command::UseFormat(9)));
        store
    }
}

#[test]
fn a_task_keeps_its_retries_from_the_switch_on() {
    for (mut store, runs) in [(Store::in_format_8(), vec![2]), (Store::in_format_9(), vec![1, 2])] {
        store.add_tasks(grouped(true, 9, 0), &[replacing("a", Wait::NONE)]).unwrap();
        let lease = store.lease(1)[0].lease;
        store.add_tasks(grouped(true, 9, 0), &[replacing("a", Wait::NONE)]).unwrap();
        store.write(nack(lease, None, false)).unwrap();
        store.pass(200);
        assert_eq!(store.work(9), runs);
    }
}

#[test]
fn tasks_that_an_earlier_format_has_ended_get_their_retries_back() {
    for (settings, new_store) in [grouped(true, 9, 0), grouped(false, 1, 0)]
        .into_iter()
        .flat_map(|settings| [Store::in_format_7, Store::in_format_8].map(|new_store| (settings, new_store)))
    {
        let mut store = new_store();
        store.add_tasks(settings, &[replacing("edited", Wait::NONE), replacing("cancelled", Wait::NONE)]).unwrap();
        let tasks = store.lease(2);
        if store.machine.format() < 8 {
            store.apply(Some(Command::UseFormat(9)));
        }
        store.add_tasks(settings, &[replacing("edited", Wait::NONE)]).unwrap();
        assert_eq!(store.in_steps(cancel("cancelled")), 0);
        store.apply(Some(Command::UseFormat(9)));
        store.reopen();
        for task in tasks {
            store.write(nack(task.lease, None, false)).unwrap();
        }
        assert!(store.lease(9).is_empty());
        store.pass(200);
        assert_eq!(store.work(9), [1, 2, 3]);
        assert!(!store.map.rows.keys().any(|key| Space::Data.contains(key)));
    }
}

#[test]
fn a_pause_that_ends_while_its_tasks_are_parked_costs_no_later_turn() {
    for (priority, pauses) in [(0, 1), (-1, 1), (0, 3)] {
        let (mut store, settings) = (Store::in_format_9(), grouped(true, u32::MAX, 0));
        let tasks = new_tasks(messages(settings, 2 * MANY, 1), &vec![plain(Some("a"), Wait::NONE); 2 * MANY], None);
        store.write(with_priorities(tasks, &vec![priority; 2 * MANY])).unwrap();
        store.add_many(settings, Some("b"), 2 * MANY);
        let turns = |store: &mut Store, count: usize| {
            let offsets = store.work(count);
            offsets.iter().filter(|offset| **offset <= 2 * MANY as u64).count()
        };
        for _ in 0..pauses {
            store.write(pause("a", None)).unwrap();
            assert_eq!(store.lease(1)[0].group.as_deref(), Some("b"));
            assert!(store.group("a").counts.ready > 0);
            store.write(Operation::Resume(Some("a".to_owned()))).unwrap();
            assert!(turns(&mut store, 4) >= 1);
        }
        store.settle();
        for _ in 0..8 {
            assert!(turns(&mut store, 1_000).abs_diff(500) <= 3, "the groups do not take turns");
        }
    }
}

#[test]
fn a_receipt_is_evicted_with_its_key() {
    let (mut store, settings) = (Store::in_format_9(), grouped(false, 1, 0));
    let add = |store: &mut Store, key: u128, group| {
        let append = Append { key: Some(key), time: EPOCH, ..messages(settings, 1, 1) };
        let written = store.write(new_tasks(append, &[plain(group, Wait::NONE)], None)).unwrap();
        store.work(1);
        (written, store.machine.header(&store.map, CHANNEL).charged)
    };
    crate::steps::set_key_limit(Some(20));
    let charges = Vec::from_iter((0..60).map(|key| add(&mut store, key, Some("a")).1));
    assert!(charges[19..].iter().all(|charged| *charged == 20 * (96 + 64)), "{charges:?}");
    let (oldest, _) = add(&mut store, 40, Some("a"));
    assert!(matches!(oldest, Written::Repeated(_, Some(StoredTerms { has_same_group: true, .. }))));

    assert_eq!((60..80).map(|key| add(&mut store, key, None).1).last(), Some(20 * 96));
    assert!(!store.has_rows(Table::Receipts));
    crate::steps::set_key_limit(None);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_of_format_9_fails() {
    let tests: [(Mutant, fn()); 4] = [
        (Mutant::UsesFormat9Early, a_task_keeps_its_retries_from_the_switch_on),
        (Mutant::SupersededTasksRunLast, tasks_that_an_earlier_format_has_ended_get_their_retries_back),
        (Mutant::ShortPausesCostTurns, a_pause_that_ends_while_its_tasks_are_parked_costs_no_later_turn),
        (Mutant::ReceiptsOutliveKeys, a_receipt_is_evicted_with_its_key),
    ];
    for (mutant, test) in tests {
        assert!(fails_with(mutant, test), "{mutant:?} survives");
    }
}

#[test]
fn a_cancel_with_a_key_applies_once_and_only_its_last_step_stores_the_key() {
    let (mut store, settings) = (Store::in_format_9(), grouped(false, 1, 0));
    let cancel = |digest| {
        let key = Some(Box::new(CancelKey { digest, settings }));
        Operation::CancelAll { tasks: Cancelled::Waiting("a".to_owned(), key), as_of: None, progress: None }
    };
    assert_eq!(store.write(cancel(1)), Ok(Written::Count(0)));
    store.add_many(settings, Some("a"), MANY);
    assert_eq!(store.write(cancel(1)), Ok(Written::Done));
    let Ok(Written::Cancelled(count, _)) = store.write(cancel(2)) else { panic!("one step has cancelled all") };
    assert_eq!(count + store.in_steps(cancel(2)), MANY as u64);
    store.add_many(settings, Some("a"), 1);
    assert_eq!(store.write(cancel(2)), Ok(Written::Done));
    assert_eq!(store.in_steps(cancel(3)), 1);
}
