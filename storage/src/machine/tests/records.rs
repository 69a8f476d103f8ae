//! Appends with a key for each message, and with the records of a feed.

use super::cases::{CHANNEL, Store};
use super::{HISTORY, QUEUE, messages, wanted};
use crate::machine::Machine;
use crate::machine::sessions::Outcome;
use crate::protocol::{
    AppendOptions, Blob, ChannelKey, Feeds, Message, Operation, Record, Records, Refusal, Settings, Start, Target,
    Written,
};

const FEED: ChannelKey = ChannelKey(77);

fn append(store: &mut Store, count: usize, options: AppendOptions) -> Outcome {
    store.write(Operation::Append(messages(HISTORY, count, 10).with(options)))
}

/// Returns whether the feed has got the records at once, and its lag.
fn append_recorded(store: &mut Store, count: usize, settings: Settings) -> (bool, u64) {
    let record = Record { message: Message { size: 10, frame: Blob(vec![0; 18].into()) }, cursor_at: 2 };
    let target = Target { feed: FEED, channel: FEED, settings, quota: None, is_grouped: false };
    let records = Some(Records { records: vec![record; count].into(), targets: vec![target].into() });
    let feeds = Some(Feeds { name: "room:a".to_owned(), keys: vec![FEED] });
    let Ok(Written::Recorded(_, recorded)) =
        append(store, count, AppendOptions { feeds, records, ..AppendOptions::NONE })
    else {
        panic!()
    };
    (recorded == 1, Machine::lag(&store.map, FEED).unwrap())
}

#[test]
fn a_batch_with_any_used_key_stores_nothing() {
    let mut store = Store::new();
    let mut keyed =
        |keys: &[u128]| append(&mut store, keys.len(), AppendOptions { keys: keys.into(), ..AppendOptions::NONE });
    assert!(keyed(&[1, 2, 3]).is_ok());
    assert_eq!(keyed(&[4, 3]), Err(Refusal::KeyUsed));
    assert!(matches!(keyed(&[4, 5]), Ok(Written::Appended(end)) if end.offset == 5));
    let mut retry = messages(HISTORY, 1, 10);
    retry.key = Some(2);
    assert_eq!(store.append(retry), Ok(2));
}

#[test]
fn records_have_the_cursors_of_their_messages() {
    let mut store = Store::new();
    store.append(messages(HISTORY, 4, 10)).unwrap();
    assert_eq!(append_recorded(&mut store, 2, HISTORY), (true, 0));
    let page = |channel| store.machine.page(&store.map, channel, &wanted(Start::Oldest), store.time).unwrap();
    let record = |offset: u64| [&[0; 2][..], &page(CHANNEL).end.log.to_le_bytes(), &offset.to_le_bytes()].concat();
    let stored: Vec<u8> = page(FEED).batches.iter().flat_map(|batch| batch.frames.0.to_vec()).collect();
    assert_eq!(stored, [record(5), record(6)].concat());
}

#[test]
fn messages_wait_if_the_feed_is_full_and_later_ones_do_not_overtake_them() {
    let (mut store, settings) = (Store::new(), Settings { size: 3, ..QUEUE });
    assert_eq!(append_recorded(&mut store, 2, settings), (true, 0));
    assert_eq!(append_recorded(&mut store, 2, settings), (false, 2));
    assert_eq!(append_recorded(&mut store, 1, settings), (false, 3));
    assert_eq!(store.counts(), [2, 0, 0, 0]);
}
