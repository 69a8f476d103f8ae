//! One user asks for more than an account's share. The numbers are those of the manual.

use serde_json::json;

use super::world::{BACKEND, Check, Client, USERS, World, ensure};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::stored;

const MESSAGE_OVERHEAD: u64 = 256;
const PAGES_IN_FLIGHT: usize = 4;
const SMALL_READS_IN_FLIGHT: usize = 64;
const WAITING_REQUESTS: usize = 8;

/// Publishes in a random way, and returns whether the engine has stored the message.
fn publish(world: &mut World, token: &str, text: &str) -> Check<bool> {
    let rooms = world.room_on_each_primary();
    let room = world.random.pick(&rooms).unwrap();
    world.fleet.engine.published = Some(Vec::new());
    let way = world.random.below(5);
    let client = match way {
        0 => world.request(USERS, &format!("POST /channels/{room}/messages"), token, text),
        1 => world.connect(USERS, "/connect", token)?,
        2 => world.connect(USERS, &format!("/connect?channels={room}"), token)?,
        _ => world.connect(USERS, &format!("/channels/{room}/connect"), token)?,
    };
    match way {
        0 => {}
        1 | 2 => world.send(client, &json!({"op": "publish", "id": 1, "channel": room, "data": text})),
        3 => world.write(client, &[(0x81, text)]),
        _ => world.write(client, &[(0x81, text), (0x88, "")]),
    }
    world.wait(0);
    let is_stored = !stored::take_appended(&mut world.fleet.engine).is_empty();
    // Permitted by docs/durability.md#live-messages: a client that has closed its connection is not notified.
    if !is_stored && way < 4 {
        world.has_received(client, "has used its share")?;
    }
    world.disconnect(client);
    Ok(is_stored)
}

pub(crate) fn fill_memory(world: &mut World) -> Check {
    let (greedy, modest) = (world.new_name("eve"), world.new_name("ada"));
    let (greedy, modest) = (world.jwt(&greedy), world.jwt(&modest));
    let (normal, max) = (world.fleet.engine.used_memory, world.fleet.engine.max_memory);
    let free = world.random.between(200_000, 600_000);
    let share = free / (16 * world.fleet.relays.len() as u64);
    let (earlier, mut used) = (world.random.between(1, 6), 0);
    for number in 0..earlier + 16 {
        if number == earlier {
            world.fleet.engine.used_memory = max - free;
            world.wait(1_100);
        }
        let text = format!("<{}", "x".repeat(world.random.between(1_000, 3_000) as usize));
        let total = used + text.len() as u64 + MESSAGE_OVERHEAD;
        if publish(world, &greedy, &text)? {
            ensure(number < earlier || total <= share, || format!("a user has published {total} of {share} bytes"))?;
            used = total;
        } else {
            // Permitted by docs/spec/relays.md#shares-of-the-engine: a refusal above the user's share. Frames and the user's name count
            // too.
            let fits = number < earlier || total + 64 * (number + 1) <= share;
            ensure(!fits, || format!("a user was refused at {total} of {share} bytes"))?;
            world.count("refused publishes");
        }
    }
    let large = format!("<{}", "x".repeat(share as usize));
    ensure(publish(world, &modest, "<hello")? && publish(world, API_TOKEN, &large)?, || {
        "others were refused".to_owned()
    })?;
    world.fleet.engine.used_memory = normal;
    world.wait(1_100);
    ensure(publish(world, &greedy, &large)?, || "a user is limited although the engine has room".to_owned())
}

pub(crate) fn read(world: &mut World) -> Check {
    let (greedy, modest) = (world.jwt("eve"), world.jwt("ada"));
    for _ in 0..3 {
        world.publish("hall:1", "text")?;
    }
    let first = world.request(USERS, "GET /channels/hall:1/messages", &modest, "");
    world.expect(first, 200)?;
    // Equal reads would share a call.
    let route = *world.random.pick(&["/messages", "/presence", ""]).unwrap();
    let target = |limit: u64| format!("GET /channels/hall:1{route}?limit={limit}");
    // `shared_batches.rs` tests the reads of large histories.
    let in_flight = if route == "/presence" { PAGES_IN_FLIGHT } else { SMALL_READS_IN_FLIGHT };
    let backlog = world.random.between(30, 80);
    let reads: Vec<_> = (10..10 + backlog).map(|limit| world.request(USERS, &target(limit), &greedy, "")).collect();
    let others: Vec<_> = (1..=2).map(|limit| world.request(USERS, &target(limit), &modest, "")).collect();
    let done = |world: &World, reads: &[Client]| reads.iter().filter(|read| world.status(**read) == Some(200)).count();
    // Each exchange has at most one pipeline per primary.
    for pipelines in 1..=reads.len() {
        world.fleet.relays[USERS].exchange(&mut world.fleet.engine);
        let count = done(world, &reads);
        ensure(count <= pipelines * in_flight, || format!("{pipelines} pipelines had {count} reads of a user"))?;
        ensure(count <= PAGES_IN_FLIGHT || done(world, &others) == others.len(), || {
            "a reader waits behind another".into()
        })?;
    }
    ensure(done(world, &reads) == reads.len(), || "a read has failed or waits".to_owned())
}

/// Returns the id of a new connection to `/connect`.
fn connection_id(world: &mut World, relay: usize, token: &str) -> Check<String> {
    let client = world.connect(relay, "/connect", token)?;
    let text = world.text(client);
    let id = text.split_once(r#""client":""#).and_then(|(_, rest)| rest.split('"').next());
    id.map(str::to_owned).ok_or_else(|| format!("there is no id in {text}"))
}

pub(crate) fn ask_relays(world: &mut World) -> Check {
    let (greedy, modest) = (world.jwt("eve"), world.jwt("ada"));
    let (remote, local) = (connection_id(world, BACKEND, &modest)?, connection_id(world, USERS, &modest)?);
    // The second time shows that the places are free again.
    for _ in 0..2 {
        let mut requests = Vec::new();
        for _ in 0..world.random.between(20, 40) {
            // It waits until the leases show that no such relay exists.
            let target = format!("PUT /connections/{:016x}{}/token", world.random.bits(), &remote[16..]);
            requests.push(world.request(USERS, &target, &greedy, ""));
        }
        for id in [&remote, &local] {
            let refresh = world.request(USERS, &format!("PUT /connections/{id}/token"), &modest, "");
            world.expect(refresh, 200)?;
        }
        let statuses: Vec<u16> = requests.iter().map(|request| world.await_status(*request)).collect::<Check<_>>()?;
        let refused = statuses.iter().filter(|status| **status == 429).count();
        ensure(refused == requests.len() - WAITING_REQUESTS, || format!("a user's requests got {statuses:?}"))?;
    }
    let disconnect = world.request(USERS, &format!("DELETE /connections/{remote}"), API_TOKEN, "");
    world.expect(disconnect, 200)
}
