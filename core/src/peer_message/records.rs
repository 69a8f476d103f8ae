//! Transfers the deduplication state of a channel's history (its *log*) to the log's new primary or replica.
//!
//! A *record* has the sequence numbers that one publisher has stored, so that its retries are recognized.

use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{self as stored, PublisherRecord};

use super::field::{Field, Sink};
use crate::codec::compact::Reader;

/// Some records of one log. Times are ages in milliseconds, because nodes have different clocks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RecordsPart {
    /// The time since the last use of any key, and of any record, that the log has evicted.
    pub(crate) evicted_key_age_ms: Option<u64>,
    pub(crate) evicted_record_age_ms: Option<u64>,
    pub(crate) records: Vec<SentRecord>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SentRecord {
    pub(crate) publisher: u128,
    /// The time since its last use.
    pub(crate) age_ms: u64,
    pub(crate) record: PublisherRecord,
}

/// A `RecordsPart` has no length prefix, so it must be the last field.
impl Field for RecordsPart {
    fn write(&self, out: &mut impl Sink) {
        out.postcard(self);
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        let bytes = reader.rest();
        // Postcard accepts numbers with padding, but a message has only one encoding.
        stored::decode(&bytes).filter(|part: &Self| stored::encoded_len(part) == bytes.len())
    }
}
