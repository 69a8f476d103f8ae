//! The clock, the random numbers and the connections of simulated users. Each user is a script that sees only bytes.

/// Returns the formatted message as an error unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+));
        }
    };
}
pub(crate) use ensure;

mod connection;
mod exchange;
mod health;
pub(crate) mod ledger;
mod relays;
mod scheduler;
pub(crate) mod servers;
pub(crate) mod subscription;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use serde_json::Value;

use crate::kit::client::upgrade;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::{MILLI, Random, SECOND};
pub(crate) use connection::{ABORTED, Connection, Received};
pub(crate) use exchange::{Exchange, Response};
pub(crate) use relays::Relays;
pub(crate) use scheduler::{Scheduler, Script};
use servers::{CALLS, Failure, Servers};

/// An error describes the invariant that was violated.
pub(crate) type Check<T = ()> = Result<T, String>;

/// No response of a healthy server takes longer, apart from its `wait`.
pub(crate) const RESPONSE_TIME_MAX: u64 = 8 * SECOND;

/// A script continues at a time, or earlier if a connection has input.
#[derive(Clone, Copy, Default)]
struct Wait {
    until: u64,
    connection: Option<usize>,
}

pub(crate) struct Stage {
    servers: RefCell<Box<dyn Servers>>,
    random: RefCell<Random>,
    /// That of the script that has just been polled.
    wait: Cell<Wait>,
    /// The servers that the load balancer has removed.
    removed: RefCell<BTreeSet<usize>>,
    /// Whether the scripts have yet to notice a removal.
    has_new_removal: Cell<bool>,
    is_traced: bool,
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Builds a request. `line` is its method and target, and `headers` are further header lines.
pub(crate) fn http_request(line: &str, token: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )
}

impl Stage {
    pub(crate) fn new(servers: Box<dyn Servers>, random: Random) -> Self {
        let is_traced = std::env::var_os("WRS_SIM_TRACE").is_some();
        let (wait, removed, has_new_removal) = Default::default();
        Stage {
            servers: RefCell::new(servers),
            random: RefCell::new(random),
            wait,
            removed,
            has_new_removal,
            is_traced,
        }
    }

