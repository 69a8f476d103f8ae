//! Turns the rows of a checkpoint into those of a backup, which every version since format 2 can restore unless a queue has a pause or
//! a limit, or the rows of a history that was just shortened are still being deleted.

use std::collections::BTreeMap;
use std::ops::Range;

use super::header::{Content, KeyWindow, QueueTracking};
use super::key_log::{self, KeyLog, LoggedKey};
use super::keys::{self, Space, Table};
use super::map::{Result, StoreError};
use super::summary::{FORMAT_4, FORMAT_5, Summary};
use super::{expiry, header_row, idempotency, queue, rows, task_records};
use crate::protocol::{Blob, ChannelKey};

/// How the keys of a log are numbered in the backup.
#[derive(Clone, Copy)]
struct Renumbering {
    /// The sequence number of the log's oldest key, in the log and in the backup.
    first_logged: u64,
    first_exported: u64,
}

/// A backup has format 2: each logged key gets its own two rows, so the result is not sorted. The rows of publishers stay as they are,
/// and older versions ignore them.
#[derive(Default)]
pub(crate) struct Export {
    /// The log time of the checkpoint, which is in the first row.
    time: u64,
    /// The key and the content of the first row.
    summary: Option<(Blob, Summary)>,
    /// The format that a restore needs for the rows so far.
    format: u32,
    /// One for each channel with a key log. The headers precede the blocks.
    renumberings: BTreeMap<ChannelKey, Renumbering>,
}

impl Export {
    /// The keys that a backup leaves out altogether, and so need not read.
    pub(crate) const OMITTED: Range<&[u8]> = task_records::KEYS;

    /// Converts the next rows. It must get all rows of the checkpoint outside [`Export::OMITTED`], in the order of their keys.
    pub(crate) fn convert(&mut self, rows: Vec<(Blob, Blob)>) -> Result<Vec<(Blob, Blob)>> {
        let mut converted = Vec::with_capacity(rows.len());
        for (key, value) in rows {
            if Space::Summary.contains(&key.0) {
                let summary = Summary::decode(&key.0, &value.0)?.for_backup();
                self.time = summary.now.time;
                self.summary = Some((key.clone(), summary));
                let value = summary.exported(&key.0)?;
                converted.push((key, Blob(value.into())));
            } else if Table::Active.contains(&key.0) {
                let value = queue::exported_group(&key.0, &value.0)?;
                converted.push((key, Blob(value.into())));
            } else if Table::Leased.contains(&key.0) || Table::Dead.contains(&key.0) {
                // Without the start and the worker, which follow the offset.
                let (offset, _) = rows::decode::<u64>(&key.0, &value.0)?;
                let value = rows::encode(&key.0, &offset, &[])?;
                converted.push((key, Blob(value.into())));
            } else if Space::Headers.contains(&key.0) {
                self.convert_header(key, &value, &mut converted)?;
            } else if Space::KeyBlocks.contains(&key.0) {
                let (channel, block) = key_log::decode_block(&key.0, &value.0)?;
                self.convert_keys(channel, block, &mut converted)?;
            } else if self.keeps(&key.0, &value.0) {
                converted.push((key, value));
            }
        }
        Ok(converted)
    }

    fn keeps(&self, key: &[u8], value: &[u8]) -> bool {
        // A restored cluster has other shards, and older versions cannot read every result that a session holds.
        !Space::Sessions.contains(key)
            && !Space::KeyPages.contains(key)
            && !Space::ScheduleImport.contains(key)
            && !Space::WallClock.contains(key)
            && !Export::OMITTED.contains(&key)
            && expiry(key, value).is_none_or(|expires| self.time < expires)
    }

    fn convert_header(&mut self, key: Blob, value: &Blob, converted: &mut Vec<(Blob, Blob)>) -> Result<()> {
        let (mut header, key_log) = header_row::decode(&key.0, &value.0)?;
        if let Content::Queue(queue) = &mut header.content {
            // The catalogue has `keep` too, and the restored cluster applies it once all its nodes can.
            queue.tracking = QueueTracking::default();
        }
        // An older version would ignore a pause or a limit, and show removed messages again.
        if header.queue_controls().throttle.is_in_use() {
            self.require_format(FORMAT_4, converted)?;
        } else if header.removed() > 0 {
            self.require_format(FORMAT_5, converted)?;
        }
        if key_log.len() > 0 {
            let [channel] = keys::suffix(&key.0).map(ChannelKey);
            let first_logged = key_log.sequences().start;
            if header.keys.first == header.keys.next {
                // A window that does not start at 0 shows that keys may have been evicted.
                let first = header.keys.next + first_logged;
                header.keys = KeyWindow { first, next: first };
            }
            self.renumberings.insert(channel, Renumbering { first_logged, first_exported: header.keys.next });
            header.keys.next += key_log.len();
            self.convert_keys(channel, key_log.open_block(), converted)?;
        }
        let value = header_row::encode(&key.0, &header, &KeyLog::default())?;
        converted.push((key, Blob(value.into())));
        Ok(())
    }

    /// Adds a row that replaces the first one, and makes the versions before `format` refuse the backup.
    fn require_format(&mut self, format: u32, converted: &mut Vec<(Blob, Blob)>) -> Result<()> {
        if let Some((key, summary)) = self.summary.as_ref().filter(|_| format > self.format) {
            converted.push((key.clone(), Blob(rows::encode(&key.0, &Summary { format, ..*summary }, &[])?.into())));
            self.format = format;
        }
        Ok(())
    }

    fn convert_keys(
        &self,
        channel: ChannelKey,
        block: impl Iterator<Item = (u64, LoggedKey)>,
        converted: &mut Vec<(Blob, Blob)>,
    ) -> Result<()> {
        let Some(Renumbering { first_logged, first_exported }) = self.renumberings.get(&channel).copied() else {
            return Err(StoreError::Damaged(format!("channel {:016x} has keys without a log", channel.0)));
        };
        // The oldest block may still contain keys that were evicted.
        for (sequence, logged) in block.filter(|(sequence, _)| *sequence >= first_logged) {
            let exported = first_exported + sequence.saturating_sub(first_logged);
            for (key, value) in idempotency::separate_rows(channel, exported, logged)? {
                converted.push((Blob(key.to_vec().into()), Blob(value.into())));
            }
        }
        Ok(())
    }
}
