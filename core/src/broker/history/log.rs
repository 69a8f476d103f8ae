//! One copy of a channel's in-memory history, at its primary shard or its replica. Subscribers read it in pages to resume from a cursor.
//!
//! Each batch is stored in its own allocation, and its messages have consecutive offsets. A message gets exactly one
//! offset, however often it is retried. To ensure this, the log records which batches it has from each publishing
//! shard, and the recent idempotency keys. Both are transferred with the log.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use wrs_storage::protocol::{PAGE_BYTES, PageLimit, Verdict};

use super::ShardAddr;
use super::duplicates::Senders;
use super::keys::Keys;
use super::usage::Footprint;
use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::{ClientId, NodeSession};
use crate::base::time::{Time, earlier};
use crate::codec::batch_keys::BatchKeys;
use crate::codec::end::{END_BYTES, END_FRAME, has_end, is_end};
use crate::codec::frame;
use crate::model::channel::Retention;
use crate::peer_message::{Key, LogChunk, Page, PageBatch, Ticket, Wanted};

/// How long an idle history retains its *sender counters*, the batch numbers of each publishing shard. They detect retried batches, which
/// arrive within seconds of a failover.
const SENDER_AGE_MAX: Duration = Duration::from_secs(60);
/// Expired keys and counters are collected this much later, so that a timer collects many at once.
const COLLECTION_DELAY: Duration = Duration::from_secs(1);
/// Maximum messages per chunk of a log transfer.
const CHUNK_MESSAGES: u64 = 1_024;
/// Memory charged per batch in addition to its frames: its deque entry, its share of the spare capacity, and the
/// buffer's header.
const BATCH_OVERHEAD: usize = 160;
/// Minimum number of entries by which the deque grows.
const SPARE_BATCHES_MIN: usize = 4;
/// Memory charged per unconfirmed batch offset.
const ENTRY_OVERHEAD: usize = 64;

/// Identifies a batch for deduplication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    /// The publisher's shard.
    pub addr: ShardAddr,
    /// The batch's sequence number on that shard. Later batches have higher numbers.
    pub number: u64,
    /// The publisher's shard has received confirmations for all batches up to this number.
    pub confirmed: u64,
    /// The digest of the publisher's idempotency key, if any.
    pub key: Option<u128>,
}

/// A stored batch of messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LoggedBatch {
    /// The offset of the first remaining message.
    pub first: u64,
    /// The offset of the last message.
    pub last: u64,
    /// The publisher.
    pub from: ClientId,
    /// When the primary received the batch, in milliseconds since the Unix epoch. Shown to subscribers.
    pub time: u64,
    /// When the primary received the batch, on this node's monotonic clock. Used for expiry.
    pub born: Time,
    /// Complete server frames, concatenated.
    pub frames: Bytes,
    /// The memory that backs `frames`, including that of removed messages.
    allocated: usize,
}

impl LoggedBatch {
    /// Drops the first message and returns its size.
    fn drop_first(&mut self) -> u64 {
        let size = self.sizes().next().unwrap_or(0);
        let frame = frame::ranges(&self.frames).next().map_or(self.frames.len(), |range| range.end);
        self.frames.advance(frame);
        self.first += 1;
        size
    }

    fn payload(&self) -> u64 {
        self.sizes().sum()
    }

    /// Iterates over the bytes that each message counts towards the history's limit: its payload, user and name.
    #[inline]
    fn sizes(&self) -> impl Iterator<Item = u64> {
        frame::annotated(&self.frames)
            .map(|([user, name, _], _, payload)| (user.len() + name.len() + payload.len()) as u64)
    }
}

/// The log: one copy of a channel's history.
#[derive(Clone, Debug)]
pub(crate) struct HistoryLog {
    /// The log id.
    pub log_id: LogId,
    /// The offset of the newest message, or 0 before the first.
    pub last: u64,
    batches: VecDeque<LoggedBatch>,
    /// The total size of the stored payloads and their metadata.
    payload: u64,
    /// The memory that backs the batches.
    allocated: usize,
    senders: Senders,
    keys: Keys,
    /// When the sender counters were last needed.
    active: Time,
    /// When the log is next checked for expired messages.
    pub timer: Option<Time>,
    /// The generation of [`Histories`](super::Histories) in which its primary became idle, `LINGERING` shortly before that, or 0.
    pub(super) idle_in: u32,
    /// At the primary: whether the shards with subscribers have been woken in this epoch.
    pub(super) has_woken_readers: bool,
}

