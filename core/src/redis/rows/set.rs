//! One row set: its subscription, and the order of its writes and reads.
//!
//! It has at most one write and one page of a round in flight. Rows are added only under a lease, so that other nodes can end them, and
//! only once the subscription is settled, so that no reset goes unnoticed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::calls::{self, Changes, Notification, Page, START, batch_rows};
use super::feed::{self, Feed};
use super::listing::Listing;
use super::mirror::Mirror;
use super::own::{OwnId, OwnRows, Writer};
use super::suspects::Suspects;
use super::{Io, Job};
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::{Time, earlier};
use crate::model::leases::LEASE;
use crate::model::members::mix;
use crate::model::row_set::{RowPage, RowSet, StoredRow};
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::rows::RowsMessage;
use crate::redis::scheduling::listeners::TopicEvent;
use crate::redis::scheduling::port::{Failure, RETRY_DELAY};
use crate::redis::shard_request::{FeedHistory, RowChange};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply};

/// How often a node with rows renews the set's expiry of 10 minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(200);
/// The nodes remove an ended node's members at random times within this period, so that mostly one of them does.
const REMOVAL_SPREAD_MS: u64 = 750;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subscription {
    Pending,
    Confirmed,
    /// The set is polled.
    Refused,
}

/// The reading of all rows, for the mirror or for a sweep.
#[derive(Debug)]
struct Round {
    serial: u64,
    after: Bytes,
    step: Step,
}

impl Round {
    fn new(cx: &mut Context) -> Self {
        Round { serial: cx.next_serial(), after: START, step: Step::Due(cx.now) }
    }
}

#[derive(Debug)]
enum Step {
    Due(Time),
    Sent,
    /// The page waits for the notifications that precede it.
    Fenced(Page),
}

/// A write in flight.
#[derive(Debug, Default)]
pub(super) struct Write {
    changes: Changes,
    /// Whether it has all of this node's rows.
    is_whole: bool,
    /// Whether the feed has requested it.
    is_requested: bool,
    /// The requests that wait for it.
    listings: Vec<Listing>,
}

#[derive(Debug)]
pub(super) struct Set {
    id: RowSet,
    /// The shards that have opened it.
    shards: BTreeSet<ShardId>,
    topic: Option<(String, Subscription)>,
    feed: Option<Box<Feed>>,

    own: OwnRows,
    /// The writer of the rows that were last sent.
    writer: Option<Writer>,
    /// The write that is queued or in flight.
    write: Option<Box<Write>>,
    paused_until: Time,
    /// A full engine pauses only additions.
    full_until: Time,
    renew_at: Time,

    /// Present while a shard follows the set.
    mirror: Option<Mirror>,
    round: Option<Round>,
    is_loaded: bool,
    /// Whether the mirror is loaded, and the leases have judged its first rows.
    is_ready: bool,
    remove_missing_at: Option<Time>,

    suspects: Suspects,
    /// How many nodes had ended when all rows were last checked.
    ended_nodes: u64,
    /// The requests that wait for this node's earlier changes, so that they see them.
    listings: Vec<Listing>,
    /// The pages that wait for the leases, each with its time of arrival.
    held: Vec<(Listing, Page, Time)>,
}

impl Set {
    pub(super) fn new(id: RowSet, io: &Io) -> Self {
        Set {
            id,
            shards: BTreeSet::new(),
            topic: None,
            feed: None,
            own: OwnRows::default(),
            writer: io.writer,
            write: None,
            paused_until: Time::ZERO,
            full_until: Time::ZERO,
            renew_at: io.cx.now + RENEWAL_INTERVAL,
            mirror: None,
            round: None,
            is_loaded: false,
            is_ready: false,
            remove_missing_at: None,
            suspects: Suspects::default(),
            ended_nodes: io.ended_nodes,
            listings: Vec::new(),
            held: Vec::new(),
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        let has_listings = !self.listings.is_empty() || !self.held.is_empty();
        self.shards.is_empty()
            && self.write.is_none()
            && !self.own.has_removals()
            && self.suspects.len() == 0
            && !has_listings
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// The mirror, once shards may read it.
    pub(super) fn ready_mirror(&mut self) -> Option<&mut Mirror> {
        let mirror = self.mirror.as_mut().filter(|_| self.is_ready)?;
        mirror.set_own_bytes(self.own.bytes());
        Some(mirror)
    }

    fn subscription(&self) -> Subscription {
        self.topic.as_ref().map_or(Subscription::Pending, |(_, subscription)| *subscription)
    }

    // The shards.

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
            self.round = None;
            self.remove_missing_at = None;
            self.is_loaded = false;
            self.is_ready = false;
            if let Some(feed) = &mut self.feed {
                feed.close(now);
            }
        }
    }

    pub(super) fn list(&mut self, listing: Listing) {
        self.listings.push(listing);
    }

