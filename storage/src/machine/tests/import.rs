//! Histories that are copied from memory. The core's tests cover their keys and consumers.

use super::cases::{CHANNEL, Store};
use super::{HISTORY, QUEUE, messages, wanted};
use crate::protocol::*;

fn part(after: u64, count: usize) -> Import {
    let publisher = Publisher { shard: ShardAddr::default(), serial: 1 };
    let batch = ImportedBatch { publisher, time: 9, age_ms: 0, messages: messages(HISTORY, count, 3).messages };
    let state = ImportedState::default();
    Import { settings: HISTORY, log: CHANNEL.log(1), after, batches: vec![batch], closes: false, state }
}

fn import(store: &mut Store, import: Import) -> Result<Written, Refusal> {
    store.write(Operation::Import(Box::new(import)))
}

#[test]
fn messages_keep_their_offsets_and_appends_continue_after_them() {
    let mut store = Store::new();
    for (after, count) in [(1_000, 40), (1_040, 2)] {
        assert_eq!(import(&mut store, part(after, count)), Ok(Written::Done));
    }
    store.reopen();
    assert_eq!(store.append(messages(HISTORY, 1, 3)), Ok(1_043));
    let start = Start::After(Cursor { log: CHANNEL.log(1), offset: 990 });
    let page = store.machine.page(&store.map, CHANNEL, &wanted(start), 0).unwrap();
    assert_eq!((page.resume, page.first, page.batches.len()), (Resume::Gap(Some(10)), 1_001, 3));
}

#[test]
fn a_part_that_does_not_continue_the_history_is_refused() {
    let mut store = Store::new();
    assert_eq!(import(&mut store, Import { log: CHANNEL.log(2), ..part(0, 1) }), Err(Refusal::Foreign));
    assert_eq!(import(&mut store, Import { settings: QUEUE, ..part(0, 1) }), Err(Refusal::Foreign));
    assert_eq!(import(&mut store, Import { closes: true, ..part(5, 2) }), Ok(Written::Done));
    for after in [5, 7, 8] {
        assert_eq!(import(&mut store, part(after, 1)), Err(Refusal::Foreign));
    }
    assert_eq!(store.append(messages(HISTORY, 1, 3)), Err(Refusal::Closed));
}
