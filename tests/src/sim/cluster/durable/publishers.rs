//! Clients that publish messages or add tasks.

use super::connection::{Connection, SocketEvent};
use super::context::{Client, Context, Kind, Phase, key_of, text};
use super::tasks::DELAY_SECONDS;
use crate::sim::{MILLI, SECOND};

/// How often a message with an idempotency key is sent until it has a receipt.
const TRIES_MAX: u32 = 3;
const RETRY_DELAY: u64 = 300 * MILLI;

/// One `POST` of a message, or of a close with a last message.
#[derive(Debug)]
pub(super) struct Post {
    kind: Kind,
    closes: bool,
    message: String,
    line: String,
    headers: String,
    /// The newest offset that any client had seen before. The message must be stored after it.
    after: u64,
    tries_left: u32,
    may_be_stored: bool,
    connection: Option<Connection>,
    sends_at: u64,
}

impl Post {
    pub(super) fn new(cx: &mut Context, kind: Kind, closes: bool) -> Post {
        let (message, now) = (cx.new_message(), cx.now());
        let mut line = format!("POST {}&keys=strict", cx.path(kind, if closes { "/close" } else { "/messages" }));
        // Permitted by docs/spec/queues.md#clocks: a delay follows the nodes' clocks, even if most of them are wrong by a year.
        if kind == Kind::Queue && !cx.moves_clocks && cx.below(4) == 0 {
            line += &format!("&delay={DELAY_SECONDS}s");
            cx.tasks.on_delayed(&message, now);
        }
        let (headers, tries_left) = match cx.below(2) {
            0 => (format!("Idempotency-Key: {}\r\n", key_of(&message)), TRIES_MAX),
            _ => (String::new(), 1),
        };
        let after = cx.ledger(kind).newest();
        let (may_be_stored, connection) = (false, None);
        Post { kind, closes, message, line, headers, after, tries_left, may_be_stored, connection, sends_at: now }
    }

    fn on_receipt(&self, cx: &mut Context, cursor: &str) -> Result<(), String> {
        let ledger = cx.ledger(self.kind);
        let mut offset = ledger.offset(cursor)?;
        if self.closes {
            ledger.record_end(offset)?;
            offset -= 1;
        }
        ensure!(offset > self.after, "{:?} is stored at {offset}, before the older {}", self.message, self.after);
        ledger.record(offset, &self.message)
    }
}

impl Client for Post {
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        if self.connection.is_none() && cx.now() >= self.sends_at {
            // The retries of a simulated client end long before any key expires, so the exact time does not matter.
            let line = if self.may_be_stored { format!("{}&resent=1000", self.line) } else { self.line.clone() };
            self.connection = Some(cx.request(&line, &self.headers, &self.message));
        }
        let Some(reply) = self.connection.as_mut().and_then(|connection| connection.reply(&mut cx.world)) else {
            return Ok(false);
        };
        self.connection = None;
        self.sends_at = cx.now() + RETRY_DELAY;
        self.may_be_stored |= reply.is_unknown();
        self.tries_left -= 1;
        match reply.status {
            200 => return self.on_receipt(cx, &text(&reply.body["data"]["cursor"])).map(|()| true),
            // Permitted by docs/closing.md#close-it: messages after the end are refused.
            409 if self.kind == Kind::Closable && reply.body["code"] == "closed" => self.tries_left = 0,
            _ => ensure!(reply.is_temporary(), "{} got {reply:?}", self.line),
        }
        if self.tries_left == 0 && !self.may_be_stored {
            cx.ledger(self.kind).refuse(&self.message);
        }
        Ok(self.tries_left == 0)
    }
}

/// A WebSocket that publishes several messages at a time. It gets no receipts.
#[derive(Debug)]
pub(super) struct SocketPublisher {
    kind: Kind,
    connection: Connection,
    sent: Vec<String>,
    has_error: bool,
    sends_at: u64,
}

impl SocketPublisher {
    pub(super) fn new(cx: &mut Context, kind: Kind) -> SocketPublisher {
        let connection = cx.websocket(kind, "&pull=false", "");
        SocketPublisher { kind, connection, sent: Vec::new(), has_error: false, sends_at: 0 }
    }
}

