//! The endpoints of the webhooks. Each takes [`WORK`] for a request, and that of a queue has a capacity.
//!
//! Invariants: no request is sent before a `Retry-After` has passed, and an outage uses at most one attempt per retry delay, after those
//! of the requests that were in flight.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;
use wrs_core::host::UrlResponse;

use super::ledger::Ledger;
use super::plan::{CONCURRENCY, Failure, Fault, Plan};
use super::servers::{Call, Servers};
use super::{SECOND, TICK, WORK};

/// The data of a task that always gets 504.
pub(super) const FAILING_TASK: &str = "failing";

struct Request {
    call: Call,
    consumer: usize,
    body: Value,
    failure: Option<Failure>,
    responds_at: u64,
}

pub(super) struct Endpoints {
    capacity: (usize, Failure),
    fault: Fault,
    /// How all requests fail, and until when.
    outage: Option<(Failure, u64)>,
    requests: VecDeque<Request>,
    /// For each consumer, the time of its last `Retry-After`, and its end.
    waits: BTreeMap<usize, (u64, u64)>,
    /// The tasks whose last request has failed in an outage, by cursor, with its `attempt`.
    failed: BTreeMap<String, u64>,
    /// How many such requests have used an attempt, as the task's next request has shown.
    used_attempts: usize,
}

impl Endpoints {
    pub(super) fn new(plan: &Plan) -> Self {
        let (outage, requests, waits, failed, used_attempts) = Default::default();
        Endpoints { capacity: plan.capacity, fault: plan.fault, outage, requests, waits, failed, used_attempts }
    }

    pub(super) fn fail(&mut self, now: u64, failure: Failure, span: u64) {
        self.outage = Some((failure, now + span));
    }

    pub(super) fn step(&mut self, servers: &mut Servers, ledger: &mut Ledger) -> Result<(), String> {
        loop {
            for call in servers.take_calls() {
                self.accept(servers.now(), call)?;
            }
            let is_due = |request: &Request| request.responds_at <= servers.now() && servers.can_respond(&request.call);
            let Some(request) = self.requests.iter().position(is_due).and_then(|index| self.requests.remove(index))
            else {
                return Ok(());
            };
            let outcome = self.finish(servers.now(), ledger, &request);
            servers.respond(&request.call, outcome);
        }
    }

    fn accept(&mut self, now: u64, call: Call) -> Result<(), String> {
        let request = call.request();
        let consumer = request.host.trim_end_matches(".example").parse().unwrap();
        let text = String::from_utf8_lossy(&request.bytes[1]);
        let body: Value = serde_json::from_str(&text).unwrap_or_else(|_| text.into());
        // Requests are collected once per tick, so one of this or the next tick may have been sent before the response.
        if let Some((_, until)) =
            self.waits.get(&consumer).filter(|(since, until)| (since + TICK + 1..*until).contains(&now))
        {
            return Err(format!("a request has arrived {} ms before the end of Retry-After", until - now));
        }
        let outage = self.outage.filter(|(_, until)| now < *until).map(|(failure, _)| failure);
        if let Some((task, attempt)) = body["data"]["cursor"].as_str().zip(body["data"]["attempt"].as_u64()) {
            self.used_attempts += usize::from(self.failed.remove(task).is_some_and(|earlier| earlier < attempt));
            self.failed.extend(outage.map(|_| (task.to_owned(), attempt)));
        }
        let busy = self.requests.iter().filter(|request| request.failure.is_none()).count();
        let failure = outage
            .or((body["data"]["data"] == FAILING_TASK).then_some(Failure::Status(504)))
            .or((busy >= self.capacity.0).then_some(self.capacity.1));
        let delay = if matches!(failure, None | Some(Failure::Status(504))) { WORK } else { 0 };
        self.requests.push_back(Request { call, consumer, body, failure, responds_at: now + delay });
        Ok(())
    }

    fn finish(&mut self, now: u64, ledger: &mut Ledger, request: &Request) -> Result<UrlResponse, String> {
        let Request { consumer, body, .. } = request;
        let response = |status| UrlResponse { status, ..UrlResponse::default() };
        match request.failure {
            Some(Failure::Unreachable) => return Err("connection refused".to_owned()),
            Some(Failure::Status(status)) => return Ok(response(status)),
            Some(Failure::RetryAfter(seconds)) => {
                // A queue whose owner has changed does not know what the previous one was told.
                if !matches!(self.fault, Fault::Pause(_)) {
                    self.waits.insert(*consumer, (now, now + seconds * SECOND));
                }
                return Ok(UrlResponse { retry_after: Some(seconds.to_string()), ..response(429) });
            }
            None => {}
        }
        let mut receive = |data: &Value| ledger.receive(*consumer, data.as_str().unwrap_or_default());
        match body["type"].as_str() {
            Some("gap") => ledger.record_gap(now, *consumer),
            Some("messages") => body["data"].as_array().unwrap().iter().for_each(|message| receive(&message["data"])),
            Some(_) => receive(&body["data"]["data"]),
            None => receive(body),
        }
        Ok(response(204))
    }

    pub(super) fn check_attempts(&self) -> Result<(), String> {
        let Fault::Outage(failure, span) = self.fault else { return Ok(()) };
        let delays = match failure {
            Failure::RetryAfter(seconds) => (span / SECOND / seconds) as usize,
            // They end after 1, 3, 7, 15 ... seconds.
            _ => (span / SECOND + 1).ilog2() as usize,
        };
        // A request from before the outage can succeed during it, which lets one more follow.
        let allowed = CONCURRENCY + 1 + delays;
        match self.used_attempts {
            used if used > allowed => Err(format!("the outage has used {used} attempts instead of at most {allowed}")),
            _ => Ok(()),
        }
    }
}
