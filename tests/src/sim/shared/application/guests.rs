//! Subscribers whose right the backend withdraws. No message that is published after a confirmed recheck may reach them.

use serde_json::json;

use super::endpoint::Exchange;
use super::names::PRIVATE;
use super::publishers::parse_number;
use super::stage::{Check, Request, STEP, Stage, ensure};
use crate::backend::{BOTH, Memberships};
use crate::kit::node::Call;
use crate::sim::shared::connection::Connection;

const GUESTS: usize = 6;

enum Right {
    Granted,
    /// A recheck is on its way, or has to be repeated.
    Withdrawing(Option<Request>),
    /// The recheck was confirmed at this time, after the message with this number.
    Withdrawn {
        time: u64,
        last_message: u64,
    },
}

struct Guest {
    user: String,
    right: Right,
    connection: Option<Connection>,
}

/// A guest whose right is withdrawn is later replaced by a new user.
#[derive(Default)]
pub(crate) struct Guests {
    guests: Vec<Guest>,
    backend: Memberships,
    last_user: u64,
}

impl Guests {
    pub(crate) fn replace_withdrawn(&mut self) {
        self.guests.retain(|guest| !matches!(guest.right, Right::Withdrawn { .. }) || guest.connection.is_some());
        while self.guests.len() < GUESTS {
            self.last_user += 1;
            let user = format!("guest{}", self.last_user);
            self.backend.set(&user, PRIVATE, BOTH);
            self.guests.push(Guest { user, right: Right::Granted, connection: None });
        }
    }

    /// Withdraws the right of a guest, on an isolated relay if there is one.
    pub(crate) fn withdraw(&mut self, stage: &Stage) {
        let granted = self.guests.iter_mut().filter(|guest| matches!(guest.right, Right::Granted));
        if let Some(guest) =
            granted.max_by_key(|guest| guest.connection.as_ref().map(|connection| stage.is_isolated(connection.relay)))
        {
            self.backend.set(&guest.user, PRIVATE, &[]);
            guest.right = Right::Withdrawing(None);
        }
    }

    /// The backend decides at once, and its response may be slow.
    pub(crate) fn authorize(&self, stage: &mut Stage, relay: usize, call: Call) -> Exchange {
        let due = stage.now() + stage.random.below(4) * STEP;
        Exchange { relay, response: self.backend.respond(&call.request), call, due }
    }

    pub(crate) fn step(&mut self, stage: &mut Stage, last_message: u64) -> Check {
        for guest in &mut self.guests {
            guest.recheck(stage, last_message)?;
            guest.receive(stage).map_err(|why| format!("{}: {why}", guest.user))?;
        }
        Ok(())
    }
}

impl Guest {
    fn recheck(&mut self, stage: &mut Stage, last_message: u64) -> Check {
        let Right::Withdrawing(request) = &mut self.right else { return Ok(()) };
        let send = || stage.request("POST /rechecks", &json!({"user": self.user}).to_string());
        match request.get_or_insert_with(send).poll(stage)? {
            Some((200, _)) => {
                self.right = Right::Withdrawn { time: stage.now(), last_message };
                let is_isolated =
                    self.connection.as_ref().is_some_and(|connection| stage.is_isolated(connection.relay));
                stage.count(if is_isolated { "rechecks past an isolated relay" } else { "rechecks" });
            }
            Some((0 | 503 | 504, _)) => *request = None,
            Some((status, body)) => return Err(format!("a recheck gets {status}: {body}")),
            None => {}
        }
        Ok(())
    }

    fn receive(&mut self, stage: &mut Stage) -> Check {
        let Some(connection) = &mut self.connection else {
            if matches!(self.right, Right::Granted) && stage.every(500) {
                let connection = self.connection.insert(stage.connect_user(&self.user, json!(null)));
                connection.send(stage.relays(), &json!({"op": "subscribe", "channel": PRIVATE}));
            }
            return Ok(());
        };
        let (relay, mut has_ended) = (connection.relay, false);
        for object in connection.receive(stage.relays()) {
            match (object["event"].as_str(), &self.right) {
                (None, Right::Withdrawn { last_message, .. }) => {
                    ensure!(
                        parse_number(&object["data"]) <= *last_message,
                        "relay {relay} has missed a recheck: {object}"
                    );
                }
                (None | Some("hello" | "open"), _) => {}
                // Permitted by docs/spec/relays.md#resets: a gap after a failover.
                (Some("gap"), _) => ensure!(stage.has_reset(), "a gap without a reset of the engine: {object}"),
                (Some("error"), _) if object["status"] == 503 && stage.may_refuse(relay) => has_ended = true,
                // Permitted by docs/spec/tokens.md#rechecks: 503 for a subscription that is still being opened.
                (Some("error"), Right::Withdrawing(_) | Right::Withdrawn { .. }) if object["status"] == 503 => {
                    has_ended = true;
                }
                (Some("error" | "unsubscribed"), Right::Withdrawing(_) | Right::Withdrawn { .. }) => {
                    ensure!(object["status"] == 403 || object["code"] == 4403, "a wrong refusal: {object}");
                    has_ended = true;
                }
                _ => return Err(format!("an unexpected event on relay {relay}: {object}")),
            }
        }
        // Permitted by docs/authorize.md#withdraw-a-right: 1013 if the request to the backend times out, as in a stall.
        let may_be_closed =
            stage.may_refuse(relay) && connection.end(stage.relays()).is_some_and(|why| why.contains("1013"));
        if has_ended || may_be_closed || stage.has_ended(connection)? {
            connection.close(stage.relays());
            self.connection = None;
        } else if let Right::Withdrawn { time, .. } = self.right {
            // Permitted by docs/spec/relays.md#leases: a relay without a lease delivers nothing, and rechecks when it returns.
            let is_overdue = !stage.is_isolated(relay) && stage.is_overdue(time, stage.due.arrivals);
            ensure!(!is_overdue, "relay {relay} has not ended the subscription");
        }
        Ok(())
    }
}
