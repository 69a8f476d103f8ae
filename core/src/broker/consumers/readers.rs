//! The reading side of histories: subscribers that catch up, and single reads that may wait for a message.
//!
//! A reader asks the store for a page. Once it has reached the end it joins the channel's *live group*: the up-to-date readers on this
//! shard, to which the store sends every new message. Each reader receives every message after its cursor once and in order, or is notified
//! of a gap.

mod resuming;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use wrs_storage::protocol::{PAGE_BYTES, PAGE_MESSAGES};

use crate::auth::account::Account;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Gap, Resume, Since};
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{AdapterId, BrokerEvent, Key, NewMessages, Notification, Replay, Tag};
use crate::broker::bus::{Bus, Deferred, Recipient};
use crate::broker::directory::usage;
use crate::broker::history::page::{StoredBatch, after, batches};
use crate::broker::history::page_share::PageShare;
use crate::broker::history::page_size::PageSize;
use crate::broker::history::request;
use crate::broker::history::stream_end::{take_end, take_end_of_batch};
use crate::broker::history::{CatchUpState, CatchingUp, Reading};
use crate::broker::router::Sender;
use crate::broker::router::table::Receiver;
use crate::broker::store;
use crate::effect::Effect;
use crate::model::channel::Slow;
use crate::model::storage::{StorageError, StorageResponse};
use crate::peer_message::{Page, Ticket, Wanted};
use crate::telemetry::metrics::Counter;
use resuming::Resuming;

/// A subscriber that catches up gets its next page when fewer bytes than this are unsent.
pub(in crate::broker) const CATCH_UP_BELOW: usize = 64 << 10;
/// The three limits for catching up while [`needs_small_pages`] holds.
const SMALL_PAGE_MESSAGES: u64 = 64;
const SMALL_PAGE_BYTES: usize = 8 << 10;
const SMALL_PAGE_BELOW: usize = 2 << 10;

/// Whom a page is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Reader {
    /// This shard's live group.
    Group,
    /// A subscriber that catches up.
    Subscriber(Key),
    Read(Key),
    /// A pending subscription.
    Pending(Key),
    /// A statistics query, which needs the end of the history.
    Statistics(Ticket),
}

#[derive(Debug)]
struct Query {
    account: Option<Account>,
    channel: ChannelId,
    reader: Reader,
    wanted: Wanted,
    /// See [`Gap::translated`]. The store reports it just before the page.
    translated: Option<Cursor>,
    /// For a live group that needs several pages.
    group_pages: PageSize,
}

/// A single read by an adapter.
#[derive(Debug)]
struct Read {
    adapter: AdapterId,
    account: Option<Account>,
    channel: ChannelId,
    wanted: Wanted,
    /// For a read that waits: how its cursor related to the history, and where it waits.
    waits_at: Option<(Resume, Cursor)>,
}

impl Read {
    /// A gap or a reset that the first page showed is reported with the final one.
    fn resume(&self, latest: Resume) -> Resume {
        match (self.waits_at, latest) {
            (Some((first, _)), Resume::Exact) => first,
            _ => latest,
        }
    }
}

/// The result of [`Readers::subscriber_flushed`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Backlog {
    /// The subscriber is within its send buffer, or is catching up at its own pace.
    Accepted,
    /// The subscriber gets no live messages for now. It continues from the history, or with the newest message.
    FellBehind,
    /// Messages were skipped for it, and it gets live messages again.
    CaughtUp,
    /// The subscriber has exceeded its send buffer, and there is no history to fall back on.
    TooSlow,
}

/// The thresholds for a subscriber's unsent bytes.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) struct SendLimits {
    pub(in crate::broker) slow_above: usize,
    pub(in crate::broker) next_page_below: usize,
}

/// The readers of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Readers {
    queries: BoxedMap<Ticket, Query>,
    reads: BoxedMap<Key, Read>,
    /// For the subscribers that need several pages.
    page_sizes: BoxedMap<Key, PageSize>,
    resuming: Resuming,
}

/// Asks for everything after `since`, including future messages.
pub(in crate::broker) fn following(since: Since) -> Wanted {
    Wanted { since, before: None, limit: PAGE_MESSAGES, newest: false, follow: true }
}

