//! Bans that a relay may miss. Two users listen in the same ways, and one of them is banned while their relay fails.
//!
//! The other must get everything that follows, which also shows that each way would have carried it.

use serde_json::json;

use super::world::{BACKEND, Check, Client, USERS, World, ensure};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::shared::stored::REVOCATIONS;
use crate::sim::shared::uplink::Faults;

/// A relay notices a silent connection within this many milliseconds, as "Shared revocations" in the manual says.
const SILENCE_NOTICED: u64 = 2_200;
const FAILOVERS: &str = "failovers during a ban";

/// The channels of one round, and the text that marks everything after its ban.
struct Scene {
    rooms: Vec<String>,
    hall: String,
    secret: String,
}

struct Listener {
    token: String,
    /// The streams stay open through a failure, and each gets the secret.
    streams: Vec<Client>,
    /// Reads, which may get an error instead of the secret.
    reads: Vec<Client>,
}

impl Listener {
    fn start(world: &mut World, user: &str, scene: &Scene) -> Check<Self> {
        let (token, mut streams, mut reads) = (world.jwt(user), Vec::new(), Vec::new());
        let channels = scene.rooms.iter().chain([&scene.hall]);
        let subscriptions = channels.map(|channel| json!({"op": "subscribe", "channel": channel}));
        for operation in subscriptions.chain([json!({"op": "subscribe", "channel": "device:*", "since": -1})]) {
            let client = world.connect(USERS, "/connect", &token)?;
            world.send(client, &operation);
            world.eventually(|world| world.has_received(client, r#""event":"open""#))?;
            streams.push(client);
        }
        let room = world.random.pick(&scene.rooms).unwrap();
        streams.push(world.connect(USERS, &format!("/channels/{room}/connect"), &token)?);
        for route in ["events", "stream"] {
            streams.push(world.request(USERS, &format!("GET /channels/{room}/{route}"), &token, ""));
        }
        reads.push(world.request(USERS, &format!("GET /channels/{room}/messages?since=now&wait=50"), &token, ""));

        let gateway = world.connect(USERS, "/socketcluster/", &token)?;
        world.send(gateway, &json!({"event": "#handshake", "data": {"authToken": token}, "cid": 1}));
        world.send(
            gateway,
            &json!({"event": "#subscribe", "data": {"channel": room.trim_start_matches("room:")}, "cid": 2}),
        );
        world.eventually(|world| world.has_received(gateway, r#""rid":2"#))?;
        streams.push(gateway);
        Ok(Listener { token, streams, reads })
    }

    /// Starts requests that wait for the engine.
    fn read(&mut self, world: &mut World, scene: &Scene) {
        let histories = scene.rooms.iter().map(|room| format!("GET /channels/{room}/messages"));
        for target in histories.chain([format!("GET /channels/{}/presence", scene.hall)]) {
            self.reads.push(world.request(USERS, &target, &self.token, ""));
        }
    }
}

fn ban(world: &mut World, user: &str) -> Check {
    let body = json!({"user": user, "ban": -1}).to_string();
    let request = world.request(BACKEND, "POST /revocations", API_TOKEN, &body);
    world.expect(request, 200)
}

/// Bans a user between the start of a failure and its end, which are at least `millis` apart.
fn ban_during(world: &mut World, millis: u64, fail: impl Fn(&mut World), heal: fn(&mut World)) -> Check {
    let (rooms, hall) = (world.room_on_each_primary(), world.new_name("hall:"));
    let scene = Scene { rooms, hall, secret: world.new_name("secret") };
    let (user, other) = (world.new_name("eve"), world.new_name("ada"));
    let mut banned = Listener::start(world, &user, &scene)?;
    let honest = Listener::start(world, &other, &scene)?;
    world.wait(100);

    fail(world);
    banned.read(world, &scene);
    ban(world, &user)?;
    for channel in scene.rooms.iter().map(String::as_str).chain(["device:1"]) {
        world.publish(channel, &scene.secret)?;
    }
    let newcomer = world.connect(BACKEND, "/connect", &world.jwt(&scene.secret))?;
    world.send(newcomer, &json!({"op": "subscribe", "channel": scene.hall}));
    world.wait(millis);

    let failovers = world.counts.get(FAILOVERS).copied();
    heal(world);
    let has_failed_over = world.counts.get(FAILOVERS).copied() > failovers;
    world.faults().delays = world.random.coin();
    for _ in 0..3 {
        banned.read(world, &scene);
        let pause = world.random.between(100, 1_000);
        world.wait(pause);
    }
    *world.faults() = Faults::default();
    let recovered = world.eventually(|world| {
        for client in &honest.streams {
            // Permitted by docs/spec/relays.md#resets: a failover closes a WebSocket that cannot show a gap.
            if !(has_failed_over && world.text(*client).contains("messages were missed")) {
                world.has_received(*client, &scene.secret)?;
            }
        }
        world.has_received(banned.streams[0], "revoked")
    });
    for client in banned.streams.iter().chain(&banned.reads) {
        let text = world.text(*client);
        ensure(!text.contains(&scene.secret), || format!("a banned user received {text}"))?;
    }
    recovered
}

/// Half of the failures outlast the lease.
fn duration(world: &mut World, shortest: u64) -> u64 {
    if world.random.coin() { world.random.between(shortest, 4_000) } else { world.random.between(9_000, 11_000) }
}

pub(crate) fn while_cut_off(world: &mut World) -> Check {
    let millis = duration(world, 0);
    let heal = |world: &mut World| {
        let primary = world.random.below(world.fleet.engine.primaries() as u64) as usize;
        if world.random.coin() {
            world.count(FAILOVERS);
            world.fleet.engine.fail_over(primary, false);
        }
        world.faults().is_cut_off = false;
    };
    ban_during(world, millis, |world| world.faults().is_cut_off = true, heal)
}

pub(crate) fn while_stalled(world: &mut World) -> Check {
    let millis = duration(world, 1_000);
    // The backlog of notifications may take longer than a new read.
    let push_delay = if world.random.coin() { millis + 1_500 } else { 0 };
    let stall = |world: &mut World| {
        *world.faults() = Faults { jitter: 300, push_delay, ..Faults::default() };
        world.fleet.relays[USERS].stall();
    };
    let resume = |world: &mut World| {
        *world.faults() = Faults::default();
        world.fleet.relays[USERS].resume();
    };
    ban_during(world, millis, stall, resume)
}

pub(crate) fn while_packets_are_held(world: &mut World) -> Check {
    // Permitted by docs/spec/relays.md#shared-revocations: a relay needs 2 seconds to notice a silent connection.
    let millis = duration(world, SILENCE_NOTICED);
    // The connections resume at different times.
    let heal = |world: &mut World| {
        *world.faults() = Faults { push_delay: world.random.below(600), ..Faults::default() };
    };
    ban_during(world, millis, |world| world.faults().is_stalled = true, heal)
}

/// The other primaries of a cluster deliver without a pause while that of the revocations is down, and when it returns.
pub(crate) fn without_their_primary(world: &mut World) -> Check {
    let (primary, mut rooms) = (world.fleet.engine.primary_of(REVOCATIONS), world.room_on_each_primary());
    rooms.remove(primary);
    let token = world.jwt("ada");
    let subscriber = world.request(USERS, &format!("GET /channels/{}/events", rooms[0]), &token, "");
    world.expect(subscriber, 200)?;
    world.fleet.engine.set_down(primary, true);
    let seconds = world.random.between(2, 11);
    for second in 0..seconds + 3 {
        if second == seconds {
            world.fleet.engine.fail_over(primary, false);
            world.fleet.engine.set_down(primary, false);
        }
        let text = world.new_name("news");
        world.publish(&rooms[0], &text)?;
        let read = world.request(USERS, &format!("GET /channels/{}/messages", rooms[0]), &token, "");
        world.wait(0);
        world.has_received(subscriber, &text)?;
        world.has_received(read, &text)?;
        world.wait(1_000);
    }
    // The backend's relay must be connected again before it can ban.
    let user = world.new_name("eve");
    world.eventually(|world| ban(world, &user))
}

/// A relay whose subscription to the revocations was refused serves reads again, even while it cannot write lost bans back.
pub(crate) fn on_a_read_only_primary(world: &mut World) -> Check {
    let user = world.new_name("eve");
    world.eventually(|world| ban(world, &user))?;
    let room = world.room_on_each_primary().remove(world.fleet.engine.primary_of(REVOCATIONS));
    world.publish(&room, "news")?;
    world.wait(100);

    world.fleet.engine.refuses_writes = true;
    world.fleet.engine.command(&["DEL", REVOCATIONS]);
    world.fleet.engine.denied.insert("ssubscribe".to_owned());
    world.faults().is_cut_off = true;
    world.wait(100);
    world.faults().is_cut_off = false;
    let millis = world.random.between(2_000, 4_000);
    world.wait(millis);
    world.fleet.engine.denied.clear();

    let read = |world: &mut World, reader: &str, status: u16| {
        let request = world.request(USERS, &format!("GET /channels/{room}/messages"), &world.jwt(reader), "");
        world.expect(request, status)
    };
    // After earlier failures, the relay may still be waiting to reconnect.
    world.eventually(|world| read(world, "ada", 200))?;
    read(world, &user, 401)?;
    world.fleet.engine.refuses_writes = false;
    Ok(())
}

pub(crate) fn of_a_crowd(world: &mut World) -> Check {
    /// A shard closes 2,048 connections in an iteration, and the relay has two shards.
    const CONNECTIONS: usize = 4_200;
    let token = world.jwt("eve");
    let first = world.request(USERS, "GET /channels/room:1/events", &token, "");
    world.expect(first, 200)?;
    let crowd: Vec<_> =
        (0..CONNECTIONS).map(|_| world.request(USERS, "GET /channels/room:1/events", &token, "")).collect();
    world.wait(500);
    world.publish("room:1", "welcome")?;
    crowd.iter().try_for_each(|client| world.has_received(*client, "welcome"))?;
    world.fleet.relays[USERS].stall();
    ban(world, "eve")?;
    world.publish("room:1", "secret")?;
    world.fleet.relays[USERS].resume();
    world.wait(1_000);
    let leaks = crowd.iter().filter(|client| world.text(**client).contains("secret")).count();
    ensure(leaks == 0, || format!("{leaks} connections of a banned user received a later message"))
}
