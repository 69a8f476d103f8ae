//! Each shard publishes to many channels at once, more than fits into one message to the storage leader.

use serde_json::{Value, json};

use super::connection::Connection;
use super::context::{Channel, Context, text};
use super::driver::Driver;
use super::saturation;
use crate::sim::MILLI;

const NODES: usize = 3;
const SHARDS: usize = 2;
const CHANNELS: usize = 7;
/// The number of messages in a request and their size. The first exceeds a shard's limit for writes, and the second that for bytes.
const REQUESTS: [(usize, usize); 2] = [(150, 10), (40, 3_000)];
const TICKS_MAX: usize = 500;

/// Publishes the messages in one request, each to the next channel. Returns their cursors.
fn publish(
    driver: &mut Driver,
    target: (usize, usize),
    channels: &[Channel],
    messages: &[String],
) -> Result<Vec<String>, String> {
    let entries = messages.iter().zip(channels.iter().cycle()).map(|(data, channel)| channel.batch_entry(data));
    let body = json!({"messages": entries.collect::<Vec<Value>>()}).to_string();
    let mut connection = Connection::request(&mut driver.cx.world, target, "POST /messages", "", &body);
    for _ in 0..TICKS_MAX {
        if let Some(reply) = connection.reply(&mut driver.cx.world) {
            ensure!(reply.body["failed"] == 0, "{target:?} got {reply:?}");
            let results = reply.body["data"].as_array().into_iter().flatten();
            return Ok(results.map(|result| text(&result["cursor"])).collect());
        }
        driver.step(10 * MILLI)?;
    }
    Err(format!("{target:?} got no response"))
}

/// Runs nodes that speak this version of the cluster protocol. Returns how many batches of writes have crossed nodes.
///
/// # Errors
/// A history differs from the order of the messages, or from their receipts.
pub fn run(seed: u64) -> Result<u64, String> {
    let mut driver = Driver::new(Context::new(saturation::world(seed)));
    let settings = json!({"pattern": "pub-sub", "durable": true, "history": {"size": 1_000, "bytes": "8MiB"}});
    let mut channels = Vec::new();
    for _ in 0..CHANNELS {
        let channel = Channel::from_response(&driver.request(None, "POST /channels", &settings.to_string())?);
        driver.request(None, &format!("POST {}", channel.path("/messages")), "first")?;
        channels.push(channel);
    }

    let mut expected = vec![Vec::new(); CHANNELS];
    for target in (0..NODES).flat_map(|node| (0..SHARDS).map(move |shard| (node, shard))) {
        let (count, size) = REQUESTS[target.1];
        let messages: Vec<String> = (0..count).map(|index| format!("{target:?} {index:size$}")).collect();
        let cursors = publish(&mut driver, target, &channels, &messages)?;
        for (index, confirmed) in cursors.into_iter().zip(messages).enumerate() {
            expected[index % CHANNELS].push(confirmed);
        }
    }

    for (channel, expected) in channels.iter().zip(expected) {
        let page = driver.request(None, &format!("GET {}&since=all&limit=1000", channel.path("/messages")), "")?;
        let messages = page["data"].as_array().into_iter().flatten().skip(1);
        let stored: Vec<_> = messages.map(|message| (text(&message["cursor"]), text(&message["data"]))).collect();
        ensure!(stored == expected, "{channel:?} has {stored:?}, not {expected:?}");
    }
    Ok(driver.cx.world.state.remote_write_batches())
}
