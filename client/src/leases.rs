//! Leases tasks of a work queue over HTTP, and retries while the node is unavailable.

use std::cell::Cell;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;
use smol::Timer;

use crate::channel::Channel;
use crate::failure::Failure;
use crate::http::{Answer, Call};
use crate::node::{Node, within};
use crate::note::remark;

/// How long one request waits for a task.
const WAIT: Duration = Duration::from_secs(25);
/// How long a response may take beyond that. The node itself responds with 504 after 10 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a failed request doubles from the first of these to the second.
const RETRY_PAUSE: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];
/// The length of a lease while the queue's own setting is unknown.
const LEASE_FALLBACK: Duration = Duration::from_secs(30);

/// A leased task.
#[derive(Debug, Deserialize)]
pub struct Task {
    pub cursor: String,
    pub attempt: u64,
    pub user: Option<String>,
    pub name: Option<String>,
    lease: String,
    #[serde(rename = "type")]
    kind: String,
    data: String,
    /// The length of its lease.
    #[serde(skip)]
    period: Duration,
}

impl Task {
    pub fn payload(&self) -> Result<Vec<u8>, Failure> {
        match self.kind.as_str() {
            "binary" => STANDARD.decode(&self.data).map_err(|_| invalid_response()),
            _ => Ok(self.data.clone().into_bytes()),
        }
    }
}

fn invalid_response() -> Failure {
    Failure::refused("the response is not a list of tasks: is this a wrs node?")
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Done,
    Failed,
    /// The worker is at fault, so another one may have the task at once.
    Abandoned,
}

/// A work queue on a node.
pub struct Queue {
    node: Node,
    channel: Channel,
    /// The length of new leases, once it is known.
    period: Cell<Option<Duration>>,
    /// Whether the last request has failed. An outage is reported once.
    is_unavailable: Cell<bool>,
}

impl Queue {
    /// `period` replaces the queue's `lease`.
    pub fn new(node: Node, channel: Channel, period: Option<Duration>) -> Self {
        Queue { node, channel, period: Cell::new(period), is_unavailable: Cell::new(false) }
    }

    /// Sends a request once. Returns `None` if it should be repeated.
    async fn try_post(&self, path: &str, timeout: Duration) -> Option<Answer> {
        let (node, path) = (&self.node, format!("/channels/{}/leases{path}", self.channel.id));
        let body = Some(("text/plain", &[][..]));
        let call = Call { method: "POST", path: &path, channel: Some(&self.channel), body, key: None };
        let failure = match within(timeout, &format!("the request to {node}"), node.call(call)).await {
            Ok(response) if matches!(response.status, 408 | 429 | 500..) => response.refusal(),
            Ok(response) => {
                if self.is_unavailable.replace(false) {
                    remark("the queue is available again");
                }
                return Some(response);
            }
            Err(failure) => failure,
        };
        if let (Failure::Refused(why), false) = (failure, self.is_unavailable.replace(true)) {
            remark(&format!("{why} (retrying)"));
        }
        None
    }

    /// Repeats a request until the node accepts it or refuses it for good.
    async fn post(&self, path: &str, timeout: Duration) -> Answer {
        let [mut pause, pause_max] = RETRY_PAUSE;
        loop {
            if let Some(response) = self.try_post(path, timeout).await {
                return response;
            }
            Timer::after(pause).await;
            pause = pause_max.min(2 * pause);
        }
    }

    /// The length of the next lease. A named queue may not exist before the first request for a task.
    async fn period(&self) -> Duration {
        if self.period.get().is_none() {
            let shown = self.node.shown(&self.channel).await;
            let millis = shown.and_then(|shown| shown.pointer("/data/queue/lease").and_then(Value::as_u64));
            self.period.set(self.period.get().or(millis.map(Duration::from_millis)));
        }
        self.period.get().unwrap_or(LEASE_FALLBACK)
    }

    /// Waits for a task.
    pub async fn lease(&self) -> Result<Task, Failure> {
        #[derive(Deserialize)]
        struct Tasks {
            data: Vec<Task>,
        }
        loop {
            let period = self.period().await;
            let path = format!("?wait={}&for={}", WAIT.as_millis(), period.as_millis());
            let response = self.post(&path, WAIT + RESPONSE_TIMEOUT).await;
            let tasks: Tasks = serde_json::from_value(response.success()?).map_err(|_| invalid_response())?;
            match tasks.data.into_iter().next() {
                Some(task) if task.lease.bytes().all(|byte| byte.is_ascii_graphic()) => {
                    return Ok(Task { period, ..task });
                }
                Some(_) => return Err(invalid_response()),
                None => {}
            }
        }
    }

    /// Extends a lease three times per period. Returns only when the node refuses, with its reason.
    pub async fn keep(&self, task: &Task) -> Failure {
        let path = format!("/{}/extend?for={}", task.lease, task.period.as_millis());
        loop {
            Timer::after(task.period / 3).await;
            if let Err(failure) = self.post(&path, RESPONSE_TIMEOUT).await.success() {
                return failure;
            }
        }
    }

    /// Acks or nacks a task.
    pub async fn settle(&self, task: &Task, outcome: Outcome) -> Result<(), Failure> {
        let action = match outcome {
            Outcome::Done => "ack",
            Outcome::Failed => "nack",
            Outcome::Abandoned => "nack?delay=0",
        };
        let response = self.post(&format!("/{}/{action}", task.lease), RESPONSE_TIMEOUT).await;
        // The attempt has already failed, because its lease has expired or because this is a repeated nack.
        if outcome != Outcome::Done && response.status == 409 { Ok(()) } else { response.success().map(drop) }
    }
}
