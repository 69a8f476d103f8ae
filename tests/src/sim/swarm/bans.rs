//! Subscribers who are banned during a fault, and keep trying to return.
//!
//! Invariants: a user receives no message that is sent after the confirmed ban, and in the end every server refuses the user. A ban
//! that a node or a cluster has refused has no effect.

use std::cell::RefCell;

use serde_json::json;

use super::channel::Channel;
use super::incident::Needs;
use super::readers::sign;
use super::session::{Kind, Session};
use super::timeline::Round;
use super::{App, PATIENCE, RECOVERY_MAX};
use crate::sim::SECOND;
use crate::sim::stage::subscription::{Subscription, Transport};
use crate::sim::stage::{Check, Response, Scheduler, ensure, http_request};

struct Ban {
    token: String,
    is_requested: bool,
    response: Option<Response>,
}

#[derive(Default)]
pub(super) struct Bans(RefCell<Vec<Ban>>);

fn needs(app: &App) -> Needs {
    if app.plan.deployment.has_engine() { Needs::Engine } else { Needs::Disks }
}

impl Bans {
    pub(super) fn race<'a>(&'a self, app: &'a App, scheduler: &mut Scheduler<'a>, channel: &'a Channel, round: Round) {
        let number = self.0.borrow().len();
        let user = format!("guest-{number}");
        self.0.borrow_mut().push(Ban { token: sign(&user, "receive", channel), is_requested: false, response: None });
        scheduler.spawn(self.subscribe(app, channel, number, round));
        scheduler.spawn(async move {
            app.stage.sleep_until(round.racing_time(app)).await;
            let body = json!({"user": user, "ban": -1}).to_string();
            self.0.borrow_mut()[number].is_requested = true;
            let server = app.stage.any_server();
            let response = app.manage(server, "POST /revocations", &body, RECOVERY_MAX).await;
            let is_expected = matches!(response.status, 200 | 201) || app.is_excused(server, needs(app), &response);
            ensure!(is_expected, "a ban on server {server} got {response:?}");
            self.0.borrow_mut()[number].response = Some(response);
            Ok(())
        });
    }

    /// From when a ban applies on all servers.
    fn enforced_at(&self, app: &App, number: usize) -> Option<u64> {
        // Permitted by docs/spec/relays.md#shared-revocations: other relays follow later, and notice a silent connection within 2 seconds.
        let delay = if app.plan.deployment.has_engine() { 2 * SECOND } else { 0 };
        let bans = self.0.borrow();
        bans[number]
            .response
            .as_ref()
            .filter(|response| !response.has_failed())
            .map(|response| response.span.end + delay)
    }

    async fn subscribe(&self, app: &App, channel: &Channel, number: usize, round: Round) -> Check {
        let stage = &app.stage;
        let token = self.0.borrow()[number].token.clone();
        let until = round.start + round.span + 10 * SECOND;
        while stage.now() < until {
            let transport = stage.pick(&[Transport::Multiplexed, Transport::Lines, Transport::Events]);
            let server = channel.spec.home.unwrap_or_else(|| round.racing_server(app, channel));
            let mut subscription = Subscription::start(stage, server, transport, channel.address(), &token, None);
            let mut session = Session::request(app, channel, server, Kind::Observer);
            let code = loop {
                let frame = match subscription.next(until).await {
                    Ok(frame) => frame,
                    Err(code) => break code,
                };
                session.open();
                if frame["event"].is_null() {
                    let message = channel.ledger().see(&frame)?;
                    let sent = channel.ledger().sent()[message];
                    ensure!(
                        self.enforced_at(app, number).is_none_or(|at| sent <= at),
                        "guest-{number} is banned, but got {frame}"
                    );
                }
            };
            drop(subscription);
            let is_banned = matches!(code, 401 | 4401) && self.0.borrow()[number].is_requested;
            if !is_banned && stage.now() < until {
                session.end(code)?;
            }
            stage.sleep(stage.below(4 * SECOND)).await;
        }
        Ok(())
    }

    pub(super) async fn check(&self, app: &App, server: usize, deadline: u64) -> Check {
        let count = self.0.borrow().len();
        for number in 0..count {
            let is_confirmed = self.enforced_at(app, number).is_some_and(|at| at < app.stage.now());
            // Permitted by docs/errors.md#status-codes: on relays, a revocation may have happened despite a 503.
            let is_refused = !app.plan.deployment.has_engine()
                && self.0.borrow()[number].response.as_ref().is_some_and(Response::is_refused);
            let request = http_request("GET /channels/other:room/messages", &self.0.borrow()[number].token, "", "");
            let attempt = async || {
                let response = app.stage.exchange(server, request.clone()).response(PATIENCE).await;
                if app.is_excused(server, needs(app), &response) {
                    return Ok(Err(format!("guest-{number} gets {response:?}")));
                }
                ensure!(!response.has_failed(), "guest-{number} gets {response:?} on server {server}");
                let is_right = if response.body["code"] == "token-revoked" { !is_refused } else { !is_confirmed };
                ensure!(
                    is_right,
                    "guest-{number} gets {response:?} on server {server} after {:?}",
                    self.0.borrow()[number].response
                );
                Ok(Ok(()))
            };
            app.stage.eventually(deadline, attempt).await?;
        }
        Ok(())
    }
}
