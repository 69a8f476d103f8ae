//! Webhooks on the channel of a `histories` run, with an endpoint that fails, stalls, redirects and responds late.
//!
//! Invariant: like any other reader, a webhook gets the messages in order, without duplicates or unreported gaps. The exception
//! is that the latest request may be repeated with the same id and contents (`docs/webhooks.md`, "Retries"). If its messages are
//! evicted before a retry, a gap replaces it and starts at the same position.

use serde_json::Value;
use wrs_core::host::{CallId, UrlRequest, UrlResponse};

use super::histories::{Cursor, HistoryRun, Reader, parse_cursor};
use super::model::RequestKind;
use super::state::{Event, State};
use super::world::World;
use crate::sim::{MILLI, Random, SECOND};

/// The response to a request, or the reason for its failure.
type Outcome = Result<UrlResponse, String>;

/// The simulated endpoint. Webhook `n` posts to the path `/n`.
#[derive(Default)]
pub(super) struct WebhookEndpoint {
    random: Option<Random>,
    webhooks: Vec<Webhook>,
    /// Whether it accepts every request and responds immediately.
    pub(super) is_reliable: bool,
}

/// What one webhook has delivered.
#[derive(Default, Debug)]
struct Webhook {
    /// The index of the reader that checks its messages.
    reader: usize,
    /// The id and the contents of its last request.
    last: Option<(String, Value)>,
    /// The reader's position before that request.
    before: Option<Cursor>,
}

fn respond(status: u16, body: &str) -> Outcome {
    Ok(UrlResponse { status, retry_after: None, body: body.as_bytes().to_vec() })
}

impl WebhookEndpoint {
    /// Decides whether the endpoint processes a request, and its response and delay. The response may be a failure even if the
    /// request was processed.
    fn choose_outcome(&mut self) -> (bool, Option<(u64, Outcome)>) {
        let Some(random) = self.random.as_mut().filter(|_| !self.is_reliable) else {
            return (true, Some((MILLI, respond(204, ""))));
        };
        let delay = random.below(20 * MILLI);
        match random.below(20) {
            0 => (true, Some((delay, respond(500, "")))),
            1 => (true, Some((delay, Err("the connection broke".to_owned())))),
            2 => (false, Some((delay, respond(503, "")))),
            3 => (false, Some((delay, respond(307, "")))),
            4 => (false, Some((delay, Err("cannot connect".to_owned())))),
            5 => (random.coin(), None),
            6 => (true, Some((random.below(19 * SECOND), respond(200, "")))),
            _ => (true, Some((delay, respond(204, "")))),
        }
    }
}

impl HistoryRun {
    /// Handles a request to the endpoint. Returns the delay and the outcome, or `None` if there is no response.
    fn on_webhook_request(&mut self, request: &UrlRequest) -> Result<Option<(u64, Outcome)>, String> {
        let head = String::from_utf8_lossy(&request.bytes[0]).into_owned();
        if let Some((_, rest)) = head.split_once("challenge=") {
            let challenge = rest.split(' ').next().unwrap_or_default();
            return Ok(Some((MILLI, respond(200, challenge))));
        }
        let number = head.strip_prefix("POST /").and_then(|rest| rest.split(' ').next()?.parse::<usize>().ok());
        let number = number.ok_or("a webhook request has an unknown path")?;
        let id = head
            .split("\r\n")
            .find_map(|line| line.strip_prefix("webhook-id: "))
            .ok_or("a webhook request has no id")?;
        let (is_processed, outcome) = self.endpoint.choose_outcome();
        if is_processed {
            let mut body: Value = serde_json::from_slice(&request.bytes[1]).map_err(|error| error.to_string())?;
            self.check_webhook_delivery(number, id, &body["type"].take(), &body["data"].take())
                .map_err(|reason| format!("webhook {number}: {reason}"))?;
        }
        Ok(outcome)
    }