impl HistoryLog {
    /// Creates an empty log.
    pub(crate) fn new(log_id: LogId) -> Self {
        HistoryLog {
            log_id,
            last: 0,
            batches: VecDeque::new(),
            payload: 0,
            allocated: 0,
            senders: Senders::default(),
            keys: Keys::default(),
            active: Time::ZERO,
            timer: None,
            idle_in: 0,
            has_woken_readers: false,
        }
    }

    /// Returns the cursor after the newest message.
    pub(crate) fn end(&self) -> Cursor {
        self.at(self.last)
    }

    /// Returns the cursor for an offset in this log.
    pub(crate) fn at(&self, offset: u64) -> Cursor {
        Cursor { log_id: self.log_id, offset }
    }

    /// Returns the offset of the oldest stored message, or the next offset if the log is empty.
    pub(crate) fn first(&self) -> u64 {
        self.batches.front().map_or(self.last + 1, |batch| batch.first)
    }

    /// Returns when the oldest stored message was published.
    pub(crate) fn oldest(&self) -> Option<Time> {
        self.batches.front().filter(|batch| !is_end(&batch.frames)).map(|batch| batch.born)
    }

    /// Returns when the stream was closed, if the log contains its end. The end may not be committed yet.
    #[inline]
    pub(crate) fn closed_at(&self) -> Option<Time> {
        self.batches.back().filter(|batch| has_end(&batch.frames)).map(|batch| batch.born)
    }

