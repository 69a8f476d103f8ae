//! The presence members of one shared channel, or the occupancy of one shared feed, stored in Redis as a set of entries called *rows*.
//! This module passes each input to the components that it concerns, in the right order.
//!
//! A channel's set has a *mirror*, a local copy, while a shard follows its changes. A feed's set has a [`Feed`] instead. A set that only
//! serves a *listing*, a request for one page, has neither. *Suspects* are rows whose node has no lease and may have ended.

use std::collections::BTreeSet;
use std::time::Duration;

use super::calls::{self, Notification, Page};
use super::feed::{self, Feed};
use super::io::{Io, report_malformed};
use super::listing::Listing;
use super::listing_queue::ListingQueue;
use super::mirror::Mirror;
use super::mirror_sync::MirrorSync;
use super::own::{OwnId, OwnRows};
use super::subscription::Subscription;
use super::suspects::Suspects;
use super::writes::{Backlog, Writes};
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::{Time, earlier};
use crate::model::members::mix;
use crate::model::row_set::{RowPage, RowSet};
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::rows::RowsMessage;
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::port::Failure;
use crate::redis::shard_request::{FeedHistory, RowChange};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply};

/// The nodes remove an ended node's members at random times within this period, so that usually only one node has to.
const REMOVAL_SPREAD_MS: u64 = 750;

#[derive(Debug)]
pub(super) struct Set {
    id: RowSet,
    /// The shards that have opened it.
    shards: BTreeSet<ShardId>,
    subscription: Subscription,
    own: OwnRows,
    writes: Writes,
    listings: ListingQueue,
    mirror: Option<MirrorSync>,
    feed: Option<Box<Feed>>,
    suspects: Suspects,
    /// How many nodes had ended when the search for suspects last started.
    ended_nodes: u64,
}

