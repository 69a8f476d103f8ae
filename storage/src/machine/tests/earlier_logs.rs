//! Cursors from before a restore or a recovery.

use super::cases::{CHANNEL, Store};
use super::{HISTORY, QUEUE, messages};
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
        let mut write = Write { number: 0, confirmed: 0, channel, operation };
        self.machine.renew_cursors(&self.map, &mut write).unwrap();
        self.write_to(channel, write.operation)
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
        self.add(Operation::AppendForFeeds(messages(HISTORY, count, 1), None, feeds))
    }
}

#[test]
fn a_task_keeps_the_cursors_of_all_earlier_generations() {
    let mut store = Store::new();
    let [retried, discarded, first] = [(); 3].map(|()| store.add_task());
    for Task { lease, .. } in store.lease(2) {
        store.write(Operation::Nack { lease, delay_ms: None, is_dead: true }).unwrap();
    }
    store.restore();
    let second = store.add_task();
    store.restore();
    let found = store.machine.task(&store.map, CHANNEL, first, 0).unwrap().unwrap().cursor;
    assert!(found.offset == first.offset && ![first.log, second.log].contains(&found.log));
    for operation in [
        Operation::Retry(Some(retried)),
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
