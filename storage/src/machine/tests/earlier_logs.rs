//! Cursors from before a restore or a recovery.

use super::cases::{CHANNEL, Store};
use super::{HISTORY, QUEUE, for_feeds, messages, nack};
use crate::machine::sessions::Outcome;
use crate::machine::*;
use crate::protocol::*;

const FEED: ChannelKey = ChannelKey(77);

impl Store {
    fn start_generation(&mut self) {
        let entry = generation_entry(self.machine.generation() + 1);
        self.machine.apply(&mut self.map, &entry).unwrap();
    }

    fn restore(&mut self) {
        self.machine.preserve_cursors(&mut self.map).unwrap();
        self.start_generation();
    }

    /// Writes as the leader does.
    fn propose(&mut self, channel: ChannelKey, operation: Operation) -> Outcome {
        let write = Write { number: 0, confirmed: 0, channel, operation };
        let Command::Write { write, .. } = self.renewed(Command::Write { from: ShardAddr::default(), write }) else {
            panic!()
        };
        self.write_to(channel, write.operation)
    }

    fn renewed(&self, mut command: Command) -> Command {
        self.machine.renew_cursors(&self.map, &mut command).unwrap();
        command
    }

    fn ack_with_lease(&mut self, lease: Lease) -> std::result::Result<(), Refusal> {
        let command = Command::Lease {
            id: 1,
            channel: CHANNEL,
            acks: Some(vec![lease]),
            limit: 0,
            lease_ms: None,
            details: TakeDetails::default(),
        };
        let (commands, mut effects) = (vec![self.renewed(command)], Vec::new());
        let entry = Entry::Commands { time: self.machine.time(), bytes_max: u64::MAX, commands };
        self.machine.apply_with_effects(&mut self.map, entry, &mut effects).unwrap();
        effects
            .iter()
            .find_map(|effect| if let Effect::Acked { results, .. } = effect { Some(results[0]) } else { None })
            .unwrap()
    }

    /// What a webhook at this cursor reads: how it resumes, where its page starts, and the number of messages.
    fn webhook_page(&self, at: Cursor) -> (Resume, Cursor, usize) {
        let wanted = Wanted { start: Start::After(at), before: None, limit: 100, newest: false, follow: true };
        let page = self.machine.earlier_page(&self.map, CHANNEL, &wanted, 0).unwrap();
        (page.resume, page.before, page.batches.iter().map(|batch| batch.frames.0.len()).sum())
    }

    fn add(&mut self, operation: Operation) -> Cursor {
        let Ok(Written::Appended(end)) = self.write(operation) else { panic!() };
        end
    }

    fn add_task(&mut self) -> Cursor {
        self.add(Operation::Append(messages(QUEUE, 1, 1)))
    }

    fn add_for_feed(&mut self, count: usize) -> Cursor {
        let feeds = Feeds { name: "room:1".into(), keys: vec![FEED] };
        self.add(for_feeds(messages(HISTORY, count, 1), feeds))
    }
}

#[test]
fn a_task_keeps_the_cursors_of_all_earlier_generations() {
    let mut store = Store::new();
    let [retried, discarded, first] = [(); 3].map(|()| store.add_task());
    for Task { lease, .. } in store.lease(2) {
        store.write(nack(lease, None, true)).unwrap();
    }
    store.restore();
    let second = store.add_task();
    store.restore();
    for task in [retried, first, second] {
        assert_eq!(store.machine.task(&store.map, CHANNEL, task, 0).unwrap().unwrap().cursor, task);
    }
    let list = |list: TaskList, after| {
        let (tasks, next) = store.machine.list_tasks(&store.map, CHANNEL, (list, after), 1, 0).unwrap();
        (tasks[0].cursor, next)
    };
    let after_first = Some(ListPosition([retried.log, retried.offset, 0]));
    assert_eq!(
        [list(TaskList::Dead, None), list(TaskList::Dead, after_first)],
        [(retried, after_first), (discarded, None)]
    );
    assert_eq!(list(TaskList::Ready, None).0, first);
    let after = (TaskList::Dead, Some(ListPosition([retried.log, retried.offset, 0])));
    assert_eq!(store.machine.list_tasks(&store.map, CHANNEL, after, 9, 0).unwrap().0[0].cursor, discarded);
    for operation in [
        Operation::retry(Some(retried)),
        Operation::Discard(Some(discarded)),
        Operation::Cancel(first),
        Operation::Cancel(second),
    ] {
        assert_eq!(store.propose(CHANNEL, operation), Ok(Written::Count(1)));
    }
    assert_eq!(
        (store.propose(CHANNEL, Operation::Cancel(first)), store.counts()),
        (Err(Refusal::NoTask), [1, 0, 0, 0])
    );
}

