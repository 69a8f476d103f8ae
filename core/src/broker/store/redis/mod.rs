//! The store of *shared* histories, which several relays use through the *engine* (Redis or Valkey). It passes a shard's requests to the
//! *link*, the node's connection to the engine, and turns the responses into events. To *follow* a channel is to receive its new messages.
//!
//! The link responds to every request once, and has all timeouts. No write is repeated.

mod backlog;
mod consumers;
pub(super) mod definitions;
pub(super) mod entries;
mod generations;
pub(super) mod occupancy;
mod wildcards;
mod withheld;

use std::time::Duration;

use consumers::Consumers;
use generations::{Ancestry, Next};
use wildcards::Watches;
use wrs_storage::protocol::{APPEND_BYTES_MAX, Publisher, Resume};

use super::{Kind, convert, finish_append};
use crate::auth::account::Account;
use crate::auth::account_counts::AccountCounts;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::serial_map::SerialMap;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::history::event::{ConsumerEvent, Extent, HistorySummary, Progress, StoreEvent};
use crate::broker::history::request::Read;
use crate::broker::history::{NumberedBatch, ShardAddr};
use crate::model::feed::FeedKey;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{Existence, FollowId, HistoryMessage, HistoryState, OpenCaller, SharedPage};
use crate::peer_message::{Ticket, Wanted};
use crate::redis::{self, Append, CREDIT_STEP, Content, History};
use crate::telemetry::metrics::{Counter, Limit};
use crate::webhook::HookId;

/// The most writes of one shard that may wait. The same limit applies to reads.
const PENDING_MAX: usize = 1 << 16;
/// The most of those reads that one account (a user or an address) may have. A read stays after its client has left, so connections do not
/// limit them.
const READS_PER_ACCOUNT: usize = PENDING_MAX / 8;
/// An engine that has opened nothing for this long is unavailable rather than busy.
const OPEN_SILENCE_MAX: Duration = Duration::from_secs(5);

/// Whom a page is for.
#[derive(Debug)]
enum Purpose {
    Reader,
    Consumer(HookId),
    /// A consumer in an earlier generation, with what it has asked for and that generation's log id.
    OldMessages(HookId, Wanted, u64),
    /// A shard's query for the status of webhooks, with the positions that were already read.
    Extent(ShardAddr, Ticket, BoxedMap<HookId, Progress>),
}

#[derive(Debug)]
struct PendingRead {
    purpose: Purpose,
    account: Option<Account>,
    history: History,
    persists: bool,
    /// What it has asked for, until that is adapted to a closed stream.
    wanted: Option<Wanted>,
    sent: Wanted,
}

#[derive(Debug)]
struct Followed {
    name: ChannelName,
    /// The latest read that has asked for it.
    ticket: u64,
    id: FollowId,
}

#[derive(Debug, Default)]
pub(super) struct Redis {
    /// The batches that the link has, by their numbers.
    appends: SerialMap<u64, NumberedBatch>,
    reads: BoxedMap<u64, PendingRead>,
    reads_by_account: AccountCounts,
    /// The reads of established subscribers that wait for the node's lease.
    withheld: BoxedMap<u64, PendingRead>,
    followed: BoxedMap<ChannelId, Followed>,
    watches: Watches,
    consumers: Consumers,
    ancestry: Ancestry,
    uncredited: usize,
    backlogs: BoxedMap<FeedKey, backlog::Backlog>,
}

fn history(bus: &Bus, channel: ChannelId) -> Option<History> {
    Some(History { channel, name: bus.catalogue.name_of(channel)?.clone(), limits: bus.retention(channel)? })
}

fn opened(caller: OpenCaller, existence: Result<Existence, StorageError>, history: Option<HistoryState>) -> StoreEvent {
    let summary = |HistoryState { end, is_closed, size }| HistorySummary { end: convert::cursor(end), is_closed, size };
    StoreEvent::Opened(caller, existence, history.map(summary))
}

impl Redis {
    /// The link renews a followed history with the limits of its last read, so the followers read again.
    pub(super) fn on_channel_updated(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(event) = self.interrupt(bus, channel) {
            bus.report_store(event);
        }
    }

    pub(super) fn watches(&self) -> &Watches {
        &self.watches
    }

    pub(super) fn watches_mut(&mut self) -> &mut Watches {
        &mut self.watches
    }

