//! The thread that connects a node to the engine of its shared channels (`WRS_ENGINE`).
//!
//! [`wrs_core::shared`] makes the decisions. The connections are opened like the bridge's, and each pair gets a runtime of its own.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, PushInfo, PushKind, Value};
use smol::future::or;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::MissedTickBehavior;
use wrs_core::config::{BridgeServer, BridgeSettings};
use wrs_core::shared::{Call, Link, Reply, Request};
use wrs_core::time::Time;

use super::bridge::driver::{Sink, connecting, until};
use super::bridge::redis::{connect, send};
use crate::process::clock::now;
use crate::process::log::Log;

/// How often the link's timers run if nothing else happens.
const TICK: Duration = Duration::from_millis(100);
/// How long a stop waits for the queued messages to be written.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// What the shards share with the thread. They limit their pending requests.
#[derive(Default)]
struct Inbox {
    requests: Mutex<Vec<Request>>,
    waker: AtomicWaker,
    is_stopping: AtomicBool,
}

/// The handle of the thread, which all shards share.
pub(crate) struct EngineThread {
    inbox: Arc<Inbox>,
    thread: Thread,
    /// Disconnects when the thread has ended.
    ended: Mutex<Option<Receiver<()>>>,
}

impl EngineThread {
    /// Starts the thread. It calls `sink` with the messages for the shards, which must not block.
    pub(crate) fn start(settings: &BridgeSettings, log: Log, sink: Sink) -> io::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
        let (inbox, (running, ended)) = (Arc::<Inbox>::default(), mpsc::channel());
        let driver = Driver { link: RefCell::new(Link::new(settings, key, now())), inbox: inbox.clone(), sink, log };
        let thread = thread::Builder::new().name("engine".to_owned()).spawn(move || {
            driver.run();
            drop::<Sender<()>>(running);
        })?;
        Ok(EngineThread { inbox, thread: thread.thread().clone(), ended: Mutex::new(Some(ended)) })
    }

    fn wake(&self) {
        self.inbox.waker.wake();
        self.thread.unpark();
    }
}

/// A shard's access to the thread. The thread stops when the first shard drops its handle, which happens after all have drained.
pub(crate) struct EngineHandle {
    thread: Option<Arc<EngineThread>>,
    /// The requests of this iteration.
    unsent: Vec<Request>,
}

impl EngineHandle {
    pub(crate) fn new(thread: Option<Arc<EngineThread>>) -> Self {
        EngineHandle { thread, unsent: Vec::new() }
    }

    pub(crate) fn push(&mut self, request: Request) {
        self.unsent.extend(self.thread.is_some().then_some(request));
    }

    /// Passes the pushed requests to the thread.
    #[inline]
    pub(crate) fn flush(&mut self) {
        if let Some(thread) = self.thread.as_ref().filter(|_| !self.unsent.is_empty()) {
            thread.inbox.requests.lock().unwrap_or_else(PoisonError::into_inner).append(&mut self.unsent);
            thread.wake();
        }
    }
}

impl Drop for EngineHandle {
    fn drop(&mut self) {
        self.flush();
        let Some(thread) = &self.thread else { return };
        thread.inbox.is_stopping.store(true, Ordering::SeqCst);
        thread.wake();
        if let Some(ended) = thread.ended.lock().unwrap_or_else(PoisonError::into_inner).take() {
            let _ = ended.recv_timeout(STOP_TIMEOUT);
        }
    }
}

/// Connects the [`Link`] to the shards, the clock and the log.
struct Driver {
    /// It is never borrowed across an `await`.
    link: RefCell<Link>,
    inbox: Arc<Inbox>,
    sink: Sink,
    log: Log,
}

impl Driver {
    fn run(&self) {
        loop {
            let Some(server) = self.link.borrow().server().cloned() else { return };
            let ended = catch_unwind(AssertUnwindSafe(|| self.connect(&server)));
            let Err(reason) = ended.unwrap_or_else(|_| Err("the client library has panicked".to_owned())) else {
                return;
            };
            let due = now() + self.link.borrow_mut().on_disconnected(now(), &reason);
            loop {
                if self.take_requests() {
                    return;
                }
                // There is no connection to close.
                let _ = self.flush();
                if now() >= due {
                    break;
                }
                thread::park_timeout(TICK.min(due.since(now())));
            }
        }
    }

