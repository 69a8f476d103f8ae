//! Invariant: a channel works for a whole timeout after its last use, whichever node knew of that use. It expires in the end.

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;

use super::{NODES, SHARDS, Stage};
use crate::sim::cluster::data_directory::DiskHealth;
use crate::sim::cluster::durable::connection::Connection;
use crate::sim::cluster::durable::context::text;
use crate::sim::stage::servers::Servers;
use crate::sim::{MILLI, Partition, SECOND};

/// It exceeds the time that the cluster needs to evict a node.
const TIMEOUT: u64 = 12 * SECOND;
/// It ends before a node without a lease closes its clients.
const SHORT_TIMEOUT: u64 = 4 * SECOND;
/// The countdowns start again about 7 seconds after the eviction of a silent node.
const RESTART_AFTER_EVICTION: u64 = 7_500 * MILLI;

fn history(timeout: u64) -> Value {
    json!({"pattern": "pub-sub", "history": true, "timeout": format!("{}ms", timeout / MILLI)})
}

fn with_flag(mut settings: Value, flag: &str) -> Value {
    settings[flag] = true.into();
    settings
}

/// Checks channels that were last used at `used`, before the last failure.
fn expect_whole_timeout(stage: &mut Stage, channels: &[String], used: u64, timeout: u64) -> Result<(), String> {
    stage.run_until(used + timeout - 2 * SECOND)?;
    for channel in channels {
        let body = stage.request(&format!("GET {channel}"), "")?;
        let left = (used + timeout).saturating_sub(stage.now()) / MILLI;
        ensure!(body["data"]["countdown"].as_u64() >= Some(left), "{left} ms must be left of {body}");
    }
    // Permitted by docs/spec/expiry.md#expiry-after-a-failure: the countdown starts again. An election can delay the eviction.
    stage.driver.step(timeout + 2 * SECOND)?;
    if let Some(evicted) = stage.world().state.model.evicted_at.values().copied().max() {
        stage.run_until(evicted + RESTART_AFTER_EVICTION + timeout)?;
    }
    channels.iter().try_for_each(|channel| stage.expect_absent(channel))
}

/// Connects a client to each channel on the victim, with a token that has these rights.
fn connect(stage: &mut Stage, channels: &[String], rights: &[&str]) -> Result<Vec<Connection>, String> {
    let mut publishers = Vec::new();
    for channel in channels {
        let token =
            text(&stage.request(&format!("POST {channel}/tokens"), &json!({"may": rights}).to_string())?["token"]);
        let target = stage.victim_shard();
        publishers.push(Connection::websocket(stage.world(), target, &format!("{channel}/connect?token={token}"), ""));
    }
    Ok(publishers)
}

fn publish_on_each(stage: &mut Stage, clients: &mut [Connection]) -> Result<(), String> {
    for client in clients {
        client.next_event(stage.world())?;
        ensure!(client.can_send(stage.world()), "{client:?} was closed");
        client.send(stage.world(), &["message".to_owned()]);
    }
    Ok(())
}

/// Publishes on each connection for more than two timeouts. Returns the time of the last messages.
fn keep_publishing(stage: &mut Stage, clients: &mut [Connection]) -> Result<u64, String> {
    for _ in 0..7 {
        stage.driver.step(TIMEOUT / 3)?;
        publish_on_each(stage, clients)?;
    }
    let used = stage.now();
    stage.driver.step(100 * MILLI)?;
    Ok(used)
}

/// An epoch opens within milliseconds, so the timeouts are spread over the whole time in which the eviction can come.
pub(super) fn sources_time_out_between_epochs(stage: &mut Stage) -> Result<(), String> {
    let feed = json!({"pattern": "pub-sub", "history": true, "feed": {"channels": ["room:*"]}});
    stage.request("PUT /channels/feed:app", &feed.to_string())?;
    let (mut channels, mut requests) = (Vec::new(), Vec::new());
    for timeout in (SECOND..2 * SECOND).step_by(4 * MILLI as usize) {
        let channel = stage.new_name();
        requests.push(stage.send(stage.survivor, &format!("PUT {channel}"), &history(timeout).to_string()));
        channels.push(channel);
    }
    for request in requests {
        let reply = stage.reply(request)?;
        ensure!(reply.status == 201, "a source was not created: {reply:?}");
    }
    stage.crash();
    stage.driver.step(TIMEOUT)?;
    stage.publish(stage.survivor, &channels)
}

