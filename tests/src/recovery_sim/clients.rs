//! The publisher, and the consumers that connect to a server. Like the shipped clients, they reconnect and resume from their cursors.

use std::collections::VecDeque;

use serde_json::{Value, json};

use super::WORK;
use super::connection::Connection;
use super::ledger::Ledger;
use super::plan::{Consumer, Deployment, FEED, Plan, QUEUE};
use super::servers::Servers;
use crate::kit::client::Piece;
use crate::kit::jwt;
use crate::kit::node::START;
use crate::shared_sim::connection::{API_TOKEN, SECRET};

const RECONNECT_DELAY: u64 = 500;

fn parse(text: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(text).map_err(|error| format!("{error} in {}", text.escape_ascii()))
}

/// The backend. It publishes on the first server at a steady rate, and does not wait for receipts.
pub(super) struct Publisher {
    channel: &'static str,
    interval: u64,
    padding: String,
    connection: Option<Connection>,
    next_at: u64,
    pub(super) is_paused: bool,
}

impl Publisher {
    pub(super) fn new(&Plan { channel, interval, padding, .. }: &Plan) -> Self {
        Publisher { channel, interval, padding: "x".repeat(padding), connection: None, next_at: 0, is_paused: false }
    }

    pub(super) fn step(&mut self, servers: &mut Servers, ledger: &mut Ledger) -> Result<(), String> {
        if let Some(ended) = self.connection.take_if(|connection| connection.has_ended || self.is_paused) {
            ended.close(servers);
        }
        let Some(connection) = &mut self.connection else {
            self.connection = (!self.is_paused).then(|| Connection::open(servers, 0)).flatten();
            self.connection.iter().for_each(|connection| connection.upgrade(servers, API_TOKEN, "/connect", ""));
            return Ok(());
        };
        for piece in connection.pieces(servers) {
            let Piece::Frame(_, text) = piece else {
                connection.has_ended = true;
                continue;
            };
            let event = parse(&text)?;
            if let Some(number) = event["id"].as_u64().filter(|_| event["event"] == "ok") {
                ledger.confirm(number as usize);
            }
        }
        if connection.is_upgraded && servers.now() >= self.next_at {
            self.next_at = servers.now() + self.interval;
            let (number, Publisher { channel, padding, .. }) = (ledger.publish(servers.now()), &*self);
            let text =
                format!(r##"{{"op":"publish","id":{number},"channel":"{channel}","data":"#{number}#{padding}"}}"##);
            self.connection.iter().for_each(|connection| connection.send(servers, &text));
        }
        Ok(())
    }
}

pub(super) struct Client {
    index: usize,
    kind: Consumer,
    server: usize,
    channel: &'static str,
    token: String,
    cursor: String,
    connection: Option<Connection>,
    offline_until: u64,
    /// When it sends its next request or its subscription. `None` while it waits for the response.
    asks_at: Option<u64>,
    /// The leases that a worker holds, and when each is done.
    leases: VecDeque<(u64, Value)>,
}

impl Client {
    pub(super) fn new(plan: &Plan, index: usize) -> Self {
        let (kind, servers) = (plan.consumers[index], plan.deployment.servers());
        // Relays do not share their queues.
        let is_local = plan.channel == QUEUE && plan.deployment == Deployment::Relays;
        let is_backend = plan.channel == QUEUE || matches!(kind, Consumer::Feed | Consumer::Wildcard);
        let claims = json!({"sub": "ada", "iat": START, "exp": START + 3_600});
        Client {
            index,
            kind,
            server: if is_local { 0 } else { servers - 1 - index % servers },
            channel: if kind == Consumer::Feed { FEED } else { plan.channel },
            token: if is_backend { API_TOKEN.to_owned() } else { jwt::sign(SECRET, &claims) },
            cursor: "now".to_owned(),
            connection: None,
            offline_until: 0,
            asks_at: None,
            leases: VecDeque::new(),
        }
    }

    pub(super) fn go_offline(&mut self, servers: &mut Servers, span: u64) {
        self.connection.take().into_iter().for_each(|connection| connection.close(servers));
        self.leases.clear();
        self.offline_until = servers.now() + span;
    }

    pub(super) fn step(&mut self, servers: &mut Servers, ledger: &mut Ledger) -> Result<(), String> {
        let Some(mut connection) = self.connection.take() else {
            self.connect(servers);
            return Ok(());
        };
        let now = servers.now();
        match self.kind {
            Consumer::Events | Consumer::JsonStream | Consumer::Feed => {
                connection.lines(servers).iter().try_for_each(|line| self.on_line(now, ledger, line))?
            }
            _ => {
                for piece in connection.pieces(servers) {
                    match piece {
                        // Permitted by docs/errors.md#status-codes: 503 and 504 while a node or the store is unavailable.
                        Piece::Response(response) if response.status >= 503 => connection.has_ended = true,
                        Piece::Response(response) if response.status == 200 => {
                            self.on_page(now, ledger, &parse(&response.body)?)
                        }
                        Piece::Response(response) => return Err(format!("{:?} got {}", self.kind, response.head)),
                        Piece::Frame(_, text) => connection.has_ended |= !self.on_frame(now, ledger, &text)?,
                    }
                }
            }
        }
        self.act(servers, &connection);
        let has_ended = connection.has_ended;
        self.connection = Some(connection);
        if has_ended {
            ledger.complain(now, self.index, "was disconnected");
            self.go_offline(servers, RECONNECT_DELAY);
        }
        Ok(())
    }

