//! Leases tasks of a work queue over HTTP, and retries while the node is unavailable.

use std::cell::Cell;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use smol::Timer;
use smol::lock::{Mutex, RwLock, RwLockWriteGuard};

use crate::credentials::Credentials;
use crate::failure::Failure;
use crate::http::Call;
use crate::interrupt::Interrupt;
use crate::node::within;
use crate::response::Response;
use crate::stderr::remark;

/// How long one request waits for a task. This is short because a worker that stops must wait for the response: a request that is
/// cancelled may already have leased a task, which would lose an attempt.
const WAIT: Duration = Duration::from_secs(2);
/// How long a response may take beyond that. The node itself responds with 504 after 10 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause after a failed request doubles from the first of these to the second.
const RETRY_PAUSE: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];
/// The length of a lease while the queue's own setting is unknown.
const LEASE_FALLBACK: Duration = Duration::from_secs(30);
/// The longest pause between two extensions of a lease. Only an extension reveals that the task was cancelled.
const EXTENSION_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// From this attempt on, a task whose last lease was lost is suspected of killing its workers. One crash is no evidence.
const SUSPECT_ATTEMPT_MIN: u64 = 3;
/// How long a suspect is postponed while this worker has another one.
const SUSPECT_DELAY: Duration = Duration::from_secs(2);
/// The node keeps 64 bytes of a worker's name, which must include the process id.
const HOST_BYTES_MAX: usize = 53;

/// A leased task.
#[derive(Debug, Deserialize)]
pub(crate) struct Task {
    pub(crate) cursor: String,
    pub(crate) attempt: u64,
    pub(crate) user: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) traceparent: Option<String>,
    pub(crate) tracestate: Option<String>,
    lease: String,
    #[serde(default, rename = "leaseLost")]
    lease_lost: bool,
    #[serde(rename = "type")]
    kind: String,
    data: String,
    /// The length of its lease.
    #[serde(skip)]
    period: Duration,
}

impl Task {
    /// Names this attempt in messages.
    pub(crate) fn label(&self) -> String {
        format!("task {} (attempt {})", self.cursor, self.attempt)
    }

    /// Whether this task may be what kills its workers, for example by exceeding the memory limit of their containers.
    pub(crate) fn is_suspect(&self) -> bool {
        self.lease_lost && self.attempt >= SUSPECT_ATTEMPT_MIN
    }

    pub(crate) fn payload(&self) -> Result<Vec<u8>, Failure> {
        match self.kind.as_str() {
            "binary" => STANDARD.decode(&self.data).map_err(|_| invalid_response()),
            _ => Ok(self.data.clone().into_bytes()),
        }
    }
}

/// The host and the process id.
fn worker_name() -> String {
    #[cfg(unix)]
    let mut host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let mut host = std::env::var("COMPUTERNAME").unwrap_or_default();
    host.truncate(host.floor_char_boundary(HOST_BYTES_MAX));
    format!("{host}:{}", std::process::id())
}

fn invalid_response() -> Failure {
    Failure::refused("the response is not a list of tasks: is this a wrs node?")
}

/// How an attempt has ended.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Done,
    /// The command failed with this error message.
    Failed(String),
    /// The worker has terminated the command, so another one may have the task at once.
    Abandoned,
    /// The worker could not run the command, or is stopping. This must not use up an attempt.
    Released,
}

/// Why a worker no longer has a task.
pub(crate) enum Loss {
    /// The node reported that the lease or its queue is gone.
    Reported,
    /// No extension has succeeded for the length of the lease.
    Expired,
}

/// What has been reported about the failures since the last response of the node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    #[default]
    None,
    Unavailable,
    /// A response was not from wrs. This is reported even after another failure, because the proxy may need a repair.
    Foreign,
}

/// The pauses between the attempts of one request.
#[derive(Default)]
struct Backoff {
    last: Duration,
}

impl Backoff {
    async fn pause(&mut self) {
        let [min, max] = RETRY_PAUSE;
        self.last = (2 * self.last).clamp(min, max);
        Timer::after(self.last).await;
    }
}

