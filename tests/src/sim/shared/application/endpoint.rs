//! The receiver of a webhook.

use std::collections::BTreeMap;

use serde_json::Value;
use wrs_core::host::UrlResponse;

use super::publishers::{Backlog, Message, OrderCheck, parse_number};
use super::stage::{Check, LAG, STEP, Stage, ensure};
use crate::kit::node::Call;
use crate::sim::shared::connection::parse_cursor;

/// An outgoing request, and the response that is on its way.
pub(crate) struct Exchange {
    pub relay: usize,
    pub call: Call,
    pub response: UrlResponse,
    pub due: u64,
}

pub(crate) struct Endpoint {
    pub host: &'static str,
    pub channel: &'static str,
    backlog: Backlog,
    order_check: OrderCheck,
    /// The `webhook-id` of each request, by its first and its last cursor.
    ids: BTreeMap<String, String>,
    /// The first cursor of each message and when it has arrived, by its offset and its other fields.
    deliveries: BTreeMap<(u64, String), (Value, u64)>,
    /// The relay of the last request, and when it gets its response.
    busy: Option<(usize, u64)>,
    /// How many requests in a row this endpoint has failed, and by when the last one must be repeated.
    failures: u32,
    retry_due: u64,
}

impl Endpoint {
    pub(crate) fn new(host: &'static str, channel: &'static str) -> Self {
        let (backlog, order_check, ids, deliveries, busy) = Default::default();
        Endpoint { host, channel, backlog, order_check, ids, deliveries, busy, failures: 0, retry_due: 0 }
    }

    pub(crate) fn expect(&mut self, stage: &Stage, message: &Message) {
        self.backlog.expect(stage, message);
    }

    pub(crate) fn check(&mut self, stage: &Stage) -> Check {
        self.backlog.check(stage, stage.due.deliveries.max(self.retry_due))
    }

    pub(crate) fn receive(&mut self, stage: &mut Stage, relay: usize, call: Call) -> Result<Exchange, String> {
        let (now, head) = (stage.now(), String::from_utf8_lossy(&call.request.bytes[0]));
        let id = head.lines().find_map(|line| line.strip_prefix("webhook-id: ")).unwrap();
        let body: Value = serde_json::from_slice(&call.request.bytes[1]).unwrap();
        if let Some((other, _)) = self.busy.filter(|(other, until)| now < *until && stage.serving.contains(other)) {
            // Permitted by docs/spec/relays.md#webhooks-on-relays: the previous relay's request can still be in flight after a takeover.
            ensure!(other != relay && now <= stage.due.deliveries, "relays {other} and {relay} deliver at once");
        }
        let status = if stage.is_storm && now <= stage.due.last() && stage.random.chance(20_000) { 500 } else { 200 };
        if status == 200 {
            self.failures = 0;
        } else {
            // Permitted by docs/webhooks.md#retries: the delay starts at a second, and doubles with each failure.
            self.retry_due = now + (LAG << self.failures);
            self.failures += 1;
        }
        self.apply(stage, id, &body).map_err(|why| format!("{why}: {body}"))?;
        let due = now + if stage.random.chance(100_000) { STEP } else { 0 };
        self.busy = Some((relay, due));
        Ok(Exchange { relay, call, response: UrlResponse { status, ..UrlResponse::default() }, due })
    }

    fn apply(&mut self, stage: &mut Stage, id: &str, body: &Value) -> Check {
        let messages = match body["type"].as_str().unwrap() {
            "message" => std::slice::from_ref(&body["data"]),
            "messages" => body["data"].as_array().unwrap(),
            // Permitted by docs/spec/relays.md#webhooks-on-relays: a gap after a failover.
            "gap" if stage.has_reset() => {
                stage.count("gaps of webhooks");
                return Ok(());
            }
            _ => return Err("an unexpected request".to_owned()),
        };
        let range = format!("{} to {}", messages[0]["cursor"], messages[messages.len() - 1]["cursor"]);
        if let Some(earlier) = self.ids.insert(range, id.to_owned()) {
            ensure!(earlier == id, "the request {earlier} is repeated as {id}");
            stage.count("repeated webhook requests");
        }
        for message in messages {
            // A feed's other records have a name.
            let number = if message["name"].is_null() { parse_number(&message["data"]) } else { 0 };
            let (log, offset) = parse_cursor(&message["cursor"]);
            let first = (message["cursor"].clone(), stage.now());
            // After a loss, another record can have the same offset and time.
            let mut fields = message.clone();
            fields["cursor"].take();
            let (cursor, received) = self.deliveries.entry((offset, fields.to_string())).or_insert(first);
            ensure!(*cursor == message["cursor"], "a message had the cursor {cursor} before");
            ensure!(stage.may_repeat(*received), "the history is replayed");
            self.order_check.check(false, self.channel, (log, offset), number)?;
            self.backlog.receive(stage, number);
        }
        stage.count("webhook requests");
        Ok(())
    }
}
