//! Sends appends, reads and size queries to the store of a channel's history (memory, disk or Redis), and says what each store can do.
//!
//! A request about a history in memory is a message to its primary. Other requests wait in one queue, so a read runs after the batches
//! that were published before it.

use bytes::Bytes;

use super::{HistoryStore, Kind, finish_append, open, refusal_by_feed};
use crate::auth::account::Account;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::Batch;
use crate::broker::history::NumberedBatch;
use crate::broker::history::event::StoreEvent;
use crate::broker::history::request::{BatchTasks, Read, StoreRequest};
use crate::broker::router::table::ChannelEntry;
use crate::model::catalogue::Catalogue;
use crate::model::channel::Channel;
use crate::peer_message::engine::OpenCaller;
use crate::peer_message::{LinkMessage, PageRequest, Put, Ticket, Unicast};

/// Appends a batch that has no connection to pause, and returns its number. [`StoreEvent::Stored`] follows. The batches of clients
/// take the same path from [`Router::store`](crate::broker::router::Router::store).
pub(in crate::broker) fn append(bus: &mut Bus, channel: ChannelId, batch: Batch) -> u64 {
    match Kind::of(bus.catalogue, channel) {
        Kind::Memory if !bus.catalogue.is_converting(channel) => {
            bus.router.append_at_primary(channel, batch, None, bus.out)
        }
        Kind::Memory | Kind::Disk | Kind::Redis => bus.router.append_here(channel, batch, BatchTasks::default()),
    }
}

/// [`StoreEvent::Page`] or [`StoreEvent::ReadFailed`] follows, unless no epoch is open. Repeat the read whenever one opens.
pub(in crate::broker) fn read(bus: &mut Bus, read: Read, account: Option<Account>) {
    let Read { channel, ticket, wanted, .. } = read;
    match Kind::of(bus.catalogue, channel) {
        _ if !bus.is_epoch_open() => {}
        Kind::Memory => {
            let request = Box::new(PageRequest { from: bus.addr(), ticket, wanted });
            bus.send(LinkMessage::Read { channel, epoch: bus.epoch(), request });
        }
        Kind::Disk | Kind::Redis => bus.router.request_store(StoreRequest::Read(read, account)),
    }
}

/// Whether the store wakes a channel's subscribers at its first batch of an epoch. That saves traffic between nodes, so a single node does
/// not.
pub(in crate::broker) fn wakes_readers(bus: &Bus, entry: &ChannelEntry) -> bool {
    entry.has_primary() && bus.members().live_count() > 1
}

/// The readers no longer need a channel's live messages, unless a read after `ticket` has asked for them.
pub(in crate::broker) fn unfollow(bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
    match Kind::of(bus.catalogue, channel) {
        Kind::Memory => {
            bus.send(LinkMessage::Unfollow { channel, from: bus.addr(), epoch: bus.authority().opened(), ticket })
        }
        Kind::Disk | Kind::Redis => bus.router.request_store(StoreRequest::Unfollow(channel, ticket)),
    }
}

/// Asks how much some histories store. Each [`StoreEvent::Sizes`] arrives before the pages of later reads, or not at all.
///
/// Returns the histories whose end must be read. For each of the others, [`StoreEvent::Opened`] follows with its size and its end,
/// because a read would create or renew it.
pub(in crate::broker) fn describe(
    bus: &mut Bus,
    account: Option<Account>,
    ticket: Ticket,
    channels: Vec<ChannelId>,
) -> Vec<ChannelId> {
    let (mut on_disk, mut to_read) = (Vec::new(), Vec::new());
    for channel in channels {
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory => {
                if let Some(primary) = bus.membership().owner_address(channel) {
                    bus.unicast(None, primary, Unicast::HistorySizeQuery(ticket.0, channel));
                }
            }
            Kind::Disk => on_disk.push(channel),
            Kind::Redis => {
                if let Some(name) = bus.catalogue.name_of(channel) {
                    open(bus, OpenCaller::Description(ticket.0, channel), name, false, account.clone());
                    continue;
                }
            }
        }
        to_read.push(channel);
    }
    if !on_disk.is_empty() {
        bus.router.request_store(StoreRequest::Sizes(ticket, on_disk));
    }
    to_read
}

/// Whether the cluster has the store that a new channel needs.
pub(in crate::broker) fn is_available(bus: &Bus, channel: &Channel) -> bool {
    !channel.is_durable() || bus.members().have_data_dirs(bus.config)
}

/// Whether deleting a channel deletes messages.
pub(in crate::broker) fn deletes_messages(bus: &Bus, channel: ChannelId) -> bool {
    match Kind::of(bus.catalogue, channel) {
        Kind::Memory | Kind::Disk => bus.retention(channel).is_some(),
        Kind::Redis => false,
    }
}

