//! Passes changes of the catalogue and the cluster, peer messages and timers to the stores that they concern.

use super::{Disk, HistoryStore, LinkMessageOutcome, Unmarked};
use crate::base::id::{ChannelId, NodeSession};
use crate::broker::bus::control::ControlRequests;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::retired::Retired;
use crate::broker::bus::{Bus, StoreTimer};
use crate::broker::history::ReportedLogs;
use crate::broker::history::event::{ConsumerEvent, StoreEvent};
use crate::broker::history::stream_end::sealed;
use crate::broker::router::Router;
use crate::model::catalogue::{Removal, RemovedChannel};
use crate::model::channel::Channel;
use crate::peer_message::engine::HistoryMessage;
use crate::peer_message::storage::StorageMessage;
use crate::peer_message::{LinkMessage, LogReport, Ticket, Unicast};
use crate::settings::Config;

impl HistoryStore {
    pub(in crate::broker) fn configure(&mut self, config: &Config) {
        *self.disk = Disk::new(config.storage_max);
    }

    // The catalogue.

    pub(in crate::broker) fn on_channel_created(&mut self, bus: &mut Bus, channel: &Channel) {
        if channel.is_durable() {
            self.disk.on_channel_created(bus, channel.queue().is_some());
        }
    }

    pub(in crate::broker) fn on_channel_updated(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.memory.apply_limits(bus, channel);
        self.disk.on_channel_updated(bus, channel);
        self.redis.on_channel_updated(bus, channel);
    }

    pub(in crate::broker) fn on_channel_removed(
        &mut self,
        bus: &mut Bus,
        id: ChannelId,
        channel: &RemovedChannel,
        why: Removal,
    ) {
        self.memory.on_channel_removed(bus, id);
        self.refuse_held(bus, id);
        if let Some(key) = channel.storage_key {
            self.disk.on_channel_removed(bus, key, why);
        }
        self.redis.unfollow(bus, id, Ticket(u64::MAX));
        bus.router.outgoing.remove(id);
        // No confirmation will follow, and a paused connection may be in use for other channels.
        bus.resume_publishers(id);
    }

    // The cluster.

    /// The members have changed, perhaps without a new epoch.
    pub(in crate::broker) fn on_members_changed(&mut self, bus: &mut Bus) {
        self.memory.check_cluster(bus);
    }

    /// The live nodes have changed. No history is served until [`HistoryStore::on_epoch_opened`].
    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &mut Bus, retired: &mut Retired) {
        self.memory.on_epoch_ended(retired);
        self.unmarked.on_epoch_ended();
        bus.router.drop_store_reads();
        self.disk.on_epoch(bus);
    }

    /// Drops a history's deduplication state for nodes that have left. It is called for each channel after an epoch ends.
    pub(in crate::broker) fn forget_ended_publishers(&mut self, bus: &Bus, channel: ChannelId) {
        self.memory.forget_ended_publishers(bus, channel);
    }

    /// The logs that this shard has for the channels after `after`, for their new primaries.
    pub(in crate::broker) fn inventory(&self, bus: &Bus, after: Option<ChannelId>) -> impl Iterator<Item = LogReport> {
        self.memory.inventory(bus, after)
    }

    /// `logs` are those that all shards have reported for this shard's channels.
    pub(in crate::broker) fn on_epoch_opened(&mut self, bus: &mut Bus, logs: ReportedLogs) {
        self.disk.on_epoch(bus);
        self.memory.on_epoch_opened(bus, logs);
    }

    /// An epoch has opened, or the lease is back. Unconfirmed batches are sent again, and the readers repeat their reads.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus) {
        self.include_held_in_resend(bus);
        self.retry_unmarked(bus);
        bus.router.resend(bus.out);
        self.disk.on_reads_repeated(bus);
        self.run_requests(bus);
    }

    /// The node was evicted. Its logs and its clients are gone.
    pub(in crate::broker) fn reset(&mut self, bus: &mut Bus, retired: &mut Retired) {
        let paused = bus.router.drop_unconfirmed();
        bus.unthrottle(paused);
        self.backlogs.clear();
        self.held.clear();
        self.unmarked = Unmarked::default();
        self.memory.reset(bus, retired);
        self.disk.reset(bus);
        self.redis.reset(bus);
    }

    /// On shard 0: whether all nodes have finished the handover of an epoch.
    pub(in crate::broker) fn is_replicated(&self, epoch: u64) -> bool {
        self.memory.is_complete(epoch)
    }

    /// On shard 0: whether all histories have had their replicas at some time since this node became live.
    pub(in crate::broker) fn was_replicated(&self) -> bool {
        self.memory.was_complete()
    }

    /// Updates the gauges that are computed on demand.
    pub(in crate::broker) fn update_gauges(&self, router: &mut Router) {
        self.memory.update_gauges(router);
    }

    // Messages and timers.

    /// Handles a message about histories.
    #[inline]
    pub(in crate::broker) fn on_history_link_message(
        &mut self,
        bus: &mut Bus,
        message: LinkMessage,
    ) -> LinkMessageOutcome {
        match message {
            LinkMessage::Put { channel, .. } if self.unmarked.holds(bus, channel) => {
                self.unmarked.push(bus, channel, message)
            }
            LinkMessage::Committed { channel, number, end, .. } if end == sealed() => {
                if let Some(batch) = bus.router.outgoing.take_back(channel, number) {
                    self.hold(batch);
                }
                self.return_held(bus, channel);
            }
            LinkMessage::Committed { channel, .. } if !self.held.is_empty() => {
                let outcome = self.memory.on_link_message(bus, message);
                self.return_held(bus, channel);
                return outcome;
            }
            // The replica's acknowledgement has no ticket.
            LinkMessage::OffsetReplicated { channel, hook, epoch, .. } => {
                if let Some(ticket) = self.consumers.storing(channel, hook)
                    && bus.is_current(epoch)
                {
                    bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::OffsetStored(hook, ticket)));
                }
            }
            message => return self.memory.on_link_message(bus, message),
        }
        LinkMessageOutcome::default()
    }

    pub(in crate::broker) fn on_unicast(&mut self, bus: &mut Bus, from: ShardAddr, message: Unicast) {
        self.memory.on_unicast(bus, from, message);
    }

    pub(in crate::broker) fn on_storage_message(&mut self, bus: &mut Bus, from: NodeSession, message: StorageMessage) {
        self.disk.on_message(bus, from, message);
    }

    pub(in crate::broker) fn on_link_message(&mut self, bus: &mut Bus, message: HistoryMessage) {
        self.redis.on_message(bus, message);
    }

    /// The node's lease or the namespaces that depend on it have changed.
    pub(in crate::broker) fn on_leases(&mut self, bus: &mut Bus) {
        self.redis.release_withheld(bus);
        self.redis.watches_mut().release_withheld(bus);
        self.review_consumers(bus);
    }

    /// A peer's window has room again.
    pub(in crate::broker) fn on_credit(&mut self, bus: &mut Bus) {
        self.memory.on_credit(bus);
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, control: &mut ControlRequests, timer: StoreTimer) {
        match timer {
            StoreTimer::Retention(channel) => self.memory.apply_limits(bus, channel),
            StoreTimer::Handover => self.memory.on_timer(bus),
            StoreTimer::Pages => self.memory.serve_queued_pages(bus),
            StoreTimer::Writes => self.disk.on_iteration_end(bus),
            StoreTimer::Partition => {
                self.disk.on_timer(bus, control, |channel, ticket| self.consumers.is_current(channel, ticket))
            }
        }
    }
}
