//! Encodes the body of a streaming response with many channels (`GET /events` and `GET /stream`).
//!
//! In Server-Sent Events, every message and gap has an `id` with one cursor per channel, from which the client resumes. Only the `id` is
//! encoded per reader. The rest, a `Piece`, is shared.

use std::fmt::Write;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::cursor::Cursor;
use crate::broker::bus::interface::Key;
use crate::codec::encoding::Encoding;
use crate::codec::object::Message;

/// Output of at least this size is shared between readers. Anything shorter is cheaper to copy.
const SHARED_MIN: usize = 1 << 10;
/// The room for the size line and the end of a chunk.
const CHUNK_OVERHEAD: usize = 16;

/// An encoded message or event, without its `id` and without chunk framing.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub(super) bytes: Bytes,
    /// The channel's cursor after this piece.
    pub(super) cursor: Option<Cursor>,
}

/// Encodes the messages of a batch into one buffer with `put`. Returns one piece for all, or with `is_split` one for each.
pub(super) fn encode<'m>(
    messages: impl Iterator<Item = Message<'m>>,
    is_split: bool,
    put: impl Fn(&mut BytesMut, &Message),
) -> Vec<Piece> {
    let (mut out, mut ends) = (BytesMut::new(), Vec::new());
    for message in messages {
        put(&mut out, &message);
        if !is_split {
            ends.clear();
        }
        ends.push((out.len(), message.body.cursor));
    }
    let (out, mut start) = (out.freeze(), 0);
    ends.into_iter()
        .map(|(end, cursor)| Piece { bytes: out.slice(std::mem::replace(&mut start, end)..end), cursor })
        .collect()
}

/// One entry of the URL's `channels`.
#[derive(Debug)]
struct Position {
    subscription: Option<Key>,
    cursor: Option<Cursor>,
    /// For a wildcard, which has no cursor: whether it starts with a snapshot.
    wildcard: Option<bool>,
}

/// Where a reader is in each of its channels.
#[derive(Debug)]
pub(super) struct Positions(Box<[Position]>);

impl Positions {
    pub(super) fn new(cursors: impl Iterator<Item = Option<Cursor>>) -> Self {
        Positions(cursors.map(|cursor| Position { subscription: None, cursor, wildcard: None }).collect())
    }

    pub(super) fn subscribe(&mut self, index: usize, key: Key, cursor: Option<Cursor>) {
        if let Some(position) = self.0.get_mut(index) {
            position.subscription = Some(key);
            position.cursor = cursor;
        }
    }

    pub(super) fn set_wildcard(&mut self, index: usize, has_snapshot: bool) {
        if let Some(position) = self.0.get_mut(index) {
            position.wildcard = Some(has_snapshot);
        }
    }

    fn index_of(&self, key: Key) -> Option<usize> {
        self.0.iter().position(|position| position.subscription == Some(key))
    }

    pub(super) fn advance(&mut self, key: Key, cursor: Cursor) {
        if let Some(position) = self.index_of(key).and_then(|index| self.0.get_mut(index)) {
            position.cursor = Some(cursor);
        }
    }

    /// The index of a subscription and the current `id`. Readers for which both are equal get the same bytes for its messages.
    pub(super) fn id_for(&self, key: Key) -> Option<(usize, Bytes)> {
        let mut id = BytesMut::new();
        self.put_id(&mut id);
        Some((self.index_of(key)?, id.freeze()))
    }

    pub(super) fn put_id(&self, out: &mut BytesMut) {
        out.put_slice(b"id: ");
        for (index, position) in self.0.iter().enumerate() {
            out.put_slice(if index > 0 { b"," } else { b"" });
            if let Some(has_snapshot) = position.wildcard {
                out.put_slice(if has_snapshot { b"-1" } else { b"" });
            } else if let Some(cursor) = position.cursor {
                let written = write!(out, "{cursor}");
                debug_assert!(written.is_ok());
            }
        }
        out.put_u8(b'\n');
    }

