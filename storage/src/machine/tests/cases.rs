//! What random runs are too small for: limits, bounded steps, costs, damage and the storage format.

use std::cell::Cell;

use super::{HISTORY, QUEUE, Rows, fails_with, for_feeds, messages, nack, wanted};

use crate::machine::map::Result;
use crate::machine::serials::LEASES_RECOGNIZED;
use crate::machine::sessions::Outcome;
use crate::machine::update::STEP_ROWS;
use crate::machine::*;
use crate::mutants::Mutant;
use crate::protocol::*;

pub(super) const CHANNEL: ChannelKey = ChannelKey(0x0102);
const SHARD: ShardAddr = ShardAddr { session: 3, shard: 4 };

/// A map that counts the rows that it reads and writes.
#[derive(Default)]
pub(super) struct Counted {
    pub(super) rows: Rows,
    pub(super) reads: Cell<usize>,
    /// The number of rows that were read outside a scan.
    pub(super) gets: Cell<usize>,
    inserts: usize,
    removals: usize,
    /// The calls that removed them.
    removal_calls: usize,
}

impl Counted {
    /// How many rows have been read, written and removed.
    pub(super) fn touched(&self) -> usize {
        self.reads.get() + self.inserts + self.removals
    }
}

impl Map for Counted {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.reads.update(|reads| reads + 1);
        self.gets.update(|gets| gets + 1);
        Map::get(&self.rows, key)
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.inserts += 1;
        Map::insert(&mut self.rows, key, value)
    }

    fn remove(&mut self, key: &[u8]) -> Result<()> {
        self.remove_range(key, &[key, &[0]].concat())
    }

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.removal_calls += 1;
        self.removals += self.rows.extract_if(start.to_vec()..end.to_vec(), |_, _| true).count();
        Ok(())
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        self.rows.scan(start, end, direction, &mut |key, value| {
            self.reads.update(|reads| reads + 1);
            visit(key, value)
        })
    }
}

pub(super) struct Store {
    pub(super) machine: Machine,
    pub(super) map: Counted,
    pub(super) time: u64,
    pub(super) bytes_max: u64,
    number: u64,
    pub(super) last_entry: Vec<u8>,
}

impl Store {
    pub(super) fn new() -> Self {
        let (machine, map) = (Machine::open(&Rows::new()).unwrap(), Counted::default());
        Store { machine, map, time: 0, bytes_max: u64::MAX, number: 0, last_entry: Vec::new() }
    }

    pub(super) fn apply(&mut self, command: Option<Command>) -> Option<Effect> {
        let entry = Entry::Commands { time: self.time, bytes_max: self.bytes_max, commands: Vec::from_iter(command) };
        self.last_entry = encode(&entry).into();
        let mut effects = Vec::new();
        self.machine.apply_with_effects(&mut self.map, Entry::decode(&self.last_entry).unwrap(), &mut effects).unwrap();
        effects.pop()
    }

    pub(super) fn write(&mut self, operation: Operation) -> Outcome {
        self.write_to(CHANNEL, operation)
    }

    pub(super) fn write_to(&mut self, channel: ChannelKey, operation: Operation) -> Outcome {
        self.number += 1;
        let write = Write { number: self.number, confirmed: self.number - 1, channel, operation };
        let Some(Effect::Written { result, .. }) = self.apply(Some(Command::Write { from: SHARD, write })) else {
            panic!()
        };
        result
    }

    pub(super) fn append(&mut self, append: Append) -> std::result::Result<u64, Refusal> {
        let Written::Appended(end) = self.write(Operation::Append(append))? else { panic!() };
        Ok(end.offset)
    }

    pub(super) fn lease(&mut self, limit: u32) -> Vec<Task> {
        let command = Command::Lease {
            id: 1,
            channel: CHANNEL,
            limit,
            lease_ms: None,
            acks: None,
            details: TakeDetails::default(),
        };
        let Some(Effect::Leased { tasks, .. }) = self.apply(Some(command)) else { panic!() };
        tasks
    }

    fn page(&self, wanted: Wanted) -> Result<Page> {
        self.machine.page(&self.map, CHANNEL, &wanted, self.time)
    }

