//! The idempotency keys of a batch, beyond the single digest that every batch can have.
//!
//! These are either one digest per message, or [`StrictKeys`]. They precede the messages as a frame with a reserved opcode, so
//! that they reach every store and replica. The store removes that frame. If each message has a key, it stores the batch only if
//! all keys are new. Otherwise it refuses the batch, and the messages are published one by one.

use bytes::{BufMut, BytesMut};
use wrs_storage::protocol::{self as stored, StrictKeys};

use super::frame::{self, OpCode};

/// The first byte of a frame with digests, and of one with [`StrictKeys`].
const DIGESTS: u8 = 0x84;
const STRICT: u8 = 0x85;
/// The longest encoding of [`StrictKeys`], without their sequences.
const STRICT_BYTES_MAX: usize = 40;

/// The frame of keys, or nothing if a batch has none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchKeys<'a>(&'a [u8]);

fn encode_header(first_byte: u8, length: usize, out: &mut BytesMut) {
    frame::encode_header(out, OpCode::Binary, false, length);
    if let Some(first) = out.first_mut() {
        *first = first_byte;
    }
}

impl<'a> BatchKeys<'a> {
    /// Starts a batch with a digest for each message, if there are any.
    #[inline]
    pub(crate) fn encode(digests: &[u128], out: &mut BytesMut) {
        if !digests.is_empty() {
            encode_header(DIGESTS, size_of_val(digests), out);
            for digest in digests {
                out.put_u128_le(*digest);
            }
        }
    }

    /// Starts a batch with strict keys.
    pub(crate) fn encode_strict(keys: &StrictKeys, out: &mut BytesMut) {
        let length = stored::encoded_len(keys);
        encode_header(STRICT, length, out);
        let start = out.len();
        out.resize(start + length, 0);
        stored::encode_into(keys, out.get_mut(start..).unwrap_or_default());
    }

    /// An upper bound for the size of the frame with these keys.
    #[inline]
    pub(crate) fn len_max(digests: &[u128], strict: Option<&StrictKeys>) -> usize {
        match strict.map(|keys| keys.numbered.as_ref().map_or(0, |numbered| numbered.sequences.len())) {
            Some(sequences) => frame::HEADER_BYTES_MAX + STRICT_BYTES_MAX + sequences * size_of::<u64>(),
            None if digests.is_empty() => 0,
            None => frame::HEADER_BYTES_MAX + size_of_val(digests),
        }
    }

    #[inline]
    pub(crate) fn are_in(batch: &[u8]) -> bool {
        matches!(batch.first(), Some(&(DIGESTS | STRICT)))
    }

    /// Returns a batch's keys and the frames of its messages.
    #[inline]
    pub(crate) fn split(batch: &'a [u8]) -> (Self, &'a [u8]) {
        let end = if Self::are_in(batch) { frame::ranges(batch).next().map_or(0, |range| range.end) } else { 0 };
        let (keys, frames) = batch.split_at_checked(end).unwrap_or_default();
        (BatchKeys(keys), frames)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Whether each message has a key of its own.
    pub(crate) fn are_per_message(self) -> bool {
        self.0.first() == Some(&DIGESTS) || self.strict().is_some_and(|keys| keys.is_per_message())
    }

    /// The digests of the keys, in the order of their messages.
    pub(crate) fn digests(self) -> impl ExactSizeIterator<Item = u128> + Clone + use<'a> {
        let frame = if self.0.first() == Some(&DIGESTS) { self.0 } else { &[] };
        // The header is shorter than a digest.
        frame.as_rchunks().1.iter().map(|digest| u128::from_le_bytes(*digest))
    }

    #[inline]
    pub(crate) fn strict(self) -> Option<StrictKeys> {
        if self.0.first() != Some(&STRICT) {
            return None;
        }
        let keys = self.0.get(frame::own_header_bytes(self.0)..).and_then(stored::decode);
        debug_assert!(keys.is_some(), "the keys of a batch are malformed");
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_split_off_for_every_size_of_the_header() {
        for count in [0, 1, 7, 8, 4_095, 4_096] {
            let (keys, message) = (Vec::from_iter((0..count).map(|key: u128| !key)), frame::text_frame(b"message"));
            let mut batch = BytesMut::new();
            BatchKeys::encode(&keys, &mut batch);
            batch.extend_from_slice(&message);
            let (found, frames) = BatchKeys::split(&batch);
            assert_eq!((Vec::from_iter(found.digests()), frames), (keys, &message[..]));
            assert_eq!(BatchKeys::are_in(&batch), count > 0);
        }
    }

    #[test]
    fn strict_keys_are_split_off_for_every_size_of_the_header() {
        for count in [1, 2, 200, 40_000] {
            let numbered = stored::NumberedKeys { publisher: u128::MAX, floor: 0, sequences: (0..count).collect() };
            let keys = StrictKeys { numbered: Some(numbered), resent_ms: None };
            let message = frame::text_frame(b"message");
            let mut batch = BytesMut::new();
            BatchKeys::encode_strict(&keys, &mut batch);
            assert!(batch.len() <= BatchKeys::len_max(&[], Some(&keys)));
            batch.extend_from_slice(&message);
            let (found, frames) = BatchKeys::split(&batch);
            assert_eq!((found.strict(), found.digests().len(), frames), (Some(keys), 0, &message[..]));
            assert_eq!(found.are_per_message(), count > 1);
        }
    }
}
