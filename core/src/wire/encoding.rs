//! Encodes messages for subscribers.
//!
//! A batch travels as consecutive WebSocket server frames. It is re-encoded once for each other encoding that its
//! subscribers use.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::base::cursor::Cursor;
use crate::base::time::Time;
use crate::wire::deflate::{Deflate, Window};
use crate::wire::events::{Note, Told, put_quoted};
use crate::wire::frame;
use crate::wire::http::put_chunk;

/// A subscriber's encoding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Form {
    /// WebSocket server frames (RFC 6455), the native format of a batch.
    Frames,
    /// Server frames compressed with this window (RFC 7692).
    Deflated(Window),
    /// Server frames whose payload is prefixed with the cursor and a newline.
    Numbered,
    /// Server-Sent Events.
    Events {
        /// Whether every event is a JSON object as in a poll response, regardless of its content.
        json: bool,
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// Newline-delimited JSON objects.
    Lines {
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// Newline-delimited JSON-quoted text, as SockJS clients expect.
    Quoted {
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// Unchanged frames that are handed to a pending request as its response, instead of being written to a socket.
    Held,
}

impl Form {
    /// Encodes a control message. Returns `None` if this encoding cannot distinguish one from data.
    pub fn note(self, note: Note, retry: Option<u64>) -> Option<Bytes> {
        if matches!(self, Form::Frames | Form::Deflated(_) | Form::Held) {
            return None;
        }
        let mut encoded = BytesMut::with_capacity(96);
        match self {
            Form::Events { .. } => note.put_event(&mut encoded, retry),
            Form::Lines { .. } => note.put_line(&mut encoded),
            Form::Quoted { .. } => note.put_quoted(&mut encoded),
            _ => note.put_frame(&mut encoded),
        }
        (!encoded.is_empty()).then(|| self.piece(encoded.len(), |out| out.extend_from_slice(&encoded)))
    }

    /// Returns whether messages are streamed in an HTTP response body.
    pub fn is_stream(self) -> bool {
        matches!(self, Form::Events { .. } | Form::Lines { .. } | Form::Quoted { .. })
    }

    /// Returns whether chunked transfer coding (RFC 9112 §7.1) is used. Many HTTP libraries buffer an unchunked body,
    /// but yield each chunk immediately.
    pub fn is_in_chunks(self) -> bool {
        matches!(
            self,
            Form::Events { in_chunks: true, .. } | Form::Lines { in_chunks: true } | Form::Quoted { in_chunks: true }
        )
    }

    /// Returns the output of `write`, as a chunk if this encoding is chunked. `bytes` is a capacity hint.
    pub fn piece(self, bytes: usize, write: impl FnOnce(&mut BytesMut)) -> Bytes {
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
pub enum Place {
    /// The channel has no history. Messages are stamped with the current time.
    Passing,
    /// The batch is stored in the history.
    Kept {
        /// The cursor before its first message.
        before: Cursor,
        /// When it was published, in milliseconds since the Unix epoch.
        time: u64,
    },
}

/// The batch encoder. Each shard has only one, because a compressor is large.
#[derive(Default)]
pub struct Scribe {
    /// The current time.
    pub now: Time,
    /// A monotonic time and the Unix time it corresponds to.
    clock: (Time, Duration),
    deflate: Deflate,
}

impl Scribe {
    /// Creates an encoder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the current Unix time.
    pub fn set_clock(&mut self, since_epoch: Duration) {
        self.clock = (self.now, since_epoch);
    }

    /// Returns the current Unix time in milliseconds, or 0 if the clock was never set.
    pub fn millis(&self) -> u64 {
        let (set_at, since_epoch) = self.clock;
        if since_epoch.is_zero() {
            return 0;
        }
        u64::try_from((since_epoch + self.now.since(set_at)).as_millis()).unwrap_or(u64::MAX)
    }

    /// Re-encodes a batch in place for one subscriber.
    #[inline]
    pub fn write(&mut self, batch: &mut Bytes, form: Form, place: Place) {
        if form != Form::Frames {
            *batch = self.encode(batch, form, place);
        }
    }

    #[cold]
    fn encode(&mut self, batch: &Bytes, form: Form, place: Place) -> Bytes {
        if let Form::Deflated(window) = form {
            let mut out = BytesMut::with_capacity(batch.len());
            for (opcode, payload) in frame::own(batch) {
                self.deflate.encode(&mut out, opcode, window, payload);
            }
            return out.freeze();
        }
        let (mut cursor, time) = match place {
            Place::Passing => (None, self.millis()),
            Place::Kept { before, time } => (Some(before), time),
        };
        form.piece(batch.len(), |out| {
            for (opcode, payload) in frame::own(batch) {
                if let Some(cursor) = &mut cursor {
                    cursor.offset += 1;
                }
                let message = Told { cursor, time, opcode, payload };
                match form {
                    Form::Numbered => message.put_frame(out),
                    Form::Events { json, .. } => message.put_event(out, json),
                    Form::Lines { .. } => message.put_line(out),
                    Form::Quoted { .. } => put_quoted(out, payload),
                    Form::Frames | Form::Deflated(_) | Form::Held => {}
                }
            }
        })
    }

    /// Prepares a batch for encoding for many subscribers.
    pub fn copies<'a>(&'a mut self, batch: &'a Bytes, place: Place) -> Copies<'a> {
        Copies { encoder: self, batch, place, first: None, others: BTreeMap::new() }
    }
}

/// A cache of one batch in each encoding requested so far.
pub struct Copies<'a> {
    encoder: &'a mut Scribe,
    batch: &'a Bytes,
    place: Place,
    /// Most channels have subscribers in one encoding only.
    first: Option<(Form, Bytes)>,
    others: BTreeMap<Form, Bytes>,
}

impl Copies<'_> {
    /// Returns the batch in an encoding. Subscribers with the same encoding share the bytes.
    #[inline]
    pub fn get(&mut self, form: Form) -> Bytes {
        match &self.first {
            _ if form == Form::Frames => self.batch.clone(),
            Some((first, encoded)) if *first == form => encoded.clone(),
            _ => self.get_other(form),
        }
    }

    #[inline(never)]
    fn get_other(&mut self, form: Form) -> Bytes {
        let mut encode = || self.encoder.encode(self.batch, form, self.place);
        match self.first {
            None => self.first.insert((form, encode())).1.clone(),
            Some(_) => self.others.entry(form).or_insert_with(encode).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::OpCode;

    #[test]
    fn subscribers_with_the_same_encoding_share_bytes() {
        let mut batch = BytesMut::new();
        (0..2).for_each(|_| frame::encode(&mut batch, OpCode::Text, &[b'a'; 200]));
        let batch = batch.freeze();
        let mut encoder = Scribe::new();
        let mut copies = encoder.copies(&batch, Place::Passing);
        let (small, large) = (Form::Deflated(Window::MIN), Form::Deflated(Window::MAX));
        assert_eq!(copies.get(Form::Frames).as_ptr(), batch.as_ptr());
        assert_eq!(copies.get(small).as_ptr(), copies.get(small).as_ptr());
        assert_ne!(copies.get(small).as_ptr(), copies.get(large).as_ptr());
        let shared = copies.get(large);
        assert!(shared.len() < batch.len() / 4);
        let mut own = batch;
        encoder.write(&mut own, large, Place::Passing);
        assert_eq!(own, shared);
    }
    #[test]
    fn cursors_continue_from_the_position_of_the_batch() {
        let mut batch = BytesMut::new();
        [&b"a"[..], b"b"].iter().for_each(|payload| frame::encode(&mut batch, OpCode::Text, payload));
        let before = Cursor::parse("q8Zt1LmC-9").unwrap();
        let batch = batch.freeze();
        let encoded = |in_chunks| {
            let mut events = batch.clone();
            Scribe::new().write(&mut events, Form::Events { json: false, in_chunks }, Place::Kept { before, time: 1 });
            String::from_utf8(events.to_vec()).unwrap()
        };
        let events = "id: q8Zt1LmC-10\ndata: a\n\nid: q8Zt1LmC-11\ndata: b\n\n";
        assert_eq!(encoded(false), events);
        assert_eq!(encoded(true), format!("{:08x}\r\n{events}\r\n", events.len()), "a batch is one chunk");
    }
}
