//! Background traffic for scenarios that inject faults, and the records of what each client sent and received.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, RawResponse, Received, Server, Ws, attempt};

/// The product's default timeouts, which test clusters otherwise shorten. They suit scenarios that wait for no
/// election, and in which a busy machine must not cost a node its lease.
pub(crate) const DEFAULT_TIMES: [&str; 3] =
    ["WRS_NODE_HEARTBEAT=300", "WRS_NODE_MIN_ELECTION_TIMEOUT=2000", "WRS_NODE_MAX_ELECTION_TIMEOUT=3000"];
/// The default interval between a sender's messages.
const PACE: Duration = Duration::from_millis(2);
/// How many requests a client sends ahead of its latest reply. Without a limit, a busy machine builds up a backlog that
/// starves the nodes' heartbeats, and never recovers.
const REQUESTS_AHEAD_MAX: u64 = 16;
/// The interval between requests beyond that limit. Requests can be lost with a node, so a client never stops
/// completely.
const SLOW_PACE: Duration = Duration::from_millis(50);
/// A stopping requester gives up on outstanding replies after this long without one.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// Delivery is considered complete after this long without a message.
const QUIET: Duration = Duration::from_secs(1);

/// The record of one sender.
pub(crate) struct SenderLog {
    /// The number of messages sent. They are numbered `0..count`, and prefixed with the sender's name.
    pub count: u64,
    /// How the connection ended, unless the sender closed it cleanly.
    pub closed: Option<Received>,
}

/// The record of one receiver.
pub(crate) struct ReceiverLog {
    /// The message numbers by sender, in order of arrival.
    pub messages: BTreeMap<String, Vec<u64>>,
    /// Notices from the server, such as errors.
    pub notices: Vec<String>,
    /// The close code, or `None` if the connection ended without a close frame.
    pub code: Option<u16>,
    /// The longest time between two messages.
    pub gap: Duration,
}

impl ReceiverLog {
    /// Returns the sender and number of every message.
    pub(crate) fn all(&self) -> impl Iterator<Item = (String, u64)> {
        self.messages.iter().flat_map(|(name, numbers)| numbers.iter().map(|number| (name.clone(), *number)))
    }

    /// Checks that no message was duplicated or reordered.
    #[track_caller]
    pub(crate) fn assert_in_order(&self) {
        for (name, numbers) in &self.messages {
            assert!(numbers.is_sorted_by(|a, b| a < b), "from {name}: {numbers:?}");
        }
    }

    /// Checks that all `count` messages of a sender arrived.
    #[track_caller]
    pub(crate) fn assert_complete(&self, name: &str, count: u64) {
        let numbers = self.messages.get(name).cloned().unwrap_or_default();
        let missing: Vec<u64> = (0..count).filter(|number| numbers.binary_search(number).is_err()).collect();
        assert!(missing.is_empty(), "of {count} messages from {name}, {missing:?} are missing");
    }
}

/// The record of one requester.
pub(crate) struct RequesterLog {
    /// The number of requests sent. They are numbered `0..count`, and carry the requester's name.
    pub count: u64,
    /// The numbers of the requests that got a reply, in order of arrival.
    pub replied: Vec<u64>,
    /// Notices from the server, such as errors.
    pub notices: Vec<String>,
    /// How the connection ended, unless the requester closed it cleanly.
    pub closed: Option<Received>,
}

/// The clients of one channel, each on its own thread.
#[derive(Default)]
pub(crate) struct Load {
    /// The time between two messages of a client, if it is not [`PACE`].
    pace: Option<Duration>,
    stop: Arc<AtomicBool>,
    senders: Vec<(String, JoinHandle<SenderLog>)>,
    requesters: Vec<(String, JoinHandle<RequesterLog>)>,
    receivers: Vec<JoinHandle<ReceiverLog>>,
    /// The number of messages that each receiver has received. It jumps to a huge value when the connection ends, so
    /// that no wait depends on a closed receiver.
    received_counts: Vec<Arc<AtomicU64>>,
}

