//! On shard 0: drops the interests of nodes that have left, in bounded steps.
//!
//! Until the pass reaches a channel, the channel still lists those nodes. The links drop the messages for them.

use super::interest;
use crate::base::id::NodeSession;
use crate::broker::bus::Bus;
use crate::broker::router::table::SlotIndex;

#[derive(Debug, Default)]
pub(in crate::broker) struct Departures {
    /// Empty while there is no pass.
    ended: Vec<NodeSession>,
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
            self.next = 0;
            self.step(bus);
        }
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        if self.is_done() {
            return;
        }
        for slot in bus.next_slots(&mut self.next) {
            if let Some(channel) = bus.router.table.at(slot).filter(|entry| entry.nodes.is_some()).map(|entry| entry.id)
            {
                for node in &self.ended {
                    interest::remove_node(bus, *node, channel);
                }
            }
        }
        // Channels that the pass had not reached yet may have sent messages to those nodes.
        bus.remove_windows_of_ended_nodes();
        if self.next >= bus.router.table.slot_count() {
            self.ended.clear();
        }
    }
}
