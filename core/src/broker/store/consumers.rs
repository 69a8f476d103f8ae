//! The store's interface for webhook delivery. A *consumer* is a webhook that reads a channel's history on the channel's owner shard, and
//! keeps its offset in the channel's store. A shard *releases* a channel when it stops running its consumers.
//!
//! A consumer has one request at a time, so it stores each offset before it reads the messages after it. Responses to a consumer
//! that has been restarted or released since are dropped here.

use std::collections::VecDeque;

use super::{HistoryStore, Kind, Redis};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::{ConsumerEvent, Offset, Status, StoreEvent};
use crate::peer_message::positions::Claim;
use crate::peer_message::{Ticket, Wanted};
use crate::webhook::{HOOKS_PER_CHANNEL_MAX, HookId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pending {
    Page(Ticket),
    Offset(Ticket),
}

#[derive(Debug)]
struct Consumed {
    /// The ticket of the request that loads the offsets. Responses to earlier requests are ignored.
    since: Ticket,
    has_offsets: bool,
    pending: BoxedMap<HookId, Pending>,
    /// The most recently deleted consumers. A relay that has missed a version of a shared webhook deletes it and creates it again.
    deleted: VecDeque<HookId>,
}

impl Consumed {
    /// Restarts the channel's consumers if a deleted one is created again, because only the store still has its offset.
    fn track_deletion(&mut self, bus: &mut Bus, channel: ChannelId, consumer: HookId, exists: bool) {
        if !exists {
            self.deleted.push_front(consumer);
            self.deleted.truncate(HOOKS_PER_CHANNEL_MAX);
        } else if self.deleted.contains(&consumer) {
            bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Revoked(self.since)));
            bus.report_store(StoreEvent::MayDeliver(channel));
        }
    }
}

/// The channels whose consumers run on this shard.
#[derive(Debug, Default)]
pub(super) struct Consumers(BoxedMap<ChannelId, Consumed>);

impl Consumers {
    pub(super) fn has(&self, channel: ChannelId) -> bool {
        self.0.contains_key(&channel)
    }

    /// Whether a channel has not been released since a request.
    pub(super) fn is_current(&self, channel: ChannelId, ticket: Ticket) -> bool {
        self.0.get(&channel).is_some_and(|consumed| consumed.since <= ticket)
    }

    /// The request for the offsets of a channel's consumers, unless it has its response.
    pub(super) fn awaits_offsets(&self, channel: ChannelId) -> Option<Ticket> {
        self.0.get(&channel).filter(|consumed| !consumed.has_offsets).map(|consumed| consumed.since)
    }

    fn claim(&self, channel: ChannelId) -> Option<Claim> {
        Some(Claim { channel, id: self.0.get(&channel)?.since })
    }

    /// The request with which a consumer is storing its offset.
    pub(super) fn storing(&self, channel: ChannelId, consumer: HookId) -> Option<Ticket> {
        match self.0.get(&channel)?.pending.get(&consumer)? {
            Pending::Offset(ticket) => Some(*ticket),
            Pending::Page(_) => None,
        }
    }
}

impl HistoryStore {
    /// Whether this shard runs a channel's consumers in the current epoch. Each delivery also needs the lease.
    pub(in crate::broker) fn may_deliver(&self, bus: &Bus, channel: ChannelId) -> bool {
        let is_owner = match Kind::of(bus.catalogue, channel) {
            Kind::Memory | Kind::Disk => bus.membership().is_owner(channel),
            Kind::Redis => self.redis.may_deliver(bus, channel),
        };
        is_owner && bus.is_current(bus.epoch())
    }

    /// Whether this node's leases are valid, so that no other node can have taken over the channel's consumers.
    pub(in crate::broker) fn has_lease(&self, bus: &Bus, channel: ChannelId) -> bool {
        bus.router.may_decide(bus.now)
            && match Kind::of(bus.catalogue, channel) {
                Kind::Memory | Kind::Disk => true,
                Kind::Redis => bus.leases().may_work(bus.now),
            }
    }

