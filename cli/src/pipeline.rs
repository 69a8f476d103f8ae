//! Publishes the jobs of a `push-pull` channel or a work queue on `/connect`, without waiting for each receipt.
//!
//! A channel's own WebSocket has no receipts. HTTP requests have them, but each costs a round trip, and `max-message-rate` cannot
//! window a batch. On `/connect` the node paces and confirms each job. All jobs have the same `pipeline` number, so the node
//! publishes none after one that it has refused. The exception is a refusal for its size, which [`Window`] accounts for.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::{Error, Message};
use async_tungstenite::{WebSocketReceiver, WebSocketSender};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::SinkExt;
use serde::Deserialize;
use serde_json::Value;
use smol::Timer;
use smol::channel::{Receiver, Sender, bounded};
use smol::future::{or, pending};
use smol::stream::StreamExt;

use crate::channel::Channel;
use crate::failure::Failure;
use crate::limits::{MESSAGES_WAITING_MAX, POST_RETRY_INTERVAL, POST_RETRY_TIMEOUT};
use crate::node::Node;
use crate::outgoing::Backlog;
use crate::socket::{End, Socket, normal_close};
use crate::stream::Stream;

/// No further job is sent while those without a response have this many bytes.
const WINDOW_BYTES_MAX: usize = 1 << 20;
/// How long the node may take for its next response. It responds with 504 itself after 10 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The node closes the connection for a frame that exceeds twice its `max-message-size` by more than this.
const FRAME_MARGIN_BYTES: usize = 16 << 10;
/// The frame of a job up to this size fits into that margin, even if every byte needs an escape.
const SMALL_JOB_BYTES: usize = FRAME_MARGIN_BYTES / 8;

/// How long a limit on the size counts after a receipt has reported it. A reload can lower it while the input is idle.
const LIMIT_AGE_MAX: Duration = Duration::from_secs(1);

/// How the close reason of a stopping node ends if it has responded to every job that it has published.
const SETTLED: &str = "operations without a response had no effect";

/// How [`send`] has ended without a failure.
pub(crate) enum Sent {
    All,
    /// The rest of the backlog needs HTTP, for example because a proxy blocks `/connect`.
    Partly,
}