    pub(crate) fn servers(&self) -> RefMut<'_, Box<dyn Servers>> {
        self.servers.borrow_mut()
    }

    pub(crate) fn now(&self) -> u64 {
        self.servers.borrow().now()
    }

    pub(crate) fn trace(&self, line: impl FnOnce() -> String) {
        if self.is_traced {
            eprintln!("{:.6} stage: {}", self.now() as f64 / 1e9, line());
        }
    }

    /// Adds the seed and the time to the reason for which a run has failed.
    pub(crate) fn describe_failure(&self, seed: u64, reason: &str) -> String {
        format!("seed {seed} at {:.3} s: {reason}", self.now() as f64 / 1e9)
    }

    pub(crate) fn fail(&self, server: usize, failure: Failure, span: u64) {
        self.trace(|| format!("server {server} has the failure {failure:?}"));
        self.servers().fail(server, failure, span);
    }

    pub(crate) fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        *self.random.borrow_mut().pick(choices).unwrap()
    }

    pub(crate) fn any_server(&self) -> usize {
        let count = self.servers().count();
        self.any_of_first(count)
    }

    pub(crate) fn any_running_server(&self) -> usize {
        let servers = self.servers();
        self.pick(&Vec::from_iter((0..servers.count()).filter(|server| !servers.has_exited(*server))))
    }

    /// Picks one of the first `count` servers. It has been removed only if they all have.
    pub(crate) fn any_of_first(&self, count: usize) -> usize {
        let available = self.available(count);
        if available.is_empty() { 0 } else { available[self.below(available.len() as u64) as usize] }
    }

    /// Those of the first `count` servers that have not been removed.
    pub(crate) fn available(&self, count: usize) -> Vec<usize> {
        (0..count).filter(|server| !self.is_removed(*server)).collect()
    }

    /// Takes a server out of the load balancer for good. Its clients' connections are aborted, and new ones are refused.
    pub(crate) fn remove(&self, server: usize) {
        self.trace(|| format!("server {server} is removed"));
        self.removed.borrow_mut().insert(server);
        self.has_new_removal.set(true);
    }

    pub(crate) fn is_removed(&self, server: usize) -> bool {
        self.removed.borrow().contains(&server)
    }

    /// A time that is close to `time`, where a request can meet a step of an expiry.
    pub(crate) fn around(&self, time: u64) -> u64 {
        let scale = self.pick(&[MILLI / 10, MILLI, 5 * MILLI, 30 * MILLI]);
        time - scale + self.below(4 * scale)
    }

    async fn suspend(&self, wait: Wait) {
        self.wait.set(wait);
        let mut has_waited = false;
        poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await
    }

    pub(crate) async fn sleep_until(&self, until: u64) {
        self.suspend(Wait { until, connection: None }).await
    }

    pub(crate) async fn sleep(&self, span: u64) {
        self.sleep_until(self.now() + span).await
    }

    /// Waits for the first outgoing request since [`Servers::serve_calls_later`], or until the deadline.
    pub(crate) async fn wait_for_call(&self, deadline: u64) {
        self.suspend(Wait { until: deadline, connection: Some(CALLS) }).await
    }

    /// Repeats an attempt until it returns `Ok(Ok(()))`. The inner error says what is still missing, and the outer one ends the run.
    pub(crate) async fn eventually(&self, deadline: u64, mut attempt: impl AsyncFnMut() -> Check<Check>) -> Check {
        while let Err(missing) = attempt().await? {
            ensure!(self.now() < deadline, "no recovery: {missing}");
            self.sleep(500 * MILLI).await;
        }
        Ok(())
    }

    /// Returns `None` if the server refuses the connection.
    pub(crate) fn connect(&self, server: usize) -> Option<Connection<'_>> {
        if self.is_removed(server) {
            return None;
        }
        let number = self.servers().connect(server)?;
        self.trace(|| format!("{number} connects to server {server}"));
        Some(Connection::new(self, server, number))
    }

    /// Like [`Stage::connect`], and sends a request.
    pub(crate) fn open_on(&self, server: usize, request: String) -> Option<Connection<'_>> {
        self.connect(server).inspect(|connection| connection.write(request))
    }

    /// Sends a request with the API token to any server, all of which must be running. `line` is its method and target.
    pub(crate) fn send(&self, line: &str, body: &str) -> Connection<'_> {
        self.open_on(self.any_server(), http_request(line, API_TOKEN, "", body)).expect("every server listens")
    }

    /// Returns the status and the body of the response.
    pub(crate) async fn request(&self, line: &str, body: &str) -> Check<(u16, Value)> {
        match self.send(line, body).next(self.now() + RESPONSE_TIME_MAX).await {
            Some(Received::Response(status, body)) => Ok((status, body)),
            other => Err(format!("{line} got {other:?}")),
        }
    }

    /// Like [`Stage::request`], for a request that must succeed.
    pub(crate) async fn call(&self, line: &str, body: &str) -> Check<Value> {
        match self.request(line, body).await? {
            (200 | 201, body) => Ok(body),
            (status, body) => Err(format!("{line} got {status}: {body}")),
        }
    }

    pub(crate) async fn websocket(&self, target: &str, token: &str) -> Check<Connection<'_>> {
        self.websocket_on(self.any_server(), target, token).await
    }

    pub(crate) async fn websocket_on(&self, server: usize, target: &str, token: &str) -> Check<Connection<'_>> {
        let request = upgrade(target, &format!("Authorization: Bearer {token}\r\n"));
        let mut socket = self.open_on(server, request).ok_or("the connection was refused")?;
        match socket.next(self.now() + RESPONSE_TIME_MAX).await {
            Some(Received::Response(101, _)) => Ok(socket),
            other => Err(format!("the handshake for {target} got {other:?}")),
        }
    }
}