    /// Returns the estimated memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.footprint().total()
    }

    /// Returns the estimated memory usage by kind.
    pub(super) fn footprint(&self) -> Footprint {
        Footprint {
            messages: self.allocated,
            keys: self.keys.key_bytes(),
            records: self.keys.record_bytes(),
            senders: self.senders.entries() * ENTRY_OVERHEAD + self.keys.fixed_bytes(),
        }
    }

    /// Returns when the next idempotency key or the sender counters are due for collection.
    pub(crate) fn next_collection(&self) -> Option<Time> {
        let key = self.keys.next_expiry();
        let senders = (!self.senders.is_empty()).then(|| self.active + SENDER_AGE_MAX);
        earlier(key, senders).map(|at| at + COLLECTION_DELAY)
    }

    /// Retains the sender counters, because a batch may be retried from `since` on.
    pub(crate) fn keep_senders(&mut self, since: Time) {
        self.active = self.active.max(since);
    }

    /// Drops the sender counters if the history has been idle for long enough.
    pub(crate) fn expire_senders(&mut self, now: Time) {
        if now.since(self.active) >= SENDER_AGE_MAX {
            self.senders = Senders::default();
        }
    }

    /// Returns the last offset of a batch that was already appended, or `None` for a new batch.
    pub(crate) fn find(&self, origin: &Origin) -> Option<u64> {
        // A shard only retries unconfirmed batches, whose offsets are still recorded.
        let by_number = || Some(self.senders.find(origin.addr, origin.number)?.unwrap_or(self.last));
        origin.key.and_then(|key| self.keys.find(key)).or_else(by_number)
    }

    /// Like [`HistoryLog::find`], for any batch.
    #[inline]
    pub(crate) fn check(&self, origin: &Origin, keys: BatchKeys, now: Time) -> Verdict {
        if keys.is_empty() {
            return self.find(origin).map_or(Verdict::New, Verdict::Stored);
        }
        let by_keys = || match keys.strict() {
            Some(strict) => self.keys.verdict(&strict, origin.key, now),
            // A retry may be batched differently, so a known key can be at any position.
            None if keys.digests().any(|digest| self.keys.find(digest).is_some()) => Verdict::PartlyKnown,
            None => Verdict::New,
        };
        match self.senders.find(origin.addr, origin.number) {
            None => by_keys(),
            Some(Some(last)) => Verdict::Stored(last),
            // The shard sends a batch again that was not appended. Later batches were appended, so this one would be out of order.
            Some(None) => match by_keys() {
                Verdict::New => Verdict::Unknown,
                verdict => verdict,
            },
        }
    }

    /// Appends a new batch and assigns its offsets. Returns `None` if it is empty.
    pub(crate) fn append_batch(
        &mut self,
        origin: &Origin,
        from: ClientId,
        frames: &[u8],
        born: Time,
        time: u64,
    ) -> Option<&LoggedBatch> {
        let (keys, frames) = BatchKeys::split(frames);
        // The frames are often a small slice of a large buffer.
        self.append_copy(origin, from, (keys, Bytes::copy_from_slice(frames)), born, time)
    }

    /// Like [`HistoryLog::append_batch`], for messages whose allocation has nothing else. Other logs may share it, and each counts all of it.
    #[inline]
    pub(crate) fn append_copy(
        &mut self,
        origin: &Origin,
        from: ClientId,
        (keys, frames): (BatchKeys, Bytes),
        born: Time,
        time: u64,
    ) -> Option<&LoggedBatch> {
        let count = frame::count(&frames) as u64;
        if count == 0 {
            return None;
        }

        let first = self.last + 1;
        self.last += count;
        let batch =
            LoggedBatch { first, last: self.last, from, time, born, allocated: BATCH_OVERHEAD + frames.len(), frames };
        self.push(batch);

        for (key, offset) in keys.digests().zip(first..=self.last) {
            self.keys.record(key, offset, born);
        }
        if let Some(numbered) = keys.strict().and_then(|strict| strict.numbered) {
            self.keys.record_numbered(&numbered, self.last, born);
        } else if let Some(key) = origin.key {
            self.keys.record(key, self.last, born);
        }
        self.record_origin(origin, born);
        self.batches.back()
    }

    /// Removes the oldest batch if `messages` will displace it, so that they can take its place without growing the deque. The
    /// caller must append and commit them next.
    pub(crate) fn remove_displaced(&mut self, limits: Retention, messages: &[u8]) {
        let displaces = !messages.is_empty() && !is_end(messages) && self.last + 1 - self.first() >= limits.size;
        if let Some(batch) = self.batches.pop_front_if(|batch| displaces && batch.first == batch.last) {
            self.payload = self.payload.saturating_sub(batch.payload());
            self.allocated = self.allocated.saturating_sub(batch.allocated);
        }
    }

    /// Adds a batch that already has offsets.
    fn push(&mut self, batch: LoggedBatch) {
        self.payload += batch.payload();
        self.allocated += batch.allocated;
        if self.batches.len() == self.batches.capacity() {
            // Grow by a quarter instead of doubling, to stay within the memory charged per batch.
            let len = self.batches.len();
            self.batches.reserve_exact(if len < 2 { 1 } else { len / 4 + SPARE_BATCHES_MIN });
        }
        self.batches.push_back(batch);
    }

    /// Frees excess capacity after the log has shrunk.
    fn shrink(&mut self) {
        if self.batches.len() < 2 {
            // Most of a node's histories may hold just a latest value.
            self.batches.shrink_to_fit();
        } else if self.batches.len() + SPARE_BATCHES_MIN < self.batches.capacity() / 2 {
            self.batches.shrink_to(self.batches.len() + self.batches.len() / 4 + SPARE_BATCHES_MIN);
        }
    }

    fn record_origin(&mut self, origin: &Origin, now: Time) {
        self.senders.record(origin.addr, origin.number, self.last, origin.confirmed);
        self.keep_senders(now);
        self.keys.expire(now);
    }

    pub(super) fn evict_key(&mut self) {
        self.keys.evict_key();
    }

    pub(super) fn evict_record(&mut self) {
        self.keys.evict_record();
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Drops the deduplication state of ended node sessions.
    pub(crate) fn forget_ended(&mut self, is_live: impl Fn(NodeSession) -> bool) {
        self.senders.retain(is_live);
    }

    /// Removes the oldest messages until `limits` are met. Messages after `committed` remain, as subscribers need them.
    ///
    /// It removes at most `budget` messages, and returns whether it has reached that number.
    pub(crate) fn trim(&mut self, limits: Retention, now: Time, committed: u64, mut budget: usize) -> bool {
        let ttl = Duration::from_millis(limits.ttl_ms);
        // The end of a stream counts towards no limit.
        let (size, bytes) = match self.closed_at() {
            Some(_) => (limits.size.saturating_add(1), limits.bytes.saturating_add(END_BYTES)),
            None => (limits.size, limits.bytes),
        };
        // Readers do not see uncommitted messages, so these do not displace the latest committed one.
        let latest = if committed < self.last { committed } else { u64::MAX };
        let exceeds_limits = |log: &Self| {
            let is_too_large = log.last + 1 - log.first() > size || log.payload > bytes;
            (is_too_large && log.first() < latest)
                || log.batches.front().is_some_and(|batch| now.since(batch.born) >= ttl)
        };

        while budget > 0 && exceeds_limits(self) && self.pop(committed) {
            budget -= 1;
        }
        self.keys.expire(now);
        budget == 0
    }

    /// The number of stored messages, and their bytes as the limit counts them.
    pub(crate) fn size(&self) -> (u64, u64) {
        let end = self.closed_at().map_or((0, 0), |_| (1, END_BYTES));
        ((self.last + 1 - self.first()).saturating_sub(end.0), self.payload.saturating_sub(end.1))
    }

    /// Removes expired messages up to `committed`, and expired idempotency keys.
    pub(crate) fn expire(&mut self, ttl_ms: u64, now: Time, committed: u64) {
        let ttl = Duration::from_millis(ttl_ms);
        while self.batches.front().is_some_and(|batch| now.since(batch.born) >= ttl) && self.pop(committed) {}
        self.keys.expire(now);
    }

    /// Removes the messages before `first`, as the primary has, so that a failover does not change what can be read.
    pub(crate) fn trim_to(&mut self, first: u64) {
        while self.first() < first && self.pop(u64::MAX) {}
    }

    /// Evicts the oldest batch, up to `committed`, to free memory. Returns the number of messages removed.
    pub(crate) fn drop_oldest(&mut self, committed: u64) -> u64 {
        let Some(last) = self.batches.front().map(|batch| batch.last.min(committed)) else { return 0 };
        let before = self.first();
        while self.first() <= last && self.pop(committed) {}
        self.first() - before
    }

    /// Drops the oldest message. Returns `false` if there is none or it is not committed. The end of a stream is never dropped.
    fn pop(&mut self, committed: u64) -> bool {
        let Some(batch) = self.batches.front_mut().filter(|batch| batch.first <= committed) else { return false };
        if is_end(&batch.frames) {
            return false;
        }

        self.payload = self.payload.saturating_sub(batch.drop_first());
        if batch.first > batch.last {
            self.allocated = self.allocated.saturating_sub(batch.allocated);
            self.batches.pop_front();
            self.shrink();
        } else if is_end(&batch.frames) {
            // Free the messages that were stored together with the end.
            let before = std::mem::replace(&mut batch.allocated, BATCH_OVERHEAD + END_FRAME.len());
            self.allocated = self.allocated.saturating_sub(before - batch.allocated);
            batch.frames = Bytes::from_static(END_FRAME);
        }
        true
    }

    /// Iterates over the batches that contain messages after `offset`.
    pub(crate) fn batches_after(&self, offset: u64) -> impl Iterator<Item = &LoggedBatch> {
        let at = self.batches.partition_point(|batch| batch.last <= offset);
        self.batches.range(at..)
    }

    /// Builds the response to the page request `ticket` from the messages up to `committed`.
    pub(crate) fn page(&self, ticket: Ticket, wanted: &Wanted, committed: u64, now: Time) -> Page {
        // This limit only counts messages. It neither caps nor scales the bytes.
        let wanted = Wanted { limit: wanted.limit.min(u32::MAX.into()), ..*wanted };
        self.page_within(PAGE_BYTES, ticket, &wanted, committed, now)
    }

    /// Like [`HistoryLog::page`], but the limit is an encoded [`PageLimit`].
    pub(crate) fn capped_page(&self, ticket: Ticket, wanted: &Wanted, committed: u64, now: Time) -> Page {
        self.page_within(PageLimit::decode(wanted.limit).bytes(), ticket, wanted, committed, now)
    }

    /// `end` is the last committed offset. Readers do not see later messages, because a failover can still lose them.
    fn page_within(&self, bytes_max: usize, ticket: Ticket, wanted: &Wanted, end: u64, now: Time) -> Page {
        let before_first = (self.first() - 1).min(end);
        let (resume, start) = match wanted.since {
            Since::Cursor(cursor) if cursor.log_id == self.log_id && cursor.offset <= end => {
                let lost = before_first.saturating_sub(cursor.offset);
                (if lost > 0 { Resume::Gap(Some(lost)) } else { Resume::Exact }, cursor.offset + lost)
            }
            Since::Cursor(_) | Since::Nowhere => (Resume::Gap(None), before_first),
            Since::Now => (Resume::New, end),
            Since::All => (Resume::New, before_first),
            Since::Last(count) => (Resume::New, end.saturating_sub(count).max(before_first)),
            Since::Age(millis) => {
                let is_old = |batch: &LoggedBatch| now.since(batch.born) > Duration::from_millis(millis);
                let young = self.batches.partition_point(is_old);
                (Resume::New, self.batches.get(young).map_or(end, |batch| batch.first - 1).min(end))
            }
        };

        let upto = wanted.before.map_or(end, |before| match before.log_id == self.log_id {
            true => before.offset.saturating_sub(1).clamp(start, end),
            false => start,
        });
        let (batches, frames, given) = self.copy_range(start, upto, wanted.limit, bytes_max, wanted.newest);
        let more = if wanted.newest { given.0 > start } else { given.1 < upto };
        let follows = wanted.follow && given.1 == end;
        Page { ticket, resume, before: self.at(given.0), end: self.at(end), more, follows, batches, frames }
    }

    /// Copies as many messages in `(start, end]` as fit into a page, from the end if `newest` is set. Also returns the
    /// offset range that was copied, in the same notation.
    fn copy_range(
        &self,
        start: u64,
        end: u64,
        limit: u64,
        bytes_max: usize,
        newest: bool,
    ) -> (Vec<PageBatch>, Bytes, (u64, u64)) {
        let limit = PageLimit::decode(limit);
        let start = if newest { start.max(end.saturating_sub(limit.messages())) } else { start };
        let end = end.min(start.saturating_add(limit.messages()));
        let size = |range: &std::ops::Range<usize>| range.end - range.start;
        let mut frames = Vec::with_capacity(end.saturating_sub(start).min(CHUNK_MESSAGES) as usize);
        for batch in self.batches_after(start).take_while(|batch| batch.first <= end) {
            if batch.first == batch.last {
                // Reading its header would wait for memory that is rarely in the CPU's cache.
                debug_assert_eq!(frame::count(&batch.frames), 1);
                frames.push((batch, (0..batch.frames.len(), batch.first)));
                continue;
            }
            for (range, offset) in frame::ranges(&batch.frames).zip(batch.first..=batch.last.min(end)) {
                if offset > start {
                    frames.push((batch, (range, offset)));
                }
            }
        }
        let mut bytes: usize = frames.iter().map(|(_, (range, _))| size(range)).sum();
        let mut skipped = 0;
        // The end of a stream must not displace the newest message.
        let is_end_first = newest && end == self.last && self.closed_at().is_some();
        let count_min = 1 + usize::from(is_end_first);
        while bytes > if frames.len() - skipped > count_min { bytes_max } else { limit.first_bytes() } {
            let gone = if newest { frames.get(skipped) } else { frames.last() };
            bytes -= gone.map_or(0, |(_, (range, _))| size(range));
            if newest { skipped += 1 } else { frames.truncate(frames.len() - 1) }
        }
        let frames = frames.get(skipped..).unwrap_or_default();
        let (Some((_, (_, first))), Some((_, (_, last)))) = (frames.first(), frames.last()) else {
            return (Vec::new(), Bytes::new(), (start, start));
        };
        let parts = || frames.chunk_by(|(one, _), (next, _)| one.first == next.first);
        let (mut batches, mut out) = (Vec::with_capacity(parts().count()), BytesMut::with_capacity(bytes));
        for part in parts() {
            let [(batch, (from, _)), ..] = part else { continue };
            let to = part.last().map_or(from.end, |(_, (range, _))| range.end);
            let part = batch.frames.get(from.start..to).unwrap_or_default();
            batches.push(PageBatch { from: batch.from, time: batch.time, born: batch.born, bytes: part.len() });
            out.extend_from_slice(part);
        }
        (batches, out.freeze(), (first - 1, *last))
    }

    /// Returns the chunk of a log transfer that follows `sent`. The first chunk includes the deduplication state.
    pub(crate) fn piece(&self, sent: Option<u64>) -> LogChunk {
        let after = sent.unwrap_or(self.first() - 1);
        let (batches, frames, (after, upto)) = self.copy_range(after, self.last, CHUNK_MESSAGES, PAGE_BYTES, false);
        let (seen, keys) =
            if sent.is_none() { (self.senders.export(), self.keys.export()) } else { Default::default() };
        // The remaining messages may have expired during the transfer.
        let (is_first, is_last) = (sent.is_none(), upto == self.last || frames.is_empty());
        LogChunk { log_id: self.log_id, last: self.last, after, is_first, is_last, seen, keys, batches, frames }
    }

    /// Creates a log from the first chunk of a transfer. `records` have arrived before it.
    pub(crate) fn of_chunk(chunk: &LogChunk, records: Keys) -> Self {
        let mut log = HistoryLog::new(chunk.log_id);
        log.keys = records;
        log.last = chunk.after;
        log.senders = Senders::import(&chunk.seen, chunk.last);
        for Key { key, offset, since } in &chunk.keys {
            log.keys.record(*key, *offset, *since);
        }
        log
    }

    /// Appends the messages of a chunk.
    pub(crate) fn add(&mut self, chunk: &LogChunk) {
        if chunk.after != self.last {
            self.discard_through(chunk.after);
        }
        let mut at = 0;
        for PageBatch { from, time, born, bytes } in &chunk.batches {
            let frames = chunk.frames.get(at..at + bytes).unwrap_or_default();
            at += bytes;
            let count = frame::count(frames) as u64;
            let (first, frames) = (self.last + 1, Bytes::copy_from_slice(frames));
            self.last += count;
            let allocated = BATCH_OVERHEAD + frames.len();
            self.push(LoggedBatch { first, last: self.last, from: *from, time: *time, born: *born, allocated, frames });
        }
        if chunk.is_last && chunk.last != self.last {
            self.discard_through(chunk.last);
        }
    }

    /// Drops all messages up to `last`, which expired during the transfer.
    fn discard_through(&mut self, last: u64) {
        self.batches.clear();
        self.shrink();
        self.last = last;
        self.payload = 0;
        self.allocated = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::ShardId;
    use crate::broker::history::keys::KEY_AGE_MAX;
    use crate::codec::frame::OpCode;

    const SHARD: ShardAddr = (NodeSession(7), ShardId(1));
    const FROM: ClientId = ClientId { session: NodeSession(7), shard: ShardId(1), serial: 3 };

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    /// Appends a batch whose payloads are their own offsets.
    fn append(log: &mut HistoryLog, number: u64, count: u64, now: Time) -> Option<LoggedBatch> {
        let mut frames = BytesMut::new();
        for n in 1..=count {
            frame::encode(&mut frames, OpCode::Text, (log.last + n).to_string().as_bytes());
        }
        let origin = Origin { addr: SHARD, number, confirmed: number.saturating_sub(2), key: None };
        log.append_batch(&origin, FROM, &frames, now, 0).cloned()
    }

    fn log(batches: &[u64]) -> HistoryLog {
        let mut log = HistoryLog::new(LogId::of_bits(5));
        for (number, count) in (1..).zip(batches) {
            append(&mut log, number, *count, at(number * 1_000)).unwrap();
        }
        log
    }

    fn wanted(since: Since) -> Wanted {
        Wanted { since, before: None, limit: 100, newest: false, follow: true }
    }

    /// Returns the offsets in a page's payloads.
    fn numbers(page: &Page) -> Vec<u64> {
        let text = |payload: &[u8]| std::str::from_utf8(payload).unwrap().parse().unwrap();
        let numbers: Vec<u64> = frame::own(&page.frames).map(|(_, payload)| text(payload)).collect();
        assert_eq!(page.batches.iter().map(|batch| batch.bytes).sum::<usize>(), page.frames.len());
        assert!(numbers.iter().copied().eq((page.before.offset + 1..).take(numbers.len())), "{page:?}");
        numbers
    }

    const ALL: Retention = Retention { size: u64::MAX, ttl_ms: u64::MAX, bytes: u64::MAX };

    #[test]
    fn only_the_internal_limit_of_a_page_has_a_cap_on_bytes() {
        let log = log(&[3]);
        // Each frame has three bytes.
        let wanted = Wanted { limit: PageLimit::capped(100, 6).encode(), ..wanted(Since::All) };
        assert_eq!(numbers(&log.capped_page(Ticket(1), &wanted, 3, at(1_000))), [1, 2]);
        for limit in [wanted.limit, 1 << 32, u64::MAX] {
            assert_eq!(numbers(&log.page(Ticket(1), &Wanted { limit, ..wanted }, 3, at(1_000))), [1, 2, 3]);
        }
    }

    #[test]
    fn only_the_internal_limit_of_a_page_scales_its_bytes() {
        let (log, wanted) = (log(&[50_000]), Wanted { limit: 50_000, ..wanted(Since::All) });
        assert!(!log.capped_page(Ticket(1), &wanted, log.last, at(1_000)).more);
        let page = log.page(Ticket(1), &wanted, log.last, at(1_000));
        assert!(page.more && (PAGE_BYTES - 7..=PAGE_BYTES).contains(&page.frames.len()));
    }

    #[test]
    fn a_resent_keyed_batch_gets_its_first_result() {
        let batch = |keys: &[u128]| {
            let mut frames = BytesMut::new();
            BatchKeys::encode(keys, &mut frames);
            for _ in keys {
                frame::encode(&mut frames, OpCode::Text, b"x");
            }
            frames
        };
        let mut log = log(&[]);
        let batches = [batch(&[1, 2]), batch(&[3, 2]), batch(&[4, 5])];
        for is_resent in [false, true] {
            for ((number, frames), is_refused) in (1..).zip(&batches).zip([false, true, false]) {
                let origin = Origin { addr: SHARD, number, confirmed: 0, key: None };
                let verdict = log.check(&origin, BatchKeys::split(frames).0, at(0));
                assert_eq!(verdict == Verdict::PartlyKnown, is_refused, "{number}, {is_resent}");
                if !is_refused && !is_resent {
                    log.append_batch(&origin, FROM, frames, at(0), 0);
                }
            }
        }
    }

    #[test]
    fn pages_start_at_the_requested_position_and_report_gaps() {
        let mut log = log(&[3, 1, 4, 2]);
        log.trim(Retention { size: 6, ..ALL }, at(5_000), 10, usize::MAX);
        let cursor = |offset| Since::Cursor(log.at(offset));
        let other = Since::Cursor(Cursor { log_id: LogId::of_bits(6), offset: 7 });
        for (since, resume, first) in [
            (cursor(7), Resume::Exact, 8),
            (cursor(9), Resume::Exact, 10),
            (cursor(4), Resume::Exact, 5),
            (cursor(3), Resume::Gap(Some(1)), 5),
            (cursor(0), Resume::Gap(Some(4)), 5),
            (cursor(10), Resume::Gap(None), 5),
            (other, Resume::Gap(None), 5),
            (Since::Nowhere, Resume::Gap(None), 5),
            (Since::All, Resume::New, 5),
            (Since::Now, Resume::New, 10),
            (Since::Last(2), Resume::New, 8),
            (Since::Last(100), Resume::New, 5),
            (Since::Age(1_500), Resume::New, 9),
            (Since::Age(0), Resume::New, 10),
        ] {
            let page = log.page(Ticket(1), &wanted(since), 9, at(5_000));
            assert_eq!((page.resume, numbers(&page)), (resume, (first..=9).collect()), "{since:?}");
            assert!(page.follows && !page.more && page.end == log.at(9));
        }
    }

    #[test]
    fn the_latest_value_stays_until_its_successor_is_committed() {
        for limits in [Retention { size: 1, ..ALL }, Retention { bytes: 1, ..ALL }] {
            let mut log = log(&[1, 1, 1, 1]);
            for committed in 2..=4 {
                log.trim(limits, at(5_000), committed, usize::MAX);
                assert_eq!(numbers(&log.page(Ticket(1), &wanted(Since::All), committed, at(5_000))), [committed]);
            }
        }
    }

    #[test]
    fn pages_are_contiguous_in_both_directions() {
        let log = log(&[3, 1, 4, 2]);
        let mut wanted = Wanted { limit: 4, ..wanted(Since::All) };
        let page = log.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more, page.follows), (vec![1, 2, 3, 4], true, false));
        wanted.since = Since::Cursor(log.at(8));
        let page = log.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more, page.follows), (vec![9, 10], false, true));
        wanted = Wanted { newest: true, since: Since::All, ..wanted };
        let page = log.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![7, 8, 9, 10], true));
        wanted.before = Some(log.at(7));
        let page = log.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![3, 4, 5, 6], true));
        wanted.before = Some(log.at(3));
        let page = log.page(Ticket(1), &wanted, 10, at(0));
        assert_eq!((numbers(&page), page.more), (vec![1, 2], false));
    }

    #[test]
    fn a_page_holds_at_least_one_message_however_long() {
        let mut log = HistoryLog::new(LogId::of_bits(5));
        for number in 1..=3 {
            let mut frames = BytesMut::new();
            frame::encode(&mut frames, OpCode::Binary, &vec![0; PAGE_BYTES]);
            let origin = Origin { addr: SHARD, number, confirmed: 0, key: None };
            log.append_batch(&origin, FROM, &frames, Time::ZERO, 0);
        }
        for (newest, before) in [(false, 0), (true, 2)] {
            let page = log.page(Ticket(1), &Wanted { newest, ..wanted(Since::All) }, 3, Time::ZERO);
            assert_eq!((frame::count(&page.frames), page.before.offset, page.more), (1, before, true));
        }
    }

    #[test]
    fn retried_batch_keeps_its_offsets() {
        let mut log = log(&[3, 1, 4]);
        let origin = |number, key| Origin { addr: SHARD, number, confirmed: 1, key };
        assert_eq!([1, 2, 3].map(|number| log.find(&origin(number, None))), [Some(8), Some(4), Some(8)]);
        assert_eq!(log.find(&origin(4, None)), None);
        assert_eq!(
            log.find(&Origin { addr: (NodeSession(8), ShardId(1)), ..origin(1, None) }),
            None,
            "another node session"
        );
        let mut frames = BytesMut::new();
        frame::encode(&mut frames, OpCode::Text, b"x");
        log.append_batch(&origin(4, Some(99)), FROM, &frames, at(4_000), 0);
        let other_node = Origin { addr: (NodeSession(8), ShardId(0)), number: 77, confirmed: 0, key: Some(99) };
        assert_eq!(log.find(&other_node), Some(9), "the same key through another node");
        log.expire(u64::MAX, at(4_000) + KEY_AGE_MAX, 9);
        assert_eq!(log.find(&other_node), None);
        log.forget_ended(|node_session| node_session != NodeSession(7));
        assert_eq!(log.find(&origin(4, None)), None);
    }

    #[test]
    fn retention_removes_only_the_oldest_committed_messages() {
        let mut log = log(&[3, 1, 4]);
        log.trim(Retention { size: 1, ..ALL }, at(3_000), 5, usize::MAX);
        assert_eq!(log.first(), 5, "the later ones are not committed");
        log.trim(Retention { bytes: 2, ..ALL }, at(3_000), 8, usize::MAX);
        assert_eq!((log.first(), log.last), (7, 8));
        log.trim(Retention { ttl_ms: 10, ..ALL }, at(3_009), 8, usize::MAX);
        assert_eq!(log.first(), 7);
        log.trim(Retention { ttl_ms: 10, ..ALL }, at(3_010), 8, usize::MAX);
        assert_eq!((log.first(), log.payload, log.allocated), (9, 0, 0));
        let page = log.page(Ticket(1), &wanted(Since::Cursor(log.at(8))), 8, at(4_000));
        assert_eq!((page.resume, page.follows), (Resume::Exact, true), "all has expired, and nothing was missed");
    }

    proptest! {
        #[test]
        #[ignore = "long: scripts/test-long"]
        fn chunked_transfer_reproduces_the_log(
            batches in prop::collection::vec(1u64..700, 0..20), size in 1u64..9_000, keyed in any::<bool>(),
        ) {
            let mut whole = log(&batches);
            if keyed {
                let mut frames = BytesMut::new();
                frame::encode(&mut frames, OpCode::Text, b"x");
                let origin = Origin { addr: SHARD, number: 100, confirmed: 3, key: Some(5) };
                whole.append_batch(&origin, FROM, &frames, at(20_000), 9);
            }
            whole.trim(Retention { size, ..ALL }, at(20_000), whole.last, usize::MAX);
            let mut chunk = whole.piece(None);
            let mut other = HistoryLog::of_chunk(&chunk, Keys::default());
            loop {
                other.add(&chunk);
                if chunk.is_last {
                    break;
                }
                chunk = whole.piece(Some(other.last));
            }
            let shown = |log: &HistoryLog| {
                let frames: Vec<u8> = log.batches.iter().flat_map(|batch| batch.frames.to_vec()).collect();
                (log.end(), log.first(), log.payload, log.senders.clone(), log.keys.clone(), frames)
            };
            prop_assert_eq!(shown(&whole), shown(&other));
        }
    }
}
