//! One subscription on any transport. It converts what arrives to the frames of `/connect`.

use std::collections::VecDeque;

use serde_json::{Value, json};

use super::ledger::Cursor;
use super::{ABORTED, Connection, Received, Stage, http_request};
use crate::kit::client::upgrade;

/// The code with which a poll ends after its page.
pub(crate) const PAGE_END: u16 = 200;
pub(crate) const STREAM_END: u16 = 4410;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Transport {
    Multiplexed,
    /// A WebSocket on one channel.
    Socket,
    Events,
    Lines,
    /// It waits for 3 seconds.
    Poll,
    /// It waits for 20 seconds, so its timeout cannot hide a missed wake-up.
    LongPoll,
}

pub(crate) struct Subscription<'a> {
    transport: Transport,
    /// `None` if the server has refused it.
    connection: Option<Connection<'a>>,
    /// What a multiplexed connection sends after its greeting.
    operation: Value,
    frames: VecDeque<Result<Value, u16>>,
    /// The start of a stream's next line.
    line: String,
    /// The latest fields of an event stream.
    event_name: String,
    event_id: Value,
}

impl<'a> Subscription<'a> {
    pub(crate) fn start(
        stage: &'a Stage,
        server: usize,
        transport: Transport,
        channel: &str,
        token: &str,
        since: Option<&str>,
    ) -> Self {
        let query = since.map(|since| format!("&since={since}")).unwrap_or_default();
        let target = |route: &str| format!("/channels/{channel}/{route}{query}");
        let get = |route| http_request(&format!("GET {}", target(route)), token, "", "");
        let header = format!("Authorization: Bearer {token}\r\n");
        let request = match transport {
            Transport::Multiplexed => upgrade("/connect", &header),
            Transport::Socket => {
                upgrade(&target("connect?echo=true"), &(header + "Sec-WebSocket-Protocol: wrs.cursor\r\n"))
            }
            Transport::Events => get("events?format=json"),
            Transport::Lines => get("stream?heartbeat=30s"),
            Transport::Poll => get("messages?wait=3s"),
            Transport::LongPoll => get("messages?wait=20s"),
        };
        let mut operation = json!({"op": "subscribe", "channel": channel});
        if let Some(since) = since {
            operation["since"] = since.into();
        }
        let connection = stage.open_on(server, request);
        let (frames, line, event_name, event_id) = Default::default();
        Subscription { transport, connection, operation, frames, line, event_name, event_id }
    }

    /// Returns the next event or message. An error is the close code or status with which the subscription has ended. It is
    /// [`ABORTED`] at the deadline.
    pub(crate) async fn next(&mut self, deadline: u64) -> Result<Value, u16> {
        while self.frames.is_empty() {
            let connection = self.connection.as_mut().ok_or(ABORTED)?;
            if matches!(self.transport, Transport::Events | Transport::Lines) {
                self.line += &String::from_utf8_lossy(&connection.read(deadline).await.ok_or(ABORTED)?);
                while let Some(end) = self.line.find('\n') {
                    let line: String = self.line.drain(..=end).collect();
                    self.on_line(line.trim_end());
                }
                continue;
            }
            match connection.next(deadline).await.ok_or(ABORTED)? {
                Received::Response(101, _) => {}
                Received::Response(200, page) => self.on_page(page),
                Received::Response(code, _) | Received::Close(code) => return Err(code),
                Received::Message(Value::String(frame)) => self.on_cursor_frame(&frame),
                Received::Message(frame) if frame["event"] == "hello" => connection.send(&self.operation),
                Received::Message(frame) => self.push(frame),
            }
        }
        self.frames.pop_front().unwrap()
    }

    fn push(&mut self, frame: Value) {
        let code = |field: &str| Err(frame[field].as_u64().unwrap() as u16);
        self.frames.push_back(match frame["event"].as_str() {
            Some("close" | "unsubscribed") => code("code"),
            Some("error") => code("status"),
            _ => Ok(frame),
        });
    }

    fn on_cursor_frame(&mut self, frame: &str) {
        if let Some((cursor, data)) = frame.split_once('\n') {
            self.push(json!({"cursor": cursor, "data": data}));
        } else if let Some((name, fields)) = frame[1..].split_once(' ') {
            let mut event: Value = serde_json::from_str(fields).unwrap();
            event["event"] = name.into();
            self.push(event);
        }
    }

    /// The lines include those of the response's head, and the sizes of its chunks.
    fn on_line(&mut self, line: &str) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("HTTP/1.1", status) if !status.starts_with("200") => {
                self.frames.push_back(Err(status[..3].parse().unwrap()))
            }
            ("0", "") => self.frames.push_back(Err(ABORTED)),
            ("id:", id) => self.event_id = id.into(),
            ("event:", name) => self.event_name = name.replace("wrs.", ""),
            ("data:", data) => {
                let mut frame: Value = serde_json::from_str(data).unwrap();
                if self.event_name != "json" {
                    frame["event"] = self.event_name.clone().into();
                    frame["cursor"] = self.event_id.clone();
                }
                self.push(frame);
            }
            _ if line.starts_with('{') => self.push(serde_json::from_str(line).unwrap()),
            _ => {}
        }
    }

    fn on_page(&mut self, page: Value) {
        let messages = page["data"].as_array().unwrap();
        let is_closed = page["closed"] == true;
        let mut start = Cursor::parse(&page["cursor"]).unwrap();
        start.offset -= messages.len() as u64 + u64::from(is_closed);
        self.push(
            json!({"event": "open", "cursor": start.to_string(), "resume": page["resume"], "lost": page["lost"]}),
        );
        self.frames.extend(messages.iter().cloned().map(Ok));
        self.frames.push_back(Err(if is_closed { STREAM_END } else { PAGE_END }));
    }
}
