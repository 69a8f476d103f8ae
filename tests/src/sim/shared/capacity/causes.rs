//! What uses up the engine's memory. Each function starts the relays, and returns once its cause has ended or will end with time.

use serde_json::json;

use super::invariants::{has_no_backlog, retains_exactly};
use super::world::{Check, FEED, Limits, MAX_MEMORY, ROOMS, World};
use crate::sim::shared::stored::{key_of, newest, rows};

type Cause = fn(&mut World) -> Check;

pub(crate) const CAUSES: [(&str, Cause); 8] = [
    ("messages expire", expire),
    ("a reload lowers a limit", lower_by_reload),
    ("a restart lowers a limit", lower_by_restart),
    ("a limit is lowered and raised", lower_and_raise),
    ("a feed's limit is lowered", lower_feed),
    ("sources sleep after a batch", upload_batches),
    ("a feed catches up", catch_up),
    ("a feed is deleted while it is behind", delete_feed),
];

const LATEST_ONLY: Limits = Limits { size: 1, ..Limits::HIGH };

/// Limits under which all histories together fit into half of the memory.
fn low_limits(world: &mut World) -> Limits {
    match world.random.below(3) {
        0 => Limits { size: world.random.between(1, 2), ..Limits::HIGH },
        1 => Limits { bytes: world.random.between(1_600, 3_000), ..Limits::HIGH },
        _ => Limits { ttl: world.random.between(1_000, 3_000), ..Limits::HIGH },
    }
}

/// Publishes until the engine refuses that. Some runs stop early, because the limits also hold while there is memory.
fn fill(world: &mut World) -> Check {
    let batches = if world.random.below(4) == 0 { 3 } else { 100 };
    for _ in 0..batches {
        let (room, count) = (world.room(), world.random.between(3, 8));
        if !world.publish(room, count)? {
            break;
        }
    }
    Ok(())
}

fn expire(world: &mut World) -> Check {
    let ttl = world.random.between(1_000, 4_000);
    world.start(Limits { ttl, ..Limits::HIGH });
    fill(world)
}

fn lower_by_reload(world: &mut World) -> Check {
    world.start(Limits::HIGH);
    fill(world)?;
    let limits = low_limits(world);
    world.reload(limits);
    Ok(())
}

fn lower_by_restart(world: &mut World) -> Check {
    world.start(Limits::HIGH);
    fill(world)?;
    let limits = low_limits(world);
    world.restart(limits);
    Ok(())
}

fn lower_and_raise(world: &mut World) -> Check {
    world.start(Limits::HIGH);
    fill(world)?;
    let limits = low_limits(world);
    world.await_expiry(limits);
    world.reload(limits);
    // Permitted by docs/spec/relays.md#raising-a-history-limit: evicted messages can return unless all relays have had the lower limit for
    // a second.
    for _ in 0..3 {
        world.step();
    }
    world.reload(Limits::HIGH);
    retains_exactly(world)?;
    // The low limits must not apply to later messages.
    world.step();
    let room = world.room();
    world.publish(room, 4).map(drop)
}

fn lower_feed(world: &mut World) -> Check {
    world.start(LATEST_ONLY);
    world.create_feed(Limits::HIGH)?;
    let primary = world.fleet.engine.primary_of(&key_of(FEED));
    for _ in 0..40 {
        let room = world.room();
        if world.fleet.engine.memory_of(primary) > MAX_MEMORY || !world.publish(room, 4)? {
            break;
        }
        world.copy_pages(4);
    }
    world.feed_limits = Limits { size: world.random.between(1, 4), ..Limits::HIGH };
    let change = json!({"history": world.feed_limits.to_json()});
    world.manage(&format!("PATCH /channels/{FEED}"), &change.to_string()).map(drop)
}

/// The batches together exceed the memory, but the feed copies each before the next arrives.
fn upload_batches(world: &mut World) -> Check {
    const BATCH: u64 = 9;
    world.start(LATEST_ONLY);
    world.create_feed(LATEST_ONLY)?;
    for room in ROOMS.iter() {
        world.publish(room, BATCH)?;
        world.copy_pages(BATCH);
        world.eventually(has_no_backlog)?;
        // A scan would free these rows too, but too late for a real fleet of devices.
        if rows(&mut world.fleet.engine, &key_of(room)).len() > 1 {
            return Err(format!("{room} still holds rows that the feed has copied"));
        }
    }
    // One gap would replace several records.
    let records = newest(&mut world.fleet.engine, &key_of(FEED)).map_or(0, |(offset, _)| offset);
    let messages = ROOMS.len() as u64 * BATCH;
    if records >= messages { Ok(()) } else { Err(format!("the feed has got {records} of {messages} messages")) }
}

/// Publishes to rooms and deletes some of them, while their feed cannot store records.
fn fall_behind(world: &mut World, may_fill: bool) -> Check {
    world.start(LATEST_ONLY);
    world.create_feed(LATEST_ONLY)?;
    world.fleet.engine.denied_keys.insert(key_of(FEED));
    for _ in 0..world.random.between(2, if may_fill { 12 } else { 4 }) {
        let room = world.room();
        if world.publish(room, 4)? && world.random.coin() {
            world.manage(&format!("DELETE /channels/{room}?everywhere=true"), "")?;
            world.confirmed.remove(room);
        }
    }
    world.fleet.engine.denied_keys.clear();
    Ok(())
}

/// If the backlog has filled the engine, the feed has no room for its records. Only a scan then finds the deleted rooms.
fn catch_up(world: &mut World) -> Check {
    // Permitted by docs/spec/relays.md#how-memory-is-freed: unused channels are trimmed only by a scan.
    fall_behind(world, world.may_scan)
}

fn delete_feed(world: &mut World) -> Check {
    fall_behind(world, true)?;
    world.manage(&format!("DELETE /channels/{FEED}"), "").map(drop)
}
