//! Checks the delivery of every message once nothing is in flight: it reached the right receivers, or its sender got an error.

use crate::patterns::{Expected, Fallback, Guarantee, expected_outcome};
use crate::sim::cluster::model::{Client, EndReason, Message, Model};

/// How long a channel's owner may take to learn that a client has left while there are faults, in nanoseconds.
const DEPARTURE_DELAY_MAX: u64 = 30_000_000_000;

impl Model {
    /// Checks every message that has not been checked yet.
    ///
    /// Invariant: each message of a connected sender was accepted and delivered as its pattern requires. A sender gets one error
    /// for each undeliverable message, and no others.
    pub fn check_deliveries(&mut self) {
        for index in std::mem::take(&mut self.unchecked_messages) {
            let message = &self.messages[index];
            let Some(accepted_at) = message.accepted_at else {
                if self.clients[message.sender].is_connected() {
                    let sender = message.sender;
                    return self
                        .record_violation(format!("message {index} of connected client {sender} was never accepted"));
                }
                continue;
            };
            match self.check_delivery(message, accepted_at.tick, accepted_at.time) {
                Err(reason) => {
                    return self
                        .record_violation(format!("{}: {reason}", self.describe_message(index, accepted_at.time)));
                }
                Ok(Some((error, is_mandatory))) => {
                    let (min, max) = &mut self.clients[message.sender].expected_errors[error];
                    *min += u64::from(is_mandatory);
                    *max += 1;
                }
                Ok(None) => {}
            }
        }
        for (index, client) in self.clients.iter().enumerate() {
            for (error, (min, max)) in client.expected_errors.iter().enumerate() {
                let count = client.errors[error];
                if count > *max || (client.is_connected() && count < *min) {
                    let description =
                        format!("client {index} got error {error} {count} times, expected {min} to {max}");
                    return self.record_violation(description);
                }
            }
        }
    }

    /// Describes a message for a failure report.
    fn describe_message(&self, message_index: usize, accepted_at: u64) -> String {
        let message = &self.messages[message_index];
        let sender = &self.clients[message.sender];
        let channel = &self.channels[message.channel];
        let deliveries: Vec<(usize, usize, u64)> =
            message.deliveries.iter().map(|(n, at)| (*n, self.clients[*n].slot, at.time / 1_000_000)).collect();
        format!(
            "message {message_index} (number {} of client {} on node {}, {:?} {:?}, channel {} {}, accepted at {:.3}, deliveries {deliveries:?})",
            message.sequence,
            message.sender,
            sender.slot,
            channel.pattern,
            message.verb,
            message.channel,
            channel.id,
            accepted_at as f64 / 1e9,
        )
    }

    /// Checks a message's delivery against its pattern. Returns the error that its sender may get, as an index into
    /// [`ERRORS`](crate::patterns::ERRORS), and whether that error is mandatory.
    fn check_delivery(&self, message: &Message, tick: u64, time: u64) -> Result<Option<(usize, bool)>, String> {
        // Permitted by docs/spec/durability.md#live-messages: delivery is guaranteed only while sender and receiver stay connected.
        let is_guaranteed = self.strict.is_some() || self.clients[message.sender].is_connected();
        match expected_outcome(self.channels[message.channel].pattern, message.verb) {
            Expected::Malformed => Ok(Some((0, true))),
            Expected::Guaranteed(promise) if promise.one => {
                self.check_round_robin_delivery(message, promise, is_guaranteed, tick, time)
            }
            Expected::Guaranteed(promise) => {
                // Invariant: every eligible client that was admitted before the message, and is still connected, has received it.
                let missed = |client_index: &usize| {
                    let client = &self.clients[*client_index];
                    let was_subscribed = client.is_connected() && client.admitted_at.is_some_and(|at| at.tick < tick);
                    let has_received = message.deliveries.iter().any(|(receiver, _)| receiver == client_index);
                    was_subscribed && promise.is_for(client.role(*client_index == message.sender)) && !has_received
                };
                if let Some(client_index) = self.channels[message.channel]
                    .clients
                    .iter()
                    .find(|client_index| is_guaranteed && missed(client_index))
                {
                    return Err(format!(
                        "subscriber {client_index} on node {} did not receive it",
                        self.clients[*client_index].slot
                    ));
                }
                let expects_error = promise.fallback == Fallback::Error && message.deliveries.is_empty();
                Ok(expects_error.then(|| (1, self.had_no_other_receiver(message, promise, time))))
            }
            Expected::Reply(to) => {
                let origin =
                    to.filter(|to| self.clients[*to].channel == Some(message.channel)).map(|to| &self.clients[to]);
                let was_subscribed = |client: &Client| client.admitted_at.is_some_and(|at| at.tick < tick);
                match (message.deliveries.is_empty(), origin) {
                    (true, Some(origin)) if is_guaranteed && origin.is_connected() && was_subscribed(origin) => {
                        Err("the reply was lost although both clients stayed connected".to_owned())
                    }
                    // Permitted by docs/durability.md#live-messages: a reply to a client whose node has failed is lost without
                    // an error.
                    (true, _) => Ok(Some((2, to.is_none_or(|to| !self.lost_its_node(to))))),
                    (false, _) => Ok(None),
                }
            }
        }
    }

