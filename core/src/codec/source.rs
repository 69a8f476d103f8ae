//! The field `source` of a feed's record, which is the third value of its annotation.
//!
//! This is a stored format: the time, the cursor's log id and its offset as little-endian 64-bit integers, and then the channel's
//! name. The offset 0 stands for no cursor.

use bytes::{BufMut, BytesMut};

use super::events::put_cursor;
use super::frame::{self, OpCode};
use super::http::put_decimal;
use super::json::put_string;
use crate::base::cursor::{Cursor, LogId};
use crate::base::name::NAME_BYTES_MAX;

const NUMBERS_BYTES: usize = 3 * size_of::<u64>();

/// Where and when the event of a record happened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Source<'a> {
    /// A valid channel name.
    pub(crate) channel: &'a str,
    pub(crate) cursor: Option<Cursor>,
    /// Milliseconds since 1970.
    pub(crate) time: u64,
}

impl<'a> Source<'a> {
    /// Appends a record to a batch.
    pub(crate) fn encode(self, out: &mut BytesMut, [user, name]: [&[u8]; 2], opcode: OpCode, payload: &[u8]) {
        let (log, offset) = self.cursor.map_or((0, 0), |cursor| (cursor.log_id.bits(), cursor.offset));
        let mut buffer = [0; NUMBERS_BYTES + NAME_BYTES_MAX];
        let mut rest = &mut buffer[..];
        for number in [self.time, log, offset] {
            rest.put_u64_le(number);
        }
        rest.put_slice(self.channel.as_bytes());
        let (value, _) = buffer.split_at(NUMBERS_BYTES + self.channel.len());
        frame::encode_annotated(out, [user, name, value], opcode, payload);
    }

    /// Where the cursor is in the frame of a record.
    pub(crate) fn cursor_position(record: &[u8]) -> Option<usize> {
        let ([_, _, value], ..) = frame::annotated(record).next()?;
        record.element_offset(value.get(size_of::<u64>())?)
    }

    /// Returns `None` for the empty value of a message that is not a record.
    #[inline]
    pub(crate) fn decode(value: &'a [u8]) -> Option<Self> {
        let (numbers, channel) = value.split_first_chunk::<NUMBERS_BYTES>()?;
        let [time, log, offset] = *numbers.as_chunks().0 else { return None };
        let [time, log, offset] = [time, log, offset].map(u64::from_le_bytes);
        let cursor = (offset > 0).then(|| Cursor { log_id: LogId::of_bits(log), offset });
        Some(Source { channel: std::str::from_utf8(channel).ok()?, cursor, time })
    }

    /// Appends `source` as a field of a JSON object, after a comma.
    #[cold]
    pub(crate) fn put_member(self, out: &mut BytesMut) {
        out.put_slice(b",\"source\":{\"channel\":");
        put_string(out, self.channel);
        out.put_slice(b",\"cursor\":");
        put_cursor(out, self.cursor);
        out.put_slice(b",\"time\":");
        put_decimal(out, self.time);
        out.put_u8(b'}');
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::{meta, object};

    proptest! {
        #[test]
        fn a_record_round_trips_and_can_be_stripped(
            channel in "[a-z]{1,99}:[a-z]{1,100}",
            user in "[a-z]{0,255}",
            (time, log, offset) in (any::<u64>(), any::<u64>(), 0..3_u64),
            size in prop_oneof![0..300_usize, 65_000..65_600_usize],
        ) {
            let cursor = (offset > 0).then(|| Cursor { log_id: LogId::of_bits(log), offset });
            let (source, payload) = (Source { channel: &channel, cursor, time }, vec![0; size]);
            let (mut record, mut plain) = (BytesMut::new(), BytesMut::new());
            source.encode(&mut record, [user.as_bytes(), b"chat"], OpCode::Binary, &payload);
            frame::encode(&mut plain, OpCode::Binary, &payload);
            let record = record.freeze();
            let message = object::messages(&record, None, 0).next().unwrap();
            prop_assert_eq!((message.source(), message.body.payload), (Some(source), &payload[..]));
            prop_assert_eq!((message.meta.user.unwrap_or_default(), message.meta.name), (&user[..], Some("chat")));
            prop_assert_eq!(meta::strip(&record), plain.freeze());
        }
    }
}
