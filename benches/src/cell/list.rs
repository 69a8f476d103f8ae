//! The named cells of the socket benchmark.

use super::echo::Echo;
use super::fanout::Fanout;
use super::{Work, handshake, idle, push_pull, readers, rest};
use crate::load::wire::Wire;

/// Messages per write of a publisher: one at a time, and a burst that a server can coalesce.
const WRITES: [(&str, usize); 2] = [("single", 1), ("burst", 32)];

/// Every cell with its name.
pub fn cells() -> Vec<(String, Work)> {
    let mut cells = messages();
    cells.push(("push-pull-10x64".into(), Work::PushPull(push_pull::PushPull { workers: 10, size: 64, window: 32 })));
    cells.push(("idle-plain".into(), Work::Idle(idle::Idle { clients: 9000, wire: Wire::Plain })));
    cells.push(("idle-tls".into(), Work::Idle(idle::Idle { clients: 9000, wire: Wire::Tls })));
    for (name, abrupt) in [("handshake-clean", false), ("handshake-abrupt", true)] {
        cells.push((name.into(), Work::Handshake(handshake::Handshake { clients: 32, abrupt, missed: 0 })));
    }
    let resume = handshake::Handshake { clients: 32, abrupt: false, missed: 10 };
    cells.push(("resume-10".into(), Work::Handshake(resume)));
    cells.extend(readers());
    cells.extend(multiplexed());
    for (verb, call) in [("get", rest::Call::Get), ("post", rest::Call::Create)] {
        cells.push((format!("rest-{verb}"), Work::Rest(rest::Rest { call, clients: 8, depth: 1, present: 1_000 })));
    }
    cells
}

/// Fan-out and echo.
fn messages() -> Vec<(String, Work)> {
    let mut cells = Vec::new();
    for size in [64, 1024] {
        for subscribers in [100, 1000] {
            cells.extend(fanouts("", subscribers, size, Wire::Plain));
        }
    }
    for size in [64, 1024] {
        cells.push((format!("echo-{size}"), Work::Echo(Echo { clients: 50, size, window: 8, wire: Wire::Plain })));
    }
    for (name, wire) in [("tls", Wire::Tls), ("deflate", Wire::Deflate)] {
        for size in [64, 1024] {
            cells.extend(fanouts(&format!("{name}-"), 100, size, wire));
            cells.push((format!("{name}-echo-{size}"), Work::Echo(Echo { clients: 50, size, window: 8, wire })));
        }
    }
    cells
}

/// One fan-out load, once for each entry of [`WRITES`].
fn fanouts(prefix: &str, subscribers: usize, size: usize, wire: Wire) -> [(String, Work); 2] {
    WRITES.map(|(name, window)| {
        let work = Work::Fanout(Fanout { wire, ..Fanout::plain(subscribers, size, window) });
        (format!("{prefix}fanout-{subscribers}x{size}-{name}"), work)
    })
}

/// Fan-out over `/connect`. Each cell directly follows its baseline with raw WebSockets.
fn multiplexed() -> impl Iterator<Item = (String, Work)> {
    // A message of 64 B is this long as an object on `/connect`, so both kinds receive frames of the same size.
    const OBJECT_BYTES: usize = 150;
    let kinds = [("plain", readers::By::Socket, OBJECT_BYTES), ("connect", readers::By::Multiplexed, 64)];
    WRITES.into_iter().flat_map(move |(writes, window)| {
        kinds.map(|(name, by, size)| {
            let work = Work::Readers(readers::Readers { by, readers: 1_000, size, window, history: false });
            (format!("readers-objects-{writes}-{name}"), work)
        })
    })
}

fn readers() -> impl Iterator<Item = (String, Work)> {
    let transports = [
        ("plain", readers::By::Socket, false),
        ("pusher", readers::By::Pusher, false),
        ("kept", readers::By::Socket, true),
        ("events", readers::By::Events, true),
        ("polls", readers::By::Polls, true),
    ];
    let loads = [100, 1000].into_iter().flat_map(|readers| WRITES.map(|writes| (readers, writes)));
    loads.flat_map(move |(readers, (writes, window))| {
        transports.map(|(name, by, history)| {
            let work = Work::Readers(readers::Readers { by, readers, size: 64, window, history });
            (format!("readers-{readers}-{writes}-{name}"), work)
        })
    })
}

/// Returns the name of the cell that this one is compared with, if any.
pub fn base(cell: &str) -> Option<String> {
    let (load, transport) = cell.strip_prefix("readers-")?.rsplit_once('-')?;
    (transport != "plain").then(|| format!("readers-{load}-plain"))
}
