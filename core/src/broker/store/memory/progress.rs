//! Paces the *handover* of in-memory histories to their new primaries and replicas after a node has joined or left. It also reports to
//! shard 0 when they are all replicated, and how much memory they use.
//!
//! A history that a client asks for is started out of order.
//!
//! The *window*, the number of concurrent handovers, is small, so that the handover delays few messages. But other work has no such limit,
//! and the handover waits behind it in every inbox. So the handover also has a minimum rate, for which it exceeds its window.

use super::Memory;
use crate::base::allowance::next_iteration;
use crate::base::id::{ChannelId, FIRST_SHARD, ShardId};
use crate::base::time::Time;
use crate::broker::bus::interface::{ControlRequest, ShardAddr};
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::{ReportedLogs, ShardReplication};
use crate::peer_message::HistoryNotice;

/// The most histories that one shard moves beyond its window.
const BEYOND_WINDOW_MAX: usize = 512;
/// The most bytes of those histories for the whole node. Where a link limits the handover, more would only delay other messages.
const BEYOND_WINDOW_BYTES_MAX: usize = 1 << 20;

impl Memory {
    /// The epoch is open: the histories that have a log somewhere are started.
    pub(in crate::broker::store) fn on_epoch_opened(&mut self, bus: &mut Bus, logs: ReportedLogs) {
        self.shard = ShardReplication::new(bus.now, bus.epoch(), logs);
        self.start_next(bus);
        self.schedule(bus, bus.now);
    }

    pub(super) fn schedule(&mut self, bus: &mut Bus, at: Time) {
        if self.timer.is_none_or(|armed| at < armed) {
            bus.set_timer(&mut self.timer, Timer::Store(StoreTimer::Handover), Some(at));
        }
    }

    pub(in crate::broker::store) fn on_timer(&mut self, bus: &mut Bus) {
        self.timer = None;
        self.start_next(bus);
        self.continue_removing_positions(bus);
        let first_shard = (bus.node_session(), FIRST_SHARD);
        if let Some(epoch) = self.shard.take_report() {
            bus.unicast(None, first_shard, HistoryNotice::ShardReplicated(epoch));
        }
        if let Some(bytes) = self.budget.report(self.histories.bytes()) {
            bus.unicast(None, first_shard, HistoryNotice::Usage(bytes));
        }
        self.check_cluster(bus);
    }

    fn start_next(&mut self, bus: &mut Bus) {
        let window = bus.handover_window();
        let average_bytes = self.histories.bytes().checked_div(self.histories.logs.len());
        let beyond =
            average_bytes.map_or(0, |bytes| BEYOND_WINDOW_BYTES_MAX / usize::from(bus.shards()) / bytes.max(1));
        for _ in 0..bus.background_step_size() {
            let Some(channel) = self.shard.next() else { return };
            let (moving, due) = (self.shard.moving(), self.shard.next_due(bus.local_handover_window()));
            if moving >= window + beyond.min(bus.scaled(BEYOND_WINDOW_MAX)) {
                return;
            }
            if moving >= window && bus.now < due {
                return self.schedule(bus, due);
            }
            self.start(bus, channel);
            self.shard.advance();
        }
        self.schedule(bus, next_iteration(bus.now));
    }

    /// A history is served, or deleted.
    pub(super) fn finish_move(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.shard.finish(channel);
        if self.shard.is_report_due() {
            self.schedule(bus, Time::ZERO);
        } else if self.shard.next().is_some() {
            self.schedule(bus, next_iteration(bus.now));
        }
    }

    /// On shard 0: whether all histories have been replicated at some time since this node became live.
    pub(in crate::broker::store) fn was_complete(&self) -> bool {
        self.cluster.was_complete()
    }

    pub(in crate::broker::store) fn is_complete(&self, epoch: u64) -> bool {
        self.cluster.is_complete(epoch)
    }

    pub(in crate::broker::store) fn on_notice(&mut self, bus: &mut Bus, from: ShardAddr, notice: HistoryNotice) {
        let (node, shard) = from;
        match notice {
            HistoryNotice::NodeReplicated(epoch) => self.cluster.node_reported(node, epoch),
            _ if node != bus.node_session() => return,
            HistoryNotice::ShardReplicated(epoch) => self.cluster.shard_reported(shard, epoch),
            HistoryNotice::Limit(bytes) => return self.set_limit(bus, bytes),
            HistoryNotice::Usage(bytes) => {
                if let Some(limit) = self.budget.update(shard, bytes) {
                    for shard in 0..bus.shards() {
                        bus.unicast(None, (node, ShardId(shard)), HistoryNotice::Limit(limit));
                    }
                }
                return self.check_headroom(bus);
            }
        }
        self.check_cluster(bus);
    }

    /// On shard 0: reports to the other nodes when this one is done, and to the control plane when all are.
    pub(in crate::broker::store) fn check_cluster(&mut self, bus: &mut Bus) {
        let (own, epoch) = (bus.node_session(), bus.epoch());
        if !bus.is_first_shard() || !self.cluster.is_node_done(epoch, bus.shards()) {
            return;
        }
        for node in self.cluster.take_unnotified(own, bus.members()) {
            bus.unicast(None, (node, FIRST_SHARD), HistoryNotice::NodeReplicated(epoch));
        }
        if !self.cluster.is_complete(epoch) && self.cluster.are_others_done(own, bus.members()) {
            self.cluster.complete(epoch);
            bus.request_control(ControlRequest::Replicated(epoch));
            self.check_headroom(bus);
        }
    }
}