pub(super) fn each_node_is_evicted(stage: &mut Stage) -> Result<(), String> {
    let timeout = 4 * TIMEOUT;
    let channels = stage.create(&with_flag(history(timeout), "durable"))?;
    stage.driver.step(timeout / 2)?;
    let used = stage.now();
    stage.publish(stage.survivor, &channels)?;
    stage.driver.step(SECOND)?;
    (0..NODES).try_for_each(|slot| stage.evict(slot))?;
    expect_whole_timeout(stage, &channels, used, timeout)
}

/// A full disk evicts a node that keeps its links. It acknowledges the tasks of its webhooks before it is admitted again.
pub(super) fn webhooks_respond_to_an_evicted_node(stage: &mut Stage) -> Result<(), String> {
    let queues = stage.create(&json!({"pattern": "work-queue"}))?;
    let hooks: Vec<_> = queues.iter().map(|queue| format!("POST {queue}/hooks")).collect();
    stage.world().state.calls = Some(Vec::new());
    stage.send_all(stage.survivor, &hooks, r#"{"url":"http://receiver.example/","verify":false}"#)?;
    stage.publish(stage.survivor, &queues)?;
    stage.driver.step(SECOND)?;

    let victim = stage.victim;
    stage.world().set_disk_health(victim, DiskHealth::Full(0));
    // The node notices the full disk when it stores this change.
    let name = stage.new_name();
    stage.send(stage.survivor, &format!("PUT {name}"), "{}");
    // The load makes the node's replica report its status, upon which the node looks for the storage's leader.
    for queue in queues.iter().cycle().take(18) {
        stage.send(stage.survivor, &format!("POST {queue}/messages"), "task");
        stage.driver.step(100 * MILLI)?;
    }
    stage.world().serve_calls(&mut |_| Ok(UrlResponse { status: 204, retry_after: None, body: Vec::new() }));
    stage.driver.step(4 * SECOND)?;
    let request = stage.send((victim, 0), "GET /readyz", "");
    ensure!(stage.reply(request)?.status == 503, "node {victim} was not evicted");

    stage.world().heal_disk(victim);
    stage.heal()?;
    // A write without a response blocks later ones only after 10 seconds.
    stage.driver.step(TIMEOUT)?;
    (0..SHARDS).try_for_each(|shard| stage.publish((victim, shard), &queues))
}

pub(super) fn the_node_of_all_clients_crashes(stage: &mut Stage) -> Result<(), String> {
    let mut channels = stage.create(&with_flag(history(TIMEOUT), "closable"))?;
    channels.extend(stage.create_unnamed(&history(TIMEOUT))?);
    let mut clients = connect(stage, &channels, &["send", "receive"])?;
    let unread = stage.create_unnamed(&history(TIMEOUT))?;
    clients.extend(connect(stage, &unread, &["send"])?);
    channels.extend(unread);
    let used = keep_publishing(stage, &mut clients)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

pub(super) fn a_node_crashes_after_its_receipts(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create(&history(TIMEOUT))?;
    stage.driver.step(TIMEOUT / 2)?;
    let (used, target) = (stage.now(), stage.victim_shard());
    stage.publish(target, &channels)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

pub(super) fn the_node_of_waiting_requests_crashes(stage: &mut Stage) -> Result<(), String> {
    let queues = stage.create(&json!({"pattern": "work-queue", "timeout": format!("{}ms", TIMEOUT / MILLI)}))?;
    let rooms = stage.create(&history(TIMEOUT))?;
    for (queue, room) in queues.iter().zip(&rooms) {
        let target = stage.victim_shard();
        stage.send(target, &format!("POST {queue}/leases?wait=60s"), "");
        stage.send(target, &format!("GET {room}/messages?wait=60s"), "");
    }
    stage.driver.step(5 * TIMEOUT / 2)?;
    stage.crash();
    expect_whole_timeout(stage, &[queues, rooms].concat(), stage.now(), TIMEOUT)
}

/// No node fails here, but the shard of such a client forgets the channel.
pub(super) fn publish_only_clients_leave(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create_unnamed(&history(TIMEOUT))?;
    let mut clients = connect(stage, &channels, &["send"])?;
    let used = keep_publishing(stage, &mut clients)?;
    for client in &mut clients {
        client.close(stage.world());
    }
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

pub(super) fn a_node_keeps_crashing(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create(&history(TIMEOUT))?;
    let until = stage.now() + 4 * TIMEOUT;
    while stage.now() < until {
        stage.crash();
        stage.driver.step(TIMEOUT / 2)?;
        stage.heal()?;
    }
    channels.iter().try_for_each(|channel| stage.expect_absent(channel))
}

/// Crashes the victim until a further crash no longer delays the expiry of the existing channels.
fn use_up_delay(stage: &mut Stage) -> Result<(), String> {
    let until = stage.now() + 2 * TIMEOUT + TIMEOUT / 4;
    while stage.now() < until {
        stage.crash();
        stage.driver.step(TIMEOUT / 4)?;
        stage.heal()?;
    }
    Ok(())
}

pub(super) fn a_node_that_keeps_crashing_confirms_a_late_publish(stage: &mut Stage) -> Result<(), String> {
    let mut channels = stage.create(&history(TIMEOUT))?;
    channels.extend(stage.create(&with_flag(history(TIMEOUT), "durable"))?);
    channels.extend(stage.create(&json!({"pattern": "work-queue", "timeout": format!("{}ms", TIMEOUT / MILLI)}))?);
    use_up_delay(stage)?;
    let (used, target) = (stage.now(), stage.victim_shard());
    stage.publish(target, &channels)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

/// Its node has not failed before, and crashes long before its next regular report.
pub(super) fn the_node_of_a_late_publisher_crashes(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create_unnamed(&history(TIMEOUT))?;
    use_up_delay(stage)?;
    stage.victim = (stage.victim + 2) % NODES;
    let mut clients = connect(stage, &channels, &["send"])?;
    stage.driver.step(100 * MILLI)?;
    publish_on_each(stage, &mut clients)?;
    let used = stage.now();
    stage.driver.step(50 * MILLI)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

fn expect_messages(stage: &mut Stage, channels: &[String]) -> Result<(), String> {
    for channel in channels {
        let page = stage.request(&format!("GET {channel}/messages"), "")?;
        ensure!(page["data"][0]["data"] == "message", "{channel} has lost its message: {page}");
    }
    Ok(())
}

fn freeze_all(stage: &mut Stage, timeout: u64, span: u64) -> Result<(), String> {
    let channels = stage.create(&history(timeout))?;
    stage.publish(stage.survivor, &channels)?;
    (0..NODES).for_each(|slot| stage.world().pause_for(slot, span));
    stage.driver.step(span + timeout / 2)?;
    expect_messages(stage, &channels)
}

/// The freeze outlasts both the timeout and the time after which the nodes close their clients.
pub(super) fn all_nodes_freeze(stage: &mut Stage) -> Result<(), String> {
    freeze_all(stage, TIMEOUT, 2 * TIMEOUT)
}

/// The freeze outlasts only the timeout.
pub(super) fn all_nodes_freeze_briefly(stage: &mut Stage) -> Result<(), String> {
    freeze_all(stage, SHORT_TIMEOUT, 7 * SECOND)
}

/// The subscribers stay connected for longer than the timeout after the eviction, and then need time to reconnect.
pub(super) fn the_node_of_subscribers_is_cut_off(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create(&history(SHORT_TIMEOUT))?;
    let _subscribers = connect(stage, &channels, &["receive"])?;
    stage.publish(stage.survivor, &channels)?;
    stage.driver.step(2 * SHORT_TIMEOUT)?;
    let victim = stage.victim;
    stage.world().state.network.partition(&Partition::Isolate(victim));
    stage.driver.step(11 * SECOND)?;
    expect_messages(stage, &channels)
}

/// Their node reports every half timeout, so the other nodes know only of the first message.
pub(super) fn the_node_of_rare_publishers_crashes(stage: &mut Stage) -> Result<(), String> {
    let channels = stage.create_unnamed(&history(TIMEOUT))?;
    let mut clients = connect(stage, &channels, &["send"])?;
    for pause in [TIMEOUT / 2 + SECOND, TIMEOUT - SECOND / 2, TIMEOUT / 3] {
        stage.driver.step(pause)?;
        publish_on_each(stage, &mut clients)?;
    }
    let used = stage.now();
    stage.driver.step(100 * MILLI)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}

/// The clients have connected while their channels had a longer timeout, or none.
pub(super) fn the_node_of_publishers_crashes_after_an_update(stage: &mut Stage) -> Result<(), String> {
    let mut channels = stage.create_unnamed(&history(300 * TIMEOUT))?;
    channels.extend(stage.create_unnamed(&json!({"pattern": "pub-sub", "history": true, "timeout": -1}))?);
    let mut clients = connect(stage, &channels, &["send"])?;
    stage.driver.step(SECOND)?;
    for channel in &channels {
        stage
            .request(&format!("PATCH {channel}"), &json!({"timeout": format!("{}ms", TIMEOUT / MILLI)}).to_string())?;
    }
    keep_publishing(stage, &mut clients)?;
    let used = keep_publishing(stage, &mut clients)?;
    stage.crash();
    expect_whole_timeout(stage, &channels, used, TIMEOUT)
}
