//! A channel's history under node failures, with readers that resume on any node and publishers that retry.
//!
//! A run has one channel with a history. Its readers reconnect over random transports and resume from their cursors. Invariant:
//! all clients agree on the message at each cursor, and every missed message is reported as a gap.
//!
//! On even seeds with at least three nodes and enough history memory, one node fails at a time, and no message within the
//! channel's retention may be missed. In other runs, the history can be reset or evicted.

mod checks;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use wrs_core::config::{Auth, Rules, Secret};
use wrs_core::unstable::codec::deflate::Inflate;

use super::checks::frames::check_reconnect_code;
use super::clients::WINDOW_PROMPT;
use super::event_reader::EventReader;
use super::flow::ReadSpeed;
use super::model::RequestKind;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::state::State;
use super::webhooks::WebhookEndpoint;
use super::world::World;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::sim::{MILLI, Random, SECOND};

/// The maximum number of client actions in one phase.
const ACTIONS: u64 = 60;
/// The maximum number of fault rounds in a run.
const ROUNDS_MAX: u64 = 5;
/// How long readers may take to catch up. A failed webhook waits up to five minutes before a retry, plus a fifth of that.
const CONVERGENCE_TIMEOUT: u64 = 400 * SECOND;
/// A message of a pipeline is retried within this time, so that its key has not expired.
const RETRY_WINDOW: u64 = 20 * SECOND;
/// A publisher of numbered keys ends after this many messages.
const PUBLISHER_MESSAGES: u64 = 4;
/// Allows a POST to name its user. No request requires it.
const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A parsed cursor: the id of the history's log, and an offset.
pub(super) type Cursor = (String, u64);

/// The transport that a reader uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transport {
    /// A WebSocket with the subprotocol `wrs.cursor`.
    WebSocket,
    /// The JSON stream, with one object per line.
    JsonStream,
    /// Long polling.
    LongPoll,
    /// A subscription on `/connect`.
    Multiplexed,
    /// `/events`, with the channel at the second position.
    MultiplexedEvents,
}

/// A subscriber that must receive every message, across reconnects.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The subscriber's current cursor.
    pub(super) cursor: Option<Cursor>,
    /// The subscriber's current connection.
    conn: Option<usize>,
    /// The gap reported before the next message, with the number of lost messages if that is known.
    gap: Option<Option<u64>>,
    /// Whether a webhook delivers its messages, so that it never connects.
    is_webhook: bool,
}

impl Reader {
    /// Creates the reader for a webhook that starts at `cursor`.
    pub(super) fn for_webhook(cursor: Cursor) -> Reader {
        Reader { cursor: Some(cursor), is_webhook: true, ..Reader::default() }
    }

    /// Whether it needs to reconnect.
    fn is_disconnected(&self) -> bool {
        self.conn.is_none() && !self.is_webhook
    }

    /// The subscriber's cursor after skipping any reported gap, or `None` if that is unknown.
    fn cursor_after_gap(&self) -> Option<Cursor> {
        let lost = self.gap.unwrap_or(Some(0))?;
        self.cursor.clone().map(|(log_id, offset)| (log_id, offset + lost))
    }
}

/// The role of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    Reader(usize, Transport),
    /// Publishes this message with a POST.
    Post(u64),
    /// Sends messages over a WebSocket.
    Sender,
    /// Publishes on `/connect` as a subscriber, and checks the receipts.
    Publisher,
}

#[derive(Debug)]
struct Conn {
    role: Role,
    stream: Stream,
    /// The unparsed bytes of a streaming response.
    text: Vec<u8>,
    events: EventReader,
    /// Whether the response head has arrived.
    is_open: bool,
    /// The cursor of the newest receipt when the request was sent. A poll must reach at least this far.
    confirmed_cursor: Option<Cursor>,
    /// Messages that it has sent.
    sent: Vec<u64>,
    /// The node at the other end, and which of its processes.
    node: (usize, u64),
}

