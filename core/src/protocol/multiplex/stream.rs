//! `GET /events` and `GET /stream`: a multiplexed connection as a streaming response.
//!
//! The response starts when every channel is subscribed or refused, and output waits until then. An event stream has an `id` with
//! one cursor per channel on every message and gap. It is the only part that is written per reader.

use std::fmt::Write;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::ID;
use super::event::{ChannelResult, Event, Failure, Format, Start};
use super::query::Listed;
use super::session::{Ending, Session};
use crate::action::Action;
use crate::base::cursor::{Cursor, Resume};
use crate::broker::interface::{Key, Tag};
use crate::broker::page::StoredBatch;
use crate::client_memory::Charge;
use crate::protocol::streaming::{self, EventSource};
use crate::rest::{Problem, RETRY_AFTER};
use crate::transport::ClientOptions;
use crate::transport::http1::StreamId;
use crate::wire::frame::CloseCode;
use crate::wire::object::{Label, Message};

/// How long all channels together may take to subscribe.
const OPENING_TIMEOUT: Duration = Duration::from_secs(30);
/// Output of at least this size is shared between readers. Anything shorter is cheaper to copy.
const SHARED_MIN: usize = 1 << 10;

/// An encoded message or event, without its `id` and without chunk framing.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    bytes: Bytes,
    /// The position in its channel after it.
    cursor: Option<Cursor>,
}

/// Encodes the messages of a batch into one buffer.
pub(super) fn encode<'m>(format: Format, channel: &str, messages: impl Iterator<Item = Message<'m>>) -> Vec<Piece> {
    let (label, mut out, mut ends) = (Label::new(channel), BytesMut::new(), Vec::new());
    for message in messages {
        out.put_slice(if format == Format::Events { b"data: " } else { b"" });
        message.put_line(&mut out, Some(&label));
        out.put_slice(if format == Format::Events { b"\n" } else { b"" });
        ends.push((out.len(), message.body.cursor));
    }
    let (out, mut start) = (out.freeze(), 0);
    ends.into_iter()
        .map(|(end, cursor)| Piece { bytes: out.slice(std::mem::replace(&mut start, end)..end), cursor })
        .collect()
}

pub(super) fn took_too_long() -> Problem {
    Problem::unavailable("Some channels took too long to subscribe. Retry later.", RETRY_AFTER)
}

/// One entry of the URL's `channels`.
#[derive(Debug)]
struct Position {
    subscription: Option<Key>,
    cursor: Option<Cursor>,
}

/// Whether a channel was subscribed, and where it starts.
type Outcome = Result<Option<(Cursor, Resume)>, Problem>;

/// A response that has not started.
#[derive(Debug)]
struct Opening {
    stream: StreamId,
    event_source: Option<EventSource>,
    heartbeat_events: bool,
    /// The label and the outcome of each position.
    outcomes: Vec<(String, Option<Outcome>)>,
    /// The output so far, with the subscription of each message and gap.
    held: Vec<(Option<Key>, Piece)>,
    charge: Charge,
}

#[derive(Debug)]
pub(super) struct Stream {
    positions: Vec<Position>,
    opening: Option<Box<Opening>>,
}

impl Stream {
    fn put_id(&self, out: &mut BytesMut) {
        out.put_slice(b"id: ");
        for (index, position) in self.positions.iter().enumerate() {
            out.put_slice(if index > 0 { b"," } else { b"" });
            if let Some(cursor) = position.cursor {
                let written = write!(out, "{cursor}");
                debug_assert!(written.is_ok());
            }
        }
        out.put_u8(b'\n');
    }

    /// The request that has not been responded to.
    pub(super) fn take_request(&mut self) -> Option<(StreamId, Option<EventSource>)> {
        self.opening.take().map(|opening| (opening.stream, opening.event_source))
    }
}

