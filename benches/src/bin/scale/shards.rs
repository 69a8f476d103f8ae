//! Cells that show how the costs of a channel, a subscription and a connection grow with the number of shards.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use wrs_benches::backend;
use wrs_benches::load::service::Room;
use wrs_benches::load::tokens::{API_TOKEN, AUTH};
use wrs_benches::load::{conn, driver, frame, pusher};

use crate::clients::{self, Script};
use crate::relay::{CHANNELS, Channel, PUB_SUB, Relay};
use crate::run::{Run, print_ratio};
use crate::workload::{self, Workload};

const SHARDS: usize = 64;
/// Enough channels that their memory is large beside the allocator's slack.
const MANY_CHANNELS: usize = 10_000;
/// Each warm-up opens new connections. Those of a single one would miss about a fifth of the 64 shards.
const WARM_UPS: usize = 4;
const CLIENTS: usize = 192;
/// The subscriptions that a client requests at once.
const WINDOW: usize = 8;
/// A client cycles through this many sets of channels, and leaves each when it is halfway round.
const SETS: usize = 4;
/// The patterns that other clients keep while wildcard subscriptions are measured.
const PATTERNS: usize = 10_000;
const PATTERNS_PER_CONNECTION: usize = 16;
/// With this many subscribers, every shard has one.
const RESIDENTS: usize = 320;
/// A service is idle when it uses less than `IDLE_CPU_MAX` in an `IDLE_INTERVAL`.
const IDLE_INTERVAL: Duration = Duration::from_millis(30);
const IDLE_CPU_MAX: Duration = Duration::from_millis(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn run(run: &Run) -> io::Result<()> {
    if run.wants("memory") || run.wants("subscribe") {
        let (many, one) = (Relay::start(run, run.server(), 1, SHARDS)?, Relay::start(run, run.server(), 1, 1)?);
        let ((on_many, many_bytes), (on_one, one_bytes)) = (fill(&many)?, fill(&one)?);
        if run.wants("memory") {
            print_ratio("Memory of a channel, 64 shards ÷ 1", "≤ 2", "B", [(many_bytes, one_bytes)].into_iter())?;
        }
        if run.wants("subscribe") {
            subscribe(run, "Pusher subscription to a new channel", pusher_clients(&many)?, pusher_clients(&one)?)?;
            let (many, one) = (multiplexed_clients(&many, &on_many)?, multiplexed_clients(&one, &on_one)?);
            subscribe(run, "`/connect` subscription to a new channel", many, one)?;
        }
    }
    if run.wants("wildcard") {
        wildcards(run)?;
    }
    if run.wants("connect") {
        connect(run, &Relay::start(run, run.server(), 1, SHARDS)?, "64 shards", "≤ 2")?;
        connect(run, &Relay::start(run, run.server(), 3, 16)?, "3 nodes × 16 shards", "≤ 2.5")?;
    }
    Ok(())
}

/// Creates many channels. Returns them and the bytes that each takes.
fn fill(relay: &Relay) -> io::Result<(Vec<Channel>, f64)> {
    // The first channels make every shard touch all its receive buffers, of which glommio has 128 per shard.
    (0..WARM_UPS).try_for_each(|_| relay.create(MANY_CHANNELS, PUB_SUB).map(drop))?;
    let (before, channels) = (relay.memory()?, relay.create(MANY_CHANNELS, PUB_SUB)?);
    Ok((channels, relay.memory()?.saturating_sub(before) as f64 / MANY_CHANNELS as f64))
}

fn subscribe(run: &Run, what: &str, mut many: Workload, mut one: Workload) -> io::Result<()> {
    let rounds = run.alternate(|| many.sample(run.duration()), || one.sample(run.duration()))?;
    let name = format!("CPU of a {what}, 64 shards ÷ 1");
    print_ratio(&name, "≤ 4", "µs", rounds.iter().map(|(many, one)| (many.cpu_micros, one.cpu_micros)))
}

fn pusher_clients(relay: &Relay) -> io::Result<Workload> {
    cycling_clients(relay, pusher::PATH, |verb, channel| {
        Some(backend::pusher_command(verb, &format!("user-{channel}")))
    })
}

fn multiplexed_clients(relay: &Relay, channels: &[Channel]) -> io::Result<Workload> {
    // A token in the URL keeps a connection open until its first subscription.
    let path = format!("/connect?token={}", channels.last().map_or("", |channel| &channel.token));
    cycling_clients(relay, &path, |verb, index| {
        let Channel { id, token } = channels.get(index)?;
        Some(match verb {
            "subscribe" => json!({ "op": verb, "channel": id, "token": token }).to_string(),
            _ => json!({ "op": verb, "channel": id }).to_string(),
        })
    })
}

fn wildcards(run: &Run) -> io::Result<()> {
    let path = format!("/connect?auth={API_TOKEN}");
    let command = |verb: &str, user: usize| json!({ "op": verb, "channel": format!("user:{user}:*") }).to_string();
    let start = |shards: usize| -> io::Result<_> {
        let shards = shards.to_string();
        let namespaces = r#"{"user":{"pattern":"pub-sub","wildcards":true}}"#;
        let settings = [&AUTH[..], &[("WRS_SHARDS", &shards), ("WRS_NAMESPACES", namespaces)]].concat();
        let relay = Relay::start_with(run, run.server(), 1, true, &settings)?;
        let resident = |first: usize| {
            let mut frames = Vec::new();
            let users = (first..).take(PATTERNS_PER_CONNECTION);
            for user in users {
                frame::text(command("subscribe", user).as_bytes(), &mut frames);
            }
            relay.websocket(0, &path, Script::cyclic(vec![frames], clients::subscriptions))
        };
        let residents = (0..PATTERNS).step_by(PATTERNS_PER_CONNECTION).map(resident);
        let mut residents = residents.collect::<io::Result<Vec<_>>>()?;
        workload::send(&mut residents, PATTERNS_PER_CONNECTION, 1)?;
        let cycling = cycling_clients(&relay, &path, |verb, user| Some(command(verb, PATTERNS + user)))?;
        Ok((cycling, residents, relay))
    };
    let (many, _residents_of_many, _many) = start(SHARDS)?;
    let (one, _residents_of_one, _one) = start(1)?;
    subscribe(run, "wildcard subscription beside 10,000 patterns", many, one)
}

/// Clients that subscribe to channels of their own and leave earlier ones. `command` gets a verb and the index of a channel.
fn cycling_clients(relay: &Relay, path: &str, command: impl Fn(&str, usize) -> Option<String>) -> io::Result<Workload> {
    let request = |client: usize, set: usize| {
        let first = |set: usize| (client * SETS + set % SETS) * WINDOW;
        let mut frames = Vec::new();
        for (new, old) in (first(set)..).zip(first(set + SETS / 2)..).take(WINDOW) {
            let commands = command("unsubscribe", old).into_iter().chain(command("subscribe", new));
            for command in commands {
                frame::text(command.as_bytes(), &mut frames);
            }
        }
        frames
    };
    let script = |client| Script::cyclic((0..SETS).map(|set| request(client, set)).collect(), clients::subscriptions);
    let clients = (0..CLIENTS).map(|client| relay.websocket(0, path, script(client)));
    Ok(Workload::new(relay.processes(), clients.collect::<io::Result<_>>()?, WINDOW))
}

fn connect(run: &Run, relay: &Relay, layout: &str, target: &str) -> io::Result<()> {
    let (new, active) = (relay.create(CHANNELS, PUB_SUB)?, relay.create(1, PUB_SUB)?);
    let active: Vec<Channel> = active.into_iter().cycle().take(CHANNELS).collect();
    let residents = active.iter().take(RESIDENTS).enumerate().map(|(node, channel)| relay.subscriber(node, channel));
    let _residents = residents.collect::<io::Result<Vec<_>>>()?;
    let rounds = run.alternate(|| connect_and_close(relay, &new), || connect_and_close(relay, &active))?;
    print_ratio(&format!("CPU of a connection, new ÷ active channel, {layout}"), target, "µs", rounds.into_iter())
}

/// Opens a WebSocket to each channel and closes them all. Returns the CPU time of each in microseconds.
fn connect_and_close(relay: &Relay, channels: &[Channel]) -> io::Result<f64> {
    let before = relay.cpu()?;
    let open = |(node, channel): (usize, &Channel)| {
        let room = Room::plain(relay.address(node)?, channel.path());
        let mut stream = driver::connect(room.address)?;
        // A reset leaves no socket in TIME_WAIT, which would use up the local ports.
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
        stream.write_all(conn::request(&room).as_bytes()).map(|()| stream)
    };
    let streams: io::Result<Vec<TcpStream>> = while_stopped(relay, || channels.iter().enumerate().map(open).collect())?;
    let streams = streams?;
    for mut stream in &streams {
        let mut head = [0; 1024];
        let length = stream.read(&mut head)?;
        conn::check(head.get(..length).unwrap_or_default())?;
    }
    while_stopped(relay, || drop(streams))?;
    Ok(cpu_when_idle(relay)?.saturating_sub(before).as_secs_f64() * 1e6 / channels.len() as f64)
}

/// Stops the servers during `work`, so that they then handle all of it at once, whatever the speed of the load generator.
fn while_stopped<T>(relay: &Relay, work: impl FnOnce() -> T) -> io::Result<T> {
    let pids: Vec<Pid> =
        relay.processes().iter().filter_map(|process| Pid::from_raw(process.0.try_into().ok()?)).collect();
    let signal = |signal| pids.iter().try_for_each(|pid| kill_process(*pid, signal));
    signal(Signal::STOP)?;
    let result = work();
    signal(Signal::CONT)?;
    Ok(result)
}

fn cpu_when_idle(relay: &Relay) -> io::Result<Duration> {
    let (start, mut earlier) = (Instant::now(), relay.cpu()?);
    while start.elapsed() < IDLE_TIMEOUT {
        sleep(IDLE_INTERVAL);
        let now = relay.cpu()?;
        if now.saturating_sub(std::mem::replace(&mut earlier, now)) < IDLE_CPU_MAX {
            return Ok(now);
        }
    }
    Err(io::Error::other("the servers did not become idle"))
}
