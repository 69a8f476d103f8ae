//! Closable channels (streams): how the stores and the readers handle the *end*, the marker that closing appends to the history.
//!
//! The end is the last frame of a log (see [`crate::codec::end`]). A primary includes it in pages and live batches like a message.
//! The reader's shard removes it, delivers the rest, and then reports the end.

use std::time::Duration;

use bytes::Bytes;

use super::page::after;
use crate::base::cursor::{Cursor, LogId, Since};
use crate::codec::end::{END_FRAME, has_end, is_end};
use crate::peer_message::{Page, Wanted};

/// The offset in a confirmation that refuses a batch because the stream is closed, the channel is a feed, or a keyed batch has a
/// used key. No stored batch ends there.
pub(in crate::broker) const REFUSED_OFFSET: u64 = 0;

pub(in crate::broker) fn refusal() -> Cursor {
    Cursor { log_id: LogId::of_bits(0), offset: REFUSED_OFFSET }
}

/// The confirmation that refuses a batch because an earlier attempt may have been stored.
pub(in crate::broker) fn outcome_unknown() -> Cursor {
    Cursor { log_id: LogId::of_bits(1), offset: REFUSED_OFFSET }
}

/// The confirmation that returns a batch to its publisher's shard, because the history is moving to the disk.
pub(in crate::broker) fn sealed() -> Cursor {
    Cursor { log_id: LogId::of_bits(2), offset: REFUSED_OFFSET }
}

/// What a primary confirms for a new batch once `end` is committed. Closing again without a message gets the first receipt.
pub(in crate::broker) fn confirmation_after_end(frames: &[u8], end: Cursor) -> Cursor {
    if is_end(frames) { end } else { Cursor { offset: REFUSED_OFFSET, ..end } }
}

/// Adapts a read to a history whose committed end has the cursor `end` and the age `age`. A reader that would start after the end
/// gets a page with the end alone, and the end does not count as a message.
pub(in crate::broker) fn wanted_when_closed(wanted: Wanted, end: Cursor, age: Duration) -> Wanted {
    let only_end = |since| Wanted { since, limit: 1, ..wanted };
    let since = match wanted.since {
        Since::Last(count) => Since::Last(count.saturating_add(1)),
        since => since,
    };
    match wanted.since {
        _ if wanted.before.is_some() => Wanted { since, ..wanted },
        Since::Now | Since::Last(0) => only_end(Since::Last(1)),
        Since::Age(millis) if age > Duration::from_millis(millis) => only_end(Since::Last(1)),
        Since::Cursor(cursor) if cursor == end => {
            only_end(Since::Cursor(Cursor { offset: end.offset.saturating_sub(1), ..end }))
        }
        _ => Wanted { since, limit: wanted.limit.saturating_add(wanted.newest.into()), ..wanted },
    }
}

/// Removes the end from a batch. Returns whether it was there.
#[inline]
pub(in crate::broker) fn take_end_of_batch(frames: &mut Bytes) -> bool {
    let has_end = has_end(frames);
    if has_end {
        frames.truncate(frames.len() - END_FRAME.len());
    }
    has_end
}

/// Removes the end from a page. Returns its cursor if it was there.
pub(crate) fn take_end(page: &mut Page) -> Option<Cursor> {
    if !take_end_of_batch(&mut page.frames) {
        return None;
    }
    if let Some(batch) = page.batches.last_mut() {
        batch.bytes = batch.bytes.saturating_sub(END_FRAME.len());
    }
    page.batches.pop_if(|batch| batch.bytes == 0);
    let last = after(page.before, &page.frames);
    Some(Cursor { offset: last.offset + 1, ..last })
}

/// Returns whether a reader that asked for `since` has already seen the end that this page contains.
pub(crate) fn resumes_at_end(since: Since, page: &Page) -> bool {
    since == Since::Cursor(page.end) && is_end(&page.frames)
}

/// Prepares a page for a webhook, so that the end gets a request of its own. Neither the end nor the messages before it wait for a batch to
/// fill.
pub(in crate::broker) fn isolate_end(page: &mut Page) {
    if is_end(&page.frames) || take_end(page).is_some() {
        page.more = true;
    }
}
