//! The loads of wildcard subscriptions. Their sizes scale with `--percent`.

use std::io;
use std::time::Instant;

use serde_json::{Value, json};
use wrs_benches::load::driver::unexpected;
use wrs_benches::load::server::Server;
use wrs_benches::payload;

use crate::app::{API_TOKEN, AUTH, jwt, metric, without_quotas};
use crate::client::{Client, connect_narrow, upgrade};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, Setup};

pub(crate) const CHANNELS: usize = 10_000;
const VALUE_SIZE: usize = 64;
/// The messages in one `POST /messages`.
const BATCH: usize = 500;

pub(crate) fn namespaces(has_history: bool) -> String {
    let history = if has_history { json!({"size": 1}) } else { json!(false) };
    let allow = json!([{"channels": "device:*", "may": ["receive", "send"]}]);
    let device =
        json!({"pattern": "pub-sub", "history": history, "wildcards": true, "maxSnapshot": 1_000_000, "allow": allow});
    without_quotas(json!({"device": device}))
}

fn start(setup: &Setup) -> io::Result<Server> {
    setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", &namespaces(true))]].concat())
}

pub(crate) fn wildcard_path(since: &str) -> String {
    format!("/connect?token={}&channels=device:*&since={since}", jwt("ada", Value::Null))
}

/// Publishes `data` to each channel, and waits for the receipts.
pub(crate) fn publish_to_all(server: &Server, channels: usize, data: &str) -> io::Result<()> {
    let mut backend = Client::connect(server.address)?;
    for first in (0..channels).step_by(BATCH) {
        let names: Vec<String> = (first..channels.min(first + BATCH)).map(|index| format!("device:{index}")).collect();
        let body = json!({"messages": [{"channels": names, "data": data}]}).to_string();
        let response = backend.call("POST", &format!("/messages?auth={API_TOKEN}"), body.as_bytes())?;
        if serde_json::from_slice::<Value>(&response)?.get("failed") != Some(&json!(0)) {
            return Err(unexpected(&response));
        }
    }
    Ok(())
}

/// The index at the end of a channel's name or a subject.
pub(crate) fn index_of(name: &str) -> Option<usize> {
    name.rsplit([':', '.']).next()?.parse().ok()
}

/// The index of a message's channel, or `None` for an event.
pub(crate) fn channel_of(message: &str) -> Option<usize> {
    index_of(message.strip_prefix(r#"{"channel":""#)?.split('"').next()?)
}

/// Reads until the first `synced` at which every channel's latest message contains `marker`. Returns the number of gaps.
fn read_snapshot(client: &mut Client, channels: usize, marker: &str) -> io::Result<usize> {
    let (mut is_current, mut gaps) = (vec![false; channels], 0);
    loop {
        let message = client.message()?;
        if let Some(entry) = channel_of(&message).and_then(|index| is_current.get_mut(index)) {
            *entry = message.contains(marker);
        } else if message.starts_with(r#"{"event":"gap""#) {
            gaps += 1;
        } else if message.starts_with(r#"{"event":"error""#) || message.contains(r#""truncated":true"#) {
            return Err(unexpected(message.as_bytes()));
        } else if message.starts_with(r#"{"event":"synced""#) && !is_current.contains(&false) {
            return Ok(gaps);
        }
    }
}

/// One client takes a snapshot of 100,000 values of 64 bytes.
pub(crate) fn snapshot(setup: &Setup) -> Outcome {
    let (server, channels, value) = (start(setup)?, setup.scaled(100_000), payload::text(VALUE_SIZE));
    publish_to_all(&server, channels, &value)?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let start = Instant::now();
        let gaps = read_snapshot(&mut Client::websocket(server.address, &wildcard_path("-1"))?, channels, &value)?;
        Ok(format!("{channels} values arrived in {:.1?}, with {gaps} gaps", start.elapsed()))
    })
}

/// A subscriber with a snapshot reads nothing while 10,000 channels get 300 MB. Then it must receive every latest value.
pub(crate) fn slow(setup: &Setup) -> Outcome {
    const PASSES: usize = 30;
    const SIZE: usize = 1_000;
    /// Twice the default of `WRS_SEND_BUFFER`, which the last batch may exceed.
    const UNSENT_MAX: usize = 8 << 20;
    /// Leaves room for the allocator and for messages between shards.
    const GROWTH_MAX: u64 = 32 << 20;
    let (server, channels) = (start(setup)?, setup.scaled(CHANNELS));
    let publish = |pass: usize| publish_to_all(&server, channels, &format!("{:<SIZE$}", format!("pass {pass}.")));
    (0..2).try_for_each(publish)?;
    measure_with_token(&server, setup.shards, API_TOKEN, || {
        let before = server.process().memory()?.anonymous;
        let mut client = Client::upgraded(connect_narrow(server.address, &upgrade(&wildcard_path("-1")))?)?;
        client.wait_for_subscriptions(1)?;
        let (mut unsent, mut growth) = (0, 0);
        for pass in 1..=PASSES {
            publish(pass)?;
            unsent = unsent.max(metric(&server, "wrs_unsent_bytes")?);
            growth = growth.max(server.process().memory()?.anonymous.saturating_sub(before));
        }
        let gaps = read_snapshot(&mut client, channels, &format!("pass {PASSES}."))?;
        let outcome = format!(
            "of {} MB, at most {} KiB were unsent and memory grew by {} KiB. All values arrived after {gaps} gaps",
            channels * PASSES * SIZE / 1_000_000,
            unsent >> 10,
            growth >> 10
        );
        if unsent <= UNSENT_MAX && growth <= GROWTH_MAX { Ok(outcome) } else { Err(io::Error::other(outcome)) }
    })
}
