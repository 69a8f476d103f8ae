//! Splits a *page*, the result of one read of a channel's history, into its batches or into smaller pages.

use bytes::Bytes;

use crate::base::cursor::Cursor;
use crate::base::id::ClientId;
use crate::codec::frame;
use crate::codec::object::{self, Message};
use crate::peer_message::{Page, PageBatch};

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

/// The oldest messages that a feed has yet to copy from one of its source channels.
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
    page.batches.iter().map(move |batch| {
        let end = (start + batch.bytes).min(page.frames.len());
        let frames = page.frames.slice(start.min(end)..end);
        let before = next;
        start = end;
        next = after(before, &frames);
        StoredBatch { before, time: batch.time, from: batch.from, frames }
    })
}

/// The time and the frames of each batch. Unlike [`batches`], this neither counts messages nor clones `Bytes`.
pub(crate) fn timed_frames(page: &Page) -> impl Iterator<Item = (u64, &[u8])> + Clone {
    let mut rest = &page.frames[..];
    page.batches.iter().map(move |batch| {
        let (frames, later) = rest.split_at_checked(batch.bytes).unwrap_or((rest, &[]));
        rest = later;
        (batch.time, frames)
    })
}

/// The length of the first `messages` messages, or of as many as fit into `bytes`. The first one always fits.
fn fitting_length(frames: &[u8], messages: usize, bytes: usize) -> usize {
    let ends = frame::ranges(frames).map(|range| range.end).take(messages);
    ends.enumerate().take_while(|(index, end)| *index == 0 || *end <= bytes).last().map_or(0, |(_, end)| end)
}

/// A page of at most `messages` messages and about `bytes` bytes, as if the rest had not fitted. It shares the memory of `page`.
pub(in crate::broker) fn first_messages(page: &Page, messages: usize, bytes: usize) -> Page {
    let length = fitting_length(&page.frames, messages, bytes);
    let (is_whole, mut left) = (length == page.frames.len(), length);
    let batches = page.batches.iter().map_while(|batch| {
        let bytes = batch.bytes.min(left);
        left -= bytes;
        (bytes > 0).then_some(PageBatch { bytes, ..*batch })
    });
    let (more, follows) = (page.more || !is_whole, page.follows && is_whole);
    Page { more, follows, batches: batches.collect(), frames: page.frames.slice(..length), ..*page }
}

/// Shortens a page to its [`first_messages`], and frees the rest.
pub(in crate::broker) fn shorten(page: &mut Page, messages: usize, bytes: usize) {
    let first = first_messages(page, messages, bytes);
    if first.frames.len() < page.frames.len() {
        *page = Page { frames: Bytes::copy_from_slice(&first.frames), ..first };
    }
}

/// Removes the first `messages` messages of a page.
pub(in crate::broker) fn skip(page: &mut Page, messages: usize) {
    let skipped = page.frames.split_to(fitting_length(&page.frames, messages, usize::MAX));
    page.before = after(page.before, &skipped);
    let mut left = skipped.len();
    page.batches.retain_mut(|batch| {
        let bytes = batch.bytes.min(left);
        (batch.bytes, left) = (batch.bytes - bytes, left - bytes);
        batch.bytes > 0
    });
}