impl Session<'_, '_> {
    pub(super) fn begin_stream(
        &mut self,
        stream: StreamId,
        event_source: Option<EventSource>,
        heartbeat_events: bool,
        listed: &[Listed],
    ) {
        let positions = listed.iter().map(|listed| Position { subscription: None, cursor: listed.cursor }).collect();
        let outcomes = listed.iter().map(|listed| (listed.text.clone(), None)).collect();
        let charge = self.io.cx.env.memory.empty_charge();
        let opening = Opening { stream, event_source, heartbeat_events, outcomes, held: Vec::new(), charge };
        self.client.stream = Some(Box::new(Stream { positions, opening: Some(Box::new(opening)) }));
        let tag = Tag { adapter: ID, key: self.client.key() };
        // Each channel has an earlier deadline of its own.
        self.io.defer(stream, tag, self.client.info.sender.channel, self.io.cx.now + OPENING_TIMEOUT);
    }

    pub(super) fn is_opening(&self) -> bool {
        self.client.stream.as_ref().is_some_and(|stream| stream.opening.is_some())
    }

    pub(super) fn subscribe_position(
        &mut self,
        index: usize,
        key: Key,
        label: String,
        start: Option<(Cursor, Resume)>,
    ) {
        if let Some(Stream { positions, opening: Some(opening) }) = self.client.stream.as_deref_mut()
            && let (Some(position), Some(outcome)) = (positions.get_mut(index), opening.outcomes.get_mut(index))
        {
            *position = Position { subscription: Some(key), cursor: start.map(|(cursor, _)| cursor) };
            *outcome = (label, Some(Ok(start)));
        }
    }

    /// A temporary failure of one channel makes the client retry all, because it could not retry that one alone.
    pub(super) fn refuse_position(&mut self, index: usize, problem: Problem) {
        if problem.is_temporary() {
            return self.end(Ending::Refuse(problem));
        }
        let opening = self.client.stream.as_mut().and_then(|stream| stream.opening.as_mut());
        if let Some((_, outcome)) = opening.and_then(|opening| opening.outcomes.get_mut(index)) {
            *outcome = Some(Err(problem));
        }
    }

    /// Starts the response if every channel has its outcome.
    pub(super) fn open_if_settled(&mut self) {
        let Some(stream) = self.client.stream.as_mut().filter(|_| self.ending.is_none()) else { return };
        let Some(opening) = stream.opening.as_ref() else { return };
        let Some(outcomes) = opening.outcomes.iter().map(|(_, outcome)| outcome.as_ref()).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        if let (Some(Err(first)), true) = (outcomes.first(), outcomes.iter().all(|outcome| outcome.is_err())) {
            let first = first.clone();
            return self.end(Ending::Refuse(first));
        }
        let Some(opening) = stream.opening.take() else { return };
        let (info, conn) = (self.client.info, self.client.conn());
        self.io.remove_request(conn);
        // A token's end now closes the client instead of failing the request.
        self.watch_user();
        streaming::send_head(self.io, opening.stream, info.sender.form, info.sender.client, None);
        let options =
            ClientOptions { is_stream: true, heartbeat_events: opening.heartbeat_events, ..Default::default() };
        self.io.conns().start_client(conn, info, options);
        self.send_outcomes(&opening.outcomes);
        for (key, piece) in &opening.held {
            self.write_pieces(*key, std::slice::from_ref(piece));
        }
        if self.client.subscriptions.len() == 0 || self.io.is_too_late(conn) {
            self.end(Ending::Close(CloseCode::GOING_AWAY, ""));
        }
        self.arm_timer();
        self.pace();
    }

    fn send_outcomes(&mut self, outcomes: &[(String, Option<Outcome>)]) {
        let results = outcomes.iter().filter_map(|(channel, outcome)| Some((channel.as_str(), outcome.as_ref()?)));
        let (mut out, format) = (BytesMut::new(), self.client.format);
        if let (Format::Events, Some(stream)) = (format, &self.client.stream) {
            out.put_slice(format!("retry: {}\n", streaming::retry_millis(self.io)).as_bytes());
            stream.put_id(&mut out);
            let channels = results.map(|(channel, outcome)| ChannelResult {
                channel,
                start: outcome.as_ref().ok().map(|start| Start::new(*start)),
                failure: outcome.as_ref().err().map(Failure::new),
            });
            Event::OpenAll { hello: self.client.hello(), channels: channels.collect() }.put(&mut out, format);
        } else {
            Event::Hello(self.client.hello()).put(&mut out, format);
            for (channel, outcome) in results {
                let event = match outcome {
                    Ok(start) => Event::Open { id: None, channel, start: Start::new(*start) },
                    Err(problem) => Event::Error { id: None, channel: Some(channel), failure: Failure::new(problem) },
                };
                event.put(&mut out, format);
            }
        }
        self.send_encoded(out.freeze());
    }

