//! The thread that connects a node to the engine of its shared channels (`WRS_ENGINE`).
//!
//! [`wrs_core::shared`] makes the decisions, and `client` does the I/O.

mod client;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use wrs_core::config::BridgeSettings;
use wrs_core::shared::{Check, Findings, Link, Request};

use super::bridge::driver::Sink;
use crate::process::clock::now;
use crate::process::log::Log;
use crate::services::thread::{Running, Service};
use client::Client;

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
    thread: Running,
}

impl EngineThread {
    /// Starts the thread. It calls `sink` with the messages for the shards, which must not block.
    pub(crate) fn start(settings: &BridgeSettings, shards: u16, log: Log, sink: Sink) -> io::Result<Self> {
        let inbox = Arc::<Inbox>::default();
        let (link, client, own) = (Link::new(settings, shards, random()?, now()), Client::new()?, inbox.clone());
        let thread =
            Running::spawn("engine", move || client.run(link, &own.waker, |link| exchange(link, &own, &sink, &log)))?;
        Ok(EngineThread { inbox, thread })
    }
}

impl Service for EngineThread {
    type Message = Request;

    fn send_all(&self, requests: &mut Vec<Request>) {
        self.inbox.requests.lock().unwrap_or_else(PoisonError::into_inner).append(requests);
        self.inbox.waker.wake();
    }

    fn stop(&self) {
        self.inbox.is_stopping.store(true, Ordering::SeqCst);
        self.inbox.waker.wake();
        self.thread.wait(STOP_TIMEOUT);
    }
}

/// Connects the link to the shards and the log. Returns `Some` when the node stops and nothing is left to write.
fn exchange(link: &mut Link, inbox: &Inbox, sink: &Sink, log: &Log) -> Option<()> {
    let is_stopping = inbox.is_stopping.load(Ordering::SeqCst);
    let now = now();
    let requests = std::mem::take(&mut *inbox.requests.lock().unwrap_or_else(PoisonError::into_inner));
    for request in requests {
        link.push(now, request);
    }
    if is_stopping {
        link.stop(now);
    }
    let messages = link.take_messages();
    if !messages.is_empty() {
        sink(messages);
    }
    for event in link.take_log(now) {
        log.write(event);
    }
    (is_stopping && !link.has_writes()).then_some(())
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

/// Tests an engine for `wrs check`.
pub(crate) fn check(settings: &BridgeSettings, message_bytes_max: usize) -> io::Result<Findings> {
    let link = Link::new(settings, 1, random()?, now());
    let mut check = Check::new(u64::from_le_bytes(random()?), now()).with_message_size(message_bytes_max);
    Client::new()?.run(link, &AtomicWaker::new(), |link| check.advance(link, now())).map_err(io::Error::other)
}
