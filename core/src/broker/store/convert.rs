//! Converts cursors, reads and pages between the broker's types and those of `wrs-storage`, which the disk and Redis stores both use.

use std::time::Duration;

use bytes::BytesMut;
use wrs_storage::protocol::{self as stored, Start};

use crate::base::cursor::{Cursor, LogId, Resume, Since};
use crate::base::id::{ClientId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::broker::history::page::StoredBatch;
use crate::broker::history::stream_end::wanted_when_closed;
use crate::peer_message::{Page, PageBatch, Ticket, Wanted};

pub(super) fn cursor(cursor: stored::Cursor) -> Cursor {
    Cursor { log_id: LogId::of_bits(cursor.log), offset: cursor.offset }
}

pub(super) fn stored_cursor(cursor: Cursor) -> stored::Cursor {
    stored::Cursor { log: cursor.log_id.bits(), offset: cursor.offset }
}

pub(super) fn client(publisher: stored::Publisher) -> ClientId {
    ClientId {
        session: NodeSession(publisher.shard.session),
        shard: ShardId(publisher.shard.shard),
        serial: publisher.serial,
    }
}

pub(super) fn publisher(client: ClientId) -> stored::Publisher {
    let shard = stored::ShardAddr { session: client.session.0, shard: client.shard.0 };
    stored::Publisher { shard, serial: client.serial }
}

pub(super) fn wanted(wanted: Wanted) -> stored::Wanted {
    let Wanted { since, before, limit, newest, follow } = wanted;
    let start = match since {
        Since::Cursor(cursor) => Start::After(stored_cursor(cursor)),
        Since::Nowhere => Start::Invalid,
        Since::Now => Start::Now,
        Since::All => Start::Oldest,
        Since::Last(count) => Start::Last(count),
        Since::Age(millis) => Start::Age(millis),
    };
    stored::Wanted { start, before: before.map(stored_cursor), limit, newest, follow }
}

pub(super) fn page(ticket: Ticket, page: stored::Page, now: Time) -> Page {
    let mut frames = BytesMut::with_capacity(page.batches.iter().map(|batch| batch.frames.0.len()).sum());
    let convert = |batch: stored::Batch| {
        frames.extend_from_slice(&batch.frames.0);
        PageBatch { from: client(batch.publisher), time: batch.time, born: now, bytes: batch.frames.0.len() }
    };
    let batches = page.batches.into_iter().map(convert).collect();
    let resume = match page.resume {
        stored::Resume::New => Resume::New,
        stored::Resume::Exact => Resume::Exact,
        stored::Resume::Gap(lost) => Resume::Gap(lost),
    };
    let (before, end, frames) = (cursor(page.before), cursor(page.end), frames.freeze());
    Page { ticket, resume, before, end, more: page.more, follows: page.follows, batches, frames }
}

/// If the stream is closed, returns the read to send instead of `wanted`, so that the reader gets the end marker. `None` if this page will
/// do.
pub(super) fn adapt_to_end(wanted: Wanted, page: &stored::Page) -> Option<Wanted> {
    // A reader that asks by age starts after the end if that is older.
    let age = if page.before == page.end { Duration::MAX } else { Duration::ZERO };
    page.is_closed.then(|| wanted_when_closed(wanted, cursor(page.end), age)).filter(|adapted| *adapted != wanted)
}

pub(super) fn batch(before: stored::Cursor, batch: stored::Batch) -> StoredBatch {
    StoredBatch { before: cursor(before), time: batch.time, from: client(batch.publisher), frames: batch.frames.0 }
}

/// The page of a work queue, whose tasks cannot be read without a lease.
pub(super) fn empty_page(ticket: Ticket, end: stored::Cursor) -> Page {
    let (end, batches, frames) = (cursor(end), Vec::new(), Default::default());
    Page { ticket, resume: Resume::New, before: end, end, more: false, follows: true, batches, frames }
}
