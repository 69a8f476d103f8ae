//! Steps that publish.

use serde_json::{Value, json};

use super::{Generator, Transport};
use crate::sim::shared::differential::action::{Action, Caller, Request, Step};

/// Users stay below `maxMessageRate`, which applies per relay.
const USER_BATCH_MAX: u64 = 12;
/// This is above `maxMessageSize`.
const OVERSIZED_BYTES: usize = 70_000;

impl Generator {
    fn text(&mut self) -> String {
        let padding = if self.one_in(8) { 90 } else { 0 };
        format!("m{}{}", self.number(), "x".repeat(padding))
    }

    /// An ordinary or a numbered key. There are few, so that they repeat.
    fn key(&mut self) -> Option<String> {
        let sequence = self.random.between(1, 4);
        match self.random.weighted(&[4, 1, 1]) {
            0 => None,
            1 => Some(format!("k{sequence}")),
            _ => Some(format!("~{}.{sequence}.{}", "P".repeat(21) + "A", self.random.between(1, sequence))),
        }
    }

    fn publish_request(&mut self, caller: Caller, channel: &str, route: &str) -> Request {
        let Some(key) = self.key() else { return Request::new(caller, format!("POST /channels/{channel}/{route}")) };
        let resent = if self.one_in(3) { "&resent=1000" } else { "" };
        Request::new(caller, format!("POST /channels/{channel}/{route}?keys=strict{resent}"))
            .header("Idempotency-Key", &key)
    }

    pub(super) fn publish(&mut self) -> Option<Step> {
        let channel = self.channel();
        let caller = self.caller(channel);
        let request = self.publish_request(caller, channel, "messages").body(self.text());
        let request = match self.random.below(24) {
            0..3 => request.header("WRS-Name", "chat"),
            3..5 => request.header("WRS-User", "eve"),
            5..7 => request.header("Content-Type", "application/octet-stream"),
            7 if channel.starts_with("room:") => request.body("x".repeat(OVERSIZED_BYTES)),
            _ => request,
        };
        Some(vec![self.send(request)])
    }

    /// Most batches are longer than the history.
    pub(super) fn publish_batch(&mut self) -> Option<Step> {
        let channel = self.channel();
        let caller = self.caller(channel);
        let is_large = caller == Caller::Operator && self.one_in(6);
        let count = if is_large { 110 } else { self.random.between(2, USER_BATCH_MAX) };
        let lines: Vec<_> = (0..count).map(|_| self.text()).collect();
        let request = self.publish_request(caller, channel, "messages").header("Content-Type", "application/x-ndjson");
        Some(vec![self.send(request.body(lines.join("\n")))])
    }

    /// How many separate messages a step may publish to a channel.
    fn burst(&mut self, channel: &str) -> u64 {
        if self.has_reader(channel) { 1 } else { self.random.between(1, 4) }
    }

    pub(super) fn publish_to_many(&mut self) -> Option<Step> {
        let mut messages = Vec::new();
        for channel in self.channels.clone() {
            for _ in 0..self.burst(channel) {
                messages.push(json!({"channels": [channel], "data": self.text(), "key": self.key()}));
            }
        }
        self.random.shuffle(&mut messages);
        let caller = self.caller("");
        let request = Request::new(caller, "POST /messages?keys=strict").body(json!({"messages": messages}));
        Some(vec![self.send(request)])
    }

    pub(super) fn publish_on_socket(&mut self) -> Option<Step> {
        let connection =
            self.connection(|open| matches!(open.transport, Transport::Multiplexed | Transport::Socket))?;
        let channel = if connection.transport == Transport::Socket { &connection.channel } else { self.channel() };
        let pipeline = if self.random.coin() { self.number().into() } else { Value::Null };
        let mut texts = Vec::new();
        for _ in 0..self.burst(channel) {
            let text = self.text();
            texts.push(match connection.transport {
                Transport::Socket => text,
                _ => json!({
                    "op": "publish", "id": self.number(), "channel": channel, "data": text, "key": self.key(),
                    "pipeline": pipeline,
                })
                .to_string(),
            });
        }
        Some(vec![Action::Send { client: connection.client, texts }])
    }

    pub(super) fn close_stream(&mut self) -> Option<Step> {
        let channel = self.channel();
        if !channel.starts_with("stream:") && !self.one_in(4) {
            return None;
        }
        let caller = self.caller(channel);
        let body = if self.random.coin() { self.text() } else { String::new() };
        let request = self.publish_request(caller, channel, "close").body(body);
        Some(vec![self.send(request)])
    }

    /// Subscribers and feeds must still get the messages.
    pub(super) fn publish_and_delete(&mut self) -> Option<Step> {
        let mut step = if self.random.coin() { self.publish()? } else { self.publish_batch()? };
        let Action::Request(request) = &step[0] else { unreachable!() };
        if self.has_reader(request.channel()) {
            return None;
        }
        let deletion = self.operator(format!("DELETE /channels/{}?everywhere=true", request.channel()));
        step.push(deletion);
        Some(step)
    }
}
