//! On shard 0: applies announced wildcard patterns to the node's pattern table, and sends each new version of the table to the node's other
//! shards (its *siblings*). An announcement is confirmed once all of them have applied a version that includes it.
//!
//! One version is in flight at a time, and the next has all changes since. A wave of subscriptions therefore costs two messages per
//! sibling and version, not per subscription.

use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::peer_message::NodeCommand;
use crate::peer_message::wildcards::{WildcardCommand, WildcardMessage};

/// The state in one epoch. Each shard of the cluster has at most one announcement here.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// The siblings that have not applied the version in flight.
    missing: u16,
    /// The senders and tickets of the announcements in that version, and of those in the next.
    in_flight: Vec<(ShardAddr, u64)>,
    next: Vec<(ShardAddr, u64)>,
}

impl Versions {
    pub(super) fn on_announce(&mut self, bus: &mut Bus, from: ShardAddr, ticket: u64, changes: &[(ChannelName, bool)]) {
        let here = bus.node_session();
        for (pattern, is_interested) in changes {
            bus.router.wildcards.set(here, from, pattern, *is_interested);
        }
        self.next.push((from, ticket));
        self.advance(bus);
    }

    pub(super) fn on_applied(&mut self, bus: &mut Bus) {
        self.missing = self.missing.saturating_sub(1);
        self.advance(bus);
    }

    fn advance(&mut self, bus: &mut Bus) {
        while self.missing == 0 && !(self.in_flight.is_empty() && self.next.is_empty()) {
            for (to, ticket) in std::mem::replace(&mut self.in_flight, std::mem::take(&mut self.next)) {
                bus.unicast(None, to, WildcardMessage::Announced(ticket));
            }
            if !self.in_flight.is_empty() {
                let epoch = bus.epoch();
                let table = bus.router.wildcards.clone();
                bus.send_to_siblings(|| NodeCommand::Wildcards(WildcardCommand::Table(epoch, table.clone())));
                self.missing = bus.shards() - 1;
            }
        }
    }
}
