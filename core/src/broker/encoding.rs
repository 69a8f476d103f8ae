//! How a receiver wants its messages written.
//!
//! Messages travel as *runs*: server frames of a WebSocket, one after another, as one read brought them. Where a receiver wants
//! another form, the run is written anew, once for all who want it alike.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::base::cursor::Cursor;
use crate::base::time::Time;
use crate::wire::deflate::{Deflate, Window};
use crate::wire::events::{Note, Told, put_quoted};
use crate::wire::frame;
use crate::wire::http::put_chunk;

/// What a receiver can read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Form {
    /// Server frames (RFC 6455), as runs are kept.
    Frames,
    /// Server frames whose payloads are compressed with this window (RFC 7692).
    Deflated(Window),
    /// Server frames that begin with the message's cursor and a line feed.
    Numbered,
    /// Server-Sent Events.
    Events {
        /// Whether each is the JSON object of a poll, whatever it holds.
        json: bool,
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// JSON objects, one a line.
    Lines {
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// Texts within JSON, one a line, as clients of SockJS read them.
    Quoted {
        /// See [`Form::is_in_chunks`].
        in_chunks: bool,
    },
    /// As they are, but not to a socket: a request over HTTP takes one message and is answered with it.
    Held,
}

impl Form {
    /// What a reader is told beside messages. Returns `None` if it can be told nothing: plain frames are messages.
    pub fn note(self, note: Note, retry: Option<u64>) -> Option<Bytes> {
        if matches!(self, Form::Frames | Form::Deflated(_) | Form::Held) {
            return None;
        }
        let mut written = BytesMut::with_capacity(96);
        match self {
            Form::Events { .. } => note.put_event(&mut written, retry),
            Form::Lines { .. } => note.put_line(&mut written),
            Form::Quoted { .. } => note.put_quoted(&mut written),
            _ => note.put_frame(&mut written),
        }
        (!written.is_empty()).then(|| self.piece(written.len(), |out| out.extend_from_slice(&written)))
    }

    /// Whether it is the body of an answer.
    pub fn is_stream(self) -> bool {
        matches!(self, Form::Events { .. } | Form::Lines { .. } | Form::Quoted { .. })
    }

    /// Whether its bytes go in chunks (RFC 9112 §7.1), as HTTP/1.1 has them. Many libraries gather a body without chunks until so many
    /// bytes have come, but hand on each chunk at once.
    pub fn is_in_chunks(self) -> bool {
        matches!(
            self,
            Form::Events { in_chunks: true, .. } | Form::Lines { in_chunks: true } | Form::Quoted { in_chunks: true }
        )
    }

    /// What `write` writes, as it goes to the socket; about so many bytes.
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

/// What is known of a run beside its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// Its channel keeps nothing: what it brings is of now.
    Passing,
    /// It is in its channel's history.
    Kept {
        /// The place before its first message.
        before: Cursor,
        /// When it was taken in, in milliseconds since 1970.
        time: u64,
    },
}

/// Writes runs in other forms. A shard has one, because a compressor is large.
#[derive(Default)]
pub struct Scribe {
    /// Now.
    pub now: Time,
    /// A moment, and what had passed then since 1970-01-01T00:00:00Z.
    clock: (Time, Duration),
    deflate: Deflate,
}

impl Scribe {
    /// A scribe that has written nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// So much has passed by now since 1970-01-01T00:00:00Z.
    pub fn set_clock(&mut self, since_epoch: Duration) {
        self.clock = (self.now, since_epoch);
    }

    /// Milliseconds since 1970 by now; 0 where the time of day was never told.
    pub fn millis(&self) -> u64 {
        let (told, since_epoch) = self.clock;
        if since_epoch.is_zero() {
            return 0;
        }
        u64::try_from((since_epoch + self.now.since(told)).as_millis()).unwrap_or(u64::MAX)
    }

    /// Writes a run anew for a receiver that wants another form.
    #[inline]
    pub fn write(&mut self, run: &mut Bytes, form: Form, place: Place) {
        if form != Form::Frames {
            *run = self.rewrite(run, form, place);
        }
    }

    #[cold]
    fn rewrite(&mut self, run: &Bytes, form: Form, place: Place) -> Bytes {
        if let Form::Deflated(window) = form {
            let mut out = BytesMut::with_capacity(run.len());
            for (opcode, payload) in frame::own(run) {
                self.deflate.encode(&mut out, opcode, window, payload);
            }
            return out.freeze();
        }
        let (mut cursor, time) = match place {
            Place::Passing => (None, self.millis()),
            Place::Kept { before, time } => (Some(before), time),
        };
        form.piece(run.len(), |out| {
            for (opcode, payload) in frame::own(run) {
                if let Some(cursor) = &mut cursor {
                    cursor.offset += 1;
                }
                let told = Told { cursor, time, opcode, payload };
                match form {
                    Form::Numbered => told.put_frame(out),
                    Form::Events { json, .. } => told.put_event(out, json),
                    Form::Lines { .. } => told.put_line(out),
                    Form::Quoted { .. } => put_quoted(out, payload),
                    Form::Frames | Form::Deflated(_) | Form::Held => {}
                }
            }
        })
    }

    /// A run for many receivers.
    pub fn copies<'a>(&'a mut self, run: &'a Bytes, place: Place) -> Copies<'a> {
        Copies { scribe: self, run, place, written: BTreeMap::new() }
    }
}

/// One run in every form that has been asked for.
pub struct Copies<'a> {
    scribe: &'a mut Scribe,
    run: &'a Bytes,
    place: Place,
    written: BTreeMap<Form, Bytes>,
}

