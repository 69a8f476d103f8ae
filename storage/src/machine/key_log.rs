//! The idempotency keys of a channel in format 3: a log in the order of their arrival.
//!
//! A row for each key would be written at a random place, and deleted there again. The log has one row for each *block* of 8 keys,
//! and is only cut at its start. A lookup searches 16-bit fingerprints in memory, and reads a block only if one matches. Each *page*
//! of 64 fingerprints is a row too, so that a channel can be loaded without reading its keys. The incomplete block and page are
//! stored with the header.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::keys::{Key, Space};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::ChannelKey;

/// The number of keys in a block. This and `PAGE_KEYS` are part of the storage format.
const BLOCK_KEYS: u64 = 8;
const PAGE_KEYS: u64 = 64;
/// The keys that expire within one such period are removed together, which needs no read.
const PERIOD_MS: u64 = 60_000;

type Page = [u16; PAGE_KEYS as usize];

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LoggedKey {
    /// Bytes, because postcard takes 19 for a random `u128`.
    pub(super) digest: [u8; 16],
    /// The last offset of the append.
    pub(super) offset: u64,
    pub(super) expires: u64,
}

/// All keys before the sequence number `end` have expired at `expires`.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Period {
    end: u64,
    expires: u64,
}

/// An empty log has no rows, and starts again at the sequence number 0.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct KeyLog {
    first: u64,
    next: u64,
    open_block: Vec<LoggedKey>,
    open_page: Vec<u16>,
    periods: Vec<Period>,
    /// The complete pages from that of `first` on. It is empty until the first lookup.
    #[serde(skip)]
    pages: Vec<Page>,
}

fn row_key(space: Space, channel: ChannelKey, number: u64) -> Key {
    Key::new(space).with(channel.0).with(number)
}