/// Whether the node is short of memory for output. Readers at different cursors share no pages, and thousands of them must fit into
/// `WRS_MAX_UNSENT`, or into `WRS_CLIENT_MEMORY` if their adapter queues the output.
fn needs_small_pages(bus: &Bus) -> bool {
    bus.env.has_large_backlog || !bus.env.memory.has_room_for_subscriptions(0)
}

/// The read state of a channel with a history, and its number of subscribers.
fn reading<'a>(bus: &'a mut Bus, channel: ChannelId) -> Option<(&'a mut Reading, usize)> {
    let entry = bus.entry(channel)?;
    Some((entry.reading.as_deref_mut()?, entry.receivers.len()))
}

impl Readers {
    /// Asks the store for a page, as soon as an epoch is open.
    pub(in crate::broker) fn query(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        reader: Reader,
        wanted: Wanted,
    ) -> Ticket {
        self.query_for(bus, None, channel, reader, wanted)
    }

    /// Like [`Readers::query`], for one client. A store that many nodes share serves the accounts round-robin.
    pub(in crate::broker) fn query_for(
        &mut self,
        bus: &mut Bus,
        account: Option<Account>,
        channel: ChannelId,
        reader: Reader,
        wanted: Wanted,
    ) -> Ticket {
        let ticket = bus.next_ticket();
        let (translated, group_pages) = Default::default();
        self.queries
            .insert(ticket, Query { account: account.clone(), channel, reader, wanted, translated, group_pages });
        // The queries of established subscribers wait through an outage of the store.
        let persists = matches!(reader, Reader::Group | Reader::Subscriber(_));
        store::read(bus, request::Read { channel, ticket, wanted, persists }, account);
        ticket
    }

    /// Drops the queries about one channel, or about all. Returns their channels and readers.
    pub(in crate::broker) fn drop_queries(&mut self, channel: Option<ChannelId>) -> Vec<(ChannelId, Reader)> {
        if channel.is_none() {
            self.page_sizes.clear();
            self.resuming = Resuming::default();
        }
        let queries = self.queries.extract_if(.., |_, query| channel.is_none_or(|channel| query.channel == channel));
        let queries = queries.inspect(|(ticket, _)| self.resuming.end_query(*ticket));
        queries.map(|(_, query)| (query.channel, query.reader)).collect()
    }

    /// Ends a query that has failed. Returns its channel and its reader.
    pub(in crate::broker) fn fail_query(
        &mut self,
        bus: &mut Bus,
        ticket: Ticket,
        error: StorageError,
    ) -> Option<(ChannelId, Reader)> {
        let Query { channel, reader, .. } = self.queries.remove(&ticket)?;
        self.resuming.end_query(ticket);
        if let Reader::Read(key) = reader
            && let Some(read) = self.reads.get(&key)
        {
            let response = StorageResponse::Failed(error);
            bus.notify(Tag { adapter: read.adapter, key }, Notification::Storage(response));
        }
        Some((channel, reader))
    }

    /// The primary has stopped sending a channel's messages, so the live group asks again.
    pub(in crate::broker) fn restart_group(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some((reading, subscribers)) = reading(bus, channel) else { return };
        reading.follows = false;
        if let Some(at) = reading.at.filter(|_| !reading.is_idle(subscribers) && reading.asked.is_none()) {
            self.query_for_group(bus, channel, at, PageSize::default());
        }
    }

    pub(in crate::broker) fn start_read(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        account: Option<Account>,
        channel: ChannelId,
        wanted: Wanted,
    ) {
        bus.begin_request(channel, tag.key);
        self.reads
            .insert(tag.key, Read { adapter: tag.adapter, account: account.clone(), channel, wanted, waits_at: None });
        self.query_for(bus, account, channel, Reader::Read(tag.key), wanted);
    }

    /// Makes a read complete with its first page. Returns false if that page has already come.
    pub(in crate::broker) fn stop_waiting(&mut self, key: Key) -> bool {
        let Some(read) = self.reads.get_mut(&key).filter(|read| read.waits_at.is_none()) else { return false };
        read.wanted.follow = false;
        true
    }

    pub(in crate::broker) fn is_read_waiting(&self, key: Key) -> bool {
        self.reads.get(&key).is_some_and(|read| read.waits_at.is_some())
    }

