//! The checks after the last fault. No server is restarted for them, because that would cure a channel that is stuck.

use std::collections::BTreeSet;

use super::channel::Channel;
use super::members::users_of;
use super::plan::{Ending, Feature, HISTORY_TTL};
use super::{App, PATIENCE, RECOVERY_MAX, publishers, webhooks, workers};
use crate::sim::stage::ledger::Consumer;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::subscription::{STREAM_END, Subscription, Transport};
use crate::sim::stage::{Check, Scheduler, ensure};
use crate::sim::{MILLI, SECOND};

/// An unused channel is deleted at most this long after its timeout.
const EXPIRY_TIME_MAX: u64 = 5 * SECOND;
/// A webhook that is added late in a long run needs this much longer, because the endpoint takes about six requests per second from it.
const LONG_BACKLOG_TIME: u64 = 300 * SECOND;

/// Ends an attempt of [`crate::sim::stage::Stage::eventually`] unless the condition holds.
macro_rules! retry_unless {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Ok(Err(format!($($message)+)));
        }
    };
}

/// Invariant: every channel works through every server, and every consumer catches up while the load continues.
pub(super) fn check_service<'a>(app: &'a App, scheduler: &mut Scheduler<'a>) -> Check {
    let deadline = app.stage.now() + RECOVERY_MAX;
    let check = async move |channel: &Channel| {
        check_channel(app, channel, deadline).await.map_err(|reason| format!("{reason}: {:?}", channel.spec))
    };
    scheduler.run(app.served_channels().map(|channel| async move { check(channel).await }))?;
    scheduler.run(app.servers().into_iter().map(|server| app.bans.check(app, server, deadline)))?;
    scheduler.run(app.stage.available(app.plan.nodes).into_iter().map(|server| app.names.check(app, server, deadline)))
}

async fn check_channel(app: &App, channel: &Channel, deadline: u64) -> Check {
    // These come first, because a publish would create a lost channel again.
    for server in channel.servers(app) {
        app.stage.eventually(deadline, async || read(app, channel, server).await).await?;
    }
    for server in channel.servers(app) {
        app.stage.eventually(deadline, async || unless_gone(channel, deliver(app, channel, server).await)).await?;
    }
    let before = app.stage.now();
    let deadline = deadline + if app.plan.is_long { LONG_BACKLOG_TIME } else { 0 };
    app.stage.eventually(deadline, async || unless_gone(channel, catch_up(app, channel, before).await)).await
}

fn unless_gone(channel: &Channel, attempt: Check<Check>) -> Check<Check> {
    attempt.map(|result| if channel.is_gone() { Ok(()) } else { result })
}

/// Invariant: a history has every confirmed message.
async fn read(app: &App, channel: &Channel, server: usize) -> Check<Check> {
    let described = channel.describe(app, server).await?;
    retry_unless!(!described.has_failed(), "server {server} responds with {described:?}");
    if described.status == 404 || !channel.spec.has_history() {
        return Ok(Ok(()));
    }
    let page = channel.get(app, server, "/messages?limit=1000").await?;
    retry_unless!(page.status == 200, "a read on server {server} gets {page:?}");
    let objects = page.body["data"].as_array().unwrap();
    let stored = objects.iter().map(|object| channel.ledger().see(object)).collect::<Check<BTreeSet<_>>>()?;
    let cursor = channel.cursor(&page, &page.body["cursor"]).unwrap();
    for receipt in channel.retained(app, &cursor.generation, page.span.start) {
        ensure!(stored.contains(&receipt.message), "the history on server {server} lacks {receipt:?}");
    }
    Ok(Ok(()))
}

/// Publishes on a server, and receives on the next one.
async fn deliver(app: &App, channel: &Channel, server: usize) -> Check<Check> {
    let (stage, spec) = (&app.stage, &channel.spec);
    let servers = channel.servers(app);
    let next = servers.iter().copied().find(|other| *other > server).unwrap_or(servers[0]);
    if spec.has(Feature::Queue) {
        let (_, published) = publishers::publish(app, channel, server, PATIENCE).await?;
        let leased = workers::lease_and_ack(app, channel, next, 0).await?;
        retry_unless!(published.status == 200 && leased.status == 200, "server {server}: {published:?}, {leased:?}");
        return Ok(Ok(()));
    }
    let mut subscription = Subscription::start(stage, next, Transport::Lines, channel.address(), channel.token(), None);
    let opened = subscription.next(stage.now() + PATIENCE).await;
    let (message, published) = publishers::publish(app, channel, server, PATIENCE).await?;
    retry_unless!(opened.is_ok(), "a subscription on server {next} gets {opened:?}");
    retry_unless!(matches!(published.status, 200 | 409), "a publish on server {server} gets {published:?}");
    let deadline = stage.now() + PATIENCE;
    loop {
        match subscription.next(deadline).await {
            Ok(frame) if frame["event"].is_null() && channel.ledger().see(&frame)? == message => break,
            Ok(_) => {}
            Err(STREAM_END) if published.status == 409 => return Ok(Ok(())),
            Err(code) => {
                return Ok(Err(format!("a subscription on server {next} ends with {code} after {published:?}")));
            }
        }
    }
    stage.sleep(300 * MILLI).await;
    let readers = (0..spec.consumers.len()).map(Consumer::Reader);
    for consumer in readers.chain(spec.has(Feature::Wildcard).then_some(Consumer::Wildcard)) {
        retry_unless!(
            channel.ledger().has_delivered(consumer, message),
            "{consumer:?} gets nothing from server {server}"
        );
    }
    Ok(Ok(()))
}

