//! The workers of queues. They abandon some tasks, which must then return.

use serde_json::{Value, json};

use super::channel::Channel;
use super::session::{Kind, Session, back_off};
use super::{App, PATIENCE};
use crate::kit::client::upgrade;
use crate::sim::stage::ledger::Consumer;
use crate::sim::stage::subscription::Transport;
use crate::sim::stage::{ABORTED, Check, Received, Response};
use crate::sim::{MILLI, SECOND};

pub(super) async fn work(app: &App, channel: &Channel, transport: Transport) -> Check {
    while !channel.is_gone() {
        if matches!(transport, Transport::Socket | Transport::Multiplexed) {
            let server = channel.server(app);
            let mut session = Session::request(app, channel, server, Kind::Subscriber);
            let code = work_on_socket(app, channel, server, &mut session).await?;
            session.end(code)?;
            back_off(app, code).await;
        } else if lease_and_ack(app, channel, channel.server(app), 3 * SECOND).await?.status != 200 {
            app.stage.sleep(app.stage.below(2 * SECOND)).await;
        }
    }
    Ok(())
}

/// Returns the response to the lease request.
pub(super) async fn lease_and_ack(app: &App, channel: &Channel, server: usize, wait: u64) -> Check<Response> {
    let request = channel.request("POST", &format!("/leases?limit=100&wait={}ms", wait / MILLI), "", "");
    let leased = channel.exchange(app, server, request, wait + PATIENCE).await?;
    if leased.status == 200 && channel.spec.is_kept_by_consumers() {
        channel.lifetime().record_use(leased.span.end, leased.span.start);
    }
    let mut finished = Vec::new();
    for task in leased.body["data"].as_array().into_iter().flatten() {
        channel.cursor(&leased, &task["cursor"]);
        channel.ledger().lease(task, leased.span.start)?;
        if task["attempt"] != 1 || app.stage.below(8) > 0 {
            channel.ledger().deliver(Consumer::Workers, task)?;
            finished.push(task);
        }
    }
    if !finished.is_empty() {
        let body = json!({"limit": 0, "acks": finished.iter().map(|task| task["lease"].clone()).collect::<Value>()});
        let request = channel.request("POST", "/leases", "", &body.to_string());
        let acked = channel.exchange(app, channel.server(app), request, PATIENCE).await?;
        for (task, result) in finished.into_iter().zip(acked.body["acks"].as_array().into_iter().flatten()) {
            if result["type"] == "ok" {
                channel.ledger().confirm_ack(task, acked.span.end);
            }
        }
    }
    Ok(leased)
}

/// Returns the code with which the connection has ended.
async fn work_on_socket(app: &App, channel: &Channel, server: usize, session: &mut Session<'_>) -> Check<u16> {
    let requested = app.stage.now();
    let Some(mut socket) = app.stage.connect(server) else { return Ok(ABORTED) };
    let header = format!("Authorization: Bearer {}\r\n", channel.token());
    socket.write(upgrade(&format!("/channels/{}/connect", channel.address()), &header));
    loop {
        match socket.next(if session.is_open() { u64::MAX } else { requested + PATIENCE }).await {
            None => return Ok(ABORTED),
            Some(Received::Response(101, _)) => session.open(),
            Some(Received::Response(code, _) | Received::Close(code)) => return Ok(code),
            Some(Received::Message(task)) if task["lease"].is_string() => {
                channel.ledger().lease(&task, requested)?;
                channel.ledger().deliver(Consumer::Workers, &task)?;
                socket.send(&json!({"ack": task["lease"]}));
            }
            // An ack has failed, so its task returns.
            Some(Received::Message(_)) => {}
        }
    }
}