    /// Handles the page of a request.
    pub(super) fn on_listed(&mut self, cx: &mut Context, listing: Listing, page: Page) {
        // The list must agree with the feed's records, so it includes the rows of ended nodes.
        if self.id.is_occupancy() {
            return listing.respond(cx, Some(RowPage { last: page.last().cloned(), rows: page.rows }));
        }
        // The page may be older than the mirror, which finds its own suspects.
        for row in page.rows.iter().filter(|_| self.mirror.is_none()) {
            self.suspects.check(cx.now, &cx.leases, row, cx.now);
        }
        if !listing.respond_with_members(cx, &page, cx.now) {
            self.held.push((listing, page, cx.now));
        }
    }

    // Scheduling.

    /// Starts what is due. Call it after every other method. Returns when to call [`Set::on_timer`].
    pub(super) fn advance(&mut self, io: &mut Io) -> Option<Time> {
        let now = io.cx.now;
        self.update_topic(io);
        if self.writer != io.writer {
            self.writer = io.writer;
            self.rewrite();
        }
        if self.write.is_none() && self.has_write(io.cx) {
            self.write = Some(Box::default());
            io.call(&self.id, Job::Write(self.id.clone()));
        }
        let is_subscribing = self.subscription() == Subscription::Pending && self.own.has_additions();
        if self.write.is_none() && !is_subscribing {
            io.list(std::mem::take(&mut self.listings));
        }
        let mut next = None;
        if let Some(Round { serial, step, .. }) = &mut self.round
            && let Step::Due(at) = *step
        {
            let at = if self.feed.is_some() { feed::next_page_at(io.cx, at, &self.suspects) } else { at };
            if at <= now {
                *step = Step::Sent;
                io.call(&self.id, Job::Page(self.id.clone(), *serial));
            } else {
                next = Some(at);
            }
        }

        // These times only decide when a write may start. Once they have passed, the check for a write above has seen them.
        let renewal = self.needs_renewals().then_some(self.renew_at);
        for at in [Some(self.paused_until), Some(self.full_until), renewal].into_iter().flatten() {
            if at > now {
                next = earlier(next, Some(at));
            }
        }
        // `on_timer` drops a closed feed and removes missing rows, so these deadlines count even if they have passed.
        next = earlier(next, self.feed.as_ref().and_then(|feed| feed.dropped_at()));
        next = earlier(next, self.remove_missing_at);
        // Suspects and listings have no deadline of their own. `on_timer` reviews them until none is left.
        let is_waiting = self.suspects.has_waiting() || !self.held.is_empty() || !self.listings.is_empty();
        earlier(next, is_waiting.then_some(now))
    }

    fn update_topic(&mut self, io: &mut Io) {
        // The key of a feed follows that of its history, which changes with its namespace's setting `wildcards`.
        let is_obsolete =
            |key: &String| self.shards.is_empty() || self.feed.is_some() && *key != calls::key(io.cx, &self.id);
        if let Some((key, _)) = self.topic.take_if(|(key, _)| is_obsolete(key)) {
            io.unlisten(&key);
        }
        if self.topic.is_none() && !self.shards.is_empty() {
            let key = calls::key(io.cx, &self.id);
            io.listen(&key, &self.id);
            self.topic = Some((key, Subscription::Pending));
        }
    }

    /// Does the work that grows with the set. Returns the number of rows that it has visited.
    pub(super) fn on_timer(&mut self, io: &mut Io) -> usize {
        let now = io.cx.now;
        let mut work = 0;
        let has_node_ended = std::mem::replace(&mut self.ended_nodes, io.ended_nodes) != io.ended_nodes;
        if self.feed.take_if(|feed| feed.dropped_at().is_some_and(|at| at <= now)).is_some() {
            self.own = OwnRows::default();
            self.suspects = Suspects::default();
        }
        if self.feed.as_mut().is_some_and(|feed| feed.start_sweep(io.cx, has_node_ended, self.round.is_some())) {
            self.round = Some(Round::new(io.cx));
        }
        if has_node_ended && let Some(mirror) = &self.mirror {
            work += mirror.len();
            for (row, seen) in mirror.rows() {
                self.suspects.check(now, &io.cx.leases, row, seen);
            }
        }
        work += self.suspects.len();
        self.suspects.review(now, &io.cx.leases, self.removal_delay());
        self.is_ready |= self.is_loaded && self.suspects.are_decided(&io.cx.leases);
        work += self.remove_missing(now);
        self.held.retain(|(listing, page, seen)| !listing.respond_with_members(io.cx, page, *seen));
        io.list(self.listings.extract_if(.., |listing| now.since(listing.since) >= RETRY_DELAY).collect());
        work
    }

