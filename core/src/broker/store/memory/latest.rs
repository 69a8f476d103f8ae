//! Reads the latest message of in-memory histories, for the snapshot with which a wildcard subscription starts.

use super::Memory;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::latest;
use crate::broker::history::latest::STEP_BYTES;
use crate::peer_message::wildcards::WildcardMessage;
use crate::peer_message::{LIST_MAX, Ticket};

impl Memory {
    /// Handles [`WildcardMessage::Read`]. The response takes the same path as the batches, so it cannot overtake them.
    pub(in crate::broker::store) fn send_latest(
        &mut self,
        bus: &mut Bus,
        (from, ticket): (ShardAddr, u64),
        channels: Vec<ChannelId>,
    ) {
        let mut values = Vec::new();
        let mut again = Vec::new();
        let mut bytes = 0;
        let is_ready = bus.router.may_decide(bus.now) && bus.router.has_room_toward(from);
        for channel in channels {
            if !is_ready || bytes >= STEP_BYTES || values.len() == LIST_MAX {
                again.push(channel);
                continue;
            }

            // A history that has no log anywhere is not started.
            if !self.histories.primaries.contains_key(&channel) && !self.shard.log_ends(channel).is_empty() {
                self.start(bus, channel);
            }
            match self.committed(channel) {
                Some(committed) => {
                    self.trim(bus, channel);
                    let page = self
                        .log(channel)
                        .map(|log| log.capped_page(Ticket(ticket), &latest::WANTED, committed, bus.now));
                    let value = page.and_then(|page| latest::of_page(channel, page));
                    bytes += value.as_ref().map_or(0, |value| value.frame.len());
                    values.extend(value);
                }
                // The history is still moving to this primary, so its latest message is not known yet.
                None if self.histories.primaries.contains_key(&channel) => again.push(channel),
                // It has moved to the disk since the request was sent.
                None if bus.catalogue.storage_keys().contains_key(&channel) => again.push(channel),
                None => {}
            }
        }
        bus.unicast(None, from, WildcardMessage::Values(ticket, values, again));
    }
}
