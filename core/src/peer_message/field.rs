//! Encodes the fields of unicasts and broadcasts, or only measures them.
//!
//! Flow control charges a message by its encoded size. Within a node the message stays a value, so [`Size`] computes that size
//! without copying anything.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::{ChannelId, ClientId};
use crate::base::name::ChannelName;
use crate::codec::compact::{Reader, put_wide};
use crate::model::presence::{Attendee, Member};
use crate::model::presence_state::{MemberId, State};

/// The maximum number of entries in one list of a unicast or broadcast. Longer lists are split over several messages.
pub(crate) const LIST_MAX: usize = 256;
/// The most entries that are accepted in such a list. It bounds the memory for decoding one.
pub(super) const RECEIVED_LIST_MAX: usize = 16_384;

/// What a message with a payload counts towards a flow control window in addition to it, in bytes.
pub(super) const QUEUE_OVERHEAD: usize = 128;

/// The destination of an encoding.
pub(crate) trait Sink {
    fn bytes(&mut self, bytes: &[u8]);

    /// Appends a variable-length integer.
    fn number(&mut self, number: u128);

    /// Appends a value of the storage protocol.
    fn postcard(&mut self, value: &impl serde::Serialize);

    /// Appends the number of entries in the list that follows.
    fn list_length(&mut self, length: usize) {
        self.number(length as u128);
    }
}

impl Sink for BytesMut {
    fn bytes(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }

    fn number(&mut self, number: u128) {
        put_wide(self, number);
    }

    fn postcard(&mut self, value: &impl serde::Serialize) {
        self.put_slice(&wrs_storage::protocol::encode(value));
    }
}

/// The size of an encoding.
#[derive(Default)]
pub(crate) struct Size {
    bytes: usize,
    /// The entries of its longest list, if it has any list.
    pub(super) longest_list: Option<usize>,
}

impl Size {
    /// Whether every node can read the message.
    pub(crate) fn fits(&self) -> bool {
        self.longest_list <= Some(LIST_MAX)
    }
}

impl Sink for Size {
    fn bytes(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
    }

    fn number(&mut self, number: u128) {
        self.bytes += number.max(1).ilog2() as usize / 7 + 1;
    }

    fn postcard(&mut self, value: &impl serde::Serialize) {
        self.bytes += wrs_storage::protocol::encoded_len(value);
    }

    fn list_length(&mut self, length: usize) {
        self.longest_list = self.longest_list.max(Some(length));
        self.number(length as u128);
    }
}

/// A message that starts with a tag. Only the table implements this.
pub(crate) trait Tagged: Sized {
    fn write(&self, out: &mut impl Sink);

    /// Returns `None` if the message is invalid or from a later version.
    fn from_bytes(bytes: &Bytes) -> Option<Self>;

    /// Whether this version has a message with the tag that `bytes` start with.
    fn is_known(bytes: &[u8]) -> bool;

    fn size(&self) -> Size {
        let mut size = Size::default();
        self.write(&mut size);
        size
    }

    fn encoded_len(&self) -> usize {
        self.size().bytes
    }

    /// Returns the message's cost in a flow control window. It is the same between shards and on a link.
    fn weight(&self) -> usize {
        QUEUE_OVERHEAD + self.encoded_len()
    }

    /// Encodes the message for a link. Returns `None` if a list exceeds [`LIST_MAX`].
    fn try_to_bytes(&self) -> Option<Bytes> {
        let size = self.size();
        size.fits().then(|| write_sized(self, &size))
    }

    /// Encodes the message without checking its lists.
    fn to_bytes(&self) -> Bytes {
        write_sized(self, &self.size())
    }
}

fn write_sized(message: &impl Tagged, size: &Size) -> Bytes {
    let mut out = BytesMut::with_capacity(size.bytes);
    message.write(&mut out);
    out.freeze()
}

/// Reads the fields that follow a tag. Returns `None` if bytes are left over.
pub(super) fn read_after_tag<T>(bytes: &Bytes, tag: &[u8], read: impl FnOnce(&mut Reader) -> Option<T>) -> Option<T> {
    let mut reader = Reader::new(bytes.slice(tag.len()..));
    let message = read(&mut reader)?;
    reader.end(message)
}