    fn removal_delay(&self) -> Duration {
        if self.feed.is_some() {
            return feed::LINGER;
        }
        let seed = self.writer.map_or(0, |writer| writer.node.0);
        let hash = self.id.name().as_str().bytes().fold(seed, |hash, byte| mix(hash ^ u64::from(byte)));
        Duration::from_millis(hash % REMOVAL_SPREAD_MS)
    }

    // Writes.

    fn may_add(&self, cx: &Context) -> bool {
        self.subscription() != Subscription::Pending && cx.leases.is_held(cx.now) && cx.now >= self.full_until
    }

    /// A feed's set must not expire even while it is empty, because that would cause a `resync`.
    fn needs_renewals(&self) -> bool {
        self.own.len() > 0 || self.feed.is_some()
    }

    fn has_write(&self, cx: &Context) -> bool {
        if self.id.is_occupancy() && self.shards.is_empty() {
            return false;
        }
        let is_requested = self.feed.as_ref().is_some_and(|feed| feed.needs_call());
        let needs_renewal = self.needs_renewals() && cx.now >= self.renew_at
            || is_requested && self.subscription() != Subscription::Pending;
        let has_removals = self.own.has_removals() || self.suspects.has_due();
        let has_changes = self.own.has_additions() && self.may_add(cx) || has_removals || needs_renewal;
        has_changes && self.writer.is_some() && cx.now >= self.paused_until
    }

    /// Builds the queued write, or builds it again after a redirect.
    pub(super) fn build_write(&mut self, io: &mut Io) -> Option<Call> {
        let Write { changes, mut listings, is_requested, .. } = *self.write.take()?;
        self.repeat(changes, is_requested);
        listings.append(&mut self.listings);
        let Some(writer) = self.writer.filter(|_| self.has_write(io.cx)) else {
            self.listings = listings;
            return None;
        };
        // Additions come first, so that a user who has moved within this node is never absent.
        let limit = batch_rows(io.cx);
        let mut own = if self.may_add(io.cx) { self.own.take_additions(writer, limit) } else { Vec::new() };
        let is_whole = own.len() == self.own.len();
        own.extend(self.own.take_removals(writer, limit));
        let changes = Changes { own, ended: self.suspects.take_due(limit) };
        let is_requested = self.feed.as_mut().is_some_and(|feed| feed.take_call());
        let call = match &self.feed {
            Some(feed) => {
                calls::write_occupants(io.cx, (&self.id, feed.history()), writer.node, is_requested, &changes)
            }
            None => calls::write_members(io.cx, &self.id, writer.node, &changes),
        };
        self.write = Some(Box::new(Write { changes, is_whole, is_requested, listings }));
        Some(call)
    }

    fn repeat(&mut self, changes: Changes, is_requested: bool) {
        if let Some(feed) = self.feed.as_mut().filter(|_| is_requested) {
            feed.request_call();
        }
        for row in &changes.own {
            self.own.repeat(row);
        }
        for row in changes.ended {
            self.suspects.repeat(row);
        }
    }

    pub(super) fn on_written(&mut self, io: &mut Io, reply: Result<&Reply, Failure>) {
        let Some(Write { changes, is_whole, is_requested, listings }) = self.write.take().map(|write| *write) else {
            return;
        };
        let now = io.cx.now;
        io.list(listings);
        match reply.map(calls::decode_written) {
            Ok(Some((was_reset, records))) => {
                if let (RowSet::Occupancy(_, feed), Some(shard), 1..) = (&self.id, self.shards.first(), records) {
                    io.cx.outbox.send(*shard, EngineMessage::Rows(RowsMessage::Recorded(*feed, records)));
                }
                self.renew_at = now + RENEWAL_INTERVAL;
                if was_reset && !is_whole {
                    self.rewrite();
                }
                // No notification follows if the engine had lost the row.
                if let Some(mirror) = &mut self.mirror {
                    for row in &changes.ended {
                        mirror.remove_exact(now, row);
                    }
                }
                return;
            }
            Err(failure) if failure.has_code("OOM") && changes.additions() > 0 => self.full_until = now + RETRY_DELAY,
            Err(_) => self.paused_until = now + RETRY_DELAY,
            Ok(None) => {
                io.report_malformed(&self.id);
                self.paused_until = now + RETRY_DELAY;
            }
        }
        self.repeat(changes, is_requested);
    }

    /// The engine may have lost any row, or the whole set.
    fn rewrite(&mut self) {
        self.own.rewrite();
        if let Some(feed) = &mut self.feed {
            feed.request_call();
        }
    }

    // Notifications.

