//! Cells that compare the requests of a backend on one shard with Valkey, with an older release and with each other.

use std::io;

use wrs_benches::compressed::{SIZES, Sizes};
use wrs_benches::load::shipped::POST_LABEL;
use wrs_benches::{backend, payload};

use crate::clients::{self, Script};
use crate::relay::{Relay, messages};
use crate::run::{Run, print_ratio, print_row};
use crate::valkey::Valkey;
use crate::workload::{self, Sample, Workload};

const BACKENDS: usize = 64;
const READERS: usize = 16;
const HISTORIES: usize = 50;
const HISTORY_MESSAGES: usize = 1_000;
const PAGE_MESSAGES: usize = 100;

pub(crate) fn run(run: &Run) -> io::Result<()> {
    let start = |command| Relay::start(run, command, 1, 1);
    if let Some(program) = run.valkey().filter(|_| run.wants("post")) {
        let (relay, valkey) = (Relay::start_app(run, 1, 1)?, Valkey::start(run, program)?);
        let rounds = compare(run, relay.posts(BACKENDS)?, valkey.publishes(BACKENDS)?)?;
        print_efficiency(&format!("{POST_LABEL} to two subscribers ÷ Valkey `PUBLISH`"), "≥ 1.0", &rounds)?;
    }
    if let Some(command) = run.baseline().filter(|_| run.wants("single")) {
        let (relay, baseline) = (start(run.server())?, start(command)?);
        let rounds = compare(run, relay.plain_posts(1)?, baseline.plain_posts(1)?)?;
        let rates = rounds.iter().map(|(ours, theirs)| (ours.rate / 1e3, theirs.rate / 1e3));
        print_ratio(
            "POSTs with a channel token and 200 B of JSON from a single backend per second ÷ baseline",
            "≥ 1.5",
            "k/s",
            rates,
        )?;
        print_efficiency("The same per CPU-second", "", &rounds)?;
    }
    if run.wants("trigger") {
        let (pusher, relay) = (start(run.server())?, Relay::start_app(run, 1, 1)?);
        let rounds = compare(run, pusher.triggers(BACKENDS)?, relay.posts(BACKENDS)?)?;
        print_efficiency(&format!("Pusher trigger ÷ {POST_LABEL}"), "≥ 0.9", &rounds)?;
    }
    if let Some(program) = run.valkey().filter(|_| run.wants("catch-up")) {
        catch_up(run, &start(run.server())?, &Valkey::start(run, program)?)?;
    }
    if run.wants("compression") { compression() } else { Ok(()) }
}

fn compare(run: &Run, mut first: Workload, mut second: Workload) -> io::Result<Vec<(Sample, Sample)>> {
    run.alternate(|| first.sample(run.duration()), || second.sample(run.duration()))
}

/// Compares the work per CPU-second.
pub(crate) fn print_efficiency(name: &str, target: &str, rounds: &[(Sample, Sample)]) -> io::Result<()> {
    let rates = rounds.iter().map(|(first, second)| (1e3 / first.cpu_micros, 1e3 / second.cpu_micros));
    print_ratio(name, target, "k per CPU-second", rates)
}

fn catch_up(run: &Run, relay: &Relay, valkey: &Valkey) -> io::Result<()> {
    let settings =
        format!(r#"{{"pattern":"pub-sub","timeout":-1,"history":{{"size":{HISTORY_MESSAGES},"ttl":"1h"}}}}"#);
    let channels = relay.create(HISTORIES, &settings)?;
    let posts = channels.iter().map(|channel| {
        messages()
            .take(HISTORY_MESSAGES)
            .flat_map(|message| backend::post(&channel.id, &channel.token, &message))
            .collect()
    });
    let filler = relay.http(0, Script::cyclic(posts.collect(), clients::http_responses))?;
    workload::send(&mut [filler], HISTORY_MESSAGES, HISTORIES)?;
    valkey.fill(HISTORIES, HISTORY_MESSAGES)?;

    let newest = HISTORY_MESSAGES - PAGE_MESSAGES;
    for (name, first) in [("Read of the newest 100 messages ÷ Valkey", newest), ("The same from random positions", 0)]
    {
        let positions: Vec<(usize, usize)> =
            (0..HISTORIES).flat_map(|history| (first..=newest).map(move |before| (history, before))).collect();
        let reads = positions.iter().filter_map(|(history, before)| {
            let channel = channels.get(*history)?;
            Some(backend::read(&channel.id, &channel.token, &format!("-{}", HISTORY_MESSAGES - before)))
        });
        let readers = relay.clients(READERS, reads.collect(), clients::http_messages)?;
        let ours = Workload::new(relay.processes(), readers, PAGE_MESSAGES);
        print_efficiency(name, "≥ 1.2", &compare(run, ours, valkey.reads(READERS, &positions, PAGE_MESSAGES)?)?)?;
    }
    Ok(())
}

/// The core decides the sizes, so they are the same for every server.
fn compression() -> io::Result<()> {
    let mut largest = 0.0;
    for size in SIZES {
        let sizes = Sizes::of(&payload::pool(size)).map_err(io::Error::other)?;
        largest = f64::max(largest, sizes.many / sizes.zlib);
    }
    let name = "Compressed size for 100 subscribers ÷ zlib level 6";
    print_row(name, &format!("{largest:.2}"), "≤ 1.05", "the largest of five message sizes")
}