    fn check_webhook_delivery(&mut self, number: usize, id: &str, kind: &Value, data: &Value) -> Result<(), String> {
        let hook = self.endpoint.webhooks.get_mut(number).ok_or("no client has created this webhook")?;
        // Permitted by docs/webhooks.md#retries: a request can be repeated under the same id.
        if let Some((last, contents)) = &hook.last
            && last == id
        {
            return if contents == data {
                Ok(())
            } else {
                Err(format!("the retry of {id} changed its contents from {contents} to {data}"))
            };
        }
        hook.last = Some((id.to_owned(), data.clone()));
        let reader = hook.reader;
        let previous = self.readers[reader].cursor.clone().ok_or("the webhook has no start cursor")?;
        let before = hook.before.replace(previous.clone()).unwrap_or_else(|| previous.clone());
        match kind.as_str() {
            Some("gap") => {
                let end = data["cursor"].as_str().and_then(parse_cursor).ok_or("the cursor is missing or invalid")?;
                let lost = data["lost"].as_u64();
                let begins = |position: &Cursor| {
                    position.0 == end.0 && Some(position.1) == lost.and_then(|lost| end.1.checked_sub(lost))
                };
                // Permitted by docs/webhooks.md#retries: a gap replaces messages that expire during retries.
                let from = if begins(&before) { before } else { previous };
                self.check_gap(reader, &from, lost, Some(&end))?;
                self.readers[reader].cursor = Some(end);
                Ok(())
            }
            Some("message") => self.on_json(reader, data),
            Some("messages") => {
                data.as_array().into_iter().flatten().try_for_each(|message| self.on_json(reader, message))
            }
            other => Err(format!("the request has the unknown type {other:?}")),
        }
    }
}

impl State {
    /// Passes a shard's outgoing HTTP request to the run's simulated server, and schedules the response.
    pub(super) fn on_url_request(&mut self, (slot, shard): (usize, usize), call: CallId, request: &UrlRequest) {
        if let Some(calls) = &mut self.calls {
            let pid = self.nodes[slot].pid;
            return calls.push(super::driven::Call { slot, pid, shard, id: call, request: request.clone() });
        }
        self.update_history_failures();
        let result = match (&mut self.histories, &mut self.endpoint) {
            (Some(histories), _) => histories.on_webhook_request(request),
            (None, Some(endpoint)) => endpoint.on_request(request),
            (None, None) => Err("a node sent an HTTP request in a run without an endpoint".to_owned()),
        };
        match result {
            Ok(Some((delay, outcome))) => {
                let pid = self.nodes[slot].pid;
                self.agenda.after(delay, Event::UrlResponse { slot, pid, shard, call, outcome });
            }
            Ok(None) => {}
            Err(reason) => self.model.record_violation(reason),
        }
    }
}

impl World {
    /// Creates one or two webhooks through a connected API client.
    pub(super) fn create_webhooks(&mut self, client_index: usize, mut random: Random) {
        for number in 0..1 + random.below(2) as usize {
            let Some(histories) = &mut self.state.histories else { return };
            let batch = if random.coin() { r#","batch":{"size":20,"delay":"50ms"}"# } else { "" };
            let body = format!(r#"{{"url":"http://receiver.example/{number}","since":"all"{batch}}}"#);
            let path = format!("/channels/{}/hooks?token={}", histories.id, histories.token);
            histories.endpoint.webhooks.push(Webhook { reader: histories.readers.len(), ..Webhook::default() });
            self.state.model.clients[client_index].response = None;
            self.request(client_index, "POST", &path, &body, RequestKind::Unchecked);
            self.run_until(30 * SECOND, |world| world.state.model.clients[client_index].response.is_some());
            let response = self.state.model.clients[client_index].response.clone();
            let position =
                response.as_ref().and_then(|response| response.text("cursor")).as_deref().and_then(parse_cursor);
            let Some(position) = position else {
                return self.state.model.record_violation(format!("the webhook was not created: {response:?}"));
            };
            if let Some(histories) = &mut self.state.histories {
                histories.readers.push(Reader::for_webhook(position));
            }
        }
        if let Some(histories) = &mut self.state.histories {
            histories.endpoint.random = Some(random);
        }
    }
}
