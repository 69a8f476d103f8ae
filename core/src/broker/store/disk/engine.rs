//! Shared histories: passes the requests of the router and the readers to the node's link, and its responses back.
//!
//! The link responds to every request once, and has all timeouts. No write is repeated.

use std::collections::{BTreeMap, BTreeSet};

use wrs_storage::protocol::{APPEND_BYTES_MAX, Page, Publisher, Resume, ShardAddr};

use super::responses::adapt_to_end;
use super::{Completion, Durable, convert};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{FollowId, HistoryMessage};
use crate::peer_message::{Live, Put, Question, Ticket, Wanted};
use crate::redis::{Append, CREDIT_STEP, Content, History, Read};
use crate::telemetry::metrics::Counter;

/// The most writes of one shard that may wait. The same limit applies to reads.
const PENDING_MAX: usize = 1 << 16;

#[derive(Debug)]
struct PendingRead {
    history: History,
    is_for_subscribers: bool,
    /// What it has asked for, until that is adapted to a closed stream.
    wanted: Option<Wanted>,
}

#[derive(Debug)]
struct Followed {
    name: ChannelName,
    /// The latest read that has asked for it.
    ticket: u64,
    id: FollowId,
}

#[derive(Debug, Default)]
pub(super) struct EngineRequests {
    /// The numbers of the router's batches that the link has. The router repeats them in each epoch.
    batches: BTreeSet<u64>,
    reads: BTreeMap<u64, PendingRead>,
    followed: BTreeMap<ChannelId, Followed>,
    uncredited: usize,
}

fn history(bus: &Bus, channel: ChannelId) -> Option<History> {
    Some(History { channel, name: bus.catalogue.name_of(channel)?.clone(), limits: bus.retention(channel)? })
}

impl EngineRequests {
    fn read(&mut self, bus: &mut Bus, ticket: u64, wanted: Wanted, pending: PendingRead) {
        let (history, persists) = (pending.history.clone(), pending.is_for_subscribers);
        bus.send_to_engine(Content::Read(Read { history, ticket, wanted: convert::wanted(wanted), persists }));
        self.reads.insert(ticket, pending);
    }
}

impl Durable {
    pub(super) fn append_shared(&mut self, bus: &mut Bus, channel: ChannelId, put: &Put) {
        let (Some(history), number) = (history(bus, channel), put.number) else { return };
        if bus.router.outgoing.get(channel, number).is_none() || self.engine.batches.contains(&number) {
            return;
        }
        let error = if put.frames.len() as u64 > APPEND_BYTES_MAX {
            StorageError::TooLargeToReplicate
        } else if self.engine.batches.len() >= PENDING_MAX {
            StorageError::EngineUnavailable
        } else {
            self.engine.batches.insert(number);
            let shard = ShardAddr { session: put.from.life.0, shard: put.from.shard.0 };
            let publisher = Publisher { shard, serial: put.from.serial };
            let append = Append { history, number, publisher, key: put.key, frames: put.frames.clone() };
            return bus.send_to_engine(Content::Append(append));
        };
        self.completions.push_back(Completion::Stored { channel, number, result: Err(error) });
    }

    pub(super) fn read_shared(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        question: &Question,
        is_for_subscribers: bool,
    ) {
        let Some(history) = history(bus, channel) else { return };
        if !is_for_subscribers && self.engine.reads.len() >= PENDING_MAX {
            return self.completions.push_back(Completion::ReadFailed(question.ticket));
        }
        let pending = PendingRead { history, is_for_subscribers, wanted: Some(question.wanted) };
        self.engine.read(bus, question.ticket.0, question.wanted, pending);
    }

    /// Stops the channel's live messages, unless a read after `ticket` has asked for them.
    pub(in crate::broker) fn unfollow_shared(&mut self, bus: &mut Bus, channel: ChannelId, ticket: u64) {
        if self.engine.followed.get(&channel).is_some_and(|followed| followed.ticket <= ticket)
            && let Some(Followed { name, id, .. }) = self.engine.followed.remove(&channel)
        {
            bus.send_to_engine(Content::Unfollow(name, id));
        }
    }

    /// The node was evicted. The pending reads stay, so that a page which follows is undone.
    pub(in crate::broker) fn reset_shared(&mut self, bus: &mut Bus) {
        for Followed { name, id, .. } in std::mem::take(&mut self.engine.followed).into_values() {
            bus.send_to_engine(Content::Unfollow(name, id));
        }
    }

    pub(in crate::broker) fn on_shared_history(&mut self, bus: &mut Bus, message: HistoryMessage) {
        self.engine.uncredited += message.cost();
        if self.engine.uncredited >= CREDIT_STEP {
            bus.send_to_engine(Content::Credit(std::mem::take(&mut self.engine.uncredited)));
        }
        let completion = match message {
            HistoryMessage::Written { channel, number, result } => {
                self.engine.batches.remove(&number);
                Some(Completion::Stored { channel, number, result: result.map(convert::cursor) })
            }
            HistoryMessage::Page { ticket, page, follow } => self.on_shared_page(bus, ticket, page, follow),
            HistoryMessage::ReadFailed { ticket } => {
                self.engine.reads.remove(&ticket).map(|_| Completion::ReadFailed(Ticket(ticket)))
            }
            HistoryMessage::Live { channel, before, batch } => self.engine.followed.contains_key(&channel).then(|| {
                let (to, shards, before) = (bus.life(), vec![bus.shard()], convert::cursor(before));
                let (time, from, frames) = (batch.time, convert::client(batch.publisher), batch.frames.0);
                Completion::Live { channel, live: Live { to, shards, before, time, from, frames } }
            }),
            HistoryMessage::Behind { channel } => {
                self.engine.followed.remove(&channel).map(|_| Completion::Unfollowed(channel))
            }
        };
        self.completions.extend(completion);
    }

    fn on_shared_page(
        &mut self,
        bus: &mut Bus,
        ticket: u64,
        page: Page,
        follow: Option<FollowId>,
    ) -> Option<Completion> {
        let pending = self.engine.reads.remove(&ticket)?;
        let (channel, name) = (pending.history.channel, pending.history.name.clone());
        // The id may belong to another channel by now.
        if !bus.router.is_shared(channel) || bus.catalogue.name_of(channel) != Some(&name) {
            follow.into_iter().for_each(|id| bus.send_to_engine(Content::Unfollow(name.clone(), id)));
            return None;
        }
        if let Some(id) = follow {
            let followed = self.engine.followed.entry(channel).or_insert(Followed { name, ticket, id });
            (followed.ticket, followed.id) = (followed.ticket.max(ticket), id);
        }
        if let Some(wanted) = pending.wanted.and_then(|wanted| adapt_to_end(wanted, &page)) {
            self.engine.read(bus, ticket, wanted, PendingRead { wanted: None, ..pending });
            return None;
        }
        bus.metrics().increase(Counter::EngineResets, u64::from(page.resume == Resume::Gap(None)));
        Some(Completion::Page { channel, page: Box::new(convert::page(Ticket(ticket), page, bus.now)), counts: None })
    }
}
