//! What the users do, each on a channel of its own, and what they must see.

use std::cell::Cell;

use serde_json::{Value, json};

use super::Setup;
use super::waiters::{Kind, Outcome, Waiter};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::{RESPONSE_TIME_MAX, Received, Stage, ensure, text};
use crate::sim::{MILLI, SECOND};

/// A request takes at most this long to reach a channel that exists.
const DELAY_MAX: u64 = 400 * MILLI;
/// An unused channel is deleted at most this long after its timeout.
const EXPIRY_TIME_MAX: u64 = 1_500 * MILLI;

/// Returns the receipt's cursor.
async fn publish(stage: &Stage, channel: &str, message: &str) -> Result<Value, String> {
    Ok(stage.call(&format!("POST /channels/{channel}/messages"), message).await?["data"]["cursor"].take())
}

/// Publishes a message, which the waiter must get once.
async fn check_delivery(stage: &Stage, waiter: &mut Waiter<'_>, channel: &str) -> Result<(), String> {
    publish(stage, channel, "message-last").await?;
    let outcome = waiter.next(stage.now() + RESPONSE_TIME_MAX).await?;
    ensure!(outcome == Outcome::Message("message-last".to_owned()), "after a publish, it got {outcome:?}");
    check_silence(waiter, stage.now() + 100 * MILLI).await
}

async fn check_silence(waiter: &mut Waiter<'_>, until: u64) -> Result<(), String> {
    let outcome = waiter.next(until).await?;
    ensure!(outcome == Outcome::Silence, "while it was waiting, it got {outcome:?}");
    Ok(())
}

/// Invariant: a client that keeps waiting keeps its channel, and gets the next message without a gap.
pub(super) async fn wait(
    stage: &Stage,
    setup: &Setup,
    kind: Kind,
    channel: &str,
    has_message: bool,
) -> Result<(), String> {
    if has_message {
        publish(stage, channel, "message-first").await?;
    }
    let started = stage.now();
    let mut waiter = Waiter::start(stage, kind, channel, stage.pick(&setup.poll_waits())).await?;
    setup.started.set(setup.started.get() + usize::from(channel.starts_with("few")));
    let describe = format!("GET /channels/{channel}");
    let before = stage.call(&describe, "").await?;
    check_silence(&mut waiter, stage.around(started + stage.pick(&setup.timers()))).await?;
    if kind == Kind::Publisher && setup.is_relays && setup.is_unedited {
        // Permitted by docs/shared.md#how-long-a-shared-channel-exists: the engine removes a history that has only a silent publisher.
        return Ok(());
    } else if kind == Kind::Publisher {
        let (before, after) = (&before["data"]["cursor"], &stage.call(&describe, "").await?["data"]["cursor"]);
        ensure!(before == after, "its history was at {before}, and is at {after}");
        return Ok(());
    }
    check_delivery(stage, &mut waiter, channel).await
}

/// Keeps a namespace at its limit of channels, so that it evicts whatever seems unused.
pub(super) async fn crowd(stage: &Stage, setup: &Setup, waiters: usize, evictions: &Cell<usize>) -> Result<(), String> {
    while setup.started.get() < waiters {
        stage.sleep_until(stage.now() + 100 * MILLI).await;
    }
    for number in 0..4 {
        let mut statuses = Vec::new();
        for namespace in setup.limited_namespaces() {
            let line = match *namespace {
                "fewjobs" => format!("POST /channels/fewjobs:crowd-{number}/leases"),
                _ => format!("GET /channels/{namespace}:crowd-{number}/messages"),
            };
            statuses.push(stage.request(&line, "").await?.0);
        }
        // Permitted by docs/expiry.md#at-the-limit: a creation gets 503 if no channel can be evicted.
        ensure!(statuses.iter().all(|status| matches!(status, 200 | 503)), "new channels got {statuses:?}");
        evictions.set(evictions.get() + statuses.iter().filter(|status| number > 1 && **status == 200).count());
        stage.sleep_until(stage.now() + 1_100 * MILLI).await;
    }
    Ok(())
}

/// How a user returns to a channel.
#[derive(Clone, Copy, Debug)]
pub(super) enum Return {
    Post,
    Multiplexed,
    /// A publish to the channel's id, which its expiry makes invalid.
    ById,
    /// The same on a channel without a name and without a history.
    Unnamed,
    Reader(Kind),
}