    /// Sends events that have no `id`.
    pub(super) fn send_encoded(&mut self, bytes: Bytes) {
        match self.client.stream {
            Some(_) => _ = self.write_pieces(None, &[Piece { bytes, cursor: None }]),
            None => {
                // The client's own messages may be waiting in an open batch.
                self.io.broker.flush(&mut self.io.cx);
                self.io.conns().send(self.client.info.sender.conn, bytes);
            }
        }
    }

    pub(super) fn stream_gap(&mut self, key: Key, cursor: Option<Cursor>, lost: Option<u64>) {
        let Some(channel) = self.client.subscriptions.by_key(key).map(|it| it.label(self.io.cx.config)) else { return };
        let event = Event::Gap { channel: &channel, cursor: cursor.map(|cursor| cursor.to_string()), lost };
        self.write_pieces(Some(key), &[Piece { bytes: event.encode(self.client.format), cursor }]);
    }

    /// Sends a batch of a history. Returns the number of bytes.
    pub(super) fn stream_stored(&mut self, key: Key, batch: &StoredBatch) -> usize {
        let Some(channel) = self.client.subscriptions.by_key(key).map(|it| it.label(self.io.cx.config)) else {
            return 0;
        };
        let pieces = encode(self.client.format, &channel, batch.messages());
        self.io.broker.metrics_mut().messages_out(pieces.len() as u64, batch.frames.len());
        self.write_pieces(Some(key), &pieces)
    }

    /// Sends messages or gaps of the subscription `key`, or other events. Returns the number of bytes.
    pub(super) fn write_pieces(&mut self, key: Option<Key>, pieces: &[Piece]) -> usize {
        let Some(stream) = self.client.stream.as_deref_mut() else { return 0 };
        let bytes = pieces.iter().map(|piece| piece.bytes.len()).sum();
        if let Some(opening) = &mut stream.opening {
            opening.held.extend(pieces.iter().map(|piece| (key, piece.clone())));
            if opening.charge.try_grow(bytes + pieces.len() * size_of::<(Option<Key>, Piece)>()).is_err() {
                let problem = self.io.memory_exhausted();
                self.end(Ending::Refuse(problem));
            } else if opening.charge.bytes()
                > self.io.cx.config.send_buffer_bytes_max.saturating_mul(opening.outcomes.len())
            {
                self.end(Ending::Refuse(took_too_long()));
            }
            return bytes;
        }
        let index = stream.positions.iter().position(|position| key.is_some() && position.subscription == key);
        let (mut parts, mut copied) = (Vec::new(), BytesMut::new());
        for piece in pieces {
            if let Some(position) = index.and_then(|index| stream.positions.get_mut(index)) {
                position.cursor = piece.cursor.or(position.cursor);
            }
            if key.is_some() && self.client.format == Format::Events {
                stream.put_id(&mut copied);
            }
            if piece.bytes.len() < SHARED_MIN {
                copied.put_slice(&piece.bytes);
            } else {
                parts.extend([copied.split().freeze(), piece.bytes.clone()]);
            }
        }
        let (conn, form) = (self.client.conn(), self.client.info.sender.form);
        let length = copied.len() + parts.iter().map(Bytes::len).sum::<usize>();
        if parts.is_empty() {
            parts.push(form.piece(length + 16, |out| out.put_slice(&copied)));
        } else if form.is_in_chunks() {
            copied.put_slice(b"\r\n");
            parts.insert(0, format!("{length:x}\r\n").into());
            parts.push(copied.freeze());
        } else {
            parts.push(copied.freeze());
        }
        parts
            .into_iter()
            .filter(|bytes| !bytes.is_empty())
            .for_each(|bytes| self.io.cx.out.push(Action::Send { conn, bytes }));
        length
    }
}
