//! Reads one page of messages from a durable history, with the same results as a history in memory would give.

use std::ops::Range;

use super::clock::Moment;
use super::header::History;
use super::history::{MessageRow, message_key, scan_messages};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::{Batch, Blob, ChannelKey, PAGE_BYTES, Page, PageLimit, Resume, Start, Wanted};

/// The most bytes of frames in an ordinary page or a list of tasks, unless the first frame alone is longer.
pub(crate) fn page_bytes() -> usize {
    crate::steps::scaled(PAGE_BYTES, 256)
}

/// A message and its frame.
type Stored = (MessageRow, Vec<u8>);

pub(super) struct Reader<'a> {
    pub(super) map: &'a dyn Map,
    pub(super) channel: ChannelKey,
    pub(super) history: History,
    pub(super) now: Moment,
}

impl Reader<'_> {
    pub(super) fn page(&self, wanted: &Wanted) -> Result<Page> {
        let end = self.now.cursor(self.channel, self.history.last);
        let first = self.first()?;
        let (resume, start) = match wanted.start {
            Start::After(cursor) if cursor.log == end.log && cursor.offset <= end.offset => {
                let lost = (first - 1).saturating_sub(cursor.offset);
                (if lost > 0 { Resume::Gap(Some(lost)) } else { Resume::Exact }, cursor.offset + lost)
            }
            Start::After(_) | Start::Invalid => (Resume::Gap(None), first - 1),
            Start::Now => (Resume::New, end.offset),
            Start::Oldest => (Resume::New, first - 1),
            Start::Last(count) => (Resume::New, end.offset.saturating_sub(count).max(first - 1)),
            Start::Age(millis) => {
                let is_young = |row: &MessageRow| self.now.time.saturating_sub(row.log_time) <= millis;
                (Resume::New, self.search(first..end.offset + 1, is_young)? - 1)
            }
        };
        let upto = match wanted.before {
            Some(before) if before.log == end.log => before.offset.saturating_sub(1).clamp(start, end.offset),
            Some(_) => start,
            None => end.offset,
        };
        let (before, messages) = self.read_messages(start, upto, wanted)?;
        let last = before + messages.len() as u64;
        Ok(Page {
            resume,
            before: self.now.cursor(self.channel, before),
            end,
            first,
            is_closed: self.history.is_closed,
            more: if wanted.newest { before > start } else { last < upto },
            follows: wanted.follow && last == end.offset,
            batches: messages.chunk_by(|_, (next, _)| !next.starts_batch).filter_map(batch).collect(),
        })
    }

    /// Returns the offset of the oldest retained message, or the next offset if there is none.
    pub(super) fn first(&self) -> Result<u64> {
        // Rows are deleted in steps, so the oldest ones may already be outside the limits.
        let offsets = self.history.first_by_size()..self.history.removable_end();
        self.search(offsets, |row| self.history.retains(row, self.now.time))
    }

    /// Returns the first of `offsets` that matches, or their end. All messages after a match must match too.
    fn search(&self, mut offsets: Range<u64>, matches: impl Fn(&MessageRow) -> bool) -> Result<u64> {
        // Exponential search, because the result is usually at or near the start.
        let mut stride = 0u64;
        while !offsets.is_empty() {
            let probe = offsets.start + stride.min((offsets.end - offsets.start) / 2);
            if matches(&rows::require(self.map, &message_key(self.channel, probe))?) {
                offsets.end = probe;
            } else {
                offsets.start = probe + 1;
            }
            stride = stride.saturating_mul(2).max(1);
        }
        Ok(offsets.start)
    }

    /// Returns the messages in `(start, upto]` that fit into a page, and the offset before the first.
    fn read_messages(&self, start: u64, upto: u64, wanted: &Wanted) -> Result<(u64, Vec<Stored>)> {
        let limit = PageLimit::decode(wanted.limit);
        let start = if wanted.newest { start.max(upto.saturating_sub(limit.messages())) } else { start };
        let upto = upto.min(start.saturating_add(limit.messages()));
        let direction = if wanted.newest { Direction::Backward } else { Direction::Forward };
        // The end of a stream does not displace the newest message.
        let count_min = if wanted.newest && self.history.is_closed && upto == self.history.last { 2 } else { 1 };
        let bytes_max = limit.bytes().min(page_bytes() * limit.scale());
        let (mut messages, mut bytes) = (Vec::new(), 0);
        scan_messages(self.map, self.channel, start + 1..upto + 1, direction, |_, row, frame| {
            bytes += frame.len();
            let fits = bytes <= if messages.len() < count_min { limit.first_bytes() } else { bytes_max };
            if fits {
                messages.push((row, frame.to_vec()));
            }
            fits
        })?;
        if wanted.newest {
            messages.reverse();
            return Ok((upto - messages.len() as u64, messages));
        }
        Ok((start, messages))
    }
}

fn batch(messages: &[Stored]) -> Option<Batch> {
    let (MessageRow { publisher, time, .. }, _) = *messages.first()?;
    let mut frames = Vec::with_capacity(messages.iter().map(|(_, frame)| frame.len()).sum());
    for (_, frame) in messages {
        frames.extend_from_slice(frame);
    }
    Some(Batch { publisher, time, frames: Blob(frames.into()) })
}
