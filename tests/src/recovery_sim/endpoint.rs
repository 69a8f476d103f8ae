//! The endpoints of the webhooks. Each takes [`WORK`] for a request, and that of a queue has a capacity.
//!
//! Invariants: no request is sent before a `Retry-After` has passed. During an outage, a queue's webhook sends at most one probe per
//! second, and one retry per retry delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;
use wrs_core::host::UrlResponse;

use super::attempts::Attempts;
use super::ledger::Ledger;
use super::plan::{CONCURRENCY, Deployment, Failure, Fault, Plan};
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
    may_change_owner: bool,
    /// How all requests fail, and until when.
    outage: Option<(Failure, u64)>,
    requests: VecDeque<Request>,
    /// For each consumer, the time of its last `Retry-After`, and its end.
    waits: BTreeMap<usize, (u64, u64)>,
    attempts: Attempts,
    /// The cursor of each task's request that an outage has failed.
    failed: Vec<String>,
}

/// The response for a failure, or for a success.
pub(super) fn response(failure: Option<Failure>) -> Result<UrlResponse, String> {
    let (status, retry_after) = match failure {
        Some(Failure::Unreachable) => return Err("connection refused".to_owned()),
        Some(Failure::Status(status)) => (status, None),
        Some(Failure::RetryAfter(seconds)) => (429, Some(seconds.to_string())),
        None => (204, None),
    };
    Ok(UrlResponse { status, retry_after, body: Vec::new() })
}

/// The cursor and the attempt, if this is the body of a task.
fn task(body: &Value) -> Option<(&str, u64)> {
    body["data"]["cursor"].as_str().zip(body["data"]["attempt"].as_u64())
}

impl Endpoints {
    pub(super) fn new(&Plan { capacity, fault, deployment, .. }: &Plan) -> Self {
        let may_change_owner = deployment == Deployment::Cluster && matches!(fault, Fault::Pause(_));
        let (outage, requests, waits, attempts, failed) = Default::default();
        Endpoints { capacity, fault, may_change_owner, outage, requests, waits, attempts, failed }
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
            match request.failure {
                Some(failure) => self.on_failure(servers.now(), ledger, &request, failure),
                None => deliver(servers.now(), ledger, &request),
            }
            servers.respond(&request.call, response(request.failure));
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
        if let Some((cursor, attempt)) = task(&body) {
            self.attempts.on_request(now, cursor, attempt)?;
            self.failed.extend(outage.map(|_| cursor.to_owned()));
        }
        let busy = self.requests.iter().filter(|request| request.failure.is_none()).count();
        let failure = outage
            .or((body["data"]["data"] == FAILING_TASK).then_some(Failure::Status(504)))
            .or((busy >= self.capacity.0).then_some(self.capacity.1));
        let delay = if matches!(failure, None | Some(Failure::Status(504))) { WORK } else { 0 };
        self.requests.push_back(Request { call, consumer, body, failure, responds_at: now + delay });
        Ok(())
    }

    fn on_failure(&mut self, now: u64, ledger: &mut Ledger, request: &Request, failure: Failure) {
        if let Some((cursor, _)) = task(&request.body) {
            let until = self.attempts.on_failure(now, cursor, failure);
            ledger.record_backoff(request.body["data"]["data"].as_str().unwrap(), until);
        }
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a webhook that moves to another node forgets its pause.
        if let Failure::RetryAfter(seconds) = failure
            && !self.may_change_owner
        {
            self.waits.insert(request.consumer, (now, now + seconds * SECOND));
        }
    }

    pub(super) fn check_probes(&self) -> Result<(), String> {
        let Fault::Outage(failure, span) = self.fault else { return Ok(()) };
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: requests fail until the limit is one, which each success of an earlier
        // request raises by a half. Probes then follow a second apart.
        let requests_max = CONCURRENCY + CONCURRENCY / 2 + (span / SECOND) as usize;
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: one retry per retry delay.
        let retries_max = match failure {
            Failure::RetryAfter(seconds) => (span / SECOND / seconds) as usize,
            // The delays end after 1, 3, 7, 15 ... seconds.
            _ => (span / SECOND + 1).ilog2() as usize,
        };
        let requests = self.failed.len();
        let retries = requests - self.failed.iter().collect::<BTreeSet<_>>().len();
        if requests > requests_max || retries > retries_max {
            return Err(format!(
                "the outage had {requests} of {requests_max} requests, and {retries} of {retries_max} retries"
            ));
        }
        Ok(())
    }
}

fn deliver(now: u64, ledger: &mut Ledger, Request { consumer, body, .. }: &Request) {
    let mut receive = |data: &Value| ledger.receive(*consumer, data.as_str().unwrap_or_default());
    match body["type"].as_str() {
        Some("gap") => ledger.record_gap(now, *consumer),
        Some("messages") => body["data"].as_array().unwrap().iter().for_each(|message| receive(&message["data"])),
        Some(_) => receive(&body["data"]["data"]),
        None => receive(body),
    }
}
