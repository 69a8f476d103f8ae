//! The payload of a client's message, either borrowed or reassembled from several reads.
//!
//! A reassembly buffer starts with room for a frame header, so that it can be sent as a frame without copying. It grows with the
//! bytes that have arrived, and a declared length alone reserves no memory.

use std::borrow::Cow;
use std::ops::Deref;

use bytes::{Bytes, BytesMut};

use super::frame::{self, HEADER_BYTES_MAX, OpCode};

/// The maximum ratio of a buffer's capacity to the bytes that have arrived. Each reallocation may copy all of them, so the buffer
/// grows to its final size as soon as this ratio allows.
const RESERVE_MAX: usize = 4;

/// The data of a whole message.
#[derive(Debug)]
pub(crate) enum Payload<'a> {
    /// A slice of one read, or of the decompressor's buffer.
    Borrowed(&'a [u8]),
    /// Reassembled from several parts.
    Gathered(Gathered),
}

impl Deref for Payload<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Payload::Borrowed(bytes) => bytes,
            Payload::Gathered(gathered) => gathered,
        }
    }
}

impl<'a> From<Payload<'a>> for Cow<'a, [u8]> {
    #[inline]
    fn from(payload: Payload<'a>) -> Self {
        match payload {
            Payload::Borrowed(bytes) => Cow::Borrowed(bytes),
            Payload::Gathered(Gathered(mut bytes)) => {
                bytes.drain(..HEADER_BYTES_MAX.min(bytes.len()));
                Cow::Owned(bytes)
            }
        }
    }
}

/// A reassembly buffer. After the first append, it starts with [`HEADER_BYTES_MAX`] unused bytes.
#[derive(Debug, Default)]
pub(crate) struct Gathered(Vec<u8>);

impl Gathered {
    /// Appends a part and unmasks it in the same pass. `total` is an upper bound on the payload's final size.
    pub(super) fn append(&mut self, part: &[u8], mask: [u8; 4], total: usize) {
        let needed = self.len() + part.len();
        if HEADER_BYTES_MAX + needed > self.0.capacity() {
            let room = if total / RESERVE_MAX < needed { total.max(needed) } else { 2 * needed };
            self.0.reserve_exact(HEADER_BYTES_MAX + room - self.0.len());
            self.0.resize(self.0.len().max(HEADER_BYTES_MAX), 0);
        }
        let (words, rest) = part.as_chunks();
        let key = u32::from_ne_bytes(mask);
        self.0.extend(words.iter().flat_map(|word| (u32::from_ne_bytes(*word) ^ key).to_ne_bytes()));
        self.0.extend(rest.iter().zip(mask).map(|(byte, key)| byte ^ key));
    }

    /// Converts the payload into a server frame without copying it.
    pub(crate) fn into_frame(self, opcode: OpCode) -> Bytes {
        let mut header = BytesMut::with_capacity(HEADER_BYTES_MAX);
        frame::encode_header(&mut header, opcode, false, self.len());
        let (Gathered(mut bytes), start) = (self, HEADER_BYTES_MAX - header.len());
        let Some(front) = bytes.get_mut(start..HEADER_BYTES_MAX) else { return header.freeze() };
        front.copy_from_slice(&header);
        // Release the spare capacity, because holders of a frame count only its length towards their memory limits.
        Bytes::from(bytes.into_boxed_slice()).slice(start..)
    }

    /// The capacity for payload bytes, excluding the room for the header.
    pub(super) fn capacity(&self) -> usize {
        self.0.capacity().saturating_sub(HEADER_BYTES_MAX)
    }

    /// Frees the memory for parts that have not arrived.
    pub(super) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }
}

impl Deref for Gathered {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.0.get(HEADER_BYTES_MAX..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_frame_is_made_in_place_with_each_kind_of_header() {
        for length in [0, 1, 125, 126, 65_535, 65_536] {
            let payload: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let mut gathered = Gathered::default();
            let mut expected = BytesMut::new();
            for part in payload.chunks(999) {
                gathered.append(part, [0; 4], length);
            }
            frame::encode(&mut expected, OpCode::Binary, &payload);
            let end = gathered.as_ptr_range().end;
            let frame = gathered.into_frame(OpCode::Binary);
            assert_eq!(frame, expected, "{length} bytes");
            assert!(length == 0 || frame.as_ptr_range().end == end, "{length} bytes were copied");
        }
    }

    #[test]
    fn a_frame_keeps_no_memory_for_fragments_that_never_arrived() {
        let mut gathered = Gathered::default();
        gathered.append(&[7; 70_000], [0; 4], 1 << 20);
        let frame = gathered.into_frame(OpCode::Text).try_into_mut().unwrap();
        assert_eq!(frame.capacity(), frame.len());
    }

    proptest! {
        #[test]
        fn memory_and_copies_follow_what_has_arrived(
            parts in prop::collection::vec(0usize..2000, 0..60),
            missing in prop_oneof![Just(0), 0usize..200_000, Just(usize::MAX)],
        ) {
            let total = parts.iter().sum::<usize>().saturating_add(missing);
            let (mut gathered, mut copied) = (Gathered::default(), 0);
            for part in parts {
                let (length, capacity) = (gathered.len(), gathered.capacity());
                gathered.append(&vec![1; part], [0; 4], total);
                copied += if gathered.capacity() == capacity { 0 } else { length };
                prop_assert_eq!(gathered.len(), length + part);
                prop_assert!(gathered.capacity() <= total.min(4 * gathered.len()));
                prop_assert!(copied <= 2 * gathered.len());
            }
        }
    }
}
