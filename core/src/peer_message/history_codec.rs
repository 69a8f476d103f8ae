//! Encodes and decodes the fields of the messages about histories, by the rules in `codec`.

use bytes::{BufMut, BytesMut};

use super::codec::{Part, list};
use super::{
    Key, LINK_LIST_MAX, Live, LogChunk, LogReport, Page, PageBatch, PageRequest, Put, ReplicatedBatch, SeenAt, Wanted,
};
use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::ShardId;
use crate::base::time::Time;
use crate::codec::compact::{Reader, put_number, put_optional, put_wide};

/// The minimum encoded sizes of a client id and of a shard address.
const CLIENT_BYTES_MIN: usize = 10;
const ADDRESS_BYTES_MIN: usize = 9;

/// Implements [`Part`] for structs, whose fields are written in the given order. A payload must come last.
macro_rules! in_order {
    ($($kind:ident { $($part:ident),* })*) => {
        $(impl Part for $kind {
            fn fits(&self) -> bool {
                true $(&& self.$part.fits())*
            }

            fn put(&self, now: Time, out: &mut BytesMut) {
                $(self.$part.put(now, out);)*
            }

            fn read(reader: &mut Reader, now: Time) -> Option<Self> {
                Some($kind { $($part: Part::read(reader, now)?,)* })
            }
        })*
    };
}

in_order! {
    Cursor { log_id, offset }
    LogReport { channel, addr, end }
    Put { from, number, confirmed, key, frames }
    ReplicatedBatch { primary, before, first, time, born, put }
    Live { to, shards, before, time, from, frames }
    PageRequest { from, ticket, wanted }
    Wanted { since, before, limit, newest, follow }
    PageBatch { from, time, born, bytes }
    Page { ticket, resume, before, end, more, follows, batches, frames }
    SeenAt { addr, newest, offsets }
    Key { key, offset, since }
    LogChunk { log_id, last, after, is_first, is_last, seen, keys, batches, frames }
}

/// Implements [`Part`] for lists, given the minimum encoded size of an entry.
macro_rules! lists {
    ($($kind:ty: $bytes_min:expr;)*) => {
        $(impl Part for Vec<$kind> {
            fn fits(&self) -> bool {
                self.len() <= LINK_LIST_MAX && self.iter().all(Part::fits)
            }

            fn put(&self, now: Time, out: &mut BytesMut) {
                put_number(out, self.len() as u64);
                for entry in self {
                    entry.put(now, out);
                }
            }

            fn read(reader: &mut Reader, now: Time) -> Option<Self> {
                list(reader, $bytes_min, |reader| Part::read(reader, now))
            }
        })*
    };
}

lists! {
    ShardId: 1;
    (u64, u64): 2;
    LogReport: 1 + ADDRESS_BYTES_MIN + 2;
    PageBatch: CLIENT_BYTES_MIN + 3;
    SeenAt: ADDRESS_BYTES_MIN + 2;
    Key: 3;
}

impl<T: Part> Part for Box<T> {
    fn fits(&self) -> bool {
        (**self).fits()
    }

    fn put(&self, now: Time, out: &mut BytesMut) {
        (**self).put(now, out);
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        T::read(reader, now).map(Box::new)
    }
}

impl Part for ShardId {
    fn put(&self, _: Time, out: &mut BytesMut) {
        put_number(out, self.0.into());
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        reader.shard()
    }
}

impl Part for (u64, u64) {
    fn put(&self, _: Time, out: &mut BytesMut) {
        put_number(out, self.0);
        put_number(out, self.1);
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        Some((reader.number()?, reader.number()?))
    }
}

impl Part for u128 {
    fn put(&self, _: Time, out: &mut BytesMut) {
        put_wide(out, *self);
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        reader.wide()
    }
}

impl Part for Option<u128> {
    fn put(&self, _: Time, out: &mut BytesMut) {
        out.put_u8(u8::from(self.is_some()));
        if let Some(number) = self {
            put_wide(out, *number);
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        if reader.flag()? { reader.wide().map(Some) } else { Some(None) }
    }
}

impl Part for Option<Cursor> {
    fn put(&self, now: Time, out: &mut BytesMut) {
        out.put_u8(u8::from(self.is_some()));
        if let Some(cursor) = self {
            cursor.put(now, out);
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        if reader.flag()? { Cursor::read(reader, now).map(Some) } else { Some(None) }
    }
}

impl Part for LogId {
    fn put(&self, _: Time, out: &mut BytesMut) {
        put_number(out, self.bits());
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        let bits = reader.number()?;
        Some(LogId::of_bits(bits)).filter(|log_id| log_id.bits() == bits)
    }
}

impl Part for Resume {
    fn put(&self, _: Time, out: &mut BytesMut) {
        match self {
            Resume::New => out.put_u8(0),
            Resume::Exact => out.put_u8(1),
            Resume::Gap(lost) => {
                out.put_u8(2);
                put_optional(out, *lost);
            }
        }
    }

    fn read(reader: &mut Reader, _: Time) -> Option<Self> {
        Some(match reader.byte()? {
            0 => Resume::New,
            1 => Resume::Exact,
            2 => Resume::Gap(reader.optional()?),
            _ => return None,
        })
    }
}

impl Part for Since {
    fn put(&self, now: Time, out: &mut BytesMut) {
        match self {
            Since::Cursor(cursor) => {
                out.put_u8(0);
                cursor.put(now, out);
            }
            Since::Nowhere => out.put_u8(1),
            Since::Now => out.put_u8(2),
            Since::All => out.put_u8(3),
            Since::Last(count) => {
                out.put_u8(4);
                put_number(out, *count);
            }
            Since::Age(millis) => {
                out.put_u8(5);
                put_number(out, *millis);
            }
        }
    }

    fn read(reader: &mut Reader, now: Time) -> Option<Self> {
        Some(match reader.byte()? {
            0 => Since::Cursor(Part::read(reader, now)?),
            1 => Since::Nowhere,
            2 => Since::Now,
            3 => Since::All,
            4 => Since::Last(reader.number()?),
            5 => Since::Age(reader.number()?),
            _ => return None,
        })
    }
}
