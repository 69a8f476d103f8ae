//! Checks each frame that a node sends to a client.
//!
//! Invariant: a client receives only messages that are meant for it, unchanged, at most once and in order per sender. Every close
//! code has a cause.

use crate::cluster_sim::model::{At, Message, Model, Why};
use crate::patterns::{Due, ERRORS, Verb, due};

impl Model {
    /// Checks a frame that a node has queued for a client.
    pub fn frame(&mut self, number: usize, first: u8, payload: &[u8]) {
        match first & 0x0F {
            8 => self.close_queued(number, payload),
            1 | 2 => self.message_queued(number, first & 0x0F, payload),
            9 | 10 if !self.is_over(number) => {}
            _ => self.break_off(format!("client {number} was sent an unexpected frame {first:#x}")),
        }
    }

    fn close_queued(&mut self, number: usize, payload: &[u8]) {
        let code = payload.first_chunk().map_or(1005, |code| u16::from_be_bytes(*code));
        *self.codes.entry(code).or_default() += 1;
        self.say_code(number, code);
        self.end(number, Why::Closed(code));
    }

    /// Invariant: a client is closed at most once, with a code that has a cause (`docs/subscribe.md`, "Close codes"). In a
    /// cluster, any node may stop or lose its lease, so 1001 and 1012 are always accepted.
    fn say_code(&mut self, number: usize, code: u16) {
        let client = &self.clients[number];
        if client.ended.is_some() {
            if matches!(client.ended, Some((_, Why::Closed(_)))) {
                self.break_off(format!("client {number} was closed twice"));
            }
            return;
        }
        let channel = client.channel.map(|at| &self.channels[at]);
        let removed = channel.is_some_and(|channel| channel.removers > 0 || channel.gone.is_some() || channel.vague);
        let right = match (&self.exact, code) {
            _ if client.faults.contains(&code) => true,
            (Some(exact), _) => self.may_close(exact, client, code),
            (None, 1001 | 1012) => true,
            (None, 1013) => !client.is_prompt(),
            (None, 4404) => removed,
            (None, 4408) => channel.is_some_and(|channel| channel.is_mortal() || channel.vague),
            (None, _) => false,
        };
        if !right {
            let faults = &client.faults;
            let unsent = client.flow.unsent;
            let what =
                format!("client {number} got close code {code} without a cause (expected {faults:?}, {unsent} unsent)");
            self.break_off(what);
        }
    }

    fn message_queued(&mut self, number: usize, opcode: u8, payload: &[u8]) {
        if self.is_over(number) {
            return self.break_off(format!("client {number} received a message after it was closed"));
        }
        if self.clients[number].seated.is_none() && self.clients[number].ended.is_none() {
            return self.break_off(format!("client {number} received a message before its 101"));
        }
        let Some(mark) = mark_of(payload) else { return self.told_error(number, payload) };
        self.given += 1;
        let at = self.at;
        let Some(message) = self.messages.get_mut(mark) else {
            return self.break_off(format!("client {number} received a message that no client sent"));
        };
        if message.payload != payload || message.opcode != opcode {
            let got = payload.escape_ascii().to_string();
            return self.break_off(format!("client {number} received message {mark} corrupted: {got}"));
        }
        message.got.push((number, at));
        let sender = message.sender;
        let serial = message.serial;
        let verb = message.verb;
        let client = &self.clients[number];
        let message = &self.messages[mark];
        let is_old = |at: At| self.exact.as_ref().is_some_and(|exact| at < exact.rest && !exact.rates());
        let fault = if Some(message.channel) != client.channel {
            Some("from another channel")
        } else if message.taken.is_none() {
            Some("before any node accepted it")
        } else if message.taken.is_some_and(is_old) {
            Some("although it was accepted before the node was last quiescent")
        } else if let Some(last) = client.last.get(&sender).filter(|last| **last >= serial) {
            Some(if *last == serial { "twice" } else { "out of order" })
        } else {
            self.fault_of(number, message)
        };
        if let Some(fault) = fault {
            let last = client.last.get(&sender).copied();
            let what = format!(
                "client {number} received message {mark} (number {serial} of client {sender}, {verb:?}, last {last:?}) {fault}; deliveries: {:?}",
                message.got
            );
            return self.break_off(what);
        }
        let last = self.clients[number].last.entry(sender).or_default();
        *last = serial.max(*last);
        if verb == Verb::Request {
            let origin = self.clients[sender].id.clone();
            self.clients[number].requests.push_back(origin);
        }
    }

    /// Returns why the pattern forbids delivering this message to this client, if it does.
    fn fault_of(&self, number: usize, message: &Message) -> Option<&'static str> {
        let place = self.clients[number].place(message.sender == number);
        match due(self.channels[message.channel].pattern, message.verb) {
            Due::Malformed => Some("although it is malformed"),
            Due::Reply(to) => (to != Some(number)).then_some("although it is a reply to another client"),
            Due::Promised(promise) if promise.one && message.got.len() > 1 => {
                Some("although another worker has received it")
            }
            Due::Promised(promise) if promise.may_reach(place) => None,
            Due::Promised(_) => {
                Some(if place.own { "although it is the sender" } else { "although the pattern excludes this client" })
            }
        }
    }

    fn told_error(&mut self, number: usize, payload: &[u8]) {
        let text = String::from_utf8_lossy(payload);
        let code = text.split_once("\"code\":\"").and_then(|(_, rest)| rest.split_once('"')).map(|(code, _)| code);
        match ERRORS.iter().position(|known| Some(*known) == code) {
            Some(error) => self.clients[number].errors[error] += 1,
            None => self.break_off(format!("client {number} received an unknown error: {text}")),
        }
    }
}

/// Parses the message index that a payload carries between two `#` characters.
fn mark_of(payload: &[u8]) -> Option<usize> {
    let start = payload.iter().position(|byte| *byte == b'#')? + 1;
    let mut mark = 0usize;
    for byte in &payload[start..] {
        match byte {
            b'0'..=b'9' => mark = mark.checked_mul(10)?.checked_add(usize::from(byte - b'0'))?,
            b'#' => return Some(mark),
            _ => return None,
        }
    }
    None
}
