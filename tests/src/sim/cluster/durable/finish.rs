//! The end of a run. The healed cluster must work on every shard, and its data must match the clients' receipts and refusals.

use std::collections::BTreeSet;

use wrs_storage::protocol::Health;

use super::context::{Channel, Kind, Phase, SHORT_SIZE, text};
use super::driver::Driver;
use super::faults;
use super::readers::Position;
use super::tasks::ATTEMPTS;
use super::updates::UpdatedHistory;
use crate::sim::SECOND;

const HEALING_TIMEOUT: u64 = 90 * SECOND;

/// Runs the final checks, and returns the number of dead letters. `temporary` are the channels that must be deleted.
pub(super) fn finish(driver: &mut Driver, updated: &UpdatedHistory, temporary: &[Channel]) -> Result<usize, String> {
    driver.cx.phase = Phase::Settling;
    driver.eventually(|driver| {
        faults::heal(&mut driver.cx.world);
        let is_draining = driver.cx.world.state.nodes.iter().any(|node| node.draining);
        Ok(if is_draining { Err("a draining node did not exit".to_owned()) } else { Ok(()) })
    })?;
    driver.step(0)?;
    driver.cx.world.wait_until_healthy(HEALING_TIMEOUT)?;
    driver.wait_for_clients()?;
    // A shard's writes complete in order, so no earlier one is pending afterwards.
    driver.check_recovery()?;
    updated.check(driver)?;
    for channel in temporary.iter().chain([&updated.channel]) {
        driver.request(None, &format!("DELETE {}", channel.path("")), "")?;
    }
    let line = format!("POST {}", driver.cx.path(Kind::Closable, "/close"));
    let receipt = driver.request(None, &line, "")?;
    let ledger = driver.cx.ledger(Kind::Closable);
    let end = ledger.offset(&text(&receipt["data"]["cursor"]))?;
    ledger.record_end(end)?;

    let dead = empty_queue(driver)?;
    for slot in driver.cx.world.state.running_slots() {
        Kind::HISTORIES.into_iter().try_for_each(|kind| read_all(driver, slot, kind))?;
    }
    driver.cx.phase = Phase::Ending;
    driver.wait_for_clients()?;
    Kind::ALL.into_iter().try_for_each(|kind| driver.cx.ledger(kind).check())?;
    let stored = driver.cx.ledger(Kind::Queue).messages().clone();
    driver.cx.tasks.check(&stored, &dead)?;
    driver.eventually(|driver| Ok(check_replicas(driver)))?;
    Ok(dead.len())
}

/// Waits until only dead letters are left, and returns them. Invariant: each has used all its attempts.
fn empty_queue(driver: &mut Driver) -> Result<BTreeSet<String>, String> {
    let line = format!("GET {}", driver.cx.path(Kind::Queue, ""));
    let count = driver.eventually(|driver| {
        let queue = &driver.request(None, &line, "")?["data"];
        let is_empty = ["ready", "delayed", "leased"].iter().all(|state| queue[state] == 0);
        Ok(queue["dead"].as_u64().filter(|_| is_empty).ok_or_else(|| format!("tasks are left: {queue}")))
    })?;
    let (mut letters, mut after) = (Vec::new(), Some(String::new()));
    while let Some(query) = after {
        let line = format!("GET {}&limit=1000{query}", driver.cx.path(Kind::Queue, "/dead"));
        let page = driver.request(None, &line, "")?;
        letters.extend(page["data"].as_array().into_iter().flatten().cloned());
        after = page["next"].as_str().map(|next| format!("&after={next}"));
    }
    let mut dead = BTreeSet::new();
    for letter in &letters {
        ensure!(letter["attempts"] == ATTEMPTS, "{letter} is dead before its last attempt");
        let ledger = driver.cx.ledger(Kind::Queue);
        let offset = ledger.offset(&text(&letter["cursor"]))?;
        ledger.record(offset, &text(&letter["data"]))?;
        dead.insert(text(&letter["data"]));
    }
    ensure!(dead.len() as u64 == count, "the queue counts {count} dead letters, but lists {dead:?}");
    Ok(dead)
}

/// Reads a whole history from one node. Invariant: it has all retained messages, and they match what clients saw earlier.
fn read_all(driver: &mut Driver, slot: usize, kind: Kind) -> Result<(), String> {
    let (mut position, mut count) = (Position::new(kind, None), 0);
    loop {
        let cx = &mut driver.cx;
        let line = format!("GET {}{}&limit=1000", cx.path(kind, "/messages"), position.query(cx));
        let newest = cx.ledger(kind).newest();
        let page = driver.request(Some((slot, 0)), &line, "")?;
        position.on_page(&mut driver.cx, &page, newest)?;
        count += page["data"].as_array().map_or(0, Vec::len) as u64;
        if page["more"] != true {
            let expected = position.offset().min(if kind == Kind::Short { SHORT_SIZE } else { u64::MAX });
            ensure!(count == expected, "{kind:?} has {count} messages instead of {expected}");
            ensure!((page["closed"] == true) == (kind == Kind::Closable), "{kind:?} ends with {page}");
            return Ok(());
        }
    }
}

/// Invariant: there are three replicas, or one per node if there are fewer nodes, and none has data of a deleted channel.
fn check_replicas(driver: &Driver) -> Result<(), String> {
    let state = &driver.cx.world.state;
    let ready = state.storage.iter().map(|thread| thread.status()).filter(|status| status.health == Health::Ready);
    let counts: Vec<u64> = ready.map(|status| status.channels).collect();
    let expected = vec![Kind::ALL.len() as u64; state.running_slots().len().min(3)];
    ensure!(counts == expected, "the replicas have data of {counts:?} channels instead of {expected:?}");
    Ok(())
}
