//! The endpoints of a plan's webhooks. Each takes [`WORK`] for a request, and that of a queue has a capacity.
//!
//! Invariants: no request is sent before a `Retry-After` has passed. During an outage, a queue's webhook sends at most one probe per
//! second, and one retry per retry delay.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::{Value, json};

use super::endpoint::{Endpoint, Request};
use super::plan::{CONCURRENCY, Deployment, Failure, Fault};
use super::{Run, TICK, WORK};
use crate::sim::SECOND;
use crate::sim::stage::{Check, ensure};

/// The data of a task that always gets 504.
pub(super) const FAILING_TASK: &str = "failing";

pub(super) struct Webhooks<'a> {
    run: &'a Run,
    /// How all requests fail, and until when.
    outage: Option<(Failure, u64)>,
    /// For each consumer, the time in which its last `Retry-After` forbids requests.
    waits: BTreeMap<usize, Range<u64>>,
    /// The cursor of each task's request that an outage has failed.
    failed: Vec<String>,
}

impl<'a> Webhooks<'a> {
    pub(super) fn new(run: &'a Run) -> Self {
        Webhooks { run, outage: None, waits: BTreeMap::new(), failed: Vec::new() }
    }

    pub(super) fn fail(&mut self, failure: Failure, span: u64) {
        self.outage = Some((failure, self.run.stage.now() + span));
    }

    pub(super) fn check_probes(&self) -> Check {
        let Fault::Outage(failure, span) = self.run.plan.fault else { return Ok(()) };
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
        ensure!(requests <= requests_max, "the outage had {requests} requests instead of {requests_max}");
        ensure!(retries <= retries_max, "the outage had {retries} retries instead of {retries_max}");
        Ok(())
    }
}

impl Endpoint for Webhooks<'_> {
    fn accept(&mut self, now: u64, request: &Request, busy: usize) -> Check<(u64, Option<Failure>)> {
        if let Some(wait) = self.waits.get(&request.consumer) {
            ensure!(!wait.contains(&now), "a request has arrived {} ns before the end of Retry-After", wait.end - now);
        }
        let outage = self.outage.filter(|(_, until)| now < *until).map(|(failure, _)| failure);
        self.failed.extend(outage.and(request.task()).map(|(cursor, _)| cursor.to_owned()));
        let (capacity, refusal) = self.run.plan.capacity;
        let failure = outage
            .or((request.body["data"]["data"] == FAILING_TASK).then_some(Failure::Status(504)))
            .or((busy >= capacity).then_some(refusal));
        Ok((if matches!(failure, None | Some(Failure::Status(504))) { WORK } else { 0 }, failure))
    }

    fn on_response(&mut self, now: u64, request: &Request, failure: Option<Failure>) -> Check {
        let (Request { consumer, body }, Run { plan, .. }) = (request, self.run);
        let Some(failure) = failure else {
            let receive = |object: &Value| self.run.progress().receive(now, *consumer, object);
            return match body["type"].as_str() {
                Some("gap") => receive(&json!({"event": "gap"})),
                Some("messages") => body["data"].as_array().unwrap().iter().try_for_each(receive),
                Some(_) => receive(&body["data"]),
                None => receive(&json!({"data": body})),
            };
        };
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a webhook that moves to another node forgets its pause.
        let may_move = plan.deployment == Deployment::Cluster && matches!(plan.fault, Fault::Pause(_));
        if matches!(failure, Failure::RetryAfter(_)) && !may_move {
            // A request of the next tick may have been sent before the response has arrived.
            self.waits.insert(*consumer, now + TICK + 1..now + request.backoff(failure));
        }
        if request.task().is_some() {
            self.run.progress().record_backoff(&body["data"], now + request.backoff(failure));
        }
        Ok(())
    }
}