    pub(super) fn counts(&self) -> [u64; 4] {
        let QueueCounts { ready, delayed, leased, dead } = self.machine.totals().tasks;
        [ready, delayed, leased, dead]
    }

    /// Applies entries until no work is due, and returns how many that took.
    pub(super) fn settle(&mut self) -> usize {
        let mut steps = 0;
        while self.machine.next_due().is_some_and(|due| due <= self.time) {
            let removals = self.map.removals;
            self.apply(None);
            assert!(self.map.removals - removals <= 3 * STEP_ROWS + 1);
            steps += 1;
        }
        steps
    }

    /// Returns a queue whose tasks have all died.
    fn with_dead_letters(count: usize, size: u32) -> (Self, Vec<Task>) {
        let mut store = Store::new();
        let kind = Kind::Queue(QueueSettings::new(1_000, Some(1), 0));
        store.append(messages(Settings { kind, ..QUEUE }, count, size)).unwrap();
        let mut tasks = Vec::new();
        while tasks.len() < count {
            tasks.extend(store.lease(1_000));
        }
        store.time += 1_001;
        assert_eq!((store.settle(), store.counts()), (count.div_ceil(STEP_ROWS), [0, 0, 0, count as u64]));
        (store, tasks)
    }
}

#[test]
fn an_append_costs_one_insert() {
    let mut store = Store::new();
    let append = messages(Settings { size: 1_000, ..HISTORY }, 1, 256);
    store.append(append.clone()).unwrap();
    store.map.inserts = 0;
    store.map.reads = Cell::new(0);
    for _ in 1..1_000 {
        assert!(store.append(append.clone()).is_ok());
    }
    assert_eq!((store.map.inserts, store.map.reads.get(), store.map.removals), (999, 0, 0));
    for _ in 0..3_200 {
        let removals = store.map.removals;
        store.append(append.clone()).unwrap();
        assert!([0, 32].contains(&(store.map.removals - removals)));
    }
    assert_eq!((store.map.inserts, store.map.removals), (999 + 3_200, 3_200));
}

#[test]
fn a_batch_of_leases_and_acks_removes_ranges() {
    let mut store = Store::new();
    store.append(messages(QUEUE, 100, 1)).unwrap();
    let acks = (2..).zip(store.lease(100)).map(|(number, task)| {
        let write = Write { number, confirmed: 0, channel: CHANNEL, operation: Operation::Ack(task.lease, None) };
        Command::Write { from: SHARD, write }
    });
    let entry = encode(&Entry::Commands { time: 0, bytes_max: 0, commands: Vec::from_iter(acks) });
    store.machine.apply(&mut store.map, &entry).unwrap();
    assert_eq!((store.counts(), store.map.removals, store.map.removal_calls), ([0; 4], 400, 4));
}

fn lease_new_and_retried_tasks() {
    let mut store = Store::new();
    store.set_lease_key(1);
    store.append(messages(QUEUE, 101, 1)).unwrap();
    let first = store.lease(1)[0].lease;
    store.give_back(first);
    store.map.gets.set(0);
    let attempts: Vec<u32> = store.lease(101).iter().map(|task| task.attempt).collect();
    assert_eq!(attempts, [[1; 100].as_slice(), &[2]].concat());
    assert_eq!(store.map.gets.get(), 2, "the body and the state of the retried task");
}

