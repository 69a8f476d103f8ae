//! The idempotency keys of a *keyed batch*, in which each message has its own.
//!
//! They precede the messages as a frame with a reserved opcode, so that they reach every store and replica. A store takes that frame
//! off. It stores the batch only if all keys are new, and otherwise refuses it, so that its messages are published one by one.

use bytes::{BufMut, BytesMut};

use super::frame::{self, OpCode};

/// The first byte of their frame.
const KEYS: u8 = 0x84;

/// The digests of the keys, in the order of their messages. It is empty for any other batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchKeys<'a>(&'a [[u8; size_of::<u128>()]]);

impl<'a> BatchKeys<'a> {
    /// Starts a batch with these keys, if there are any.
    #[inline]
    pub(crate) fn encode(keys: &[u128], out: &mut BytesMut) {
        if !keys.is_empty() {
            frame::encode_header(out, OpCode::Binary, false, size_of_val(keys));
            if let Some(first) = out.first_mut() {
                *first = KEYS;
            }
            keys.iter().for_each(|key| out.put_u128_le(*key));
        }
    }

    #[inline]
    pub(crate) fn are_in(batch: &[u8]) -> bool {
        batch.first() == Some(&KEYS)
    }

    /// Returns a batch's keys and the frames of its messages.
    #[inline]
    pub(crate) fn split(batch: &'a [u8]) -> (Self, &'a [u8]) {
        let end = if Self::are_in(batch) { frame::ranges(batch).next().map_or(0, |range| range.end) } else { 0 };
        let (keys, frames) = batch.split_at_checked(end).unwrap_or_default();
        // The header is shorter than a key.
        (BatchKeys(keys.as_rchunks().1), frames)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = u128> + Clone + use<'a> {
        self.0.iter().map(|key| u128::from_le_bytes(*key))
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
            assert_eq!((Vec::from_iter(found.iter()), frames), (keys, &message[..]));
            assert_eq!(BatchKeys::are_in(&batch), count > 0);
        }
    }
}
