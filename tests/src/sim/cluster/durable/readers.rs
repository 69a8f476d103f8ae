//! Clients that read histories.

use serde_json::Value;

use super::connection::{Connection, STREAM_CLOSED, SocketEvent};
use super::context::{Client, Context, Kind, Phase, text};
use crate::sim::SECOND;

/// A reader's progress. Each message must be the next one, unless a gap says how many were lost.
#[derive(Debug)]
pub(super) struct Position {
    kind: Kind,
    /// `None` before the first response to `since=all`.
    offset: Option<u64>,
}

impl Position {
    pub(super) fn new(kind: Kind, offset: Option<u64>) -> Position {
        Position { kind, offset }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset.unwrap_or(0)
    }

    pub(super) fn query(&self, cx: &mut Context) -> String {
        let cursor = self.offset.and_then(|offset| cx.ledger(self.kind).cursor(offset));
        format!("&since={}", cursor.as_deref().unwrap_or("all"))
    }

    fn on_resume(&mut self, response: &Value) -> Result<(), String> {
        match (response["resume"].as_str(), self.offset) {
            (Some("new"), None) | (Some("exact"), Some(_)) => Ok(()),
            _ => self.on_gap(response),
        }
    }

    fn on_gap(&mut self, gap: &Value) -> Result<(), String> {
        // Permitted by docs/history.md#how-long-messages-are-kept: messages beyond `size` are removed.
        let lost = gap["lost"].as_u64().filter(|lost| *lost > 0 && self.kind == Kind::Short);
        self.offset = Some(self.offset() + lost.ok_or_else(|| format!("a reader at {self:?} got {gap}"))?);
        Ok(())
    }

    /// Checks that the reader has everything up to `offset`.
    fn expect(&mut self, offset: u64) -> Result<(), String> {
        // Permitted by docs/spec/api.md#evicted-messages: `since=all` starts with the oldest message that is still stored.
        let expected = *self.offset.get_or_insert(if self.kind == Kind::Short { offset } else { 0 });
        ensure!(expected == offset, "a reader of {:?} continues after {offset} instead of {expected}", self.kind);
        Ok(())
    }

    fn on_message(&mut self, cx: &mut Context, cursor: &str, message: &str) -> Result<(), String> {
        let offset = cx.ledger(self.kind).offset(cursor)?;
        self.expect(offset - 1)?;
        self.offset = Some(offset);
        cx.ledger(self.kind).record(offset, message)
    }

    /// Handles the response to a poll. `newest` was the newest offset that any client had seen when the poll began.
    pub(super) fn on_page(&mut self, cx: &mut Context, page: &Value, newest: u64) -> Result<(), String> {
        self.on_resume(page)?;
        for message in page["data"].as_array().into_iter().flatten() {
            self.on_message(cx, &text(&message["cursor"]), &text(&message["data"]))?;
        }
        let ledger = cx.ledger(self.kind);
        let offset = ledger.offset(&text(&page["cursor"]))?;
        let is_closed = page["closed"] == true;
        if is_closed {
            ledger.record_end(offset)?;
        }
        ensure!(page["more"] == true || offset >= newest, "a poll ends before offset {newest}: {page}");
        self.expect(offset - u64::from(is_closed))
    }
}

/// One poll from a recent cursor.
#[derive(Debug)]
pub(super) struct Poll {
    position: Position,
    newest: u64,
    connection: Connection,
}

impl Poll {
    pub(super) fn new(cx: &mut Context, kind: Kind) -> Poll {
        let newest = cx.ledger(kind).newest();
        let position = Position::new(kind, newest.checked_sub(cx.below(8)).filter(|_| newest > 0));
        let wait = cx.pick(&["", "&wait=2s"]);
        let line = format!("GET {}{}{wait}", cx.path(kind, "/messages"), position.query(cx));
        Poll { position, newest, connection: cx.request(&line, "", "") }
    }
}

impl Client for Poll {
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        let Some(reply) = self.connection.reply(&mut cx.world) else { return Ok(false) };
        match reply.status {
            200 => self.position.on_page(cx, &reply.body, self.newest)?,
            _ => ensure!(reply.is_temporary(), "{self:?} got {reply:?}"),
        }
        Ok(true)
    }
}

/// A WebSocket subscriber. It reconnects only if its connection ends, so a stalled subscription stays stalled.
#[derive(Debug)]
pub(super) struct Subscriber {
    position: Position,
    connection: Option<Connection>,
    connects_at: u64,
}

impl Subscriber {
    pub(super) fn new(kind: Kind) -> Subscriber {
        Subscriber { position: Position::new(kind, None), connection: None, connects_at: 0 }
    }

    fn on_frame(&mut self, cx: &mut Context, frame: &str) -> Result<(), String> {
        let parse = |json: &str| serde_json::from_str::<Value>(json).map_err(|error| format!("{frame}: {error}"));
        if let Some(open) = frame.strip_prefix("!open ") {
            let open = parse(open)?;
            self.position.on_resume(&open)?;
            self.position.expect(cx.ledger(self.position.kind).offset(&text(&open["cursor"]))?)
        } else if let Some(gap) = frame.strip_prefix("!gap ") {
            self.position.on_gap(&parse(gap)?)
        } else {
            let (cursor, message) = frame.split_once('\n').ok_or_else(|| format!("a subscriber got {frame:?}"))?;
            self.position.on_message(cx, cursor, message)
        }
    }
}

impl Client for Subscriber {
    fn has_read(&self, offset: u64) -> bool {
        self.position.kind != Kind::Complete || self.position.offset() >= offset
    }

    fn stays_until_the_end(&self) -> bool {
        true
    }

    fn poll(&mut self, cx: &mut Context) -> Result<bool, String> {
        let kind = self.position.kind;
        if self.connection.is_none() && cx.now() >= self.connects_at {
            let query = self.position.query(cx);
            self.connection = Some(cx.websocket(kind, &query, "Sec-WebSocket-Protocol: wrs.cursor\r\n"));
        }
        while let Some(connection) = &mut self.connection
            && let Some(event) = connection.next_event(&mut cx.world)?
        {
            match event {
                SocketEvent::Text(frame) => self.on_frame(cx, &frame)?,
                SocketEvent::Ended(Some(STREAM_CLOSED)) if kind == Kind::Closable => {
                    return cx.ledger(kind).record_end(self.position.offset() + 1).map(|()| true);
                }
                SocketEvent::Ended(code) => {
                    ensure!(code.is_none_or(|code| code < 4400), "{self:?} is closed with {code:?}");
                    self.connection = None;
                    self.connects_at = cx.now() + cx.below(2 * SECOND);
                }
            }
        }
        Ok(cx.phase == Phase::Ending && kind != Kind::Closable && self.position.offset() == cx.ledger(kind).newest())
    }
}
