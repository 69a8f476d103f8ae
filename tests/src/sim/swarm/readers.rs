//! Subscribers that reconnect and resume.
//!
//! Invariant: a subscriber gets every cursor once and in order. A gap is possible only if the whole history was lost.

use serde_json::{Value, json};

use super::channel::Channel;
use super::plan::Feature;
use super::session::{Kind, Session, back_off};
use super::{App, PATIENCE};
use crate::kit::jwt;
use crate::kit::node::START;
use crate::sim::SECOND;
use crate::sim::shared::connection::SECRET;
use crate::sim::stage::ledger::{Consumer, Cursor};
use crate::sim::stage::subscription::{STREAM_END, Subscription, Transport};
use crate::sim::stage::{Check, ensure};

/// A token that gives a user one right on one channel.
pub(super) fn sign(user: &str, right: &str, channel: &Channel) -> String {
    jwt::sign(SECRET, &json!({"sub": user, "iat": START, "exp": START + 86_400, "wrs": {right: [channel.address()]}}))
}

pub(super) struct Reader<'a> {
    app: &'a App,
    channel: &'a Channel,
    transport: Transport,
    token: String,
    position: Option<Cursor>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(app: &'a App, channel: &'a Channel, transport: Transport, token: String) -> Self {
        Reader { app, channel, transport, token, position: None }
    }

    /// Passes on the frames of one connection until it ends, and then the frame `{"event":"close"}`.
    pub(super) async fn connect(&mut self, server: usize, mut on_frame: impl AsyncFnMut(&Value) -> Check) -> Check {
        let Reader { app, channel, transport, .. } = *self;
        let kind = if transport == Transport::Poll { Kind::Poll } else { Kind::Subscriber };
        let mut session = Session::request(app, channel, server, kind);
        let requested = app.stage.now();
        let since = self.position.as_ref().map_or("all".to_owned(), Cursor::to_string);
        let since = channel.spec.has_history().then_some(since.as_str());
        let mut subscription =
            Subscription::start(&app.stage, server, transport, channel.address(), &self.token, since);
        let code = loop {
            let frame =
                match subscription.next(if session.is_open() { u64::MAX } else { requested + 2 * PATIENCE }).await {
                    Ok(frame) => frame,
                    Err(code) => break code,
                };
            session.open();
            if channel.spec.has_history() {
                self.advance(&frame, requested)
                    .map_err(|reason| format!("{transport:?} {reason}: {:?}", channel.spec))?;
            }
            on_frame(&frame).await?;
        };
        drop(subscription);
        session.end(code)?;
        on_frame(&json!({"event": "close"})).await?;
        if let Some(last) = self.position.as_ref().filter(|_| code == STREAM_END) {
            channel.ledger().record_end(Cursor { offset: last.offset + 1, ..last.clone() });
            // It returns only if the stream starts again, after a reset or an expiry.
            while channel.lifetime().generation() == last.generation {
                app.stage.sleep(2 * SECOND).await;
            }
        }
        back_off(app, code).await;
        Ok(())
    }

    fn advance(&mut self, frame: &Value, requested: u64) -> Check {
        let cursor = Cursor::parse(&frame["cursor"]);
        let span = requested..self.app.stage.now();
        let is_gap = frame["event"] == "gap" || frame["resume"] == "gap";
        let is_valid = match (frame["event"].as_str(), &cursor, &self.position) {
            (None, Some(cursor), Some(position)) => cursor.follows(position),
            (None, Some(cursor), None) => cursor.offset == 1,
            (_, Some(cursor), Some(position)) if is_gap => {
                cursor.offset == 0 && cursor.generation != position.generation
            }
            // The subprotocol `wrs.cursor` does not say where the history continues.
            (_, None, _) if is_gap => {
                self.channel.lifetime().record_loss(span.clone());
                frame["lost"].is_null()
            }
            (Some("open"), _, Some(_)) => cursor == self.position,
            (Some("open" | "gap"), Some(cursor), None) => cursor.offset == 0,
            (None | Some("open"), None, _) => false,
            (Some(_), ..) => return Ok(()),
        };
        ensure!(is_valid, "has received {frame} at {:?}", self.position);
        if let Some(cursor) = &cursor {
            self.channel.lifetime().record_generation(&cursor.generation, &span);
        }
        self.position = cursor;
        Ok(())
    }
}

pub(super) async fn follow(app: &App, channel: &Channel, number: usize, transport: Transport) -> Check {
    let user = format!("{}.{number}", channel.spec.name);
    let token =
        if channel.spec.has(Feature::Unnamed) { channel.token().to_owned() } else { sign(&user, "receive", channel) };
    let mut reader = Reader::new(app, channel, transport, token);
    let on_frame = async |frame: &Value| {
        if frame["event"].is_null() {
            return channel.ledger().deliver(Consumer::Reader(number), frame);
        }
        if frame["event"] == "leave" {
            channel.members.record_leave(app, &channel.spec, &frame["user"]);
        }
        // Permitted by docs/presence.md#show-who-is-online: polls do not count.
        if transport != Transport::Poll {
            channel.members.on_frame(&user, frame);
        }
        Ok(())
    };
    while !channel.is_gone() {
        let server = channel.server(app);
        channel.members.record_server(&user, server);
        reader.connect(server, on_frame).await?;
        channel.ledger().record_disconnect(Consumer::Reader(number));
    }
    Ok(())
}
