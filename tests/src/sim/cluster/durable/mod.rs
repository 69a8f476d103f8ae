//! Durable histories and work queues in a cluster whose nodes run the real partition.
//!
//! A run has several rounds. In each, clients publish, read and work while a channel is deleted and a fault is injected.
//!
//! | Module | Contents |
//! |---|---|
//! | `ledger`, `tasks` | What clients have seen, and the invariants that it must satisfy |
//! | `publishers`, `readers`, `workers` | The clients |
//! | `connection`, `context`, `driver` | Their sockets, their shared state, and the loop that polls them |
//! | `updates` | A history whose settings change |
//! | `setup` | The cluster that a seed selects |
//! | `faults` | Fault injection |
//! | `finish` | The checks of the healed cluster |
//! | `feeds` | A separate run about feeds |
//! | `wildcards` | A separate run about wildcard subscriptions |
//! | `crowd` | A separate run with more entries than fit into a real server's pages and peer messages |
//! | `saturation` | A separate run with saturated links |
//! | `push_queue` | A separate run in which a webhook is the worker of a queue with groups |
//! | `restart` | A separate run about `can-stop` while a replica restarts |
//! | `staged` | Separate runs about expiry and unknown outcomes, each with one staged failure |
//! | `write_batches` | A separate run in which each shard publishes to many channels at once |

/// Returns the formatted message as an error unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+));
        }
    };
}

mod connection;
mod context;
pub mod crowd;
mod driver;
mod faults;
pub mod feeds;
mod finish;
mod ledger;
mod publishers;
pub mod push_queue;
mod readers;
pub mod restart;
pub mod saturation;
mod setup;
pub mod staged;
mod tasks;
mod updates;
pub mod wildcards;
mod workers;
pub mod write_batches;

use serde_json::{Value, json};

use super::world::World;
use crate::sim::{MILLI, Random, SECOND};
use context::{Channel, Context, Kind, SHORT_SIZE};
use driver::Driver;
use faults::Fault;
use publishers::{Post, SocketPublisher};
use readers::Subscriber;
use setup::{SNAPSHOT_LENGTH, plan};
use updates::UpdatedHistory;
use workers::SocketWorker;

const ROUNDS: u64 = 4;
/// The number of clients that arrive within a few milliseconds of a fault.
const RACERS: u64 = 10;
const SUBSCRIBERS_PER_HISTORY: usize = 2;

/// What a run has covered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The messages and tasks that were stored.
    pub messages: u64,
    /// The tasks that became dead letters.
    pub dead_letters: usize,
    /// How often a node was evicted.
    pub evictions: u64,
    /// How many messages with several writes have crossed nodes.
    pub write_batches: u64,
    /// A hash of all events.
    pub digest: u64,
}

fn settings(kind: Kind) -> Value {
    let queue = json!({"lease": format!("{}s", tasks::LEASE_SECONDS), "attempts": tasks::ATTEMPTS, "backoff": "100ms"});
    let size = if kind == Kind::Short { SHORT_SIZE } else { 1_000_000 };
    let history = json!({"size": size, "ttl": "1h"});
    match kind {
        Kind::Queue => json!({"pattern": "work-queue", "queue": queue}),
        _ => json!({"pattern": "pub-sub", "durable": true, "history": history, "closable": kind == Kind::Closable}),
    }
}

/// Creates a channel. It gets a first message, so that it has data.
fn create(driver: &mut Driver, kind: Kind) -> Result<Channel, String> {
    let channel = Channel::from_response(&driver.request(None, "POST /channels", &settings(kind).to_string())?);
    driver.request(None, &format!("POST {}", channel.path("/messages")), "first")?;
    Ok(channel)
}

fn start_clients(driver: &mut Driver) -> Result<(), String> {
    for kind in Kind::ALL {
        let channel = create(driver, kind)?;
        driver.cx.channels.push(channel);
    }
    for kind in Kind::HISTORIES {
        for _ in 0..SUBSCRIBERS_PER_HISTORY {
            driver.add(Subscriber::new(kind));
        }
    }
    for kind in [Kind::Complete, Kind::Queue] {
        let publisher = SocketPublisher::new(&mut driver.cx, kind);
        driver.add(publisher);
    }
    driver.add(SocketWorker::default());
    Ok(())
}