    /// Ends a read. Returns where it was waiting, if it was.
    pub(in crate::broker) fn end_read(&mut self, bus: &mut Bus, key: Key) -> Option<(Resume, Cursor)> {
        let read = self.reads.remove(&key)?;
        if reading(bus, read.channel).is_some_and(|(reading, _)| reading.polls.remove(&key.0)) {
            self.unfollow_if_idle(bus, read.channel);
        }
        if read.waits_at.is_some() {
            usage::record_read(bus, read.channel);
        }
        bus.end_request(read.channel, key);
        read.waits_at
    }

    fn query_for_group(&mut self, bus: &mut Bus, channel: ChannelId, at: Cursor, mut size: PageSize) -> Ticket {
        let limit = size.next_limit(bus.now, bus.config.send_buffer_bytes_max);
        let ticket = self.query(bus, channel, Reader::Group, Wanted { limit, ..following(Since::Cursor(at)) });
        if let Some(query) = self.queries.get_mut(&ticket) {
            query.group_pages = size;
        }
        if let Some((reading, _)) = reading(bus, channel) {
            reading.asked = Some(ticket);
        }
        ticket
    }

    fn query_for_subscriber(&mut self, bus: &mut Bus, channel: ChannelId, key: Key, at: Cursor) {
        if let Some((reading, _)) = reading(bus, channel) {
            reading.catching_up.insert(key.0, CatchingUp { at, standing: CatchUpState::Asked });
            let limit = match self.page_sizes.get_mut(&key) {
                _ if needs_small_pages(bus) => self.share_of(key).limit(SMALL_PAGE_MESSAGES, SMALL_PAGE_BYTES),
                Some(size) => size.next_limit(bus.now, bus.config.send_buffer_bytes_max),
                None => PAGE_MESSAGES,
            };
            let (account, wanted) =
                (bus.common.quotas.account(key.0), Wanted { limit, ..following(Since::Cursor(at)) });
            self.query_for(bus, account, channel, Reader::Subscriber(key), wanted);
        }
    }

    fn share_of(&self, key: Key) -> PageShare {
        self.page_sizes.get(&key).map_or(PageShare::WHOLE, PageSize::share)
    }

    pub(in crate::broker) fn remove_subscriber(&mut self, key: Key) {
        self.page_sizes.remove(&key);
    }

    pub(in crate::broker) fn on_translated(&mut self, ticket: Ticket, cursor: Cursor) {
        if let Some(query) = self.queries.get_mut(&ticket) {
            query.translated = Some(cursor);
        }
    }

    /// Returns the page and the translated cursor if they are for a pending subscription or a statistics query.
    pub(in crate::broker) fn on_page(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        page: Box<Page>,
    ) -> Option<(Reader, Box<Page>, Option<Cursor>)> {
        // The reader may be gone together with the channel's entry, and the primary must still be instructed to stop.
        if page.follows
            && let Some(reading) = bus.entry_or_insert(channel).and_then(|entry| entry.reading.as_deref_mut())
        {
            reading.followed = reading.followed.max(page.ticket);
        }
        // A pending subscription joins the group only when its adapter activates it.
        bus.defer(Deferred::UnfollowIfIdle(channel));
        let Query { reader, translated, group_pages, .. } = self.queries.remove(&page.ticket)?;
        self.resuming.end_query(page.ticket);
        self.resume_if_deferred(bus, channel);
        match reader {
            Reader::Group => self.continue_group(bus, channel, page, translated, group_pages),
            Reader::Subscriber(key) => self.continue_subscriber(bus, channel, key, page, translated),
            Reader::Read(key) => self.continue_read(bus, key, page, translated),
            Reader::Pending(_) | Reader::Statistics(_) => return Some((reader, page, translated)),
        }
        None
    }

    pub(in crate::broker) fn on_live(&mut self, bus: &mut Bus, channel: ChannelId, mut batch: StoredBatch) {
        let (before, time) = (batch.before, batch.time);
        let Some(slot) = bus.router.table.find(channel) else { return };
        let reading = bus.router.table.at(slot).and_then(|entry| entry.reading.as_deref_mut());
        // A group at another position has a query pending, and receives these messages with its page.
        let Some(reading) = reading.filter(|reading| reading.follows && reading.at == Some(before)) else { return };
        let end = after(before, &batch.frames);
        reading.at = Some(end);
        let reads = std::mem::take(&mut reading.polls);

        let closed = take_end_of_batch(&mut batch.frames).then_some(end);
        if !batch.frames.is_empty() {
            bus.deliver_committed(slot, &batch);
        }
        if !reads.is_empty() {
            let messages = new_messages(bus, before, vec![(time, batch.frames)], closed);
            self.wake_reads(bus, reads, messages, Resume::Exact);
            self.unfollow_if_idle(bus, channel);
        }
        if let Some(end) = closed {
            self.end_group(bus, channel, end);
        }
    }

