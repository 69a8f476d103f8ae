//! The rows of format 4: what they save, and what a backup keeps of them.

use super::cases::{CHANNEL, Store};
use super::format_3::back_up;
use super::{QUEUE, Rows, in_groups, messages, replace};
use crate::machine::header::Content;
use crate::machine::{Command, Machine, header_row};
use crate::protocol::*;

fn runs(count: usize) -> Vec<GroupRun> {
    vec![GroupRun { group: Some("g".to_owned()), count: count as u32 }]
}

pub(super) fn replacement(run: Option<ScheduledRun>) -> Operation {
    replace(messages(QUEUE, 1, 1), runs(1), 5, run)
}

fn hourly_limit() -> Operation {
    let rate = Some(Rate { count: 1.try_into().unwrap(), period_ms: 3_600_000.try_into().unwrap() });
    let limits = LeaseLimits { concurrency: 3.try_into().ok(), rate };
    let kind = Kind::Queue(QueueSettings { limits, ..QueueSettings::new(1_000, None, 0) });
    Operation::Configure { revision: 1, settings: Settings { kind, ..QUEUE } }
}

impl Store {
    pub(super) fn backup(&mut self) -> Rows {
        self.reopen();
        back_up(&self.map.rows)
    }

    pub(super) fn restored(rows: Rows) -> Store {
        let mut store = Store::new();
        store.machine = Machine::open(&rows).unwrap();
        store.map.rows = rows;
        store
    }

    /// Acknowledges one task after the other, and returns their offsets.
    pub(super) fn work(&mut self, count: usize) -> Vec<u64> {
        let ack_next = || {
            let lease = self.lease(1).pop()?.lease;
            self.write(Operation::Ack(lease, None)).unwrap();
            Some(lease.task.offset)
        };
        std::iter::from_fn(ack_next).take(count).collect()
    }
}

#[test]
fn a_long_group_keeps_its_order_through_the_upgrade_and_a_restore() {
    let mut store = Store::new();
    let add = |count| in_groups(messages(QUEUE, count, 1), runs(count));
    store.write(add(30)).unwrap();
    let mut done = store.work(2);
    store.apply(Some(Command::UseFormat(4)));
    done.extend(store.work(27));
    store.write(add(30)).unwrap();
    store.write(replacement(None)).unwrap();
    done.extend(store.work(2));
    let mut store = Store::restored(store.backup());
    store.write(replacement(None)).unwrap();
    done.extend(store.work(100));
    assert_eq!(done, Vec::from_iter((1..=60).chain([62])));
    let totals = store.machine.activity(&store.map, CHANNEL, &QueueStats::default(), 0, 0).unwrap().totals;
    assert_eq!((totals.added, totals.succeeded, store.machine.header(&store.map, CHANNEL).charged), (32, 59, 0));
}

#[test]
fn a_task_of_a_short_group_costs_three_reads_and_no_scan_of_the_blocked_tasks() {
    let mut store = Store::new();
    store.apply(Some(Command::UseFormat(4)));
    store.write(in_groups(messages(QUEUE, 4, 1), runs(4))).unwrap();
    store.map.reads.set(0);
    store.map.gets.set(0);
    assert_eq!(store.work(9), [1, 2, 3, 4]);
    // The body, the state of the lease and the group's row. Only the ready index is scanned.
    assert_eq!((store.map.gets.get(), store.map.reads.get()), (3 * 4, 4 * 4));
}

#[test]
fn a_backup_keeps_the_pause_and_the_limits_of_a_queue() {
    let mut store = Store::new();
    store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
    for operation in [replacement(None), samples::pause(QUEUE), Operation::Resume(None), hourly_limit()] {
        store.write(operation).unwrap();
        let Store { machine, map, .. } = Store::restored(store.backup());
        assert!(machine.format() == 4 && machine.has_lease_key());
        assert_eq!(machine.header(&map, CHANNEL), store.machine.header(&store.map, CHANNEL));
    }
}

#[test]
fn no_task_is_replaced_after_an_older_version_has_changed_its_queue() {
    let mut store = Store::new();
    store.write(replacement(None)).unwrap();
    let mut rows = store.backup();
    let (mut header, key_log) = header_row::read(&rows, CHANNEL).unwrap();
    let Content::Queue(queue) = &mut header.content else { panic!() };
    (queue.throttle, queue.totals) = Default::default();
    header_row::write(&mut rows, CHANNEL, &header, &key_log).unwrap();
    let mut store = Store::restored(rows);
    store.write(replacement(None)).unwrap();
    assert_eq!(store.work(9), [1, 2]);
}

#[test]
fn log_time_keeps_running_while_a_low_rate_waits() {
    let mut store = Store::new();
    store.write(hourly_limit()).unwrap();
    store.append(messages(QUEUE, 2, 1)).unwrap();
    assert_eq!(store.work(9), [1]);
    store.time += 60_000;
    store.settle();
    store.time = store.machine.next_due().unwrap();
    assert_eq!((store.time / 1_000, store.work(9)), (3_599, vec![2]));
}

/// Data directories hold these bytes. A change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut store, mut text) = (Store::new(), String::new());
    store.apply(Some(Command::UseFormat(4)));
    text += &format!("entry {}\n", hex(&store.last_entry));
    store.write(replacement(None)).unwrap();
    let lease = store.lease(1)[0].lease;
    let failure = Failure { time: Some(6), stack: Some("s".to_owned()) };
    for operation in [
        Operation::Nack(Nack { error: Some("e".to_owned()), failure: Some(failure), ..Nack::new(lease) }),
        Operation::Run(lease.task),
        replacement(Some(ScheduledRun::InQueue(Offer { due: 8, definition: 2, since: 7, resets: None }))),
        hourly_limit(),
        Operation::Resume(None),
        samples::pause(QUEUE),
    ] {
        store.write(operation).unwrap();
        text += &format!("entry {}\n", hex(&store.last_entry));
    }
    let acks = vec![Lease { serial: 0, ..lease }];
    store.apply(Some(Command::Lease {
        id: 1,
        channel: CHANNEL,
        acks: Some(acks),
        limit: 2,
        lease_ms: None,
        details: TakeDetails::default(),
    }));
    text += &format!("entry {}\n", hex(&store.last_entry));
    store.reopen();
    for (key, value) in &store.map.rows {
        text += &format!("{} {}\n", hex(key), hex(value));
    }
    assert!(text == include_str!("format-4.txt"), "\n{text}");
}