/// Deletes a channel while no storage thread runs, and makes its tombstone part of a snapshot.
fn delete_before_snapshot(driver: &mut Driver, channel: &Channel) -> Result<(), String> {
    let state = &mut driver.cx.world.state;
    let until = state.now() + 10 * SECOND;
    for thread in &mut state.storage {
        thread.hang_until(until);
    }
    driver.request(None, &format!("DELETE {}", channel.path("")), "")?;
    (0..2 * SNAPSHOT_LENGTH)
        .try_for_each(|_| driver.request(None, "POST /channels", r#"{"pattern":"pub-sub"}"#).map(drop))
}

/// Injects one fault among racing clients, and heals it. Returns the channel that the round has tried to delete.
fn round(driver: &mut Driver, updated: &UpdatedHistory, fault: Fault, closes: bool) -> Result<Channel, String> {
    let kind = driver.cx.pick(&[Kind::Complete, Kind::Queue]);
    let temporary = create(driver, kind)?;
    driver.run_for(300 * MILLI)?;
    if fault == Fault::KillAllWithTombstone {
        delete_before_snapshot(driver, &temporary)?;
    }
    if driver.cx.moves_clocks {
        faults::move_wall_clocks(&mut driver.cx.world);
    }
    let cx = &mut driver.cx;
    let victim = faults::choose_victim(cx);
    let spread = cx.pick(&[MILLI / 4, MILLI, 5 * MILLI]);
    let span = cx.pick(&[300, 2_500, 4_000, 7_000, 12_000]) * MILLI;
    let fails_at = RACERS / 2 + cx.below(RACERS / 2);
    let deletes_at = cx.below(RACERS);
    let closes_at = cx.below(RACERS);
    cx.victim = Some(victim);
    for racer in 0..RACERS {
        if racer == fails_at {
            fault.inject(&mut driver.cx.world, victim, span);
        }
        if racer == deletes_at {
            for line in [format!("DELETE {}", temporary.path("")), format!("POST {}", temporary.path("/messages"))] {
                let request = driver.cx.request(&line, "", if line.starts_with("POST") { "late" } else { "" });
                driver.add(request);
            }
        }
        if racer % 3 == deletes_at % 3 {
            updated.change(driver);
        }
        if racer == closes_at && closes {
            let close = Post::new(&mut driver.cx, Kind::Closable, true);
            driver.add(close);
        }
        driver.add_any();
        let pause = driver.cx.below(spread);
        driver.step(pause)?;
    }
    driver.cx.victim = None;
    driver.run_for(span)?;
    faults::heal(&mut driver.cx.world);
    driver.check_recovery()?;
    Ok(temporary)
}

fn simulate(driver: &mut Driver) -> Result<Report, String> {
    driver.cx.moves_clocks = driver.cx.below(2) == 0;
    start_clients(driver)?;
    let updated = UpdatedHistory::create(driver)?;
    let closes_in = 1 + driver.cx.below(ROUNDS - 1);
    let mut temporary = Vec::new();
    for number in 0..ROUNDS {
        // Only this fault changes the leader without a new epoch, in which all subscriptions restart anyway.
        let fault = if number == 0 { Fault::HangStorage } else { driver.cx.pick(&Fault::ALL) };
        temporary.push(round(driver, &updated, fault, number == closes_in)?);
    }
    let dead_letters = finish::finish(driver, &updated, &temporary)?;
    let messages = Kind::ALL.into_iter().map(|kind| driver.cx.ledger(kind).newest()).sum();
    let state = &driver.cx.world.state;
    let evictions = state.nodes.iter().map(|node| node.evictions).sum();
    Ok(Report {
        messages,
        dead_letters,
        evictions,
        write_batches: state.remote_write_batches(),
        digest: state.digest.value(),
    })
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<Report, String> {
    let root = Random::new(seed);
    let mut world = World::with_plan(plan(seed, &root), &root);
    world.form_cluster();
    let mut driver = Driver::new(Context::new(world));
    simulate(&mut driver).map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", driver.cx.now() as f64 / 1e9))
}
