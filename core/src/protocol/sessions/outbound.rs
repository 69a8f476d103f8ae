//! Messages that wait for the next request of an HTTP session (SockJS, or the fallback of pusher-js), encoded as SockJS lines.
//!
//! An event is encoded once per shard and charged once, however many sessions queue it.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};

use crate::client_memory::{Charge, ClientMemory, Exhausted};
use crate::codec::events::put_quoted;
use crate::codec::frame;

/// A browser opens a new request once a response has more than this many UTF-16 code units.
pub(in crate::protocol) const STREAM_CHARS: usize = 256 << 10;
/// Memory of a queue entry in addition to its shared payload, including the queue's spare capacity.
const ENTRY_BYTES: usize = 2 * size_of::<Bytes>();
/// An entry of this size is sent on its own, so that all sessions send equal bytes.
const ALONE_BYTES_MIN: usize = STREAM_CHARS / 2;
/// A response body of this size is shared with equal ones.
pub(in crate::protocol) const SHARED_BYTES_MIN: usize = 16 << 10;
/// The number of recent bodies that are searched for an equal one.
const RECENT_BODIES: usize = 8;

/// Encodes text messages as lines, and charges them until their last clone is dropped.
pub(in crate::protocol) fn encode<'t>(
    memory: &ClientMemory,
    texts: impl Iterator<Item = &'t [u8]>,
) -> Result<Bytes, Exhausted> {
    let mut lines = BytesMut::new();
    for text in texts {
        put_quoted(&mut lines, text);
    }
    // The copy drops the spare capacity, which would not be charged.
    memory.try_share(Bytes::copy_from_slice(&lines))
}

/// The lines of the batch that is being fanned out to sessions.
#[derive(Debug, Default)]
pub(in crate::protocol) struct BatchEncoder {
    /// The batch's WebSocket frames, and their encoding.
    current: Option<(Bytes, Result<Bytes, Exhausted>)>,
}

impl BatchEncoder {
    pub(in crate::protocol) fn lines(&mut self, memory: &ClientMemory, frames: &Bytes) -> Result<Bytes, Exhausted> {
        self.current.take_if(|(known, _)| !std::ptr::eq(&known[..], &frames[..]));
        let encode = || (frames.clone(), encode(memory, frame::own(frames).map(|(_, text)| text)));
        self.current.get_or_insert_with(encode).1.clone()
    }

    pub(in crate::protocol) fn clear(&mut self) {
        self.current = None;
    }
}

/// The unsent lines of one session.
#[derive(Debug)]
pub(in crate::protocol) struct OutboundQueue {
    /// Each entry has one or more whole lines.
    entries: VecDeque<Bytes>,
    bytes: usize,
    charge: Charge,
}

impl OutboundQueue {
    pub(in crate::protocol) fn new(memory: &ClientMemory) -> Self {
        OutboundQueue { entries: VecDeque::new(), bytes: 0, charge: memory.empty_charge() }
    }

