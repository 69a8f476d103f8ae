//! Encodes messages for subscribers.
//!
//! A batch travels as consecutive WebSocket server frames. It is re-encoded once for each other encoding that its
//! subscribers use.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::base::cursor::{Cursor, Gap};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::codec::deflate::{Deflate, Effort, Window};
use crate::codec::events::{Note, NoteFields, put_quoted};
use crate::codec::frame::{self, OpCode};
use crate::codec::grpc::Variant;
use crate::codec::http::put_chunk;
use crate::codec::meta;
use crate::codec::object::{self, Label};

/// A subscriber's encoding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Encoding {
    /// WebSocket server frames (RFC 6455), the native format of a batch.
    Frames,
    /// Server frames compressed with this window (RFC 7692).
    Deflated(Window),
    /// Server frames whose payload is prefixed with the cursor and a newline.
    Numbered,
    /// WebSocket text frames, each with a JSON object that names its channel.
    Tagged,
    /// Server-Sent Events.
    Events {
        /// What an event's type and data are.
        format: EventFormat,
        /// See [`Encoding::is_in_chunks`].
        in_chunks: bool,
    },
    /// The control messages of a gRPC stream. Its adapter encodes the messages.
    Grpc {
        /// The kind of gRPC.
        variant: Variant,
        /// See [`Encoding::is_in_chunks`].
        in_chunks: bool,
    },
    /// Newline-delimited JSON objects.
    Lines {
        /// See [`Encoding::is_in_chunks`].
        in_chunks: bool,
    },
    /// Newline-delimited JSON-quoted text, as SockJS clients expect.
    Quoted {
        /// See [`Encoding::is_in_chunks`].
        in_chunks: bool,
    },
    /// Unchanged frames that are handed to a pending request as its response, instead of being written to a socket.
    Held,
}

/// How a message becomes a Server-Sent Event. The parameter `format` selects it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EventFormat {
    /// Text with a carriage return arrives unchanged, as a `wrs.json` event.
    Plain,
    /// Each event is the JSON object of a poll.
    Json,
    /// A message's name is the type of its event.
    Named,
    /// The default. Line ends are normalized, so that `onmessage` sees all text.
    Text,
    /// `Named` and `Text` together.
    NamedText,
}

impl Encoding {
    pub(crate) fn grpc_variant(self) -> Option<Variant> {
        if let Encoding::Grpc { variant, .. } = self { Some(variant) } else { None }
    }

    /// Returns whether messages name their channel, so that the encoder needs its label.
    #[inline]
    pub(crate) fn is_tagged(self) -> bool {
        self == Encoding::Tagged
    }

    /// Encodes a control message. Returns `None` if this encoding cannot distinguish one from data.
    pub(crate) fn note(self, note: Note, retry: Option<u64>) -> Option<Bytes> {
        self.note_with(note, retry, NoteFields::default())
    }

    /// Like [`Encoding::note`], with further fields.
    pub(crate) fn note_with(self, note: Note, retry: Option<u64>, fields: NoteFields) -> Option<Bytes> {
        if matches!(self, Encoding::Frames | Encoding::Tagged | Encoding::Deflated(_) | Encoding::Held) {
            return None;
        }
        let mut encoded = BytesMut::with_capacity(96);
        match self {
            Encoding::Events { .. } => note.put_event(&mut encoded, retry, fields),
            Encoding::Lines { .. } | Encoding::Grpc { .. } => note.put_line(&mut encoded, fields),
            Encoding::Quoted { .. } => note.put_quoted(&mut encoded),
            _ => note.put_frame(&mut encoded, fields),
        }
        if let Some(variant) = self.grpc_variant() {
            let line = encoded.split();
            variant.put_notice(&mut encoded, note.name(), line.trim_ascii_end());
        }
        (!encoded.is_empty()).then(|| self.piece(encoded.len(), |out| out.extend_from_slice(&encoded)))
    }

    /// Returns whether messages are streamed in an HTTP response body.
    pub(crate) fn is_stream(self) -> bool {
        matches!(
            self,
            Encoding::Events { .. } | Encoding::Grpc { .. } | Encoding::Lines { .. } | Encoding::Quoted { .. }
        )
    }

    /// Returns whether chunked transfer coding (RFC 9112 §7.1) is used. Many HTTP libraries buffer an unchunked body,
    /// but yield each chunk immediately.
    pub(crate) fn is_in_chunks(self) -> bool {
        matches!(
            self,
            Encoding::Events { in_chunks: true, .. }
                | Encoding::Grpc { in_chunks: true, .. }
                | Encoding::Lines { in_chunks: true }
                | Encoding::Quoted { in_chunks: true }
        )
    }

    /// Returns the output of `write`, as a chunk if this encoding is chunked. `bytes` is a capacity hint.
    pub(crate) fn piece(self, bytes: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut out = BytesMut::with_capacity(bytes);
        if self.is_in_chunks() {
            put_chunk(&mut out, write)
        } else {
            write(&mut out)
        }
        out.freeze()
    }
}