    pub(super) fn append(&mut self, bus: &mut Bus, pending: NumberedBatch, deadline: Option<Time>) {
        let NumberedBatch { channel, number, ref batch, .. } = pending;
        if batch.frames.len() as u64 > APPEND_BYTES_MAX {
            return finish_append(bus, pending, Err(StorageError::TooLargeToReplicate));
        }
        if self.appends.len() >= PENDING_MAX {
            bus.limit_reached(Limit::EngineQueue);
            return finish_append(bus, pending, Err(StorageError::RelayOverloaded));
        }
        let Some(history) = history(bus, channel) else {
            return finish_append(bus, pending, Err(StorageError::EngineUnavailable));
        };
        let account = bus.common.quotas.account(batch.from.serial);
        // This node may have missed a recheck of authorizations that has withdrawn the user's right. The API token and feeds have no
        // account.
        if account.is_some() && bus.is_withheld(history.name.namespace()) {
            return finish_append(bus, pending, Err(StorageError::RelayWithoutLease));
        }
        let shard = wrs_storage::protocol::ShardAddr { session: batch.from.session.0, shard: batch.from.shard.0 };
        let publisher = Publisher { shard, serial: batch.from.serial };
        bus.send_to_engine(Content::Append(Append {
            history,
            number,
            publisher,
            key: batch.key,
            frames: batch.frames.clone(),
            account,
            deadline,
        }));
        self.appends.insert(number, pending);
    }

    pub(super) fn read(
        &mut self,
        bus: &mut Bus,
        Read { channel, ticket, wanted, persists }: Read,
        account: Option<Account>,
    ) {
        let has_used_share = self.reads_by_account.of(account.as_ref()) >= READS_PER_ACCOUNT;
        if !persists && (has_used_share || self.reads.len() >= PENDING_MAX) {
            bus.limit_reached(if has_used_share { Limit::EngineReadsPerUser } else { Limit::EngineQueue });
            return bus.report_store(StoreEvent::ReadFailed(ticket, StorageError::RelayOverloaded));
        }
        match history(bus, channel) {
            Some(history) => self.send_read(
                bus,
                ticket.0,
                PendingRead {
                    purpose: Purpose::Reader,
                    account,
                    history,
                    persists,
                    wanted: Some(wanted),
                    sent: wanted,
                },
            ),
            None => bus.report_store(StoreEvent::ReadFailed(ticket, StorageError::EngineUnavailable)),
        }
    }

    /// The read of a consumer waits through an outage.
    fn read_for(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        Ticket(ticket): Ticket,
        wanted: Wanted,
        purpose: Purpose,
    ) {
        let persists = matches!(purpose, Purpose::Consumer(_));
        if !persists && self.reads.len() >= PENDING_MAX {
            return bus.limit_reached(Limit::EngineQueue);
        }
        if let Some(history) = history(bus, channel) {
            self.send_read(
                bus,
                ticket,
                PendingRead { purpose, account: None, history, persists, wanted: None, sent: wanted },
            );
        }
    }

    fn send_read(&mut self, bus: &mut Bus, ticket: u64, pending: PendingRead) {
        bus.send_to_engine(Content::Read(redis::Read {
            history: pending.history.clone(),
            ticket,
            wanted: convert::wanted(pending.sent),
            persists: pending.persists,
            is_for_clients: matches!(pending.purpose, Purpose::Reader),
            account: pending.account.clone(),
        }));
        self.reads_by_account.add(pending.account.as_ref());
        self.reads.insert(ticket, pending);
    }

    fn take_read(&mut self, ticket: u64) -> Option<PendingRead> {
        let pending = self.reads.remove(&ticket)?;
        self.reads_by_account.remove(pending.account.as_ref());
        Some(pending)
    }

    /// Stops the channel's live messages, unless a read after `ticket` has asked for them.
    pub(super) fn unfollow(&mut self, bus: &mut Bus, channel: ChannelId, Ticket(ticket): Ticket) {
        if self.followed.get(&channel).is_some_and(|followed| followed.ticket <= ticket)
            && let Some(Followed { name, id, .. }) = self.followed.remove(&channel)
        {
            bus.send_to_engine(Content::Unfollow(name, id));
        }
    }

    /// The node was evicted. The pending reads stay, so that a channel which one of them starts to follow can be unfollowed.
    pub(super) fn reset(&mut self, bus: &mut Bus) {
        self.remove_feeds(bus);
        for Followed { name, id, .. } in std::mem::take(&mut self.followed).into_values() {
            bus.send_to_engine(Content::Unfollow(name, id));
        }
    }

