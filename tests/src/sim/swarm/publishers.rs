//! The users who publish, and who close streams.

use super::channel::Channel;
use super::incident::TAKEOVER_MAX;
use super::plan::{Feature, Usage};
use super::timeline::Round;
use super::{App, PATIENCE, RECOVERY_MAX};
use crate::sim::stage::{Check, Response, ensure};
use crate::sim::{MILLI, SECOND};

/// Publishes a new message, and returns its number and the last response. Half of the messages have a key, and are retried once.
pub(super) async fn publish(app: &App, channel: &Channel, server: usize, patience: u64) -> Check<(usize, Response)> {
    let (message, text) = channel.ledger().add_message(app.stage.now());
    // Permitted by docs/publish.md#retry-safely: without a history, another node does not know a key, and all forget it after five minutes.
    let has_key = !channel.spec.has(Feature::Live) && !app.plan.is_long && app.stage.below(2) == 0;
    let header = if has_key { format!("Idempotency-Key: {text}\r\n") } else { String::new() };
    let request = channel.request("POST", "/messages", &header, &text);
    let mut response = channel.exchange(app, server, request.clone(), patience).await?;
    let sent = response.span.start;
    if response.is_refused() || response.status == 409 {
        channel.ledger().refuse(message);
    } else if response.has_failed() && has_key {
        response = channel.exchange(app, channel.server(app), request, patience).await?;
    }
    if response.status != 200 {
        return Ok((message, response));
    }
    // Permitted by docs/channels.md#creation-on-first-use: a message to an absent name without a history creates nothing.
    let may_be_absent =
        channel.spec.has(Feature::Live) && !channel.spec.has(Feature::Unnamed) && response.body["data"]["clients"] == 0;
    if !may_be_absent {
        channel.lifetime().record_use(response.span.end, sent);
    }
    match channel.cursor(&response, &response.body["data"]["cursor"]) {
        Some(cursor) => channel.ledger().confirm(message, cursor, response.span.end)?,
        None => ensure!(channel.spec.has(Feature::Live), "the receipt of {text} has no cursor: {response:?}"),
    }
    Ok((message, response))
}

pub(super) async fn close(app: &App, channel: &Channel, server: usize) -> Check<Response> {
    let response = channel.exchange(app, server, channel.request("POST", "/close", "", ""), RECOVERY_MAX).await?;
    if let Some(end) = channel.cursor(&response, &response.body["data"]["cursor"]) {
        channel.ledger().record_end(end);
    }
    Ok(response)
}

/// When a channel's regular publisher sends its next message, if it has one.
pub(super) fn next_time(app: &App, channel: &Channel) -> Option<u64> {
    let (stage, timeout) = (&app.stage, channel.spec.timeout);
    Some(match channel.spec.usage {
        Usage::Busy => stage.now() + stage.below(timeout / 2),
        Usage::Occupied => return None,
        Usage::Expiring if channel.kept_until() <= stage.now() => stage.now() + timeout / 2,
        Usage::Expiring if stage.below(4) == 0 => channel.kept_until() + stage.below(5 * SECOND),
        Usage::Expiring => stage.around(channel.kept_until()) - stage.pick(&[0, 0, 50 * MILLI, SECOND]),
    })
}

pub(super) async fn publish_regularly(app: &App, channel: &Channel) -> Check {
    while !channel.is_gone()
        && let Some(next) = next_time(app, channel)
    {
        app.stage.sleep_until(next).await;
        publish(app, channel, channel.server(app), PATIENCE).await?;
    }
    Ok(())
}

/// Publishes or closes just as a fault happens, and waits for the response until after the fault.
pub(super) async fn race(app: &App, channel: &Channel, round: Round) -> Check {
    app.stage.sleep_until(round.racing_time(app)).await;
    let server = channel.spec.home.unwrap_or_else(|| round.racing_server(app, channel));
    if channel.spec.has(Feature::Stream) && app.stage.below(12) == 0 {
        close(app, channel, server).await.map(drop)
    } else {
        publish(app, channel, server, RECOVERY_MAX).await.map(drop)
    }
}

/// Invariant: no channel waits for the return of a failed server.
pub(super) async fn publish_on_survivors(app: &App, channel: &Channel, round: Round) -> Check {
    app.stage.sleep_until(round.start + TAKEOVER_MAX).await;
    let count = app.plan.servers_with(channel.spec.store);
    let server = (round.victim + 1 + app.stage.below(count as u64 - 1) as usize) % count;
    if app.stage.is_removed(server) {
        return Ok(());
    }
    let (_, response) = publish(app, channel, server, PATIENCE / 2).await?;
    ensure!(!response.has_failed(), "a publish on the surviving server {server} got {response:?}: {:?}", channel.spec);
    Ok(())
}
