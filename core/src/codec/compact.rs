//! Compact encodings of integers, flags and ids, for the messages between nodes.
//!
//! Integers are varints with seven bits per byte, least significant first, and only the shortest encoding is valid. Decoding
//! never panics, rejects counts that the input is too short for, and returns payloads as slices of the input.

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};

/// The exclusive upper bound of the serial numbers of clients and requests, so that they fit the text form of a [`ClientId`].
const SERIAL_END: u64 = 1 << 48;

/// Appends a `u64` as a varint.
#[inline]
pub fn put_number(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.extend_from_slice(&[number as u8 | 0x80]);
        number >>= 7;
    }
    out.extend_from_slice(&[number as u8]);
}

/// Appends a `u128` as a varint.
pub fn put_wide(out: &mut BytesMut, mut number: u128) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Appends a presence flag, followed by the number if there is one.
pub fn put_optional(out: &mut BytesMut, number: Option<u64>) {
    out.put_u8(u8::from(number.is_some()));
    if let Some(number) = number {
        put_number(out, number);
    }
}

/// Appends a channel id.
pub fn put_channel(out: &mut BytesMut, channel: ChannelId) {
    put_wide(out, channel.bits());
}

/// Appends a node session as eight bytes. It is random, so a varint would be longer.
pub fn put_node_session(out: &mut BytesMut, node_session: NodeSession) {
    out.put_u64_le(node_session.0);
}

/// Appends a client id.
pub fn put_client(out: &mut BytesMut, client: ClientId) {
    put_node_session(out, client.life);
    put_number(out, client.shard.0.into());
    put_number(out, client.serial);
}

/// Decodes values from a buffer. Each method returns `None` if the input is truncated or invalid.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    at: usize,
}

impl Reader {
    /// Starts reading at the beginning of `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Reader { bytes, at: 0 }
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Option<u8> {
        let byte = self.bytes.get(self.at).copied()?;
        self.at += 1;
        Some(byte)
    }

    /// How many bytes are left.
    fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Reads a boolean. Only 0 and 1 are valid, so that every value has one encoding.
    pub fn flag(&mut self) -> Option<bool> {
        match self.byte()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    /// Reads a little-endian `u64` of eight bytes.
    pub fn fixed(&mut self) -> Option<u64> {
        let eight = self.bytes.get(self.at..)?.first_chunk()?;
        self.at += eight.len();
        Some(u64::from_le_bytes(*eight))
    }

    /// Reads a number that [`put_wide`] wrote.
    pub fn wide(&mut self) -> Option<u128> {
        let (mut number, mut shift) = (0u128, 0u32);
        loop {
            let byte = self.byte()?;
            let bits = u128::from(byte & 0x7F);
            if shift >= 128 || (bits << shift) >> shift != bits || (byte == 0 && shift > 0) {
                return None;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }

    /// Reads a number that [`put_number`] wrote.
    #[inline(always)]
    pub fn number(&mut self) -> Option<u64> {
        let first = self.byte()?;
        if first < 0x80 { Some(first.into()) } else { self.long_number(first) }
    }

    #[inline(never)]
    fn long_number(&mut self, first: u8) -> Option<u64> {
        let (mut number, mut shift) = (u64::from(first & 0x7F), 7u32);
        loop {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7F);
            if shift >= 64 || (bits << shift) >> shift != bits || byte == 0 {
                return None;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Some(number);
            }
            shift += 7;
        }
    }

    /// Reads a number that must fit a `usize`.
    pub fn size(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    /// Reads an optional number.
    pub fn optional(&mut self) -> Option<Option<u64>> {
        if self.flag()? { self.number().map(Some) } else { Some(None) }
    }

    /// Reads the length of a list. Fails if it exceeds `max`, or if the remaining input cannot hold `bytes_min` bytes per element.
    pub fn count(&mut self, bytes_min: usize, max: usize) -> Option<usize> {
        let count = self.size()?;
        (count <= max && count <= self.left() / bytes_min.max(1)).then_some(count)
    }

    /// Reads `count` bytes as a slice of the input.
    pub fn bytes(&mut self, count: usize) -> Option<Bytes> {
        let start = (count <= self.left()).then_some(self.at)?;
        self.at += count;
        Some(self.bytes.slice(start..self.at))
    }

    /// Reads all remaining bytes as a slice of the input.
    pub fn rest(&mut self) -> Bytes {
        let rest = self.bytes.slice(self.at..);
        self.at = self.bytes.len();
        rest
    }

    /// Reads a channel id.
    pub fn channel(&mut self) -> Option<ChannelId> {
        self.wide().map(|bits| ChannelId::from_bits(bits, ChannelId::GROUP_DIGITS_MAX))
    }

    /// Reads a node session.
    pub fn life(&mut self) -> Option<NodeSession> {
        self.fixed().map(NodeSession)
    }

    /// Reads a shard id.
    pub fn shard(&mut self) -> Option<ShardId> {
        u16::try_from(self.number()?).ok().map(ShardId)
    }

    /// Reads a client id.
    pub fn client(&mut self) -> Option<ClientId> {
        let (node_session, shard, serial) = (self.life()?, self.shard()?, self.number()?);
        (serial < SERIAL_END).then_some(ClientId { life: node_session, shard, serial })
    }

    /// Returns `value` if all input has been consumed.
    pub fn end<T>(self, value: T) -> Option<T> {
        (self.left() == 0).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reader(bytes: &[u8]) -> Reader {
        Reader::new(Bytes::copy_from_slice(bytes))
    }

    proptest! {
        #[test]
        fn numbers_round_trip_and_have_one_encoding(
            wide in any::<u128>(), shift in 0u32..128, bytes in prop::collection::vec(any::<u8>(), 0..24)
        ) {
            let mut out = BytesMut::new();
            put_wide(&mut out, wide >> shift);
            prop_assert_eq!(Reader::new(out.freeze()).wide(), Some(wide >> shift));
            let mut read = reader(&bytes);
            if let Some(number) = read.wide() {
                let mut again = BytesMut::new();
                put_wide(&mut again, number);
                prop_assert_eq!(&again[..], &bytes[..bytes.len() - read.left()]);
            }
        }
    }

    #[test]
    fn overflowing_and_overlong_numbers_are_rejected() {
        assert_eq!(reader(&[0x80, 0]).number(), None, "a trailing zero");
        assert_eq!(reader(&[0xFF; 30]).wide(), None);
        assert_eq!(reader(&[0xFF; 9]).number(), None, "cut short");
        assert_eq!(reader(&[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]).number(), Some(u64::MAX));
        assert_eq!(reader(&[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 3]).number(), None);
    }

    #[test]
    fn a_count_beyond_the_input_or_the_limit_is_rejected() {
        assert_eq!(reader(&[2, 0, 0]).count(1, 10), Some(2));
        assert_eq!(reader(&[3, 0, 0]).count(1, 10), None);
        assert_eq!(reader(&[2, 0, 0]).count(2, 10), None);
        assert_eq!(reader(&[2, 0, 0]).count(1, 1), None);
    }
}