    /// The live group has reached the end of a closed stream, and is dissolved.
    #[cold]
    fn end_group(&mut self, bus: &mut Bus, channel: ChannelId, end: Cursor) {
        for (key, subscriber) in live_group(bus, channel) {
            end_subscriber(bus, channel, key, subscriber, end);
        }
        self.unfollow_if_idle(bus, channel);
    }

    fn wake_reads(&self, bus: &mut Bus, keys: BTreeSet<u64>, messages: NewMessages, resume: Resume) {
        let messages = Arc::new(messages);
        for key in keys.into_iter().map(Key) {
            if let Some(read) = self.reads.get(&key) {
                let notification = Notification::NewMessages(messages.clone(), read.resume(resume));
                bus.notify(Tag { adapter: read.adapter, key }, notification);
            }
        }
    }

    fn continue_group(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        mut page: Box<Page>,
        translated: Option<Cursor>,
        mut size: PageSize,
    ) {
        let Some(slot) = bus.router.table.find(channel) else { return };
        let Some((reading, subscribers)) =
            reading(bus, channel).filter(|(reading, _)| reading.asked == Some(page.ticket))
        else {
            return;
        };
        let is_idle = reading.is_idle(subscribers);
        let end = after(page.before, &page.frames);
        reading.at = Some(end);
        reading.follows = page.follows;
        reading.asked = None;
        let has_news = page.resume != Resume::Exact || !page.frames.is_empty();
        let reads = if has_news { std::mem::take(&mut reading.polls) } else { BTreeSet::new() };
        if let Resume::Gap(lost) = page.resume {
            for (key, subscriber) in live_group(bus, channel) {
                report_gap(bus, channel, key, subscriber, page.before, lost, translated);
            }
        }
        let closed = take_end(&mut page);
        for batch in batches(&page) {
            bus.deliver_committed(slot, &batch);
        }
        if !reads.is_empty() {
            let batches = batches(&page).map(|batch| (batch.time, batch.frames)).collect();
            let messages = NewMessages { translated, ..new_messages(bus, page.before, batches, closed) };
            self.wake_reads(bus, reads, messages, page.resume);
        }
        if let Some(end) = closed {
            self.end_group(bus, channel, end);
        }
        match page.follows || is_idle {
            true => self.unpark(bus, channel),
            false => {
                size.on_page(bus.now, &page);
                self.query_for_group(bus, channel, end, size);
            }
        }
    }

    fn continue_subscriber(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        key: Key,
        page: Box<Page>,
        translated: Option<Cursor>,
    ) {
        let Some(subscriber) = bus.router.table.receiver(key.0).copied() else { return };
        if let Resume::Gap(lost) = page.resume
            && !report_gap(bus, channel, key, subscriber, page.before, lost, translated)
        {
            return;
        }
        let replay = self.replay(bus, channel, key, subscriber, page);
        bus.emit(BrokerEvent::Replay(replay));
    }