    /// The total length of the queued lines.
    pub(in crate::protocol) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::protocol) fn push(&mut self, lines: Bytes) -> Result<(), Exhausted> {
        self.charge.try_grow(ENTRY_BYTES)?;
        self.bytes += lines.len();
        self.entries.push_back(lines);
        Ok(())
    }

    pub(in crate::protocol) fn clear(&mut self) {
        self.entries = VecDeque::new();
        self.bytes = 0;
        self.charge.resize(0);
    }

    /// Takes the next lines for a response that already has `sent` characters, and adds their length to `sent`. It stops after the line
    /// that exceeds [`STREAM_CHARS`].
    pub(in crate::protocol) fn take(&mut self, sent: &mut usize) -> Bytes {
        let mut taken = BytesMut::new();
        while *sent <= STREAM_CHARS
            && taken.len() < 2 * ALONE_BYTES_MIN
            && let Some(entry) = self.entries.front_mut()
            && (taken.is_empty() || entry.len() < ALONE_BYTES_MIN)
        {
            let mut end = 0;
            for line in entry.split_inclusive(|byte| *byte == b'\n') {
                end += line.len();
                *sent += chars(line);
                if *sent > STREAM_CHARS {
                    break;
                }
            }
            taken.extend_from_slice(&entry.split_to(end));
            self.bytes -= end;
            if entry.is_empty() {
                self.entries.pop_front();
                self.charge.shrink(ENTRY_BYTES);
            }
            if end >= ALONE_BYTES_MIN {
                break;
            }
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(4);
        }
        taken.freeze()
    }

    /// Like [`OutboundQueue::take`], for clients that expect one frame at a time. Each entry must be one line. Consecutive lists of
    /// messages are merged, and `sent` counts bytes.
    pub(in crate::protocol) fn take_frame(&mut self, sent: &mut usize) -> Bytes {
        let is_list = |line: &Bytes| line.starts_with(b"a[");
        let Some(first) = self.pop() else { return Bytes::new() };
        let mut merged = Vec::new();
        while is_list(&first)
            && self
                .entries
                .front()
                .is_some_and(|next| is_list(next) && first.len() + merged.len() + next.len() <= ALONE_BYTES_MIN)
            && let Some(next) = self.pop()
        {
            merged.push(b',');
            merged.extend_from_slice(next.get(2..next.len() - 2).unwrap_or_default());
        }
        let start = first.get(..first.len().saturating_sub(2)).unwrap_or_default();
        let frame: Bytes = if merged.is_empty() { first.clone() } else { [start, &merged, b"]\n"].concat().into() };
        *sent += frame.len();
        frame
    }

    fn pop(&mut self) -> Option<Bytes> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.len();
        self.charge.shrink(ENTRY_BYTES);
        if self.entries.is_empty() {
            self.entries.shrink_to(4);
        }
        Some(entry)
    }
}

/// The length of a line in UTF-16 code units, as JavaScript counts it.
fn chars(line: &[u8]) -> usize {
    // Each byte that starts a character counts once, and twice if the character has four bytes.
    line.iter().map(|byte| usize::from(byte & 0xC0 != 0x80) + usize::from(*byte >= 0xF0)).sum()
}

/// Deduplicates response bodies. Each request receives its own copy from its session, which may be on another node.
#[derive(Debug, Default)]
pub(in crate::protocol) struct SharedBodies {
    recent: VecDeque<Weak<Vec<u8>>>,
}

struct SharedBody(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl SharedBodies {
    /// Returns bytes equal to `body`, in the memory of a recent body that is still being sent if there is one.
    pub(in crate::protocol) fn share(&mut self, body: Bytes) -> Bytes {
        if body.len() < SHARED_BYTES_MIN {
            return body;
        }
        let known = self.recent.iter().filter_map(Weak::upgrade).find(|known| known[..] == body[..]);
        Bytes::from_owner(SharedBody(known.unwrap_or_else(|| {
            let new = Arc::new(body.to_vec());
            self.recent.truncate(RECENT_BODIES - 1);
            self.recent.push_front(Arc::downgrade(&new));
            new
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_are_counted_as_scripts_do() {
        for text in ["", "abc\n", "äöü", "日本", "😀!"] {
            assert_eq!(chars(text.as_bytes()), text.encode_utf16().count(), "{text}");
        }
    }

    #[test]
    fn a_response_ends_with_the_line_that_exceeds_the_browsers_limit() {
        let memory = ClientMemory::new(16 << 20);
        let mut queue = OutboundQueue::new(&memory);
        let text = [b'x'; 1_000];
        queue.push(encode(&memory, std::iter::repeat_n(&text[..], 300)).unwrap()).unwrap();
        let (line, mut sent) = (queue.bytes() / 300, 0);
        let first = queue.take(&mut sent);
        assert_eq!(first.len(), (STREAM_CHARS / line + 1) * line);
        assert!(queue.take(&mut sent).is_empty());
        assert_eq!(first.len() + queue.take(&mut 0).len(), 300 * line);
        assert_eq!((queue.bytes(), memory.used()), (0, 0));
    }
}
