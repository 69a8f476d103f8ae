//! Lets subscribers and webhooks continue after a Redis failover. A failover can lose the newest messages, so the history continues under a
//! new log id, as a new *generation*. The *engine* is Redis or Valkey.
//!
//! The engine treats the cursor of an earlier generation like any other unknown one, and lists the generations with each page.
//! A reader gets that page, and its translated cursor. A webhook gets the rest of its generation under the old log id, and then a gap.

use std::collections::VecDeque;

use bytes::Bytes;
use wrs_storage::protocol::{Cursor, Page, Resume, decode, encode};

use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::broker::store::convert;
use crate::model::generations::{Continuation, Generations};
use crate::peer_message::Wanted;
use crate::peer_message::engine::SharedPage;

/// The most generations of a channel that a shard remembers. The engine lists half as many.
const PARENTS_MAX: usize = 16;

/// The reader's cursor, if the store did not recognize it and reported a gap of unknown size.
fn reset_cursor(since: Since, page: &Page) -> Option<Cursor> {
    match since {
        Since::Cursor(cursor) if page.resume == Resume::Gap(None) => Some(convert::stored_cursor(cursor)),
        _ => None,
    }
}

/// The cursor after the surviving messages that a reader already has, if the page has reset it.
pub(super) fn translated_cursor(since: Since, page: &SharedPage) -> Option<Cursor> {
    let offset = page.generations.translate(reset_cursor(since, &page.contents)?)?;
    // An earlier cursor would get a second gap.
    Some(Cursor { offset: offset.max(page.contents.first.saturating_sub(1)), ..page.contents.end })
}

/// The result of a webhook's read: a page to deliver, or another read.
#[derive(Debug)]
pub(super) enum Next {
    Page(Page),
    /// The webhook needs this read. If there is a log id, the result is to be [renamed](rename) to it.
    Read(Wanted, Option<u64>),
}

/// Gives the messages of an earlier generation the cursors that they had. `wanted` is what the webhook has asked for.
pub(super) fn rename(wanted: Wanted, log: u64, mut page: Page) -> Next {
    if page.resume != Resume::Exact {
        // Messages have expired since the first read, or another generation has started.
        return Next::Read(wanted, None);
    }
    page.before.log = log;
    // The gap follows, so a batch need not wait to fill.
    page.more = true;
    Next::Page(page)
}

/// A generation's log id, and the log id and last offset of the one before it. A list of these, newest first, is a stored format.
type StoredParent = (u64, u64, u64);

/// The generations that the webhooks on this shard have seen, each with the end of the one before it.
///
/// A second failover or an older file can lose a whole generation, which the engine then no longer lists. A webhook in it continues
/// where that generation had started. The ancestry is stored beside the positions, so that the next owner can do the same.
#[derive(Debug, Default)]
pub(super) struct Ancestry {
    parents: BoxedMap<ChannelId, VecDeque<(u64, Cursor)>>,
}

impl Ancestry {
    pub(super) fn remove(&mut self, channel: ChannelId) {
        self.parents.remove(&channel);
    }

    /// Returns `None` for a history that has had only one generation.
    pub(super) fn encode(&self, channel: ChannelId) -> Option<Bytes> {
        let parents = self.parents.get(&channel)?;
        let stored: Vec<StoredParent> = parents.iter().map(|(log, end)| (*log, end.log, end.offset)).collect();
        Some(encode(&stored))
    }

    /// Adds what [`Ancestry::encode`] has returned on any relay. Returns `None` if it is malformed.
    pub(super) fn restore(&mut self, channel: ChannelId, stored: &[u8]) -> Option<()> {
        let stored: Vec<StoredParent> = decode(stored)?;
        self.add(channel, stored.into_iter().rev().map(|(child, log, offset)| (child, Cursor { log, offset })));
        Some(())
    }

    /// `oldest_first` has each generation's log id, with the end of the one before it.
    fn add(&mut self, channel: ChannelId, oldest_first: impl Iterator<Item = (u64, Cursor)>) {
        for parent in oldest_first {
            let parents = self.parents.entry(channel).or_default();
            if !parents.contains(&parent) {
                parents.push_front(parent);
                parents.truncate(PARENTS_MAX);
            }
        }
    }

    /// Translates a cursor to the newest ancestor of its generation that the engine still lists.
    fn surviving(&self, channel: ChannelId, mut cursor: Cursor, generations: &Generations) -> Option<Cursor> {
        for _ in 0..=PARENTS_MAX {
            if generations.translate(cursor).is_some() {
                return Some(cursor);
            }
            let parents = self.parents.get(&channel)?;
            let (_, parent) = parents.iter().find(|(log, _)| *log == cursor.log)?;
            cursor = Cursor { log: parent.log, offset: parent.offset.min(cursor.offset) };
        }
        None
    }