/// The clients of a run, and what they know about the channel's history.
#[derive(Default)]
pub struct HistoryRun {
    pub(super) id: String,
    pub(super) token: String,
    size: u64,
    /// Whether the run permits no loss within the channel's retention.
    forbids_loss: bool,
    /// Whether so many nodes have failed that the history may have been reset.
    may_be_reset: bool,
    /// For each message with a key or a refusal: its attempts that have not been refused with 503.
    unrefused_attempts: BTreeMap<u64, u32>,
    /// Every connection of the run. `conns` has the open ones.
    all_connections: BTreeSet<usize>,
    conns: BTreeMap<usize, Conn>,
    pub(super) readers: Vec<Reader>,
    /// The endpoint of the webhooks.
    pub(super) endpoint: WebhookEndpoint,
    /// The message at each cursor.
    message_at: BTreeMap<Cursor, u64>,
    /// The offset of each message, by log id and message.
    offsets: BTreeMap<(String, u64), u64>,
    /// The number of messages sent so far.
    sent: u64,
    /// The user and the name of each message that was posted. Other messages have neither.
    meta: BTreeMap<u64, [Option<String>; 2]>,
    /// The number of messages that readers have received with a user or a name.
    deliveries_with_meta: u64,
    /// The posted messages that have no receipt yet.
    unconfirmed_posts: Vec<u64>,
    /// The messages of pipelines that may be retried, and when they were first sent.
    pipelined: Vec<(u64, u64)>,
    /// Whether memory is so scarce that keys are evicted early.
    evicts_keys: bool,
    /// Whether clients use `keys=strict`, numbered keys and `resent`, as the shipped ones do.
    has_strict_keys: bool,
    /// When each message with a key was first sent.
    first_sent: BTreeMap<u64, u64>,
    /// How often a retry was refused with `outcome-unknown`.
    unknown_outcomes: u64,
    /// The newest cursor in a receipt for a POST.
    newest_receipt: Option<Cursor>,
    /// The number of messages that readers have received.
    pub deliveries: u64,
    /// The number of gaps reported to readers.
    pub gaps: u64,
    /// Whether the channel was lost because too many nodes lost their state.
    is_channel_lost: bool,
    inflate: Inflate,
}

pub(super) fn parse_cursor(text: &str) -> Option<Cursor> {
    let (log_id, offset) = text.split_once('-')?;
    Some((log_id.to_owned(), offset.parse().ok()?))
}

impl HistoryRun {
    /// Returns the key for an attempt at a message, and the value of `resent` if it is a retry.
    fn attempt(&mut self, message: u64, now: u64) -> (String, Option<u64>) {
        *self.unrefused_attempts.entry(message).or_default() += 1;
        let is_retry = self.first_sent.contains_key(&message);
        let age = now - *self.first_sent.entry(message).or_insert(now);
        let publisher = message / PUBLISHER_MESSAGES;
        let key = if self.has_strict_keys && !publisher.is_multiple_of(4) {
            format!("~{publisher:022}.{message}.{}", publisher * PUBLISHER_MESSAGES)
        } else {
            format!("k{message}")
        };
        // Without `resent`, a retry can be part of a batch. That is safe as long as no key is evicted.
        let sends_resent = self.evicts_keys || self.has_strict_keys && message.is_multiple_of(2);
        (key, (is_retry && sends_resent).then_some(age / MILLI))
    }

    /// Whether a client retries a message while there are faults. A store never refuses a first attempt, not even one that arrives
    /// after its retry was stored and evicted. So where keys are evicted, the first attempt must have ended.
    fn may_retry(&self, message: u64) -> bool {
        // Permitted by docs/spec/clients.md#numbered-keys: a first attempt that arrives after its evicted retry is stored twice.
        !self.evicts_keys || self.message_at.values().any(|stored| *stored == message)
    }

