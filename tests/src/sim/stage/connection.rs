//! A client's end of a connection.

use serde_json::Value;
use wrs_core::unstable::codec::deflate::Inflate;

use super::{Check, Stage, Wait};
use crate::kit::client::{Piece, Stream, frame};

#[derive(PartialEq, Debug)]
pub(crate) enum Received {
    Response(u16, Value),
    /// A WebSocket's message. One that is not JSON is a string.
    Message(Value),
    Close(u16),
}

/// The close code of a connection that has ended without a close frame.
pub(crate) const ABORTED: u16 = 1006;

/// Dropping it disconnects.
pub(crate) struct Connection<'a> {
    stage: &'a Stage,
    server: usize,
    number: usize,
    stream: Stream,
    has_ended: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(stage: &'a Stage, server: usize, number: usize) -> Self {
        Connection { stage, server, number, stream: Stream::default(), has_ended: false }
    }

    pub(crate) fn write(&self, request: String) {
        self.stage.trace(|| format!("{} > {}", self.number, request.escape_debug()));
        self.stage.servers().send(self.number, request.into_bytes());
    }

    pub(crate) fn send(&self, message: &Value) {
        self.send_text(&message.to_string());
    }

    pub(crate) fn send_text(&self, text: &str) {
        self.stage.trace(|| format!("{} > {text}", self.number));
        self.write_frame(0x81, text.as_bytes());
    }

    fn write_frame(&self, first: u8, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame(&mut bytes, first, payload, [1, 2, 3, 4]);
        self.stage.servers().send(self.number, bytes);
    }

    /// Returns the next bytes, or `None` at the deadline or the end of the connection.
    pub(crate) async fn read(&mut self, deadline: u64) -> Option<Vec<u8>> {
        loop {
            let bytes = self.stage.servers().receive(self.number).filter(|_| !self.stage.is_removed(self.server));
            self.has_ended = bytes.is_none();
            let bytes = bytes?;
            if !bytes.is_empty() {
                self.stage.trace(|| format!("{} < {}", self.number, bytes.escape_ascii()));
                return Some(bytes);
            }
            if self.stage.now() >= deadline {
                return None;
            }
            self.stage.suspend(Wait { until: deadline, connection: Some(self.number) }).await;
        }
    }

    /// Returns `None` if nothing has arrived by the deadline. It responds to pings.
    pub(crate) async fn next(&mut self, deadline: u64) -> Option<Received> {
        loop {
            let piece = if self.stream.is_cut() { self.stream.next(&mut Inflate::new()).unwrap() } else { None };
            match piece {
                Some(Piece::Response(response)) => {
                    let body = serde_json::from_slice(&response.body).unwrap_or_default();
                    return Some(Received::Response(response.status, body));
                }
                Some(Piece::Frame(0x89, payload)) => self.write_frame(0x8A, &payload),
                Some(Piece::Frame(0x88, payload)) => {
                    return Some(Received::Close(payload.first_chunk().copied().map_or(0, u16::from_be_bytes)));
                }
                Some(Piece::Frame(_, payload)) => {
                    let text = || String::from_utf8_lossy(&payload).into();
                    return Some(Received::Message(serde_json::from_slice(&payload).unwrap_or_else(|_| text())));
                }
                None => match self.read(deadline).await {
                    Some(bytes) => self.stream.feed(&bytes),
                    None => return self.has_ended.then_some(Received::Close(ABORTED)),
                },
            }
        }
    }

    /// Fails unless the next message is this event.
    pub(crate) async fn expect_event(&mut self, name: &str, deadline: u64) -> Check {
        match self.next(deadline).await {
            Some(Received::Message(event)) if event["event"] == name => Ok(()),
            other => Err(format!("a connection got {other:?} instead of the event {name}")),
        }
    }

    /// Returns all that arrives by the deadline as text, without parsing it.
    pub(crate) async fn read_all(&mut self, deadline: u64) -> String {
        let mut received = Vec::new();
        while let Some(bytes) = self.read(deadline).await {
            received.extend(bytes);
        }
        String::from_utf8_lossy(&received).into_owned()
    }

    /// For a response that does not end: returns what has arrived once it contains `text`, or at the deadline.
    pub(crate) async fn read_until(&mut self, text: &str, deadline: u64) -> String {
        let mut received = String::new();
        while !received.contains(text)
            && let Some(bytes) = self.read(deadline).await
        {
            received += &String::from_utf8_lossy(&bytes);
        }
        received
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stage.trace(|| format!("{} is closed", self.number));
            self.stage.servers().disconnect(self.number);
        }
    }
}
