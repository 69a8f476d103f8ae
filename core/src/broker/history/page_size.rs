//! Adapts how many messages a subscriber reads at once (a *page*) while it catches up on a channel's history.
//!
//! Such a reader gets one page per round trip to the store, whereas live messages are pushed. With pages of a fixed size, it would never
//! catch up on a channel that gets more than a page per round trip. The size therefore doubles while the reader gains too little, and
//! shrinks when it gains easily or when its own connection is the bottleneck.

use wrs_storage::protocol::{PAGE_BYTES, PAGE_MESSAGES, PAGE_SCALE_MAX};

use super::page_share::PageShare;
use crate::base::time::Time;
use crate::codec::frame;
use crate::peer_message::{LINK_LIST_MAX, Page};

// Each message of a page can be a batch of its own.
const _: () = assert!(PAGE_SCALE_MAX * PAGE_MESSAGES <= LINK_LIST_MAX as u64);

/// A reader is slow if it takes this many times as long to write a page as to get it. Larger pages would then only take memory.
const SLOW_FACTOR: u32 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::broker) struct PageSize {
    /// How often the ordinary size is doubled.
    doublings: u32,
    /// The share of an ordinary page that the next one may take.
    share: PageShare,
    /// The offset of the history's end in the previous page.
    end: Option<u64>,
    requested: Time,
    received: Time,
}

impl PageSize {
    /// Makes the next page just large enough for the rest of the history after `page`, if that is less than an ordinary page.
    pub(in crate::broker) fn fit_rest(&mut self, page: &Page) {
        self.share = PageShare::for_rest(page);
    }

    pub(in crate::broker) fn share(&self) -> PageShare {
        self.share
    }

    /// A page has arrived, and the reader needs another one.
    pub(in crate::broker) fn on_page(&mut self, now: Time, page: &Page) {
        self.received = now;
        let share = std::mem::take(&mut self.share);
        let Some(previous) = self.end.replace(page.end.offset) else { return };
        // A share of a page does not show whether whole ones are large enough.
        if share != PageShare::WHOLE {
            return;
        }

        let added = page.end.offset.saturating_sub(previous);
        let read = frame::count(&page.frames) as u64;
        if added > read / 2 {
            self.doublings = PAGE_SCALE_MAX.ilog2().min(self.doublings + 1);
        } else if added < read / 8 {
            self.doublings = self.doublings.saturating_sub(1);
        }
    }

    /// The limit for the page that is requested now. A larger page never exceeds `send_buffer`, which a live subscriber may fill too.
    pub(in crate::broker) fn next_limit(&mut self, now: Time, send_buffer: usize) -> u64 {
        if now.since(self.received) > self.received.since(self.requested).saturating_mul(SLOW_FACTOR) {
            // Halve the size twice, because `on_page` may just have doubled it.
            self.doublings = self.doublings.saturating_sub(2);
        }
        self.requested = now;
        let pages = (1 << self.doublings).min(send_buffer / PAGE_BYTES).max(1);
        self.share.limit(PAGE_MESSAGES * pages as u64, PAGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::cursor::{Cursor, LogId, Resume};
    use crate::codec::frame::OpCode;
    use crate::peer_message::Ticket;

    /// Reads a page for each pair of added messages and milliseconds of writing. Returns each size after it, in ordinary pages.
    fn sizes(send_buffer: usize, rounds: &[(u64, u64)]) -> Vec<u64> {
        let (mut size, mut millis, mut limit) = (PageSize::default(), 0, PAGE_MESSAGES);
        let mut end = Cursor { log_id: LogId::of_bits(1), offset: 0 };
        let round = |&(added, writing): &(u64, u64)| {
            let mut frames = BytesMut::new();
            (0..limit).for_each(|_| frame::encode(&mut frames, OpCode::Binary, b"x"));
            (end.offset, millis) = (end.offset + added, millis + 10);
            let (ticket, resume, batches, frames) = (Ticket(0), Resume::Exact, Vec::new(), frames.freeze());
            let page = Page { ticket, resume, before: end, end, more: true, follows: false, batches, frames };
            size.on_page(Time::from_millis(millis), &page);
            millis += writing;
            limit = size.next_limit(Time::from_millis(millis), send_buffer);
            limit / PAGE_MESSAGES
        };
        rounds.iter().map(round).collect()
    }

    #[test]
    fn pages_grow_only_while_the_round_trip_keeps_the_reader_behind() {
        assert_eq!(sizes(4 << 20, &[(100, 0); 3]), [1, 1, 1]);
        assert_eq!(sizes(4 << 20, &[(1_500, 0); 5]), [1, 2, 4, 4, 4]);
        assert_eq!(sizes(4 << 20, &[(1_500, 500); 3]), [1, 1, 1]);
        assert_eq!(sizes(4 << 20, &[(1_500, 0), (1_500, 0), (1_500, 0), (0, 0), (1_500, 500)]), [1, 2, 4, 2, 1]);
    }

    #[test]
    fn pages_stay_within_their_limit_and_the_send_buffer() {
        assert_eq!(sizes(64 << 20, &[(99_000, 0); 6]), [1, 2, 4, 8, 16, 16]);
        assert_eq!(sizes(512 << 10, &[(99_000, 0); 3]), [1, 2, 2]);
        assert_eq!(sizes(4 << 10, &[(99_000, 0); 2]), [1, 1]);
    }
}
