//! The load in which the Redis of a relay with many shared channels restarts. It needs `redis-server` in `PATH`.

use std::io::{self, Write};
use std::time::Instant;

use serde_json::{Value, json};
use wrs_benches::load::driver::{self, unexpected};
use wrs_benches::load::server::Server;
use wrs_benches::load::shipped;

use crate::app::{API_TOKEN, AUTH, Scratch, jwt, wait_until};
use crate::client::{Client, frame};
use crate::probe::measure_with_token;
use crate::setup::{Outcome, Setup};

const CHANNELS: usize = 100_000;
/// Less than a connection's limit. The last channel of each connection is in the sample.
const PER_CONNECTION: usize = 250;
const SAMPLE_DATA: &str = "after the restart";

/// The number of topics that have a subscriber in the engine.
fn topics(engine: &Server) -> io::Result<usize> {
    let mut stream = driver::connect(engine.address)?;
    stream.write_all(b"INFO stats\r\nPING\r\n")?;
    let info = driver::read_until(&mut stream, Vec::new(), "+PONG")?;
    let count = |line: &str| match line.split_once(':')? {
        ("pubsub_channels" | "pubsubshard_channels", count) => count.parse::<usize>().ok(),
        _ => None,
    };
    Ok(String::from_utf8_lossy(&info).lines().filter_map(count).sum())
}

fn publish(backend: &mut Client, channels: &[&String], data: &str) -> io::Result<()> {
    let body = json!({"messages": [{"channels": channels, "data": data}]}).to_string();
    shipped::check_receipts(&backend.call("POST", &format!("/messages?auth={API_TOKEN}"), body.as_bytes())?)
}

fn subscribe(relay: &Server, user: usize, channels: &[String]) -> io::Result<Client> {
    let path = format!("/connect?token={}", jwt(&format!("user{user}"), Value::Null));
    let mut client = Client::websocket(relay.address, &path)?;
    let operation = |channel| frame(&json!({"op": "subscribe", "channel": channel}).to_string());
    client.write(&channels.iter().flat_map(operation).collect::<Vec<_>>())?;
    client.wait_for_subscriptions(channels.len()).map(|()| client)
}

/// Reads until each of the client's channels has reported its reset, and the sample's message has arrived.
fn read_recovery(client: &mut Client, channels: usize) -> io::Result<()> {
    let (mut gaps, mut has_sample) = (0, false);
    while gaps < channels || !has_sample {
        match client.message()? {
            event if event.starts_with(r#"{"event":"gap""#) => gaps += 1,
            message if message.contains(SAMPLE_DATA) => has_sample = true,
            other => return Err(unexpected(other.as_bytes())),
        }
    }
    Ok(())
}

/// A relay follows 100,000 shared channels with one message and one subscriber each. Its Redis is killed, and starts again empty.
pub(crate) fn restart(setup: &Setup) -> Outcome {
    let scratch = Scratch::new()?;
    let command = format!("redis-server --bind 127.0.0.1 --port {{port}} --save '' --dir '{}'", scratch.path(""));
    let engine = Server::start(&command, None, false, &[])?;
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    let room = json!({"pattern": "pub-sub", "shared": true, "history": true, "maxChannels": 1_000_000, "allow": allow});
    let (namespaces, url) = (json!({"room": room}).to_string(), format!("redis://{}", engine.address));
    let relay = setup.start_one(&[&AUTH[..], &[("WRS_NAMESPACES", &namespaces), ("WRS_ENGINE", &url)]].concat())?;

    let (channels, own_topics) = (shipped::channel_names("room", setup.scaled(CHANNELS)), topics(&engine)?);
    let (mut backend, mut subscribers) = (Client::connect(relay.address)?, Vec::new());
    for (user, channels) in channels.chunks(PER_CONNECTION).enumerate() {
        publish(&mut backend, &channels.iter().collect::<Vec<_>>(), "first")?;
        subscribers.push((subscribe(&relay, user, channels)?, channels.len()));
    }
    let sample: Vec<&String> = channels.chunks(PER_CONNECTION).filter_map(<[String]>::last).collect();
    measure_with_token(&relay, setup.shards, API_TOKEN, || {
        let start = Instant::now();
        let engine = engine.restart(&command)?;
        wait_until("all channels are followed again", || Ok(topics(&engine)? >= own_topics + channels.len()))?;
        let subscribed = start.elapsed();
        let mut backend = Client::connect(relay.address)?;
        wait_until("the sample is accepted", || Ok(publish(&mut backend, &sample, SAMPLE_DATA).is_ok()))?;
        subscribers.iter_mut().try_for_each(|(client, channels)| read_recovery(client, *channels))?;
        Ok(format!(
            "Redis had all {} subscriptions after {subscribed:.1?}. All channels had their gap, and {} a new message, after {:.1?}",
            channels.len(),
            sample.len(),
            start.elapsed()
        ))
    })
}
