//! The encoding of basic values in the log and in control messages. Numbers are fixed-width and little-endian, strings
//! are length-prefixed, and every value has exactly one encoding.
//!
//! Decoding never panics, never allocates for more items than the input can hold, and returns payloads as slices of the
//! input.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::base::id::{NodeId, NodeSession};
use crate::model::members::Member;
use crate::settings::NodeAddress;

/// The longest host name or address, in bytes.
const HOST_BYTES_MAX: usize = 255;
/// The maximum number of shards per node.
const SHARDS_MAX: u16 = crate::settings::SHARDS_MAX;

/// Reads values from the front of some bytes. Each method returns `None` if the bytes do not hold such a value.
pub(crate) struct Reader(Bytes);

impl Reader {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Reader(bytes)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.0.try_get_u16_le().ok()
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.0.try_get_u32_le().ok()
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }

    pub(crate) fn u128(&mut self) -> Option<u128> {
        self.0.try_get_u128_le().ok()
    }

    /// Reads a boolean, which must be 0 or 1.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    /// Reads an optional number.
    pub(crate) fn option(&mut self) -> Option<Option<u64>> {
        let given = self.flag()?;
        let number = self.u64()?;
        if given { Some(Some(number)) } else { (number == 0).then_some(None) }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut out = [0; N];
        self.0.try_copy_to_slice(&mut out).ok()?;
        Some(out)
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn blob(&mut self) -> Option<Bytes> {
        let length = usize::try_from(self.u32()?).ok()?;
        (length <= self.0.len()).then(|| self.0.split_to(length))
    }

    /// Reads a count of items, and checks that the remaining input has at least `bytes_min` bytes for each.
    pub(crate) fn count(&mut self, bytes_min: usize) -> Option<usize> {
        let count = usize::try_from(self.u32()?).ok()?;
        (count <= self.0.len() / bytes_min.max(1)).then_some(count)
    }

    pub(crate) fn list<T>(&mut self, bytes_min: usize, mut one: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.count(bytes_min)?;
        (0..count).map(|_| one(self)).collect()
    }

    /// Reads a node id, which is never 0.
    pub(crate) fn node(&mut self) -> Option<NodeId> {
        self.u64().filter(|id| *id != 0).map(NodeId)
    }

    /// Reads a session id, which is never 0.
    pub(crate) fn session(&mut self) -> Option<NodeSession> {
        self.u64().filter(|id| *id != 0).map(NodeSession)
    }

    pub(crate) fn address(&mut self) -> Option<NodeAddress> {
        let length = usize::from(self.u8()?);
        let host = (length <= self.0.len()).then(|| self.0.split_to(length))?;
        let host = std::str::from_utf8(&host).ok()?;
        let port = Some(self.u16()?).filter(|port| *port != 0);
        let shown = NodeAddress { host: host.to_owned(), port };
        // Only addresses that an operator could have written are accepted.
        (NodeAddress::parse(&shown.to_string()).as_ref() == Some(&shown)).then_some(shown)
    }

    pub(crate) fn member(&mut self) -> Option<Member> {
        Some(Member {
            incarnation: self.u64()?,
            address: self.address()?,
            shards: self.u16().filter(|shards| (1..=SHARDS_MAX).contains(shards))?,
            version: self.u8()?,
            session: match self.option()? {
                Some(0) => return None,
                node_session => node_session.map(NodeSession),
            },
        })
    }

    /// Returns `value` if all input has been consumed.
    pub(crate) fn end<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }
}

pub(crate) fn put_option(out: &mut BytesMut, number: Option<u64>) {
    out.put_u8(u8::from(number.is_some()));
    out.put_u64_le(number.unwrap_or(0));
}

/// Writes a length or a count. Limits elsewhere ensure that it fits in 32 bits.
pub(crate) fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

pub(crate) fn put_blob(out: &mut BytesMut, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put_slice(bytes);
}

/// Writes an address. Parsing ensures that its host name is shorter than 256 bytes.
pub(crate) fn put_address(out: &mut BytesMut, address: &NodeAddress) {
    let host = address.host.as_bytes();
    let host = host.get(..host.len().min(HOST_BYTES_MAX)).unwrap_or_default();
    out.put_u8(host.len() as u8);
    out.put_slice(host);
    out.put_u16_le(address.port.unwrap_or(0));
}

pub(crate) fn put_member(out: &mut BytesMut, member: &Member) {
    out.put_u64_le(member.incarnation);
    put_address(out, &member.address);
    out.put_u16_le(member.shards);
    out.put_u8(member.version);
    put_option(out, member.session.map(|node_session| node_session.0));
}
