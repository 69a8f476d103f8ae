//! Scenarios at the limit of `WRS_HISTORY_MEMORY`.

use super::SMALL_MEMORY;
use super::workload::Workload;
use crate::sim::SECOND;

const LIMIT: u64 = SMALL_MEMORY as u64;
/// A lower bound for what each of many idempotency keys counts towards the limit.
const KEY_BYTES: u64 = 64;

/// Invariant: a node's histories fit into the limit once its shards have exchanged their usage. Returns the usage.
fn check_limit(load: &mut Workload) -> Result<u64, String> {
    load.world.run_for(SECOND);
    let used = load.metric("wrs_history_bytes");
    // Permitted by docs/spec/limits.md#bookkeeping: the counters of publishing threads can exceed the limit.
    if used <= LIMIT + LIMIT / 8 {
        Ok(used)
    } else {
        Err(format!("histories use {used} bytes, above the limit of {LIMIT}"))
    }
}

pub(super) fn many_keys(load: &mut Workload) -> Result<usize, String> {
    let busy = load.create(8, 1)?;
    let quiet = load.create(4, 1)?;
    let mut newest = None;
    // Each of three nodes holds two thirds of the keys, which still exceeds the limit.
    for (key, channel) in (0..2 * LIMIT / KEY_BYTES).zip(busy.cycle()) {
        newest = Some((channel, key, load.publish_keyed(channel, key, 1)?));
    }
    quiet.into_iter().try_for_each(|channel| load.publish(channel, 1))?;
    let verified = load.verify()?;
    check_limit(load)?;
    if let Some((channel, key, cursor)) = newest
        && load.publish_keyed(channel, key, 1)? != cursor
    {
        return Err("the newest idempotency key was evicted".to_owned());
    }
    load.world.run_for(310 * SECOND);
    // Twelve histories are left with one short message each, or two at a replica.
    match check_limit(load)? {
        0..=4_100 => Ok(verified),
        used => Err(format!("idle histories take {used} bytes after their keys have expired")),
    }
}

pub(super) fn large_history(load: &mut Workload) -> Result<usize, String> {
    let large = load.create(1, 1_000)?.start;
    let small = load.create(1, 1_000)?.start;
    load.publish(small, 100)?;
    if load.metric("wrs_history_headroom_low") > 0 {
        return Err("an empty node warns of low headroom".to_owned());
    }
    while load.metric("wrs_history_bytes") < LIMIT * 3 / 4 && load.metric("wrs_history_evicted_total") == 0 {
        load.publish(large, 900)?;
    }
    let verified = load.verify()?;
    load.world.run_for(SECOND);
    // After a failure, two of three nodes would have to hold one and a half times as much.
    if (load.metric("wrs_history_headroom_low") > 0) != (load.serving().len() > 1) {
        return Err("the warning of low headroom is wrong at three quarters of the limit".to_owned());
    }
    for (key, channel) in (0..200).zip(load.create(10, 1_000)?.cycle()) {
        load.publish_keyed(channel, key, 900)?;
    }
    match check_limit(load)? {
        used if used < LIMIT * 3 / 4 => Err(format!("full histories take only {used} bytes of {LIMIT}")),
        _ => Ok(verified),
    }
}
