//! Delivers the stored and live messages of one shared channel to this node's shards, in order and without gaps.
//!
//! A shard that *follows* the channel reads a *page* of its history from Redis, and then receives each new message, which Redis publishes
//! as a *notification*. The two arrive on different connections. The shards must get such a page after every live message up to the
//! page's end, and before any later one. Notifications are therefore held while the read is in flight, and a page waits for the
//! notifications that precede its end.

use std::collections::VecDeque;
use std::time::Duration;

use wrs_storage::protocol::{Cursor, Page, Resume};

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::Time;
use crate::codec::end::has_end;
use crate::codec::frame;
use crate::model::generations::Generations;
use crate::peer_message::engine::{FollowId, HistoryMessage, SharedPage};
use crate::redis::state::shard_queue::ShardQueue;
use crate::redis::wire::scripts::Notification;

/// How long a page waits for the notifications before its end.
const NOTIFICATION_WAIT: Duration = Duration::from_secs(1);

/// The shard that has requested a page, and the ids of its request.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) struct Reader {
    pub(in crate::redis) shard: ShardId,
    pub(in crate::redis) channel: ChannelId,
    pub(in crate::redis) ticket: u64,
    pub(in crate::redis) follow: FollowId,
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Followers {
    shards: BoxedMap<ShardId, (ChannelId, FollowId)>,
    /// The cursor after the last message that the shards were sent. It is meaningless while `shards` is empty.
    position: Option<Cursor>,
    /// Whether the last message that was sent has ended the channel's stream.
    is_closed: bool,
    /// The cursor after the last message that this node has appended.
    appended: Option<Cursor>,
    /// The number of reads in flight after which a shard may start following.
    reads: usize,
    notifications: VecDeque<Notification>,
    /// The undelivered pages, each with its time of arrival. A page without a reader only checks the end of the history.
    pages: VecDeque<(Time, Option<Reader>, SharedPage)>,
}

impl Followers {
    pub(in crate::redis) fn is_followed(&self) -> bool {
        !self.shards.is_empty()
    }

    pub(in crate::redis) fn is_idle(&self) -> bool {
        self.shards.is_empty() && self.reads == 0 && self.pages.is_empty()
    }

    pub(in crate::redis) fn has_pages(&self) -> bool {
        !self.pages.is_empty()
    }

    pub(in crate::redis) fn on_appended(&mut self, end: Cursor) {
        self.appended = Some(end);
    }

    /// Lets a reader follow from `position` without a read. Returns false unless that is the end of the history as far as this node
    /// knows.
    pub(in crate::redis) fn start_at_end(&mut self, outgoing: &mut ShardQueue, reader: Reader) -> bool {
        let includes_own_appends =
            |at: &Cursor| self.appended.is_none_or(|end| end.log == at.log && end.offset <= at.offset);
        let is_settled = self.is_followed() && !self.is_closed && self.reads == 0 && self.pages.is_empty();
        let Some(end) = self.position.filter(|at| is_settled && includes_own_appends(at)) else { return false };
        let (resume, first, batches) = (Resume::New, end.offset + 1, Vec::new());
        let contents = Page { resume, before: end, end, first, is_closed: false, more: false, follows: true, batches };
        // The reader has no cursor to translate.
        let generations = Generations::new(Vec::new(), end);
        self.start_following(outgoing, Some(reader), SharedPage { contents, generations });
        true
    }

    pub(in crate::redis) fn start_read(&mut self) {
        self.reads += 1;
    }

    /// Ends a read. `page` is present if live messages are to follow it. Call [`Followers::deliver`] next.
    pub(in crate::redis) fn end_read(&mut self, now: Time, page: Option<(Option<Reader>, SharedPage)>) {
        self.reads = self.reads.saturating_sub(1);
        self.pages.extend(page.map(|(reader, page)| (now, reader, page)));
    }

    /// Call [`Followers::deliver`] next.
    pub(in crate::redis) fn add(&mut self, notification: Notification) {
        self.notifications.push_back(notification);
    }