    /// Like `check_delivery`, for a message that is distributed round-robin.
    ///
    /// Invariant: it does not return to its sender while another worker is connected. It is lost only if a possible receiver
    /// disconnected.
    fn check_round_robin_delivery(
        &self,
        message: &Message,
        promise: Guarantee,
        is_guaranteed: bool,
        tick: u64,
        time: u64,
    ) -> Result<Option<(usize, bool)>, String> {
        let returned_to_sender = message.deliveries.iter().any(|(receiver, _)| *receiver == message.sender);
        if returned_to_sender && let Some(other) = self.find_connected_worker(message, promise, tick) {
            return Err(format!("it returned to its sender although worker {other} was connected"));
        }
        // Permitted by docs/spec/patterns.md#push-pull: jobs for a worker that disconnects, or whose node fails, are lost.
        if is_guaranteed && message.deliveries.is_empty() && !self.has_receiver_left(message, promise, time) {
            let other = self.find_connected_worker(message, promise, tick);
            if promise.fallback == Fallback::ReturnToSender || other.is_some() {
                return Err(format!("it was lost although no receiver disconnected (connected worker: {other:?})"));
            }
        }
        let expects_error = promise.fallback == Fallback::Error && message.deliveries.is_empty();
        Ok(expects_error.then(|| (1, self.had_no_other_receiver(message, promise, time))))
    }

    /// Whether a client's node session or process has ended, with its connection or later.
    fn lost_its_node(&self, client_index: usize) -> bool {
        let client = &self.clients[client_index];
        let died = matches!(client.ended, Some((_, EndReason::NodeDied | EndReason::Closed(1012 | 1001))));
        let has_session_ended = client.id.get(..16).is_some_and(|session| self.ended_sessions.contains(session));
        died || has_session_ended || self.ended_processes.contains(&(client.slot, client.pid))
    }

    /// Finds another worker that was admitted before the message was accepted, and stayed at least until its delivery.
    fn find_connected_worker(&self, message: &Message, promise: Guarantee, tick: u64) -> Option<usize> {
        let until = message.deliveries.iter().map(|(_, at)| at.tick).max().unwrap_or(u64::MAX);
        self.channels[message.channel].clients.iter().copied().find(|client_index| {
            let client = &self.clients[*client_index];
            let stays = client.ended.is_none_or(|(at, reason)| at.tick > until && reason == EndReason::ClientLeft);
            *client_index != message.sender
                && promise.is_for(client.role(false))
                && client.admitted_at.is_some_and(|at| at.tick < tick)
                && stays
                && !self.lost_its_node(*client_index)
        })
    }

    /// Whether a possible receiver left after the message was accepted, or too shortly before for the owner to know.
    fn has_receiver_left(&self, message: &Message, promise: Guarantee, time: u64) -> bool {
        // A client joins the rotation before it gets its 101, so every client that has requested to join counts.
        self.clients.iter().enumerate().any(|(client_index, client)| {
            client.channel == Some(message.channel)
                && client.join_requested_at.is_some()
                && (promise.is_for(client.role(false)) || client_index == message.sender)
                && client.ended.is_some_and(|(at, _)| self.may_have_been_assigned(at.time, time))
        })
    }

    /// Whether a message that was accepted at `time` may have been assigned to a client that disconnected at `ended`.
    fn may_have_been_assigned(&self, ended: u64, time: u64) -> bool {
        let (first, last) = (ended.min(time), ended.max(time));
        let was_quiescent = self.quiescent_times.iter().any(|at| (first..last).contains(at));
        // A node with one shard knows at once that a client has left.
        let known = ended < time && self.strict.as_ref().is_some_and(|strict| strict.config.shards == 1);
        !was_quiescent && !known && ended + DEPARTURE_DELAY_MAX > time
    }

    /// Whether it is certain that no client other than the sender could have received the message.
    fn had_no_other_receiver(&self, message: &Message, promise: Guarantee, time: u64) -> bool {
        let mut others = self.clients.iter().enumerate().filter(|(client_index, client)| {
            let is_on_channel = client.channel == Some(message.channel);
            *client_index != message.sender && is_on_channel && promise.is_for(client.role(false))
        });
        // Permitted by docs/patterns.md#req-repl: no error if the recipient disconnects meanwhile.
        others.all(|(_, client)| {
            let left =
                client.ended.is_some_and(|(at, _)| at.time < time && !self.may_have_been_assigned(at.time, time));
            left || client.join_requested_at.is_none()
        })
    }
}