    /// Moves a subscriber to the end of a page, and into the live group if it has caught up.
    pub(in crate::broker) fn replay(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        key: Key,
        subscriber: Receiver,
        mut page: Box<Page>,
    ) -> Replay {
        let is_small = needs_small_pages(bus);
        let share = self.share_of(key);
        if is_small {
            share.cut(&mut page, SMALL_PAGE_MESSAGES as usize, SMALL_PAGE_BYTES);
        } else if share != PageShare::WHOLE {
            share.cut(&mut page, PAGE_MESSAGES as usize, PAGE_BYTES);
        }
        match page.follows || is_small {
            true => _ = self.page_sizes.remove(&key),
            false => self.page_sizes.entry(key).or_default().on_page(bus.now, &page),
        }
        let (client, next_page) = (bus.client(key), PageShare::WHOLE);
        if let Some(end) = take_end(&mut page) {
            end_subscriber(bus, channel, key, subscriber, end);
            return Replay { client, channel, subscriber, page, is_live: false, next_page };
        }
        let (end, mut is_live) = (after(page.before, &page.frames), false);
        if let Some((reading, subscribers)) = reading(bus, channel) {
            reading.catching_up.remove(&key.0);
            let others = reading.members(subscribers).saturating_sub(1);
            let is_first = others == 0 && reading.polls.is_empty();
            is_live = page.follows && reading.admits(end, others);
            if !is_live {
                let standing = if page.follows { CatchUpState::Parked } else { CatchUpState::Slow };
                reading.catching_up.insert(key.0, CatchingUp { at: end, standing });
            } else if is_first {
                self.unpark(bus, channel);
            }
        }
        let replay = Replay { client, channel, subscriber, page, is_live, next_page };
        // The next page is normally requested when this one has been written. A page of skipped messages writes nothing.
        if !replay.page.follows && replay.skips_any() && replay.batches().next().is_none() {
            self.query_for_subscriber(bus, channel, key, end);
        }
        replay
    }

    /// After the first page of one of a connection's many subscriptions: limits the next page to the expected rest of the history.
    pub(in crate::broker) fn fit_next_page(&mut self, replay: &mut Replay) {
        if let Some(size) = self.page_sizes.get_mut(&Key::of(replay.client)) {
            size.fit_rest(&replay.page);
            replay.next_page = size.share();
        }
    }

    /// Completes a read, or lets it wait with the live group.
    fn continue_read(&mut self, bus: &mut Bus, key: Key, mut page: Box<Page>, translated: Option<Cursor>) {
        let Some(read) = self.reads.get_mut(&key) else { return };
        let has_news = !page.frames.is_empty() || matches!(page.resume, Resume::Gap(_));
        page.resume = read.resume(page.resume);
        if has_news || !read.wanted.follow {
            return bus.notify(Tag { adapter: read.adapter, key }, Notification::Page(page, translated));
        }
        read.waits_at = Some((page.resume, page.end));
        read.wanted.since = Since::Cursor(page.end);
        let channel = read.channel;
        let Some((reading, subscribers)) = reading(bus, channel) else { return };
        let is_first = reading.is_idle(subscribers);
        if !reading.admits(page.end, reading.members(subscribers)) {
            return reading.parked.push(key.0);
        }
        reading.polls.insert(key.0);
        if is_first {
            self.unpark(bus, channel);
        }
    }

    /// Repeats the queries of readers that could not join the group while it was at another cursor.
    fn unpark(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some((reading, _)) = reading(bus, channel) else { return };
        let parked = reading.catching_up.iter().filter(|(_, catching_up)| catching_up.standing == CatchUpState::Parked);
        let subscribers: Vec<(Key, Cursor)> =
            parked.map(|(serial, catching_up)| (Key(*serial), catching_up.at)).collect();
        let reads = std::mem::take(&mut reading.parked);
        for (key, at) in subscribers {
            self.query_for_subscriber(bus, channel, key, at);
        }
        for key in reads.into_iter().map(Key) {
            if let Some((account, wanted)) = self.reads.get(&key).map(|read| (read.account.clone(), read.wanted)) {
                self.query_for(bus, account, channel, Reader::Read(key), wanted);
            }
        }
    }

    /// A client's connection has `unsent` bytes left after a write.
    pub(in crate::broker) fn subscriber_flushed(
        &mut self,
        bus: &mut Bus,
        sender: &Sender,
        unsent: usize,
        limits: SendLimits,
    ) -> Backlog {
        let (channel, key) = (sender.channel, Key::of(sender.client));
        let is_behind = unsent > limits.slow_above;
        let wants_page = unsent < limits.next_page_below && (unsent < SMALL_PAGE_BELOW || !needs_small_pages(bus));
        let entry = bus.entry(channel).filter(|entry| entry.receivers.contains_key(&key.0));
        let Some(reading) = entry.and_then(|entry| entry.reading.as_deref_mut()) else {
            return if is_behind { Backlog::TooSlow } else { Backlog::Accepted };
        };
        match (reading.catching_up.get(&key.0).copied(), reading.at) {
            (Some(CatchingUp { at, standing: CatchUpState::Slow }), _) if wants_page => {
                self.query_for_subscriber(bus, channel, key, at);
            }
            (None, Some(at)) if is_behind => {
                reading.catching_up.insert(key.0, CatchingUp { at, standing: CatchUpState::Slow });
                bus.metrics().increase(Counter::FellBehind, 1);
                self.unfollow_if_idle(bus, channel);
                return Backlog::FellBehind;
            }
            _ => {}
        }
        Backlog::Accepted
    }

