//! Connects the [`Link`] to the shards, the clock and the log. The adapters for NATS and Redis work through it.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::MissedTickBehavior;
use wrs_core::bridge::{Changes, Command, Headers, Link, Publication, Queue};
use wrs_core::config::BridgeServer;
use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;

use crate::process::clock::now;
use crate::process::log::Log;

/// The limit for resolving a name, connecting, TLS and authentication together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an idle server is pinged.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// How often the link reports its metrics and delayed log events if nothing else happens.
const TICK: Duration = Duration::from_millis(200);

/// Delivers messages to their shards.
pub(crate) type Sink = Box<dyn Fn(Vec<(ShardId, PeerMessage)>) + Send>;

/// What the shards share with the thread.
#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    waker: AtomicWaker,
    is_stopping: AtomicBool,
}

impl Inbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, commands: impl Iterator<Item = Command>) {
        let mut queue = self.queue();
        for command in commands {
            queue.push(command);
        }
        drop(queue);
        self.waker.wake();
    }

    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }
}

pub(super) struct Driver {
    link: RefCell<Link>,
    is_connected: Cell<bool>,
    inbox: Arc<Inbox>,
    sink: Sink,
    log: Log,
}

/// Waits for a condition that changes only when [`Driver::drive`] is woken, and therefore needs no waker of its own.
pub(crate) async fn until<T>(mut condition: impl FnMut() -> Option<T>) -> T {
    poll_fn(|_| condition().map_or(Poll::Pending, Poll::Ready)).await
}

/// Limits the time of an attempt to connect.
pub(crate) async fn connecting<T>(attempt: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| format!("no connection within {} s", CONNECT_TIMEOUT.as_secs());
    tokio::time::timeout(CONNECT_TIMEOUT, attempt).await.map_err(late)?
}

impl Driver {
    pub(super) fn new(link: Link, inbox: Arc<Inbox>, sink: Sink, log: Log) -> Self {
        Driver { link: RefCell::new(link), is_connected: Cell::new(false), inbox, sink, log }
    }

    /// Do not hold it across an `await`.
    pub(super) fn link(&self) -> RefMut<'_, Link> {
        self.link.borrow_mut()
    }

    /// Returns `None` if the node stops.
    pub(super) fn next_server(&self) -> Option<BridgeServer> {
        self.link().server().filter(|_| !self.inbox.is_stopping()).cloned()
    }

    /// Runs a connection. It is polled whenever a shard has sent commands, and at least once per [`TICK`].
    pub(super) async fn drive(&self, connection: impl Future<Output = Result<(), String>>) -> Result<(), String> {
        let (mut connection, mut tick) = (pin!(connection), tokio::time::interval(TICK));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Without a budget, one poll takes all that the library has read, so its queues do not grow.
        tokio::task::unconstrained(poll_fn(|cx| {
            while tick.poll_tick(cx).is_ready() {}
            self.inbox.waker.register(cx.waker());
            if self.inbox.is_stopping() && !self.is_connected.get() {
                return Poll::Ready(Ok(()));
            }
            self.take_commands();
            let ended = connection.as_mut().poll(cx);
            self.flush();
            ended
        }))
        .await
    }

    pub(super) fn on_connected(&self, max_payload: Option<usize>) {
        self.is_connected.set(true);
        self.link().on_connected(now(), max_payload);
    }

    /// Reports the end of a connection or an attempt, and blocks until the next attempt is due.
    pub(super) fn wait_to_reconnect(&self, reason: &str) {
        self.is_connected.set(false);
        let due = now() + self.link().on_disconnected(now(), reason);
        while now() < due && !self.inbox.is_stopping() {
            self.take_commands();
            self.flush();
            thread::park_timeout(TICK.min(due.since(now())));
        }
    }

    pub(super) async fn next_changes(&self) -> Changes {
        until(|| {
            let mut link = self.link();
            link.take_changes().or_else(|| link.take_retry(now()))
        })
        .await
    }

    /// Reports the broker's response to a subscription.
    pub(super) fn on_subscription(&self, subject: &str, is_accepted: bool) {
        if is_accepted { self.link().on_subscribed(subject) } else { self.link().on_refused(now(), subject) }
    }

    /// Returns `None` once the node stops and the queue is empty.
    pub(super) async fn next_publications(&self) -> Option<Vec<Publication>> {
        until(|| {
            let is_stopping = self.inbox.is_stopping();
            let outgoing = self.link().can_publish().then(|| self.inbox.queue().take_outgoing()).flatten();
            match outgoing {
                Some(outgoing) => Some(Some(self.link().publications(outgoing))),
                None => is_stopping.then_some(None),
            }
        })
        .await
    }

    /// Passes on a message from the broker. While the shards are behind, this blocks the thread. That is the only way to stop the
    /// libraries from reading.
    pub(super) fn on_message(&self, subject: &str, headers: Headers<'_>, payload: &[u8]) {
        while self.link().is_full() {
            self.flush();
            self.take_commands();
            let Some(until) = self.link().stall_until(now()) else { break };
            thread::park_timeout(until.since(now()));
        }
        self.link().on_message(subject, headers, payload);
    }

    fn take_commands(&self) {
        // Applying them can take a while, and the shards must not wait for that.
        let commands = self.inbox.queue().take_commands();
        self.link().apply(commands);
    }

    fn flush(&self) {
        let mut link = self.link();
        let now = now();
        let messages = link.take_messages(now);
        if !messages.is_empty() {
            (self.sink)(messages);
        }
        for event in link.take_log(now) {
            self.log.write(event);
        }
    }
}
