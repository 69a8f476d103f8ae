//! A cache of the history messages (*rows*) that Redis has sent recently, so that it need not send them again when many subscribers catch
//! up at once. A read tells Redis which rows this node holds.
//!
//! The engine still decides what each page has. A cursor always names the same message, so held rows are never outdated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use wrs_storage::protocol::{Cursor, PageLimit};

use crate::base::boxed_map::BoxedMap;
use crate::base::name::ChannelName;
use crate::base::time::Time;

/// The bytes of a row before its frame.
pub(in crate::redis) const ROW_BYTES: usize = 35;
/// The rows of a smaller page are held only if they continue others.
const FIRST_PAGE_BYTES_MIN: usize = 1 << 10;
/// The memory for the rows of one channel, and for those of all.
const CHANNEL_BYTES_MAX: usize = 4 << 20;
const BYTES_MAX: usize = 32 << 20;
const AGE_MAX: Duration = Duration::from_secs(10);

/// Splits the rows of a reply. Each keeps its length.
fn split(mut rows: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = size_of::<u32>() + u32::from_be_bytes(*rows.first_chunk()?) as usize;
        (length <= rows.len()).then(|| rows.split_to(length))
    })
}

/// Consecutive rows of one log.
#[derive(Clone, Debug)]
pub(in crate::redis) struct HeldRows {
    before: Cursor,
    rows: VecDeque<Bytes>,
    bytes: usize,
}

impl HeldRows {
    fn last(&self) -> u64 {
        self.before.offset + self.rows.len() as u64
    }

    /// The log id, the offset before the first row, and that of the last.
    pub(in crate::redis) fn extent(&self) -> [u64; 3] {
        [self.before.log, self.before.offset, self.last()]
    }

    /// Joins `count` rows after an offset and those that the engine has sent. Also returns whether some did not fit into the page.
    pub(in crate::redis) fn complete(
        &self,
        after: u64,
        count: u64,
        sent: &Bytes,
        limit: PageLimit,
    ) -> Option<(Vec<u8>, bool)> {
        let start = usize::try_from(after.checked_sub(self.before.offset)?).ok()?;
        let end = start.checked_add(usize::try_from(count).ok()?).filter(|end| *end <= self.rows.len())?;
        let (mut page, mut size) = (Vec::new(), 0);
        for row in self.rows.range(start..end).cloned().chain(split(sent.clone())) {
            size += row.len().saturating_sub(size_of::<u32>() + ROW_BYTES);
            if size > if page.is_empty() { limit.first_bytes() } else { limit.bytes() } {
                return Some((page, true));
            }
            page.extend_from_slice(&row);
        }
        Some((page, false))
    }

