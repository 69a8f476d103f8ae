//! Checks each frame that a node sends to a client.
//!
//! Invariant: a client receives only messages that are meant for it, unchanged, at most once and in order per sender. Every close
//! code has a cause.

use crate::patterns::{ERRORS, Expected, MessageKind, expected_outcome};
use crate::sim::cluster::model::{EndReason, Message, Model, Timestamp};

/// Invariant: a well-behaved client of a channel that stays is closed only with a code that asks it to reconnect.
pub(in crate::sim::cluster) fn check_reconnect_code(payload: &[u8]) -> Result<(), String> {
    match payload.first_chunk().map_or(1005, |code| u16::from_be_bytes(*code)) {
        // Permitted by docs/subscribe.md#close-codes: the node stops or has lost its cluster, or the client is too slow.
        1001 | 1012 | 1013 => Ok(()),
        code => Err(format!("a client was closed with {code}")),
    }
}

impl Model {
    /// Checks a frame that a node has queued for a client.
    pub fn check_frame(&mut self, client_index: usize, first_byte: u8, payload: &[u8]) {
        match first_byte & 0x0F {
            8 => self.check_close(client_index, payload),
            1 | 2 => self.check_message(client_index, first_byte & 0x0F, payload),
            9 | 10 if !self.is_closed_on_node(client_index) => {}
            _ => self.record_violation(format!("client {client_index} was sent an unexpected frame {first_byte:#x}")),
        }
    }

    fn check_close(&mut self, client_index: usize, payload: &[u8]) {
        let code = payload.first_chunk().map_or(1005, |code| u16::from_be_bytes(*code));
        *self.codes.entry(code).or_default() += 1;
        self.check_close_code(client_index, code);
        self.record_end(client_index, EndReason::Closed(code));
    }

    /// Invariant: a client is closed at most once, with a code that has a cause.
    fn check_close_code(&mut self, client_index: usize, code: u16) {
        let client = &self.clients[client_index];
        if client.ended.is_some() {
            if matches!(client.ended, Some((_, EndReason::Closed(_)))) {
                self.record_violation(format!("client {client_index} was closed twice"));
            }
            return;
        }
        let channel = client.channel.map(|channel_index| &self.channels[channel_index]);
        let removed = channel
            .is_some_and(|channel| channel.pending_deletes > 0 || channel.deleted_at.is_some() || channel.is_uncertain);
        let is_valid = match (&self.strict, code) {
            _ if client.expected_close_codes.contains(&code) => true,
            (Some(strict), _) => self.may_close(strict, client, code),
            // Permitted by docs/subscribe.md#close-codes: the node stops, or has lost its cluster.
            (None, 1001 | 1012) => self.healthy_since.is_none(),
            // Permitted by docs/limits.md#slow-subscribers: a slow subscriber is closed.
            (None, 1013) => !client.is_prompt(),
            (None, 4404) => removed,
            (None, 4408) => {
                channel.is_some_and(|channel| self.now.time >= channel.earliest_expiry || channel.is_uncertain)
            }
            (None, _) => false,
        };
        if !is_valid {
            let expected_codes = &client.expected_close_codes;
            let unsent = client.flow.unsent;
            let description = format!(
                "client {client_index} got close code {code} without a cause (expected {expected_codes:?}, {unsent} unsent)"
            );
            self.record_violation(description);
        }
    }

    fn check_message(&mut self, client_index: usize, opcode: u8, payload: &[u8]) {
        if self.is_closed_on_node(client_index) {
            return self.record_violation(format!("client {client_index} received a message after it was closed"));
        }
        if self.clients[client_index].admitted_at.is_none() && self.clients[client_index].ended.is_none() {
            return self.record_violation(format!("client {client_index} received a message before its 101"));
        }
        let Some(message_index) = parse_message_index(payload) else { return self.count_error(client_index, payload) };
        self.deliveries += 1;
        let at = self.now;
        let Some(message) = self.messages.get_mut(message_index) else {
            return self.record_violation(format!("client {client_index} received a message that no client sent"));
        };
        if message.payload != payload || message.opcode != opcode {
            let escaped = payload.escape_ascii().to_string();
            return self.record_violation(format!(
                "client {client_index} received message {message_index} corrupted: {escaped}"
            ));
        }
        message.deliveries.push((client_index, at));
        let sender = message.sender;
        let sequence = message.sequence;
        let verb = message.verb;
        let client = &self.clients[client_index];
        let message = &self.messages[message_index];
        // Permitted by docs/limits.md#configurable-limits: `max-message-rate` pauses a connection, so its messages can be
        // delivered later.
        let is_old = |at: Timestamp| {
            self.strict.as_ref().is_some_and(|strict| at < strict.quiescent_at && !strict.is_rate_limited())
        };
        let violation = if Some(message.channel) != client.channel {
            Some("from another channel")
        } else if message.accepted_at.is_none() {
            Some("before any node accepted it")
        } else if message.accepted_at.is_some_and(is_old) {
            Some("although it was accepted before the node was last quiescent")
        } else if let Some(last) = client.last_sequence.get(&sender).filter(|last| **last >= sequence) {
            Some(if *last == sequence { "twice" } else { "out of order" })
        } else {
            self.routing_violation(client_index, message)
        };
        if let Some(violation) = violation {
            let last = client.last_sequence.get(&sender).copied();
            let description = format!(
                "client {client_index} received message {message_index} (number {sequence} of client {sender}, {verb:?}, last {last:?}) {violation}; deliveries: {:?}",
                message.deliveries
            );
            return self.record_violation(description);
        }
        let last = self.clients[client_index].last_sequence.entry(sender).or_default();
        *last = sequence.max(*last);
        if verb == MessageKind::Request {
            let origin = self.clients[sender].id.clone();
            self.clients[client_index].request_origins.push_back(origin);
        }
    }

    /// Returns why the pattern forbids delivering this message to this client, if it does.
    fn routing_violation(&self, client_index: usize, message: &Message) -> Option<&'static str> {
        let role = self.clients[client_index].role(message.sender == client_index);
        match expected_outcome(self.channels[message.channel].pattern, message.verb) {
            Expected::Malformed => Some("although it is malformed"),
            Expected::Reply(to) => (to != Some(client_index)).then_some("although it is a reply to another client"),
            Expected::Guaranteed(promise) if promise.one && message.deliveries.len() > 1 => {
                Some("although another worker has received it")
            }
            Expected::Guaranteed(promise) if promise.may_reach(role) => None,
            Expected::Guaranteed(_) => {
                Some(if role.own { "although it is the sender" } else { "although the pattern excludes this client" })
            }
        }
    }

    fn count_error(&mut self, client_index: usize, payload: &[u8]) {
        let text = String::from_utf8_lossy(payload);
        let code = text.split_once("\"code\":\"").and_then(|(_, rest)| rest.split_once('"')).map(|(code, _)| code);
        match ERRORS.iter().position(|known| Some(*known) == code) {
            Some(error) => self.clients[client_index].errors[error] += 1,
            None => self.record_violation(format!("client {client_index} received an unknown error: {text}")),
        }
    }
}

/// Parses the message index that a payload carries between two `#` characters.
fn parse_message_index(payload: &[u8]) -> Option<usize> {
    let start = payload.iter().position(|byte| *byte == b'#')? + 1;
    let mut message_index = 0usize;
    for byte in &payload[start..] {
        match byte {
            b'0'..=b'9' => message_index = message_index.checked_mul(10)?.checked_add(usize::from(byte - b'0'))?,
            b'#' => return Some(message_index),
            _ => return None,
        }
    }
    None
}