impl Client for SocketPublisher {
    fn stays_until_the_end(&self) -> bool {
        true
    }

    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        while let Some(event) = self.connection.next_event(&mut cx.world)? {
            match event {
                // Permitted by docs/durability.md#durable-channels: publishers get errors during an outage, and this socket has
                // no receipts that say which messages are stored.
                SocketEvent::Text(_) => self.has_error = true,
                SocketEvent::Ended(_) => {
                    // Permitted by docs/durability.md#live-messages: the messages of a sender that disconnects can be lost.
                    cx.ledger(self.kind).add_sequence(std::mem::take(&mut self.sent), false);
                    if cx.phase == Phase::Faults && cx.below(8) == 0 {
                        *self = SocketPublisher::new(cx, self.kind);
                    }
                    return Ok(cx.phase != Phase::Faults);
                }
            }
        }
        let is_open = self.connection.can_send(&cx.world);
        if cx.phase == Phase::Ending {
            cx.ledger(self.kind).add_sequence(std::mem::take(&mut self.sent), is_open && !self.has_error);
            self.connection.close(&mut cx.world);
        } else if cx.phase == Phase::Faults && is_open && (cx.now() >= self.sends_at || cx.victim.is_some()) {
            let messages: Vec<String> = (0..=cx.below(2)).map(|_| cx.new_message()).collect();
            self.connection.send(&mut cx.world, &messages);
            self.sent.extend(messages);
            self.sends_at = cx.now() + cx.below(4 * SECOND);
        }
        Ok(cx.phase == Phase::Ending)
    }
}

/// Publishes several messages with keys on `/connect`. After a failure it continues on any node from the first one without a receipt,
/// and adds another, so that the retry is batched differently.
#[derive(Debug)]
pub(super) struct Pipeline {
    kind: Kind,
    messages: Vec<String>,
    confirmed: usize,
    /// Each message once for every attempt at it that has not got 503.
    unrefused: Vec<String>,
    tries_left: u32,
    connection: Option<Connection>,
    is_sent: bool,
    sends_at: u64,
}

impl Pipeline {
    pub(super) fn new(cx: &mut Context, kind: Kind) -> Pipeline {
        let messages = (0..=cx.below(4)).map(|_| cx.new_message()).collect();
        Pipeline {
            kind,
            messages,
            confirmed: 0,
            unrefused: Vec::new(),
            tries_left: TRIES_MAX,
            connection: None,
            is_sent: false,
            sends_at: 0,
        }
    }

    /// Returns whether the attempt continues.
    fn on_event(&mut self, cx: &mut Context, event: &SocketEvent) -> Result<bool, String> {
        let SocketEvent::Text(frame) = event else { return Ok(false) };
        let frame: serde_json::Value = serde_json::from_str(frame).map_err(|error| error.to_string())?;
        if frame["event"] == "hello" {
            return Ok(true);
        }
        ensure!(frame["id"] == self.messages[self.confirmed], "{self:?} got {frame}");
        if frame["event"] != "ok" {
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown outcome.
            ensure!(frame["status"] == 503 || frame["status"] == 504, "{self:?} got {frame}");
            let message = &self.messages[self.confirmed];
            if frame["status"] == 503
                && let Some(attempt) = self.unrefused.iter().position(|sent| sent == message)
            {
                self.unrefused.remove(attempt);
                if self.tries_left == 1 && !self.unrefused.contains(message) {
                    cx.ledger(self.kind).refuse(message);
                }
            }
            return Ok(false);
        }
        let ledger = cx.ledger(self.kind);
        let offset = ledger.offset(&text(&frame["cursor"]))?;
        ledger.record(offset, &self.messages[self.confirmed])?;
        self.confirmed += 1;
        Ok(self.confirmed < self.messages.len())
    }
}

impl Client for Pipeline {
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        if self.connection.is_none() && cx.now() >= self.sends_at {
            let target = cx.target();
            self.connection = Some(Connection::websocket(&mut cx.world, target, "/connect?keys=strict", ""));
            self.is_sent = false;
            self.messages.push(cx.new_message());
        }
        let Some(mut connection) = self.connection.take() else { return Ok(false) };
        while let Some(event) = connection.next_event(&mut cx.world)? {
            if self.on_event(cx, &event)? {
                continue;
            }
            connection.close(&mut cx.world);
            self.tries_left -= 1;
            self.sends_at = cx.now() + RETRY_DELAY;
            let is_done = self.tries_left == 0 || self.confirmed == self.messages.len();
            if is_done {
                cx.ledger(self.kind).add_sequence(self.messages[..self.confirmed].to_vec(), true);
            }
            return Ok(is_done);
        }
        if connection.can_send(&cx.world) && !std::mem::replace(&mut self.is_sent, true) {
            let open = self.messages[self.confirmed..].iter();
            self.unrefused.extend(open.clone().cloned());
            let operations: Vec<String> = open.map(|message| cx.keyed_publish(self.kind, message, 1)).collect();
            connection.send(&mut cx.world, &operations);
        }
        self.connection = Some(connection);
        Ok(false)
    }
}

/// A request whose outcome does not matter.
impl Client for Connection {
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        Ok(self.reply(&mut cx.world).is_some())
    }
}