/// A field of a [`Tagged`] message.
pub(super) trait Field: Sized {
    fn write(&self, out: &mut impl Sink);

    /// Returns `None` if the input does not start with a valid value.
    fn read(reader: &mut Reader) -> Option<Self>;
}

/// Implements [`Field`] for structs, whose fields are written in the given order.
macro_rules! struct_fields {
    ($($name:ident { $($field:ident),* })*) => {
        $(impl $crate::peer_message::field::Field for $name {
            fn write(&self, out: &mut impl $crate::peer_message::field::Sink) {
                $($crate::peer_message::field::Field::write(&self.$field, out);)*
            }

            fn read(reader: &mut $crate::codec::compact::Reader) -> Option<Self> {
                Some($name { $($field: $crate::peer_message::field::Field::read(reader)?,)* })
            }
        })*
    };
}
pub(super) use struct_fields;

macro_rules! number_fields {
    ($($kind:ty),*) => {
        $(impl Field for $kind {
            fn write(&self, out: &mut impl Sink) {
                out.number(*self as u128);
            }

            fn read(reader: &mut Reader) -> Option<Self> {
                reader.number()?.try_into().ok()
            }
        })*
    };
}

number_fields!(u16, u64, usize);

struct_fields! {
    Attendee { member, issued }
    State { id, value }
}

impl Field for MemberId {
    fn write(&self, out: &mut impl Sink) {
        self.0.write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        u64::read(reader).map(MemberId)
    }
}

impl Field for bool {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(&[u8::from(*self)]);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        reader.flag()
    }
}

/// A payload has no length prefix, so it must be the last field.
impl Field for Bytes {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(self);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        Some(reader.rest())
    }
}

fn write_text(text: &str, out: &mut impl Sink) {
    text.len().write(out);
    out.bytes(text.as_bytes());
}

impl Field for String {
    fn write(&self, out: &mut impl Sink) {
        write_text(self, out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let length = reader.size()?;
        String::from_utf8(reader.bytes(length)?.to_vec()).ok()
    }
}

impl Field for Arc<str> {
    fn write(&self, out: &mut impl Sink) {
        write_text(self, out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let length = reader.size()?;
        str::from_utf8(&reader.bytes(length)?).ok().map(Arc::from)
    }
}

impl<T: Field> Field for Box<T> {
    fn write(&self, out: &mut impl Sink) {
        T::write(self, out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        T::read(reader).map(Box::new)
    }
}

/// The length of a name takes exactly one byte.
impl Field for ChannelName {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(&[self.as_str().len() as u8]);
        out.bytes(self.as_str().as_bytes());
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let length = reader.byte()?.into();
        ChannelName::parse_wildcard(str::from_utf8(&reader.bytes(length)?).ok()?).ok()
    }
}

impl Field for ChannelId {
    fn write(&self, out: &mut impl Sink) {
        out.number(self.bits());
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        reader.channel()
    }
}

impl Field for ClientId {
    fn write(&self, out: &mut impl Sink) {
        out.bytes(&self.life.0.to_le_bytes());
        self.shard.0.write(out);
        self.serial.write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        reader.client()
    }
}

impl Field for Arc<Member> {
    fn write(&self, out: &mut impl Sink) {
        self.user.write(out);
        write_text(self.info.as_deref().unwrap_or_default(), out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let (user, info): (String, String) = Field::read(reader)?;
        Some(Arc::new(Member { user, info: Some(info).filter(|info| !info.is_empty()) }))
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut impl Sink) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        if reader.flag()? { T::read(reader).map(Some) } else { Some(None) }
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut impl Sink) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        Some((A::read(reader)?, B::read(reader)?))
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut impl Sink) {
        out.list_length(self.len());
        for entry in self {
            entry.write(out);
        }
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let count = reader.count(1, RECEIVED_LIST_MAX)?;
        (0..count).map(|_| T::read(reader)).collect()
    }
}