/// A work queue on a node.
pub(crate) struct Queue<'a> {
    credentials: Credentials<'a>,
    /// This worker's name, encoded for a query.
    worker: String,
    /// The length of new leases, once it is known.
    period: Cell<Option<Duration>>,
    outage: Cell<Outage>,
    /// Whether wrs has ever responded. Until then, a success that is not from wrs means that the URL is wrong.
    has_reached_node: Cell<bool>,
    /// Whether the last request for a task got none. Only the holder of `poller` then polls.
    is_empty: Cell<bool>,
    poller: Mutex<()>,
    /// Held for reading from the request for a task until that task is returned or postponed.
    leasing: RwLock<()>,
    /// Whether `lease` has returned a suspect that is not finished yet.
    has_suspect: Cell<bool>,
}

impl<'a> Queue<'a> {
    /// `period` replaces the queue's `lease`.
    pub(crate) fn new(credentials: Credentials<'a>, period: Option<Duration>) -> Self {
        let (outage, has_reached_node, is_empty, poller, leasing, has_suspect) = Default::default();
        let worker = utf8_percent_encode(&worker_name(), NON_ALPHANUMERIC).to_string();
        Queue {
            credentials,
            worker,
            period: Cell::new(period),
            outage,
            has_reached_node,
            is_empty,
            poller,
            leasing,
            has_suspect,
        }
    }

    /// Sends a request once. Returns `None` if it should be repeated.
    async fn try_post(&self, path: &str, body: &str, timeout: Duration) -> Option<Response> {
        let target = self.credentials.current();
        let (node, channel) = &*target;
        let path = format!("/channels/{}/leases{path}", channel.id);
        let body = Some((if body.is_empty() { "text/plain" } else { "application/json" }, body.as_bytes()));
        let call = Call { method: "POST", path: &path, channel: Some(channel), body, key: None };
        let (outage, failure) = match within(timeout, &format!("the request to {node}"), node.call(call)).await {
            Ok(response)
                if response.is_proxy_outage() || self.has_reached_node.get() && response.is_foreign_success() =>
            {
                (Outage::Foreign, response.foreign())
            }
            Ok(response) if matches!(response.status, 408 | 429 | 500..) => (Outage::Unavailable, response.refusal()),
            Ok(response) if matches!(response.status, 401 | 403) && self.credentials.renew(&target).await => {
                return None;
            }
            Ok(response) => {
                if response.is_of_node() || response.json().is_ok() {
                    self.has_reached_node.set(true);
                    if self.outage.take() != Outage::None {
                        remark("the queue is available again");
                    }
                }
                return Some(response);
            }
            Err(failure) => (Outage::Unavailable, failure),
        };
        if let (Failure::Refused(why), true) = (failure, outage > self.outage.get()) {
            self.outage.set(outage);
            remark(&format!("{why} (retrying)"));
        }
        None
    }

    /// Repeats a request until the node accepts it or refuses it permanently.
    async fn post(&self, path: &str, body: &str) -> Response {
        let mut backoff = Backoff::default();
        loop {
            if let Some(response) = self.try_post(path, body, RESPONSE_TIMEOUT).await {
                return response;
            }
            backoff.pause().await;
        }
    }

    /// The length of the next lease. A named queue may not exist before the first request for a task.
    async fn period(&self) -> Duration {
        if self.period.get().is_none() {
            let (node, channel) = &*self.credentials.current();
            let description = node.describe_channel(channel).await;
            let millis =
                description.and_then(|description| description.pointer("/data/queue/lease").and_then(Value::as_u64));
            self.period.set(self.period.get().or(millis.map(Duration::from_millis)));
        }
        self.period.get().unwrap_or(LEASE_FALLBACK)
    }