    /// Tells the primary to stop sending live messages if the group is empty.
    pub(in crate::broker) fn unfollow_if_idle(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some((reading, subscribers)) = reading(bus, channel) else { return };
        if reading.is_idle(subscribers) && reading.followed != Ticket(0) {
            let ticket = std::mem::replace(&mut reading.followed, Ticket(0));
            reading.at = None;
            reading.follows = false;
            reading.asked = None;
            store::unfollow(bus, channel, ticket);
            self.unpark(bus, channel);
        }
    }
}

fn new_messages(bus: &mut Bus, before: Cursor, batches: Vec<(u64, Bytes)>, closed: Option<Cursor>) -> NewMessages {
    let mut charge = bus.env.memory.empty_charge();
    charge.resize(batches.iter().map(|(_, frames)| frames.len()).sum());
    let end = batches.iter().fold(before, |at, (_, frames)| after(at, frames));
    NewMessages { before, end, batches, closed, translated: None, _charge: charge }
}

/// The subscribers that are not catching up.
fn live_group(bus: &Bus, channel: ChannelId) -> Vec<(Key, Receiver)> {
    let Some(entry) = bus.router.table.get(channel) else { return Vec::new() };
    let is_live =
        |serial: &u64| entry.reading.as_ref().is_some_and(|reading| !reading.catching_up.contains_key(serial));
    entry.receivers.iter().filter(|(serial, _)| is_live(serial)).map(|(serial, to)| (Key(*serial), *to)).collect()
}

/// Stops all deliveries to a subscriber that has reached the end of a closed stream. Its adapter closes it in a task, and
/// therefore after the pending events with its last messages.
fn end_subscriber(bus: &mut Bus, channel: ChannelId, key: Key, subscriber: Receiver, end: Cursor) {
    if let Some((reading, _)) = reading(bus, channel) {
        reading.catching_up.insert(key.0, CatchingUp { at: end, standing: CatchUpState::Asked });
    }
    bus.emit(BrokerEvent::StreamEnded { conn: subscriber.conn, subscriber: key, end });
}

/// Tells a subscriber that messages are missing. Returns false if its encoding cannot say so.
pub(in crate::broker) fn send_gap(bus: &mut Bus, channel: ChannelId, key: Key, subscriber: Receiver, gap: Gap) -> bool {
    bus.metrics().increase(Counter::Gaps, 1);
    if let Some(bytes) = bus.router.encoder.gap(channel, subscriber.encoding, gap) {
        bus.out.emit(Effect::Send { conn: subscriber.conn, bytes });
    } else if let Some(&Recipient { adapter, added_to: Some(_), .. }) = bus.common.recipients.get(&key) {
        bus.notify(Tag { adapter, key }, Notification::Gap(gap));
    } else {
        return false;
    }
    true
}

/// Handles a gap in the history. Returns false if the subscriber cannot be notified and its channel does not skip messages: it then
/// receives nothing more and must be closed.
fn report_gap(
    bus: &mut Bus,
    channel: ChannelId,
    key: Key,
    subscriber: Receiver,
    at: Cursor,
    lost: Option<u64>,
    translated: Option<Cursor>,
) -> bool {
    let skips = bus.catalogue.is(channel, |channel| channel.slow == Slow::Skip);
    if skips && let Some(lost) = lost {
        bus.router.skipping.add_to_total(subscriber.conn, lost);
        bus.metrics().increase(Counter::MessagesSkipped, lost);
    }
    if send_gap(bus, channel, key, subscriber, Gap { cursor: Some(at), lost, translated }) || skips {
        return true;
    }
    if let Some((reading, _)) = reading(bus, channel) {
        reading.catching_up.insert(key.0, CatchingUp { at, standing: CatchUpState::Asked });
    }
    bus.emit(BrokerEvent::Gap(subscriber.conn));
    false
}