/// A batch's position in its channel's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HistoryPosition {
    /// The channel has no history. Messages are stamped with the current time.
    Unstored,
    /// The batch is stored in the history.
    Stored {
        /// The cursor before its first message.
        before: Cursor,
        /// When it was published, in milliseconds since the Unix epoch.
        time: u64,
    },
}

/// The batch encoder. Each shard has only one, because a compressor is large.
#[derive(Default)]
pub(crate) struct Encoder {
    /// The current time.
    pub now: Time,
    /// A monotonic time and the Unix time it corresponds to.
    clock: (Time, Duration),
    deflate: Deflate,
    /// The label of each channel that has had a subscriber with the tagged encoding on this shard.
    labels: BTreeMap<ChannelId, Label>,
}

impl Encoder {
    /// Creates an encoder.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Sets the current Unix time.
    pub(crate) fn set_clock(&mut self, since_epoch: Duration) {
        self.clock = (self.now, since_epoch);
    }

    /// Returns the current Unix time in milliseconds, or 0 if the clock was never set.
    pub(crate) fn millis(&self) -> u64 {
        let (set_at, since_epoch) = self.clock;
        if since_epoch.is_zero() {
            return 0;
        }
        u64::try_from((since_epoch + self.now.since(set_at)).as_millis()).unwrap_or(u64::MAX)
    }

    /// Re-encodes a batch in place for one subscriber. The tagged encoding needs the channel.
    #[inline]
    pub(crate) fn write(
        &mut self,
        channel: Option<&ChannelId>,
        batch: &mut Bytes,
        encoding: Encoding,
        position: HistoryPosition,
    ) {
        if encoding != Encoding::Frames || frame::is_annotated(batch) {
            *batch = self.encode(channel, batch, encoding, position, 1);
        }
    }

    /// Like [`Encoder::write`], for a batch without a cursor that was held since `millis`.
    pub(crate) fn write_delayed(&mut self, channel: &ChannelId, batch: &mut Bytes, encoding: Encoding, millis: u64) {
        let clock = std::mem::replace(&mut self.clock, (self.now, Duration::from_millis(millis)));
        self.write(Some(channel), batch, encoding, HistoryPosition::Unstored);
        self.clock = clock;
    }

    /// Stores a channel's label for the tagged encoding, unless it is known already.
    pub(crate) fn add_label(&mut self, channel: ChannelId, label: impl FnOnce() -> Label) {
        self.labels.entry(channel).or_insert_with(label);
    }

    /// Drops the label of a channel.
    pub(crate) fn remove_label(&mut self, channel: ChannelId) {
        self.labels.remove(&channel);
    }

    pub(crate) fn take_labels(&mut self) -> BTreeMap<ChannelId, Label> {
        std::mem::take(&mut self.labels)
    }

    /// Encodes the report that messages are missing. Returns `None` if the encoding has none.
    pub(crate) fn gap(&self, channel: ChannelId, encoding: Encoding, gap: Gap) -> Option<Bytes> {
        if !encoding.is_tagged() {
            let fields = NoteFields { translated: gap.translated, ..NoteFields::default() };
            return encoding.note_with(Note::Gap(gap.cursor, gap.lost), None, fields);
        }
        let mut object = BytesMut::new();
        self.labels.get(&channel)?.put_gap(&mut object, gap);
        Some(frame::text_frame(&object))
    }

    #[cold]
    fn encode(
        &mut self,
        channel: Option<&ChannelId>,
        batch: &Bytes,
        encoding: Encoding,
        position: HistoryPosition,
        recipients: usize,
    ) -> Bytes {
        if encoding == Encoding::Frames {
            return meta::strip(batch);
        }
        if let Encoding::Deflated(window) = encoding {
            let (mut out, effort) = (BytesMut::with_capacity(batch.len()), Effort::of(recipients, batch.len()));
            for (opcode, payload) in frame::own(batch) {
                self.deflate.encode_with(effort, &mut out, opcode, window, payload);
            }
            return out.freeze();
        }
        let (before, time) = match position {
            HistoryPosition::Unstored => (None, self.millis()),
            HistoryPosition::Stored { before, time } => (Some(before), time),
        };
        let messages = object::messages(batch, before, time);
        if encoding.is_tagged() {
            let label = channel.and_then(|channel| self.labels.get(channel));
            return encode_tagged(label, batch, messages);
        }
        encoding.piece(batch.len(), |out| {
            for message in messages {
                match encoding {
                    Encoding::Numbered => message.body.put_frame(out),
                    Encoding::Events { format, .. } => match format {
                        EventFormat::Plain | EventFormat::Json => message.put_event(out, format == EventFormat::Json),
                        EventFormat::Named => message.put_named_event(out),
                        EventFormat::Text | EventFormat::NamedText => {
                            message.put_text_event(out, format == EventFormat::NamedText)
                        }
                    },
                    Encoding::Lines { .. } => message.put_line(out, None),
                    Encoding::Quoted { .. } => put_quoted(out, message.body.payload),
                    Encoding::Frames
                    | Encoding::Deflated(_)
                    | Encoding::Tagged
                    | Encoding::Grpc { .. }
                    | Encoding::Held => {}
                }
            }
        })
    }

