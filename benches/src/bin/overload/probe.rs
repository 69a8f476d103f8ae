//! Measures a server during a load.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use wrs_benches::load::server::Server;
use wrs_benches::load::wire::Wire;

use crate::client::{Channel, Client, frame};

/// The pause between two round trips of an echo client.
const INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Measurement {
    /// The largest resident size of the process since its start (`VmHWM`).
    pub peak_mib: u64,
    /// The longest round trip of an echo client.
    pub stall: Duration,
}

/// Runs `load` while echo clients measure their round trips. There are two for each shard, because the server picks their shards.
pub(crate) fn measure<T>(
    server: &Server,
    shards: usize,
    load: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Measurement, T)> {
    measure_with_token(server, shards, "", load)
}

/// Like [`measure`], on a server that requires this API token.
pub(crate) fn measure_with_token<T>(
    server: &Server,
    shards: usize,
    api_token: &str,
    load: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Measurement, T)> {
    measure_over(server, Wire::Plain, shards, api_token, load)
}

/// Like [`measure_with_token`], on a server that may require TLS.
pub(crate) fn measure_over<T>(
    server: &Server,
    wire: Wire,
    shards: usize,
    api_token: &str,
    load: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Measurement, T)> {
    let target = format!("/channels?auth={api_token}");
    let created = Client::connect_over(server.address, wire)?.call("POST", &target, br#"{"pattern":"echo"}"#)?;
    let path = Channel::parse(&created)?.path("connect", "");
    let clients: Vec<Client> =
        (0..2 * shards).map(|_| Client::websocket_over(server.address, wire, &path)).collect::<io::Result<_>>()?;
    run(server, clients, "ping", load)
}

/// Like [`measure_with_token`], with pings on `/connect`. They need no channel, so the load may delete all of them.
pub(crate) fn measure_with_pings<T>(
    server: &Server,
    shards: usize,
    api_token: &str,
    load: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Measurement, T)> {
    let connect = |_| {
        let mut client = Client::websocket(server.address, &format!("/connect?auth={api_token}"))?;
        client.message().map(|_hello| client)
    };
    run(server, (0..2 * shards).map(connect).collect::<io::Result<_>>()?, r#"{"op":"ping","id":1}"#, load)
}

fn run<T>(
    server: &Server,
    clients: Vec<Client>,
    ping: &str,
    load: impl FnOnce() -> io::Result<T>,
) -> io::Result<(Measurement, T)> {
    let is_over = &AtomicBool::new(false);
    let (stall, outcome) = thread::scope(|scope| {
        let threads: Vec<_> =
            clients.into_iter().map(|client| scope.spawn(|| longest_trip(client, ping, is_over))).collect();
        let outcome = load();
        is_over.store(true, Ordering::Relaxed);
        let mut stall = Duration::ZERO;
        for thread in threads {
            stall = stall.max(thread.join().map_err(|_| io::Error::other("an echo client panicked"))??);
        }
        io::Result::Ok((stall, outcome?))
    })?;
    Ok((Measurement { peak_mib: peak_mib(server)?, stall }, outcome))
}

fn longest_trip(mut client: Client, ping: &str, is_over: &AtomicBool) -> io::Result<Duration> {
    let mut longest = Duration::ZERO;
    while !is_over.load(Ordering::Relaxed) {
        let start = Instant::now();
        client.write(&frame(ping))?;
        client.message()?;
        longest = longest.max(start.elapsed());
        thread::sleep(INTERVAL);
    }
    Ok(longest)
}

fn peak_mib(server: &Server) -> io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process().0))?;
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib >> 10).ok_or_else(|| io::Error::other("the server has exited"))
}