    fn extend(&mut self, rows: impl Iterator<Item = Bytes>) {
        let memory = |row: &Bytes| row.len() + size_of::<Bytes>();
        for row in rows {
            self.bytes += memory(&row);
            self.rows.push_back(row);
        }
        while let Some(oldest) = self.rows.pop_front_if(|_| self.bytes > CHANNEL_BYTES_MAX) {
            self.bytes -= memory(&oldest);
            self.before.offset += 1;
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::redis) struct RowCache {
    /// A read in flight keeps the version that it has named.
    channels: BoxedMap<ChannelName, Arc<HeldRows>>,
    /// Each channel once, oldest first.
    ages: VecDeque<(Time, ChannelName)>,
    bytes: usize,
}

impl RowCache {
    pub(in crate::redis) fn get(&self, name: &ChannelName) -> Option<Arc<HeldRows>> {
        self.channels.get(name).cloned()
    }

    /// Holds the rows after `before`. The oldest message of the history has the offset `first`.
    pub(in crate::redis) fn add(&mut self, now: Time, name: &ChannelName, (before, rows): (Cursor, Bytes), first: u64) {
        if rows.is_empty() || rows.len() < FIRST_PAGE_BYTES_MIN && !self.channels.contains_key(name) {
            return;
        }
        let empty = || HeldRows { before, rows: VecDeque::new(), bytes: 0 };
        let held = self.channels.entry(name.clone()).or_insert_with(|| {
            self.ages.push_back((now, name.clone()));
            Arc::new(empty())
        });
        self.bytes -= held.bytes;
        // Readers move forward, so the earliest start serves the most.
        if held.before.log != before.log || before.offset < held.before.offset || held.last() < first {
            *held = Arc::new(empty());
        }
        if let Some(known) = held.last().checked_sub(before.offset) {
            // A part of a reply would keep all of it in memory.
            let own = |row: Bytes| if known == 0 { row } else { Bytes::copy_from_slice(&row) };
            Arc::make_mut(held).extend(split(rows).skip(known as usize).map(own));
        }
        self.bytes += held.bytes;
        self.expire(now);
    }

    pub(in crate::redis) fn expire(&mut self, now: Time) {
        while let Some((_, name)) =
            self.ages.pop_front_if(|(since, _)| self.bytes > BYTES_MAX || now.since(*since) >= AGE_MAX)
        {
            self.bytes -= self.channels.remove(&name).map_or(0, |held| held.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use wrs_storage::protocol::PAGE_MESSAGES;

    use super::*;

    /// Rows of `bytes` that consist of their offsets.
    fn rows(offsets: Range<u8>, bytes: usize) -> Bytes {
        offsets.flat_map(|offset| (bytes as u32).to_be_bytes().into_iter().chain(vec![offset; bytes])).collect()
    }

    fn add(cache: &mut RowCache, name: &str, log: u64, offsets: Range<u8>, bytes: usize) -> Option<[u64; 3]> {
        let (name, before) = (ChannelName::parse(name).unwrap(), Cursor { log, offset: u64::from(offsets.start) - 1 });
        cache.add(Time::ZERO, &name, (before, rows(offsets, bytes)), 1);
        cache.get(&name).map(|held| held.extent())
    }

    #[test]
    fn a_reply_that_is_mostly_known_is_not_kept_in_memory() {
        let (mut cache, reply) = (RowCache::default(), rows(1..12, 200));
        add(&mut cache, "a:1", 1, 1..11, 200);
        let name = ChannelName::parse("a:1").unwrap();
        cache.add(Time::ZERO, &name, (Cursor { log: 1, offset: 0 }, reply.clone()), 1);
        assert_eq!(cache.get(&name).unwrap().extent(), [1, 0, 11]);
        assert!(reply.is_unique());
    }

    #[test]
    fn only_consecutive_rows_of_one_log_are_held() {
        let mut cache = RowCache::default();
        assert_eq!(add(&mut cache, "a:1", 7, 5..6, 100), None);
        assert_eq!(add(&mut cache, "a:1", 7, 5..8, 500), Some([7, 4, 7]));
        assert_eq!(add(&mut cache, "a:1", 7, 7..10, 500), Some([7, 4, 9]));
        assert_eq!(add(&mut cache, "a:1", 7, 11..14, 500), Some([7, 4, 9]));
        let held = cache.get(&ChannelName::parse("a:1").unwrap()).unwrap();
        assert_eq!(
            held.complete(5, 4, &rows(10..12, 500), PageLimit::decode(PAGE_MESSAGES)),
            Some((rows(6..12, 500).to_vec(), false))
        );
        assert_eq!(held.complete(5, 5, &Bytes::new(), PageLimit::decode(PAGE_MESSAGES)), None);
        assert_eq!(add(&mut cache, "a:1", 7, 2..4, 500), Some([7, 1, 3]));
        assert_eq!(add(&mut cache, "a:1", 8, 4..5, 500), Some([8, 3, 4]));
        cache.expire(Time::ZERO + AGE_MAX);
        assert_eq!((cache.bytes, cache.channels.len()), (0, 0));
    }

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn pages_channels_and_the_whole_cache_have_limits() {
        let mut cache = RowCache::default();
        for channel in 0..10 {
            assert_eq!(add(&mut cache, &format!("a:{channel}"), 7, 1..51, 100_000), Some([7, 9, 50]));
        }
        assert_eq!(cache.channels.len(), 8);
        let held = cache.get(&ChannelName::parse("a:9").unwrap()).unwrap();
        assert_eq!(
            held.complete(9, 41, &Bytes::new(), PageLimit::decode(PAGE_MESSAGES)),
            Some((rows(10..12, 100_000).to_vec(), true))
        );
    }
}
