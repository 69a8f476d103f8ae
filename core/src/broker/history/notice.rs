//! Peer messages about history memory and replication. They are carried in a `Mail::Word`, which older nodes ignore.

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::compact::{Reader, put_number};

// Payloads with a first byte below 128 belong to the Pusher adapter.
const USAGE: u8 = 128;
const LIMIT: u8 = 129;
const SHARD_REPLICATED: u8 = 130;
const NODE_REPLICATED: u8 = 131;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    /// To shard 0: the sender's histories use at most this many bytes.
    Usage(usize),
    /// From shard 0: each shard's histories may use this many bytes.
    Limit(usize),
    /// To shard 0: every history whose primary is the sender is replicated in this epoch.
    ShardReplicated(u64),
    /// To shard 0 of the other nodes: the same for all shards of the sender's node.
    NodeReplicated(u64),
}

impl Notice {
    pub(crate) fn encode(self) -> Bytes {
        let (kind, number) = match self {
            Notice::Usage(bytes) => (USAGE, bytes as u64),
            Notice::Limit(bytes) => (LIMIT, bytes as u64),
            Notice::ShardReplicated(epoch) => (SHARD_REPLICATED, epoch),
            Notice::NodeReplicated(epoch) => (NODE_REPLICATED, epoch),
        };
        let mut out = BytesMut::with_capacity(11);
        out.put_u8(kind);
        put_number(&mut out, number);
        out.freeze()
    }

    /// Returns `None` if the payload is a different message.
    pub(crate) fn decode(note: &Bytes) -> Option<Notice> {
        let kind = note.first().copied().filter(|kind| *kind >= USAGE)?;
        let mut reader = Reader::new(note.slice(1..));
        let notice = match kind {
            USAGE => Notice::Usage(reader.size()?),
            LIMIT => Notice::Limit(reader.size()?),
            SHARD_REPLICATED => Notice::ShardReplicated(reader.number()?),
            NODE_REPLICATED => Notice::NodeReplicated(reader.number()?),
            _ => return None,
        };
        reader.end(notice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_round_trip_and_other_payloads_are_rejected() {
        for notice in
            [Notice::Usage(0), Notice::Limit(usize::MAX), Notice::ShardReplicated(7), Notice::NodeReplicated(u64::MAX)]
        {
            let bytes = notice.encode();
            assert_eq!(Notice::decode(&bytes), Some(notice));
            assert_eq!(Notice::decode(&bytes.slice(..bytes.len() - 1)), None);
        }
        assert_eq!(Notice::NodeReplicated(5).encode(), [131, 5][..]);
        assert_eq!(Notice::decode(&Bytes::from_static(&[1, 5])), None);
    }
}
