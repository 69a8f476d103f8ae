//! Selects the rows of a checkpoint that belong in a backup.

use std::ops::Range;

use super::header::Content;
use super::keys::Space;
use super::map::Result;
use super::summary::Summary;
use super::{expiry, header_row, task_records};
use crate::protocol::Blob;

/// A backup has the store's format. It lacks the write sessions, the records of finished tasks and the rows that have expired.
#[derive(Default)]
pub(crate) struct Export {
    /// The log time of the checkpoint, which is in the first row.
    time: u64,
}

impl Export {
    /// The keys that a backup leaves out altogether, and so need not read.
    pub(crate) const OMITTED: Range<&[u8]> = task_records::KEYS;

    /// Converts the next rows. It must get all rows of the checkpoint outside [`Export::OMITTED`], in the order of their keys.
    pub(crate) fn convert(&mut self, rows: Vec<(Blob, Blob)>) -> Result<Vec<(Blob, Blob)>> {
        let mut converted = Vec::with_capacity(rows.len());
        for (key, mut value) in rows {
            if Space::Summary.contains(&key.0) {
                self.time = Summary::decode(&key.0, &value.0)?.now.time;
            } else if Space::Headers.contains(&key.0) {
                value = without_records(&key.0, value)?;
            } else if !self.keeps(&key.0, &value.0) {
                continue;
            }
            converted.push((key, value));
        }
        Ok(converted)
    }

    fn keeps(&self, key: &[u8], value: &[u8]) -> bool {
        // A restored cluster has other shards.
        !Space::Sessions.contains(key)
            && !Export::OMITTED.contains(&key)
            && expiry(key, value).is_none_or(|expires| self.time < expires)
    }
}

/// Removes what a queue's header says about its records. The catalogue has `keep` too, so the restored cluster applies it again.
fn without_records(key: &[u8], value: Blob) -> Result<Blob> {
    let (mut header, key_log) = header_row::decode(key, &value.0)?;
    let Content::Queue(queue) = &mut header.content else { return Ok(value) };
    (queue.keep_ms, queue.oldest_record, queue.progressed_at, queue.failures) = Default::default();
    Ok(Blob(header_row::encode(key, &header, &key_log)?.into()))
}
