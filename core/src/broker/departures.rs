//! On shard 0: drops the interests of nodes that have left, in bounded steps.
//!
//! Until the pass reaches a channel, the channel still lists those nodes. The links drop the messages for them.

use super::bus::Bus;
use super::interest;
use super::table::SlotIndex;
use crate::base::id::Life;

#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Empty while there is no pass.
    ended: Vec<Life>,
    next: SlotIndex,
}

impl Departures {
    pub(super) fn is_done(&self) -> bool {
        self.ended.is_empty()
    }

    pub(super) fn start(&mut self, bus: &mut Bus, ended: &[Life]) {
        if !ended.is_empty() {
            bus.common.known_nodes.retain(|node| !ended.contains(node));
            self.ended.extend(ended);
            self.next = 0;
            self.step(bus);
        }
    }

    pub(super) fn step(&mut self, bus: &mut Bus) {
        for slot in bus.next_slots(&mut self.next) {
            if let Some(channel) = bus.router.roster.at(slot).filter(|it| it.nodes.is_some()).map(|it| it.id) {
                self.ended.iter().for_each(|node| interest::remove_node(bus, *node, channel));
            }
        }
        if self.next >= bus.router.roster.slot_count() {
            self.ended.clear();
        }
    }
}