/// Publishes the backlog in order, and stops at the first refusal.
pub(crate) async fn send(node: &Node, channel: &Channel, backlog: &mut Backlog) -> Result<Sent, Failure> {
    let (mut refused_since, mut has_connected) = (None, false);
    // The node closes a connection that does not publish soon, so each waits for its first job.
    while let Some(first) = backlog.next().await {
        backlog.put_back([Ok(first?)]);
        let socket = match node.open_multiplexed(channel).await {
            Ok(socket) => socket,
            Err(_) if !has_connected => return Ok(Sent::Partly),
            // The node is restarting. HTTP would lose the window for all remaining jobs.
            Err(_) if refused_since.get_or_insert_with(Instant::now).elapsed() < POST_RETRY_TIMEOUT => {
                Timer::after(POST_RETRY_INTERVAL).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        has_connected = true;
        let mut window = Window::default();
        let stop = publish_on(socket, channel, backlog, &mut window).await?;
        if window.has_receipts() {
            refused_since = None;
        }
        match (window.refusal, stop) {
            (Some(refusal), _) => {
                if !refusal.is_temporary()
                    || refused_since.get_or_insert_with(Instant::now).elapsed() >= POST_RETRY_TIMEOUT
                {
                    return Err(refusal.failure());
                }
                backlog.put_back(window.refused.into_values().map(Ok));
                Timer::after(POST_RETRY_INTERVAL).await;
            }
            (None, Stop::NeedsHttp) => return Ok(Sent::Partly),
            (None, Stop::Done) => {}
        }
    }
    Ok(Sent::All)
}

/// Why no further job is sent on a connection.
enum Stop {
    /// The input has ended or is invalid, the node has refused a job, or it has closed the connection between jobs.
    Done,
    /// The next job grows so much as a JSON string that the node might not read its frame.
    NeedsHttp,
}

/// Publishes on one connection. It returns only once every job that it has sent has a response, or else fails.
async fn publish_on(
    socket: Socket,
    channel: &Channel,
    backlog: &mut Backlog,
    window: &mut Window,
) -> Result<Stop, Failure> {
    let (mut sender, receiver) = socket.split();
    let (frames, unwritten) = bounded(MESSAGES_WAITING_MAX);
    let writing = async {
        // The receiving half reports why the connection has ended.
        let _ = write(&mut sender, unwritten).await;
        pending().await
    };
    let stop = or(exchange(receiver, frames, channel, backlog, window), writing).await?;
    // Every outcome is known, so the closing handshake is not worth a round trip.
    let _ = smol::future::poll_once(SinkExt::send(&mut sender, normal_close())).await;
    Ok(stop)
}

/// Writes frames, and flushes whenever no further one is ready.
async fn write(sender: &mut WebSocketSender<Stream>, frames: Receiver<String>) -> Result<(), Error> {
    while let Ok(frame) = frames.recv().await {
        SinkExt::feed(sender, Message::text(frame)).await?;
        if frames.is_empty() {
            SinkExt::flush(sender).await?;
        }
    }
    Ok(())
}

enum Step {
    Received(Result<Option<Event>, End>),
    Job(Option<Result<Message, Failure>>),
}

async fn exchange(
    mut receiver: WebSocketReceiver<Stream>,
    frames: Sender<String>,
    channel: &Channel,
    backlog: &mut Backlog,
    window: &mut Window,
) -> Result<Stop, Failure> {
    let (mut stop, mut is_blocked, mut deadline) = (None, false, Instant::now());
    loop {
        let is_idle = window.in_flight.is_empty();
        if let Some(stop) = stop.take_if(|_| is_idle) {
            return Ok(stop);
        }
        // The first job always goes first, so that a node which closes every connection cannot cause a loop.
        let is_new = window.last_id == 0;
        let received = async { if is_new { pending().await } else { Step::Received(next_event(&mut receiver).await) } };
        let job =
            async { if stop.is_some() || is_blocked { pending().await } else { Step::Job(backlog.next().await) } };
        let silence = async {
            if is_idle { Timer::never() } else { Timer::at(deadline) }.await;
            Step::Received(Err(End::Broken("the node does not respond".to_owned())))
        };
        match or(received, or(job, silence)).await {
            Step::Job(None) => stop = Some(Stop::Done),
            Step::Job(Some(invalid @ Err(_))) => {
                stop = Some(Stop::Done);
                backlog.put_back([invalid]);
            }
            Step::Job(Some(Ok(job))) if !window.admits(job.len()) => {
                is_blocked = true;
                backlog.put_back([Ok(job)]);
            }
            Step::Job(Some(Ok(job))) => {
                let frame = operation(channel, window.last_id + 1, &job);
                if frame.len() > 2 * job.len() + FRAME_MARGIN_BYTES {
                    stop = Some(Stop::NeedsHttp);
                    backlog.put_back([Ok(job)]);
                    continue;
                }
                if is_idle {
                    deadline = Instant::now() + RESPONSE_TIMEOUT;
                }
                window.insert(job);
                // This fails only if the connection has ended, which the next step reports.
                let _ = frames.send(frame).await;
            }
            Step::Received(Ok(None)) => {}
            Step::Received(Ok(Some(Event::Ok { id, size_max }))) => {
                window.confirm(id, size_max);
                (is_blocked, deadline) = (false, Instant::now() + RESPONSE_TIMEOUT);
            }
            Step::Received(Ok(Some(Event::Error { id: Some(id), refusal }))) => {
                window.refuse(id, refusal);
                (stop, deadline) = (stop.or(Some(Stop::Done)), Instant::now() + RESPONSE_TIMEOUT);
            }
            // A long pipe continues on a new connection, as after a restart of the node.
            Step::Received(Ok(Some(Event::Error { .. })) | Err(_)) if is_idle => return Ok(Stop::Done),
            // An error about the connection itself, such as its token. The node closes it next.
            Step::Received(Ok(Some(Event::Error { id: None, refusal }))) => return Err(refusal.failure()),
            Step::Received(Err(End::Closed(_, reason))) if reason.ends_with(SETTLED) => {
                window.refuse_rest(&reason);
                return Ok(Stop::Done);
            }
            Step::Received(Err(end)) => {
                let count = window.in_flight.len();
                return Err(Failure::refused(format!("{end}; messages that may not have been published: {count}")));
            }
        }
    }
}

/// Receives a frame, and returns it if it is a response. Unlike `socket::receive`, this loses nothing if it is cancelled.
async fn next_event(receiver: &mut WebSocketReceiver<Stream>) -> Result<Option<Event>, End> {
    match receiver.next().await.transpose()? {
        Some(Message::Text(text)) => Ok(serde_json::from_str(&text).ok()),
        Some(Message::Close(frame)) => Err(End::from(frame)),
        Some(_) => Ok(None),
        None => Err(End::Broken("no close code was received".to_owned())),
    }
}

fn operation(channel: &Channel, id: u64, job: &Message) -> String {
    let (kind, data) = match job {
        Message::Binary(bytes) => ("binary", Value::from(BASE64_STANDARD.encode(bytes))),
        text => ("text", Value::from(text.to_text().unwrap_or_default())),
    };
    // No character of a channel's name or id needs an escape.
    format!(r#"{{"op":"publish","id":{id},"pipeline":1,"channel":"{}","type":"{kind}","data":{data}}}"#, channel.id)
}

/// The node's response to an operation.
#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event {
    Ok {
        id: u64,
        #[serde(rename = "maxSize")]
        size_max: Option<usize>,
    },
    Error {
        id: Option<u64>,
        #[serde(flatten)]
        refusal: Refusal,
    },
}

#[derive(Deserialize)]
struct Refusal {
    status: u16,
    code: String,
    message: String,
}

impl Refusal {
    /// Whether the node has done nothing and may soon accept the job, as after an election or within a namespace's quota.
    fn is_temporary(&self) -> bool {
        matches!((self.status, self.code.as_str()), (503, "unavailable") | (429, "rate-limit"))
    }

    fn failure(&self) -> Failure {
        Failure::refused(format!("the node returned {}: {}", self.status, self.message))
    }
}

/// The jobs that were sent on one connection, by their ids.
#[derive(Default)]
struct Window {
    last_id: u64,
    /// The jobs without a response.
    in_flight: BTreeMap<u64, Message>,
    in_flight_bytes: usize,
    /// The size of the largest confirmed job.
    accepted_size: Option<usize>,
    /// The limit on the size in the last receipt, and when that arrived.
    limit: Option<(usize, Instant)>,
    refused: BTreeMap<u64, Message>,
    /// The reason for the first job in `refused`.
    refusal: Option<Refusal>,
}

impl Window {
    /// Whether a job can be sent before the next response.
    ///
    /// A job can be refused for its size unless it is within a current limit, or a job as large was confirmed. That would not end the pipeline, so nothing
    /// follows such a job until it is confirmed. If its frame could close the connection, it also waits for the earlier jobs.
    fn admits(&self, size: usize) -> bool {
        let Some((_, last)) = self.in_flight.last_key_value() else { return true };
        let fits = |size| match self.limit {
            Some((limit, at)) => size <= limit && (Some(size) <= self.accepted_size || at.elapsed() < LIMIT_AGE_MAX),
            None => Some(size) <= self.accepted_size,
        };
        let has_room = self.in_flight.len() < MESSAGES_WAITING_MAX && self.in_flight_bytes < WINDOW_BYTES_MAX;
        has_room && fits(last.len()) && (fits(size) || size <= SMALL_JOB_BYTES)
    }

    fn insert(&mut self, job: Message) {
        self.last_id += 1;
        self.in_flight_bytes += job.len();
        self.in_flight.insert(self.last_id, job);
    }

    fn remove(&mut self, id: u64) -> Option<Message> {
        self.in_flight.remove(&id).inspect(|job| self.in_flight_bytes -= job.len())
    }

    fn confirm(&mut self, id: u64, size_max: Option<usize>) {
        self.accepted_size = self.remove(id).map(|job| job.len()).max(self.accepted_size);
        self.limit = size_max.map(|limit| (limit, Instant::now()));
    }

    fn refuse(&mut self, id: u64, refusal: Refusal) {
        let Some(job) = self.remove(id) else { return };
        if self.refused.first_key_value().is_none_or(|(first, _)| id < *first) {
            self.refusal = Some(refusal);
        }
        self.refused.insert(id, job);
    }

    /// The node has closed the connection without publishing the jobs in flight.
    fn refuse_rest(&mut self, reason: &str) {
        while let Some(id) = self.in_flight.keys().next().copied() {
            self.refuse(id, Refusal { status: 503, code: "unavailable".to_owned(), message: reason.to_owned() });
        }
    }

    fn has_receipts(&self) -> bool {
        self.accepted_size.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A window whose node has confirmed a job of this size.
    fn after(size: usize) -> Window {
        let mut window = Window::default();
        window.insert(Message::binary(vec![0; size]));
        assert!(!window.admits(0), "the first job may be too large");
        window.confirm(1, None);
        window
    }

    #[test]
    fn the_jobs_in_flight_are_limited_in_number_and_size() {
        for (size, most) in [(0, MESSAGES_WAITING_MAX), (WINDOW_BYTES_MAX / 4, 4), (2 * WINDOW_BYTES_MAX, 1)] {
            let mut window = after(size);
            while window.admits(size) {
                window.insert(Message::binary(vec![0; size]));
            }
            assert_eq!(window.in_flight.len(), most);
            window.confirm(2, None);
            assert!(window.admits(size));
        }
    }

    #[test]
    fn nothing_follows_a_job_that_may_be_too_large() {
        let mut window = after(2);
        window.insert(Message::text("ab"));
        assert!(window.admits(SMALL_JOB_BYTES) && !window.admits(SMALL_JOB_BYTES + 1));
        window.insert(Message::text("abc"));
        window.confirm(2, None);
        assert!(!window.admits(1));
    }

    #[test]
    fn growing_jobs_do_not_wait_below_the_reported_limit() {
        let mut window = Window::default();
        window.insert(Message::text("a"));
        window.confirm(1, Some(100));
        // The limit stays current however slowly this test runs.
        window.limit.as_mut().unwrap().1 += Duration::from_secs(3_600);
        for size in 2..=101 {
            assert!(window.admits(size), "{size}");
            window.insert(Message::binary(vec![0; size]));
        }
        assert!(!window.admits(1));
    }

    #[test]
    fn nothing_follows_a_job_that_only_an_old_limit_allows_or_a_new_one_forbids() {
        for (confirmed, limit, age) in [(1, 100, LIMIT_AGE_MAX), (100, 10, Duration::ZERO)] {
            let mut window = after(confirmed);
            window.limit = Some((limit, Instant::now() - age));
            window.insert(Message::binary(vec![0; 50]));
            assert!(!window.admits(1), "{limit}");
        }
    }
}