#[test]
fn a_lease_reads_new_tasks_in_one_scan() {
    lease_new_and_retried_tasks();
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_retried_leases_catches_its_mutant() {
    assert!(fails_with(Mutant::ForgetsAttempts, lease_new_and_retried_tasks));
}

#[test]
fn a_missing_task_is_damage() {
    for index in 0..3 {
        let mut store = Store::new();
        store.append(messages(QUEUE, 3, 1)).unwrap();
        let body = store.map.rows.keys().filter(|key| key[0] == 5).nth(index).unwrap().clone();
        store.map.rows.remove(&body);
        let commands = vec![Command::Lease {
            id: 1,
            channel: CHANNEL,
            limit: 3,
            lease_ms: None,
            acks: None,
            details: TakeDetails::default(),
        }];
        let entry = encode(&Entry::Commands { time: 0, bytes_max: 0, commands });
        assert!(is_damaged(store.machine.apply(&mut store.map, &entry)));
    }
}

#[test]
fn retention_keeps_few_hidden_rows_whatever_the_sizes() {
    for (size, bytes, message, rows_max) in [(1, u64::MAX, 100_000, 1), (u64::MAX, 10, 1, 42), (3, 10, 0, 35)] {
        let mut store = Store::new();
        for count in [1; 100].into_iter().chain([if message < 2 { 5_000 } else { 50 }]) {
            store.append(messages(Settings { size, bytes, ..HISTORY }, count, message)).unwrap();
            assert!(store.map.rows.keys().filter(|key| key[0] == 5).count() <= rows_max);
        }
    }
}

#[test]
fn readers_see_expiry_before_the_rows_are_deleted_in_steps() {
    let mut store = Store::new();
    store.append(messages(Settings { kind: Kind::History { ttl_ms: 500 }, ..HISTORY }, 5_000, 1)).unwrap();
    store.time = 500;
    assert_eq!(store.page(wanted(Start::Now)).unwrap().first, 1);
    store.time = 501;
    store.map.reads.set(0);
    assert_eq!(store.page(wanted(Start::Now)).unwrap().first, 5_001);
    assert!(store.map.reads.get() < 30);
    store.time = 1_501;
    assert_eq!((store.settle(), store.map.rows.len()), (5, 0));
}

#[test]
fn pages_end_at_256_kib_but_hold_a_message() {
    let span = |page: Page| {
        let bytes: usize = page.batches.iter().map(|batch| batch.frames.0.len()).sum();
        (page.before.offset, bytes >> 10, page.more, page.follows)
    };
    let oldest = Wanted { limit: PAGE_MESSAGES, ..wanted(Start::Oldest) };
    let newest = Wanted { newest: true, ..oldest };
    let mut store = Store::new();
    store.append(messages(HISTORY, 5, 128 << 10)).unwrap();
    assert_eq!(span(store.page(oldest).unwrap()), (0, 256, true, false));
    assert_eq!(span(store.page(newest).unwrap()), (3, 256, true, true));
    let doubled = Wanted { limit: 2 * PAGE_MESSAGES, ..oldest };
    assert_eq!(span(store.page(doubled).unwrap()), (0, 512, true, false), "a higher limit asks for a larger page");
    store.append(messages(HISTORY, 1, 300 << 10)).unwrap();
    assert_eq!(span(store.page(newest).unwrap()), (5, 300, true, true));
    store.append(Append { closes: true, ..messages(HISTORY, 1, 10) }).unwrap();
    assert_eq!(span(store.page(newest).unwrap()), (5, 300, true, true), "the end does not displace the message");
}

#[test]
fn lists_of_tasks_end_at_256_kib_but_hold_one() {
    let (mut store, tasks) = Store::with_dead_letters(5, 100 << 10);
    let list = |after: Option<usize>, limit| {
        let after = after.map(|index| tasks[index].lease.task).map(|task| ListPosition([task.log, task.offset, 0]));
        let (letters, next) = store.machine.list_tasks(&store.map, CHANNEL, (TaskList::Dead, after), limit, 0).unwrap();
        (letters.iter().map(|letter| letter.cursor.offset).collect::<Vec<_>>(), next.is_some())
    };
    assert_eq!(
        [list(None, 9), list(Some(1), 1), list(Some(2), 2)],
        [(vec![1, 2], true), (vec![3], true), (vec![4, 5], false)]
    );
    store.write(Operation::retry(None)).unwrap();
    store.append(messages(QUEUE, 1, 300 << 10)).unwrap();
    assert_eq!([(); 5].map(|()| store.lease(9).len()), [2, 2, 1, 1, 0]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn retrying_and_discarding_all_take_effect_at_once_and_finish_in_steps() {
    let (mut store, tasks) = Store::with_dead_letters(6_000, 1);
    assert_eq!(store.write(Operation::retry(None)), Ok(Written::Count(6_000)));
    assert_eq!(store.counts(), [1_024, 4_976, 0, 0]);
    assert_eq!(store.listed(TaskList::Dead, None), []);
    assert_eq!(store.write(Operation::Discard(Some(tasks[5_999].lease.task))), Err(Refusal::NotDead));
    assert_eq!(store.write(Operation::Ack(tasks[5_999].lease, None)), Ok(Written::Done));
    // A task dies again and is discarded while the retry is unfinished.
    let Task { lease, attempt, .. } = store.lease(1).remove(0);
    assert_eq!((lease.task.offset, lease.serial, attempt), (1, 2, 1));
    assert!(store.counts()[1] > STEP_ROWS as u64);
    store.write(nack(lease, None, true)).unwrap();
    assert_eq!(store.write(Operation::Discard(None)), Ok(Written::Count(1)));
    store.settle();
    assert_eq!(store.counts(), [5_998, 0, 0, 0]);

    let (mut store, tasks) = Store::with_dead_letters(5_000, 1);
    assert_eq!((store.write(Operation::Discard(None)), store.counts()), (Ok(Written::Count(5_000)), [0; 4]));
    assert_eq!(store.write(Operation::Ack(tasks[4_999].lease, None)), Ok(Written::Done));
    assert_eq!((store.settle(), store.counts(), store.map.rows.len()), (3, [0; 4], 0));
    assert_eq!(store.machine.header(&store.map, CHANNEL).charged, 0);
}

#[test]
fn tasks_go_out_in_order_while_many_delays_end() {
    let mut store = Store::new();
    store.append(Append { delay_ms: 10, ..messages(QUEUE, 5_000, 1) }).unwrap();
    store.time = 20;
    store.append(messages(QUEUE, 1, 1)).unwrap();
    let commands = vec![
        Command::Lease {
            id: 1,
            channel: CHANNEL,
            limit: 1_000,
            lease_ms: None,
            acks: None,
            details: TakeDetails::default()
        };
        6
    ];
    let (entry, mut effects) = (encode(&Entry::Commands { time: 20, bytes_max: 0, commands }), Vec::new());
    store.machine.apply_with_effects(&mut store.map, Entry::decode(&entry).unwrap(), &mut effects).unwrap();
    let tasks = effects
        .into_iter()
        .flat_map(|effect| if let Effect::Leased { tasks, .. } = effect { tasks } else { Vec::new() });
    assert!(tasks.map(|task| task.lease.task.offset).eq(1..=5_001));
}

#[test]
fn backoff_doubles_up_to_15_minutes() {
    let mut store = Store::new();
    let kind = Kind::Queue(QueueSettings::new(1_000, None, 1_000));
    store.append(messages(Settings { kind, ..QUEUE }, 1, 1)).unwrap();
    for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512].into_iter().chain([900; 70]) {
        let lease = store.lease(1)[0].lease;
        store.write(nack(lease, None, false)).unwrap();
        store.time += seconds * 1_000;
        assert_eq!(store.lease(1), []);
        store.time += 1;
    }
}

impl Store {
    fn set_lease_key(&mut self, byte: u8) {
        self.apply(Some(Command::SetLeaseKey(LeaseKey([byte; 32]))));
    }

    pub(super) fn reopen(&mut self) {
        self.machine.flush(&mut self.map).unwrap();
        self.machine = Machine::open(&self.map).unwrap();
    }

    /// Makes a leased task ready at once.
    fn give_back(&mut self, lease: Lease) {
        self.write(nack(lease, Some(0), false)).unwrap();
    }

    /// Checks that every use of a lease is refused, and changes no row.
    #[track_caller]
    fn refuses(&mut self, lease: Lease, refusal: Refusal) {
        let rows = self.map.rows.clone();
        for operation in
            [Operation::Ack(lease, None), nack(lease, None, true), Operation::Extend { lease, lease_ms: Some(1_000) }]
        {
            assert_eq!(self.write(operation), Err(refusal), "{lease:?}");
        }
        self.write(Operation::Disconnect(vec![lease])).unwrap();
        assert!(self.map.rows == rows, "{lease:?}");
    }
}

#[test]
fn a_guessed_lease_changes_nothing() {
    let mut store = Store::new();
    store.set_lease_key(1);
    store.append(messages(QUEUE, 5, 1)).unwrap();
    let leases: Vec<Lease> = store.lease(4).iter().map(|task| task.lease).collect();
    store.write(nack(leases[1], None, true)).unwrap();
    store.write(nack(leases[2], Some(9_000), false)).unwrap();
    store.reopen();
    assert_eq!(store.counts(), [1, 1, 2, 1]);
    let own = leases[0];
    for offset in 2..=5 {
        for serial in [0, 1, 2, u64::MAX, own.serial, own.serial + 1, own.serial + offset - 1] {
            store.refuses(Lease { task: Cursor { offset, ..own.task }, serial }, Refusal::Foreign);
        }
    }
    for lease in leases {
        assert_eq!(store.write(Operation::Ack(lease, None)), Ok(Written::Done));
    }
    assert_eq!(store.counts(), [1, 0, 0, 0]);
}

#[test]
fn serials_depend_on_the_first_key_and_on_the_log() {
    let serial = |keys: &[u8], generation| {
        let mut store = Store::new();
        for key in keys {
            store.set_lease_key(*key);
        }
        store.machine.apply(&mut store.map, &generation_entry(generation)).unwrap();
        store.append(messages(QUEUE, 1, 1)).unwrap();
        store.lease(1)[0].lease.serial
    };
    assert_eq!(serial(&[1], 1), serial(&[1, 2], 1));
    assert_ne!(serial(&[1], 1), serial(&[2], 1));
    assert_ne!(serial(&[1], 1), serial(&[1], 2));
    // The first 8 bytes of HMAC-SHA256. Workers hold leases across upgrades, so this must not change.
    assert_eq!(serial(&[1], 1), 0x3af5_2b36_90fb_0f08);
}

#[test]
fn leases_from_before_the_key_stay_valid() {
    let mut store = Store::new();
    store.append(messages(QUEUE, 3, 1)).unwrap();
    let [held, ended] = store.lease(2).iter().map(|task| task.lease).collect::<Vec<_>>()[..] else { panic!() };
    store.give_back(ended);
    store.set_lease_key(1);
    let [fresh, second] = store.lease(2).iter().map(|task| task.lease).collect::<Vec<_>>()[..] else { panic!() };
    store.reopen();
    assert_eq!((held.serial, ended.serial, second.task), (1, 1, ended.task));
    store.refuses(Lease { serial: 1, ..fresh }, Refusal::Foreign);
    store.refuses(Lease { serial: 2, ..second }, Refusal::Foreign);
    let results = [held, ended, second].map(|lease| store.write(Operation::Extend { lease, lease_ms: None }));
    assert_eq!(results, [Ok(Written::Done), Err(Refusal::LeaseLost), Ok(Written::Done)]);
    assert_eq!([held, ended].map(|lease| store.write(Operation::Ack(lease, None))), [Ok(Written::Done); 2]);
    assert_eq!(store.counts(), [0, 0, 1, 0]);
}

#[test]
fn a_late_ack_works_with_any_recent_lease() {
    let mut store = Store::new();
    store.set_lease_key(1);
    let kind = Kind::Queue(QueueSettings::new(1_000, None, 0));
    store.append(messages(Settings { kind, ..QUEUE }, 1, 1)).unwrap();
    let attempt = |_| {
        let lease = store.lease(1)[0].lease;
        store.give_back(lease);
        lease
    };
    let leases: Vec<Lease> = (0..=LEASES_RECOGNIZED).map(attempt).collect();
    store.refuses(leases[0], Refusal::Foreign);
    assert_eq!(store.write(Operation::Extend { lease: leases[1], lease_ms: None }), Err(Refusal::LeaseLost));
    assert_eq!((store.write(Operation::Ack(leases[1], None)), store.counts()), (Ok(Written::Done), [0; 4]));
}

#[test]
fn a_lease_from_before_a_recovery_is_lost() {
    // A replica's generations have random low bits.
    let [second, third] = [2 << 32 | 0x9abc_def0, 3 << 32 | 0x1234_5678];
    let recover = |store: &mut Store, generation| {
        store.machine.apply(&mut store.map, &generation_entry(generation)).unwrap();
        store.settle();
    };
    let mut store = Store::new();
    let mut backup = Store::new();
    let mut empty = Store::new();
    for store in [&mut store, &mut backup] {
        store.append(messages(QUEUE, 2, 1)).unwrap();
    }
    let plain = store.lease(1)[0].lease;
    store.refuses(Lease { task: Cursor { log: plain.task.log + 1, offset: 1 }, ..plain }, Refusal::Foreign);
    recover(&mut store, second);
    store.set_lease_key(1);
    let secret = store.lease(1)[0].lease;
    for store in [&mut store, &mut backup, &mut empty] {
        recover(store, third);
        for lease in [plain, secret] {
            store.refuses(lease, Refusal::LeaseLost);
        }
    }
    let current = backup.lease(1)[0].lease;
    backup.refuses(Lease { serial: 9, ..current }, Refusal::Foreign);
}

#[test]
fn a_store_with_a_lease_key_has_format_2() {
    let mut store = Store::new();
    let formats = [false, true].map(|has_key| {
        has_key.then(|| store.set_lease_key(1));
        store.reopen();
        store.map.rows[&[1][..]][0]
    });
    assert_eq!(formats, [1, 2]);
}

#[test]
fn a_large_channel_is_deleted_in_steps() {
    let mut store = Store::new();
    store.append(messages(QUEUE, 5_000, 1)).unwrap();
    store.write(Operation::Delete).unwrap();
    assert_eq!((store.machine.totals(), store.lease(1)), (Totals::default(), Vec::new()));
    assert_eq!((store.settle(), store.map.rows.len()), (9, 1), "only its timer remains");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_oldest_idempotency_key_is_evicted() {
    const KEYS_MAX: u64 = crate::protocol::KEYS_MAX as u64;
    let mut store = Store::new();
    let keyed = |key: u64| Append { key: Some(key.into()), ..messages(HISTORY, 1, 1) };
    for key in 1..=KEYS_MAX + 1 {
        assert_eq!(store.append(keyed(key)), Ok(key));
    }
    assert_eq!([2, 1].map(|key| store.append(keyed(key))), [Ok(2), Ok(KEYS_MAX + 2)]);
    store.time = 400_000;
    assert_eq!(store.settle(), 10);
    assert_eq!(store.map.rows.len() as u64, KEYS_MAX + 2 + 1, "the messages and the timer remain");
}

#[test]
fn the_storage_limit_is_exact_and_acks_free_space() {
    let mut store = Store::new();
    store.bytes_max = 192 + 2 * (128 + 100) - 1;
    assert_eq!(store.append(messages(QUEUE, 2, 100)), Err(Refusal::StorageFull));
    assert_eq!(store.machine.totals(), Totals::default());
    store.bytes_max += 1;
    assert_eq!([2, 1].map(|count| store.append(messages(QUEUE, count, 100))), [Ok(2), Err(Refusal::StorageFull)]);
    assert_eq!((store.machine.totals().bytes, store.machine.totals().channels), (store.bytes_max, 1));
    let lease = store.lease(1)[0].lease;
    store.write(Operation::Ack(lease, None)).unwrap();
    assert_eq!(store.append(messages(QUEUE, 1, 100)), Ok(3));
}

fn is_damaged<T>(result: Result<T>) -> bool {
    matches!(result, Err(StoreError::Damaged(_)))
}

#[test]
fn a_flipped_bit_in_any_row_is_damage() {
    let mut store = Store::new();
    store.append(messages(HISTORY, 3, 4)).unwrap();
    store.machine.flush(&mut store.map).unwrap();
    for (key, value) in &store.map.rows {
        assert!(is_intact(key, value) && !is_intact(&key[1..], value) && !is_intact(key, &[]));
        for bit in 0..value.len() * 8 {
            let mut rows = store.map.rows.clone();
            rows.get_mut(key).unwrap()[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged(Machine::open(&rows).and_then(|machine| machine.page(
                &rows,
                CHANNEL,
                &wanted(Start::Oldest),
                0
            ))));
        }
    }
}

#[test]
fn the_entries_and_rows_of_a_later_format_are_not_damage() {
    let mut store = Store::new();
    assert!(matches!(store.machine.apply(&mut store.map, &[9]), Err(StoreError::Newer(_))));
    // Only the number of the format is sure to stay in the first row.
    let key = crate::machine::keys::Key::new(crate::machine::keys::Space::Summary);
    crate::machine::rows::put(&mut store.map, &key, &u32::MAX, &[]).unwrap();
    assert!(matches!(Machine::open(&store.map), Err(StoreError::Newer(_))));
}

#[test]
fn a_missing_message_is_damage() {
    let mut store = Store::new();
    store.append(messages(HISTORY, 3, 4)).unwrap();
    for (key, newest) in store.map.rows.keys().filter(|key| key[0] == 5).flat_map(|key| [(key, false), (key, true)]) {
        let mut rows = store.map.rows.clone();
        rows.remove(key);
        assert!(is_damaged(store.machine.page(&rows, CHANNEL, &Wanted { newest, ..wanted(Start::Oldest) }, 0)));
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_damage_tests_catch_mutants() {
    assert!(fails_with(Mutant::IgnoresChecksums, a_flipped_bit_in_any_row_is_damage));
    assert!(fails_with(Mutant::IgnoresMissingRows, a_missing_message_is_damage));
}

/// Existing data directories hold these bytes. A change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut history, (mut queue, _)) = (Store::new(), Store::with_dead_letters(1, 1));
    history.write(Operation::SetOffset { consumer: 6, offset: Some(Blob("o".into())) }).unwrap();
    history.append(Append { key: Some(8), ..messages(HISTORY, 1, 2) }).unwrap();
    queue.append(Append { delay_ms: 5, ..messages(QUEUE, 1, 1) }).unwrap();
    queue.append(messages(QUEUE, 2, 1)).unwrap();
    let mut text = format!("log {}\n", queue.lease(1)[0].lease.task.log);
    for mut store in [history, queue] {
        store.machine.flush(&mut store.map).unwrap();
        text += &format!("entry {}\n", hex(&store.last_entry));
        text.extend(store.map.rows.iter().map(|(key, value)| format!("{} {}\n", hex(key), hex(value))));
    }
    text += &format!("entry {}\n", hex(&generation_entry(2)));
    assert!(text == include_str!("format-1.txt"), "\n{text}");
}

#[test]
fn messages_wait_for_a_feed_until_it_has_copied_them() {
    const FEED: ChannelKey = ChannelKey(77);
    const OTHER: ChannelKey = ChannelKey(u64::MAX);
    let mut store = Store::new();
    let settings = Settings { size: 4, ..HISTORY };
    let append = |store: &mut Store, channel, count| {
        let feeds = Feeds { name: "room:a".to_owned(), keys: vec![FEED] };
        let operation = for_feeds(messages(settings, count, 10), feeds);
        let Ok(Written::Appended(end)) = store.write_to(channel, operation) else { panic!() };
        end
    };
    // The lag, and for each source what is lost and the offset after which its messages follow.
    let waiting = |store: &Store, after| {
        let sources = store.machine.waiting(&store.map, FEED, after, 10, store.time).unwrap();
        let sources: Vec<_> = sources
            .iter()
            .map(|backlog| (backlog.source, backlog.lost, backlog.is_deleted, backlog.before.offset))
            .collect();
        (Machine::lag(&store.map, FEED).unwrap(), sources)
    };
    let is_awaited = |store: &Store| store.machine.is_awaited(&store.map, CHANNEL, &[FEED], store.time).unwrap();
    store.append(messages(settings, 2, 10)).unwrap();
    assert!(!is_awaited(&store));
    let end = append(&mut store, CHANNEL, 6);
    append(&mut store, OTHER, 1);
    assert_eq!(waiting(&store, OTHER), (7, vec![(CHANNEL, 2, false, 4), (OTHER, 0, false, 0)]));
    assert_eq!(waiting(&store, CHANNEL).1[0].0, OTHER, "the sources take turns");

    // Neither an older position nor one from another log counts.
    let cursors = [Cursor { offset: 6, ..end }, Cursor { offset: 5, ..end }, Cursor { log: end.log + 1, ..end }];
    store.write_to(FEED, Operation::Copied(cursors.map(|cursor| (CHANNEL, cursor)).into())).unwrap();
    store.write_to(OTHER, Operation::Delete).unwrap();
    assert_eq!(waiting(&store, OTHER), (3, vec![(CHANNEL, 0, false, 6), (OTHER, 1, true, 1)]));
    assert!(is_awaited(&store));
    store.write_to(FEED, Operation::Copied(vec![(CHANNEL, end)])).unwrap();
    assert!(!is_awaited(&store) && waiting(&store, OTHER).0 == 1);

    store.write_to(FEED, Operation::Delete).unwrap();
    store.settle();
    assert_eq!(waiting(&store, OTHER), (0, vec![]));
}

fn configure(store: &mut Store, revision: u32, settings: Settings) {
    assert_eq!(store.write(Operation::Configure { revision, settings }), Ok(Written::Done));
}

#[test]
fn lower_history_limits_apply_at_once_and_rows_are_deleted_in_steps() {
    let mut store = Store::new();
    let count = 10 * STEP_ROWS;
    store.append(messages(HISTORY, count, 10)).unwrap();
    configure(&mut store, 2, Settings { size: 3, ..HISTORY });
    configure(&mut store, 1, HISTORY);
    assert_eq!(store.page(wanted(Start::Oldest)).unwrap().before.offset, count as u64 - 3);
    assert!(store.settle() >= 9);
    store.machine.flush(&mut store.map).unwrap();
    store.machine = Machine::open(&store.map).unwrap();
    configure(&mut store, 1, HISTORY);
    store.append(messages(HISTORY, 100, 10)).unwrap();
    assert_eq!(store.machine.size(&store.map, CHANNEL).unwrap(), Size { messages: 3, bytes: 30 });
}

#[test]
fn lower_queue_limits_refuse_new_tasks_and_delete_none() {
    let mut store = Store::new();
    store.append(messages(QUEUE, 5, 10)).unwrap();
    let kind = Kind::Queue(QueueSettings::new(1_000, Some(1), 0));
    configure(&mut store, 1, Settings { size: 2, kind, ..QUEUE });
    assert_eq!(store.append(messages(QUEUE, 1, 10)), Err(Refusal::QueueFull));
    assert_eq!(store.lease(1).len(), 1);
    store.time += 1_001;
    store.settle();
    assert_eq!(store.counts(), [4, 0, 0, 1]);
}

#[test]
fn settings_that_precede_the_first_append_override_its_own_and_count_as_empty() {
    let mut store = Store::new();
    configure(&mut store, 1, Settings { size: 1, ..QUEUE });
    assert_eq!(store.append(messages(QUEUE, 2, 10)), Err(Refusal::QueueFull));
    assert_eq!(store.write(Operation::CloseIfEmpty), Ok(Written::Done));
    assert_eq!(store.machine.totals().bytes, 0);
}

#[test]
fn a_quota_limits_the_channels_of_its_group_together() {
    let mut store = Store::new();
    let mut write = |channel, operation| {
        store.number += 1;
        let write =
            Write { number: store.number, confirmed: store.number - 1, channel: ChannelKey(channel), operation };
        let Some(Effect::Written { result, .. }) = store.apply(Some(Command::Write { from: SHARD, write })) else {
            panic!()
        };
        result.map(drop)
    };
    let append = |group| {
        Operation::Append(Append { quota: Some(Quota { group, bytes_max: 10_000 }), ..messages(HISTORY, 1, 4_000) })
    };
    write(1, Operation::Append(messages(HISTORY, 1, 4_000))).unwrap();
    write(1, Operation::JoinGroup(7)).unwrap();
    assert_eq!(
        [2, 2, 3].map(|channel| write(channel, append(7))),
        [Ok(()), Err(Refusal::GroupFull), Err(Refusal::GroupFull)]
    );
    assert_eq!(write(4, append(8)), Ok(()));
    write(1, Operation::Delete).unwrap();
    assert_eq!([3, 3].map(|channel| write(channel, append(7))), [Ok(()), Err(Refusal::GroupFull)]);
}