    /// Prepares a batch for encoding for many subscribers. The tagged encoding needs the channel, and the number of
    /// `recipients` sets the compression level.
    #[inline]
    pub(crate) fn cache<'a>(
        &'a mut self,
        channel: Option<&'a ChannelId>,
        batch: &'a Bytes,
        position: HistoryPosition,
        recipients: usize,
    ) -> EncodingCache<'a> {
        EncodingCache { encoder: self, channel, batch, position, recipients, first: None, others: None }
    }
}

/// Encodes messages as objects that name their channel. Without a label, they omit `channel`.
#[inline(never)]
fn encode_tagged<'m>(
    label: Option<&Label>,
    batch: &[u8],
    messages: impl Iterator<Item = object::Message<'m>>,
) -> Bytes {
    /// The usual size of the JSON fields other than the label and the payload.
    const MEMBERS_BYTES: usize = 112;
    let overhead = MEMBERS_BYTES + label.map_or(0, |label| label.as_str().len());
    let mut out = BytesMut::with_capacity(batch.len() + batch.len() / 8 + frame::count(batch) * overhead);
    // A frame's header depends on the length of the object.
    let mut object = BytesMut::with_capacity(2 * overhead);
    for message in messages {
        object.clear();
        match label {
            Some(label) => message.put_tagged(&mut object, label),
            None => message.put_object(&mut object),
        }
        frame::encode(&mut out, OpCode::Text, &object);
    }
    out.freeze()
}

/// A cache of one batch in each encoding requested so far.
pub(crate) struct EncodingCache<'a> {
    encoder: &'a mut Encoder,
    channel: Option<&'a ChannelId>,
    batch: &'a Bytes,
    position: HistoryPosition,
    recipients: usize,
    /// Most channels have subscribers in one encoding only.
    first: Option<(Encoding, Bytes)>,
    /// Dropping even an empty map would cost each batch about 50 instructions.
    others: Option<BTreeMap<Encoding, Bytes>>,
}

impl EncodingCache<'_> {
    /// Returns the batch in an encoding. Subscribers with the same encoding share the bytes.
    #[inline]
    pub(crate) fn get(&mut self, encoding: Encoding) -> Bytes {
        match &self.first {
            Some((first, encoded)) if *first == encoding => encoded.clone(),
            _ if encoding == Encoding::Frames && !frame::is_annotated(self.batch) => self.batch.clone(),
            _ => self.get_other(encoding),
        }
    }

    #[inline(never)]
    fn get_other(&mut self, encoding: Encoding) -> Bytes {
        let mut encode = || self.encoder.encode(self.channel, self.batch, encoding, self.position, self.recipients);
        match self.first {
            None => self.first.insert((encoding, encode())).1.clone(),
            Some(_) => self.others.get_or_insert_default().entry(encoding).or_insert_with(encode).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_with_the_same_encoding_share_bytes() {
        let mut batch = BytesMut::new();
        for _ in 0..2 {
            frame::encode(&mut batch, OpCode::Text, &[b'a'; 200]);
        }
        let batch = batch.freeze();
        let mut encoder = Encoder::new();
        let mut cache = encoder.cache(None, &batch, HistoryPosition::Unstored, 1);
        let (small, large) = (Encoding::Deflated(Window::MIN), Encoding::Deflated(Window::MAX));
        assert_eq!(cache.get(Encoding::Frames).as_ptr(), batch.as_ptr());
        assert_eq!(cache.get(small).as_ptr(), cache.get(small).as_ptr());
        assert_ne!(cache.get(small).as_ptr(), cache.get(large).as_ptr());
        let shared = cache.get(large);
        assert!(shared.len() < batch.len() / 4);
        let mut own = batch;
        encoder.write(None, &mut own, large, HistoryPosition::Unstored);
        assert_eq!(own, shared);
    }
    #[test]
    fn cursors_continue_from_the_position_of_the_batch() {
        let mut batch = BytesMut::new();
        for payload in [&b"a"[..], b"b"] {
            frame::encode(&mut batch, OpCode::Text, payload);
        }
        let before = Cursor::parse("q8Zt1LmC-9").unwrap();
        let batch = batch.freeze();
        let encoded = |in_chunks| {
            let mut events = batch.clone();
            Encoder::new().write(
                None,
                &mut events,
                Encoding::Events { format: EventFormat::Plain, in_chunks },
                HistoryPosition::Stored { before, time: 1 },
            );
            String::from_utf8(events.to_vec()).unwrap()
        };
        let events = "id: q8Zt1LmC-10\ndata: a\n\nid: q8Zt1LmC-11\ndata: b\n\n";
        assert_eq!(encoded(false), events);
        assert_eq!(encoded(true), format!("{:08x}\r\n{events}\r\n", events.len()), "a batch is one chunk");
    }
}
