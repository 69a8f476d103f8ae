//! Checks the delivery of every message once nothing is in flight: it reached the right receivers, or its sender got an error.

use crate::cluster_sim::model::{Client, Message, Model, Why};
use crate::patterns::{Due, Otherwise, Promise, due};

/// How long a channel's owner may take to learn that a client has left while there are faults, in nanoseconds.
const NEWS: u64 = 30_000_000_000;

impl Model {
    /// Checks every message that has not been checked yet.
    ///
    /// Invariant: each message of a connected sender was accepted and delivered as its pattern requires. A sender gets one error
    /// for each undeliverable message, and no others.
    pub fn judge(&mut self) {
        for number in std::mem::take(&mut self.open) {
            let message = &self.messages[number];
            let Some(taken) = message.taken else {
                if self.clients[message.sender].lasts() {
                    let sender = message.sender;
                    return self.break_off(format!("message {number} of connected client {sender} was never accepted"));
                }
                continue;
            };
            match self.verdict(message, taken.tick, taken.time) {
                Err(why) => return self.break_off(format!("{}: {why}", self.shown(number, taken.time))),
                Ok(Some((error, sure))) => {
                    let (least, most) = &mut self.clients[message.sender].due[error];
                    *least += u64::from(sure);
                    *most += 1;
                }
                Ok(None) => {}
            }
        }
        for (number, client) in self.clients.iter().enumerate() {
            for (error, (least, most)) in client.due.iter().enumerate() {
                let told = client.errors[error];
                if told > *most || (client.lasts() && told < *least) {
                    let what = format!("client {number} got error {error} {told} times, expected {least} to {most}");
                    return self.break_off(what);
                }
            }
        }
    }

    /// Describes a message for a failure report.
    fn shown(&self, number: usize, taken: u64) -> String {
        let message = &self.messages[number];
        let sender = &self.clients[message.sender];
        let channel = &self.channels[message.channel];
        let got: Vec<(usize, usize, u64)> =
            message.got.iter().map(|(n, at)| (*n, self.clients[*n].slot, at.time / 1_000_000)).collect();
        format!(
            "message {number} (number {} of client {} on node {}, {:?} {:?}, channel {} {}, accepted at {:.3}, deliveries {got:?})",
            message.serial,
            message.sender,
            sender.slot,
            channel.pattern,
            message.verb,
            message.channel,
            channel.id,
            taken as f64 / 1e9,
        )
    }

    /// Checks a message's delivery against its pattern. Returns the error that its sender may get, as an index into
    /// [`ERRORS`](crate::patterns::ERRORS), and whether that error is mandatory.
    fn verdict(&self, message: &Message, tick: u64, time: u64) -> Result<Option<(usize, bool)>, String> {
        // In a cluster, delivery is guaranteed only while the sender stays connected (`docs/durability.md`, "Live messages").
        let lasts = self.exact.is_some() || self.clients[message.sender].lasts();
        match due(self.channels[message.channel].pattern, message.verb) {
            Due::Malformed => Ok(Some((0, true))),
            Due::Promised(promise) if promise.one => self.went_to_one(message, promise, lasts, tick, time),
            Due::Promised(promise) => {
                // Invariant: every eligible client that was admitted before the message, and is still connected, has received it.
                let missed = |number: &usize| {
                    let client = &self.clients[*number];
                    let was_there = client.lasts() && client.seated.is_some_and(|at| at.tick < tick);
                    let got = message.got.iter().any(|(receiver, _)| receiver == number);
                    was_there && promise.is_for(client.place(*number == message.sender)) && !got
                };
                if let Some(number) =
                    self.channels[message.channel].clients.iter().find(|number| lasts && missed(number))
                {
                    return Err(format!(
                        "subscriber {number} on node {} did not receive it",
                        self.clients[*number].slot
                    ));
                }
                let told = promise.otherwise == Otherwise::Told && message.got.is_empty();
                Ok(told.then(|| (1, self.was_alone(message, promise, time))))
            }
            Due::Reply(to) => {
                let origin =
                    to.filter(|to| self.clients[*to].channel == Some(message.channel)).map(|to| &self.clients[to]);
                let was_there = |client: &Client| client.seated.is_some_and(|at| at.tick < tick);
                match (message.got.is_empty(), origin) {
                    (true, Some(origin)) if lasts && origin.lasts() && was_there(origin) => {
                        Err("the reply was lost although both clients stayed connected".to_owned())
                    }
                    // If the requester's node failed, the reply may be lost without an error (`docs/durability.md`, "Live
                    // messages").
                    (true, _) => Ok(Some((2, to.is_none_or(|to| !self.lost_its_node(to))))),
                    (false, _) => Ok(None),
                }
            }
        }
    }