    fn keys_parameter(&self) -> &'static str {
        if self.has_strict_keys { "&keys=strict" } else { "" }
    }

    /// Handles bytes that a client has received. Returns whether the client is done with the connection.
    fn read(&mut self, conn: usize, bytes: &[u8]) -> Result<bool, String> {
        let Some(connection) = self.conns.get_mut(&conn) else { return Ok(false) };
        if let Role::Reader(reader, Transport::JsonStream | Transport::MultiplexedEvents) = connection.role {
            connection.text.extend_from_slice(bytes);
            return self.read_lines(conn, reader);
        }
        connection.stream.feed(bytes);
        loop {
            let Some(connection) = self.conns.get_mut(&conn) else { return Ok(true) };
            let role = connection.role;
            match (connection.stream.next(&mut self.inflate)?, role) {
                (None, _) => return Ok(false),
                (
                    Some(Piece::Response(response)),
                    Role::Reader(_, Transport::WebSocket | Transport::Multiplexed) | Role::Sender | Role::Publisher,
                ) => {
                    connection.is_open = response.status == 101;
                    if response.status != 101 {
                        // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
                        return if response.status == 503 {
                            Ok(true)
                        } else {
                            Err(format!("{role:?} got {}", response.status))
                        };
                    }
                }
                (Some(Piece::Response(response)), Role::Reader(reader, _)) => {
                    self.read_poll(conn, reader, response.status, &response.body)?;
                    return Ok(true);
                }
                (Some(Piece::Response(response)), Role::Post(message)) => {
                    // Permitted by docs/publish.md#retry-safely: 503 if the message was not published, and 504 if that is
                    // unknown.
                    if response.status == 200 {
                        let position = response
                            .text("cursor")
                            .as_deref()
                            .and_then(parse_cursor)
                            .ok_or("a receipt without a cursor")?;
                        self.record_cursor(&position, message)?;
                        self.unconfirmed_posts.retain(|open| *open != message);
                        if self
                            .newest_receipt
                            .as_ref()
                            .is_none_or(|newest| newest.0 != position.0 || newest.1 < position.1)
                        {
                            self.newest_receipt = Some(position);
                        }
                    } else if response.status == 409 && response.body.ends_with(br#""code":"outcome-unknown"}"#) {
                        self.on_unknown(message)?;
                    } else if response.status == 503 {
                        self.on_refused(message)?;
                    } else if response.status != 504 {
                        return Err(format!("a post got {}", response.status));
                    }
                    return Ok(true);
                }
                (Some(Piece::Frame(0x81, payload)), Role::Reader(_, Transport::Multiplexed) | Role::Publisher) => {
                    if !self.read_multiplexed(role, &payload)? {
                        return Ok(true);
                    }
                }
                (Some(Piece::Frame(first, payload)), Role::Reader(reader, _)) => {
                    if first & 0x0F == 8 {
                        return check_reconnect_code(&payload).map(|()| true);
                    }
                    let text = String::from_utf8_lossy(&payload).into_owned();
                    if let Some(notification) = text.strip_prefix('!') {
                        let (event, json) = notification.split_once(' ').ok_or("an event has no body")?;
                        let json = serde_json::from_str(json).map_err(|error| error.to_string())?;
                        self.on_event(reader, event, &json)?;
                    } else if first & 0x0F <= 2 {
                        let (cursor, message) = text.split_once('\n').ok_or("a message without a cursor")?;
                        self.check_delivery(
                            reader,
                            parse_cursor(cursor).ok_or("the cursor is missing or invalid")?,
                            message,
                        )?;
                    }
                }
                (Some(Piece::Frame(first, payload)), _) if first & 0x0F == 8 => {
                    return check_reconnect_code(&payload).map(|()| true);
                }
                (Some(Piece::Frame(..)), _) => {}
            }
        }
    }

    /// Handles a frame of `/connect`. Returns whether the connection is still useful.
    fn read_multiplexed(&mut self, role: Role, frame: &[u8]) -> Result<bool, String> {
        let frame: Value = serde_json::from_slice(frame).map_err(|error| error.to_string())?;
        match (frame["event"].as_str(), role) {
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown outcome.
            (Some("error"), _) if matches!(frame["status"].as_u64(), Some(503 | 504)) => {
                if let Some(message) = frame["id"].as_u64().filter(|_| frame["status"] == 503) {
                    self.on_refused(message)?;
                }
                return Ok(false);
            }
            (Some("error"), _) if frame["code"] == "outcome-unknown" => {
                self.on_unknown(frame["id"].as_u64().ok_or("an error without an id")?)?;
            }
            (Some("error" | "unsubscribed"), _) => return Err(format!("{role:?} got {frame}")),
            (Some("ok"), _) => {
                let cursor = frame["cursor"].as_str().and_then(parse_cursor).ok_or("a receipt without a cursor")?;
                self.record_cursor(&cursor, frame["id"].as_u64().ok_or("a receipt without an id")?)?;
            }
            (Some("hello"), _) => {}
            (_, Role::Reader(reader, _)) if frame["channel"] == *self.id => self.on_json(reader, &frame)?,
            (_, Role::Reader(..)) => return Err(format!("{role:?} got {frame}")),
            _ => {}
        }
        Ok(true)
    }

    fn read_lines(&mut self, conn: usize, reader: usize) -> Result<bool, String> {
        while let Some(connection) = self.conns.get_mut(&conn) {
            let end = if connection.is_open { &b"\n"[..] } else { b"\r\n\r\n" };
            let Some(index) = connection.text.windows(end.len()).position(|part| part == end) else { return Ok(false) };
            let line: Vec<u8> = connection.text.drain(..index + end.len()).collect();
            if !std::mem::replace(&mut connection.is_open, true) {
                if !line.starts_with(b"HTTP/1.1 200") {
                    // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
                    return if line.starts_with(b"HTTP/1.1 503") {
                        Ok(true)
                    } else {
                        Err(line.escape_ascii().to_string())
                    };
                }
                continue;
            }
            if connection.role == Role::Reader(reader, Transport::MultiplexedEvents) {
                if let Some(event) = connection.events.line(&String::from_utf8_lossy(&line))? {
                    self.on_json(reader, &event)?;
                }
                continue;
            }
            let json: Value = serde_json::from_slice(&line).map_err(|error| error.to_string())?;
            self.on_json(reader, &json)?;
        }
        Ok(true)
    }

    fn read_poll(&mut self, conn: usize, reader: usize, status: u16, body: &[u8]) -> Result<(), String> {
        if status != 200 {
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
            return if status == 503 { Ok(()) } else { Err(format!("a poll got {status}")) };
        }
        let json: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let data = json["data"].as_array().cloned().unwrap_or_default();
        let next = json["cursor"].as_str().and_then(parse_cursor).ok_or("a poll without a cursor")?;
        let before = (next.0.clone(), next.1 - data.len() as u64);
        self.check_resume(reader, before, json["resume"].as_str().unwrap_or_default(), json["lost"].as_u64())?;
        for message in &data {
            self.on_json(reader, message)?;
        }
        let confirmed_cursor = self.conns.get(&conn).and_then(|conn| conn.confirmed_cursor.clone());
        match confirmed_cursor {
            Some(confirmed_cursor)
                if json["more"] == false && confirmed_cursor.0 == next.0 && confirmed_cursor.1 > next.1 =>
            {
                Err(format!("a poll ended at {next:?} although {confirmed_cursor:?} was confirmed before it began"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether a client's failure is the status or close code of an absent channel. A bare 404 could also be an offset or a message.
fn is_channel_gone(failure: &str) -> bool {
    ["got 404", "HTTP/1.1 404", r#""status":404"#, r#""code":4404"#, "closed with 4404"]
        .iter()
        .any(|text| failure.contains(text))
}

impl State {
    /// Whether a connection belongs to a client of a history run.
    pub(super) fn is_history_client(&self, client_index: usize) -> bool {
        self.histories.as_ref().is_some_and(|histories| histories.all_connections.contains(&client_index))
    }

    /// Tells a history run whether the failures so far can have reset its history.
    pub(super) fn update_history_failures(&mut self) {
        let Some(histories) = &mut self.histories else { return };
        let failures = self.model.departed_sessions.len().max(self.model.ended_processes.len());
        // Permitted by docs/durability.md#histories-in-memory: a reset after a second failure, or after one in a cluster of
        // two.
        histories.may_be_reset = !histories.forbids_loss && failures >= if self.plan.nodes > 2 { 2 } else { 1 };
    }

    /// Passes received bytes to a client of a history run.
    pub(super) fn history_client_reads(&mut self, client_index: usize, bytes: &[u8]) {
        self.update_history_failures();
        let Some(histories) = &mut self.histories else { return };
        match histories.read(client_index, bytes) {
            Ok(false) => {}
            Ok(true) => self.end_history_client(client_index),
            // Permitted by docs/manage.md#channel-operations-in-a-cluster: a channel is kept only while a majority runs.
            Err(reason) if self.model.is_state_lost && is_channel_gone(&reason) => histories.is_channel_lost = true,
            Err(reason) => self.model.record_violation(format!("client {client_index}: {reason}")),
        }
    }

    /// Closes the connections whose node has died, as clients eventually do after a timeout.
    fn disconnect_history_clients_from_dead_nodes(&mut self) {
        let Some(histories) = &self.histories else { return };
        let is_dead = |(slot, pid): (usize, u64)| !self.is_up(slot) || self.nodes[slot].pid != pid;
        let orphans =
            histories.conns.iter().filter(|(_, conn)| is_dead(conn.node)).map(|(client_index, _)| *client_index);
        let orphans: Vec<usize> = orphans.collect();
        for client_index in orphans {
            self.end_history_client(client_index);
        }
    }

    /// Ends the connection of a client of a history run.
    pub(super) fn end_history_client(&mut self, client_index: usize) {
        let Some(histories) = &mut self.histories else { return };
        let Some(conn) = histories.conns.remove(&client_index) else { return };
        if let Role::Reader(reader, _) = conn.role {
            histories.readers[reader].conn = None;
        }
        if self.model.clients[client_index].is_connected() {
            self.disconnect(client_index);
        }
    }
}

impl World {
    /// Connects to a random node that is not stopping, and sends `request`.
    fn connect_history_client(&mut self, role: Role, request: String) {
        let up: Vec<usize> =
            self.state.running_slots().into_iter().filter(|slot| !self.state.nodes[*slot].draining).collect();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].workers.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 1]);
        let slow = matches!(role, Role::Reader(_, transport) if transport != Transport::LongPoll)
            && self.state.random.below(4) == 0;
        let (reading, window) = if slow { (ReadSpeed::Slow, 2_000) } else { (ReadSpeed::Prompt, WINDOW_PROMPT) };
        let Some(client_index) = self.connect_from(from, slot, shard, reading, window) else { return };
        let Some(histories) = &mut self.state.histories else { return };
        if let Role::Reader(reader, _) = role {
            histories.readers[reader].conn = Some(client_index);
        }
        let confirmed_cursor = histories.newest_receipt.clone();
        let stream = Stream::default();
        let text = Vec::new();
        let node = (slot, self.state.nodes[slot].pid);
        histories.all_connections.insert(client_index);
        histories.conns.insert(
            client_index,
            Conn {
                role,
                stream,
                text,
                events: EventReader::default(),
                is_open: false,
                confirmed_cursor,
                sent: Vec::new(),
                node,
            },
        );
        self.state.client_sends(client_index, request.into_bytes());
    }

    /// Reconnects a reader with its cursor, over a random transport.
    fn reconnect_reader(&mut self, reader: usize) {
        let transport = pick(
            &mut self.state.random,
            &[
                Transport::WebSocket,
                Transport::JsonStream,
                Transport::LongPoll,
                Transport::Multiplexed,
                Transport::MultiplexedEvents,
            ],
        );
        let limit = 1 + self.state.random.below(20);
        let Some(histories) = &self.state.histories else { return };
        let since = histories.readers[reader]
            .cursor
            .as_ref()
            .map_or("all".to_owned(), |(log_id, offset)| format!("{log_id}-{offset}"));
        let (id, token) = (&histories.id, &histories.token);
        let request = match transport {
            Transport::WebSocket => upgrade(
                &format!("/channels/{id}/connect?since={since}"),
                &format!("Sec-WebSocket-Protocol: wrs.cursor, wrs.token.{token}\r\n"),
            ),
            // HTTP/1.0 avoids chunked encoding, so the lines need no decoding.
            Transport::JsonStream => {
                format!("GET /channels/{id}/stream?since={since}&token={token} HTTP/1.0\r\nHost: a\r\n\r\n")
            }
            Transport::Multiplexed => upgrade(&format!("/connect?channels={id}&since={since}&token={token}"), ""),
            Transport::MultiplexedEvents => {
                format!("GET /events?channels=none,{id}&since=,{since}&token={token} HTTP/1.0\r\nHost: a\r\n\r\n")
            }
            Transport::LongPoll => format!(
                "GET /channels/{id}/messages?since={since}&wait=20s&limit={limit}&token={token} HTTP/1.1\r\nHost: a\r\n\r\n"
            ),
        };
        self.connect_history_client(Role::Reader(reader, transport), request);
    }

    /// Publishes a message with a POST, which may be a retry.
    fn post_history_message(&mut self, message: u64) {
        let now = self.state.now();
        let Some(histories) = &mut self.state.histories else { return };
        let user = (message & 1 != 0).then(|| format!("\"é{message}"));
        let name = (message & 2 != 0).then(|| format!("event.{message}"));
        let headers = [("WRS-User", &user), ("WRS-Name", &name)];
        let headers = headers.map(|(header, value)| value.as_ref().map(|value| format!("{header}: {value}\r\n")));
        let headers: String = headers.into_iter().flatten().collect();
        histories.meta.insert(message, [user, name]);
        let (key, resent) = histories.attempt(message, now);
        let resent = resent.map(|millis| format!("&resent={millis}")).unwrap_or_default();
        let strict = histories.keys_parameter();
        let id = &histories.id;
        let token = &histories.token;
        let body = format!("#{message}#");
        let request = format!(
            "POST /channels/{id}/messages?token={token}{strict}{resent} HTTP/1.1\r\nHost: a\r\nIdempotency-Key: {key}\r\n\
             Authorization: Bearer {API_TOKEN}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        self.connect_history_client(Role::Post(message), request);
    }

    /// Sends a few messages on a WebSocket, or opens one if none is open.
    fn send_history_messages(&mut self) {
        let count = 1 + self.state.random.below(6);
        let Some(histories) = &mut self.state.histories else { return };
        let senders: Vec<usize> = histories
            .conns
            .iter()
            .filter(|(_, conn)| matches!(conn.role, Role::Sender | Role::Publisher) && conn.is_open)
            .map(|(client_index, _)| *client_index)
            .collect();
        let Some(client_index) = self.state.random.pick(&senders).copied() else {
            let (id, token) = (&histories.id, &histories.token);
            if self.state.random.coin() {
                let strict = histories.keys_parameter();
                let request = upgrade(&format!("/connect?channels={id}&echo=false&token={token}{strict}"), "");
                return self.connect_history_client(Role::Publisher, request);
            }
            let request = crate::kit::client::handshake(id, "&echo=false", false, 0, token);
            return self.connect_history_client(Role::Sender, request);
        };
        if histories.conns[&client_index].role == Role::Publisher && self.state.random.coin() {
            return self.send_pipeline(client_index, count);
        }
        let mut out = Vec::new();
        for _ in 0..count {
            histories.sent += 1;
            let message = histories.sent;
            let mut text = format!("#{message}#");
            if histories.conns[&client_index].role == Role::Publisher {
                // A receipt must not be confused with the confirmation of an earlier message that wants none.
                let id = Some(message).filter(|message| message % 2 == 0);
                text =
                    serde_json::json!({"op": "publish", "id": id, "channel": histories.id, "data": text}).to_string();
            }
            frame(&mut out, 0x81, text.as_bytes(), [1, 2, 3, 4]);
            histories.conns.entry(client_index).and_modify(|conn| conn.sent.push(message));
        }
        self.state.client_sends(client_index, out);
    }

    /// Publishes as `wrs.js` does, with a key for each message. Retries of the latest messages, which may first have gone to
    /// another node, are sent before or after the `count` new ones.
    fn send_pipeline(&mut self, client_index: usize, count: u64) {
        let now = self.state.now();
        let retries = self.state.random.below(4);
        let new_first = self.state.random.coin();
        let Some(histories) = &mut self.state.histories else { return };
        histories.pipelined.retain(|(_, sent_at)| now < sent_at + RETRY_WINDOW);
        let latest = histories.pipelined.iter().skip(histories.pipelined.len().saturating_sub(retries as usize));
        let mut messages: Vec<u64> =
            latest.map(|(message, _)| *message).filter(|message| histories.may_retry(*message)).collect();
        let retries = messages.len();
        let new = histories.sent + 1..=histories.sent + count;
        messages.extend(new.clone());
        if new_first {
            messages.rotate_left(retries);
        }
        histories.sent += count;
        histories.pipelined.extend(new.clone().map(|message| (message, now)));
        histories.conns.entry(client_index).and_modify(|conn| conn.sent.extend(new));
        let mut out = Vec::new();
        for message in messages {
            let (key, resent) = histories.attempt(message, now);
            let data = format!("#{message}#");
            let operation = serde_json::json!({
                "op": "publish", "id": message, "channel": histories.id, "data": data, "key": key, "resent": resent,
                "pipeline": histories.sent,
            });
            frame(&mut out, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        }
        self.state.client_sends(client_index, out);
    }

    /// Performs a random client action.
    fn history_action(&mut self) {
        let chance = self.state.random.below(10);
        let bits = self.state.random.bits();
        let now = self.state.now();
        let Some(histories) = &mut self.state.histories else { return };
        let reader = (bits % histories.readers.len() as u64) as usize;
        match (chance, histories.readers[reader].conn) {
            (0..=3, None) if histories.readers[reader].is_disconnected() => self.reconnect_reader(reader),
            (0, Some(conn)) => self.state.end_history_client(conn),
            (0..=5, _) => self.send_history_messages(),
            (6..=7, _) => {
                histories.sent += 1;
                let message = histories.sent;
                histories.unconfirmed_posts.push(message);
                let is_impatient = chance == 6 && histories.may_retry(message);
                self.post_history_message(message);
                if is_impatient {
                    // An impatient client retries at once, through a random node.
                    self.post_history_message(message);
                }
            }
            (8, _) => {
                // A client has missed the receipt for one of the latest posts, whose key may be on another node or evicted by now.
                let latest: Vec<u64> = histories.meta.keys().rev().take(30).copied().collect();
                let is_recent = |message: &u64| now < histories.first_sent[message] + RETRY_WINDOW;
                let message = latest.get((bits >> 8) as usize % 30).copied().filter(is_recent);
                if let Some(message) = message.filter(|message| histories.may_retry(*message)) {
                    self.post_history_message(message);
                }
            }
            _ => self.retry_post(false),
        }
    }

    /// Retries a POST that has no receipt, with the same key.
    fn retry_post(&mut self, has_healed: bool) {
        let Some(histories) = &self.state.histories else { return };
        let is_pending = |message: u64| histories.conns.values().any(|conn| conn.role == Role::Post(message));
        let is_due = |message: &u64| !is_pending(*message) && (has_healed || histories.may_retry(*message));
        let open: Vec<u64> = histories.unconfirmed_posts.iter().copied().filter(is_due).collect();
        if let Some(message) = self.state.random.pick(&open).copied() {
            self.post_history_message(message);
        }
    }

    fn run_history_actions(&mut self, count: u64) {
        for _ in 0..count {
            if self.has_violation() || self.state.histories.as_ref().is_some_and(|histories| histories.is_channel_lost)
            {
                return;
            }
            if self.state.random.below(20) == 0 {
                self.state.disconnect_history_clients_from_dead_nodes();
            }
            self.history_action();
            self.run_think_time();
        }
    }

    /// Restarts one node or adds a new one, while the clients stay active.
    fn restart_or_add_node(&mut self) {
        let up = self.state.running_slots();
        let spare = (0..self.state.nodes.len()).find(|slot| !up.contains(slot));
        match (self.state.random.below(5), spare) {
            (0, Some(slot)) => self.start(slot),
            _ if up.len() < 2 => {}
            (chance, _) => {
                let slot = pick(&mut self.state.random, &up);
                if chance == 1 {
                    self.drain(slot);
                    self.run_history_actions(ACTIONS / 4);
                    let stopped = |world: &World| !world.state.is_up(slot);
                    self.run_until(20 * SECOND, stopped);
                } else {
                    let is_silent = self.state.random.coin();
                    self.stop(slot, is_silent, is_silent);
                }
                let actions = self.state.random.below(ACTIONS);
                self.run_history_actions(actions);
                self.start(slot);
            }
        }
    }

    /// The random phase, which alternates client actions and faults.
    fn run_history_rounds(&mut self) {
        let forbids_loss = self.state.histories.as_ref().is_some_and(|histories| histories.forbids_loss);
        for _ in 0..1 + self.state.random.below(ROUNDS_MAX) {
            self.run_history_actions(ACTIONS);
            if forbids_loss {
                self.restart_or_add_node();
            } else {
                for _ in 0..1 + self.state.random.below(3) {
                    super::nemesis::inject_fault(self);
                }
            }
            self.run_history_actions(ACTIONS);
            if forbids_loss && !self.has_violation() {
                if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
                    return self.state.model.record_violation(format!("the cluster did not recover: {reason}"));
                }
                self.run_for(SECOND);
            }
        }
    }

    /// Invariant: in the healed cluster, every POST completes and every reader reaches the end of the history. If the run permits
    /// no loss, that includes every message of a connected sender.
    fn check_readers_catch_up(&mut self) {
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self.state.model.record_violation(format!("the cluster did not recover: {reason}"));
        }
        for client in &mut self.state.model.clients {
            client.reading = ReadSpeed::Prompt;
            self.state.connections[client.conn_index].pipes[1].window = WINDOW_PROMPT;
        }
        if let Some(histories) = &mut self.state.histories {
            histories.endpoint.is_reliable = true;
        }
        let (until, mut required) = (self.state.now() + CONVERGENCE_TIMEOUT, None);
        while !self.has_violation() {
            self.run_for(100 * MILLI);
            if self.state.histories.as_ref().is_some_and(|histories| histories.is_channel_lost) {
                return;
            }
            self.state.disconnect_history_clients_from_dead_nodes();
            self.retry_post(true);
            let readers = self.state.histories.as_ref().map_or(0, |histories| histories.readers.len());
            for reader in 0..readers {
                if self.state.histories.as_ref().is_some_and(|histories| histories.readers[reader].is_disconnected()) {
                    self.reconnect_reader(reader);
                }
            }
            let id = self.state.histories.as_ref().map(|histories| histories.id.clone()).unwrap_or_default();
            let up = self.state.running_slots();
            let slot = pick(&mut self.state.random, &up);
            let channel_response = self.request_node(slot, "GET", &format!("/channels/{id}"), RequestKind::Unchecked);
            let end = channel_response.and_then(|response| response.text("cursor")).as_deref().and_then(parse_cursor);
            let Some(histories) = &self.state.histories else { return };
            let has_caught_up = histories.readers.iter().all(|reader| reader.cursor_after_gap() == end)
                && histories.unconfirmed_posts.is_empty();
            if let Some((log_id, _)) = end.as_ref().filter(|_| has_caught_up) {
                // A sender that is disconnected later does not excuse a loss.
                let required = required.get_or_insert_with(|| histories.required_messages());
                match required.iter().find(|message| !histories.offsets.contains_key(&(log_id.clone(), **message))) {
                    None => return,
                    Some(lost) if self.state.now() > until => {
                        return self
                            .state
                            .model
                            .record_violation(format!("message {lost} of a connected sender is lost"));
                    }
                    // `/connect` may still be working through the sender's operations.
                    Some(_) => continue,
                }
            }
            if self.state.now() > until {
                let positions: Vec<_> =
                    histories.readers.iter().map(|reader| (reader.cursor.clone(), reader.conn)).collect();
                let description = format!(
                    "clients did not catch up: the history ends at {end:?}, readers are at {positions:?}, and POSTs {:?} are unconfirmed",
                    histories.unconfirmed_posts
                );
                return self.state.model.record_violation(description);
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
    let forbids_loss = seed.is_multiple_of(2);
    let lag_us = pick(random, &[0, 0, 4_000, 20_000]);
    let mut plan = Plan::of(seed, Aim { lag_us, ..Aim::default() }, &mut root.branch(1));
    plan.nodes = pick(random, &[2, 3, 3, 3, 4, 5]);
    plan.slots = plan.nodes + pick(random, &[0, 1]);
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.forming = Forming::Given;
    plan.memory = true;
    plan.nemesis.disk = 0;
    plan.nemesis = Nemesis {
        mean_ms: 0,
        crash: 3,
        drain: 1,
        pause: 2,
        partition: 2,
        cut: 2,
        stall: 1,
        drop: 1,
        blip: 1,
        outage: 1,
        ..Nemesis::default()
    };
    plan.config.channels_max = 1_000;
    plan.config.history_bytes_max = pick(random, &[1 << 20, 1 << 20, 12_000]);
    let small = plan.config.history_bytes_max < 1 << 20;
    let size = if small { 10_000 } else { pick(random, &[1, 2, 5, 50, 10_000, 10_000]) };
    let readers = 1 + random.below(5);
    plan.config.hooks = random.coin();
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    plan.config.auth = Some(Auth { token: Secret::new(API_TOKEN), rules });
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    if !world.has_violation() {
        let Some(client_index) = world.connect(0, true) else {
            return Err(format!("seed {seed}: no shard is listening"));
        };
        let body = format!("{{\"pattern\":\"pub-sub\",\"timeout\":-1,\"history\":{{\"size\":{size},\"ttl\":\"1d\"}}}}");
        world.request(client_index, "POST", "/channels", &body, RequestKind::Unchecked);
        world.run_until(30 * SECOND, |world| world.state.model.clients[client_index].response.is_some());
        let response = world.state.model.clients[client_index].response.clone();
        let credentials = response.as_ref().and_then(|response| Some((response.text("id")?, response.text("token")?)));
        let Some((id, token)) = credentials else {
            return Err(format!("seed {seed}: the channel was not created: {response:?}"));
        };
        let readers = (0..readers).map(|_| Reader::default()).collect();
        let forbids_loss = forbids_loss && !small && world.state.plan.nodes > 2;
        let has_strict_keys = small || !seed.is_multiple_of(3);
        world.state.histories = Some(Box::new(HistoryRun {
            id,
            token,
            size,
            forbids_loss,
            readers,
            evicts_keys: small,
            has_strict_keys,
            ..HistoryRun::default()
        }));
        if world.state.plan.config.hooks {
            world.create_webhooks(client_index, root.branch(8));
        }
        world.run_history_rounds();
    }
    for phase in [World::heal, World::check_readers_catch_up] {
        if !world.has_violation() {
            phase(&mut world);
        }
    }
    if let Some(violation) = &world.state.model.violation {
        return Err(format!("seed {seed} at {:.6} s: {violation}", world.state.now() as f64 / 1e9));
    }
    Ok(world
        .state
        .histories
        .take()
        .map(|histories| {
            [histories.deliveries, histories.deliveries_with_meta, histories.gaps, histories.unknown_outcomes]
        })
        .unwrap_or_default())
}
