//! Budgets for what an append costs the leader and the machine, with many channels, full histories and frequent checkpoints.

use std::cell::Cell;

use allocation_counter::{measure, opt_out};

use super::{HISTORY, Rows, messages, with_strict_keys};
use crate::leader::Leader;
use crate::machine::cache::CHANNEL_BYTES_MAX;
use crate::machine::map::Result;
use crate::machine::state::CacheSizes;
use crate::machine::{Direction, Machine, Map};
use crate::protocol::*;

const SHARD: ShardAddr = ShardAddr { session: 1, shard: 0 };
/// Each has one write in each entry.
const CHANNELS: u64 = 40;
const ENTRIES_PER_CHECKPOINT: u64 = 4;
/// Enough to fill the histories.
const WARM_UP_ENTRIES: u64 = 128;
const MEASURED_ENTRIES: u64 = 64;

/// Counts the calls of a map. Its own allocations are left out.
#[derive(Default)]
struct Calls {
    rows: Rows,
    reads: Cell<u64>,
    writes: u64,
}

impl Map for Calls {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.reads.update(|reads| reads + 1);
        Map::get(&self.rows, key)
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.writes += 1;
        opt_out(|| Map::insert(&mut self.rows, key, value).unwrap());
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<()> {
        self.writes += 1;
        Map::remove(&mut self.rows, key)
    }

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.writes += 1;
        opt_out(|| self.rows.remove_range(start, end).unwrap());
        Ok(())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        order: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        self.reads.update(|reads| reads + 1);
        self.rows.scan(from, to, order, visit)
    }
}

struct Node {
    leader: Leader,
    machine: Machine,
    map: Calls,
    entries: u64,
}

impl Node {
    /// Commits one append to each channel, and returns the number of allocations. `operation` gets a number that increases.
    fn commit_entry(&mut self, operation: &impl Fn(u64, Append) -> Operation) -> u64 {
        let confirmed = self.entries * CHANNELS;
        let request = |channel: u64| {
            let number = confirmed + channel;
            let append = messages(Settings { size: 100, ..HISTORY }, 1, 1 + number as u32 % 7);
            Request::Write(Write {
                number,
                confirmed,
                channel: ChannelKey(channel),
                operation: operation(number, append),
            })
        };
        let requests: Vec<_> = (1..=CHANNELS).map(request).collect();
        self.entries += 1;
        let now = self.entries;
        let allocations = measure(|| {
            for request in requests {
                self.leader.on_request(SHARD, request);
            }
            self.leader.poll(now, &mut self.machine, &mut self.map).unwrap();
            let entry = self.leader.proposal(now).unwrap();
            self.leader.on_proposed();
            self.leader.apply(&mut self.machine, &mut self.map, &entry).unwrap();
            let responses = self.leader.take_responses();
            let stored =
                responses.iter().filter(|(_, response)| matches!(response, Response::Written { result: Ok(_), .. }));
            assert_eq!(stored.count() as u64, CHANNELS);
            if self.entries.is_multiple_of(ENTRIES_PER_CHECKPOINT) {
                self.machine.flush(&mut self.map).unwrap();
            }
        });
        allocations.count_total
    }
}

/// The most for 100 appends. A header's row, which each checkpoint writes, takes 25 of the writes and allocations.
struct Budget {
    reads: u64,
    writes: u64,
    allocations: u64,
}

#[track_caller]
fn check(budget: Budget, operation: impl Fn(u64, Append) -> Operation) {
    let map = Calls::default();
    let machine = Machine::open_with(&map, CacheSizes::FULL).unwrap();
    let mut node = Node { leader: Leader::new(0, &machine, u64::MAX), machine, map, entries: 0 };
    node.leader.on_request(SHARD, Request::UseFormat(3));
    for _ in 0..WARM_UP_ENTRIES {
        node.commit_entry(&operation);
    }
    node.map.reads.set(0);
    node.map.writes = 0;
    let allocations: u64 = (0..MEASURED_ENTRIES).map(|_| node.commit_entry(&operation)).sum();
    let counts = [node.map.reads.get(), node.map.writes, allocations];
    let [reads, writes, allocations] = counts.map(|count| (100 * count).div_ceil(MEASURED_ENTRIES * CHANNELS));
    assert!(
        reads <= budget.reads && writes <= budget.writes && allocations <= budget.allocations,
        "100 appends take {reads} reads, {writes} writes and {allocations} allocations"
    );
    assert_eq!(node.machine.size(&node.map, ChannelKey(1)).unwrap().messages, 128, "the histories are trimmed");
    let channel_bytes = node.machine.cached_channel_bytes() / CHANNELS as usize;
    assert!(100_000 * channel_bytes <= CHANNEL_BYTES_MAX, "a channel takes {channel_bytes} bytes");
}

fn numbered(append: Append, publisher: u64, floor: u64, sequence: u64) -> Operation {
    let numbered = NumberedKeys { publisher: publisher.into(), floor, sequences: [sequence][..].into() };
    let strict = StrictKeys { numbered: Some(numbered), resent_ms: None };
    with_strict_keys(append, strict)
}

#[test]
fn an_append_without_a_key_reads_nothing() {
    check(Budget { reads: 0, writes: 130, allocations: 170 }, |_, append| Operation::Append(append));
}

#[test]
fn an_ordinary_key_adds_a_seventh_of_a_row() {
    // A read follows only if another key has the same fingerprint.
    check(Budget { reads: 1, writes: 145, allocations: 220 }, |number, append| {
        let digest = u128::from(number).wrapping_mul(0x2360_ed05_1fc6_5da4_4385_df64_9fcc_f645);
        Operation::Append(Append { key: Some(digest), ..append })
    });
}

#[test]
fn a_publisher_that_stays_on_its_channel_adds_one_row_per_checkpoint() {
    check(Budget { reads: 0, writes: 155, allocations: 195 }, |number, append| {
        let sequence = number / CHANNELS;
        numbered(append, number % CHANNELS, sequence, sequence)
    });
}

#[test]
fn a_publisher_that_moves_between_channels_adds_one_row_and_no_read() {
    check(Budget { reads: 0, writes: 235, allocations: 275 }, |number, append| {
        numbered(append, number % 7, number / 7, number / 7)
    });
}
