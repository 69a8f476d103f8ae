//! A channel's history under node failures, with readers that resume on any node and publishers that retry.
//!
//! A run has one channel with a history. Its readers reconnect over random transports and resume from their cursors. Invariant:
//! all clients agree on the message at each cursor, and every missed message is reported as a gap.
//!
//! On even seeds with at least three nodes and enough history memory, one node fails at a time, and no message within the
//! channel's retention may be missed. Other runs may lose messages (`docs/durability.md`, "Histories in memory").

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use wrs_core::config::{Auth, Rules, Secret};
use wrs_core::unstable::codec::deflate::Inflate;

use super::event_reader::EventReader;
use super::flow::Reading;
use super::hooked::Receiver;
use super::model::Want;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::program::WINDOW_PROMPT;
use super::state::State;
use super::world::World;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::sim::{MILLI, Random, SECOND};

/// The maximum number of client actions in one phase.
const ACTS: u64 = 60;
/// The maximum number of fault rounds in a run.
const TROUBLES: u64 = 5;
/// How long readers may take to catch up. A failed webhook waits up to five minutes before a retry, plus a fifth of that.
const REST: u64 = 400 * SECOND;
/// A message of a pipeline is retried within this time, so that its key has not expired.
const RETRY_WINDOW: u64 = 20 * SECOND;
/// A publisher of numbered keys ends after this many messages.
const PUBLISHER_MESSAGES: u64 = 4;
/// Allows a POST to name its user. No request requires it.
const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A parsed cursor: the id of the history's log, and an offset.
pub(super) type Place = (String, u64);

/// The transport that a reader uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    /// A WebSocket with the subprotocol `wrs.cursor`.
    Numbered,
    /// The JSON stream, with one object per line.
    Lines,
    /// Long polling.
    Polls,
    /// A subscription on `/connect`.
    Multiplexed,
    /// `/events`, with the channel at the second position.
    MultiplexedEvents,
}

/// A subscriber that must receive every message, across reconnects.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// Its current cursor.
    pub(super) at: Option<Place>,
    /// Its current connection.
    conn: Option<usize>,
    /// The gap reported before the next message, with the number of lost messages if that is known.
    gap: Option<Option<u64>>,
    /// Whether a webhook delivers its messages, so that it never connects.
    is_called: bool,
}

impl Reader {
    /// Creates the reader for a webhook that starts at `cursor`.
    pub(super) fn called_from(at: Place) -> Reader {
        Reader { at: Some(at), is_called: true, ..Reader::default() }
    }

    /// Whether it needs to reconnect.
    fn is_away(&self) -> bool {
        self.conn.is_none() && !self.is_called
    }

    /// Its cursor after skipping any reported gap, or `None` if that is unknown.
    fn reaches(&self) -> Option<Place> {
        let lost = self.gap.map_or(Some(0), |lost| lost)?;
        self.at.clone().map(|(edition, offset)| (edition, offset + lost))
    }
}

/// The role of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Who {
    Reader(usize, Way),
    /// Publishes this message with a POST.
    Post(u64),
    /// Sends messages over a WebSocket.
    Sender,
    /// Publishes on `/connect` as a subscriber, and checks the receipts.
    Publisher,
}

#[derive(Debug)]
struct Conn {
    who: Who,
    stream: Stream,
    /// The unparsed bytes of a streaming response.
    text: Vec<u8>,
    events: EventReader,
    /// Whether the response head has arrived.
    is_open: bool,
    /// The cursor of the newest receipt when the request was sent. A poll must reach at least this far.
    must: Option<Place>,
    /// Messages that it has sent.
    sent: Vec<u64>,
    /// The node at the other end, and which of its processes.
    node: (usize, u64),
}

/// The clients of a run, and what they know about the channel's history.
#[derive(Default)]
pub struct Kept {
    pub(super) id: String,
    pub(super) token: String,
    size: u64,
    /// Whether the run permits no loss within the channel's retention.
    is_careful: bool,
    /// Every connection of the run. `conns` has the open ones.
    all: BTreeSet<usize>,
    conns: BTreeMap<usize, Conn>,
    pub(super) readers: Vec<Reader>,
    /// The endpoint of the webhooks.
    pub(super) receiver: Receiver,
    /// The message at each cursor.
    truth: BTreeMap<Place, u64>,
    /// The offset of each message, by log id and message.
    places: BTreeMap<(String, u64), u64>,
    /// The number of messages sent so far.
    sent: u64,
    /// The user and the name of each message that was posted. Other messages have neither.
    meta: BTreeMap<u64, [Option<String>; 2]>,
    /// The number of messages that readers have received with a user or a name.
    given_with_meta: u64,
    /// The posted messages that have no receipt yet.
    open: Vec<u64>,
    /// The messages of pipelines that may be retried, and when they were first sent.
    pipelined: Vec<(u64, u64)>,
    /// Whether memory is so scarce that keys are evicted early.
    evicts_keys: bool,
    /// Whether clients use `keys=strict`, numbered keys and `resent`, as the shipped ones do.
    has_strict_keys: bool,
    /// When each message with a key was first sent.
    first_sent: BTreeMap<u64, u64>,
    /// How often a retry was refused with `outcome-unknown`.
    unknown: u64,
    /// The newest cursor in a receipt for a POST.
    receipt: Option<Place>,
    /// The number of messages that readers have received.
    pub given: u64,
    /// The number of gaps reported to readers.
    pub gaps: u64,
    /// Whether the channel was lost because too many nodes lost their state.
    is_over: bool,
    inflate: Inflate,
}