    /// Like `check_delivery`, for a message that is distributed round-robin.
    ///
    /// Invariant: it does not return to its sender while another worker is connected. It is lost only if a possible receiver
    /// disconnected (`docs/patterns.md`, "push-pull").
    fn went_to_one(
        &self,
        message: &Message,
        promise: Promise,
        lasts: bool,
        tick: u64,
        time: u64,
    ) -> Result<Option<(usize, bool)>, String> {
        let own = message.got.iter().any(|(receiver, _)| *receiver == message.sender);
        if own && let Some(other) = self.stood_there(message, promise, tick) {
            return Err(format!("it returned to its sender although worker {other} was connected"));
        }
        if lasts && message.got.is_empty() && !self.somebody_left(message, promise, time) {
            let other = self.stood_there(message, promise, tick);
            if promise.otherwise == Otherwise::Back || other.is_some() {
                return Err(format!("it was lost although no receiver disconnected (connected worker: {other:?})"));
            }
        }
        let told = promise.otherwise == Otherwise::Told && message.got.is_empty();
        Ok(told.then(|| (1, self.was_alone(message, promise, time))))
    }

    /// Whether a client's node session or process has ended, with its connection or later.
    fn lost_its_node(&self, number: usize) -> bool {
        let client = &self.clients[number];
        let died = matches!(client.ended, Some((_, Why::Died | Why::Closed(1012 | 1001))));
        let over = client.id.get(..16).is_some_and(|life| self.lives_over.contains(life));
        died || over || self.runs_over.contains(&(client.slot, client.run))
    }

    /// Finds another worker that was admitted before the message was accepted, and stayed at least until its delivery.
    fn stood_there(&self, message: &Message, promise: Promise, tick: u64) -> Option<usize> {
        let until = message.got.iter().map(|(_, at)| at.tick).max().unwrap_or(u64::MAX);
        self.channels[message.channel].clients.iter().copied().find(|number| {
            let client = &self.clients[*number];
            let stays = client.ended.is_none_or(|(at, why)| at.tick > until && why == Why::Left);
            *number != message.sender
                && promise.is_for(client.place(false))
                && client.seated.is_some_and(|at| at.tick < tick)
                && stays
                && !self.lost_its_node(*number)
        })
    }

    /// Whether a possible receiver left after the message was accepted, or too shortly before for the owner to know.
    fn somebody_left(&self, message: &Message, promise: Promise, time: u64) -> bool {
        // A client joins the rotation before it gets its 101, so every client that has requested to join counts.
        self.clients.iter().enumerate().any(|(number, client)| {
            client.channel == Some(message.channel)
                && client.came.is_some()
                && (promise.is_for(client.place(false)) || number == message.sender)
                && client.ended.is_some_and(|(at, _)| self.may_meet(at.time, time))
        })
    }

    /// Whether a message that was accepted at `time` may have been assigned to a client that disconnected at `ended`.
    fn may_meet(&self, ended: u64, time: u64) -> bool {
        let (first, last) = (ended.min(time), ended.max(time));
        let settled = self.settled.iter().any(|at| (first..last).contains(at));
        // A node with one shard knows at once that a client has left.
        let known = ended < time && self.exact.as_ref().is_some_and(|exact| exact.config.shards == 1);
        !settled && !known && ended + NEWS > time
    }

    /// Whether it is certain that no client other than the sender could have received the message.
    fn was_alone(&self, message: &Message, promise: Promise, time: u64) -> bool {
        let mut others = self.clients.iter().enumerate().filter(|(number, client)| {
            let is_on = client.channel == Some(message.channel);
            *number != message.sender && is_on && promise.is_for(client.place(false))
        });
        others.all(|(_, client)| {
            let left = client.ended.is_some_and(|(at, _)| at.time < time && !self.may_meet(at.time, time));
            left || client.came.is_none()
        })
    }
}