impl Copies<'_> {
    /// The run in this form. Whoever wants the same form shares its bytes.
    #[inline]
    pub fn get(&mut self, form: Form) -> Bytes {
        match form {
            Form::Frames => self.run.clone(),
            _ => self.written.entry(form).or_insert_with(|| self.scribe.rewrite(self.run, form, self.place)).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::OpCode;

    #[test]
    fn receivers_that_want_the_same_form_share_its_bytes() {
        let mut run = BytesMut::new();
        (0..2).for_each(|_| frame::encode(&mut run, OpCode::Text, &[b'a'; 200]));
        let run = run.freeze();
        let mut scribe = Scribe::new();
        let mut copies = scribe.copies(&run, Place::Passing);
        let (small, large) = (Form::Deflated(Window::MIN), Form::Deflated(Window::MAX));
        assert_eq!(copies.get(Form::Frames).as_ptr(), run.as_ptr());
        assert_eq!(copies.get(small).as_ptr(), copies.get(small).as_ptr());
        assert_ne!(copies.get(small).as_ptr(), copies.get(large).as_ptr());
        let shared = copies.get(large);
        assert!(shared.len() < run.len() / 4);
        let mut own = run;
        scribe.write(&mut own, large, Place::Passing);
        assert_eq!(own, shared);
    }
    #[test]
    fn a_run_is_numbered_from_its_place() {
        let mut run = BytesMut::new();
        [&b"a"[..], b"b"].iter().for_each(|payload| frame::encode(&mut run, OpCode::Text, payload));
        let before = Cursor::parse("q8Zt1LmC-9").unwrap();
        let run = run.freeze();
        let written = |in_chunks| {
            let mut events = run.clone();
            Scribe::new().write(&mut events, Form::Events { json: false, in_chunks }, Place::Kept { before, time: 1 });
            String::from_utf8(events.to_vec()).unwrap()
        };
        let events = "id: q8Zt1LmC-10\ndata: a\n\nid: q8Zt1LmC-11\ndata: b\n\n";
        assert_eq!(written(false), events);
        assert_eq!(written(true), format!("{:08x}\r\n{events}\r\n", events.len()), "a run is one chunk");
    }
}
