//! Messages about durable channels between shards, nodes and storage threads. On links they are encoded with postcard.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{self as stored, Output, Status};

use super::field::{Field, Sink};
use crate::codec::compact::Reader;
use crate::model::storage::Overview;

#[derive(Clone, Debug)]
pub(crate) enum StorageMessage {
    /// To shard 0: an input for its storage thread, in the encoding that [`Host::storage`](crate::host::Host::storage) takes.
    Input(Bytes),
    /// From a storage thread.
    Output(Decoded<Output>),
    Notice(Decoded<StorageNotice>),
}

/// Postcard identifies a variant by its position, so new ones go at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StorageNotice {
    /// To shard 0 of every other node: the sender leads, or has stopped leading.
    Leader(Status),
    /// From shard 0 to its siblings.
    Overview(Overview),
    /// To shard 0 of every node: the operator is removing this node.
    Removing(u64),
    /// To shard 0 of the same node: a backup with this ticket is requested.
    StartBackup(u64),
    /// To shard 0 of the same node: that request has ended.
    EndBackup(u64),
}

/// A value, or the bytes from a link that are not a valid one. The destination counts and logs those.
pub(crate) type Decoded<T> = Result<Box<T>, Bytes>;

impl<T: Serialize + DeserializeOwned> Field for Decoded<T> {
    fn write(&self, out: &mut impl Sink) {
        match self {
            Ok(value) => out.postcard(value),
            Err(bytes) => out.bytes(bytes),
        }
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let bytes = reader.rest();
        Some(stored::decode(&bytes).ok_or(bytes))
    }
}
