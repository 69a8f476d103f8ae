//! What must hold once the cause of a shortage has ended.

use super::world::{Check, FEED, ROOMS, World};
use crate::sim::shared::stored::{key_of, rows};

pub(crate) fn check(world: &mut World) -> Check {
    world.await_expiry(world.room_limits);
    // Permitted by docs/spec/relays.md#how-memory-is-freed: memory is freed in the background.
    world.eventually(accepts_publishes).map_err(|why| format!("service does not return: {why}"))?;
    world.eventually(is_within_limits).map_err(|why| format!("too much stays stored: {why}"))?;
    // A relay may still be reconnecting. A message that is lost does not return by waiting.
    world.eventually(retains_exactly)
}

/// Publishes on each primary. It avoids the rooms, because an append would trim them.
fn accepts_publishes(world: &mut World) -> Check {
    for primary in 0..world.fleet.engine.primaries() {
        let mut names = (0..).map(|number| format!("probe:{number}"));
        let name = names.find(|name| world.fleet.engine.primary_of(&key_of(name)) == primary).unwrap();
        world.manage(&format!("POST /channels/{name}/messages"), "probe")?;
    }
    Ok(())
}

pub(crate) fn has_no_backlog(world: &mut World) -> Check {
    let left = world.fleet.engine.keys().into_iter().find(|key| key.contains(":marks:") || key.contains(":deleted:"));
    left.map_or(Ok(()), |key| Err(format!("the engine has {key}")))
}

/// Looks at the engine's keys, because readers skip the rows beyond the limits.
fn is_within_limits(world: &mut World) -> Check {
    has_no_backlog(world)?;
    let now = world.unix_millis();
    for name in ROOMS.iter().map(String::as_str).chain([FEED]) {
        let stored = rows(&mut world.fleet.engine, &key_of(name));
        let allowed = match world.confirmed.get(name) {
            _ if name == FEED => world.feed_limits.retained(&stored, now).len(),
            Some(confirmed) => world.room_limits.retained(confirmed, now).len(),
            None => 0,
        };
        if stored.len() > allowed {
            return Err(format!("{name} has {} rows, and its limits allow {allowed}", stored.len()));
        }
    }
    Ok(())
}

/// Readers get all messages within the limits, and none that was removed.
pub(crate) fn retains_exactly(world: &mut World) -> Check {
    for (room, confirmed) in world.confirmed.clone() {
        let page = world.manage(&format!("GET /channels/{room}/messages?since=all&wait=0"), "")?;
        let sizes: Vec<_> =
            page.as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap().len() as u64).collect();
        let expected: Vec<_> =
            world.room_limits.retained(&confirmed, world.unix_millis()).iter().map(|(_, size)| *size).collect();
        if sizes != expected {
            return Err(format!("a reader of {room} gets messages of {sizes:?} bytes instead of {expected:?}"));
        }
    }
    Ok(())
}
