//! Limits the memory of a connection that catches up on many short histories at once. Each read asks only for a *share*: a fraction of a
//! *page*, which is the normal size of one read.
//!
//! A share is estimated from a subscription's first page. The store returns no more than the share, even if that leaves the page
//! empty. All later pages are whole, so a wrong estimate costs one round trip.

use wrs_storage::protocol::{PAGE_BYTES, PAGE_MESSAGES, PageLimit};

use super::page::shorten;
use crate::codec::frame;
use crate::peer_message::Page;

/// The number of parts in a whole page. One part has room for 64 messages and 16 KiB.
const PARTS: u8 = 16;

/// From one part of a page to all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageShare(u8);

impl Default for PageShare {
    fn default() -> Self {
        PageShare::WHOLE
    }
}

impl PageShare {
    pub(crate) const WHOLE: PageShare = PageShare(PARTS);

    /// The smallest share with room for these messages, or else a whole page.
    pub(crate) fn holding(messages: u64, bytes: u64) -> Self {
        let parts = |amount: u64, page: u64| amount.div_ceil(page / u64::from(PARTS));
        PageShare(parts(messages, PAGE_MESSAGES).max(parts(bytes, PAGE_BYTES as u64)).clamp(1, PARTS.into()) as u8)
    }

    /// Estimates the share for the rest of the history after a page.
    pub(super) fn for_rest(page: &Page) -> Self {
        let read = frame::count(&page.frames) as u64;
        let Some(mean_bytes) = (page.frames.len() as u64).checked_div(read) else { return PageShare::WHOLE };
        let left = page.end.offset.saturating_sub(page.before.offset + read);
        // The remaining messages may be larger, and new ones may arrive before the next read.
        let expected = left.saturating_add(left / 2);
        PageShare::holding(expected, expected.saturating_mul(mean_bytes))
    }

    pub(crate) const fn parts(self) -> usize {
        self.0 as usize
    }

    /// This share of a whole page's messages or bytes.
    fn of(self, whole: usize) -> usize {
        whole / usize::from(PARTS) * self.parts()
    }

    /// The limit of a read for this share of `messages` and `bytes`. A whole page has no cap, so that any message fits.
    pub(in crate::broker) fn limit(self, messages: u64, bytes: usize) -> u64 {
        if self == PageShare::WHOLE {
            return messages;
        }
        PageLimit::capped(self.of(messages as usize) as u32, self.of(bytes) as u32).encode()
    }

    /// Shortens a page to this share of `messages` and `bytes`. Only a whole page keeps a first message that is larger.
    pub(in crate::broker) fn cut(self, page: &mut Page, messages: usize, bytes: usize) {
        let first_bytes = frame::ranges(&page.frames).next().map_or(0, |range| range.end);
        let keeps_any = self == PageShare::WHOLE || first_bytes <= self.of(bytes);
        shorten(page, if keeps_any { self.of(messages) } else { 0 }, self.of(bytes));
    }
}
