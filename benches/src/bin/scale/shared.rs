//! Cells for shared channels: a relay's memory, and the CPU time of relays and their engine.

use std::io;
use std::ops::Range;
use std::time::Duration;

use serde_json::json;
use wrs_benches::backend;
use wrs_benches::load::driver::{self, Connection, Limits};
use wrs_benches::load::frame;
use wrs_benches::load::shipped::{POST_LABEL, channel_names};
use wrs_benches::load::tokens::{API_TOKEN, AUTH, without_quotas};
use wrs_benches::report::summary;

use crate::clients::{self, Script};
use crate::relay::{Relay, messages};
use crate::requests::print_efficiency;
use crate::run::{Run, print_ratio, print_row};
use crate::valkey::Valkey;
use crate::workload::{self, SUBSCRIBERS, Sample, Workload};

pub(crate) const BACKENDS: usize = 64;
pub(crate) const HISTORY_MESSAGES: usize = 100;
/// Channels are drawn at random, and this many messages for each fill almost all histories.
const WARM_UP_MESSAGES: usize = 120;
/// Less than a connection's limit.
const SUBSCRIPTIONS_PER_CONNECTION: usize = 250;
const RELAYS_MAX: usize = 8;
const CLUSTER_NODES: usize = 3;

pub(crate) fn run(run: &Run) -> io::Result<()> {
    let Some(program) = run.valkey() else { return Ok(()) };
    if run.wants("shared-memory") {
        memory(run, &Valkey::start(run, program)?)?;
    }
    if run.wants("shared-relays") {
        relays(run, program)?;
    }
    if run.wants("shared-publish") {
        let mut shared = Service::start(run, Some(program), CLUSTER_NODES, SUBSCRIBERS)?;
        let mut cluster = Service::start(run, None, CLUSTER_NODES, SUBSCRIBERS)?;
        let rounds = run.alternate(|| shared.load.sample(run.duration()), || cluster.load.sample(run.duration()))?;
        let name = format!("{POST_LABEL} to a shared channel, 3 relays and engine ÷ history on 3 nodes");
        print_efficiency(&name, "≥ 0.5", &rounds)?;
    }
    Ok(())
}

/// Starts independent relays that share the namespace `bench` in an engine. Without an engine, they form a cluster.
pub(crate) fn start_relays(run: &Run, engine: Option<&Valkey>, count: usize) -> io::Result<Relay> {
    start_relays_with(run, engine, count, &[])
}

/// Like [`start_relays`], with further variables.
pub(crate) fn start_relays_with(
    run: &Run,
    engine: Option<&Valkey>,
    count: usize,
    more: &[(&str, &str)],
) -> io::Result<Relay> {
    let namespaces = json!({ "bench": {
        "pattern": "pub-sub",
        "shared": engine.is_some(),
        "history": { "size": HISTORY_MESSAGES, "ttl": "1h" },
        "timeout": "1h",
        "maxChannels": 1_000_000,
        "allow": [{ "channels": "bench:*", "may": ["receive", "send"] }],
    }});
    let (namespaces, url) = (without_quotas(namespaces), engine.map(Valkey::url).unwrap_or_default());
    let settings = [&AUTH[..], &[("WRS_NAMESPACES", &namespaces), ("WRS_ENGINE", &url)], more].concat();
    Relay::start_with(run, run.server(), count, engine.is_none(), &settings)
}

pub(crate) fn name(channel: usize) -> String {
    format!("bench:{channel}")
}

/// One request for each channel. It has no key, whose memory would count as the channel's.
fn posts(channels: Range<usize>) -> Vec<Vec<u8>> {
    channels.zip(messages()).map(|(channel, message)| backend::post(&name(channel), API_TOKEN, &message)).collect()
}

/// Publishes one message to each channel.
fn publish_once(relay: &Relay, channels: Range<usize>) -> io::Result<()> {
    let limits = Limits { duration: Duration::MAX, messages: channels.len() as u64 };
    let scripts = Script::taking_turns(posts(channels), BACKENDS, clients::http_responses);
    let mut backends = scripts.map(|script| relay.http(0, script)).collect::<io::Result<Vec<_>>>()?;
    driver::publish(&mut backends, 1, None, limits).map(drop)
}

/// Publishes to the channels and then subscribes to them, on few connections so that those take little memory.
fn use_channels(relay: &Relay, channels: Range<usize>) -> io::Result<Vec<Connection>> {
    publish_once(relay, channels.clone())?;
    let subscribe = |channel| {
        let mut request = Vec::new();
        frame::text(json!({ "op": "subscribe", "channel": name(channel) }).to_string().as_bytes(), &mut request);
        request
    };
    let connect = |requests: &[Vec<u8>]| {
        let script = Script::cyclic(requests.to_vec(), clients::subscriptions);
        let mut client = relay.websocket(0, &format!("/connect?auth={API_TOKEN}"), script)?;
        workload::send(std::slice::from_mut(&mut client), 1, requests.len()).map(|()| client)
    };
    channels.map(subscribe).collect::<Vec<_>>().chunks(SUBSCRIPTIONS_PER_CONNECTION).map(connect).collect()
}

