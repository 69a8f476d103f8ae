//! Buffers messages for a webhook that has fallen behind its channel's history. A *gap* is a range of messages evicted before delivery.
//!
//! After a gap, a webhook is at the oldest message of a full history, which the next publish evicts while the gap is being delivered.
//! The webhook would get nothing but gaps. So it reads ahead, and delivers from that copy until its next message is safe from eviction. If
//! that was not enough, it reads twice as far after the next gap.

use std::time::Duration;

use wrs_storage::protocol::{PAGE_BYTES, PAGE_MESSAGES, PAGE_SCALE_MAX};

use super::WebhookId;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Resume};
use crate::base::time::Time;
use crate::broker::history::page::{first_messages, skip};
use crate::peer_message::{Page, PageBatch};
use crate::webhook::Delivery;

/// No further copy is made once a shard's copies take this much memory.
const BYTES_MAX: usize = 32 << 20;
/// A copy is dropped after this long, so that a slow webhook gets no messages long after they have expired.
const AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Held {
    /// The webhook's cursor, to which the page's `resume` refers.
    at: Cursor,
    page: Box<Page>,
    since: Time,
    bytes: usize,
}

impl Held {
    /// Drops the messages up to `at`. Returns false if the copy has nothing for that cursor.
    fn advance(&mut self, at: Cursor) -> bool {
        if at != self.at {
            let before = self.page.before;
            if at.log_id != before.log_id {
                return false;
            }
            skip(&mut self.page, at.offset.saturating_sub(before.offset) as usize);
            let lost = before.offset.saturating_sub(at.offset);
            self.page.resume = if lost > 0 { Resume::Gap(Some(lost)) } else { Resume::Exact };
            self.at = at;
        }
        !self.page.frames.is_empty()
    }
}

/// A webhook that has not caught up since its last gap.
#[derive(Debug, Default)]
struct Behind {
    /// The size of its last read, in ordinary pages.
    scale: u64,
    is_reading: bool,
    held: Option<Held>,
}

/// What to do with a page from the store.
pub(super) enum Next {
    Deliver(Box<Page>),
    /// Read again, with this limit.
    Read(u64),
}

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    webhooks: BoxedMap<WebhookId, Behind>,
    bytes: usize,
}

impl ReadAhead {
    /// Handles the page after the cursor of a webhook that could send now. Its next request can have `limit` messages.
    pub(super) fn on_page(
        &mut self,
        now: Time,
        webhook: WebhookId,
        delivery: &Delivery,
        limit: u64,
        page: Box<Page>,
    ) -> Next {
        let was_reading = self.webhooks.get_mut(&webhook).is_some_and(|behind| std::mem::take(&mut behind.is_reading));
        let has_gap = matches!(page.resume, Resume::Gap(_));
        if !was_reading && !has_gap {
            if !page.more {
                self.remove(webhook);
            }
            return Next::Deliver(page);
        }

        self.release(webhook);
        // Failing endpoints get half of the memory, so that they cannot starve the others.
        let has_room = self.bytes < BYTES_MAX / if delivery.is_failing() { 2 } else { 1 };
        let behind = self.webhooks.entry(webhook).or_default();
        if has_room && page.more && !was_reading {
            behind.scale = (behind.scale * 2).clamp(1, PAGE_SCALE_MAX);
            behind.is_reading = true;
            return Next::Read(behind.scale * PAGE_MESSAGES);
        }

        let first = first_messages(&page, limit as usize, PAGE_BYTES);
        if has_room {
            let bytes = page.frames.len() + page.batches.len() * size_of::<PageBatch>();
            behind.held = Some(Held { at: delivery.consumer_offset.at, page, since: now, bytes });
            self.bytes += bytes;
        }
        Next::Deliver(Box::new(first))
    }

    /// Up to `limit` messages after `at`, if the webhook has a copy of them.
    pub(super) fn page(&mut self, now: Time, webhook: WebhookId, at: Cursor, limit: u64) -> Option<Box<Page>> {
        let held = self.webhooks.get_mut(&webhook)?.held.as_mut()?;
        if now.since(held.since) >= AGE_MAX || !held.advance(at) {
            self.release(webhook);
            return None;
        }
        // The history has newer messages by now, so the rest of the copy must not wait for a batch to fill.
        Some(Box::new(Page { more: true, ..first_messages(&held.page, limit as usize, PAGE_BYTES) }))
    }

    fn release(&mut self, webhook: WebhookId) {
        let held = self.webhooks.get_mut(&webhook).and_then(|behind| behind.held.take());
        self.bytes -= held.map_or(0, |held| held.bytes);
    }

    pub(super) fn remove(&mut self, webhook: WebhookId) {
        self.release(webhook);
        self.webhooks.remove(&webhook);
    }
}