pub(super) fn place(text: &str) -> Option<Place> {
    let (edition, offset) = text.split_once('-')?;
    Some((edition.to_owned(), offset.parse().ok()?))
}

/// Parses the message number in a payload.
fn number(text: &str) -> Option<u64> {
    text.strip_prefix('#')?.split_once('#')?.0.parse().ok()
}

impl Kept {
    /// Records a message's cursor, from a receipt or a delivery. Invariant: a cursor always names the same message, and a log
    /// stores each message once.
    fn note(&mut self, at: &Place, message: u64) -> Result<(), String> {
        let known = *self.truth.entry(at.clone()).or_insert(message);
        if known != message {
            return Err(format!("cursor {}-{} names both message {known} and message {message}", at.0, at.1));
        }
        let offset = *self.places.entry((at.0.clone(), message)).or_insert(at.1);
        if offset != at.1 {
            return Err(format!("message {message} is stored twice in log {}, at {offset} and {}", at.0, at.1));
        }
        Ok(())
    }

    /// Returns the key for an attempt at a message, and the value of `resent` if it is a retry.
    fn attempt(&mut self, message: u64, now: u64) -> (String, Option<u64>) {
        let is_retry = self.first_sent.contains_key(&message);
        let age = now - *self.first_sent.entry(message).or_insert(now);
        let publisher = message / PUBLISHER_MESSAGES;
        let key = if self.has_strict_keys && !publisher.is_multiple_of(4) {
            format!("~{publisher:022}.{message}.{}", publisher * PUBLISHER_MESSAGES)
        } else {
            format!("k{message}")
        };
        // Without `resent`, a retry can be part of a batch. That is safe as long as no key is evicted.
        let says_so = self.evicts_keys || self.has_strict_keys && message.is_multiple_of(2);
        (key, (is_retry && says_so).then_some(age / MILLI))
    }

    /// Handles a retry that was refused with `outcome-unknown`. Invariant: that happens only if keys are evicted
    /// (`docs/publish.md`, "Retry safely").
    fn on_unknown(&mut self, message: u64) -> Result<(), String> {
        self.unknown += 1;
        self.open.retain(|open| *open != message);
        if self.evicts_keys {
            Ok(())
        } else {
            Err(format!("message {message} got outcome-unknown although no keys are evicted"))
        }
    }

    /// Whether a client retries a message while there are faults. A store never refuses a first attempt, not even one that arrives
    /// after its retry was stored and evicted. So where keys are evicted, the first attempt must have ended.
    fn may_retry(&self, message: u64) -> bool {
        !self.evicts_keys || self.truth.values().any(|stored| *stored == message)
    }