impl Load {
    /// A load whose clients each send one message per `pace`.
    pub(crate) fn with_pace(pace: Duration) -> Load {
        Load { pace: Some(pace), ..Load::default() }
    }

    /// Starts a client that sends until the load stops. It does not read meanwhile, so it must not be a recipient of
    /// messages.
    pub(crate) fn sender(&mut self, name: &str, mut ws: Ws) {
        let (stop, own, pace) = (self.stop.clone(), name.to_owned(), self.pace.unwrap_or(PACE));
        let work = move || {
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                if ws.socket.send(tungstenite::Message::text(format!("{own}:{count}"))).is_err() {
                    return SenderLog { count, closed: Some(read_until_end(&mut ws)) };
                }
                count += 1;
                thread::sleep(pace);
            }
            // The server answers the close frame after all earlier messages. A clean close therefore shows that it
            // accepted them all.
            let frame = tungstenite::protocol::CloseFrame { code: 1000.into(), reason: "".into() };
            let sent_close = ws.socket.close(Some(frame)).is_ok();
            let last = read_until_end(&mut ws);
            let ended_well = sent_close && last == Received::Closed(1000, String::new());
            SenderLog { count, closed: (!ended_well).then_some(last) }
        };
        self.senders.push((name.to_owned(), thread::spawn(work)));
    }

    /// Starts a client that receives until its connection ends.
    pub(crate) fn receiver(&mut self, ws: Ws) {
        self.listen(ws, |_, text| {
            let (name, number) = text.split_once(':').unwrap();
            Some((name.to_owned(), number.parse().unwrap()))
        });
    }

    /// Starts a client that replies to requests until its connection ends. It records the requests as its messages.
    pub(crate) fn responder(&mut self, ws: Ws) {
        self.listen(ws, |ws, text| {
            let mut message: Value = serde_json::from_str(text).unwrap();
            let request = (message["name"].as_str()?.to_owned(), message["number"].as_u64()?);
            message["type"] = "reply".into();
            // If the connection has ended, the next read reports that.
            let _ = ws.socket.send(tungstenite::Message::text(message.to_string()));
            Some(request)
        });
    }

    /// Starts a receiver. `read` returns a message's sender and number, or `None` for a notice from the server.
    fn listen(&mut self, mut ws: Ws, read: impl Fn(&mut Ws, &str) -> Option<(String, u64)> + Send + 'static) {
        let count = Arc::new(AtomicU64::new(0));
        self.received_counts.push(count.clone());
        let work = move || {
            let mut received =
                ReceiverLog { messages: BTreeMap::new(), notices: Vec::new(), code: None, gap: Duration::ZERO };
            let mut last: Option<Instant> = None;
            loop {
                let got = ws.recv();
                let text = matches!(got, Received::Text(_));
                count.fetch_add(if text { 1 } else { u64::MAX / 2 }, Ordering::Relaxed);
                match got {
                    Received::Text(text) => {
                        let now = Instant::now();
                        received.gap = received.gap.max(last.map_or(Duration::ZERO, |last| now.duration_since(last)));
                        last = Some(now);
                        match read(&mut ws, &text) {
                            Some((name, number)) => received.messages.entry(name).or_default().push(number),
                            None => received.notices.push(text),
                        }
                    }
                    Received::Binary(_) => {}
                    Received::Closed(code, _) => {
                        received.code = Some(code);
                        return received;
                    }
                    Received::Lost => return received,
                }
            }
        };
        self.receivers.push(thread::spawn(work));
    }

    /// Starts a client that sends requests and collects the replies until the load stops.
    pub(crate) fn requester(&mut self, name: &str, mut ws: Ws) {
        let (stop, own, pace) = (self.stop.clone(), name.to_owned(), self.pace.unwrap_or(PACE));
        let work = move || {
            let mut log = RequesterLog { count: 0, replied: Vec::new(), notices: Vec::new(), closed: None };
            ws.socket.get_ref().socket().set_read_timeout(Some(PACE)).unwrap();
            while log.closed.is_none() && !stop.load(Ordering::Relaxed) {
                let request = json!({"type": "request", "name": own, "number": log.count}).to_string();
                if ws.socket.send(tungstenite::Message::text(request)).is_err() {
                    break;
                }
                log.count += 1;
                let ahead = log.count - log.replied.last().map_or(0, |number| number + 1);
                log.read_replies(
                    &mut ws,
                    if ahead < REQUESTS_AHEAD_MAX { pace } else { SLOW_PACE },
                    REQUESTS_AHEAD_MAX as usize,
                );
            }
            let missing = (log.count as usize).saturating_sub(log.replied.len());
            log.read_replies(&mut ws, REPLY_TIMEOUT, missing);
            ws.socket.get_ref().socket().set_read_timeout(Some(wrs_tests::real::PATIENCE)).unwrap();
            let frame = tungstenite::protocol::CloseFrame { code: 1000.into(), reason: "".into() };
            if log.closed.is_none() {
                let _ = ws.socket.close(Some(frame));
                let last = read_until_end(&mut ws);
                log.closed = (last != Received::Closed(1000, String::new())).then_some(last);
            }
            log
        };
        self.requesters.push((name.to_owned(), thread::spawn(work)));
    }

    /// Signals all senders and requesters to stop, without waiting for them.
    pub(crate) fn halt(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Waits until no message has arrived for a while. Use it when messages may have been lost.
    pub(crate) fn quiet(&self) {
        let (mut last, mut since) = (self.counts(), Instant::now());
        wrs_tests::real::until("no more messages arrive", || {
            let now = self.counts();
            if now != last {
                last = now;
                since = Instant::now();
            }
            (since.elapsed() >= QUIET).then_some(())
        });
    }

    /// Stops the requesters, waits for their outstanding replies, and returns their records by name.
    pub(crate) fn stop_requesters(&mut self) -> BTreeMap<String, RequesterLog> {
        self.halt();
        self.requesters.drain(..).map(|(name, requester)| (name, requester.join().unwrap())).collect()
    }

    /// Stops the senders, and returns their records by name.
    pub(crate) fn stop(&mut self) -> BTreeMap<String, SenderLog> {
        self.halt();
        self.senders.drain(..).map(|(name, sender)| (name, sender.join().unwrap())).collect()
    }

    /// Waits until each receiver has every message or is disconnected.
    ///
    /// Call this before deleting the channel. A deletion takes a different path, and can overtake messages in flight to
    /// another node.
    pub(crate) fn await_all_received(&self, sent: &BTreeMap<String, SenderLog>) {
        self.await_counts(sent, |counts, all| counts.iter().all(|count| *count >= all));
    }

    /// Waits until the receivers together have every message, for patterns that deliver each message to one receiver.
    pub(crate) fn await_all_taken(&self, sent: &BTreeMap<String, SenderLog>) {
        self.await_counts(sent, |counts, all| counts.iter().copied().fold(0, u64::saturating_add) >= all);
    }

    /// Waits until `enough` accepts the receivers' counts, given the total from the senders that closed cleanly.
    ///
    /// The counts also include messages from disconnected senders. If there are such senders, this also waits until
    /// delivery has stopped.
    fn await_counts(&self, sent: &BTreeMap<String, SenderLog>, enough: impl Fn(&[u64], u64) -> bool) {
        let all = sent.values().filter(|sent| sent.closed.is_none()).map(|sent| sent.count).sum();
        wrs_tests::real::until("all messages are received", || enough(&self.counts(), all).then_some(()));
        if sent.values().any(|sent| sent.closed.is_some()) {
            self.quiet();
        }
    }

    /// Returns the number of messages that each receiver has received.
    fn counts(&self) -> Vec<u64> {
        self.received_counts.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Deletes the channel, and returns the receivers' records. The deletion may overtake messages in flight.
    pub(crate) fn end(&mut self, server: &Server, channel: &Channel) -> Vec<ReceiverLog> {
        assert_eq!(server.delete(&channel.resource()).status, 200);
        self.ended()
    }

    /// Waits until the receivers' connections have ended, and returns their records.
    pub(crate) fn ended(&mut self) -> Vec<ReceiverLog> {
        self.receivers.drain(..).map(|receiver| receiver.join().unwrap()).collect()
    }
}

impl RequesterLog {
    /// Reads until `count` more replies have arrived, or nothing has arrived for `patience`.
    fn read_replies(&mut self, ws: &mut Ws, patience: Duration, count: usize) {
        let (mut last, wanted) = (Instant::now(), self.replied.len() + count);
        while self.closed.is_none() && self.replied.len() < wanted && last.elapsed() < patience {
            match ws.socket.read() {
                Ok(tungstenite::Message::Text(text)) => {
                    let message: Value = serde_json::from_str(&text).unwrap();
                    match message["number"].as_u64().filter(|_| message["type"] == "reply") {
                        Some(number) => self.replied.push(number),
                        None => self.notices.push(text.to_string()),
                    }
                    last = Instant::now();
                }
                Ok(tungstenite::Message::Close(frame)) => {
                    let frame = frame.map(|frame| (frame.code.into(), frame.reason.to_string()));
                    let (code, reason) = frame.unwrap_or((1005, String::new()));
                    self.closed = Some(Received::Closed(code, reason));
                }
                Ok(_) => {}
                Err(tungstenite::Error::Io(error))
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(_) => self.closed = Some(Received::Lost),
            }
        }
    }
}

/// Skips the remaining messages, and returns how the connection ended.
fn read_until_end(ws: &mut Ws) -> Received {
    loop {
        match ws.recv() {
            Received::Text(_) | Received::Binary(_) => {}
            end => return end,
        }
    }
}

/// A client that keeps creating channels on one node, and records the results.
pub(crate) struct Creator {
    stop: Arc<AtomicBool>,
    work: JoinHandle<Created>,
}

/// The record of a `Creator`.
#[derive(Default)]
pub(crate) struct Created {
    /// The ids of the channels that were acknowledged.
    pub ids: BTreeSet<String>,
    /// The longest time between two acknowledgements.
    pub gap: Duration,
    /// The number of failed requests by status, with 0 for no response.
    pub refused: BTreeMap<u16, u64>,
}

impl Creator {
    /// Starts creating channels on `server`.
    pub(crate) fn start(server: &Server) -> Creator {
        let (stop, port) = (Arc::new(AtomicBool::new(false)), server.port);
        let stopping = stop.clone();
        let work = move || {
            let mut created = Created::default();
            let mut last = Instant::now();
            while !stopping.load(Ordering::Relaxed) {
                match attempt(port, "POST", "/channels", r#"{"pattern":"echo"}"#) {
                    Some(response @ RawResponse { status: 201, .. }) => {
                        created.ids.insert(response.json()["data"]["id"].as_str().unwrap().to_owned());
                        created.gap = created.gap.max(last.elapsed());
                        last = Instant::now();
                    }
                    other => *created.refused.entry(other.map_or(0, |response| response.status)).or_default() += 1,
                }
                thread::sleep(Duration::from_millis(5));
            }
            created
        };
        Creator { stop, work: thread::spawn(work) }
    }

    /// Stops the client, and returns its record.
    pub(crate) fn end(self) -> Created {
        self.stop.store(true, Ordering::Relaxed);
        self.work.join().unwrap()
    }
}

/// The ids of all channels that a node knows.
pub(crate) fn ids(server: &Server) -> BTreeSet<String> {
    let list = wrs_tests::real::until("channels are listed", || {
        // On a busy machine, a node can briefly lose its lease and respond with 503.
        Some(server.get("/channels")).filter(|list| list.status != 503)
    });
    assert_eq!(list.status, 200, "{}", list.text());
    list.json()["data"].as_array().unwrap().iter().map(|channel| channel["id"].as_str().unwrap().to_owned()).collect()
}
