//! What format 5 adds, and what a backup keeps of it.

use super::cases::{CHANNEL, Store};
use super::format_4::replacement;
use super::{QUEUE, keeping, messages};
use crate::machine::Command;
use crate::machine::keys::Space;
use crate::machine::summary::Summary;
use crate::machine::update::STEP_ROWS;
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

    fn last_run(&self) -> LastRun {
        self.machine.last_run(&self.map, CHANNEL, "g", self.time).unwrap()
    }
}

/// An offer in format 4, by a node that has had the definition since `since`.
fn old_offer(due: u64, since: u64) -> Operation {
    replacement(Some(ScheduledRun::InQueue(Offer { due, definition: 1, since, resets: None })))
}

/// An offer of a schedule that has a run every 10 ms, by a node that has just started.
fn offer(due: u64, definition: u64, settlement: Option<Settlement>) -> Operation {
    let run = Offer { due, definition, since: due + 1, resets: None };
    let offer = RunOffer { run, upcoming: [due + 10, due + 20], settlement };
    replacement(Some(ScheduledRun::Configured(offer)))
}

fn offered(after: u64, has_replaced: bool) -> Result<Written, Refusal> {
    Ok(Written::Offered(Offered { after, has_replaced }))
}

#[test]
fn a_lease_says_whether_the_last_attempt_ended_without_a_nack() {
    let settings = Settings { kind: Kind::Queue(QueueSettings::new(1_000, Some(7), 1)), ..QUEUE };
    let mut store = Store::new();
    store.append(messages(settings, 1, 1)).unwrap();
    store.lease_again();
    assert!(!store.lease_again().was_lease_lost, "an older node could not decode the field");
    store.apply(Some(Command::UseFormat(5)));
    let mut task = store.lease_again();
    assert!(task.was_lease_lost, "the lease is from before the upgrade");

    let nack = |lease| {
        let failure = Failure { time: Some(1), stack: None };
        Some(Operation::Nack(Nack { failure: Some(failure), ..Nack::new(lease) }))
    };
    let expire = |_| None;
    let give_back = |lease| Some(Operation::release(lease, 5));
    let disconnect = |lease| Some(Operation::Disconnect(vec![lease]));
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

    store.write(Operation::Disconnect(vec![task.lease])).unwrap();
    assert_eq!(store.write(Operation::retry(None)), Ok(Written::Count(1)));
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

#[test]
fn the_greatest_last_run_of_all_queues_is_imported_in_steps() {
    let mut store = Store::new();
    for channel in 0..STEP_ROWS as u64 / 2 {
        store.write_to(ChannelKey(1_000 + channel), Operation::Append(messages(QUEUE, 1, 1))).unwrap();
    }
    for (queue, due) in [(CHANNEL, 20), (ChannelKey(1_300), 40), (ChannelKey(u64::MAX), 30)] {
        store.write_to(queue, old_offer(due, 0)).unwrap();
    }
    let reads = store.map.reads.get();
    assert_eq!(store.write(offer(40, 1, None)), Ok(Written::OfferAgain));
    assert!(store.map.reads.get() - reads < STEP_ROWS / 2);
    assert_eq!(store.last_run().due, Some(20));
    store.reopen();
    assert_eq!(store.settle(), 4);
    assert_eq!(store.write(old_offer(40, 0)), Ok(Written::OfferAgain));
    assert_eq!(store.write(offer(40, 1, None)), offered(40, false));
    assert_eq!(store.last_run(), LastRun { due: Some(40), state: RunState::Unknown });
    assert_eq!(store.write(offer(50, 1, None)), offered(40, true));
}

#[test]
fn an_import_keeps_the_definition_of_a_queue_that_has_had_no_run_yet() {
    let mut store = Store::new();
    let earlier = Offer { due: 20, definition: 7, since: 0, resets: None };
    store.write_to(ChannelKey(u64::MAX), replacement(Some(ScheduledRun::InQueue(earlier)))).unwrap();
    store.write(old_offer(20, 25)).unwrap();
    assert_eq!(store.write(offer(30, 1, None)), offered(25, false));
}

#[test]
fn an_overdue_run_stays_overdue_until_its_queue_accepts_it() {
    let mut store = Store::new();
    store.append(messages(Settings { size: 1, ..QUEUE }, 1, 1)).unwrap();
    store.write(offer(10, 1, None)).unwrap();
    assert_eq!(store.write(offer(20, 1, None)), Err(Refusal::QueueFull));
    let settlement = Some(Settlement { due: 20, is_kept: true });
    for result in [Err(Refusal::QueueFull), offered(19, false)] {
        assert_eq!(store.write(offer(20, 2, None)), Ok(Written::Overdue(Overdue { due: 20, is_latest: true })));
        assert_eq!(store.write(offer(20, 2, settlement)), result);
        assert_eq!(store.work(9).len(), 1);
    }
    assert_eq!(store.write(offer(20, 2, settlement)), offered(21, false));
}

#[test]
fn the_runs_that_were_added_to_a_backup_in_format_4_are_imported() {
    let mut store = Store::new();
    store.write(offer(10, 1, None)).unwrap();
    store.write(offer(20, 1, None)).unwrap();
    // A backup of 0.7 to 0.10 claims format 4, and lacks the progress of the import.
    let mut rows = store.backup();
    rows.remove(&vec![Space::ScheduleImport as u8]).unwrap();
    Summary { format: 4, ..Summary::read(&rows).unwrap() }.write(&mut rows).unwrap();
    let mut store = Store::restored(rows);
    assert_eq!(store.last_run(), LastRun { due: Some(20), state: RunState::Stored(TaskStatus::Ready) });
    // Version 0.6 continues from the queue's row, and moves the schedule before the next upgrade.
    assert_eq!(store.write(old_offer(20, 21)), offered(20, false));
    store.write_to(ChannelKey(1), old_offer(30, 21)).unwrap();
    assert_eq!(store.write(offer(30, 1, None)), offered(30, false));
    assert_eq!(store.last_run(), LastRun { due: Some(30), state: RunState::Unknown });
}

#[test]
fn only_a_new_revision_turns_keep_off_and_the_records_then_go_in_steps() {
    let mut store = Store::new();
    store.append(messages(QUEUE, STEP_ROWS + 1, 1)).unwrap();
    for settings in [keeping(1_000), QUEUE] {
        store.write(Operation::Configure { revision: 1, settings }).unwrap();
    }
    for _ in 0..2 {
        store.write(samples::cancel_list(TaskList::Ready, None)).unwrap();
    }
    assert_eq!(store.machine.task_record_totals().count, STEP_ROWS as u64 + 1);
    store.write(Operation::Configure { revision: 2, settings: QUEUE }).unwrap();
    assert_eq!((store.settle(), store.machine.task_record_totals()), (2, TaskRecordTotals::default()));
}

#[test]
fn a_record_keeps_its_cursor_through_a_recovery() {
    let mut store = Store::new();
    store.append(messages(keeping(1_000), 1, 1)).unwrap();
    let lease = store.lease(1)[0].lease;
    store.write(Operation::Ack(lease, None)).unwrap();
    store.machine.preserve_cursors(&mut store.map).unwrap();
    store.machine.apply(&mut store.map, &crate::machine::generation_entry(2)).unwrap();
    let find = |task| store.machine.task_or_record(&store.map, CHANNEL, task, 0).unwrap().map(|record| record.status);
    assert_eq!(
        [lease.task, Cursor { log: 1, offset: 1 }].map(find),
        [Some(TaskStatus::Finished(Ending::Succeeded)), None]
    );
}

/// Data directories hold these bytes. Once they are released, a change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut store, mut text) = (Store::new(), String::new());
    store.apply(Some(Command::UseFormat(5)));
    text += &format!("entry {}\n", hex(&store.last_entry));
    for operation in [offer(10, 1, None), offer(20, 2, Some(Settlement { due: 20, is_kept: true })), offer(30, 3, None)]
    {
        store.write(operation).unwrap();
        text += &format!("entry {}\n", hex(&store.last_entry));
    }
    store.apply(Some(Command::SetClockOffset(1_000)));
    text += &format!("entry {}\n", hex(&store.last_entry));
    let channel = ChannelKey(9);
    let Ok(Written::Appended(task)) = store.write_to(channel, Operation::Append(messages(keeping(5_000), 2, 1))) else {
        panic!()
    };
    text += &format!("entry {}\n", hex(&store.last_entry));
    let details = TakeDetails { worker: Some("w".to_owned()), results: Vec::new() };
    store.apply(Some(Command::Lease { id: 1, channel, acks: None, limit: 2, lease_ms: None, details }));
    text += &format!("entry {}\n", hex(&store.last_entry));
    store.write_to(channel, Operation::Ack(Lease { task, serial: 1 }, Some(TaskResult::Json("7".to_owned())))).unwrap();
    text += &format!("entry {}\n", hex(&store.last_entry));
    store.reopen();
    for (key, value) in &store.map.rows {
        text += &format!("{} {}\n", hex(key), hex(value));
    }
    assert!(text == include_str!("format-5.txt"), "\n{text}");
}
