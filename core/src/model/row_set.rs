//! How relays share presence and occupancy through Redis. A *row set* is a sorted set of *rows*, which list the members of a presence
//! channel, or who subscribes to the source channels of a feed.
//!
//! This is a stored format. A row's *id* is its key, a zero byte, and the client that holds it: node session, shard and serial number,
//! big-endian. The id is followed by a zero byte, the node's generation in four bytes, and the value. Keys contain no zero byte, so rows
//! sort by key.

use bytes::{Buf, BufMut, Bytes};

use super::feed::FeedKey;
use crate::base::id::{ClientId, NodeSession, ShardId};
use crate::base::name::ChannelName;

/// The bytes of an id after its key.
const CLIENT_BYTES: usize = 19;
/// The bytes between an id and its value.
const GENERATION_BYTES: usize = 5;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RowSet {
    /// The key of a row is a user.
    Presence(ChannelName),
    /// The key of a row is a source, the byte 1, and a user if there is one.
    Occupancy(ChannelName, FeedKey),
}

impl RowSet {
    pub(crate) fn name(&self) -> &ChannelName {
        let (RowSet::Presence(name) | RowSet::Occupancy(name, _)) = self;
        name
    }

    pub(crate) fn is_occupancy(&self) -> bool {
        matches!(self, RowSet::Occupancy(..))
    }
}

/// A row, or only its id, which stands for its removal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StoredRow {
    bytes: Bytes,
    key_length: usize,
    client: ClientId,
}

impl StoredRow {
    /// A node's generation grows whenever it may have been evicted.
    pub(crate) fn new(key: &[u8], client: ClientId, generation: u32, value: Option<&[u8]>) -> Self {
        debug_assert!(!key.is_empty() && !key.contains(&0));
        let mut out = Vec::with_capacity(key.len() + CLIENT_BYTES + GENERATION_BYTES + value.map_or(0, <[u8]>::len));
        out.put_slice(key);
        out.put_u8(0);
        out.put_u64(client.session.0);
        out.put_u16(client.shard.0);
        out.put_u64(client.serial);
        if let Some(value) = value {
            out.put_u8(0);
            out.put_u32(generation);
            out.put_slice(value);
        }
        StoredRow { bytes: out.into(), key_length: key.len(), client }
    }

    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let key_length = bytes.iter().position(|byte| *byte == 0).filter(|length| *length > 0)?;
        let (mut id, rest) = bytes.get(key_length + 1..)?.split_at_checked(CLIENT_BYTES - 1)?;
        let client =
            ClientId { session: NodeSession(id.get_u64()), shard: ShardId(id.get_u16()), serial: id.get_u64() };
        let is_valid = rest.is_empty() || rest.len() >= GENERATION_BYTES && rest.first() == Some(&0);
        is_valid.then_some(StoredRow { bytes, key_length, client })
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn id(&self) -> Bytes {
        self.bytes.slice(..self.key_length + CLIENT_BYTES)
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.bytes.get(..self.key_length).unwrap_or_default()
    }

    pub(crate) fn client(&self) -> ClientId {
        self.client
    }

    /// `None` for a removal.
    pub(crate) fn value(&self) -> Option<Bytes> {
        let start = self.key_length + CLIENT_BYTES + GENERATION_BYTES;
        (self.bytes.len() >= start).then(|| self.bytes.slice(start..))
    }

    pub(crate) fn removal(&self) -> Self {
        StoredRow { bytes: self.id(), ..*self }
    }

    /// The position after this row, whatever value it gets.
    pub(crate) fn end(&self) -> Bytes {
        [&self.id()[..], &[u8::MAX]].concat().into()
    }
}

/// The position after all rows with a key. Any text may stand for the key, because a client can choose it.
pub(crate) fn after_key(key: &[u8]) -> Bytes {
    [key.split(|byte| *byte == 0).next().unwrap_or_default(), &[1]].concat().into()
}

/// Consecutive rows. There may be none although more follow.
#[derive(Clone, Debug)]
pub(crate) struct RowPage {
    pub(crate) rows: Vec<StoredRow>,
    /// The last row that was read, if more may follow.
    pub(crate) last: Option<StoredRow>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip_and_sort_by_key(
            keys in [r"\PC{1,3}", r"\PC{1,3}"],
            (node_session, shard, serial, generation) in any::<(u64, u16, u64, u32)>(),
            value: Option<Vec<u8>>,
        ) {
            let client = ClientId { session: NodeSession(node_session), shard: ShardId(shard), serial };
            let [row, other] = keys.each_ref().map(|key| StoredRow::new(key.as_bytes(), client, generation, value.as_deref()));
            prop_assert_eq!(&StoredRow::decode(row.bytes().clone()), &Some(row.clone()));
            prop_assert_eq!((row.key(), row.value()), (keys[0].as_bytes(), value.map(Bytes::from)));
            prop_assert_eq!(row.bytes().cmp(other.bytes()), keys[0].cmp(&keys[1]));
            prop_assert_eq!(*other.bytes() > after_key(row.key()), keys[1] > keys[0]);
            prop_assert_eq!(*other.bytes() > row.end(), keys[1] > keys[0]);
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_have_an_id(bytes in proptest::collection::vec(0..3u8, 0..32)) {
            if let Some(row) = StoredRow::decode(bytes.into()) {
                prop_assert_eq!(StoredRow::decode(row.id()), Some(row.removal()));
            }
        }
    }
}
