//! `GET /events` and `GET /stream`: a multiplexed connection as a streaming response.
//!
//! A *position* is an index into the URL's `channels`. The response is *opening* until each channel is subscribed or refused.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::ID;
use super::event::{Event, Start};
use super::opening::{Held, Opening, StreamRequest};
use super::output::{Piece, Positions};
use super::query::Listed;
use super::session::{Ending, Session};
use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::base::cursor::{Cursor, Gap, Since};
use crate::broker::bus::interface::{Key, Tag};
use crate::codec::frame::CloseCode;
use crate::effect::Effect;
use crate::protocol::adapter::STREAM_CLOSED;
use crate::protocol::streaming;
use crate::transport::ClientOptions;

/// How long all channels together may take to subscribe.
const OPENING_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn took_too_long() -> Problem {
    Problem::unavailable("Some channels took too long to subscribe. Retry later.", RETRY_AFTER)
}

impl Session<'_, '_> {
    pub(super) fn begin_stream(&mut self, request: StreamRequest, listed: &[Listed]) {
        let tag = Tag { adapter: ID, key: self.client.key() };
        self.io.defer(request.stream, tag, self.client.info.sender.channel, self.io.cx.now + OPENING_TIMEOUT);
        let positions = self.client.positions.insert(Positions::new(listed.iter().map(|listed| listed.cursor)));
        for (index, listed) in listed.iter().enumerate() {
            if let Some((_, options)) =
                listed.subscription.as_ref().ok().filter(|(channel, _)| channel.wildcard().is_some())
            {
                positions.set_wildcard(index, options.since == Since::Last(1));
            }
        }
        let labels = listed.iter().map(|listed| listed.text.clone());
        self.client.opening = Some(Box::new(Opening::new(request, labels, &self.io.cx.env.memory)));
    }

    pub(super) fn is_opening(&self) -> bool {
        self.client.opening.is_some()
    }

    pub(super) fn subscribe_position(
        &mut self,
        index: usize,
        key: Key,
        label: String,
        cursor: Option<Cursor>,
        start: Start,
    ) {
        if let (Some(positions), Some(opening)) = (&mut self.client.positions, &mut self.client.opening) {
            positions.subscribe(index, key, cursor);
            opening.settle(index, Some(label), Ok(start));
        }
    }

    /// Accepts a channel without subscribing to it, because the client of this duplex response may only publish.
    pub(super) fn skip_position(&mut self, index: usize) {
        if let Some(opening) = &mut self.client.opening {
            opening.settle_as_publish_only(index);
            self.client.is_accepted = true;
        }
    }

    /// A temporary failure of one channel makes the client retry all, unless it can retry that one alone.
    pub(super) fn refuse_position(&mut self, index: usize, problem: Problem) {
        match &mut self.client.opening {
            Some(opening) if !problem.is_temporary() || opening.request().is_partial => {
                opening.settle(index, None, Err(problem))
            }
            _ => self.end(Ending::Refuse(problem)),
        }
    }

    /// Starts the response if every channel has its outcome.
    pub(super) fn open_if_settled(&mut self) {
        let settled = self.client.opening.as_ref().filter(|opening| self.ending.is_none() && opening.is_settled());
        let Some(refusal) = settled.map(|opening| opening.refusal().cloned()) else { return };
        if let Some(problem) = refusal {
            return self.end(Ending::Refuse(problem));
        }
        if settled.is_some_and(|opening| opening.request().event_source.is_some() && opening.has_nothing_to_send()) {
            return self.end(Ending::NoContent);
        }
        let Some(opening) = self.client.opening.take() else { return };
        let (info, conn) = (self.client.info, self.client.conn());
        let StreamRequest { stream, heartbeat_events, .. } = *opening.request();
        // This also ends the watch of the request's token.
        self.io.remove_request(conn);
        self.watch_user();
        streaming::send_head(self.io, stream, info.sender.encoding, info.sender.client, None);
        if self.client.format.is_duplex {
            self.io.broker.metrics_mut().count_response(200);
            self.io.conns().start_raw(info, ClientOptions { heartbeat_events: true, ..Default::default() });
        } else {
            self.io.conns().start_client(
                conn,
                info,
                ClientOptions { is_stream: true, heartbeat_events, ..Default::default() },
            );
        }
        let mut first_events = BytesMut::new();
        self.client.format.behavior.put_opening(&mut first_events, self, &opening);
        self.send_encoded(first_events.freeze());
        for output in opening.held() {
            match output {
                Held::Pieces(key, pieces) => self.write_pieces(*key, pieces),
                Held::Page(label, replay) => {
                    let bytes = self.write_page(label, replay);
                    self.client.unsent.add_replayed(bytes);
                }
            }
        }
        if self.client.subscription_count() == 0 && opening.has_ended() {
            self.end(Ending::Close(CloseCode::STREAM_CLOSED, STREAM_CLOSED));
        } else if self.client.subscription_count() == 0 && opening.needs_subscription() {
            self.end(Ending::Close(CloseCode::GOING_AWAY, ""));
        } else if self.io.is_too_late(conn) {
            self.end(Ending::Close(self.io.drain_close_code(), ""));
        }
        self.arm_timer();
        self.pace();
    }

    /// Sends events that have no `id`.
    pub(super) fn send_encoded(&mut self, bytes: Bytes) {
        match self.client.positions {
            Some(_) => self.write_pieces(None, &[Piece { bytes, cursor: None }]),
            None => {
                // The client's own messages may be waiting in an open batch.
                self.io.broker.flush(&mut self.io.cx);
                self.io.conns().send(self.client.info.sender.conn, bytes);
            }
        }
    }

    pub(super) fn stream_gap(&mut self, key: Key, Gap { cursor, lost, translated }: Gap) {
        let Some(channel) =
            self.client.subscriptions.by_key(key).map(|subscription| subscription.label(self.io.cx.config))
        else {
            return;
        };
        let translated = translated.map(|cursor| cursor.to_string());
        let event = Event::Gap { channel: &channel, cursor: cursor.map(|cursor| cursor.to_string()), lost, translated };
        self.write_pieces(Some(key), &[Piece { bytes: self.client.format.encode_event(&event), cursor }]);
    }

    /// Keeps output until the response starts, or refuses the request if that is too much.
    pub(super) fn hold(&mut self, output: Held) {
        let send_buffer = self.io.cx.config.send_buffer_bytes_max;
        match self.client.opening.as_mut().map(|opening| opening.hold(output, send_buffer)) {
            None | Some(Ok(true)) => {}
            Some(Ok(false)) => self.end(Ending::Refuse(took_too_long())),
            Some(Err(_)) => {
                let problem = self.io.memory_exhausted();
                self.end(Ending::Refuse(problem));
            }
        }
    }

    /// Sends messages or gaps of the subscription `key`, or other events.
    pub(super) fn write_pieces(&mut self, key: Option<Key>, pieces: &[Piece]) {
        if self.is_opening() {
            return self.hold(Held::Pieces(key, pieces.to_vec()));
        }
        let conn = self.client.conn();
        let encoding = self.client.info.sender.encoding;
        let parts = match &mut self.client.positions {
            Some(positions) => positions.write(encoding, self.client.format.has_event_ids, key, pieces),
            None => {
                for piece in pieces {
                    self.io.cx.out.emit(Effect::Send { conn, bytes: piece.bytes.clone() });
                }
                return;
            }
        };
        for bytes in parts {
            self.io.cx.out.emit(Effect::Send { conn, bytes });
        }
    }
}