#[test]
fn a_lease_has_its_tasks_old_cursor_and_revives_no_old_lease() {
    let keyed = || Operation::Append(Append { key: Some(1), ..messages(QUEUE, 1, 1) });
    let [(mut source, _), (mut store, tasks)] = [(); 2].map(|()| {
        let (mut store, commands) = (Store::new(), vec![Command::SetLeaseKey(LeaseKey([7; 32]))]);
        store
            .machine
            .apply(&mut store.map, &encode(&Entry::Commands { time: 0, bytes_max: u64::MAX, commands }))
            .unwrap();
        let tasks = [store.add(keyed()), store.add_task()];
        (store, tasks)
    });
    // The backup lacks the old leases, so the new ones have the same numbers.
    let old = source.lease(2);
    store.restore();

    let new = store.lease(2);
    assert_eq!([new[0].lease.task, new[1].lease.task], tasks);
    assert_eq!(store.propose(CHANNEL, Operation::Ack(old[0].lease, None)), Err(Refusal::LeaseLost));
    assert_eq!(store.ack_with_lease(old[1].lease), Err(Refusal::LeaseLost));
    assert_eq!(store.propose(CHANNEL, Operation::Ack(new[0].lease, None)), Ok(Written::Done));
    assert_eq!((store.ack_with_lease(new[1].lease), store.counts()), (Ok(()), [0; 4]));

    store.restore();
    assert_eq!(store.add(keyed()), tasks[0], "the retry of a finished task");
    assert_ne!(store.add_task().log, tasks[0].log);
}

#[test]
fn a_webhook_reads_the_rest_of_each_log_and_then_a_gap() {
    let mut store = Store::new();
    let first = store.add(Operation::Append(messages(HISTORY, 3, 1)));
    store.restore();
    let second = store.add(Operation::Append(messages(HISTORY, 2, 1)));
    // The third generation has no message.
    store.restore();
    store.restore();
    let current = store.add(Operation::Append(messages(HISTORY, 1, 1)));
    let at = |log: Cursor, offset| Cursor { offset, ..log };
    assert_eq!(store.webhook_page(at(first, 1)), (Resume::Exact, at(first, 1), 2));
    for offset in [3, 9] {
        assert_eq!(store.webhook_page(at(first, offset)), (Resume::Gap(None), at(second, 3), 0));
    }
    assert_eq!(store.webhook_page(at(second, 3)), (Resume::Exact, at(second, 3), 2));
    assert_eq!(store.webhook_page(second), (Resume::Gap(None), at(current, 5), 0));
}

#[test]
fn a_webhook_gets_no_gap_after_the_end_of_a_stream() {
    let mut store = Store::new();
    let end = store.add(Operation::Append(Append { closes: true, ..messages(HISTORY, 2, 1) }));
    store.restore();
    assert_eq!(store.webhook_page(end), (Resume::Exact, end, 0));
}

#[test]
fn an_uncertain_cursor_cancels_nothing_and_is_not_reported_as_gone() {
    let mut store = Store::new();
    store.add_task();
    store.machine.preserve_cursors(&mut store.map).unwrap();
    let uncommitted = store.add_task();
    store.start_generation();
    assert_eq!(store.propose(CHANNEL, Operation::Cancel(uncommitted)), Err(Refusal::Foreign));
    let lost = Cursor { offset: uncommitted.offset + 1, ..uncommitted };
    assert_eq!((store.propose(CHANNEL, Operation::Cancel(lost)), store.counts()), (Err(Refusal::NoTask), [2, 0, 0, 0]));
}

#[test]
fn a_feed_copies_each_message_with_the_cursor_of_its_receipt() {
    let mut store = Store::new();
    let mut ends = Vec::new();
    for count in [3, 2] {
        ends.push(store.add_for_feed(count));
        store.restore();
    }
    ends.push(store.add_for_feed(4));
    for end in ends {
        let [waiting] = &store.machine.waiting(&store.map, FEED, ChannelKey(0), 9, 0).unwrap()[..] else { panic!() };
        let count = waiting.batches.iter().map(|batch| batch.frames.0.len() as u64).sum::<u64>();
        assert_eq!((Cursor { offset: waiting.before.offset + count, ..waiting.before }, waiting.lost), (end, 0));
        store.propose(FEED, Operation::Copied(vec![(CHANNEL, end)])).unwrap();
    }
    assert_eq!(Machine::lag(&store.map, FEED), Ok(0));
}

#[test]
fn the_stored_channels_include_feeds_and_exclude_deleted_channels() {
    let mut store = Store::new();
    store.add_for_feed(1);
    for channel in [0, 5, u64::MAX].map(ChannelKey) {
        store.write_to(channel, Operation::Append(messages(QUEUE, 2, 1))).unwrap();
    }
    store.write_to(ChannelKey(5), Operation::Delete).unwrap();
    assert_eq!(
        store.machine.stored_channels(&mut store.map),
        Ok(vec![ChannelKey(0), FEED, CHANNEL, ChannelKey(u64::MAX)])
    );
}