    /// Returns whether the node stops and nothing is left to write.
    fn take_requests(&self) -> bool {
        let is_stopping = self.inbox.is_stopping.load(Ordering::SeqCst);
        let requests = std::mem::take(&mut *self.inbox.requests.lock().unwrap_or_else(PoisonError::into_inner));
        let (mut link, now) = (self.link.borrow_mut(), now());
        requests.into_iter().for_each(|request| link.push(now, request));
        is_stopping && !link.has_writes()
    }

    fn flush(&self) -> Result<(), String> {
        let (mut link, now) = (self.link.borrow_mut(), now());
        let (result, messages) = (link.tick(now), link.take_messages());
        if !messages.is_empty() {
            (self.sink)(messages);
        }
        link.take_log(now).iter().for_each(|event| self.log.write_event(event));
        result
    }

    /// Serves one pair of connections. Returns `Ok` if the node stops, and otherwise why they have ended.
    fn connect(&self, server: &BridgeServer) -> Result<(), String> {
        // The driver runs after every task of the library, and so takes each notification that the task has read.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().event_interval(1).build();
        let runtime = runtime.map_err(|error| format!("cannot start the client: {error}"))?;
        let ended = runtime.block_on(async {
            let (mut connections, mut tick) = (pin!(self.serve(server)), tokio::time::interval(TICK));
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            tokio::task::unconstrained(poll_fn(|cx| {
                while tick.poll_tick(cx).is_ready() {}
                self.inbox.waker.register(cx.waker());
                if self.take_requests() {
                    return Poll::Ready(Ok(()));
                }
                let ended = connections.as_mut().poll(cx);
                self.flush().map_or_else(|reason| Poll::Ready(Err(reason)), |()| ended)
            }))
            .await
        });
        // A name lookup may still be running.
        runtime.shutdown_background();
        ended
    }

    async fn serve(&self, server: &BridgeServer) -> Result<(), String> {
        let open = async { Ok((connect(server).await?, connect(server).await?)) };
        let ((scripts, closed), (subscriptions, pushes)) = connecting(open).await?;
        self.link.borrow_mut().on_connected(now());
        let calling = self.exchange(scripts, Link::take_calls, Link::on_replies);
        let subscribing = self.exchange(subscriptions, Link::take_subscriptions, Link::on_subscribed);
        or(or(self.receive(pushes), or(calling, subscribing)), self.receive(closed)).await
    }

    /// Sends one pipeline after another.
    async fn exchange(
        &self,
        mut connection: MultiplexedConnection,
        take: fn(&mut Link, Time) -> Option<Vec<Call>>,
        report: fn(&mut Link, Time, Vec<Reply>),
    ) -> Result<(), String> {
        loop {
            let mut pipeline = Pipeline::new();
            for call in until(|| take(&mut self.link.borrow_mut(), now())).await {
                let mut command = redis::Cmd::new();
                call.arguments().iter().for_each(|argument| _ = command.arg(&argument[..]));
                pipeline.add_command(command);
            }
            let replies = send(&mut connection, &pipeline).await?.into_iter().map(reply).collect();
            report(&mut self.link.borrow_mut(), now(), replies);
            // The other connection may have something to send now.
            self.inbox.waker.wake();
        }
    }

    async fn receive(&self, mut pushes: UnboundedReceiver<PushInfo>) -> Result<(), String> {
        while let Some(PushInfo { kind, data }) = pushes.recv().await {
            match (kind, &data[..]) {
                (PushKind::SMessage, [Value::BulkString(key), Value::BulkString(payload)]) => {
                    self.link.borrow_mut().on_notification(now(), key, payload)
                }
                (PushKind::Disconnection, _) => break,
                _ => {}
            }
        }
        Err("the connection was closed or carried invalid data".to_owned())
    }
}

fn reply(value: Value) -> Reply {
    match value {
        Value::Int(number) => Reply::Integer(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes.into()),
        Value::Array(items) => Reply::Array(items.into_iter().map(reply).collect()),
        Value::ServerError(error) => Reply::Error(format!("{} {}", error.code(), error.details().unwrap_or_default())),
        _ => Reply::Other,
    }
}
