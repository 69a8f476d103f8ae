//! Webhooks on the channel of a `histories` run, with an endpoint that fails, stalls, redirects and responds late.
//!
//! Invariant: like any other reader, a webhook gets the messages in order, without duplicates or unreported gaps. The exception
//! is that the latest request may be repeated with the same id and contents (`docs/webhooks.md`, "Retries"). If its messages are
//! evicted before a retry, a gap replaces it and starts at the same position.

use serde_json::Value;
use wrs_core::host::{CallId, UrlAnswer, UrlRequest};

use super::kept::{Kept, Place, Reader, place};
use super::model::Want;
use super::state::{Event, State};
use super::world::World;
use crate::sim::{MILLI, Random, SECOND};

/// The response to a request, or the reason for its failure.
type Outcome = Result<UrlAnswer, String>;

/// The simulated endpoint. Webhook `n` posts to the path `/n`.
#[derive(Default)]
pub(super) struct Receiver {
    random: Option<Random>,
    hooks: Vec<Hooked>,
    /// Whether it accepts every request and responds immediately.
    pub(super) is_good: bool,
}

/// What one webhook has delivered.
#[derive(Default, Debug)]
struct Hooked {
    /// The index of the reader that checks its messages.
    reader: usize,
    /// The id and the contents of its last request.
    last: Option<(String, Value)>,
    /// The reader's position before that request.
    before: Option<Place>,
}

fn answer(status: u16, body: &str) -> Outcome {
    Ok(UrlAnswer { status, retry_after: None, body: body.as_bytes().to_vec() })
}

impl Receiver {
    /// Decides whether the endpoint processes a request, and its response and delay. The response may be a failure even if the
    /// request was processed.
    fn mood(&mut self) -> (bool, Option<(u64, Outcome)>) {
        let Some(random) = self.random.as_mut().filter(|_| !self.is_good) else {
            return (true, Some((MILLI, answer(204, ""))));
        };
        let soon = random.below(20 * MILLI);
        match random.below(20) {
            0 => (true, Some((soon, answer(500, "")))),
            1 => (true, Some((soon, Err("the connection broke".to_owned())))),
            2 => (false, Some((soon, answer(503, "")))),
            3 => (false, Some((soon, answer(307, "")))),
            4 => (false, Some((soon, Err("cannot connect".to_owned())))),
            5 => (random.coin(), None),
            6 => (true, Some((random.below(19 * SECOND), answer(200, "")))),
            _ => (true, Some((soon, answer(204, "")))),
        }
    }
}

impl Kept {
    /// Handles a request to the endpoint. Returns the delay and the outcome, or `None` if there is no response.
    fn called(&mut self, request: &UrlRequest) -> Result<Option<(u64, Outcome)>, String> {
        let head = String::from_utf8_lossy(&request.bytes[0]).into_owned();
        if let Some((_, rest)) = head.split_once("challenge=") {
            let word = rest.split(' ').next().unwrap_or_default();
            return Ok(Some((MILLI, answer(200, word))));
        }
        let number = head.strip_prefix("POST /").and_then(|rest| rest.split(' ').next()?.parse::<usize>().ok());
        let number = number.ok_or("a webhook request has an unknown path")?;
        let id = head
            .split("\r\n")
            .find_map(|line| line.strip_prefix("webhook-id: "))
            .ok_or("a webhook request has no id")?;
        let (is_taken, follows) = self.receiver.mood();
        if is_taken {
            let mut body: Value = serde_json::from_slice(&request.bytes[1]).map_err(|error| error.to_string())?;
            self.take(number, id, &body["type"].take(), &body["data"].take())
                .map_err(|why| format!("webhook {number}: {why}"))?;
        }
        Ok(follows)
    }

    fn take(&mut self, number: usize, id: &str, kind: &Value, data: &Value) -> Result<(), String> {
        let hook = self.receiver.hooks.get_mut(number).ok_or("no client has created this webhook")?;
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
        let stood = self.readers[reader].at.clone().ok_or("the webhook has no start cursor")?;
        let before = hook.before.replace(stood.clone()).unwrap_or_else(|| stood.clone());
        match kind.as_str() {
            Some("gap") => {
                let end = data["cursor"].as_str().and_then(place).ok_or("the cursor is missing or invalid")?;
                let lost = data["lost"].as_u64();
                let begins = |at: &Place| at.0 == end.0 && Some(at.1) == lost.and_then(|lost| end.1.checked_sub(lost));
                let from = if begins(&before) { before } else { stood };
                self.check_gap(reader, &from, lost, Some(&end))?;
                self.readers[reader].at = Some(end);
                Ok(())
            }
            Some("message") => self.object(reader, data),
            Some("messages") => data.as_array().into_iter().flatten().try_for_each(|one| self.object(reader, one)),
            other => Err(format!("the request has the unknown type {other:?}")),
        }
    }
}

impl State {
    /// Passes a shard's outgoing HTTP request to the run's simulated server, and schedules the response.
    pub(super) fn url_called(&mut self, (slot, shard): (usize, usize), call: CallId, request: &UrlRequest) {
        let called = match (&self.backend, &mut self.kept, &mut self.endpoint) {
            (Some(backend), ..) => Ok(backend.called(&mut self.random, request)),
            (None, Some(kept), _) => kept.called(request),
            (None, None, Some(endpoint)) => endpoint.on_request(request),
            (None, None, None) => Err("a node sent an HTTP request in a run without an endpoint".to_owned()),
        };
        match called {
            Ok(Some((delay, outcome))) => {
                let run = self.nodes[slot].run;
                self.agenda.after(delay, Event::UrlAnswered { slot, run, shard, call, outcome });
            }
            Ok(None) => {}
            Err(why) => self.model.break_off(why),
        }
    }
}

impl World {
    /// Creates one or two webhooks through a connected API client.
    pub(super) fn make_hooks(&mut self, program: usize, mut random: Random) {
        for number in 0..1 + random.below(2) as usize {
            let Some(kept) = &mut self.state.kept else { return };
            let batch = if random.coin() { r#","batch":{"size":20,"delay":50}"# } else { "" };
            let body = format!(r#"{{"url":"http://receiver.example/{number}","since":"all"{batch}}}"#);
            let path = format!("/channels/{}/hooks?token={}", kept.id, kept.token);
            kept.receiver.hooks.push(Hooked { reader: kept.readers.len(), ..Hooked::default() });
            self.state.model.clients[program].answer = None;
            self.request(program, "POST", &path, &body, Want::Anything);
            self.pass_until(30 * SECOND, |world| world.state.model.clients[program].answer.is_some());
            let answer = self.state.model.clients[program].answer.clone();
            let at = answer.as_ref().and_then(|answer| answer.text("cursor")).as_deref().and_then(place);
            let Some(at) = at else {
                return self.state.model.break_off(format!("the webhook was not created: {answer:?}"));
            };
            if let Some(kept) = &mut self.state.kept {
                kept.readers.push(Reader::called_from(at));
            }
        }
        if let Some(kept) = &mut self.state.kept {
            kept.receiver.random = Some(random);
        }
    }
}
