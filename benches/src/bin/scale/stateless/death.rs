//! The longest stall of other clients while many members join, and while their relay dies.
//!
//! Half of the dead relay's users reconnect at once. The others must leave, for their teams and in the feed.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::crowd::{Client, Crowd, event_of, subscribe};
use super::service::{Namespace, Service};
use crate::run::{Run, print_row};

const RELAYS: usize = 4;
/// The last one, so that the others keep their indexes.
const VICTIM: usize = RELAYS - 1;
/// The users of a team are in the same rooms.
const USERS_PER_TEAM: usize = 10;
const ROOMS_PER_TEAM: usize = 20;
/// The users who connect together before the death.
const CONNECTING_MAX: usize = 50;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    Returns,
    Leaves,
}

fn fate(user: usize) -> Fate {
    match (user % RELAYS == VICTIM, (user / RELAYS).is_multiple_of(2)) {
        (false, _) => Fate::Stays,
        (true, true) => Fate::Returns,
        (true, false) => Fate::Leaves,
    }
}

fn connect(service: &mut Service, user: usize, relay: usize) -> io::Result<Client> {
    let name = if fate(user) == Fate::Leaves { format!("leaver-{user}") } else { format!("user-{user}") };
    let (client, team) = (service.connect(relay, Some(&name))?, user / USERS_PER_TEAM);
    let room = |room| subscribe(client, &format!("{}:{team}:{room}", Namespace::Team.name()));
    service.crowd.send(&(0..ROOMS_PER_TEAM).map(room).collect::<Vec<_>>())?;
    Ok(client)
}

pub(crate) fn run(run: &Run, program: &str) -> io::Result<()> {
    let mut service = Service::start(run, program, RELAYS)?;
    let reader = service.add_feed(Namespace::Team, &["occupancy", "presence"])?;
    let users = run.members().div_ceil(ROOMS_PER_TEAM);
    let (members, survivors) = (users * ROOMS_PER_TEAM, (0..VICTIM).map(|relay| service.relays.address(relay)));
    let survivors = survivors.collect::<io::Result<Vec<_>>>()?;

    let start = Instant::now();
    let (stalls, clients) = probe(&survivors, || join_all(&mut service, reader, users))?;
    stalls.print(
        &format!("{members} members join {RELAYS} relays"),
        &format!("all have joined after {:.1?}", start.elapsed()),
    )?;

    let (stalls, took) = probe(&survivors, || kill(&mut service, reader, &clients))?;
    stalls.print("one of these relays is killed", &format!("the last leave arrives after {took:.1?}"))
}

/// Returns the client of each user, once each has its lists and the feed has each join.
fn join_all(service: &mut Service, reader: Client, users: usize) -> io::Result<Vec<Client>> {
    let mut clients = Vec::new();
    while clients.len() < users {
        let wave = clients.len()..users.min(clients.len() + CONNECTING_MAX);
        for user in wave.clone() {
            clients.push(connect(service, user, user)?);
        }
        let counts = |client, frame: &str| match client == reader {
            true => frame.contains("wrs.feed.join"),
            false => event_of(frame) == "presence",
        };
        service.crowd.expect(2 * wave.len() * ROOMS_PER_TEAM, counts)?;
    }
    Ok(clients)
}

/// Kills a relay. Returns the time until all leaves have arrived, and the reconnected users have their member lists.
fn kill(service: &mut Service, reader: Client, clients: &[Client]) -> io::Result<Duration> {
    let with_fate = |wanted| clients.iter().copied().enumerate().filter(move |(user, _)| fate(*user) == wanted);
    let staying: BTreeSet<Client> = with_fate(Fate::Stays).map(|(_, client)| client).collect();
    let witnesses = |leaver: usize| {
        let first = leaver - leaver % USERS_PER_TEAM;
        (first..clients.len().min(first + USERS_PER_TEAM)).filter(|user| fate(*user) == Fate::Stays).count()
    };
    let leaves: usize = with_fate(Fate::Leaves).map(|(user, _)| witnesses(user) + 1).sum();

    let start = Instant::now();
    service.relays.kill(VICTIM);
    for (_, client) in with_fate(Fate::Leaves).chain(with_fate(Fate::Returns)) {
        service.crowd.disconnect(client);
    }
    let reconnect = |(user, _)| connect(service, user, user);
    let returned = with_fate(Fate::Returns).map(reconnect).collect::<io::Result<BTreeSet<_>>>()?;
    // A feed can repeat a record.
    let mut records = BTreeSet::new();
    service.crowd.expect((leaves + returned.len()) * ROOMS_PER_TEAM, |client, frame| match event_of(frame) {
        "presence" => returned.contains(&client),
        "leave" => staying.contains(&client) && frame.contains("leaver"),
        _ => {
            client == reader
                && frame.contains("wrs.feed.leave")
                && frame.contains("leaver")
                && records.insert(member(frame))
        }
    })?;
    Ok(start.elapsed())
}

/// The user and the source of a record.
fn member(record: &str) -> [Option<String>; 2] {
    let record: Value = serde_json::from_str(record).unwrap_or_default();
    ["/user", "/source/channel"].map(|field| record.pointer(field).map(Value::to_string))
}

/// The longest round trips of clients that have nothing to do with the members.
#[derive(Clone, Copy, Default)]
struct Stalls {
    /// A ping needs only the relay.
    ping: Duration,
    /// The receipt of a publish needs the engine too.
    publish: Duration,
}

impl Stalls {
    fn print(self, load: &str, outcome: &str) -> io::Result<()> {
        let [ping, publish] = [self.ping, self.publish].map(|stall| stall.as_millis());
        let measured = format!("ping {ping} ms, publish {publish} ms; {outcome}");
        print_row(&format!("Longest stall while {load}"), &format!("{} ms", ping.max(publish)), "≤ 250 ms", &measured)
    }
}

/// Runs `load` while one client of each of the relays pings, and another publishes.
fn probe<T>(relays: &[SocketAddr], load: impl FnOnce() -> io::Result<T>) -> io::Result<(Stalls, T)> {
    let has_ended = &AtomicBool::new(false);
    let ping = json!({ "op": "ping", "id": 1 });
    let publish =
        json!({ "op": "publish", "id": 1, "channel": format!("{}:probe", Namespace::Plain.name()), "data": "" });
    thread::scope(|scope| {
        let threads = [&ping, &publish].map(|operation| {
            let start = |relay: &SocketAddr| {
                let relay = *relay;
                scope.spawn(move || longest_trip(relay, operation, has_ended))
            };
            relays.iter().map(start).collect::<Vec<_>>()
        });
        let outcome = load();
        has_ended.store(true, Ordering::Relaxed);
        let [ping, publish] = threads.map(|threads| {
            threads.into_iter().try_fold(Duration::ZERO, |longest, thread| {
                io::Result::Ok(longest.max(thread.join().map_err(|_| io::Error::other("a probe has panicked"))??))
            })
        });
        let outcome = outcome?;
        Ok((Stalls { ping: ping?, publish: publish? }, outcome))
    })
}

fn longest_trip(relay: SocketAddr, operation: &Value, has_ended: &AtomicBool) -> io::Result<Duration> {
    let (mut crowd, mut longest) = (Crowd::new()?, Duration::ZERO);
    let request = [(crowd.connect(relay, None)?, operation.clone())];
    while !has_ended.load(Ordering::Relaxed) {
        let start = Instant::now();
        crowd.send(&request)?;
        crowd.expect(1, |_, frame| event_of(frame) == "ok")?;
        longest = longest.max(start.elapsed());
        sleep(PROBE_INTERVAL);
    }
    Ok(longest)
}