    fn keys_parameter(&self) -> &'static str {
        if self.has_strict_keys { "&keys=strict" } else { "" }
    }

    /// The messages that readers must get: those of connected senders, if the run allows no loss.
    fn due_messages(&self) -> Vec<u64> {
        let senders = self.conns.values().filter(|conn| matches!(conn.who, Who::Sender | Who::Publisher));
        senders.flat_map(|conn| conn.sent.iter().copied()).filter(|_| self.is_careful && self.gaps == 0).collect()
    }

    /// Records a delivery. Invariant: a message directly follows the reader's cursor, or the gap that was reported.
    fn give(&mut self, reader: usize, at: Place, text: &str) -> Result<(), String> {
        let message = number(text).ok_or_else(|| format!("reader {reader} received an unknown payload: {text}"))?;
        self.note(&at, message)?;
        self.given += 1;
        let subscriber = &mut self.readers[reader];
        let stood = subscriber.at.replace(at.clone());
        let follows = match (&stood, subscriber.gap.take()) {
            (None, _) => true,
            (Some(_), Some(None)) => true,
            (Some((edition, offset)), Some(Some(lost))) => *edition == at.0 && offset + lost + 1 == at.1,
            (Some((edition, offset)), None) => *edition == at.0 && offset + 1 == at.1,
        };
        if follows {
            Ok(())
        } else {
            Err(format!("reader {reader} at {stood:?} received {}-{}, which is not the next message", at.0, at.1))
        }
    }

    /// Checks the start of a subscription at `cursor`. Invariant: `exact` resumes at the reader's own cursor, and `new`
    /// occurs only if it had none.
    fn begin(&mut self, reader: usize, at: Place, resume: &str, lost: Option<u64>) -> Result<(), String> {
        let subscriber = &mut self.readers[reader];
        let stood = subscriber.at.replace(at.clone());
        subscriber.gap = None;
        match (stood, resume) {
            // A gap may open while a poll without a cursor waits.
            (None, "new" | "gap") => Ok(()),
            (Some(stood), "exact") if stood == at => Ok(()),
            (Some(stood), "gap") => self.check_gap(reader, &stood, lost, Some(&at)),
            (stood, _) => Err(format!("reader {reader} was at {stood:?}, but resumed at {at:?} as {resume}")),
        }
    }

    /// Invariant: a gap's size matches its cursors, and a gap of unknown size leads to a new log. If the run permits no loss,
    /// only messages beyond the history's size may be missed (`docs/history.md`, "Retention").
    pub(super) fn check_gap(
        &mut self,
        reader: usize,
        stood: &Place,
        lost: Option<u64>,
        at: Option<&Place>,
    ) -> Result<(), String> {
        self.gaps += 1;
        let Some(lost) = lost else {
            let is_news = at.is_none_or(|at| at.0 != stood.0);
            return match self.is_careful || !is_news {
                true => Err(format!("reader {reader} at {stood:?} got an unjustified gap of unknown size, to {at:?}")),
                false => Ok(()),
            };
        };
        if at.is_some_and(|at| at.0 != stood.0 || at.1 != stood.1 + lost) {
            return Err(format!(
                "reader {reader} got a gap of {lost} messages, which does not lead from {stood:?} to {at:?}"
            ));
        }
        // The log has at most `sent` messages, so the last one missed is among the newest `size`, which must be retained.
        if self.is_careful && self.sent - (stood.1 + lost).min(self.sent) < self.size {
            return Err(format!(
                "reader {reader} missed {lost} messages after {stood:?}, of which some must be retained ({} sent)",
                self.sent
            ));
        }
        Ok(())
    }

    /// Handles an event other than a message.
    fn hear(&mut self, reader: usize, event: &str, said: &Value) -> Result<(), String> {
        let lost = said["lost"].as_u64();
        match event {
            "open" => {
                let at = said["cursor"].as_str().and_then(place).ok_or("the cursor is missing or invalid")?;
                self.begin(reader, at, said["resume"].as_str().unwrap_or_default(), lost)
            }
            "gap" => {
                let stood = self.readers[reader].at.clone().ok_or("a gap arrived before the subscription opened")?;
                // Consecutive gaps add up.
                let before = self.readers[reader].gap.unwrap_or(Some(0));
                let lost = before.zip(lost).map(|(before, lost)| before + lost);
                self.readers[reader].gap = Some(lost);
                self.check_gap(reader, &stood, lost, None)
            }
            "beat" | "close" => Ok(()),
            other => Err(format!("reader {reader} received the unexpected event {other}")),
        }
    }

    pub(super) fn object(&mut self, reader: usize, said: &Value) -> Result<(), String> {
        if let Some(event) = said["event"].as_str() {
            return self.hear(reader, event, said);
        }
        let at = said["cursor"].as_str().and_then(place).ok_or("a message without a cursor")?;
        let text = said["data"].as_str().unwrap_or_default();
        let published = number(text).and_then(|message| self.meta.get(&message)).cloned().unwrap_or_default();
        let shown = ["user", "name"].map(|member| said.get(member).cloned());
        if shown != published.clone().map(|value| value.map(Value::from)) {
            return Err(format!("reader {reader} received {said}, but its user and name were {published:?}"));
        }
        self.given_with_meta += u64::from(shown != [None, None]);
        self.give(reader, at, text)
    }

    /// Handles bytes that a client has received. Returns whether the client is done with the connection.
    fn read(&mut self, conn: usize, bytes: &[u8]) -> Result<bool, String> {
        let Some(connection) = self.conns.get_mut(&conn) else { return Ok(false) };
        if let Who::Reader(reader, Way::Lines | Way::MultiplexedEvents) = connection.who {
            connection.text.extend_from_slice(bytes);
            return self.read_lines(conn, reader);
        }
        connection.stream.feed(bytes);
        loop {
            let Some(connection) = self.conns.get_mut(&conn) else { return Ok(true) };
            let who = connection.who;
            match (connection.stream.next(&mut self.inflate)?, who) {
                (None, _) => return Ok(false),
                (
                    Some(Piece::Answer(answer)),
                    Who::Reader(_, Way::Numbered | Way::Multiplexed) | Who::Sender | Who::Publisher,
                ) => {
                    connection.is_open = answer.status == 101;
                    if answer.status != 101 {
                        return if answer.status == 503 {
                            Ok(true)
                        } else {
                            Err(format!("{who:?} got {}", answer.status))
                        };
                    }
                }
                (Some(Piece::Answer(answer)), Who::Reader(reader, _)) => {
                    self.read_poll(conn, reader, answer.status, &answer.body)?;
                    return Ok(true);
                }
                (Some(Piece::Answer(answer)), Who::Post(message)) => {
                    if answer.status == 200 {
                        let at =
                            answer.text("cursor").as_deref().and_then(place).ok_or("a receipt without a cursor")?;
                        self.note(&at, message)?;
                        self.open.retain(|open| *open != message);
                        if self.receipt.as_ref().is_none_or(|newest| newest.0 != at.0 || newest.1 < at.1) {
                            self.receipt = Some(at);
                        }
                    } else if answer.status == 409 && answer.body.ends_with(br#""code":"outcome-unknown"}"#) {
                        self.on_unknown(message)?;
                    } else if !matches!(answer.status, 503 | 504) {
                        return Err(format!("a post got {}", answer.status));
                    }
                    return Ok(true);
                }
                (Some(Piece::Frame(0x81, payload)), Who::Reader(_, Way::Multiplexed) | Who::Publisher) => {
                    if !self.read_multiplexed(who, &payload)? {
                        return Ok(true);
                    }
                }
                (Some(Piece::Frame(first, payload)), Who::Reader(reader, _)) => {
                    if first & 0x0F == 8 {
                        return Ok(true);
                    }
                    let text = String::from_utf8_lossy(&payload).into_owned();
                    if let Some(note) = text.strip_prefix('!') {
                        let (event, said) = note.split_once(' ').ok_or("an event has no body")?;
                        let said = serde_json::from_str(said).map_err(|error| error.to_string())?;
                        self.hear(reader, event, &said)?;
                    } else if first & 0x0F <= 2 {
                        let (cursor, message) = text.split_once('\n').ok_or("a message without a cursor")?;
                        self.give(reader, place(cursor).ok_or("the cursor is missing or invalid")?, message)?;
                    }
                }
                (Some(Piece::Frame(first, _)), _) if first & 0x0F == 8 => return Ok(true),
                (Some(Piece::Frame(..)), _) => {}
            }
        }
    }

    /// Handles a frame of `/connect`. Returns whether the connection is still useful.
    fn read_multiplexed(&mut self, who: Who, frame: &[u8]) -> Result<bool, String> {
        let frame: Value = serde_json::from_slice(frame).map_err(|error| error.to_string())?;
        match (frame["event"].as_str(), who) {
            (Some("error"), _) if matches!(frame["status"].as_u64(), Some(503 | 504)) => return Ok(false),
            (Some("error"), _) if frame["code"] == "outcome-unknown" => {
                self.on_unknown(frame["id"].as_u64().ok_or("an error without an id")?)?;
            }
            (Some("error" | "unsubscribed"), _) => return Err(format!("{who:?} got {frame}")),
            (Some("ok"), _) => {
                let at = frame["cursor"].as_str().and_then(place).ok_or("a receipt without a cursor")?;
                self.note(&at, frame["id"].as_u64().ok_or("a receipt without an id")?)?;
            }
            (Some("hello"), _) => {}
            (_, Who::Reader(reader, _)) if frame["channel"] == *self.id => self.object(reader, &frame)?,
            (_, Who::Reader(..)) => return Err(format!("{who:?} got {frame}")),
            _ => {}
        }
        Ok(true)
    }

    fn read_lines(&mut self, conn: usize, reader: usize) -> Result<bool, String> {
        while let Some(connection) = self.conns.get_mut(&conn) {
            let end = if connection.is_open { &b"\n"[..] } else { b"\r\n\r\n" };
            let Some(at) = connection.text.windows(end.len()).position(|part| part == end) else { return Ok(false) };
            let line: Vec<u8> = connection.text.drain(..at + end.len()).collect();
            if !std::mem::replace(&mut connection.is_open, true) {
                if !line.starts_with(b"HTTP/1.1 200") {
                    return if line.starts_with(b"HTTP/1.1 503") {
                        Ok(true)
                    } else {
                        Err(line.escape_ascii().to_string())
                    };
                }
                continue;
            }
            if connection.who == Who::Reader(reader, Way::MultiplexedEvents) {
                if let Some(event) = connection.events.line(&String::from_utf8_lossy(&line))? {
                    self.object(reader, &event)?;
                }
                continue;
            }
            let said: Value = serde_json::from_slice(&line).map_err(|error| error.to_string())?;
            self.object(reader, &said)?;
        }
        Ok(true)
    }

    fn read_poll(&mut self, conn: usize, reader: usize, status: u16, body: &[u8]) -> Result<(), String> {
        if status != 200 {
            return if status == 503 { Ok(()) } else { Err(format!("a poll got {status}")) };
        }
        let said: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let data = said["data"].as_array().cloned().unwrap_or_default();
        let next = said["cursor"].as_str().and_then(place).ok_or("a poll without a cursor")?;
        let before = (next.0.clone(), next.1 - data.len() as u64);
        self.begin(reader, before, said["resume"].as_str().unwrap_or_default(), said["lost"].as_u64())?;
        for message in &data {
            self.object(reader, message)?;
        }
        let must = self.conns.get(&conn).and_then(|conn| conn.must.clone());
        match must {
            Some(must) if said["more"] == false && must.0 == next.0 && must.1 > next.1 => {
                Err(format!("a poll ended at {next:?} although {must:?} was confirmed before it began"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a client's failure is the status or close code of an absent channel. A bare 404 could also be an offset or a message.
fn is_channel_gone(failure: &str) -> bool {
    ["got 404", "HTTP/1.1 404", r#""status":404"#, r#""code":4404"#].iter().any(|text| failure.contains(text))
}

impl State {
    /// Whether a connection belongs to a client of a history run.
    pub(super) fn is_kepts(&self, number: usize) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.all.contains(&number))
    }

    /// Passes received bytes to a client of a history run.
    pub(super) fn kept_reads(&mut self, number: usize, bytes: &[u8]) {
        let Some(kept) = &mut self.kept else { return };
        match kept.read(number, bytes) {
            Ok(false) => {}
            Ok(true) => self.kept_ends(number),
            Err(why) if self.model.loss && is_channel_gone(&why) => kept.is_over = true,
            Err(why) => self.model.break_off(format!("client {number}: {why}")),
        }
    }

    /// Closes the connections whose node has died, as clients eventually do after a timeout.
    fn kept_give_up(&mut self) {
        let Some(kept) = &self.kept else { return };
        let is_gone = |(slot, run): (usize, u64)| !self.is_up(slot) || self.nodes[slot].run != run;
        let gone = kept.conns.iter().filter(|(_, conn)| is_gone(conn.node)).map(|(number, _)| *number);
        let gone: Vec<usize> = gone.collect();
        for number in gone {
            self.kept_ends(number);
        }
    }

    /// Ends the connection of a client of a history run.
    pub(super) fn kept_ends(&mut self, number: usize) {
        let Some(kept) = &mut self.kept else { return };
        let Some(conn) = kept.conns.remove(&number) else { return };
        if let Who::Reader(reader, _) = conn.who {
            kept.readers[reader].conn = None;
        }
        if self.model.clients[number].lasts() {
            self.hang_up(number);
        }
    }
}

impl World {
    /// Connects to a random node that is not stopping, and sends `request`.
    fn kept_connects(&mut self, who: Who, request: String) {
        let up: Vec<usize> = self.state.up().into_iter().filter(|slot| !self.state.nodes[*slot].draining).collect();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].desks.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 1]);
        let slow = matches!(who, Who::Reader(_, way) if way != Way::Polls) && self.state.random.below(4) == 0;
        let (reading, window) = if slow { (Reading::Slow, 2_000) } else { (Reading::Prompt, WINDOW_PROMPT) };
        let Some(number) = self.connect_from(from, slot, shard, reading, window) else { return };
        let Some(kept) = &mut self.state.kept else { return };
        if let Who::Reader(reader, _) = who {
            kept.readers[reader].conn = Some(number);
        }
        let must = kept.receipt.clone();
        let stream = Stream::default();
        let text = Vec::new();
        let node = (slot, self.state.nodes[slot].run);
        kept.all.insert(number);
        kept.conns.insert(
            number,
            Conn { who, stream, text, events: EventReader::default(), is_open: false, must, sent: Vec::new(), node },
        );
        self.state.program_sends(number, request.into_bytes());
    }

    /// Reconnects a reader with its cursor, over a random transport.
    fn reader_comes(&mut self, reader: usize) {
        let way = pick(
            &mut self.state.random,
            &[Way::Numbered, Way::Lines, Way::Polls, Way::Multiplexed, Way::MultiplexedEvents],
        );
        let limit = 1 + self.state.random.below(20);
        let Some(kept) = &self.state.kept else { return };
        let since =
            kept.readers[reader].at.as_ref().map_or("all".to_owned(), |(edition, at)| format!("{edition}-{at}"));
        let (id, token) = (&kept.id, &kept.token);
        let request = match way {
            Way::Numbered => upgrade(
                &format!("/channels/{id}/connect?since={since}"),
                &format!("Sec-WebSocket-Protocol: wrs.cursor, wrs.token.{token}\r\n"),
            ),
            // HTTP/1.0 avoids chunked encoding, so the lines need no decoding.
            Way::Lines => format!("GET /channels/{id}/stream?since={since}&token={token} HTTP/1.0\r\nHost: a\r\n\r\n"),
            Way::Multiplexed => upgrade(&format!("/connect?channels={id}&since={since}&token={token}"), ""),
            Way::MultiplexedEvents => {
                format!("GET /events?channels=none,{id}&since=,{since}&token={token} HTTP/1.0\r\nHost: a\r\n\r\n")
            }
            Way::Polls => format!(
                "GET /channels/{id}/messages?since={since}&wait=20s&limit={limit}&token={token} HTTP/1.1\r\nHost: a\r\n\r\n"
            ),
        };
        self.kept_connects(Who::Reader(reader, way), request);
    }

    /// Publishes a message with a POST, which may be a retry.
    fn post_kept(&mut self, message: u64) {
        let now = self.state.now();
        let Some(kept) = &mut self.state.kept else { return };
        let user = (message & 1 != 0).then(|| format!("\"é{message}"));
        let name = (message & 2 != 0).then(|| format!("event.{message}"));
        let headers = [("WRS-User", &user), ("WRS-Name", &name)];
        let headers = headers.map(|(header, value)| value.as_ref().map(|value| format!("{header}: {value}\r\n")));
        let headers: String = headers.into_iter().flatten().collect();
        kept.meta.insert(message, [user, name]);
        let (key, resent) = kept.attempt(message, now);
        let resent = resent.map(|millis| format!("&resent={millis}")).unwrap_or_default();
        let strict = kept.keys_parameter();
        let id = &kept.id;
        let token = &kept.token;
        let body = format!("#{message}#");
        let request = format!(
            "POST /channels/{id}/messages?token={token}{strict}{resent} HTTP/1.1\r\nHost: a\r\nIdempotency-Key: {key}\r\n\
             Authorization: Bearer {API_TOKEN}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.kept_connects(Who::Post(message), request);
    }

    /// Sends a few messages on a WebSocket, or opens one if none is open.
    fn send_kept(&mut self) {
        let count = 1 + self.state.random.below(6);
        let Some(kept) = &mut self.state.kept else { return };
        let senders: Vec<usize> = kept
            .conns
            .iter()
            .filter(|(_, conn)| matches!(conn.who, Who::Sender | Who::Publisher) && conn.is_open)
            .map(|(number, _)| *number)
            .collect();
        let Some(number) = self.state.random.pick(&senders).copied() else {
            let (id, token) = (&kept.id, &kept.token);
            if self.state.random.coin() {
                let strict = kept.keys_parameter();
                let request = upgrade(&format!("/connect?channels={id}&echo=false&token={token}{strict}"), "");
                return self.kept_connects(Who::Publisher, request);
            }
            let request = crate::kit::client::handshake(id, "&echo=false", false, 0, token);
            return self.kept_connects(Who::Sender, request);
        };
        if kept.conns[&number].who == Who::Publisher && self.state.random.coin() {
            return self.send_pipeline(number, count);
        }
        let mut out = Vec::new();
        for _ in 0..count {
            kept.sent += 1;
            let message = kept.sent;
            let mut text = format!("#{message}#");
            if kept.conns[&number].who == Who::Publisher {
                // A receipt must not be confused with the confirmation of an earlier message that wants none.
                let id = Some(message).filter(|message| message % 2 == 0);
                text = serde_json::json!({"op": "publish", "id": id, "channel": kept.id, "data": text}).to_string();
            }
            frame(&mut out, 0x81, text.as_bytes(), [1, 2, 3, 4]);
            kept.conns.entry(number).and_modify(|conn| conn.sent.push(message));
        }
        self.state.program_sends(number, out);
    }

    /// Publishes as `wrs.js` does, with a key for each message. Retries of the latest messages, which may first have gone to
    /// another node, are sent before or after the `count` new ones.
    fn send_pipeline(&mut self, number: usize, count: u64) {
        let now = self.state.now();
        let retries = self.state.random.below(4);
        let new_first = self.state.random.coin();
        let Some(kept) = &mut self.state.kept else { return };
        kept.pipelined.retain(|(_, sent_at)| now < sent_at + RETRY_WINDOW);
        let latest = kept.pipelined.iter().skip(kept.pipelined.len().saturating_sub(retries as usize));
        let mut messages: Vec<u64> =
            latest.map(|(message, _)| *message).filter(|message| kept.may_retry(*message)).collect();
        let retries = messages.len();
        let new = kept.sent + 1..=kept.sent + count;
        messages.extend(new.clone());
        if new_first {
            messages.rotate_left(retries);
        }
        kept.sent += count;
        kept.pipelined.extend(new.clone().map(|message| (message, now)));
        kept.conns.entry(number).and_modify(|conn| conn.sent.extend(new));
        let mut out = Vec::new();
        for message in messages {
            let (key, resent) = kept.attempt(message, now);
            let data = format!("#{message}#");
            let operation = serde_json::json!({
                "op": "publish", "id": message, "channel": kept.id, "data": data, "key": key, "resent": resent,
                "pipeline": kept.sent,
            });
            frame(&mut out, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        }
        self.state.program_sends(number, out);
    }

    /// Performs a random client action.
    fn kept_act(&mut self) {
        let chance = self.state.random.below(10);
        let some = self.state.random.bits();
        let now = self.state.now();
        let Some(kept) = &mut self.state.kept else { return };
        let reader = (some % kept.readers.len() as u64) as usize;
        match (chance, kept.readers[reader].conn) {
            (0..=3, None) if kept.readers[reader].is_away() => self.reader_comes(reader),
            (0, Some(conn)) => self.state.kept_ends(conn),
            (0..=5, _) => self.send_kept(),
            (6..=7, _) => {
                kept.sent += 1;
                let message = kept.sent;
                kept.open.push(message);
                let is_impatient = chance == 6 && kept.may_retry(message);
                self.post_kept(message);
                if is_impatient {
                    // An impatient client retries at once, through a random node.
                    self.post_kept(message);
                }
            }
            (8, _) => {
                // A client has missed the receipt for one of the latest posts, whose key may be on another node or evicted by now.
                let latest: Vec<u64> = kept.meta.keys().rev().take(30).copied().collect();
                let is_recent = |message: &u64| now < kept.first_sent[message] + RETRY_WINDOW;
                let message = latest.get((some >> 8) as usize % 30).copied().filter(is_recent);
                if let Some(message) = message.filter(|message| kept.may_retry(*message)) {
                    self.post_kept(message);
                }
            }
            _ => self.post_again(false),
        }
    }

    /// Retries a POST that has no receipt, with the same key.
    fn post_again(&mut self, has_healed: bool) {
        let Some(kept) = &self.state.kept else { return };
        let under_way = |message: u64| kept.conns.values().any(|conn| conn.who == Who::Post(message));
        let is_due = |message: &u64| !under_way(*message) && (has_healed || kept.may_retry(*message));
        let open: Vec<u64> = kept.open.iter().copied().filter(is_due).collect();
        if let Some(message) = self.state.random.pick(&open).copied() {
            self.post_kept(message);
        }
    }

    fn kept_acts(&mut self, count: u64) {
        for _ in 0..count {
            if self.is_broken() || self.state.kept.as_ref().is_some_and(|kept| kept.is_over) {
                return;
            }
            if self.state.random.below(20) == 0 {
                self.state.kept_give_up();
            }
            self.kept_act();
            self.take_breath();
        }
    }

    /// Restarts one node or adds a new one, while the clients stay active.
    fn single_trouble(&mut self) {
        let up = self.state.up();
        let spare = (0..self.state.nodes.len()).find(|slot| !up.contains(slot));
        match (self.state.random.below(5), spare) {
            (0, Some(slot)) => self.start(slot),
            _ if up.len() < 2 => {}
            (chance, _) => {
                let slot = pick(&mut self.state.random, &up);
                if chance == 1 {
                    self.drain(slot);
                    self.kept_acts(ACTS / 4);
                    let stopped = |world: &World| !world.state.is_up(slot);
                    self.pass_until(20 * SECOND, stopped);
                } else {
                    let dark = self.state.random.coin();
                    self.stop(slot, dark, dark);
                }
                let acts = self.state.random.below(ACTS);
                self.kept_acts(acts);
                self.start(slot);
            }
        }
    }

    /// The random phase, which alternates client actions and faults.
    fn keep(&mut self) {
        let careful = self.state.kept.as_ref().is_some_and(|kept| kept.is_careful);
        for _ in 0..1 + self.state.random.below(TROUBLES) {
            self.kept_acts(ACTS);
            if careful {
                self.single_trouble();
            } else {
                for _ in 0..1 + self.state.random.below(3) {
                    super::nemesis::fault(self);
                }
            }
            self.kept_acts(ACTS);
            if careful && !self.is_broken() {
                if let Err(why) = self.become_whole(self.patience()) {
                    return self.state.model.break_off(format!("the cluster did not recover: {why}"));
                }
                self.pass(SECOND);
            }
        }
    }

    /// Invariant: in the healed cluster, every POST completes and every reader reaches the end of the history. If the run permits
    /// no loss, that includes every message of a connected sender.
    fn compare(&mut self) {
        if let Err(why) = self.become_whole(self.patience()) {
            return self.state.model.break_off(format!("the cluster did not recover: {why}"));
        }
        for client in &mut self.state.model.clients {
            client.reading = Reading::Prompt;
            self.state.wires[client.wire].pipes[1].window = WINDOW_PROMPT;
        }
        if let Some(kept) = &mut self.state.kept {
            kept.receiver.is_good = true;
        }
        let (until, mut due) = (self.state.now() + REST, None);
        while !self.is_broken() {
            self.pass(100 * MILLI);
            if self.state.kept.as_ref().is_some_and(|kept| kept.is_over) {
                return;
            }
            self.state.kept_give_up();
            self.post_again(true);
            let readers = self.state.kept.as_ref().map_or(0, |kept| kept.readers.len());
            for reader in 0..readers {
                if self.state.kept.as_ref().is_some_and(|kept| kept.readers[reader].is_away()) {
                    self.reader_comes(reader);
                }
            }
            let id = self.state.kept.as_ref().map(|kept| kept.id.clone()).unwrap_or_default();
            let up = self.state.up();
            let slot = pick(&mut self.state.random, &up);
            let shown = self.ask_node(slot, "GET", &format!("/channels/{id}"), Want::Anything);
            let end = shown.and_then(|answer| answer.text("cursor")).as_deref().and_then(place);
            let Some(kept) = &self.state.kept else { return };
            let all = kept.readers.iter().all(|reader| reader.reaches() == end) && kept.open.is_empty();
            if let Some((edition, _)) = end.as_ref().filter(|_| all) {
                // A sender that is disconnected later does not excuse a loss.
                let due = due.get_or_insert_with(|| kept.due_messages());
                match due.iter().find(|message| !kept.places.contains_key(&(edition.clone(), **message))) {
                    None => return,
                    Some(lost) if self.state.now() > until => {
                        return self.state.model.break_off(format!("message {lost} of a connected sender is lost"));
                    }
                    // `/connect` may still be working through the sender's operations.
                    Some(_) => continue,
                }
            }
            if self.state.now() > until {
                let at: Vec<_> = kept.readers.iter().map(|reader| (reader.at.clone(), reader.conn)).collect();
                let what = format!(
                    "clients did not catch up: the history ends at {end:?}, readers are at {at:?}, and POSTs {:?} are unconfirmed",
                    kept.open
                );
                return self.state.model.break_off(what);
            }
        }
    }
}

/// Runs one seed. Returns the number of messages that readers received, of those with a user or a name, of gaps, and of retries
/// with an unknown outcome.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<[u64; 4], String> {
    let root = Random::new(seed);
    let random = &mut root.branch(7);
    let is_careful = seed.is_multiple_of(2);
    let lag_us = pick(random, &[0, 0, 4_000, 20_000]);
    let mut plan = Plan::of(seed, Aim { lag_us, ..Aim::default() }, &mut root.branch(1));
    plan.nodes = pick(random, &[2, 3, 3, 3, 4, 5]);
    plan.slots = plan.nodes + pick(random, &[0, 1]);
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.forming = Forming::Given;
    plan.memory = true;
    plan.nemesis.disk = 0;
    plan.nemesis =
        Nemesis { mean_ms: 0, crash: 3, drain: 1, pause: 2, partition: 2, cut: 2, stall: 1, ..Nemesis::default() };
    plan.config.channels_max = 1_000;
    plan.config.history_bytes_max = pick(random, &[1 << 20, 1 << 20, 12_000]);
    let small = plan.config.history_bytes_max < 1 << 20;
    let size = if small { 10_000 } else { pick(random, &[1, 2, 5, 50, 10_000, 10_000]) };
    let readers = 1 + random.below(5);
    plan.config.hooks = random.coin();
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    plan.config.auth = Some(Auth { token: Secret::new(API_TOKEN), rules });
    let mut world = World::of(plan, &root);
    world.form();
    if !world.is_broken() {
        let Some(number) = world.connect(0, true) else { return Err(format!("seed {seed}: no shard is listening")) };
        let body = format!("{{\"pattern\":\"pub-sub\",\"timeout\":-1,\"history\":{{\"size\":{size},\"ttl\":\"1d\"}}}}");
        world.request(number, "POST", "/channels", &body, Want::Anything);
        world.pass_until(30 * SECOND, |world| world.state.model.clients[number].answer.is_some());
        let answer = world.state.model.clients[number].answer.clone();
        let told = answer.as_ref().and_then(|answer| Some((answer.text("id")?, answer.text("token")?)));
        let Some((id, token)) = told else {
            return Err(format!("seed {seed}: the channel was not created: {answer:?}"));
        };
        let readers = (0..readers).map(|_| Reader::default()).collect();
        // Loss is permitted if memory is short, because the primary and the replica may evict at different times
        // (`docs/limits.md`, "History memory"). It is also permitted with two nodes, since neither is a majority alone
        // (`docs/durability.md`, "Histories in memory").
        let is_careful = is_careful && !small && world.state.plan.nodes > 2;
        let has_strict_keys = small || !seed.is_multiple_of(3);
        world.state.kept = Some(Box::new(Kept {
            id,
            token,
            size,
            is_careful,
            readers,
            evicts_keys: small,
            has_strict_keys,
            ..Kept::default()
        }));
        if world.state.plan.config.hooks {
            world.make_hooks(number, root.branch(8));
        }
        world.keep();
    }
    for part in [World::heal, World::compare] {
        if !world.is_broken() {
            part(&mut world);
        }
    }
    if let Some(broken) = &world.state.model.broken {
        return Err(format!("seed {seed} at {:.6} s: {broken}", world.state.now() as f64 / 1e9));
    }
    Ok(world
        .state
        .kept
        .take()
        .map(|kept| [kept.given, kept.given_with_meta, kept.gaps, kept.unknown])
        .unwrap_or_default())
}
