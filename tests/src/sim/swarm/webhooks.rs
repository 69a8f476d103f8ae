//! Adds webhooks, also during faults, and is their endpoint.

use serde_json::{Value, json};
use wrs_core::host::{UrlRequest, UrlResponse};

use super::channel::Channel;
use super::plan::Feature;
use super::timeline::Round;
use super::{App, PATIENCE, RECOVERY_MAX};
use crate::sim::MILLI;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::ledger::{Consumer, Cursor};
use crate::sim::stage::{Check, ensure, text};

pub(super) async fn add(app: &App, channel: &Channel, server: usize) -> Check {
    let number = channel.webhooks.add();
    let mut body = json!({"url": format!("http://backend.example/{}/{number}", channel.spec.name), "verify": false});
    if channel.spec.has_history() {
        body["since"] = "all".into();
    }
    let request = channel.request("POST", &format!("/hooks?auth={API_TOKEN}"), "", &body.to_string());
    let response = channel.exchange(app, server, request, RECOVERY_MAX).await?;
    if response.status == 201 && channel.spec.is_kept_by_webhooks() {
        channel.lifetime().record_webhook(response.span.end);
    }
    channel.webhooks.record_response(number, response);
    Ok(())
}

/// Lets a channel expire that its webhooks have kept.
pub(super) async fn delete_all(app: &App, channel: &Channel) -> Check {
    let path = format!("/channels/{}/hooks", channel.address());
    channel.lifetime().record_end_of_webhooks(app.stage.now());
    let listed = app.manage(channel.any_server(app), &format!("GET {path}"), "", PATIENCE).await;
    ensure!(listed.status == 200, "GET {path} got {listed:?}");
    for webhook in listed.body["data"].as_array().unwrap() {
        let line = format!("DELETE {path}/{}", text(&webhook["id"]));
        let deleted = app.manage(channel.any_server(app), &line, "", PATIENCE).await;
        ensure!(deleted.status == 200, "{line} got {deleted:?}");
    }
    Ok(())
}

pub(super) async fn race(app: &App, channel: &Channel, round: Round) -> Check {
    app.stage.sleep_until(round.racing_time(app)).await;
    add(app, channel, round.racing_server(app, channel)).await
}

pub(super) async fn serve(app: &App) -> Check {
    if app.plan.namespaces_with(Feature::Webhook).is_empty() {
        return Ok(());
    }
    loop {
        let mut requests = Vec::new();
        app.stage.servers().serve_calls(&mut |request| {
            ensure!(!app.timeline.is_endpoint_down(), "connection refused");
            requests.push(request.clone());
            Ok(UrlResponse { status: 204, retry_after: None, body: Vec::new() })
        });
        requests.iter().try_for_each(|request| on_request(app, request))?;
        app.stage.sleep(if requests.is_empty() { 200 * MILLI } else { 20 * MILLI }).await;
    }
}

fn on_request(app: &App, request: &UrlRequest) -> Check {
    let head = String::from_utf8_lossy(&request.bytes[0]);
    let (name, number) = head.split(' ').nth(1).and_then(|path| path[1..].split_once('/')).unwrap();
    let number: usize = number.parse().unwrap();
    let channel = app.channels.iter().find(|channel| channel.spec.name == name).unwrap();
    let body: Value = serde_json::from_slice(&request.bytes[1..].concat()).unwrap();
    app.stage.trace(|| format!("webhook {number} of {name} < {body}"));
    channel.webhooks.record_call(number);
    let now = app.stage.now();
    let may_repeat = |sent| app.timeline.may_repeat(channel.spec.store, &(sent..now));
    match body["type"].as_str() {
        Some("gap") => {
            let span = channel.ledger().newest_delivered_sent_at(Consumer::Webhook(number))..now;
            // Permitted by docs/webhooks.md#falling-behind: a webhook gets a gap for messages that its history has lost.
            ensure!(app.timeline.may_reset(channel.spec.store, &span), "a webhook of {name} got {body}");
            let gaps =
                channel.ledger().record_gap(Consumer::Webhook(number), &body["data"]["cursor"], now, may_repeat)?;
            ensure!(gaps <= app.timeline.gaps_max(channel.spec.store), "a webhook of {name} got {gaps} gaps: {body}");
        }
        Some("closed") => channel.ledger().record_end(Cursor::parse(&body["data"]["cursor"]).unwrap()),
        _ if channel.spec.has(Feature::Queue) => channel.ledger().deliver(Consumer::Workers, &body["data"])?,
        _ => {
            let continues = app.timeline.may_keep_offsets(channel.spec.store);
            channel.ledger().deliver_in_order(Consumer::Webhook(number), &body["data"], may_repeat, continues)?
        }
    }
    Ok(())
}