    /// Handles the page that a webhook has got for `wanted`.
    pub(super) fn continue_webhook(&mut self, channel: ChannelId, wanted: Wanted, page: SharedPage) -> Next {
        let SharedPage { contents: page, generations } = page;
        self.add(channel, generations.parents());
        let Some(cursor) = reset_cursor(wanted.since, &page) else { return Next::Page(page) };
        // Nothing can follow the end of a stream, so a failover has lost nothing for a webhook that has it.
        if page.is_closed && generations.translate(cursor) == Some(page.end.offset) {
            return Next::Page(Page {
                resume: Resume::Exact,
                before: cursor,
                batches: Vec::new(),
                more: false,
                ..page
            });
        }
        let surviving = self.surviving(channel, cursor, &generations).unwrap_or(cursor);
        let Continuation { before, count, lost } = generations.continue_after(surviving, page.first);
        let lost = if surviving == cursor { lost } else { None };
        if lost != Some(0) {
            return Next::Page(Page { resume: Resume::Gap(lost), before, batches: Vec::new(), ..page });
        }
        let since = Since::Cursor(convert::cursor(Cursor { log: generations.end().log, ..before }));
        Next::Read(Wanted { since, limit: wanted.limit.min(count), ..wanted }, Some(before.log))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANNEL: ChannelId = ChannelId::NONE;

    /// The generations from 1 to `newest`. Each has ended at 100 times its log id.
    fn ancestry_up_to(newest: u64) -> Ancestry {
        let mut ancestry = Ancestry::default();
        ancestry.add(CHANNEL, (1..newest).map(|log| (log + 1, Cursor { log, offset: 100 * log })));
        ancestry
    }

    #[test]
    fn the_stored_format_is_stable() {
        let stored = [2, 3, 2, 0xC8, 0x01, 2, 1, 100];
        assert_eq!(ancestry_up_to(3).encode(CHANNEL).unwrap(), stored[..]);
        assert_eq!(ancestry_up_to(1).encode(CHANNEL), None);

        let mut restored = Ancestry::default();
        restored.restore(CHANNEL, &stored).unwrap();
        assert_eq!(restored.parents, ancestry_up_to(3).parents);
    }

    #[test]
    fn a_malformed_value_changes_nothing() {
        let stored = ancestry_up_to(3).encode(CHANNEL).unwrap();
        let truncated = (0..stored.len()).map(|length| stored[..length].to_vec());
        let extended = [&stored[..], &[0]].concat();
        let huge_count = encode(&u64::MAX).to_vec();
        for malformed in truncated.chain([extended, huge_count]) {
            let mut ancestry = ancestry_up_to(2);
            assert_eq!(ancestry.restore(CHANNEL, &malformed), None, "{malformed:?}");
            assert_eq!(ancestry.parents, ancestry_up_to(2).parents, "{malformed:?}");
        }
    }

    #[test]
    fn the_next_owner_finds_an_ancestor_up_to_the_limit() {
        let first_end = Cursor { log: 1, offset: 100 };
        let only_the_first = Generations::new(vec![first_end], Cursor { log: 99, offset: 100 });
        for (lost, expected) in [(PARENTS_MAX as u64, Some(first_end)), (PARENTS_MAX as u64 + 1, None)] {
            let newest = 1 + lost;
            let mut ancestry = Ancestry::default();
            ancestry.restore(CHANNEL, &ancestry_up_to(newest).encode(CHANNEL).unwrap()).unwrap();
            assert_eq!(ancestry.parents[&CHANNEL].len(), PARENTS_MAX);
            let position = Cursor { log: newest, offset: 100 * newest };
            assert_eq!(ancestry.surviving(CHANNEL, position, &only_the_first), expected);
        }
    }

    #[test]
    fn a_stored_cycle_ends_the_search() {
        let mut ancestry = Ancestry::default();
        let cycle: Vec<StoredParent> = vec![(1, 2, 5), (2, 1, 5)];
        ancestry.restore(CHANNEL, &encode(&cycle)).unwrap();
        let unrelated = Generations::new(Vec::new(), Cursor { log: 99, offset: 5 });
        assert_eq!(ancestry.surviving(CHANNEL, Cursor { log: 1, offset: 5 }, &unrelated), None);
    }
}
