//! A message with its metadata, and its encodings as a JSON object and as a Server-Sent Event.

use std::fmt::Write;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use super::events::{DeliveredMessage, escape_line_separators};
use super::frame::{self, OpCode};
use super::meta::MetaRef;
use super::source::Source;
use crate::base::cursor::{Cursor, Gap};

/// How a message object refers to its channel: by name, or else by id. Neither has characters that JSON escapes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Label(Arc<str>);

impl Label {
    pub(crate) fn new(name_or_id: &str) -> Self {
        debug_assert!(name_or_id.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\')));
        Label(name_or_id.into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Appends the `gap` event of a multiplexed connection.
    pub(crate) fn put_gap(&self, out: &mut BytesMut, gap: Gap) {
        let at = gap.cursor.map_or_else(|| "null".to_owned(), |at| format!("\"{at}\""));
        let lost = gap.lost.map_or_else(|| "null".to_owned(), |lost| lost.to_string());
        let rest = gap.translated.map(|cursor| format!(r#","translated":"{cursor}""#)).unwrap_or_default();
        let written = write!(out, r#"{{"event":"gap","channel":"{}","cursor":{at},"lost":{lost}{rest}}}"#, self.0);
        debug_assert!(written.is_ok());
    }
}

/// A message as subscribers see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'m> {
    /// The message's cursor, time, type and payload.
    pub(crate) body: DeliveredMessage<'m>,
    pub(crate) meta: MetaRef<'m>,
    /// The encoded [`Source`] of a feed's record, and otherwise empty.
    pub(crate) source: &'m [u8],
}

/// Iterates over the messages of a batch. `before` is the cursor before the first, if the channel has a history.
#[inline]
pub(crate) fn messages(frames: &[u8], before: Option<Cursor>, time: u64) -> impl Iterator<Item = Message<'_>> {
    let mut cursor = before;
    frame::annotated(frames).map(move |(annotation, opcode, payload)| {
        if let Some(cursor) = &mut cursor {
            cursor.offset += 1;
        }
        Message {
            body: DeliveredMessage { cursor, time, opcode, payload },
            meta: MetaRef::decode(annotation),
            source: annotation[2],
        }
    })
}

/// Iterates over the messages of consecutive batches of a history, each given with its time.
pub(crate) fn stored_messages<'m>(
    before: Cursor,
    batches: impl Iterator<Item = (u64, &'m [u8])>,
) -> impl Iterator<Item = Message<'m>> {
    let all = batches.flat_map(|(time, frames)| messages(frames, None, time));
    all.zip(before.offset + 1..).map(move |(mut message, offset)| {
        message.body.cursor = Some(Cursor { offset, ..before });
        message
    })
}

impl<'m> Message<'m> {
    #[inline]
    pub(crate) fn source(&self) -> Option<Source<'m>> {
        Source::decode(self.source)
    }

    /// Appends `{"cursor","time","type","data","user","name","source"}`.
    pub(crate) fn put_object(&self, out: &mut BytesMut) {
        out.put_u8(b'{');
        self.put_rest(out);
    }

    /// Appends the same object with `channel` as its first field.
    pub(crate) fn put_tagged(&self, out: &mut BytesMut, channel: &Label) {
        out.put_slice(b"{\"channel\":\"");
        out.put_slice(channel.0.as_bytes());
        out.put_slice(b"\",");
        self.put_rest(out);
    }

    /// Appends the same object with `channel` and `match`, which have no characters that JSON escapes.
    pub(crate) fn put_matched(&self, out: &mut BytesMut, channel: &str, pattern: &str) {
        for part in ["{\"channel\":\"", channel, "\",\"match\":\"", pattern, "\","] {
            out.put_slice(part.as_bytes());
        }
        self.put_rest(out);
    }

    /// Like [`Message::put_matched`], as a line.
    pub(crate) fn put_matched_line(&self, out: &mut BytesMut, channel: &str, pattern: &str) {
        let start = out.len();
        self.put_matched(out, channel, pattern);
        escape_line_separators(out, start);
        out.put_u8(b'\n');
    }

    /// Appends the same object without its opening brace.
    pub(crate) fn put_rest(&self, out: &mut BytesMut) {
        self.body.put_members(out);
        self.meta.put_members(out);
        if let Some(source) = self.source() {
            source.put_member(out);
        }
        out.put_u8(b'}');
    }

    /// Appends the object as a line, which contains no Unicode line separator.
    pub(crate) fn put_line(&self, out: &mut BytesMut, channel: Option<&Label>) {
        let start = out.len();
        match channel {
            Some(channel) => self.put_tagged(out, channel),
            None => self.put_object(out),
        }
        escape_line_separators(out, start);
        out.put_u8(b'\n');
    }

    /// Appends an event. Only a `wrs.json` event, which `as_json` forces, shows the metadata.
    #[inline]
    pub(crate) fn put_event(&self, out: &mut BytesMut, as_json: bool) {
        self.body.put_event(out, as_json, |out| self.put_line(out, None));
    }

    /// Appends an event whose type is the message's name, where [`Message::put_event`] would write an unnamed one.
    pub(crate) fn put_named_event(&self, out: &mut BytesMut) {
        let is_unnamed = || self.body.opcode != OpCode::Binary && !self.body.needs_json();
        if let Some(name) = self.meta.name.filter(|_| is_unnamed()) {
            out.put_slice(b"event: ");
            out.put_slice(name.as_bytes());
            out.put_u8(b'\n');
        }
        self.put_event(out, false);
    }

    /// Appends an event in which each CRLF and CR of a text has become LF, so that it never needs the type `wrs.json`.
    pub(crate) fn put_text_event(&self, out: &mut BytesMut, is_named: bool) {
        let normalized = self.body.needs_json().then(|| normalize_line_ends(self.body.payload));
        let payload = normalized.as_deref().unwrap_or(self.body.payload);
        let message = Message { body: DeliveredMessage { payload, ..self.body }, ..*self };
        if is_named { message.put_named_event(out) } else { message.put_event(out, false) }
    }
}

fn normalize_line_ends(text: &[u8]) -> Vec<u8> {
    let mut parts = text.split(|byte| *byte == b'\r');
    let mut normalized = Vec::with_capacity(text.len());
    normalized.extend_from_slice(parts.next().unwrap_or_default());
    for part in parts {
        normalized.push(b'\n');
        normalized.extend_from_slice(part.strip_prefix(b"\n").unwrap_or(part));
    }
    normalized
}
