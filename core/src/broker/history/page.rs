//! Splits a page of a history into its batches.

use bytes::Bytes;

use crate::base::cursor::Cursor;
use crate::base::id::ClientId;
use crate::codec::frame;
use crate::codec::object::{self, Message};
use crate::peer_message::Page;

/// Messages of one publisher that were stored together.
#[derive(Debug)]
pub(crate) struct StoredBatch {
    /// The cursor before its first message.
    pub(crate) before: Cursor,
    /// Milliseconds since 1970.
    pub(crate) time: u64,
    pub(crate) from: ClientId,
    pub(crate) frames: Bytes,
}

impl StoredBatch {
    pub(crate) fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        object::messages(&self.frames, Some(self.before), self.time)
    }
}

/// The oldest messages of one source that a feed has not taken.
#[derive(Debug)]
pub(in crate::broker) struct Waiting {
    pub(in crate::broker) name: String,
    /// How many messages before these are no longer stored, if that is known. Unless the source is deleted, the feed confirms their
    /// gap.
    pub(in crate::broker) lost: Option<u64>,
    pub(in crate::broker) is_deleted: bool,
    pub(in crate::broker) before: Cursor,
    /// The time and the frames of each batch.
    pub(in crate::broker) batches: Vec<(u64, Bytes)>,
}

/// The cursor after `frames`, which start at `before`.
pub(crate) fn after(before: Cursor, frames: &Bytes) -> Cursor {
    Cursor { offset: before.offset + frame::count(frames) as u64, ..before }
}

pub(crate) fn batches(page: &Page) -> impl Iterator<Item = StoredBatch> + '_ {
    let mut start = 0;
    let mut next = page.before;
    page.runs.iter().map(move |run| {
        let end = (start + run.bytes).min(page.frames.len());
        let frames = page.frames.slice(start.min(end)..end);
        let before = next;
        start = end;
        next = after(before, &frames);
        StoredBatch { before, time: run.time, from: run.from, frames }
    })
}

/// The time and the frames of each batch. Unlike [`batches`], this neither counts messages nor clones `Bytes`.
pub(crate) fn timed_frames(page: &Page) -> impl Iterator<Item = (u64, &[u8])> + Clone {
    let mut rest = &page.frames[..];
    page.runs.iter().map(move |run| {
        let (frames, later) = rest.split_at_checked(run.bytes).unwrap_or((rest, &[]));
        rest = later;
        (run.time, frames)
    })
}

/// Shortens a page to at most `messages` messages and about `bytes` bytes, as if the rest had not fitted. One message always stays.
pub(in crate::broker) fn shorten(page: &mut Page, messages: usize, bytes: usize) {
    let ends = frame::ranges(&page.frames).map(|range| range.end).take(messages);
    let fitting = ends.enumerate().take_while(|(index, end)| *index == 0 || *end <= bytes).last();
    let Some((_, length)) = fitting.filter(|(_, length)| *length < page.frames.len()) else { return };
    // A slice would keep the whole page in memory.
    page.frames = Bytes::copy_from_slice(page.frames.get(..length).unwrap_or_default());
    let mut left = length;
    page.runs.retain_mut(|run| {
        run.bytes = run.bytes.min(left);
        left -= run.bytes;
        run.bytes > 0
    });
    page.more = true;
    page.follows = false;
}