    fn connect(&mut self, servers: &mut Servers) {
        let now = servers.now();
        let Some(connection) = (now >= self.offline_until).then(|| Connection::open(servers, self.server)).flatten()
        else {
            return;
        };
        let Client { channel, cursor, token, .. } = &*self;
        let target = |route: &str| format!("/channels/{channel}/{route}?since={cursor}");
        match self.kind {
            Consumer::Socket => {
                connection.upgrade(servers, token, &target("connect"), "Sec-WebSocket-Protocol: wrs.cursor\r\n")
            }
            Consumer::SocketWorker => {
                connection.upgrade(servers, token, &format!("/channels/{channel}/connect?prefetch=4"), "")
            }
            Consumer::Multiplexed | Consumer::Wildcard => connection.upgrade(servers, token, "/connect", ""),
            Consumer::Events => connection.request_as(servers, token, &format!("GET {}", target("events")), ""),
            Consumer::JsonStream | Consumer::Feed => {
                connection.request_as(servers, token, &format!("GET {}", target("stream")), "")
            }
            _ => {}
        }
        (self.connection, self.asks_at) = (Some(connection), Some(now));
    }

    /// Sends what is due.
    fn act(&mut self, servers: &mut Servers, connection: &Connection) {
        let (now, channel) = (servers.now(), self.channel);
        let mut done = std::iter::from_fn(|| self.leases.pop_front_if(|(at, _)| *at <= now)).map(|(_, lease)| lease);
        let mut is_due = || self.asks_at.take_if(|at| *at <= now).is_some();
        match self.kind {
            Consumer::SocketWorker => {
                done.by_ref().for_each(|lease| connection.send(servers, &json!({"ack": lease}).to_string()))
            }
            Consumer::HttpWorker if is_due() => {
                let body = json!({"acks": done.collect::<Vec<_>>(), "limit": 4, "wait": "20s", "for": "5s"});
                connection.request(servers, &format!("POST /channels/{channel}/leases"), &body.to_string());
            }
            Consumer::Poll if is_due() => {
                let line = format!("GET /channels/{channel}/messages?wait=20s&since={}", self.cursor);
                connection.request_as(servers, &self.token, &line, "");
            }
            Consumer::Multiplexed if connection.is_upgraded && is_due() => {
                let subscribe = json!({"op": "subscribe", "channel": channel, "since": self.cursor});
                connection.send(servers, &subscribe.to_string());
            }
            Consumer::Wildcard if connection.is_upgraded && is_due() => {
                let pattern = format!("{}:*", channel.split(':').next().unwrap());
                connection.send(servers, &json!({"op": "subscribe", "channel": pattern, "since": -1}).to_string());
            }
            _ => {}
        }
    }

    fn on_page(&mut self, now: u64, ledger: &mut Ledger, page: &Value) {
        for message in page["data"].as_array().into_iter().flatten() {
            self.on_object(now, ledger, message);
        }
        self.on_object(now, ledger, page);
        self.asks_at = Some(now + WORK);
    }

    /// Returns false if the subscription has ended.
    fn on_frame(&mut self, now: u64, ledger: &mut Ledger, text: &[u8]) -> Result<bool, String> {
        if self.kind != Consumer::Socket {
            let object = parse(text)?;
            self.on_object(now, ledger, &object);
            return Ok(object["event"] != "error" && object["event"] != "close");
        }
        if let Some(open) = text.strip_prefix(b"!open ") {
            self.on_object(now, ledger, &parse(open)?);
        } else if text.starts_with(b"!gap ") {
            ledger.record_gap(now, self.index);
        } else if let Some((cursor, data)) = String::from_utf8_lossy(&text[..text.len().min(64)]).split_once('\n') {
            self.cursor = cursor.to_owned();
            ledger.receive(self.index, data);
        }
        Ok(true)
    }

    fn on_line(&mut self, now: u64, ledger: &mut Ledger, line: &str) -> Result<(), String> {
        match line.split_once(": ") {
            // Permitted by docs/errors.md#status-codes: a server refuses readers during a failure. They must still recover in time.
            _ if line.starts_with("HTTP/1.1 ") && !matches!(&line[9..12], "200" | "503") => {
                return Err(format!("{:?} got {line}", self.kind));
            }
            _ if line.starts_with('{') => self.on_object(now, ledger, &parse(line.as_bytes())?),
            Some(("id", cursor)) => self.cursor = cursor.to_owned(),
            Some(("event", "wrs.gap")) => ledger.record_gap(now, self.index),
            Some(("data", data)) if data.starts_with('{') => self.on_object(now, ledger, &parse(data.as_bytes())?),
            Some(("data", data)) => ledger.receive(self.index, data),
            _ => {}
        }
        Ok(())
    }

    /// Handles a message, a task, an event or the fields of a page.
    fn on_object(&mut self, now: u64, ledger: &mut Ledger, object: &Value) {
        if object["event"] == "gap" || object["resume"] == "gap" {
            ledger.record_gap(now, self.index);
        }
        if let Some(cursor) = object["cursor"].as_str() {
            self.cursor = cursor.to_owned();
        }
        if let Some(lease) = object.get("lease") {
            self.leases.push_back((now + WORK, lease.clone()));
        }
        ledger.receive(self.index, object["data"].as_str().unwrap_or_default());
    }
}