    pub(super) fn on_topic(&mut self, io: &mut Io, event: TopicEvent<'_>) {
        let Some((_, subscription)) = &mut self.topic else { return };
        match event {
            TopicEvent::Confirmed => {
                *subscription = Subscription::Confirmed;
                self.paused_until = Time::ZERO;
                self.rewrite();
                self.start_round(io.cx);
            }
            TopicEvent::Refused => {
                *subscription = Subscription::Refused;
                if self.round.is_none() {
                    self.start_round(io.cx);
                }
            }
            TopicEvent::Lost if self.feed.is_some() => *subscription = Subscription::Pending,
            TopicEvent::Lost => {
                *subscription = Subscription::Pending;
                self.round = None;
                self.remove_missing_at = None;
            }
            TopicEvent::Message(payload) => match calls::decode_notification(payload) {
                Some(notification) => self.on_notification(io, notification),
                None => io.report_malformed(&self.id),
            },
            TopicEvent::Fence(serial) => {
                if let Some(round) = self.round.as_mut().filter(|round| round.serial == serial)
                    && let Step::Fenced(page) = std::mem::replace(&mut round.step, Step::Sent)
                {
                    self.apply_page(io.cx, page);
                }
            }
        }
    }

    fn on_notification(&mut self, io: &mut Io, notification: Notification) {
        match notification {
            Notification::Writer(node) => io.note_node(node),
            Notification::Changes(rows) => self.apply(io.cx, &rows),
            Notification::Missing => self.rewrite(),
            Notification::Reset(node) => {
                // The node that has caused it learns that from the reply.
                if self.writer.is_none_or(|writer| writer.node != node) {
                    self.rewrite();
                }
                // The set is empty, and notifications bring every further row.
                if let Some(mirror) = &mut self.mirror {
                    mirror.start_round();
                    self.end_round(io.cx, Some(Duration::ZERO));
                }
            }
        }
    }

    fn apply(&mut self, cx: &Context, rows: &[StoredRow]) {
        let Some(mirror) = &mut self.mirror else { return };
        for row in rows {
            mirror.apply(cx.now, row);
            self.suspects.check(cx.now, &cx.leases, row, cx.now);
        }
    }

    // Rounds.

    fn start_round(&mut self, cx: &mut Context) {
        if let Some(mirror) = &mut self.mirror {
            mirror.start_round();
            self.round = Some(Round::new(cx));
        }
    }

    pub(super) fn build_page(&mut self, cx: &Context, serial: u64) -> Option<Call> {
        let round = self.round.as_ref().filter(|round| round.serial == serial)?;
        if let Some(mirror) = &mut self.mirror {
            mirror.start_page();
        }
        Some(calls::read(cx, &self.id, &round.after, usize::MAX))
    }

    /// `page` is `None` if the call has failed.
    pub(super) fn on_page(&mut self, io: &mut Io, serial: u64, page: Option<Page>) {
        let Some(round) = self.round.as_mut().filter(|round| round.serial == serial) else { return };
        let Some(page) = page else { return round.step = Step::Due(io.cx.now + RETRY_DELAY) };
        if let Some(feed) = &self.feed {
            feed.check(io.cx, &page.rows, &mut self.suspects);
            match page.last() {
                Some(last) => {
                    round.after = last.end();
                    round.step = Step::Due(io.cx.now);
                }
                None => self.round = None,
            }
            return;
        }
        if self.topic.as_ref().is_some_and(|(key, _)| io.port.fence(io.cx, key, serial)) {
            round.step = Step::Fenced(page);
        } else {
            self.apply_page(io.cx, page);
        }
    }

    fn apply_page(&mut self, cx: &Context, page: Page) {
        let (Some(mirror), Some(round)) = (&mut self.mirror, &mut self.round) else { return };
        let next = page.last().map(StoredRow::end);
        let rows = mirror.end_page(page.rows);
        let is_last = next.is_none();
        round.after = next.unwrap_or(START);
        round.step = Step::Due(cx.now);
        self.apply(cx, &rows);
        if is_last {
            self.end_round(cx, page.age);
        }
    }

    /// Missing rows stay until the set is one lease old, because their nodes may still write them again.
    fn end_round(&mut self, cx: &Context, age: Option<Duration>) {
        let at = match age {
            Some(age) => cx.now + LEASE.saturating_sub(age),
            None => self.remove_missing_at.unwrap_or(cx.now + LEASE),
        };
        let has_missing = self.mirror.as_ref().is_some_and(Mirror::has_missing);
        self.round = None;
        self.is_loaded = true;
        self.remove_missing_at = has_missing.then_some(at);
        self.is_ready |= self.suspects.are_decided(&cx.leases);
        self.remove_missing(cx.now);
    }

    /// Returns the number of rows that it has visited.
    fn remove_missing(&mut self, now: Time) -> usize {
        let is_due = self.round.is_none() && self.remove_missing_at.take_if(|at| *at <= now).is_some();
        let Some(mirror) = self.mirror.as_mut().filter(|_| is_due) else { return 0 };
        let visited = mirror.len();
        mirror.remove_missing(now);
        visited
    }
}
