//! Publishing to many rooms with a feed, compared with the same without one, and the feed's lag.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_benches::load::cluster::Cluster;
use wrs_benches::load::service::call;
use wrs_benches::load::shipped::POST_LABEL;
use wrs_benches::load::tokens::{API_TOKEN as TOKEN, AUTH, jwt, without_quotas};
use wrs_benches::report::{summary, two_decimals};

use crate::app::publishers;
use crate::driver::{self, Limits};
use crate::setup::{Setup, cyclic, retry};
use crate::wrs::{environment, request};

/// Each cell's name, and whether its rooms and its feed are durable.
pub(crate) const CELLS: [(&str, bool, bool); 3] =
    [("feed-memory", false, false), ("feed-memory-to-disk", false, true), ("feed-disk", true, true)];
const ROOMS: usize = 10_000;
const PUBLISHERS: usize = 64;
const WARM_UP: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const FEED: &str = "/channels/feed:bench";

struct Sample {
    /// Messages per second. With a feed, the time includes the wait until the feed has caught up.
    rate: f64,
    /// The longest time that a sampled message took from its room into the feed, at half of that rate.
    lag_ms: f64,
    lost: f64,
}

fn manage(address: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<Value> {
    request(address, method, &format!("{path}{}auth={TOKEN}", if path.contains('?') { '&' } else { '?' }), body)
}

fn metric(address: SocketAddr, name: &str) -> io::Result<f64> {
    let text = call(&mut driver::connect(address)?, address, "GET", &format!("/metrics?auth={TOKEN}"), "")?;
    Ok(text
        .lines()
        .filter(|line| line.starts_with(name))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum())
}

/// Reads the feed's newest record at intervals, until `is_done`.
fn longest_lag(address: SocketAddr, is_done: &AtomicBool) -> io::Result<f64> {
    let mut longest = 0.0_f64;
    while !is_done.load(Ordering::Relaxed) {
        let page = manage(address, "GET", &format!("{FEED}/messages?since=-1"), "")?;
        let time = |pointer| {
            page.pointer(pointer).and_then(Value::as_f64).ok_or_else(|| io::Error::other("the feed is empty"))
        };
        longest = longest.max(time("/data/0/time")? - time("/data/0/source/time")?);
        std::thread::sleep(PROBE_INTERVAL);
    }
    Ok(longest)
}

/// `feed` says whether the feed is durable, if there is one.
fn measure(setup: &Setup, are_rooms_durable: bool, feed: Option<bool>) -> io::Result<Sample> {
    let scratch = setup.scratch()?;
    let allow = json!([{"channels": "room:*", "may": ["send"]}]);
    let room = json!({"pattern": "pub-sub", "history": true, "durable": are_rooms_durable, "allow": allow});
    let namespaces = without_quotas(json!({"room": room}));
    let own = [&AUTH[..], &[("WRS_NAMESPACES", &namespaces)]].concat();
    let own: Vec<_> = own.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let cluster = Cluster::start(&setup.wrs, setup.server_core, 1, true, |node| {
        [environment(setup, &scratch, node), own.clone()].concat()
    })?;
    let address = cyclic(&cluster.nodes, 0)?.address;
    retry(|| manage(address, "POST", "/channels/room:0/messages", "first"))?;
    let mut publishers = publishers(address, &jwt("backend", Value::Null), PUBLISHERS, "room", ROOMS)?;
    let mut run = |rate, duration| driver::publish(&mut publishers, 1, rate, Limits { duration, messages: u64::MAX });
    // First use creates the rooms.
    while metric(address, "wrs_channels ")? < 0.999 * ROOMS as f64 {
        run(None, WARM_UP)?;
    }
    if let Some(is_durable) = feed {
        let (history, feed) = (json!({"size": 100_000, "bytes": "64MiB"}), json!({"channels": ["room:*"]}));
        manage(
            address,
            "PUT",
            FEED,
            &json!({"pattern": "pub-sub", "history": history, "durable": is_durable, "feed": feed}).to_string(),
        )?;
    }
    let catch_up = || {
        while metric(address, "wrs_feed_lag_messages")? > 0.0 {
            std::thread::sleep(PROBE_INTERVAL / 10);
        }
        io::Result::Ok(())
    };
    run(None, WARM_UP).and_then(|_| catch_up())?;
    let start = Instant::now();
    let confirmed = run(None, setup.duration)?.confirmed;
    catch_up()?;
    let (rate, is_done) = (confirmed as f64 / start.elapsed().as_secs_f64(), AtomicBool::new(false));
    if feed.is_none() {
        return Ok(Sample { rate, lag_ms: 0.0, lost: 0.0 });
    }
    // Warm up at the lower rate, so that the probe sees no record that was delayed by the saturated run.
    run(Some(rate / 2.0), WARM_UP)?;
    let lag_ms = std::thread::scope(|scope| {
        let probe = scope.spawn(|| longest_lag(address, &is_done));
        let published = run(Some(rate / 2.0), setup.duration);
        is_done.store(true, Ordering::Relaxed);
        published.and(probe.join().map_err(|_| io::Error::other("the probe panicked"))?)
    })?;
    Ok(Sample { rate, lag_ms, lost: metric(address, "wrs_feed_lost_total")? })
}

pub(crate) fn run(setup: &Setup) -> io::Result<()> {
    let mut cells = CELLS.into_iter().filter(|(name, ..)| setup.wants(name)).peekable();
    if cells.peek().is_some() {
        let head =
            "| Cell | Clients | Thousands per second without a feed | With a feed | Ratio | Longest lag ms | Lost |";
        writeln!(io::stdout(), "{head}\n|---|---|--:|--:|--:|--:|--:|")?;
    }
    for (name, are_rooms_durable, is_feed_durable) in cells {
        let round = |_| {
            Ok((measure(setup, are_rooms_durable, None)?, measure(setup, are_rooms_durable, Some(is_feed_durable))?))
        };
        let rounds = (0..setup.rounds).map(round).collect::<io::Result<Vec<_>>>()?;
        let column = |value: fn(&(Sample, Sample)) -> f64, show| {
            summary(&rounds.iter().map(value).collect::<Vec<_>>(), show).unwrap_or_default()
        };
        let (tenths, whole) = (|value| format!("{value:.1}"), |value| format!("{value:.0}"));
        let columns = [
            column(|(without, _)| without.rate / 1e3, tenths as fn(f64) -> String),
            column(|(_, with)| with.rate / 1e3, tenths),
            column(|(without, with)| with.rate / without.rate, two_decimals),
            column(|(_, with)| with.lag_ms, whole),
            column(|(_, with)| with.lost, whole),
        ];
        writeln!(io::stdout(), "| {name} | {PUBLISHERS} × {POST_LABEL} | {} |", columns.join(" | "))?;
    }
    Ok(())
}
