//! Connects an endpoint that takes time to the servers' webhooks.
//!
//! Invariants: every request for a task uses an attempt, and a failed task waits for its backoff.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::Value;
use wrs_core::host::{UrlRequest, UrlResponse};

use super::plan::Failure;
use crate::sim::SECOND;
use crate::sim::stage::servers::Outcome;
use crate::sim::stage::{Check, Stage, ensure};

const BACKOFF_MAX: u64 = 900 * SECOND;

pub(super) struct Request {
    /// The index of the webhook among the plan's consumers.
    pub(super) consumer: usize,
    /// A string if it is not JSON.
    pub(super) body: Value,
}

impl Request {
    fn parse(request: &UrlRequest) -> Self {
        let text = String::from_utf8_lossy(&request.bytes[1]);
        let body = serde_json::from_str(&text).unwrap_or_else(|_| text.into());
        Request { consumer: request.host.trim_end_matches(".example").parse().unwrap(), body }
    }

    /// The cursor and the attempt, if this is the request for a task.
    pub(super) fn task(&self) -> Option<(&str, u64)> {
        self.body["data"]["cursor"].as_str().zip(self.body["data"]["attempt"].as_u64())
    }

    /// How long a task waits after this request has failed, in a queue with the default backoff.
    pub(super) fn backoff(&self, failure: Failure) -> u64 {
        match failure {
            // Permitted by docs/workers.md#push-tasks-to-a-url: `Retry-After` replaces the backoff.
            Failure::RetryAfter(seconds) => seconds * SECOND,
            _ => self.task().map_or(0, |(_, attempt)| BACKOFF_MAX.min(SECOND << (attempt - 1).min(10))),
        }
    }
}

pub(super) trait Endpoint {
    /// Returns how long a request takes, and how it fails. `busy` others are at work, and will succeed.
    fn accept(&mut self, now: u64, request: &Request, busy: usize) -> Check<(u64, Option<Failure>)>;

    fn on_response(&mut self, now: u64, request: &Request, failure: Option<Failure>) -> Check;
}

struct Pending {
    request: Request,
    failure: Option<Failure>,
    responds_at: u64,
}

#[derive(Default)]
struct Task {
    attempt: u64,
    backoff_until: u64,
}

pub(super) async fn serve(stage: &Stage, endpoint: &RefCell<impl Endpoint>) -> Check {
    let (mut pending, mut tasks) = (Vec::<Pending>::new(), BTreeMap::<String, Task>::new());
    loop {
        let now = stage.now();
        for Pending { request, failure, .. } in pending.extract_if(.., |pending| pending.responds_at <= now) {
            if let Some(((cursor, _), failure)) = request.task().zip(failure) {
                tasks.get_mut(cursor).unwrap().backoff_until = now + request.backoff(failure);
            }
            endpoint.borrow_mut().on_response(now, &request, failure)?;
        }
        stage.servers().serve_calls_later(&mut |request| {
            let request = Request::parse(request);
            if let Some((cursor, attempt)) = request.task() {
                let task = tasks.entry(cursor.to_owned()).or_default();
                ensure!(attempt > task.attempt, "task {cursor} has repeated attempt {attempt}");
                ensure!(now >= task.backoff_until, "task {cursor} has arrived {} ns early", task.backoff_until - now);
                task.attempt = attempt;
            }
            let busy = pending.iter().filter(|pending| pending.failure.is_none()).count();
            let (span, failure) = endpoint.borrow_mut().accept(now, &request, busy)?;
            pending.push(Pending { request, failure, responds_at: now + span });
            Ok((now + span, outcome(failure)))
        })?;
        stage.wait_for_call(pending.iter().map(|pending| pending.responds_at).min().unwrap_or(u64::MAX)).await;
    }
}

/// The outcome of a failure, or of a success.
pub(super) fn outcome(failure: Option<Failure>) -> Outcome {
    let (status, retry_after) = match failure {
        Some(Failure::Unreachable) => return Err("connection refused".to_owned()),
        Some(Failure::Status(status)) => (status, None),
        Some(Failure::RetryAfter(seconds)) => (429, Some(seconds.to_string())),
        None => (204, None),
    };
    Ok(UrlResponse { status, retry_after, body: Vec::new() })
}