async fn publish_multiplexed(stage: &Stage, channel: &str, at: u64) -> Result<Value, String> {
    stage.sleep_until(at - DELAY_MAX).await;
    let mut socket = stage.websocket("/connect", API_TOKEN).await?;
    socket.next(at + RESPONSE_TIME_MAX).await;
    stage.sleep_until(at).await;
    socket.send(&json!({"op": "publish", "id": 1, "channel": channel, "data": "message-second"}));
    match socket.next(at + RESPONSE_TIME_MAX).await {
        Some(Received::Message(mut receipt)) if receipt["event"] == "ok" => Ok(receipt["cursor"].take()),
        other => Err(format!("its publish got {other:?}")),
    }
}

/// Invariants: a client that meets the expiry of a name gets a channel that works. A confirmed publish restarts the whole timeout, and the
/// channel expires after that.
pub(super) async fn return_at_expiry(stage: &Stage, setup: &Setup, how: Return, name: &str) -> Result<(), String> {
    let (mut channel, mut query) = (name.to_owned(), String::new());
    if let Return::Unnamed = how {
        let settings = json!({"pattern": "pub-sub", "timeout": setup.timeout / MILLI});
        let created = stage.call("POST /channels", &settings.to_string()).await?;
        (channel, query) = (text(&created["data"]["id"]), format!("?token={}", text(&created["token"])));
    } else {
        let description = format!("GET /channels/{name}");
        publish(stage, name, "message-creation").await?;
        if let Return::ById = how {
            channel = text(&stage.call(&description, "").await?["data"]["id"]);
        }
    }
    let (post, describe) =
        (format!("POST /channels/{channel}/messages{query}"), format!("GET /channels/{channel}{query}"));
    let at = stage.around(stage.now() + setup.timeout);
    stage.call(&post, "message-first").await?;
    let cursor = if let Return::Multiplexed = how {
        publish_multiplexed(stage, name, at).await?
    } else if let Return::Reader(kind) = how {
        stage.sleep_until(at).await;
        let mut waiter = Waiter::start(stage, kind, name, SECOND).await?;
        check_silence(&mut waiter, stage.now() + DELAY_MAX).await?;
        return check_delivery(stage, &mut waiter, name).await;
    } else {
        stage.sleep_until(at).await;
        match stage.request(&post, "message-second").await? {
            (200, mut receipt) => receipt["data"]["cursor"].take(),
            // Permitted by docs/expiry.md#when-channels-expire: an id ends with its channel.
            (404, _) if channel != name => return check_deleted(stage, &describe).await,
            (status, body) => return Err(format!("its publish got {status}: {body}")),
        }
    };
    let confirmed = stage.now();
    stage.sleep_until(at + setup.timeout - DELAY_MAX).await;
    let (status, body) = stage.request(&describe, "").await?;
    ensure!(status == 200 && body["data"]["cursor"] == cursor, "its message {cursor} was confirmed, but later: {body}");
    // Permitted by docs/shared.md#how-long-a-shared-channel-exists: on relays, the timeout deletes no history.
    if !setup.is_relays {
        stage.sleep_until(confirmed + setup.timeout + EXPIRY_TIME_MAX).await;
        check_deleted(stage, &describe).await?;
    }
    Ok(())
}

async fn check_deleted(stage: &Stage, describe: &str) -> Result<(), String> {
    // The nodes apply a deletion at different times.
    stage.sleep_until(stage.now() + DELAY_MAX).await;
    let (status, body) = stage.request(describe, "").await?;
    ensure!(status == 404, "its channel has not expired: {body}");
    Ok(())
}

/// Invariant: readers do not keep a stream whose writer has gone, and learn that it has ended for good.
pub(super) async fn read_abandoned_stream(
    stage: &Stage,
    setup: &Setup,
    kind: Kind,
    channel: &str,
) -> Result<(), String> {
    let started = stage.now();
    publish(stage, channel, "message-first").await?;
    let deadline = stage.now() + setup.timeout + EXPIRY_TIME_MAX;
    let outcome = Waiter::start(stage, kind, channel, 60 * SECOND).await?.next(deadline).await?;
    ensure!(outcome == Outcome::Ended(if kind == Kind::Poll { 404 } else { 4408 }), "it got {outcome:?}");
    ensure!(stage.now() >= started + setup.timeout, "its stream has expired early");
    Ok(())
}
