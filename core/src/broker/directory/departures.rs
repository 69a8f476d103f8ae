//! On shard 0: removes nodes that have left the cluster from the routes of all channels, a bounded number of channels per `step`.
//!
//! Until the pass reaches a channel, the channel still lists those nodes. The links drop the messages for them. A new subscription waits
//! until all nodes have acknowledged it, however, so the channels that lack an acknowledgement are visited first.

use super::interest;
use crate::base::id::NodeSession;
use crate::broker::bus::Bus;
use crate::broker::router::table::SlotIndex;

/// The most channels per step whose waiting subscriptions are unblocked. These have left the admission queue, so nothing else paces them.
const AWAITING_PER_STEP: usize = 64;

#[derive(Debug, Default)]
pub(in crate::broker) struct Departures {
    /// Empty while there is no pass.
    ended: Vec<NodeSession>,
    next_awaiting: SlotIndex,
    next: SlotIndex,
}

impl Departures {
    pub(in crate::broker) fn is_done(&self) -> bool {
        self.ended.is_empty()
    }

    pub(in crate::broker) fn on_nodes_ended(&mut self, bus: &mut Bus, ended: &[NodeSession]) {
        if !ended.is_empty() {
            bus.common.known_nodes.retain(|node| !ended.contains(node));
            self.ended.extend(ended);
            (self.next_awaiting, self.next) = (0, 0);
            self.step(bus);
        }
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        if self.is_done() {
            return;
        }
        if self.visit_awaiting(bus) {
            for slot in bus.next_slots(&mut self.next) {
                self.visit(bus, slot);
            }
            if self.next >= bus.router.table.slot_count() {
                self.ended.clear();
            }
        }
        // Channels that the pass had not reached yet may have sent messages to those nodes.
        bus.remove_windows_of_ended_nodes();
    }

    /// Visits the next channels that lack an acknowledgement. Returns true if none is left.
    fn visit_awaiting(&mut self, bus: &mut Bus) -> bool {
        for _ in 0..bus.scaled(AWAITING_PER_STEP) {
            let Some(slot) = bus.router.table.next_awaiting_nodes(self.next_awaiting) else {
                // Later announcements wait for no ended node.
                self.next_awaiting = SlotIndex::MAX;
                return true;
            };
            self.next_awaiting = slot + 1;
            self.visit(bus, slot);
        }
        false
    }

    fn visit(&self, bus: &mut Bus, slot: SlotIndex) {
        if let Some(channel) = bus.router.table.at(slot).filter(|entry| entry.nodes.is_some()).map(|entry| entry.id) {
            for node in &self.ended {
                interest::remove_node(bus, *node, channel);
            }
        }
    }
}