impl Set {
    pub(super) fn new(id: RowSet, io: &Io) -> Self {
        Set {
            id,
            shards: BTreeSet::new(),
            subscription: Subscription::default(),
            own: OwnRows::default(),
            writes: Writes::new(io.cx.now, io.writer),
            listings: ListingQueue::default(),
            mirror: None,
            feed: None,
            suspects: Suspects::default(),
            ended_nodes: io.ended_nodes,
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.shards.is_empty()
            && !self.writes.is_busy()
            && !self.own.has_removals()
            && self.suspects.len() == 0
            && self.listings.is_empty()
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writes.is_busy()
    }

    /// The mirror, once shards may read it.
    pub(super) fn ready_mirror(&mut self) -> Option<&mut Mirror> {
        let mirror = self.mirror.as_mut()?.ready_mirror()?;
        mirror.set_own_bytes(self.own.bytes());
        Some(mirror)
    }

    // Requests of the shards.

    pub(super) fn follow(&mut self, shard: ShardId, channel: ChannelId, sync_id: u64) {
        self.shards.insert(shard);
        self.mirror.get_or_insert_default().follow(shard, channel, sync_id);
    }

    pub(super) fn open_feed(&mut self, shard: ShardId, history: FeedHistory) {
        self.shards.insert(shard);
        match &mut self.feed {
            Some(feed) => feed.reopen(history),
            None => self.feed = Some(Box::new(Feed::new(history))),
        }
    }

    pub(super) fn change(&mut self, shard: ShardId, changes: Vec<RowChange>) {
        debug_assert!(self.shards.contains(&shard), "{:?} is not open", self.id);
        for RowChange { key, serial, value } in changes {
            self.own.set(OwnId { shard, serial, key }, value);
        }
    }

    pub(super) fn close(&mut self, now: Time, shard: ShardId) {
        self.shards.remove(&shard);
        self.own.remove_shard(shard);
        if let Some(mirror) = &mut self.mirror {
            mirror.unfollow(shard);
        }
        if self.shards.is_empty() {
            self.mirror = None;
            if let Some(feed) = &mut self.feed {
                feed.close(now);
            }
        }
    }

    pub(super) fn list(&mut self, listing: Listing) {
        self.listings.push(listing);
    }

    // Scheduling.

    /// Starts what is due. Call it after every other method. Returns when to call [`Set::on_timer`].
    pub(super) fn advance(&mut self, io: &mut Io) -> Option<Time> {
        if self.shards.is_empty() {
            self.subscription.close(io);
        } else {
            self.subscription.open(io, &self.id);
        }

        // The writer changes after an eviction, when other nodes may have removed this node's rows.
        if self.writes.set_writer(io.writer) {
            self.rewrite();
        }
        let (writes, backlog) = self.writes_and_backlog();
        let mut next = writes.advance(io, &backlog);
        if !self.has_unwritten_changes() {
            self.listings.release(io);
        }

        if let Some(mirror) = &mut self.mirror {
            next = earlier(next, mirror.advance(io, &self.id));
        }
        if let Some(feed) = &mut self.feed {
            next = earlier(next, feed.advance(io, &self.id, &self.suspects));
        }

        // Suspects and listings have no deadline of their own. `on_timer` reviews them until none is left.
        let needs_review = self.suspects.has_waiting() || self.listings.needs_timer();
        earlier(next, needs_review.then_some(io.cx.now))
    }

    /// Whether a listing that is read now would overtake a write of this node, or rows that only wait for the subscription.
    fn has_unwritten_changes(&self) -> bool {
        self.writes.is_busy() || (!self.subscription.is_settled() && self.own.has_additions())
    }

    /// Does the work that grows with the set. Returns the number of rows that it has visited.
    pub(super) fn on_timer(&mut self, io: &mut Io) -> usize {
        let now = io.cx.now;
        if self.feed.as_ref().is_some_and(|feed| feed.has_expired(now)) {
            self.feed = None;
            self.own = OwnRows::default();
            self.suspects = Suspects::default();
        }

        let mut visited = self.find_suspects(io);
        visited += self.suspects.len();
        self.suspects.review(now, &io.cx.leases, self.removal_delay());

        if let Some(mirror) = &mut self.mirror {
            mirror.update_readiness(io.cx, &self.suspects);
            visited += mirror.remove_missing(now);
        }
        self.listings.on_timer(io);
        visited
    }

    /// Looks for the rows of nodes that have ended since the last call. Returns the number of rows that it has visited.
    fn find_suspects(&mut self, io: &mut Io) -> usize {
        let has_node_ended = self.ended_nodes != io.ended_nodes;
        self.ended_nodes = io.ended_nodes;
        if let Some(feed) = &mut self.feed {
            feed.sweep_if_needed(io.cx, has_node_ended);
        }
        match &self.mirror {
            Some(mirror) if has_node_ended => mirror.find_suspects(io.cx, &mut self.suspects),
            _ => 0,
        }
    }

    /// How long the rows of an ended node stay.
    fn removal_delay(&self) -> Duration {
        if self.feed.is_some() {
            return feed::LINGER;
        }
        let seed = self.writes.node().map_or(0, |node| node.0);
        let hash = self.id.name().as_str().bytes().fold(seed, |hash, byte| mix(hash ^ u64::from(byte)));
        Duration::from_millis(hash % REMOVAL_SPREAD_MS)
    }

    // Calls and their replies.

    fn writes_and_backlog(&mut self) -> (&mut Writes, Backlog<'_>) {
        let backlog = Backlog {
            set: &self.id,
            own: &mut self.own,
            suspects: &mut self.suspects,
            feed: self.feed.as_deref_mut(),
            is_open: !self.shards.is_empty(),
            is_settled: self.subscription.is_settled(),
        };
        (&mut self.writes, backlog)
    }

    /// Writes everything again, because the engine may have lost any row, or the whole set.
    fn rewrite(&mut self) {
        self.own.rewrite();
        if let Some(feed) = &mut self.feed {
            feed.request_call();
        }
    }

    pub(super) fn build_write(&mut self, io: &mut Io) -> Option<Call> {
        let (writes, backlog) = self.writes_and_backlog();
        let call = writes.build(io.cx, backlog);
        match call {
            Some(_) => self.listings.on_write_sent(),
            None => self.listings.on_write_cancelled(),
        }
        call
    }

    pub(super) fn on_written(&mut self, io: &mut Io, reply: Result<&Reply, Failure>) {
        self.listings.on_write_ended(io);
        let (writes, backlog) = self.writes_and_backlog();
        let Some(written) = writes.on_reply(io.cx, backlog, reply) else { return };

        if written.records > 0
            && let RowSet::Occupancy(_, feed) = self.id
            && let Some(shard) = self.shards.first()
        {
            io.cx.outgoing.send(*shard, EngineMessage::Rows(RowsMessage::Recorded(feed, written.records)));
        }
        if written.needs_rewrite {
            self.rewrite();
        }
        if let Some(mirror) = &mut self.mirror {
            mirror.on_removed(io.cx.now, &written.ended);
        }
    }

    /// Builds the call for the next page of a round, unless that round has ended.
    pub(super) fn build_page(&mut self, cx: &Context, serial: u64) -> Option<Call> {
        match &mut self.feed {
            Some(feed) => feed.build_page(cx, &self.id, serial),
            None => self.mirror.as_mut()?.build_page(cx, &self.id, serial),
        }
    }

    /// Handles the page of a round. `page` is `None` if the call has failed.
    pub(super) fn on_page(&mut self, io: &mut Io, serial: u64, page: Option<Page>) {
        if let Some(feed) = &mut self.feed {
            feed.on_page(io.cx, serial, page, &mut self.suspects);
        } else if let Some(mirror) = &mut self.mirror {
            mirror.on_page(io, serial, page, &self.subscription, &mut self.suspects);
        }
    }

    /// Handles the page of a listing.
    pub(super) fn on_listed(&mut self, cx: &mut Context, listing: Listing, page: Page) {
        // The list must agree with the feed's records, so it includes the rows of ended nodes.
        if self.id.is_occupancy() {
            return listing.respond(cx, Some(RowPage { last: page.last().cloned(), rows: page.rows }));
        }
        // The page may be older than the mirror, which finds its own suspects.
        if self.mirror.is_none() {
            for row in &page.rows {
                self.suspects.check(cx.now, &cx.leases, row, cx.now);
            }
        }
        self.listings.respond_or_hold(cx, listing, page);
    }

    // Notifications.

    pub(super) fn on_topic(&mut self, io: &mut Io, event: TopicEvent<'_>) {
        if !self.subscription.is_open() {
            return;
        }
        match event {
            TopicEvent::Confirmed => {
                self.subscription.on_settled();
                self.writes.resume();
                // The set may have been reset while this node had no subscription.
                self.rewrite();
                if let Some(mirror) = &mut self.mirror {
                    mirror.on_confirmed(io.cx);
                }
            }
            TopicEvent::Refused => {
                self.subscription.on_settled();
                if let Some(mirror) = &mut self.mirror {
                    mirror.on_refused(io.cx);
                }
            }
            TopicEvent::Lost => {
                self.subscription.on_lost();
                if let Some(mirror) = &mut self.mirror {
                    mirror.on_lost();
                }
            }
            TopicEvent::Message(payload) => match calls::decode_notification(payload) {
                Some(notification) => self.on_notification(io, notification),
                None => report_malformed(io.cx, &self.id),
            },
            TopicEvent::Fence(serial) => {
                if let Some(mirror) = &mut self.mirror {
                    mirror.on_fence(io.cx, serial, &mut self.suspects);
                }
            }
        }
    }

    fn on_notification(&mut self, io: &mut Io, notification: Notification) {
        match notification {
            Notification::Writer(node) => io.note_node(node),
            Notification::Changes(rows) => {
                if let Some(mirror) = &mut self.mirror {
                    mirror.apply(io.cx, &rows, &mut self.suspects);
                }
            }
            Notification::Missing => self.rewrite(),
            Notification::Reset(node) => {
                // The node that has caused the reset learns of it from the reply to its write.
                if self.writes.node() != Some(node) {
                    self.rewrite();
                }
                if let Some(mirror) = &mut self.mirror {
                    mirror.on_reset(io.cx, &self.suspects);
                }
            }
        }
    }
}