/// Whether the consumers have the messages that were confirmed before a time, and know who is present.
async fn catch_up(app: &App, channel: &Channel, before: u64) -> Check<Check> {
    let spec = &channel.spec;
    if let Some(feed) = app.feed.as_ref().filter(|_| spec.has(Feature::Feed))
        && let Err(missing) = feed.is_current(app, channel, before)
    {
        return Ok(Err(missing));
    }
    let described = channel.describe(app, channel.any_server(app)).await?;
    if described.status == 404 {
        return Ok(Ok(()));
    }
    let mut consumers: Vec<_> = (0..spec.consumers.len()).map(Consumer::Reader).collect();
    if spec.has(Feature::Queue) {
        workers::lease_and_ack(app, channel, channel.any_server(app), 0).await?;
        consumers = vec![Consumer::Workers];
    } else if !channel.lifetime().was_deleted() {
        // Permitted by docs/webhooks.md#webhooks: a webhook is deleted with a channel that it does not keep.
        consumers.extend(channel.webhooks.confirmed(app));
    }
    let generation = channel.lifetime().generation();
    for receipt in channel.retained(app, &generation, before) {
        for consumer in &consumers {
            retry_unless!(channel.ledger().has_delivered(*consumer, receipt.message), "{consumer:?} lacks {receipt:?}");
        }
    }
    for server in channel.servers(app).into_iter().filter(|_| spec.has(Feature::Presence)) {
        let listed = channel.get(app, server, "/presence").await?;
        retry_unless!(listed.status == 200, "the users on server {server} are {listed:?}");
        let connected = channel.members.connected();
        for list in channel.members.lists().into_iter().chain([users_of(&listed.body["data"])]) {
            retry_unless!(list == connected, "a list of users is {list:?} instead of {connected:?}");
        }
    }
    Ok(Ok(()))
}

/// Invariant: once the users have left, every channel expires.
pub(super) fn check_expiry(app: &App) -> Check {
    let mut scheduler = Scheduler::new(&app.stage);
    scheduler.spawn(webhooks::serve(app));
    let (shared, unshared): (Vec<_>, Vec<_>) =
        app.served_channels().partition(|channel| channel.spec.has(Feature::Shared));
    scheduler.run(unshared.iter().map(|channel| await_expiry(app, channel)))?;
    // The wait for the shared histories freezes and thaws all servers, which would end a lasting freeze.
    if shared.is_empty() || app.plan.ending == Ending::Lasting {
        return Ok(());
    }
    scheduler.run([outlast_shared_histories(app)])?;
    scheduler.run(shared.iter().map(|channel| await_expiry(app, channel)))
}

async fn await_expiry(app: &App, channel: &Channel) -> Check {
    let stage = &app.stage;
    // Permitted by docs/expiry.md#when-named-channels-expire: a room with an enabled webhook does not expire.
    if channel.spec.is_kept_by_webhooks() {
        webhooks::delete_all(app, channel).await?;
    }
    if !channel.spec.has(Feature::Shared) {
        stage.sleep(channel.spec.timeout).await;
    }
    // Permitted by docs/queues.md#create-a-queue: a queue does not expire while tasks wait for a webhook. A task that a failed node
    // has pushed waits until its lease has expired.
    let is_pushed = channel.spec.has(Feature::Queue) && channel.spec.has(Feature::Webhook);
    let deadline = stage.now() + if is_pushed { RECOVERY_MAX } else { EXPIRY_TIME_MAX };
    for server in channel.servers(app) {
        let is_absent = async || {
            let response = app.manage(server, &format!("GET /channels/{}", channel.address()), "", PATIENCE).await;
            retry_unless!(
                response.status == 404,
                "it does not expire on server {server}: {response:?}: {:?}",
                channel.spec
            );
            Ok(Ok(()))
        };
        app.stage.eventually(deadline, is_absent).await?;
    }
    Ok(())
}

/// Waits until the relays have forgotten their channels, and the engine has removed the histories.
async fn outlast_shared_histories(app: &App) -> Check {
    let stage = &app.stage;
    // Permitted by docs/shared.md#webhooks-on-relays: a shared channel with a webhook does not expire.
    for channel in
        app.channels.iter().filter(|channel| channel.spec.has(Feature::Shared) && channel.spec.has(Feature::Webhook))
    {
        webhooks::delete_all(app, channel).await?;
    }
    stage.sleep(app.plan.longest_timeout() + EXPIRY_TIME_MAX).await;
    // Frozen relays cost the simulation nothing.
    for server in app.servers() {
        stage.servers().fail(server, Failure::Freeze, 2 * HISTORY_TTL);
    }
    stage.sleep(2 * HISTORY_TTL).await;
    Ok(())
}