/// Adds channels to the engine through another relay. Returns that relay's CPU time for each in microseconds.
fn fill(run: &Run, engine: &Valkey, channels: Range<usize>) -> io::Result<f64> {
    let relay = start_relays(run, Some(engine), 1)?;
    let (before, count) = (relay.cpu()?, channels.len());
    publish_once(&relay, channels)?;
    Ok(relay.cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / count as f64)
}

fn memory(run: &Run, engine: &Valkey) -> io::Result<()> {
    let [few, many, others] = [1, 10, 100].map(|factor| factor * run.shared_channels());
    let print = |name: &str, target, first: u64, second: u64| {
        print_ratio(name, target, "MB", [(first as f64 / 1e6, second as f64 / 1e6)].into_iter())
    };
    let running = start_relays(run, Some(engine), 1)?;
    let _subscribers = use_channels(&running, 0..few)?;
    let alone = running.memory()?;

    let engine_before = engine.info("used_memory:")?;
    let creation_micros = fill(run, engine, many + few..many + few + others)?;
    let (after, keys) = (running.memory()?, engine.info("db0:keys=")?);
    if keys < (few + others) as u64 {
        return Err(io::Error::other(format!("the engine has only {keys} keys")));
    }
    let engine_bytes = engine.info("used_memory:")?.saturating_sub(engine_before) / others as u64;
    print(
        &format!("Memory of a relay with {few} channels, after ÷ before the engine gets {others} others"),
        "≤ 1.1",
        after,
        alone,
    )?;

    let new = start_relays(run, Some(engine), 1)?;
    let _subscribers = use_channels(&new, few..2 * few)?;
    let with_few = new.memory()?;
    print("The same for a relay that starts afterwards", "≤ 1.1", with_few, alone)?;
    let _subscribers = use_channels(&new, 2 * few..many + few)?;
    let with_many = new.memory()?;
    print(&format!("Memory of that relay, {many} ÷ {few} channels"), "", with_many, with_few)?;
    let relay_bytes = with_many.saturating_sub(with_few) / (many - few) as u64;
    print_row("Memory of a shared channel in a relay", &format!("{relay_bytes} B"), "", "with one subscription")?;
    print_row("Memory of a shared channel in the engine", &format!("{engine_bytes} B"), "", "with one message")?;
    print_row(
        "CPU of a POST to a channel that is new to the relay",
        &format!("{creation_micros:.1} µs"),
        "",
        "without the engine",
    )
}

/// Relays with full histories, and their load.
struct Service {
    load: Workload,
    _relays: Relay,
    _engine: Option<Valkey>,
}

impl Service {
    /// The `subscribers` of each channel are on different relays. Their total is the same for every service.
    fn start(run: &Run, engine: Option<&str>, count: usize, subscribers: usize) -> io::Result<Service> {
        let engine = engine.map(|program| Valkey::start(run, program)).transpose()?;
        let relays = start_relays(run, engine.as_ref(), count)?;
        let channels = (run.shared_channels() * SUBSCRIBERS).div_ceil(subscribers);
        let subscribe = |index: usize| relays.user(index, &name(index / subscribers));
        let connections = (0..channels * subscribers).map(subscribe).collect::<io::Result<_>>()?;
        let backends = relays.backends(BACKENDS, &channel_names("bench", channels))?;
        let mut load = Workload::new(relays.processes(), backends, 1)
            .with_subscribers(connections, subscribers)
            .with_engine(engine.as_ref().map(Valkey::process));
        load.warm_up(channels * WARM_UP_MESSAGES)?;
        Ok(Service { load, _relays: relays, _engine: engine })
    }
}

fn relays(run: &Run, program: &str) -> io::Result<()> {
    let start = |count, subscribers| Service::start(run, Some(program), count, subscribers);
    let (mut two, mut four) = (start(2, SUBSCRIBERS)?, start(4, SUBSCRIBERS)?);
    let (mut eight, mut broadcast) = (start(RELAYS_MAX, SUBSCRIBERS)?, start(RELAYS_MAX, RELAYS_MAX)?);
    let time = run.duration();
    let rounds = run.repeat(|| {
        Ok([
            two.load.sample(time)?,
            four.load.sample(time)?,
            eight.load.sample(time)?,
            eight.load.sample_one_client(time)?,
            broadcast.load.sample(time)?,
        ])
    })?;
    let rows = [
        ("2 relays", SUBSCRIBERS),
        ("4 relays", SUBSCRIBERS),
        ("8 relays", SUBSCRIBERS),
        ("8 relays, one POST at a time", SUBSCRIBERS),
        ("8 relays, a subscriber on each", RELAYS_MAX),
    ];
    for (index, (layout, subscribers)) in rows.into_iter().enumerate() {
        let micros = |part: &dyn Fn(&Sample) -> f64| {
            let values: Vec<f64> = rounds.iter().filter_map(|round| round.get(index)).map(part).collect();
            summary(&values, |value| format!("{value:.1}")).unwrap_or_default()
        };
        let delivery = micros(&|sample| sample.cpu_micros / subscribers as f64);
        let relays = micros(&|sample| sample.cpu_micros - sample.engine_micros);
        let parts =
            format!("per {POST_LABEL}: relays {relays} µs, engine {} µs", micros(&|sample| sample.engine_micros));
        print_row(&format!("CPU per delivery with the engine, {layout}"), &format!("{delivery} µs"), "", &parts)?;
    }
    Ok(())
}