    /// Returns what to send for messages or gaps of the subscription `key`, or for other events, and moves its cursor.
    pub(super) fn write(
        &mut self,
        encoding: Encoding,
        has_ids: bool,
        key: Option<Key>,
        pieces: &[Piece],
    ) -> Vec<Bytes> {
        if let ([piece], false) = (pieces, encoding.is_in_chunks() || has_ids) {
            return vec![piece.bytes.clone()];
        }
        let index = key.and_then(|key| self.index_of(key));
        let (mut parts, mut copied) = (Vec::new(), BytesMut::new());
        for piece in pieces {
            if let Some(position) = index.and_then(|index| self.0.get_mut(index)) {
                position.cursor = piece.cursor.or(position.cursor);
            }
            if key.is_some() && has_ids {
                self.put_id(&mut copied);
            }
            if piece.bytes.len() < SHARED_MIN {
                copied.put_slice(&piece.bytes);
            } else {
                parts.extend([copied.split().freeze(), piece.bytes.clone()]);
            }
        }
        let length = copied.len() + parts.iter().map(Bytes::len).sum::<usize>();
        if parts.is_empty() {
            parts.push(encoding.piece(length + CHUNK_OVERHEAD, |out| out.put_slice(&copied)));
        } else if encoding.is_in_chunks() {
            copied.put_slice(b"\r\n");
            parts.insert(0, format!("{length:x}\r\n").into());
            parts.push(copied.freeze());
        } else {
            parts.push(copied.freeze());
        }
        parts.retain(|bytes| !bytes.is_empty());
        parts
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::encoding::EventFormat;
    use crate::protocol::multiplex::fixtures::cursor;

    const EVENTS: Encoding = Encoding::Events { format: EventFormat::Plain, in_chunks: false };

    fn piece(text: &str, offset: Option<u64>) -> Piece {
        Piece { bytes: text.to_owned().into(), cursor: offset.map(cursor) }
    }

    /// Three channels: subscription 1 with a history, subscription 2 without, and a refused one that had a cursor.
    fn positions() -> Positions {
        let mut positions = Positions::new([None, Some(cursor(4)), Some(cursor(9))].into_iter());
        positions.subscribe(0, Key(1), Some(cursor(183)));
        positions.subscribe(1, Key(2), None);
        positions
    }

    fn text(parts: Vec<Bytes>) -> String {
        String::from_utf8(parts.concat()).unwrap()
    }

    #[test]
    fn every_message_of_an_event_stream_has_the_cursors_of_all_channels() {
        let mut positions = positions();
        let mut write = |key: Option<u64>, pieces: &[Piece]| text(positions.write(EVENTS, true, key.map(Key), pieces));
        assert_eq!(
            write(Some(1), &[piece("A\n", Some(184)), piece("B\n", Some(185))]),
            "id: q8Zt1LmC-184,,q8Zt1LmC-9\nA\nid: q8Zt1LmC-185,,q8Zt1LmC-9\nB\n"
        );
        assert_eq!(write(Some(2), &[piece("C\n", None)]), "id: q8Zt1LmC-185,,q8Zt1LmC-9\nC\n");
        // A gap without a cursor keeps the position, and other events have no id.
        assert_eq!(write(Some(1), &[piece("D\n", None)]), "id: q8Zt1LmC-185,,q8Zt1LmC-9\nD\n");
        assert_eq!(write(None, &[piece("E\n", None)]), "E\n");
    }

    #[test]
    fn a_shared_page_is_identified_by_the_index_and_all_cursors() {
        let mut positions = positions();
        positions.advance(Key(1), cursor(200));
        assert_eq!(positions.id_for(Key(2)), Some((1, Bytes::from("id: q8Zt1LmC-200,,q8Zt1LmC-9\n"))));
        assert_eq!(positions.id_for(Key(3)), None);
    }

    #[test]
    fn a_large_message_is_not_copied_per_reader() {
        let large = [piece(&"a".repeat(1 << 10), Some(184))];
        let parts = positions().write(
            Encoding::Events { format: EventFormat::Plain, in_chunks: true },
            true,
            Some(Key(1)),
            &large,
        );
        assert!(parts.iter().any(|part| part.as_ptr() == large[0].bytes.as_ptr()));
    }

    proptest! {
        #[test]
        fn the_pieces_of_one_write_form_one_chunk(lengths in prop::collection::vec(1..2_500usize, 1..6), in_chunks in any::<bool>()) {
            let texts: Vec<String> = lengths.iter().zip('a'..).map(|(length, letter)| letter.to_string().repeat(*length)).collect();
            let pieces: Vec<Piece> = texts.iter().map(|text| piece(text, None)).collect();
            let written = text(positions().write(Encoding::Lines { in_chunks }, false, Some(Key(1)), &pieces));
            if in_chunks {
                // RFC 9112 section 7.1.
                let (size, rest) = written.split_once("\r\n").unwrap();
                prop_assert_eq!(usize::from_str_radix(size, 16), Ok(lengths.iter().sum()));
                prop_assert_eq!(rest, texts.concat() + "\r\n");
            } else {
                prop_assert_eq!(written, texts.concat());
            }
        }
    }
}