    pub(in crate::redis) fn unfollow(&mut self, shard: ShardId, id: FollowId) {
        if self.shards.get(&shard).is_some_and(|(_, latest)| *latest == id) {
            self.shards.remove(&shard);
        }
    }

    /// Removes all following shards, and tells each to read again from its cursor.
    fn interrupt(&mut self, outgoing: &mut ShardQueue) {
        for (shard, (channel, _)) in std::mem::take(&mut self.shards) {
            outgoing.send(shard, HistoryMessage::Behind { channel });
        }
    }

    /// Handles the end of the Redis subscription. Waiting pages are still delivered, but no live messages follow them. Returns the bytes
    /// of the notifications that were held.
    pub(in crate::redis) fn close(mut self, outgoing: &mut ShardQueue) -> usize {
        self.interrupt(outgoing);
        for (_, reader, page) in std::mem::take(&mut self.pages) {
            self.start_following(outgoing, reader, page);
            self.interrupt(outgoing);
        }
        self.notifications.iter().map(|notification| notification.bytes).sum()
    }

    /// Sends the pages and notifications that are next in order. Returns the bytes of the notifications that are no longer held.
    pub(in crate::redis) fn deliver(&mut self, now: Time, outgoing: &mut ShardQueue) -> usize {
        let mut freed = 0;
        loop {
            let next_page = self.pages.front().map(|(arrived, _, page)| (*arrived, page.contents.end));
            let position = self.position.filter(|_| self.is_followed());
            let is_ahead = |end: Cursor| position.is_some_and(|at| at.log == end.log && at.offset < end.offset);

            let takes_notification = match next_page {
                Some((_, end)) => is_ahead(end),
                // A notification must not overtake the page of a read in flight.
                None => self.reads == 0,
            };
            if takes_notification && let Some(notification) = self.notifications.pop_front() {
                freed += notification.bytes;
                self.send_live(outgoing, notification);
                continue;
            }

            let Some((arrived, end)) = next_page else { return freed };
            let is_due = !is_ahead(end) || now.since(arrived) >= NOTIFICATION_WAIT;
            let Some((_, reader, page)) = self.pages.pop_front_if(|_| is_due) else { return freed };
            if position != Some(end) {
                self.interrupt(outgoing);
            }
            self.start_following(outgoing, reader, page);
        }
    }

    fn start_following(&mut self, outgoing: &mut ShardQueue, reader: Option<Reader>, page: SharedPage) {
        self.position = Some(page.contents.end);
        self.is_closed = page.contents.is_closed;
        if let Some(Reader { shard, channel, ticket, follow }) = reader {
            // A channel name can get a new id. If a late page for the old id replaces the new one here, the shard must read again.
            if let Some((other, _)) =
                self.shards.insert(shard, (channel, follow)).filter(|(other, _)| *other != channel)
            {
                outgoing.send(shard, HistoryMessage::Behind { channel: other });
            }
            outgoing.send(shard, HistoryMessage::Page { ticket, page, follow: Some(follow) });
        }
    }

    fn send_live(&mut self, outgoing: &mut ShardQueue, Notification { mut before, end, batches, .. }: Notification) {
        let Some(position) = self.position else { return };
        if before.log == position.log && end <= position.offset {
            return;
        }
        if before != position {
            return self.interrupt(outgoing);
        }
        for (shard, (channel, _)) in self.shards.extract_if(.., |shard, _| outgoing.is_full(*shard)).collect::<Vec<_>>()
        {
            outgoing.send(shard, HistoryMessage::Behind { channel });
        }
        for batch in batches {
            for (&shard, &(channel, _)) in &self.shards {
                outgoing.send(shard, HistoryMessage::Live { channel, before, batch: batch.clone() });
            }
            before.offset += frame::count(&batch.frames.0) as u64;
            self.is_closed = has_end(&batch.frames.0);
        }
        self.position = Some(before);
    }
}
