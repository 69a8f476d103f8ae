//! Items of `d8e5f08` that `81942de` lacks, so that `scripts/check-api` does not cover them.
#![allow(clippy::panic, reason = "a shard's panic is under test")]

use wrs_core::id::ShardId;
use wrs_node::disk::Disk;
use wrs_node::failure::Failure;
use wrs_node::outside::Outside;
use wrs_node::threads::{guard, pin};

const fn is_sync<T: Sync>() {}
const _: () = is_sync::<(Disk, Outside)>();
const _: fn(ShardId) = pin;

#[test]
fn guard_stops_the_node_only_if_the_shard_fails_or_panics() {
    let outcome = |run: fn() -> Result<(), Failure>| {
        let mut is_stopped = false;
        (guard(run, || is_stopped = true).is_err(), is_stopped)
    };
    assert_eq!(outcome(|| Ok(())), (false, false));
    assert_eq!(outcome(|| Err(Failure::cannot_run("a test"))), (true, true));
    assert_eq!(outcome(|| panic!("a test")), (true, true));
}