/// Whether a channel has no timeout by default, because its messages outlive restarts.
pub(in crate::broker) fn is_permanent(channel: &Channel) -> bool {
    channel.is_durable()
}

/// Whether the channel's store appends one batch much more cheaply than the same messages one by one.
pub(in crate::broker) fn prefers_batches(catalogue: &Catalogue, channel: ChannelId) -> bool {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Redis => false,
        Kind::Disk => catalogue.is(channel, |channel| channel.queue().is_none()),
    }
}

/// Whether an append can fail although the channel's store has kept the batch. The other stores repeat it until they know.
pub(in crate::broker) fn may_lose_response(catalogue: &Catalogue, channel: ChannelId) -> bool {
    match Kind::of(catalogue, channel) {
        Kind::Memory | Kind::Disk => false,
        Kind::Redis => true,
    }
}

/// Whether [`prefers_batches`] can hold for any channel.
#[inline]
pub(in crate::broker) fn may_prefer_batches(catalogue: &Catalogue) -> bool {
    !catalogue.storage_keys().is_empty()
}

impl HistoryStore {
    /// At the primary of a history in memory: commits a batch and returns the cursor after it, unless it needs a `LinkMessage::Put`.
    /// Consecutive calls with equal messages store them once, in `shared`.
    #[inline]
    pub(in crate::broker) fn commit(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        put: &Put,
        shared: &mut Bytes,
    ) -> Option<Cursor> {
        let share = |messages: &[u8]| {
            if shared != messages {
                *shared = Bytes::copy_from_slice(messages);
            }
            shared.clone()
        };
        let may_commit = refusal_by_feed(bus, channel, put.from).is_none() && !self.unmarked.holds(bus, channel);
        may_commit.then(|| self.memory.commit_alone(bus, channel, put, share))?
    }

    /// Runs the requests that wait, if the shard may. Call it again when it has a lease and an open epoch.
    pub(in crate::broker) fn run_requests(&mut self, bus: &mut Bus) {
        while bus.router.may_decide(bus.now)
            && let Some(request) = bus.router.next_store_request()
        {
            match request {
                StoreRequest::Append(batch, tasks) => self.append(bus, batch, tasks),
                StoreRequest::Read(read, account) => match Kind::of(bus.catalogue, read.channel) {
                    // The channel is deleted, which ends its readers.
                    Kind::Memory => {}
                    Kind::Disk => self.disk.read(bus, read),
                    Kind::Redis => self.redis.read(bus, read, account),
                },
                StoreRequest::Unfollow(channel, _) if self.consumers.has(channel) => {}
                StoreRequest::Unfollow(channel, ticket) => self.stop_following(bus, channel, ticket),
                StoreRequest::Sizes(ticket, channels) => self.disk.query_sizes(bus, ticket, channels),
            }
        }
        if !bus.router.has_store_requests() {
            bus.common.quotas.remove_departed();
        }
    }

    fn append(&mut self, bus: &mut Bus, batch: NumberedBatch, tasks: BatchTasks) {
        if let Some(refusal) = refusal_by_feed(bus, batch.channel, batch.batch.from) {
            return finish_append(bus, batch, Ok(refusal));
        }
        match Kind::of(bus.catalogue, batch.channel) {
            // The channel is deleted, which ends its publishers. Its id may belong to another channel by now.
            _ if !bus.router.outgoing.is_reserved(&batch) => {}
            Kind::Memory if bus.catalogue.channel(batch.channel).is_none() => _ = bus.router.outgoing.release(&batch),
            Kind::Memory => {
                let channel = batch.channel;
                self.hold(batch);
                self.return_held(bus, channel);
            }
            Kind::Disk if self.held.contains_key(&batch.channel) => self.hold(batch),
            Kind::Disk => self.disk.append(bus, batch, tasks),
            Kind::Redis => self.redis.append(bus, batch, tasks.deadline),
        }
    }

    pub(super) fn stop_following(&mut self, bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory => {}
            Kind::Disk => self.disk.unfollow(bus, channel, ticket),
            Kind::Redis => self.redis.unfollow(bus, channel, ticket),
        }
    }

    /// Prepares the deletion of a channel that was found to be empty and unused. [`StoreEvent::Closed`] follows. A store that
    /// must never lose a confirmed message checks again, and refuses messages from then on.
    pub(in crate::broker) fn close_if_empty(&mut self, bus: &mut Bus, ticket: Ticket, channel: ChannelId) {
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory | Kind::Redis => bus.report_store(StoreEvent::Closed(ticket, channel, true)),
            Kind::Disk => self.disk.close_if_empty(bus, ticket, channel),
        }
    }
}