    pub(super) fn on_message(&mut self, bus: &mut Bus, message: HistoryMessage) {
        self.uncredited += message.cost();
        if self.uncredited >= CREDIT_STEP {
            bus.send_to_engine(Content::Credit(std::mem::take(&mut self.uncredited)));
        }
        if let HistoryMessage::Written { result: Err(error), .. }
        | HistoryMessage::ReadFailed { error, .. }
        | HistoryMessage::Opened { existence: Err(error), .. } = &message
            && *error == StorageError::RelayOverloaded
            // `Openings` counts these, because it also refuses clients while their request is still queued.
            && !matches!(message, HistoryMessage::Opened { caller: OpenCaller::FirstUse(_), .. })
        {
            bus.limit_reached(Limit::EngineQueue);
        }
        let event = match message {
            HistoryMessage::Written { number, result, .. } => {
                let Some(batch) = self.appends.remove(&number) else {
                    return debug_assert!(false, "the link has responded twice to the append {number}");
                };
                if result == Err(StorageError::EngineShareUsed) {
                    bus.limit_reached(Limit::EngineMemoryPerUser);
                }
                return finish_append(bus, batch, result.map(convert::cursor));
            }
            HistoryMessage::Page { ticket, page, follow } => self.on_page(bus, ticket, page, follow),
            HistoryMessage::ReadFailed { ticket, error } => self
                .take_read(ticket)
                .filter(|pending| matches!(pending.purpose, Purpose::Reader))
                .map(|_| StoreEvent::ReadFailed(Ticket(ticket), error)),
            HistoryMessage::Live { channel, before, batch } => match self.followed.get(&channel) {
                Some(followed) if bus.is_withheld(followed.name.namespace()) => self.interrupt(bus, channel),
                followed => followed.map(|_| StoreEvent::Live(channel, convert::batch(before, batch))),
            },
            HistoryMessage::Opened { caller, existence, history, follows_failure } => {
                if existence.is_ok() {
                    bus.common.engine_works_until = if follows_failure { bus.now } else { bus.now + OPEN_SILENCE_MAX };
                }
                Some(opened(caller, existence, history))
            }
            HistoryMessage::Positions(message) => return self.on_positions(bus, message),
            HistoryMessage::Watch(message) => return self.watches.on_message(bus, message),
            HistoryMessage::Behind { channel } => {
                self.followed.remove(&channel).map(|_| StoreEvent::Interrupted(channel))
            }
        };
        if let Some(event) = event {
            bus.report_store(event);
        }
    }

    fn on_page(
        &mut self,
        bus: &mut Bus,
        ticket: u64,
        page: SharedPage,
        follow: Option<FollowId>,
    ) -> Option<StoreEvent> {
        let pending = self.take_read(ticket)?;
        let channel = pending.history.channel;
        let name = pending.history.name.clone();
        // The id may belong to another channel by now.
        if Kind::of(bus.catalogue, channel) != Kind::Redis || bus.catalogue.name_of(channel) != Some(&name) {
            if let Some(id) = follow {
                bus.send_to_engine(Content::Unfollow(name.clone(), id));
            }
            return None;
        }
        if let Some(id) = follow {
            let followed = self.followed.entry(channel).or_insert(Followed { name, ticket, id });
            followed.ticket = followed.ticket.max(ticket);
            followed.id = id;
        }
        if bus.is_withheld(pending.history.name.namespace()) {
            self.withhold(bus, ticket, pending);
            return self.interrupt(bus, channel);
        }
        if let Some(wanted) = pending.wanted.and_then(|wanted| convert::adapt_to_end(wanted, &page.contents)) {
            self.send_read(bus, ticket, PendingRead { wanted: None, sent: wanted, ..pending });
            return None;
        }
        let (consumer, next) = match pending.purpose {
            Purpose::Reader => {
                bus.metrics().increase(Counter::EngineResets, u64::from(page.contents.resume == Resume::Gap(None)));
                if let Some(cursor) = generations::translated_cursor(pending.sent.since, &page) {
                    bus.report_store(StoreEvent::Translated(Ticket(ticket), convert::cursor(cursor)));
                }
                let page = convert::page(Ticket(ticket), page.contents, bus.now);
                return Some(StoreEvent::Page(channel, Box::new(page), None));
            }
            Purpose::Extent(to, query, mut consumers) => {
                for progress in consumers.values_mut() {
                    progress.translated = page.generations.translate(convert::stored_cursor(progress.at));
                }
                let extent =
                    Extent { consumers, ..Extent::new((page.contents.first, convert::cursor(page.contents.end))) };
                return Some(StoreEvent::Consumer(channel, ConsumerEvent::Extent(to, query, Some(extent))));
            }
            Purpose::Consumer(id) => (id, self.ancestry.continue_webhook(channel, pending.sent, page)),
            Purpose::OldMessages(id, wanted, log) => (id, generations::rename(wanted, log, page.contents)),
        };
        match next {
            Next::Page(page) => {
                let page = Box::new(convert::page(Ticket(ticket), page, bus.now));
                Some(StoreEvent::Consumer(channel, ConsumerEvent::Page(consumer, page)))
            }
            Next::Read(sent, log) => {
                let purpose =
                    log.map_or(Purpose::Consumer(consumer), |log| Purpose::OldMessages(consumer, pending.sent, log));
                self.send_read(bus, ticket, PendingRead { purpose, sent, ..pending });
                None
            }
        }
    }

    /// This shard no longer runs the channel's consumers.
    pub(super) fn release(&mut self, channel: ChannelId) {
        self.ancestry.remove(channel);
    }

    pub(super) fn release_all(&mut self) {
        self.ancestry = Ancestry::default();
    }
}