    /// Waits for a task. After `stop` it sends no further request, but still returns the task of one that is under way.
    ///
    /// It returns one suspect at a time, so pass each task to `finish`.
    pub(crate) async fn lease(&self, stop: &Interrupt) -> Result<Task, Failure> {
        #[derive(Deserialize)]
        struct Tasks {
            data: Vec<Task>,
        }
        let mut backoff = Backoff::default();
        loop {
            let poller = self.poller.lock().await;
            let _poller = self.is_empty.get().then_some(poller);
            let period = stop.unless(async { Ok(self.period().await) }).await?;
            let _leasing = stop.unless(async { Ok(self.leasing.read().await) }).await?;
            if stop.is_raised() {
                return Err(Failure::Interrupted);
            }
            let path = format!("?wait={}ms&for={}ms&worker={}", WAIT.as_millis(), period.as_millis(), self.worker);
            let Some(response) = self.try_post(&path, "", WAIT + RESPONSE_TIMEOUT).await else {
                smol::future::or(backoff.pause(), stop.raised()).await;
                continue;
            };
            backoff = Backoff::default();
            let tasks: Tasks = serde_json::from_value(response.success()?).map_err(|_| invalid_response())?;
            self.is_empty.set(tasks.data.is_empty());
            match tasks.data.into_iter().next() {
                Some(task) if !task.lease.bytes().all(|byte| byte.is_ascii_graphic()) => return Err(invalid_response()),
                Some(task) if task.is_suspect() && self.has_suspect.replace(true) => self.postpone(&task).await,
                Some(task) => return Ok(Task { period, ..task }),
                None => {}
            }
        }
    }

    /// Marks a task from `lease` as finished, so that the next suspect may run.
    pub(crate) fn finish(&self, task: &Task) {
        if task.is_suspect() {
            self.has_suspect.set(false);
        }
    }

    /// Waits for the requests for tasks that are under way, and holds back new ones until the result is dropped.
    pub(crate) async fn pause_leasing(&self) -> RwLockWriteGuard<'_, ()> {
        self.leasing.write().await
    }

    async fn postpone(&self, task: &Task) {
        let path = format!("/{}/release?delay={}ms", task.lease, SUSPECT_DELAY.as_millis());
        let release = async { self.post(&path, "").await.success() };
        if let Err(Failure::Refused(why)) = within(RESPONSE_TIMEOUT, "the release", release).await {
            remark(&format!("cannot postpone {}, so it loses this attempt: {why}", task.label()));
        }
    }

    /// Extends a lease until it is lost. A worker that cannot reach the node notices that by its own clock.
    pub(crate) async fn keep(&self, task: &Task) -> Loss {
        let deadline = Cell::new(Instant::now() + task.period);
        let expire = async {
            while Instant::now() < deadline.get() {
                Timer::at(deadline.get()).await;
            }
            Loss::Expired
        };
        smol::future::or(self.extend(task, &deadline), expire).await
    }

    /// Advances `deadline` with each extension. Returns when the node reports that the lease or its queue is gone.
    async fn extend(&self, task: &Task, deadline: &Cell<Instant>) -> Loss {
        let path = format!("/{}/extend?for={}ms", task.lease, task.period.as_millis());
        let mut was_refused = false;
        loop {
            Timer::after((task.period / 3).min(EXTENSION_INTERVAL_MAX)).await;
            let response = self.post(&path, "").await;
            match response.json() {
                Ok(_) => deadline.set(Instant::now() + task.period),
                Err(_) if matches!(response.status, 404 | 409) && response.is_of_node() => return Loss::Reported,
                Err(failure) => {
                    if let (Failure::Refused(why), false) = (failure, was_refused) {
                        remark(&format!("cannot extend the lease of {}: {why}", task.label()));
                    }
                    was_refused = true;
                }
            }
        }
    }

    /// Acks, nacks or releases a task.
    pub(crate) async fn settle(&self, task: &Task, outcome: Outcome) -> Result<(), Failure> {
        let (action, body) = match &outcome {
            Outcome::Done => ("ack", String::new()),
            Outcome::Failed(error) => ("nack", serde_json::json!({ "error": error }).to_string()),
            Outcome::Abandoned => ("nack?delay=0", String::new()),
            Outcome::Released => ("release", String::new()),
        };
        let response = self.post(&format!("/{}/{action}", task.lease), &body).await;
        // The attempt has already ended, because its lease has expired or because the request was repeated.
        let has_ended = outcome != Outcome::Done && response.status == 409 && response.is_of_node();
        if has_ended { Ok(()) } else { response.success().map(drop) }
    }
}
