//! What format 5 adds, and what a backup keeps of it.

use super::cases::Store;
use super::{QUEUE, messages};
use crate::machine::Command;
use crate::protocol::*;

impl Store {
    /// Waits until any lease and backoff have ended, and leases the only task.
    fn lease_again(&mut self) -> Task {
        for _ in 0..2 {
            self.time += 60_000;
            self.settle();
        }
        self.lease(1).remove(0)
    }
}

#[test]
fn a_lease_says_whether_the_last_attempt_ended_without_a_nack() {
    let settings = Settings { kind: Kind::Queue { lease_ms: 1_000, attempts: Some(7), backoff_ms: 1 }, ..QUEUE };
    let mut store = Store::new();
    store.append(messages(settings, 1, 1)).unwrap();
    store.lease_again();
    assert!(!store.lease_again().was_lease_lost, "an older node could not decode the field");
    store.apply(Some(Command::UseFormat5));
    let mut task = store.lease_again();
    assert!(task.was_lease_lost, "the lease is from before the upgrade");

    let nack = |lease| {
        let failure = Failure { time: Some(1), stack: None };
        Some(Operation::NackWithFailure { lease, delay_ms: None, is_dead: false, error: None, failure })
    };
    let expire = |_| None;
    let give_back = |lease| Some(Operation::GiveBack { lease, delay_ms: 5 });
    let disconnect = |lease| Some(Operation::Release(vec![lease]));
    let endings: [(&dyn Fn(Lease) -> Option<Operation>, _); 7] = [
        (&give_back, (3, true)),
        (&nack, (4, false)),
        (&give_back, (4, false)),
        (&expire, (5, true)),
        (&nack, (6, false)),
        (&disconnect, (7, true)),
        (&give_back, (7, true)),
    ];
    for (ending, expected) in endings {
        if let Some(operation) = ending(task.lease) {
            store.write(operation).unwrap();
        }
        store.reopen();
        task = store.lease_again();
        assert_eq!((task.attempt, task.was_lease_lost), expected);
    }

    store.write(Operation::Release(vec![task.lease])).unwrap();
    assert_eq!(store.write(Operation::Retry(None)), Ok(Written::Count(1)));
    assert!(!store.lease_again().was_lease_lost, "a retried dead letter starts again");
    assert!(store.lease_again().was_lease_lost);
}

#[test]
fn a_response_keeps_the_fields_of_its_tasks_and_its_cost() {
    let mut store = Store::new();
    store.append(messages(QUEUE, 1, 1)).unwrap();
    let plain = store.lease(1).remove(0);
    let tasks = vec![Task { group: Some("g".to_owned()), was_lease_lost: true, ..plain.clone() }, plain];
    for acks in [None, Some(vec![Ok(()), Err(Refusal::Foreign)])] {
        let sent = Response::leased(1, acks.clone(), tasks.clone());
        let received = decode::<Response>(&encode(&sent)).unwrap().normalize();
        assert_eq!(received.cost(), sent.cost());
        let received = match received {
            Response::Tasks { tasks, .. } => (None, tasks),
            Response::Acked { acks, tasks, .. } => (Some(acks), Task::with_groups(tasks)),
            other => panic!("{other:?}"),
        };
        assert_eq!(received, (acks, tasks.clone()));
    }
}
