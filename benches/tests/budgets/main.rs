//! Performance budgets that must not regress: allocations per unit of work, idle memory, and instructions with many
//! channels.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod channel_memory;
mod compression;
#[cfg(target_os = "linux")]
mod copies;
#[cfg(target_os = "linux")]
mod million;
mod presence_memory;

use wrs_benches::counting::{Counting, Tally};
use wrs_benches::micro::node::{Node, masked};
use wrs_benches::micro::report::{self, Row};
use wrs_benches::micro::{self, Cost, RATIOS, instructions, memory};
use wrs_core::config::Config;
use wrs_core::unstable::codec::message::Kind;

/// Counts by thread, so tests that run at the same time do not see each other's allocations.
#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn the_allocator_counts_allocations_growth_and_deallocations() {
    let before = Tally::so_far();
    let mut list: Vec<u8> = Vec::with_capacity(100);
    list.reserve_exact(300);
    let made = Tally::so_far().since(before);
    assert_eq!(made, Tally { allocations: 2, bytes: 300, live: 300 });
    drop(list);
    assert_eq!(Tally::so_far().since(before).live, 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_case_exceeds_its_allocation_budget() {
    assert!(check_allocations(false) > 30);
}

#[test]
#[ignore = "needs an optimized build: scripts/test-long load"]
fn no_case_with_many_channels_exceeds_its_allocation_budget() {
    assert!(check_allocations(true) >= 3);
}

/// Checks the cases that create 30,000 or 100,000 channels first, or all the others. Returns how many there are.
fn check_allocations(many_channels: bool) -> usize {
    let row = |case| Row { case, cost: micro::cost(case).unwrap(), instructions: None };
    let rows: Vec<Row> = micro::cases().filter(|case| case.name.contains("0,000") == many_channels).map(row).collect();
    assert_eq!(report::broken(&rows, &[]), [""; 0]);
    rows.len()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn idle_state_stays_within_its_memory_budget() {
    let holdings: Vec<_> = memory::HOLDINGS.iter().map(|one| (one, (one.measure)().unwrap())).collect();
    assert!(holdings.iter().all(|(_, bytes)| *bytes > 0), "something was counted");
    assert_eq!(report::broken(&[], &holdings), [""; 0]);
}

#[test]
#[ignore = "needs valgrind and an optimized build: scripts/test-long load"]
fn a_request_takes_no_more_instructions_with_many_channels() {
    assert!(instructions::are_countable(), "valgrind is not installed");
    // Cargo names the program even if it has not built it, and a file from an earlier build may be there.
    let program = cfg!(feature = "programs").then_some(env!("CARGO_BIN_EXE_micro"));
    let program = std::path::Path::new(program.expect("this test needs --features programs"));
    let row = |name: &str| {
        let case = micro::cases().find(|case| case.name == name).unwrap();
        let instructions = instructions::per_unit(program, case).unwrap();
        Row { case, cost: Cost { allocations: 0.0, bytes: 0.0 }, instructions: Some(instructions) }
    };
    let rows: Vec<Row> = RATIOS.iter().flat_map(|(case, other, _)| [row(case), row(other)]).collect();
    assert_eq!(report::ratios(&rows).len(), RATIOS.len());
    assert_eq!(report::broken(&rows, &[]), [""; 0]);
}

/// Publishes ten times the history memory limit. The heap must stay within that limit, plus a constant for buffers,
/// tables and messages in flight.
#[test]
#[ignore = "long: scripts/test-long"]
fn histories_stay_within_their_memory_limit() {
    const MEMORY: usize = 1 << 20;
    const BESIDE: usize = 384 << 10;
    let mut node = Node::of(Config { shards: 1, history_bytes_max: MEMORY, ..Config::default() });
    // Take the baseline now, to exclude what an empty node holds.
    let start = Tally::so_far();
    for (size, per_read) in [(1, 1), (64, 1), (64, 100), (1_000, 3), (20_000, 1)] {
        let channels: Vec<_> = (0..8).map(|_| node.create_with_history(1_000_000).unwrap()).collect();
        let senders = channels.iter().map(|channel| node.join(0, channel, "&echo=false", "").unwrap().conn);
        let senders: Vec<_> = senders.collect();
        let read = masked(Kind::Text, &vec![b'x'; size]).repeat(per_read);
        // Include each read's overhead in the amount that is published.
        let turns = 10 * MEMORY / (read.len() + 128);
        let (mut most, mut least) = (0, i64::MAX);
        for turn in 0..turns {
            node.turn(senders[turn % senders.len()], &read);
            let live = Tally::so_far().since(start).live;
            most = most.max(live);
            least = if turn > turns / 2 { least.min(live) } else { least };
        }
        assert!(most <= (MEMORY + BESIDE) as i64, "{size} B, {per_read} per read: {most} bytes");
        assert!(least >= MEMORY as i64 / 2, "{size} B, {per_read} per read: only {least} bytes are used");
    }
}

/// Every slot in a queue between shards has the size of the largest variant, so large and rare variants must be boxed.
#[test]
fn messages_between_shards_stay_small() {
    let (link_message, message) =
        (size_of::<wrs_core::unstable::peer_message::LinkMessage>(), size_of::<wrs_core::host::PeerMessage>());
    assert!(link_message <= 144 && message <= 160, "{link_message} and {message} bytes");
}