    /// The node has renewed its lease in Redis, so the owners of shared channels may have changed.
    pub(super) fn review_consumers(&mut self, bus: &mut Bus) {
        let Some(is_new_term) = self.redis.review_role(bus) else { return };
        let catalogue = bus.catalogue;
        let mut unserved = None;
        for channel in catalogue.hooks().channels(None).filter(|channel| Kind::of(catalogue, *channel) == Kind::Redis) {
            let consumed = self.consumers.0.get(&channel);
            let may_deliver = self.may_deliver(bus, channel);
            if (is_new_term || !may_deliver)
                && let Some(consumed) = consumed
            {
                bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Revoked(consumed.since)));
            }
            if may_deliver && (is_new_term || consumed.is_none()) {
                unserved = Some(channel);
                bus.report_store(StoreEvent::MayDeliver(channel));
            }
        }
        if let Some(channel) = unserved {
            Redis::warn_without_webhooks(bus, channel);
        }
    }

    /// Starts to serve a channel's consumers. Returns whether [`ConsumerEvent::Offsets`] has been reported. If the store is not ready
    /// for that, call this again after [`StoreEvent::MayDeliver`].
    pub(in crate::broker) fn consume(&mut self, bus: &mut Bus, channel: ChannelId) -> bool {
        let is_new = !self.consumers.has(channel);
        // Status queries also reach the relays that do not deliver this channel.
        if is_new && Kind::of(bus.catalogue, channel) == Kind::Redis && !self.may_deliver(bus, channel) {
            return false;
        }
        let new = || Consumed {
            since: bus.next_ticket(),
            has_offsets: false,
            pending: BoxedMap::new(),
            deleted: VecDeque::new(),
        };
        let &mut Consumed { since, has_offsets, .. } = self.consumers.0.entry(channel).or_insert_with(new);
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory if !has_offsets => self.memory.list_offsets(bus, channel, since),
            Kind::Disk if is_new => self.disk.list_offsets(bus, channel, since),
            Kind::Redis if is_new => Redis::claim_offsets(bus, channel, since),
            Kind::Memory | Kind::Disk | Kind::Redis => {}
        }
        has_offsets
    }

    pub(in crate::broker) fn release(&mut self, channel: ChannelId) {
        self.consumers.0.remove(&channel);
        self.redis.release(channel);
    }

    pub(in crate::broker) fn release_all(&mut self) {
        self.consumers.0.clear();
        self.redis.release_all();
    }

    /// A consumer stops or starts again, so the response to its request is dropped.
    pub(in crate::broker) fn cancel_request(&mut self, channel: ChannelId, consumer: HookId) {
        if let Some(consumed) = self.consumers.0.get_mut(&channel) {
            consumed.pending.remove(&consumer);
        }
    }

    /// Whether a consumer waits for a response.
    pub(in crate::broker) fn is_pending(&self, channel: ChannelId, consumer: HookId) -> bool {
        self.consumers.0.get(&channel).is_some_and(|consumed| consumed.pending.contains_key(&consumer))
    }

    /// [`ConsumerEvent::Page`] follows, and then [`ConsumerEvent::Advanced`] for new messages. It does nothing while the consumer
    /// waits for another response.
    pub(in crate::broker) fn read_next(&mut self, bus: &mut Bus, channel: ChannelId, consumer: HookId, wanted: Wanted) {
        debug_assert!(self.consumers.has(channel), "a consumer reads a channel that this shard has released");
        let consumed = self.consumers.0.get_mut(&channel).filter(|consumed| !consumed.pending.contains_key(&consumer));
        let ticket = bus.next_ticket();
        let Some(consumed) = consumed else { return };
        consumed.pending.insert(consumer, Pending::Page(ticket));
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory => self.memory.read_next(bus, (channel, consumer), ticket, wanted),
            Kind::Disk => self.disk.read_next(bus, (channel, consumer), ticket, wanted),
            Kind::Redis => self.redis.read_next(bus, (channel, consumer), ticket, wanted),
        }
    }

    /// [`ConsumerEvent::OffsetStored`] follows once the offset survives the failure of this node.
    pub(in crate::broker) fn set_offset(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        consumer: HookId,
        offset: Offset,
    ) {
        let (Some(consumed), ticket) = (self.consumers.0.get_mut(&channel), bus.next_ticket()) else {
            return debug_assert!(false, "a consumer stores an offset in a channel that this shard has released");
        };
        consumed.pending.insert(consumer, Pending::Offset(ticket));
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory => self.memory.store_offset(bus, (channel, consumer), ticket, offset),
            Kind::Disk => self.disk.store_offset(bus, (channel, consumer), ticket, Some(offset)),
            Kind::Redis => {
                self.redis.store_offset(bus, Claim { channel, id: consumed.since }, consumer, ticket, offset)
            }
        }
    }

    /// Records a consumer's status if a query can reach a node that does not run it.
    pub(in crate::broker) fn set_status(&self, bus: &mut Bus, channel: ChannelId, consumer: HookId, status: Status) {
        match (Kind::of(bus.catalogue, channel), self.consumers.claim(channel)) {
            (Kind::Redis, Some(claim)) => Redis::store_status(bus, claim, consumer, status),
            (Kind::Memory | Kind::Disk | Kind::Redis, _) => {}
        }
    }

    /// On every shard: a consumer was changed or deleted in the catalogue.
    pub(in crate::broker) fn on_consumer_changed(&mut self, bus: &mut Bus, channel: ChannelId, consumer: HookId) {
        let exists = bus.catalogue.hooks().get(channel, consumer).is_some();
        if let Some(consumed) = self.consumers.0.get_mut(&channel) {
            consumed.track_deletion(bus, channel, consumer, exists);
        }
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory if exists => self.memory.forget_failures(channel, consumer),
            Kind::Memory => self.memory.remove_offset(channel, consumer),
            Kind::Disk if !exists && self.consumers.has(channel) => {
                let ticket = bus.next_ticket();
                self.disk.store_offset(bus, (channel, consumer), ticket, None);
            }
            Kind::Redis if exists && self.redis.may_deliver(bus, channel) => Redis::warn_without_webhooks(bus, channel),
            Kind::Redis if !exists => {
                if let Some(claim) = self.consumers.claim(channel) {
                    Redis::remove_offset(bus, claim, consumer);
                }
            }
            Kind::Disk | Kind::Redis => {}
        }
    }

    /// [`ConsumerEvent::Extent`] follows, unless the store is unavailable or the epoch ends.
    pub(in crate::broker) fn query_extent(&mut self, bus: &mut Bus, channel: ChannelId, to: ShardAddr, ticket: Ticket) {
        match Kind::of(bus.catalogue, channel) {
            Kind::Memory => self.memory.query_extent(bus, channel, to, ticket),
            Kind::Disk => self.disk.query_extent(bus, channel, to, ticket),
            Kind::Redis => self.redis.query_extent(bus, channel, to, ticket),
        }
    }

    /// Returns whether the consumers of a channel wait for an event.
    pub(super) fn accept_for_consumers(&mut self, bus: &mut Bus, channel: ChannelId, event: &ConsumerEvent) -> bool {
        let Some(consumed) = self.consumers.0.get_mut(&channel) else {
            return matches!(event, ConsumerEvent::Extent(..));
        };
        let (consumer, response) = match *event {
            ConsumerEvent::Page(consumer, ref page) => (consumer, Pending::Page(page.ticket)),
            ConsumerEvent::OffsetStored(consumer, ticket) => (consumer, Pending::Offset(ticket)),
            ConsumerEvent::Offsets(ticket, _) if ticket != consumed.since || consumed.has_offsets => return false,
            ConsumerEvent::Offsets(_, ref offsets) => {
                consumed.has_offsets = true;
                let hooks = bus.catalogue.hooks();
                for deleted in offsets.keys().filter(|consumer| hooks.get(channel, **consumer).is_none()) {
                    self.on_consumer_changed(bus, channel, *deleted);
                }
                return true;
            }
            ConsumerEvent::Revoked(ticket) => return ticket == consumed.since,
            ConsumerEvent::Advanced(_) | ConsumerEvent::Extent(..) => return true,
        };
        consumed.pending.get(&consumer) == Some(&response) && consumed.pending.remove(&consumer).is_some()
    }
}