/// Part of the storage format. It depends on the channel's random key, so that a client cannot choose keys that collide.
fn fingerprint(channel: ChannelKey, digest: u128) -> u16 {
    let folded = (digest >> 64) as u64 ^ digest as u64;
    ((folded ^ channel.0).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16
}

impl KeyLog {
    /// The sequence numbers of its keys.
    pub(super) fn sequences(&self) -> Range<u64> {
        self.first..self.next
    }

    pub(super) fn len(&self) -> u64 {
        self.next - self.first
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.open_block.capacity() * size_of::<LoggedKey>()
            + self.open_page.capacity() * size_of::<u16>()
            + self.periods.capacity() * size_of::<Period>()
            + self.pages.capacity() * size_of::<Page>()
    }

    pub(super) fn get(&self, map: &dyn Map, channel: ChannelKey, sequence: u64) -> Result<LoggedKey> {
        let key = row_key(Space::KeyBlocks, channel, sequence / BLOCK_KEYS);
        let index = (sequence % BLOCK_KEYS) as usize;
        let logged = if sequence / BLOCK_KEYS == self.next / BLOCK_KEYS {
            self.open_block.get(index).copied()
        } else {
            rows::require::<Vec<LoggedKey>>(map, &key)?.get(index).copied()
        };
        logged.ok_or_else(|| rows::damaged(&key, "lacks a key"))
    }

    /// Returns a key with its sequence number, even if it has expired.
    pub(super) fn find(
        &mut self,
        map: &dyn Map,
        channel: ChannelKey,
        digest: u128,
    ) -> Result<Option<(u64, LoggedKey)>> {
        self.load_pages(map, channel)?;
        let wanted = fingerprint(channel, digest);
        let pages = self.pages.iter().map(Page::as_slice).chain([self.open_page.as_slice()]);
        for (number, page) in (self.first / PAGE_KEYS..).zip(pages) {
            // This uses vector instructions, unlike the loop below.
            if !page.contains(&wanted) {
                continue;
            }
            for (sequence, stored) in (number * PAGE_KEYS..).zip(page) {
                if *stored == wanted && sequence >= self.first {
                    let logged = self.get(map, channel, sequence)?;
                    // Different keys can have the same fingerprint.
                    if logged.digest == digest.to_le_bytes() {
                        return Ok(Some((sequence, logged)));
                    }
                }
            }
        }
        Ok(None)
    }

    fn page_numbers(&self) -> Range<u64> {
        self.first / PAGE_KEYS..self.next / PAGE_KEYS
    }

    fn load_pages(&mut self, map: &dyn Map, channel: ChannelKey) -> Result<()> {
        let numbers = self.page_numbers();
        if numbers.is_empty() || !self.pages.is_empty() {
            return Ok(());
        }

        let count = (numbers.end - numbers.start) as usize;
        let range = row_key(Space::KeyPages, channel, numbers.start)..row_key(Space::KeyPages, channel, numbers.end);
        let mut pages = Vec::with_capacity(count);
        rows::scan(map, &range, Direction::Forward, |key, (), raw| {
            let page: &[[u8; 2]; PAGE_KEYS as usize] =
                raw.as_chunks().0.try_into().map_err(|_| rows::damaged(key, "has an unknown format"))?;
            pages.push(page.map(u16::from_le_bytes));
            Ok(true)
        })?;
        if pages.len() != count {
            return Err(rows::damaged(&range.start, "is missing, or a later page is"));
        }
        self.pages = pages;
        Ok(())
    }

    pub(super) fn push(&mut self, map: &mut dyn Map, channel: ChannelKey, logged: LoggedKey) -> Result<()> {
        self.load_pages(map, channel)?;
        let sequence = self.next;
        self.next += 1;
        self.open_block.push(logged);
        self.open_page.push(fingerprint(channel, u128::from_le_bytes(logged.digest)));
        if self.next.is_multiple_of(BLOCK_KEYS) {
            let block = std::mem::take(&mut self.open_block);
            rows::put(map, &row_key(Space::KeyBlocks, channel, sequence / BLOCK_KEYS), &block, &[])?;
        }
        if let Ok(page) = Page::try_from(self.open_page.as_slice()) {
            let key = row_key(Space::KeyPages, channel, sequence / PAGE_KEYS);
            rows::put(map, &key, &(), page.map(u16::to_le_bytes).as_flattened())?;
            self.open_page = Vec::new();
            // Pages are most of the cache's memory, so doubling the capacity would waste too much.
            if self.pages.len() == self.pages.capacity() {
                self.pages.reserve_exact(1 + self.pages.len() / 8);
            }
            self.pages.push(page);
        }
        // The periods of each channel have their own phase, so that the timers of all channels do not fire together.
        let period_of = |expires: u64| expires.saturating_add(channel.0 % PERIOD_MS) / PERIOD_MS;
        self.periods.pop_if(|newest| period_of(newest.expires) == period_of(logged.expires));
        self.periods.push(Period { end: self.next, expires: logged.expires });
        Ok(())
    }

    /// Returns a sequence number before which all keys have expired by `time`. It misses those of up to one period.
    pub(super) fn expired_end(&self, time: u64) -> u64 {
        self.periods.iter().rfind(|period| period.expires <= time).map_or(self.first, |period| period.end)
    }

    /// Returns when [`KeyLog::expired_end`] next increases.
    pub(super) fn next_expiry(&self) -> Option<u64> {
        self.periods.first().map(|period| period.expires)
    }

    /// Removes the keys before the sequence number `end`.
    pub(super) fn remove_before(&mut self, map: &mut dyn Map, channel: ChannelKey, end: u64) -> Result<()> {
        for (space, row_keys) in [(Space::KeyBlocks, BLOCK_KEYS), (Space::KeyPages, PAGE_KEYS)] {
            let numbers = self.first / row_keys..end / row_keys;
            if !numbers.is_empty() {
                map.remove_range(&row_key(space, channel, numbers.start), &row_key(space, channel, numbers.end))?;
            }
        }
        if end == self.next {
            *self = KeyLog::default();
            return Ok(());
        }
        let removed_pages = (end / PAGE_KEYS - self.first / PAGE_KEYS) as usize;
        if removed_pages > 0 && removed_pages <= self.pages.len() {
            self.pages.drain(..removed_pages);
            self.pages.shrink_to(2 + self.pages.len() + self.pages.len() / 4);
        }
        self.first = end;
        self.periods.retain(|period| period.end > end);
        Ok(())
    }
}
