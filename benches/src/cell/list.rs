//! The cells of the socket bench, by name.

use super::echo::Echo;
use super::fanout::Fanout;
use super::{Work, handshake, idle, latency, push_pull, readers, rest};
use crate::load::wire::Wire;

/// Every cell with its name.
pub fn cells() -> Vec<(String, Work)> {
    let mut cells = messages();
    cells.extend(scales());
    cells.push(("push-pull-10x64".into(), Work::PushPull(push_pull::PushPull { workers: 10, size: 64, window: 32 })));
    for (subscribers, rate) in [(10, 10_000), (20, 1_000), (100, 1_000), (100, 16_000), (1000, 100)] {
        let work = Work::Latency(latency::Latency { subscribers, size: 64, rate, stalled: 0 });
        cells.push((format!("latency-{subscribers}x{rate}"), work));
    }
    // The same load twice: alone, and beside clients that never read and are to be cut off.
    for stalled in [0, 5] {
        let work = Work::Latency(latency::Latency { subscribers: 50, size: 16 * 1024, rate: 1_000, stalled });
        cells.push((format!("stalled-{stalled}"), work));
    }
    cells.push(("idle-plain".into(), Work::Idle(idle::Idle { clients: 9000, wire: Wire::Plain })));
    cells.push(("idle-tls".into(), Work::Idle(idle::Idle { clients: 9000, wire: Wire::Tls })));
    for (name, abrupt) in [("handshake-clean", false), ("handshake-abrupt", true)] {
        cells.push((name.into(), Work::Handshake(handshake::Handshake { clients: 32, abrupt, missed: 0 })));
    }
    let resume = handshake::Handshake { clients: 32, abrupt: false, missed: 10 };
    cells.push(("resume-10".into(), Work::Handshake(resume)));
    cells.extend(readers());
    for (name, depth) in [("", 1), ("-pipelined", 16)] {
        for present in [1, 100_000] {
            for (verb, call) in [("get", rest::Call::Get), ("post", rest::Call::Create)] {
                let work = Work::Rest(rest::Rest { call, clients: 8, depth, present });
                cells.push((format!("rest-{verb}{name}-{present}"), work));
            }
        }
    }
    cells
}

/// Fan-out and echo.
fn messages() -> Vec<(String, Work)> {
    let mut cells = Vec::new();
    for size in [64, 1024] {
        for (subscribers, window) in [(10, 32), (100, 32), (1000, 8)] {
            cells
                .push((format!("fanout-{subscribers}x{size}"), Work::Fanout(Fanout::plain(subscribers, size, window))));
        }
    }
    for size in [64, 1024] {
        cells.push((format!("echo-{size}"), Work::Echo(Echo { clients: 50, size, window: 8, wire: Wire::Plain })));
    }
    for (size, clients) in [(16_000, 50), (100_000, 10), (640_000, 10)] {
        cells.push((format!("large-{size}"), Work::Echo(Echo { clients, size, window: 1, wire: Wire::Plain })));
    }
    cells.push(("ping-pong".into(), Work::Echo(Echo { clients: 1, size: 64, window: 1, wire: Wire::Plain })));
    cells.push(("busy-4000".into(), Work::Fanout(Fanout { channels: 4000, ..Fanout::plain(1, 64, 8) })));
    for (name, wire) in [("tls", Wire::Tls), ("deflate", Wire::Deflate)] {
        for size in [64, 1024] {
            let fanout = Fanout { wire, ..Fanout::plain(100, size, 32) };
            cells.push((format!("{name}-fanout-100x{size}"), Work::Fanout(fanout)));
            cells.push((format!("{name}-echo-{size}"), Work::Echo(Echo { clients: 50, size, window: 8, wire })));
        }
    }
    cells
}

/// One dimension grows tenfold from cell to cell, while the others stay.
fn scales() -> impl Iterator<Item = (String, Work)> {
    let subscribers = [10, 100, 1000].map(|count| ("subscribers", count, Fanout::plain(count, 64, 8)));
    let channels =
        [40, 400, 4000].map(|channels| ("channels", channels, Fanout { channels, ..Fanout::plain(1, 64, 8) }));
    let sizes = [64, 640, 6400, 64_000, 640_000].map(|size| ("size", size, Fanout::plain(10, size, 2)));
    let all = subscribers.into_iter().chain(channels).chain(sizes);
    all.map(|(what, count, work)| (format!("scale-{what}-{count}"), Work::Fanout(work)))
}

/// The ways to read, each right behind the one that it is compared with.
fn readers() -> impl Iterator<Item = (String, Work)> {
    let ways = [
        ("plain", readers::By::Socket, false, [32, 8]),
        ("pusher", readers::By::Pusher, false, [32, 8]),
        ("kept", readers::By::Socket, true, [32, 8]),
        ("events", readers::By::Events, true, [32, 8]),
        ("events-one", readers::By::Events, true, [1, 1]),
        ("polls", readers::By::Polls, true, [32, 8]),
        ("polls-one", readers::By::Polls, true, [1, 1]),
    ];
    [100, 1000].into_iter().enumerate().flat_map(move |(at, readers)| {
        ways.map(|(name, by, history, windows)| {
            let window = windows.get(at).copied().unwrap_or(1);
            let work = Work::Readers(readers::Readers { by, readers, size: 64, window, history });
            (format!("readers-{readers}-{name}"), work)
        })
    })
}

/// The cell beside which this one is to be seen.
pub fn base(cell: &str) -> Option<String> {
    if cell.starts_with("scale-") {
        return cell.strip_suffix('0').map(str::to_owned);
    }
    let (readers, way) = cell.strip_prefix("readers-")?.split_once('-')?;
    let base = match way {
        "kept" | "pusher" => "plain",
        "events" => "kept",
        _ => return None,
    };
    Some(format!("readers-{readers}-{base}"))
}
