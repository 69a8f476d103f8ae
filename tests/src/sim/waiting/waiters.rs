//! The kinds of client that wait on a channel.

use serde_json::{Value, json};

use crate::kit::jwt;
use crate::kit::node::START;
use crate::sim::MILLI;
use crate::sim::shared::connection::{API_TOKEN, SECRET};
use crate::sim::stage::{Connection, RESPONSE_TIME_MAX, Received, Stage, ensure, text};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A subscription on `/connect`.
    Subscription,
    Socket,
    Events,
    Poll,
    /// A WebSocket that may only publish.
    Publisher,
    HttpWorker,
    SocketWorker,
}

impl Kind {
    pub(super) const READERS: [Kind; 5] = [Kind::Subscription, Kind::Socket, Kind::Events, Kind::Poll, Kind::Poll];
    pub(super) const WORKERS: [Kind; 3] = [Kind::HttpWorker, Kind::HttpWorker, Kind::SocketWorker];
}

/// What ends a wait.
#[derive(PartialEq, Debug)]
pub(super) enum Outcome {
    Silence,
    Message(String),
    /// A close code, or the status of a response.
    Ended(u16),
}

pub(super) struct Waiter<'a> {
    stage: &'a Stage,
    kind: Kind,
    channel: String,
    /// The `wait` of polls and lease requests.
    wait: u64,
    cursor: String,
    /// `None` between two requests.
    connection: Option<Connection<'a>>,
}

impl<'a> Waiter<'a> {
    /// Returns once the client gets every new message.
    pub(super) async fn start(stage: &'a Stage, kind: Kind, channel: &str, wait: u64) -> Result<Self, String> {
        let path = format!("/channels/{channel}");
        let deadline = stage.now() + RESPONSE_TIME_MAX;
        let mut cursor = String::new();
        let connection = match kind {
            Kind::Subscription => {
                let mut socket = stage.websocket("/connect", API_TOKEN).await?;
                socket.send(&json!({"op": "subscribe", "channel": channel}));
                socket.expect_event("hello", deadline).await?;
                socket.expect_event("open", deadline).await?;
                Some(socket)
            }
            Kind::Socket | Kind::SocketWorker => Some(stage.websocket(&format!("{path}/connect"), API_TOKEN).await?),
            Kind::Publisher => {
                let claims = json!({"sub": "ada", "iat": START, "exp": START + 86_400, "wrs": {"send": [channel]}});
                Some(stage.websocket(&format!("{path}/connect"), &jwt::sign(SECRET, &claims)).await?)
            }
            Kind::Events => {
                let mut events = stage.send(&format!("GET {path}/events"), "");
                let start = events.read_until("open", deadline).await;
                ensure!(start.starts_with("HTTP/1.1 200") && start.contains("open"), "an event stream got {start}");
                Some(events)
            }
            Kind::Poll => {
                cursor = text(&stage.call(&format!("GET {path}/messages?since=now"), "").await?["cursor"]);
                None
            }
            Kind::HttpWorker => {
                stage.call(&format!("POST {path}/leases"), "").await?;
                None
            }
        };
        Ok(Waiter { stage, kind, channel: channel.to_owned(), wait, cursor, connection })
    }

    fn request(&self) -> Connection<'a> {
        let (Waiter { channel, cursor, .. }, wait) = (self, self.wait / MILLI);
        match self.kind {
            Kind::Poll => {
                self.stage.send(&format!("GET /channels/{channel}/messages?since={cursor}&wait={wait}ms"), "")
            }
            _ => self.stage.send(&format!("POST /channels/{channel}/leases?wait={wait}ms"), ""),
        }
    }

    /// Keeps waiting until something happens, or until the deadline. A gap is an error.
    pub(super) async fn next(&mut self, deadline: u64) -> Result<Outcome, String> {
        loop {
            let connection = match &mut self.connection {
                Some(connection) => connection,
                None => self.connection.insert(self.request()),
            };
            if self.kind == Kind::Events {
                return read_events(connection, deadline).await;
            }
            match connection.next(deadline).await {
                None => return Ok(Outcome::Silence),
                Some(Received::Response(200, body)) => {
                    self.connection = None;
                    ensure!(self.kind != Kind::Poll || body["resume"] == "exact", "a poll got {body}");
                    self.cursor = text(&body["cursor"]);
                    if let Some(message) = body["data"].get(0) {
                        return Ok(Outcome::Message(text(&message["data"])));
                    }
                }
                Some(Received::Response(code, _) | Received::Close(code)) => return Ok(Outcome::Ended(code)),
                Some(Received::Message(Value::String(message))) => return Ok(Outcome::Message(message)),
                Some(Received::Message(frame)) => match frame["event"].as_str() {
                    Some("beat" | "presence") => {}
                    Some("unsubscribed") => return Ok(Outcome::Ended(frame["code"].as_u64().unwrap() as u16)),
                    _ if frame["data"].is_string() => return Ok(Outcome::Message(text(&frame["data"]))),
                    _ => return Err(format!("a connection got {frame}")),
                },
            }
        }
    }
}

/// Every message is one word that starts with `message`.
async fn read_events(connection: &mut Connection<'_>, deadline: u64) -> Result<Outcome, String> {
    let received = connection.read_until("data:", deadline).await;
    let Some((_, rest)) = received.split_once("data:") else { return Ok(Outcome::Silence) };
    match rest.split_whitespace().next() {
        Some(message) if message.starts_with("message") => Ok(Outcome::Message(message.to_owned())),
        _ if rest.contains("4408") => Ok(Outcome::Ended(4408)),
        _ => Err(format!("an event stream got {received:?}")),
    }
}
